"""How a member stands with a database, as it reports it to nodes that are behind.

Every refusal contains the promised epoch, the instance's state and the newest record (P4). So does
the answer to anything stale: a commit, proposal, abort, intent, report or record of an epoch that
is over. So a node that acts on old knowledge learns the new state at once.
"""

from __future__ import annotations

from protocol.cluster import directory
from protocol.ids import Peer
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.messages import Dropped, Standing

ABSENT = "absent"
"""Stands in place of a state: the record names this node as a member, but nothing of the database
is or can be started there (P54)."""
WITHDRAWN = "withdrawn"
"""An operator drops the database, and this member has ended its rqlited for that (R8)."""
RUNNING = ("active", "idle", "waking", "replacing")


def of(hosted: Hosted) -> Standing:
    """This member's own view, as it reports it to others."""
    state, slept = hosted.state, hosted.sleep_epoch if hosted.state == "hibernating" else 0
    if hosted.withdrawn:
        state, slept = WITHDRAWN, hosted.withdrawn
    elif hosted.lost:
        state = ABSENT
    return Standing(
        hosted.incarnation,
        hosted.promise.epoch,
        state,
        slept,
        hosted.process == "ready",
        hosted.complete,
        hosted.record,
        hosted.outcome,
    )


def known(turn: Turn, incarnation: str) -> Standing | None:
    """How this node stands with a database, also if it has only its record."""
    hosted = turn.state.hosted.get(incarnation)
    if hosted is not None:
        return of(hosted)
    record = turn.state.records.get(incarnation)
    if record is None or turn.state.listening:
        return None
    return Standing(incarnation, 0, ABSENT, record=record)


def tell(turn: Turn, to: Peer, incarnation: str) -> None:
    """Answer ``to``, whose message is out of date. A node does not answer itself, nor about a
    database of which it knows nothing. If it knows that the database was dropped, it says so."""
    if to == turn.me:
        return
    if (own := known(turn, incarnation)) is not None:
        turn.send(to, own)
    elif directory.dropped(turn.state, incarnation):
        turn.send(to, Dropped(incarnation))
