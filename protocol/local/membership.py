"""Drives :mod:`protocol.charts.membership`. It sends no message, so any file may import it."""

from __future__ import annotations

from protocol.charts.membership import MEMBERSHIP
from protocol.state.replica import Replica
from protocol.turn import Turn


def fire(turn: Turn, replica: Replica, event: str) -> None:
    replica.membership.stage = turn.advance(MEMBERSHIP, replica.membership.stage, event)


def begin_requests(turn: Turn, replica: Replica) -> None:
    """Make this member begin to send join requests, the first of them at once
    (:mod:`protocol.membership.join`)."""
    replica.membership.requests = 0
    # Forget the size in the last join order, because the database may have shrunk since, and now
    # fit on this node's disk.
    replica.membership.copy_size = 0
    turn.after("rebuild", replica.incarnation, 0)


def end(turn: Turn, replica: Replica) -> None:
    """End this node's change of members, if it has one. The next change is planned from whatever
    the state is then."""
    if replica.membership.change is not None:
        fire(turn, replica, "end")
        replica.membership.change = None
        turn.cancel("change", replica.incarnation)
