"""Brings the local replica in line with a record or another member's status.

- A record that arrives in a sync of the directory starts and stops replicas just as one does that
  its writer has broadcast.
- A member that has missed a record or a wake learns of it from another member's status (P4).
- A member that learns of a hibernation for which it has not voted waits for its queries to end, and
  stops. A hibernating member starts if another member runs in a newer epoch. A member that runs
  without a quorum sends a wake intent (P33)."""

from __future__ import annotations

from protocol.cluster import directory, epochs, replica_status, rollback
from protocol.create import coordinator as creation
from protocol.create import offers
from protocol.dispatch import requests, schedule
from protocol.drop import dropping, quarantine
from protocol.hibernate import stopping, voting, wake
from protocol.ids import Peer
from protocol.local import bootstrap, endings, gates, hibernation
from protocol.membership import change, join, startup
from protocol.planner import observe
from protocol.reconfigure import coordinator, fence, orders
from protocol.replica.transitions import Subject, fire
from protocol.state.replica import SERVING, Replica
from protocol.turn import Turn
from protocol.wire.messages import (
    Dropped,
    MembersStored,
    RecordUpdate,
    ReplicaStatus,
    ReplicaStatusRequest,
    StoreMembers,
)
from protocol.wire.records import Record


def on_record(turn: Turn, sender: Peer, message: RecordUpdate) -> None:
    before = turn.state.records.get(message.record.incarnation)
    if rollback.on_record(turn, message.record):
        return
    record = directory.merge(turn, message.record)
    if record is None:
        if sender != turn.me:
            # The sender does not know yet that this database was dropped (P4, P20).
            turn.send(sender, Dropped(message.record.incarnation))
        return
    creation.on_record(turn, record)
    coordinator.on_record(turn, record)
    orders.on_record(turn, record)
    replica = turn.state.replicas.get(record.incarnation)
    if replica is None:
        fence.adopt(turn, record)
    elif before is not None and record.member(turn.me) is not None and not replica.discard:
        if record.version.generation > before.version.generation:
            fence.on_generation(turn, replica)
        fence.follow(turn, replica)
    requests.on_record(turn, record)
    replica = turn.state.replicas.get(record.incarnation)
    if replica is not None and record.member(turn.me) is None:
        requests.retry(turn, record, leave(turn, replica))
    elif replica is not None:
        bootstrap.follow(turn, replica)
        requests.reroute_waiters(turn, replica)
        if message.record.version < record.version:
            # The sender's record is older than this node's, so send it the newer one (P4).
            replica_status.send(turn, sender, record.incarnation)
        dropping.follow(turn, replica)
        # If `dropping.follow` has aborted a drop, the replica may only now be able to enter its
        # next generation.
        fence.follow(turn, replica)
        _follow(turn, replica, before or record)
        join.follow(turn, replica)
        schedule.update_state(turn, replica)
        serves = replica.gate.open or replica.gate.handover
        if serves and before is not None and before.preference != record.preference:
            gates.schedule_idle_check(turn, replica)
        if before is None or (before.phase, before.wanted) != (record.phase, record.wanted):
            schedule.on_awake(turn, replica)
            dropping.resolve_later(turn, replica)
    else:
        offers.on_record(turn, record)
        requests.resume(turn, record.creation.internal)
        join.adopt(turn, record)


def _follow(turn: Turn, replica: Replica, before: Record) -> None:
    """Start, stop or quarantine the replica to match the phase in its new record. A member that has
    promised a newer epoch than the record's does not follow a hibernation. ``before`` is the
    previous record."""
    record = replica.record
    if record.phase == "quarantined":
        requests.retry(turn, record, quarantine.enter(turn, replica))
        return
    if record.phase == "active" and replica.state == "hibernating":
        slept = replica.stopping or before.version.epoch
        if record.version.epoch > slept:
            hibernation.begin(turn, replica, "assume", slept)
            wake.follow(turn, replica, f"it runs in epoch {record.version.epoch}")
    elif record.phase == replica.state == "hibernating":
        if replica.sleep.resting and record.version.epoch > replica.stopping:
            hibernation.end_rest(turn, replica)
    elif record.phase == "hibernating" and replica.starting:
        # If the record only repeats the hibernation that this wake is ending, a member that could
        # start keeps trying, because the wake may be unable to finish without it.
        needed = before.version == record.version and join.may_start(turn, replica)
        useless = (replica.needs_copy and not needed) or replica.membership.lost == "unhealthy"
        behind = useless or Subject(turn, replica).nothing_newer_promised
        if not replica.waiters and behind and fire(turn, replica, "wake_failed"):
            turn.decide(
                "asleep after the others",
                replica,
                f"they have slept since epoch {record.version.epoch}",
                "P33",
            )
    elif record.phase == "hibernating" and replica.serving:
        if Subject(turn, replica).nothing_newer_promised:
            voting.follow(turn, replica)
        elif before.version != record.version:
            wake.insist(turn, replica)
    elif replica.following:
        voting.stay(turn, replica, "the others run it again")


