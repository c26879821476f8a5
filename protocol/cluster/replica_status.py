"""Reports a replica's status to nodes that are behind.

Every rejection carries the promised epoch, the replica's state and the newest record (P4). So does
the response to any message of a past epoch. A node that acts on stale state thus catches up at
once.
"""

from __future__ import annotations

from protocol.cluster import directory
from protocol.ids import Peer
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import Dropped, ReplicaStatus

ABSENT = "absent"
"""This value is reported in place of a state if the node is a member, but has no replica and can
start none (P54)."""
DROP_PREPARED = "withdrawn"
"""This value is reported in place of a state if the member has stopped its rqlited for a drop
(R8)."""
RUNNING = ("creating", "active", "idle", "waking", "replacing")


def of(replica: Replica) -> ReplicaStatus:
    """Return the status of this replica that is sent to other nodes: its promised epoch, its state,
    and its record."""
    state = replica.state
    slept = replica.sleep_epoch if replica.state == "hibernating" else 0
    if replica.drop.epoch:
        state = DROP_PREPARED
        slept = replica.drop.epoch
    elif replica.membership.lost:
        state = ABSENT
    return ReplicaStatus(
        replica.incarnation,
        replica.epochs.promise.epoch,
        state,
        slept,
        replica.process.ready,
        replica.record,
    )


def known(turn: Turn, incarnation: str) -> ReplicaStatus | None:
    """Return this node's status for a database, even if the node has only the record. Returns None
    if it has no record, or has no replica and is still syncing."""
    replica = turn.state.replicas.get(incarnation)
    if replica is not None:
        return of(replica)
    record = turn.state.records.get(incarnation)
    if record is None or turn.state.syncing:
        return None
    return ReplicaStatus(incarnation, 0, ABSENT, record=record)


def send(turn: Turn, to: Peer, incarnation: str) -> None:
    """Send another node this node's status of the database, so that it can catch up. Send
    ``Dropped`` instead if the database was dropped, and nothing if this node cannot tell."""
    if to == turn.me:
        return
    if (own := known(turn, incarnation)) is not None:
        turn.send(to, own)
    elif directory.dropped(turn.state, incarnation):
        turn.send(to, Dropped(incarnation))
