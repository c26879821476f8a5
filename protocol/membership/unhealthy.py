"""Handles a node's own replicas while it is unhealthy, and reserves disk space for new ones.

The node deletes nothing, and keeps trying to start its replicas, because its verdict may be wrong,
or the other members may need their votes. A replica ends only when a list of members omits it
(P53)."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import health
from protocol.local import gates
from protocol.membership import join
from protocol.replica import process
from protocol.state.node import OfferedSpace
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.records import Record


def stand_back(turn: Turn, replica: Replica) -> None:
    """If this node is unhealthy and the other members are a quorum, mark a replica that is not
    serving as unusable. Its clients are then routed to the other members, instead of waiting for a
    start that is likely to fail."""
    idle = not (replica.serving or replica.membership.lost or replica.waiters)
    if idle and health.dispensable(turn, replica.record):
        join.set_lost(turn, replica, "unhealthy")


def poll(turn: Turn) -> None:
    """Adjust the local replicas to this node's health. This runs with each heartbeat, and so also
    right after the health has changed."""
    state = turn.state
    _release_space(turn)
    for replica in [state.replicas[key] for key in sorted(state.incomplete)]:
        if replica.membership.lost == "unhealthy":
            if not replica.awake and not health.dispensable(turn, replica.record):
                join.set_lost(turn, replica, "")
        elif state.disk_short and _copy_cannot_finish(turn, replica):
            turn.decide("copy paused", replica, "the disk is below its reserve")
            process.start_over(turn, replica)
    if "raft" in health.closed_ports(turn, turn.me):
        for incarnation in sorted(state.awake):
            _restart_if_cut_off(turn, state.replicas[incarnation])


def _copy_cannot_finish(turn: Turn, replica: Replica) -> bool:
    """Return whether a running copy should be paused on a disk that is short of space. If the copy
    went on, it would fill the disk, and all replicas here would have to stop (P37)."""
    runs = replica.membership.joining != 0 and replica.process.runs
    return runs and health.dispensable(turn, replica.record)


def _restart_if_cut_off(turn: Turn, replica: Replica) -> None:
    """Restart a replica that was serving when the Raft port closed. Such a replica falls ever
    further behind, and delays each sleep. After the restart it serves only if a strong read
    succeeds."""
    earlier = replica.process.ready_at < turn.state.unhealthy[turn.me].changed_at
    if earlier and replica.steady and health.dispensable(turn, replica.record):
        turn.decide("replica restarted", replica, "it may be cut off from its group")
        gates.close(turn, replica)
        process.stop(turn, replica)


def promise_space(turn: Turn, record: Record, size: int) -> bool:
    """Reserve ``size`` bytes for a replica of this database, and return whether they were free.
    Several leaders choose nodes at the same time, and would otherwise all count on the same
    space."""
    _release_space(turn)
    if max(1, size) > turn.state.spare(record.incarnation):
        return False
    until = turn.now + limits.OFFERED_SPACE
    turn.state.offered[record.incarnation] = OfferedSpace(size, record.stamp, until)
    return True


def _release_space(turn: Turn) -> None:
    """Release the disk space of offers that have ended. An offer holds until it expires or another
    node is chosen. If this node is chosen, it holds until the copy is complete."""
    state = turn.state
    for incarnation, offer in tuple(state.offered.items()):
        record = state.records.get(incarnation)
        replica = state.replicas.get(incarnation)
        undecided = record is not None and record.stamp == offer.stamp and turn.now < offer.until
        if not undecided and not (replica is not None and replica.needs_copy):
            del state.offered[incarnation]
