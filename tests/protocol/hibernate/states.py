"""The stages of a sleep, as the coordinator p1 and the member p2 pass them, and their messages.

Options such as ``stored`` and ``leader`` are those of :func:`tests.protocol.states.idle_member`.

A *sleep* is a hibernation. The coordinator obtains an epoch, and proposes the sleep. Each member
then *drains* its gate (it admits no new query, and waits for the running ones), and votes. The
coordinator compares the digests of the replicas, and *commits* the sleep, whereupon all members
stop rqlited. A sleep whose replicas were equal and have stopped cleanly is recorded with a *seal*.
"""

from __future__ import annotations

from typing import Any

from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol.wire import messages as ms
from protocol.wire import rows
from protocol.wire.records import Preference, Record, Stamp, Version
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, NODES, member, record
from tests.protocol.states import (
    SLEEP_EPOCH,
    idle_member,
    member_that_voted_to_sleep,
    serving_member,
)

INDEX = 9
"""The last index of the Raft log, at which the sleep is sealed."""
DIGEST = b"a"
"""The digest of the coordinator's replica."""
UNKNOWN_DATABASE = "s9-1-00"
STAMP = record().stamp
NEWER_STAMP = Stamp(1, EPOCH, 0)
NEWER_EPOCH_REQUEST = ms.PromiseRequest(DATABASE, SLEEP_EPOCH + 1, "wake", STAMP)
NOMINATION_OF_P4 = ms.RecordUpdate(record(phase="active", candidates=("p4",), stamp=NEWER_STAMP))


def promise_to_nobody(epoch: int) -> rows.EpochPromise:
    """Return the row with which a member *fences* this epoch: it promises the epoch to nobody, so
    that no coordinator can use it."""
    return rows.EpochPromise(DATABASE, epoch, holder="")


def granted_promise(epoch: int, state: str = "idle", **status: Any) -> ms.PromiseResponse:
    """Return the response of a member in this state that promises the epoch."""
    own = ms.ReplicaStatus(DATABASE, epoch, state, **status)
    return ms.PromiseResponse(DATABASE, epoch, granted=True, status=own)


def record_update(*, phase: str, epoch: int) -> ms.RecordUpdate:
    """Return the broadcast of a record that p1 has written."""
    return ms.RecordUpdate(record(phase=phase, version=Version(1, epoch, 1, "s1")))


def active_record(*, replicas: int) -> Record:
    """Return the record of an active database whose members are the first so many nodes."""
    preference = Preference(1, "s1", replicas=replicas)
    return record(phase="active", members=NODES[:replicas], preference=preference)


# --- steps ----------------------------------------------------------------------------------------


def vote_for_sleep(node: ScriptedNode, epoch: int, *, coordinator: str = "p1") -> None:
    """Let an idle member promise the epoch, get the proposal, drain its gate and vote."""
    node.receive(ms.PromiseRequest(DATABASE, epoch, "sleep", STAMP), sender=coordinator)
    node.receive(ms.SleepProposal(DATABASE, epoch), sender=coordinator)
    node.worker_acks_gate()
    assert node.probe_returns().sent_one(ms.SleepVote).granted


def wake_and_vote_for_next_sleep(node: ScriptedNode) -> int:
    """Wake a member that has stopped in ``SLEEP_EPOCH``, and leave it unused until it has voted for
    another sleep. Returns the epoch of that sleep."""
    node.receive(ms.WakeIntent(DATABASE, SLEEP_EPOCH), sender="p5")
    node.rqlited_becomes_ready()
    node.receive(record_update(phase="active", epoch=SLEEP_EPOCH + 2), sender="p1")
    node.advance(node.config.hibernation_timeout)
    node.probe_returns()
    vote_for_sleep(node, SLEEP_EPOCH + 3)
    return SLEEP_EPOCH + 3


# --- a member -------------------------------------------------------------------------------------


def snapshotting_member(name: str, **options: Any) -> ScriptedNode:
    """Return a member that has got the commit of its sleep. Its rqlited is taking a snapshot."""
    node = member_that_voted_to_sleep(name, **options)
    assert node.receive(ms.SleepCommit(DATABASE, SLEEP_EPOCH, INDEX), sender="p1").action(
        fx.Snapshot
    )
    return node


def stopping_member(name: str, **options: Any) -> ScriptedNode:
    """Return a member whose rqlited has taken its snapshot at ``INDEX``, and has got SIGTERM."""
    node = snapshotting_member(name, **options)
    assert node.rqlited_reports(ip.Snapshotted, ok=True, applied=INDEX).action(fx.Terminate)
    return node


def stopped_member(name: str, **options: Any) -> ScriptedNode:
    """Return a member whose rqlited has exited for the sleep, which no record confirms yet."""
    node = stopping_member(name, **options)
    node.rqlited_exits("stopped")
    return node


