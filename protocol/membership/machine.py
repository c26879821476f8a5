"""Ends rounds."""

from __future__ import annotations

from protocol.state.replica import Replica
from protocol.turn import Turn


def end_rebuild(turn: Turn, replica: Replica) -> None:
    """End this node's attempt to take a member in again. The member will repeat its request."""
    if replica.membership.rebuilding is not None:
        replica.membership.rebuilding = None
        turn.cancel("rebuild", replica.incarnation)


def end_replacement(turn: Turn, replica: Replica) -> None:
    """End this node's attempt to replace a member. The next look at the database begins another
    one, if it is still needed."""
    if replica.membership.replacement is not None:
        replica.membership.replacement = None
        turn.cancel("replace", replica.incarnation)
