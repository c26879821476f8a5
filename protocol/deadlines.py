"""Checks that every wait has a deadline, and that every deadline belongs to a wait.

Every step expires the deadlines that have passed (P7), so a wait ends in time only if its deadline
is set. A wait without one lasts for ever. A deadline that outlives its wait ends the next wait
instead (F111).

Each row of the tables names a timer, and the state in which it must or may be set. The simulator
checks them while it runs, and the tests of the engine after every step.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from protocol.state import Hosted, State

Waits = Callable[[Hosted], bool]


def _sleep_unrecorded(hosted: Hosted) -> bool:
    """It stopped for a sleep, and no record confirms that sleep yet (P33)."""
    recorded = (
        hosted.record.phase == "hibernating" and hosted.record.version.epoch >= hosted.stopping
    )
    return (
        hosted.state == "hibernating"
        and hosted.stopping != 0
        and not hosted.wanted
        and not recorded
    )


BOTH: Final[dict[str, Waits]] = {
    "promise": lambda hosted: hosted.round is not None,
    "members": lambda hosted: hosted.moving is not None,
    "votes": lambda hosted: hosted.sleep is not None and not hosted.sleep.committed,
    "stops": lambda hosted: hosted.sleep is not None and hosted.sleep.committed,
    "replace": lambda hosted: hosted.replacement is not None,
    "current": lambda hosted: hosted.current is not None,
    "drain": lambda hosted: bool(hosted.closing or hosted.following),
    "quorum": lambda hosted: hosted.state == "waking",
    "withdrawn": lambda hosted: hosted.withdrawn != 0,
}
"""These timers of a database are set exactly while the condition holds."""

ONLY: Final[dict[str, Waits]] = {
    "wake": lambda hosted: hosted.state in ("waking", "creating"),
    "backoff": lambda hosted: hosted.process == "none" and hosted.state in ("waking", "creating"),
    "idle": lambda hosted: hosted.state in ("active", "idle"),
    "reach": lambda hosted: hosted.state == "idle",
    "doubt": lambda hosted: hosted.stopping != 0,
    "reprobe": lambda hosted: hosted.process == "ready" and hosted.state in ("creating", "waking"),
    "takeover": lambda hosted: hosted.state == "creating",
    "start": lambda hosted: hosted.process == "starting",
    "behind": lambda hosted: hosted.state == "hibernating",
    "activate": lambda hosted: hosted.state in ("active", "idle"),
    "unsettled": lambda hosted: hosted.unsettled != 0,
    "rebuild": lambda hosted: (
        hosted.rebuilding is not None
        or hosted.asks_for_copy
        or (hosted.joining != 0 and hosted.process == "starting")
    ),
}
"""These timers of a database are set only while the condition holds."""

SURELY: Final[dict[str, Waits]] = {
    "wake": lambda hosted: hosted.state == "waking",
    "backoff": lambda hosted: hosted.state == "waking" and hosted.process == "none",
    "takeover": lambda hosted: hosted.state == "creating",
    "doubt": _sleep_unrecorded,
    "rebuild": lambda hosted: hosted.rebuilding is not None,
    "activate": lambda hosted: (
        hosted.state in ("active", "idle")
        and hosted.record.phase == "hibernating"
        and not hosted.following
    ),
}
"""These timers of a database are always set while the condition holds."""


def violations(state: State) -> Iterator[str]:
    """Each wait without a deadline, and each deadline without a wait."""
    is_set = state.timers.is_set
    for incarnation, hosted in state.hosted.items():
        whose = f"{hosted.internal} ({hosted.state}, {hosted.process})"
        for kind, waits in BOTH.items():
            if is_set(kind, incarnation) != waits(hosted):
                yield (
                    f"{whose}: the deadline {kind!r} is "
                    f"{'due for nothing' if not waits(hosted) else 'missing'} (P7)"
                )
        for kind, waits in ONLY.items():
            if is_set(kind, incarnation) and not waits(hosted):
                yield f"{whose}: the deadline {kind!r} is due for nothing (P7)"
        for kind, waits in SURELY.items():
            if waits(hosted) and not is_set(kind, incarnation):
                yield f"{whose}: the deadline {kind!r} is missing (P7)"
    yield from _of_the_node(state)


def _of_the_node(state: State) -> Iterator[str]:
    creations = state.creations.values()
    due: dict[str, set[str]] = {}
    for kind, key in state.timers.names():
        due.setdefault(kind, set()).add(key)
    owed: tuple[tuple[str, set[str]], ...] = (
        ("request", set(state.pending)),
        ("inquiry", set(state.inquiries)),
        ("seek", set(state.seeking)),
        ("drop", set(state.dropping)),
        ("lease", {str(ticket) for ticket in state.leases}),
        ("creation", set(state.creations)),
        ("offers", {one.internal for one in creations if one.phase == "gathering"}),
        ("retry", {one.internal for one in creations if one.phase == "waiting"}),
        ("confirm", {one.internal for one in creations if one.phase == "founding"}),
        ("heartbeat", {""}),
        ("listen", {""} if state.listening else set()),
    )
    for kind, waiting in owed:
        if due.get(kind, set()) != waiting:
            yield (
                f"the deadline {kind!r} is set for {sorted(due.get(kind, ()))}, and "
                f"{sorted(waiting)} wait (P7)"
            )
    if state.held and "room" not in due:
        yield f"{len(state.held)} starts wait, and nobody looks at them (P7)"
    waiting = any(one.waits for one in state.pending.values())
    if waiting and not state.listening and not due.keys() & {"next", "listened"}:
        yield "new databases wait for their creation, and nobody looks at them (P7)"
    if lapsed := due.get("attempt", set()) - state.pending.keys():
        yield f"the deadline 'attempt' is set for {sorted(lapsed)}, and nobody waits (P7)"
    if state.forgotten and "recall" not in due:
        yield "what this store forgot to have promised is asked for no more (P62)"
    stray = {key for kind in (*BOTH, *ONLY) for key in due.get(kind, ())} - state.hosted.keys()
    if stray:
        yield f"deadlines of databases that are not hosted: {sorted(stray)} (P7)"