def idle_member_whose_rqlited_is_stopping(name: str) -> ScriptedNode:
    """Return a member that is still idle, but is stopping its rqlited. Its replica has differed
    from the others, so it will restart and replay its log (P38)."""
    node = member_that_voted_to_sleep(name)
    node.receive(ms.SleepAbort(DATABASE, SLEEP_EPOCH, "they differ", odd=(name,)), sender="p1")
    assert (node.replica.state, node.replica.process.state) == ("idle", "stopping")
    return node


def idle_member_that_replayed_its_log(name: str, stored: Record | None = None) -> ScriptedNode:
    """Return an idle member that has replayed its log, because its replica differed in an earlier
    attempt to sleep (P38). Its restart has fenced ``EPOCH``."""
    active = stored or record(phase="active")
    node = idle_member(name, evolve(active, version=active.version._replace(epoch=EPOCH - 2)))
    other = next(peer for peer in active.peers if peer != name)
    vote_for_sleep(node, EPOCH - 1, coordinator=other)
    node.receive(ms.SleepAbort(DATABASE, EPOCH - 1, "they differ", odd=(name,)), sender=other)
    node.rqlited_exits("stopped")
    node.rqlited_becomes_ready(leader=name == "p1")
    node.advance(node.config.hibernation_timeout)
    node.probe_returns()
    assert (node.replica.state, node.replica.sleep.replayed) == ("idle", True)
    return node


def member_that_lost_its_data(name: str) -> ScriptedNode:
    """Return a member of an active database that has no data, and is about to request a copy."""
    node = serving_member(name)
    node.rqlited_exits("data_missing")
    assert node.replica.requests_copy
    return node


def member_that_is_copying(name: str) -> ScriptedNode:
    """Return a member that had lost its data, and has just started rqlited to receive a copy."""
    node = member_that_lost_its_data(name)
    token = node.advance(0).sent_one(ms.JoinRequest).token
    members = [member(peer, join=EPOCH if peer == name else 0) for peer in node.record.peers]
    admitted = evolve(node.record, members=tuple(members), stamp=NEWER_STAMP)
    assert node.receive(ms.JoinOrder(admitted, token, INDEX), sender="p1").action(fx.Start)
    return node


# --- the coordinator ------------------------------------------------------------------------------


def coordinator_that_requested_an_epoch(*, replayed: bool = False, **options: Any) -> ScriptedNode:
    """Return p1, which knows that all members are idle, and has requested ``SLEEP_EPOCH``. With
    ``replayed``, it has replayed its log after an earlier attempt."""
    node = (idle_member_that_replayed_its_log if replayed else idle_member)("p1", **options)
    for peer in node.record.peers[1:]:
        node.receive(ms.IdleUpdate(DATABASE, idle=True), sender=peer)
    assert node.replica.epochs.promise.epoch == SLEEP_EPOCH
    return node


def coordinator_with_its_own_vote(**options: Any) -> ScriptedNode:
    """Return p1, which has just proposed the sleep, and has no vote yet but its own."""
    node = coordinator_that_requested_an_epoch(**options)
    for peer in node.record.peers[1:]:
        node.receive(granted_promise(SLEEP_EPOCH), sender=peer)
    node.worker_acks_gate()
    node.probe_returns()
    assert node.replica.vote == SLEEP_EPOCH
    return node


def coordinator_with_votes_of_p1_and_p2(**options: Any) -> ScriptedNode:
    """Return p1, which waits for the vote of p3."""
    node = coordinator_with_its_own_vote(**options)
    node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=True), sender="p2")
    return node


def coordinator_with_all_votes(**options: Any) -> ScriptedNode:
    """Return p1, which has all votes. It leads, so it has begun the strong read for the seal."""
    node = coordinator_with_its_own_vote(**options)
    for peer in node.record.peers[1:]:
        node.receive(ms.SleepVote(DATABASE, SLEEP_EPOCH, granted=True), sender=peer)
    return node


def coordinator_that_requested_digests(**options: Any) -> ScriptedNode:
    """Return p1, which waits for the others' digests at ``INDEX``. Its own is ``DIGEST``."""
    node = coordinator_with_all_votes(**options)
    assert node.probe_returns(applied=INDEX).sent(ms.SealRequest)
    node.probe_returns(applied=INDEX)
    node.rqlited_reports(ip.ContentsRead, applied=INDEX, digest=DIGEST)
    return node


def coordinator_that_committed(**options: Any) -> ScriptedNode:
    """Return p1, which has found the replicas equal, and has just committed the sleep."""
    node = coordinator_that_requested_digests(**options)
    for peer in node.record.peers[1:]:
        node.receive(ms.SealResponse(DATABASE, SLEEP_EPOCH, INDEX, DIGEST), sender=peer)
    assert node.replica.process.state == "snapshotting"
    return node


def coordinator_that_stopped() -> ScriptedNode:
    """Return p1, which has stopped cleanly at ``INDEX``, and waits for the others' reports."""
    node = coordinator_that_committed()
    node.rqlited_reports(ip.Snapshotted, ok=True, applied=INDEX)
    node.rqlited_exits("stopped")
    return node
