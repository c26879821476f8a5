"""Ends the rounds of a coordinator early, together with their deadlines.

A deadline belongs to the round that set it (P2, P33). If it outlives that round, it ends the next
one of the same database: the votes of that round are lost, and the members that voted keep their
doors closed until their own deadline (F111).
"""

from __future__ import annotations

from typing import Final

from protocol.effects import SealedCopy
from protocol.state.node import Replica
from protocol.state.rounds import CreationRound
from protocol.turn import Turn

AWAKE: Final = ("active", "idle")
OF_STATES: Final[dict[str, tuple[str, ...]]] = {
    "wake": ("creating", "waking"),
    "quorum": ("waking",),
    "takeover": ("creating",),
    "reprobe": ("creating", "waking"),
    "activate": AWAKE,
    "reach": ("idle",),
    "behind": ("hibernating",),
}
"""These deadlines only make sense in these states. Leaving the state cancels them."""


def leave(turn: Turn, replica: Replica, target: str) -> None:
    """The state of the database changes to ``target``: cancel the deadlines that only make sense in
    its old state."""
    for kind, states in OF_STATES.items():
        if target not in states and replica.state in states:
            turn.cancel(kind, replica.incarnation)


def end_sleep(turn: Turn, replica: Replica) -> None:
    """End the sleep that this node coordinates, whatever its result. What members have reported
    before does not count for the next one (F157)."""
    replica.sleep = None
    replica.idle.clear()
    turn.cancel("votes", replica.incarnation)
    turn.cancel("stops", replica.incarnation)


def end_rebuild(turn: Turn, replica: Replica) -> None:
    """End this node's attempt to take a member in again. The member will repeat its request."""
    if replica.rebuilding is not None:
        replica.rebuilding = None
        turn.cancel("rebuild", replica.incarnation)


def end_replacement(turn: Turn, replica: Replica) -> None:
    """End this node's attempt to replace a member. The next look at the database begins another
    one, if it is still needed."""
    if replica.replacement is not None:
        replica.replacement = None
        turn.cancel("replace", replica.incarnation)


def end_current(turn: Turn, replica: Replica, *, retry: bool = False) -> None:
    """Nobody can prove that the copy is current. So the clients that wait for it go the ordinary
    way, which wakes the database. With ``retry`` they may ask again."""
    work, replica.current = replica.current, None
    if work is not None:
        turn.cancel("current", replica.incarnation)
        creation = replica.record.creation
        for worker in sorted(work.workers | work.later):
            turn.act(SealedCopy(worker, creation.app, creation.name, retry=retry))


def end_creation(turn: Turn, work: CreationRound) -> None:
    """End this node's attempt to create a name, whatever its result."""
    turn.state.creations.pop(work.internal, None)
    for kind in ("offers", "creation", "confirm", "retry"):
        turn.cancel(kind, work.internal)


def end_all(turn: Turn, replica: Replica) -> None:
    """End everything that this node coordinates for the database."""
    end_sleep(turn, replica)
    end_rebuild(turn, replica)
    end_replacement(turn, replica)
    replica.round = replica.moving = replica.deciding = replica.drop = None
    turn.cancel("promise", replica.incarnation)
    turn.cancel("members", replica.incarnation)
