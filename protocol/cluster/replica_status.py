"""How a member stands with a database, as it reports it to nodes that are behind.

Every refusal contains the promised epoch, the instance's state and the newest record (P4). So does
the answer to anything stale: a commit, proposal, abort, intent, report or record of an epoch that
is over. So a node that acts on old knowledge learns the new state at once.
"""

from __future__ import annotations

from protocol.cluster import directory
from protocol.ids import Peer
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import Dropped, ReplicaStatus

ABSENT = "absent"
"""Stands in place of a state: the record names this node as a member, but nothing of the database
is or can be started there (P54)."""
DROP_PREPARED = "withdrawn"
"""An operator drops the database, and this member has ended its rqlited for that (R8)."""
RUNNING = ("active", "idle", "waking", "replacing")


def of(replica: Replica) -> ReplicaStatus:
    """This member's own view, as it reports it to others."""
    state, slept = replica.state, replica.sleep_epoch if replica.state == "hibernating" else 0
    if replica.drop.epoch:
        state, slept = DROP_PREPARED, replica.drop.epoch
    elif replica.membership.lost:
        state = ABSENT
    return ReplicaStatus(
        replica.incarnation,
        replica.epochs.promise.epoch,
        state,
        slept,
        replica.process.state == "ready",
        replica.creation.complete,
        replica.record,
        replica.creation.outcome,
    )


def known(turn: Turn, incarnation: str) -> ReplicaStatus | None:
    """How this node stands with a database, also if it has only its record."""
    replica = turn.state.replicas.get(incarnation)
    if replica is not None:
        return of(replica)
    record = turn.state.records.get(incarnation)
    if record is None or turn.state.syncing:
        return None
    return ReplicaStatus(incarnation, 0, ABSENT, record=record)


def send(turn: Turn, to: Peer, incarnation: str) -> None:
    """Answer ``to``, whose message is out of date. A node does not answer itself, nor about a
    database of which it knows nothing. If it knows that the database was dropped, it says so."""
    if to == turn.me:
        return
    if (own := known(turn, incarnation)) is not None:
        turn.send(to, own)
    elif directory.dropped(turn.state, incarnation):
        turn.send(to, Dropped(incarnation))
