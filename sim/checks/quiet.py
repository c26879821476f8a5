"""Detects needless work while nothing fails.

A needless retry, restart or veto of a hibernation makes no query fail, so no other check would see
the bug behind it.
"""

from __future__ import annotations

from typing import Final

from protocol.effects import Decision, Effects
from protocol.hibernate.voting import COPYING, OVERTAKEN
from protocol.wire.messages import Heartbeat
from sim.violation import Violation

NEEDLESS: Final = frozenset(
    (
        *("rqlited died", "rqlited failed", "wake failed", "start postponed", "replica lost"),
        *("store rolled back", "store lost", "still syncing", "no member reachable"),
    )
)
"""The engine's decisions that only a fault justifies, so that they are a violation while nothing
fails. Those that follow when a client interrupts a hibernation are not listed: members may then
legitimately stop and start again."""
ONCE: Final = frozenset(
    (
        "epoch lost",
        "epoch not granted",
        "creation resumed",
        "database dropped",
        "creation superseded",
        "creation requested again",
    )
)
"""Decisions that also result from faults, but may come long after the fault has ended. So they are
forbidden only in runs that have no faults at all."""
VALID_VETOES: Final = (
    "a query",
    "active here",
    "another epoch is promised",
    OVERTAKEN,
    COPYING,
    "since the leader was asked",
)
"""Parts of the reasons for which a member may veto a hibernation while nothing fails: a query, a
lagging member, a wake that is being recorded, or a repair."""


def check_decision(node: str, decision: Decision) -> None:
    """Raise Violation for a decision that only a fault would justify."""
    why = decision.because
    vetoed = decision.event == "sleep vetoed" and not any(veto in why for veto in VALID_VETOES)
    late = decision.event == "offer released" and why == "no confirm came in time"
    if vetoed or late or decision.event in NEEDLESS:
        raise Violation(
            "quiet",
            f"{node}: {decision.database} {decision.event}, though nothing goes wrong: {why}",
        )


def check_idle(node: str, output: Effects) -> None:
    """Raise Violation if a step of a node's engine does anything while all databases hibernate.
    Heartbeats are allowed, and so is storing what they report about a peer's store."""
    activity = [type(send.message).__name__ for send in output.sends]
    activity += [
        type(message).__name__
        for message in output.broadcasts
        if not isinstance(message, Heartbeat)
    ]
    activity += [type(action).__name__ for action in output.actions]
    activity += [write.key for write in output.writes if not write.key.startswith("known/")]
    # A node may stay degraded for minutes after the last fault (P82).
    activity += [made.event for made in output.decisions if made.event != "node recovered"]
    if activity:
        raise Violation(
            "quiet", f"{node}: everything sleeps, and there is still {', '.join(activity)}"
        )
