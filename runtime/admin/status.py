"""Turns the engine's views and findings into the JSON of ``torpor status`` and the console (R61).

The engine only knows a monotonic clock, so times of day are added here. Both programs show the
same ``text``, and neither words a problem itself.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import attrs

from protocol.report import views
from protocol.report.advice import Finding, worst_first
from runtime.node_names import with_names


def database(view: views.DatabaseView, now: int) -> dict[str, Any]:
    """A database with its decisions, each with its age. ``now`` is the engine's clock (µs)."""
    decisions = [
        {
            "ago_s": round((now - recorded.at) / 1e6, 3),
            "event": recorded.decision.event,
            "because": recorded.decision.because,
            "invariant": recorded.decision.invariant,
            "fields": dict(recorded.decision.fields),
        }
        for recorded in view.decisions
    ]
    return {**of(attrs.evolve(view, decisions=())), "decisions": decisions}


def of(view: Any) -> dict[str, Any]:
    """A view in JSON's types: bytes as hex, durations in seconds."""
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


def problems(
    findings: Iterable[Finding], names: Mapping[str, str], now: float
) -> list[dict[str, Any]]:
    """Findings for people and programs, worst first.

    Args:
        findings: In any order.
        names: The name of each node, by peer id.
        now: Unix seconds.

    Returns:
        For each: ``severity``, ``kind``, ``node`` (a name, or empty), ``databases`` (how many it
        affects), ``since`` (Unix seconds, or None) and ``text``, with times in the local zone.
    """
    rows: list[dict[str, Any]] = []
    for finding in worst_first(findings):
        since = None if finding.age is None else round(now - finding.age / 1e6)
        summary = finding.summary
        if since is not None:
            today = time.localtime(since)[:3] == time.localtime(now)[:3]
            form = "%H:%M" if today else "%Y-%m-%d %H:%M"
            summary += f" since {time.strftime(form, time.localtime(since))}"
        rows.append(
            {
                "severity": finding.severity,
                "kind": finding.kind,
                "node": names.get(finding.node, finding.node),
                "databases": finding.databases,
                "since": since,
                "text": with_names(str(attrs.evolve(finding, summary=summary)), names),
            }
        )
    return rows


def of_monitors(about: Mapping[str, Any]) -> Iterator[Finding]:
    """What the monitors of the rqlited processes, the disk and the certificate report now,
    and what the kernel lacks."""
    for stall in about["stalled"]:
        process = f"The rqlited of {stall['database']} (pid {stall['pid']})"
        then = "It survives SIGKILL: check the disk." if stall["killed"] else "Check the disk."
        yield Finding(
            "warning", "stalled", f"{process} is stalled for {stall['seconds']:.0f} s", then
        )
    if about["shortage"]:
        yield Finding("critical", "disk-full", about["shortage"])
    if about["tls"] and about["tls"]["problem"]:
        yield Finding("warning", "certificate", about["tls"]["problem"])
    if about["unconfined"]:
        summary = "This kernel cannot fully confine the sandboxes"
        detail = f"If a tenant exploits a bug in SQLite, then {about['unconfined']}."
        yield Finding("warning", "unconfined", summary, detail)
    for text in about["full"]:
        yield Finding("warning", "quota-reached", text)
