"""Stops a replica whose database has the same name as another one.

That can happen after a cluster was split by hand, or restored from old disks. The members of the
loser close its gate and stop its rqlited, but keep its directory (P15).

:mod:`protocol.cluster.directory` chooses the winner, and clients are sent to it. The quarantine is
in the loser's record, so it lasts even if the winner is dropped. Only an operator ends it."""

from __future__ import annotations

from protocol.cluster import directory
from protocol.local import endings, gates, hibernation
from protocol.replica import process
from protocol.replica.transitions import fire, set_error
from protocol.serve import sealed
from protocol.state.replica import Replica
from protocol.turn import Turn


def enter(turn: Turn, replica: Replica) -> list[int]:
    """Quarantine this replica: stop its rqlited, its timers and its rounds. Returns the requests
    that waited for it, which the caller sends to the database that keeps the name. A repeated call
    does nothing."""
    # The waiting requests will be sent to the database that wins the name.
    waiters, replica.waiters = replica.waiters, []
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
    winner = turn.state.replicas.get(chosen.incarnation) if chosen is not None else None
    if winner is not None and winner.gate.open:
        # Open the winner's gate again, because a worker uses the gate that opened last for a name.
        gates.open(turn, winner)
    turn.decide("quarantined", replica, replica.error, "P15", incarnation=replica.incarnation)
    return waiters


def explain(turn: Turn, replica: Replica) -> None:
    """Set the error of a quarantined replica, which ``status`` and ``inspect`` show. It names the
    database that has kept the name, and the directory that has this replica's data."""
    chosen = directory.chosen(turn.state, replica.internal)
    winner = (
        f"{chosen.incarnation} is the database of this name"
        if chosen is not None
        else "no other database of this name is in use"
    )
    where = f"{replica.internal}/{replica.incarnation}"
    detail = f"quarantined by a conflict of names: {winner}; data kept in {where}"
    set_error(turn, replica, "instance-failed", detail)
