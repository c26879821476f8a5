"""Ends the operations that this node coordinates, and cancels their timers."""

from __future__ import annotations

from protocol.effects import Problem
from protocol.local import hibernation, membership, promises
from protocol.state.replica import Replica
from protocol.state.rounds import CreationRound
from protocol.turn import Turn


def end_creation(
    turn: Turn,
    work: CreationRound,
    problem: Problem | None = "busy",
    detail: str = "the creation was interrupted, and may still take effect: try again",
) -> None:
    """End this node's attempt to create a database. If an operator waits for it, answer with
    ``problem`` and ``detail``."""
    if work.order is not None:
        turn.answer(work.order.request, problem, detail)
    turn.state.creations.pop(work.internal, None)
    for kind in ("offers", "creation", "fetch", "retry"):
        turn.cancel(kind, work.internal)


def end_all(turn: Turn, replica: Replica) -> None:
    """End all operations that this node coordinates for the replica's database: a hibernation, a
    change of members, a request for an epoch, and a drop."""
    hibernation.end_round(turn, replica)
    membership.end(turn, replica)
    promises.end_round(turn, replica)
    replica.drop.round = None
