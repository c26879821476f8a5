"""The engine's views as JSON, and what is wrong on a node as sentences (R61)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import attrs

from protocol.report import views


def database(view: views.DatabaseView, now: int) -> dict[str, Any]:
    """Give the time of each decision as seconds ago, since a node's monotonic clock means nothing
    to a person."""
    decisions = [
        {
            "ago_s": round((now - one.at) / 1e6, 3),
            "event": one.decision.event,
            "because": one.decision.because,
            "invariant": one.decision.invariant,
            "fields": dict(one.decision.fields),
        }
        for one in view.decisions
    ]
    return {**of(attrs.evolve(view, decisions=())), "decisions": decisions}


def of(view: Any) -> dict[str, Any]:
    """Use JSON's types: bytes as hex, times in seconds."""
    plain = attrs.asdict(
        view,
        value_serializer=lambda _of, _field, value: (
            value.hex() if isinstance(value, bytes) else value
        ),
    )
    for peer in plain.get("peers", ()):
        for key in ("last_seen", "maintenance"):
            span = peer.pop(key)
            peer[f"{key}_s"] = None if span is None else round(span / 1e6, 3)
    if (seal := getattr(view, "seal", None)) is not None:
        plain["seal"] = seal._asdict()
    return plain


def found_by_watches(status: Mapping[str, Any]) -> list[str]:
    """What the watches of a node have found."""
    stuck = [
        f"{one['database']} answers no strong read for {one['seconds']:.0f} s, and its "
        f"rqlited (pid {one['pid']}) uses {one['cores']:.1f} cores: "
        "a write that takes very long, or never ends"
        for one in status["stuck"]
    ]
    still = [
        f"the rqlited of {one['database']} (pid {one['pid']}) was stopped, or its disk has not "
        f"answered, for {one['seconds']:.0f} s"
        + (", and it does not end either: look at the disk" if one["killed"] else "")
        for one in status["stalled"]
    ]
    return [
        *stuck,
        *still,
        *status["full"],
        *filter(None, [status["shortage"], status["tls"] and status["tls"]["problem"]]),
    ]
