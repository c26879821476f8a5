"""The functions that replace the guards of a creation during an ablation.

The others are in ``tests.ablations.switches``, which says what a switch is.
"""

from __future__ import annotations

from protocol.ids import Peer
from protocol.turn import Turn
from protocol.wire.messages import KnownNode
from protocol.wire.records import Attempt, Record


def count_nobody(_turn: Turn, _named: tuple[KnownNode, ...]) -> tuple[Peer, ...]:
    """Ignore the nodes that an answer names."""
    return ()


def as_requested(_turn: Turn, _internal: str, attempt: Attempt) -> Attempt:
    """Use the attempt again, even if a creation was made with it before."""
    return attempt


def named_as_member(turn: Turn, record: Record) -> bool:
    """Whichever store this node has, and whatever the members have done since."""
    return record.counts(turn.me)
