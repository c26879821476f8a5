"""Ends the rounds that this node coordinates, together with their timers (F111)."""

from __future__ import annotations

from protocol.cluster import promises
from protocol.create import decision
from protocol.drop import quorum
from protocol.hibernate import machine as hibernation
from protocol.membership import machine as membership
from protocol.state.replica import Replica
from protocol.state.rounds import CreationRound
from protocol.turn import Turn


def end_creation(turn: Turn, work: CreationRound) -> None:
    """End this node's attempt to create a name, whatever its result."""
    turn.state.creations.pop(work.internal, None)
    for kind in ("offers", "creation", "confirm", "retry"):
        turn.cancel(kind, work.internal)


def end_move(turn: Turn, replica: Replica) -> None:
    replica.process.moving = None
    turn.cancel("members", replica.incarnation)


def end_all(turn: Turn, replica: Replica) -> None:
    """End what this node coordinates for the database."""
    hibernation.end_round(turn, replica)
    membership.end(turn, replica)
    promises.end_round(turn, replica)
    end_move(turn, replica)
    decision.end_round(replica)
    quorum.end_round(replica)
