"""What a member does when two databases have the same name.

This can happen after a cluster was split by hand, or after its disks were restored from old copies.
One of the two is the database. The other one is quarantined: its members close its door, stop its
rqlited, and keep its directory and its Raft port (P15, F11).

``protocol.cluster.directory`` chooses by the facts of birth. The record stores the word
*quarantined*, so the quarantine lasts even if the chosen database is dropped. Only an operator ends
it. Clients asked for the name, so those of the quarantined database are sent to the chosen one."""

from __future__ import annotations

from protocol import endings
from protocol.cluster import directory
from protocol.leaving import STAYING
from protocol.lifecycle import doors, process, sealed
from protocol.lifecycle.orders import complain, fire
from protocol.state import Hosted
from protocol.turn import Turn


def obey(turn: Turn, hosted: Hosted) -> list[int]:
    """Stop all work on this replica, once. Returns the requests that waited for it."""
    waiters, hosted.waiters = hosted.waiters, []  # they are not refused: the name has a database
    if not fire(turn, hosted, "conflict"):
        hosted.waiters = waiters
        return []
    for kind in process.TIMERS:
        turn.cancel(kind, hosted.incarnation)
    endings.end_all(turn, hosted)
    hosted.leaving = STAYING
    explain(turn, hosted)
    doors.forget(turn, hosted)
    sealed.revoke(turn, hosted)
    chosen = directory.chosen(turn.state, hosted.internal)
    here = turn.state.hosted.get(chosen.incarnation) if chosen is not None else None
    if here is not None and here.open:
        doors.swing(turn, here, True)  # of a name's doors a worker uses the last that opened
    turn.decide("quarantined", hosted, hosted.error, "P15", incarnation=hosted.incarnation)
    return waiters


def explain(turn: Turn, hosted: Hosted) -> None:
    """Set the text that an operator sees in ``status`` and ``inspect``, also after a restart."""
    chosen = directory.chosen(turn.state, hosted.internal)
    of = (
        f"{chosen.incarnation} is the database of this name"
        if chosen is not None
        else "no other one lives by now"
    )
    where = f"{hosted.internal}/{hosted.incarnation}"
    detail = f"quarantined by facts of birth: {of}; data kept in {where}"
    complain(turn, hosted, "instance-failed", detail)
