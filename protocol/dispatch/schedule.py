"""Decides which databases are repaired next, and how many at once (R44).

Awake databases come first, and among them those with the fewest live members.
:mod:`protocol.membership.change` repairs awake databases, and :mod:`protocol.reconfigure.sleepers`
hibernating ones.
"""

from __future__ import annotations

from protocol import limits
from protocol.balance import rebalance
from protocol.cluster import epochs, health, liveness
from protocol.ids import Peer
from protocol.membership import change, unhealthy
from protocol.planner import observe
from protocol.reconfigure import sleepers
from protocol.replica import process
from protocol.replica.transitions import fire
from protocol.state.node import PeerView
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import ReplicaStatusRequest


def poll(turn: Turn) -> None:
    """Look for databases that need a repair or a move, and begin the next ones. This runs with each
    heartbeat, and more often while there is such work."""
    observe.note_silence(turn)
    health.review(turn)
    unhealthy.poll(turn)
    moves = rebalance.poll(turn)
    if not liveness.eligible(turn, turn.me):
        if _any_moved(turn):
            turn.after("repairs", "", limits.REPAIR_POLL)
        return
    for replica in _awake(turn):
        update_state(turn, replica)
    _find_leaders(turn)
    _poll_absent(turn)
    awake = [replica for replica in _awake(turn) if change.needed(turn, replica)]
    awake.sort(key=lambda candidate: len(epochs.live(turn, candidate.record.peers)))
    for replica in awake[: max(1, _free(turn))]:
        process.probe(turn, replica, "replace")
    asleep = sleepers.poll(turn)
    if awake or asleep or moves:
        turn.after("repairs", "", limits.REPAIR_POLL)


def on_heartbeat(turn: Turn, sender: Peer, before: PeerView | None) -> None:
    """Look for repairs at once if a node is back at a new address, because the clients of its
    databases wait until that address is recorded (P79)."""
    view = turn.state.peers.get(sender)
    announced = {(seen.host, seen.raft, seen.syncing) if seen else None for seen in (view, before)}
    if len(announced) > 1 and _any_moved(turn):
        turn.after("repairs", "", 0)


def _any_moved(turn: Turn) -> bool:
    """Return whether any database with a replica here has a member whose Raft address is no longer
    the one in its record."""
    replicas = turn.state.replicas
    examples = (replicas[next(iter(alike))].record for alike in turn.state.alike.values())
    return any(observe.moved(turn, record) for record in examples)


def update_state(turn: Turn, replica: Replica) -> None:
    """Put a serving replica into the lifecycle state ``replacing`` while its database's members are
    changing or have to change, and back into ``active`` afterwards."""
    if replica.state not in ("active", "replacing"):
        return
    record = replica.record
    changing = replica.membership.stage not in ("stable", "recruiting")
    if changing or len(record.joined) > record.wanted or observe.short(turn, replica):
        if fire(turn, replica, "replace"):
            turn.decide("replacing", replica, "its members are changing", "R44")
    elif fire(turn, replica, "replaced"):
        turn.decide("replacing ended", replica, "no change of members is pending", "R44")


def _awake(turn: Turn) -> list[Replica]:
    return [turn.state.replicas[incarnation] for incarnation in sorted(turn.state.awake)]


def on_awake(turn: Turn, replica: Replica) -> None:
    """Check at once whether a database needs a repair, when it has woken or this node has become
    its leader. The database may be asleep again before the next poll."""
    if replica.state == "hibernating" or replica.record.phase != "active" or turn.state.syncing:
        return
    if _free(turn) and change.needed(turn, replica) and liveness.eligible(turn, turn.me):
        process.probe(turn, replica, "replace")


def _free(turn: Turn) -> int:
    """Return how many more awake databases this node may repair now."""
    state = turn.state
    under_way = sum(
        _changes(state.replicas[incarnation], admits=False) for incarnation in state.awake
    )
    return max(0, state.config.starts - under_way)


def _changes(replica: Replica, *, admits: bool) -> bool:
    """Return whether this node is changing the replica's members. If ``admits`` is true, only a
    change that a join request has caused counts, and otherwise only any other change."""
    work = replica.membership.change
    return work is not None and (work.request is not None) == admits


def _find_leaders(turn: Turn) -> None:
    """Probe the databases whose members must change, to find out whether this node leads them. The
    leader may have died, or a new member may have become a voter. Otherwise a node learns that only
    from the probes of idle checks, and a database that never hibernates has none.

    A leader is probed until all members are known to vote, because an interrupted change may have
    removed a voter whose node is healthy by now."""
    for replica in _awake(turn):
        known = replica.process.leader and _all_vote(replica)
        if known or _changes(replica, admits=True) or not replica.steady:
            continue
        lacking = not replica.membership.absent.isdisjoint(replica.record.peers)
        if replica.leads or lacking or not observe.settled(turn, replica.record):
            process.probe(turn, replica, "idle")


def _poll_absent(turn: Turn) -> None:
    """For each database that this node leads, and that has too many members, request the status of
    those members that are still copying. The surplus member is removed only when they have
    finished, but each reports that only once, and the report may be lost."""
    for replica in _awake(turn):
        record = replica.record
        if replica.process.leader and replica.steady and len(record.joined) > record.wanted:
            for peer in epochs.live(turn, sorted(replica.membership.absent)):
                turn.send(peer, ReplicaStatusRequest(replica.incarnation))


def _all_vote(replica: Replica) -> bool:
    """Return whether Raft's voters are known to be exactly the members in the record."""
    named = {replica.record.node_id(member) for member in replica.record.members}
    return replica.process.voters_current and named == {*replica.process.voters}