def on_store_members(turn: Turn, sender: Peer, message: StoreMembers) -> None:
    """Store a new list of members durably, and then respond. The list is rejected if this member
    has promised a newer epoch, or has promised the list's epoch to another node. The promise itself
    does not change (P6)."""
    incarnation = message.record.incarnation
    epoch = message.record.version.epoch
    replica = turn.state.replicas.get(incarnation)
    if replica is None or turn.state.syncing:
        replica_status.send(turn, sender, incarnation)
        return
    promise = replica.epochs.promise
    stored = promise.epoch < epoch or (promise.epoch == epoch and promise.holder == sender)
    if stored:
        on_record(turn, sender, RecordUpdate(message.record))
        stored = replica.record.stamp == message.record.stamp
    turn.send(
        sender,
        MembersStored(incarnation, epoch, stored, None if stored else replica_status.of(replica)),
    )


def on_status_request(turn: Turn, sender: Peer, message: ReplicaStatusRequest) -> None:
    """Respond with this member's status. Only a member with a replica sends such a request, so the
    sender no longer counts as absent."""
    replica = turn.state.replicas.get(message.incarnation)
    if replica is not None:
        observe.note_present(replica, sender)
    replica_status.send(turn, sender, message.incarnation)


def on_status(turn: Turn, sender: Peer, message: ReplicaStatus) -> None:
    """Merge the record in another member's status, and compare its state with this replica's. If
    one of the two hibernates and the other runs, the one that has missed the change follows the
    other. This handler never responds with a status, because two members would then exchange
    statuses for ever."""
    if message.record is not None:
        turn.learn(message.record)
    replica = turn.state.replicas.get(message.incarnation)
    if replica is None or sender == turn.me or replica.record.member(sender) is None:
        return
    if message.record is not None and message.record.generation != replica.record.generation:
        # The status describes a replica of another Raft group.
        return
    epochs.note_reported(replica, message.promised)
    if message.state == replica_status.ABSENT:
        voting.on_absent(turn, replica, sender)
        # A member without a replica may still have a vote in Raft.
        wake.call_sleeper(turn, replica, sender, message.slept)
        return
    observe.note_present(replica, sender)
    change.on_joined(turn, replica, sender, message.promised)
    schedule.update_state(turn, replica)
    if replica.state == "hibernating" and message.state in replica_status.RUNNING:
        doubted = (
            replica.sleep.doubt != ""
            and replica.sleep.round is None
            and stopping.unrecorded(replica)
        )
        if doubted or message.promised > replica.sleep_epoch:
            wake.follow(
                turn, replica, f"{sender} runs it, and has promised epoch {message.promised}"
            )
    elif stopping.unrecorded(replica):
        stopping.share_doubt(replica)
    elif message.state != replica_status.DROP_PREPARED:
        wake.call_sleeper(turn, replica, sender, message.slept)
    if message.state in SERVING:
        requests.bypass(turn, replica)
        startup.await_leader(turn, replica)


def leave(turn: Turn, replica: Replica) -> list[int]:
    """Remove this replica, because the database's record no longer lists this node. The member lost
    its Raft vote before that, so its data is not needed (P53). Returns the requests that waited for
    the replica, which the caller must retry."""
    waiters, replica.waiters = replica.waiters, []
    if replica.discard:
        # The replica's process is ending already.
        return waiters
    because = f"this node has not been a member since epoch {replica.record.stamp.epoch}"
    turn.decide("replaced here", replica, because, "P53")
    endings.end_all(turn, replica)

    fire(turn, replica, "drop")
    return waiters
