"""What a member does when two databases have the same name.

This can happen after a cluster was split by hand, or after its disks were restored from old copies.
One of the two is the database. The other one is quarantined: its members close its door, stop its
rqlited, and keep its directory and its Raft port (P15, F11).

``protocol.cluster.directory`` chooses by the facts of birth. The record stores the word
*quarantined*, so the quarantine lasts even if the chosen database is dropped. Only an operator ends
it. Clients asked for the name, so those of the quarantined database are sent to the chosen one."""

from __future__ import annotations

from protocol.cluster import directory
from protocol.hibernate import machine as hibernation
from protocol.replica import endings, process
from protocol.replica.transitions import fire, set_error
from protocol.serve import gates, sealed
from protocol.state.replica import Replica
from protocol.turn import Turn


def enter(turn: Turn, replica: Replica) -> list[int]:
    """Stop all work on this replica, once. Returns the requests that waited for it."""
    waiters, replica.waiters = replica.waiters, []  # they are not refused: the name has a database
    if not fire(turn, replica, "conflict"):
        replica.waiters = waiters
        return []
    for kind in process.TIMERS:
        turn.cancel(kind, replica.incarnation)
    endings.end_all(turn, replica)
    hibernation.reset(turn, replica)

    explain(turn, replica)
    gates.forget(turn, replica)
    sealed.revoke(turn, replica)
    chosen = directory.chosen(turn.state, replica.internal)
    here = turn.state.replicas.get(chosen.incarnation) if chosen is not None else None
    if here is not None and here.gate.open:
        gates.open(turn, here)  # of a name's doors a worker uses the last that opened
    turn.decide("quarantined", replica, replica.error, "P15", incarnation=replica.incarnation)
    return waiters


def explain(turn: Turn, replica: Replica) -> None:
    """Set the text that an operator sees in ``status`` and ``inspect``, also after a restart."""
    chosen = directory.chosen(turn.state, replica.internal)
    of = (
        f"{chosen.incarnation} is the database of this name"
        if chosen is not None
        else "no other one lives by now"
    )
    where = f"{replica.internal}/{replica.incarnation}"
    detail = f"quarantined by facts of birth: {of}; data kept in {where}"
    set_error(turn, replica, "instance-failed", detail)
