"""Sleep and wake while messages are lost, and members die or lose their disks. No member stays
behind (P4, P33), and none is awaited needlessly (P31, P54)."""

from __future__ import annotations

from typing import Any

import pytest

from protocol import inputs as ip
from protocol.cluster import epochs
from protocol.effects import Gate, Probe
from protocol.hibernate import wake
from protocol.limits import MILLISECOND, SECOND
from protocol.local import gates, promises
from protocol.replica import process
from protocol.replica.transitions import Subject
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire.messages import (
    JoinRequest,
    PromiseRequest,
    PromiseResponse,
    RecordUpdate,
    ReplicaStatus,
    SealRequest,
    SleepAbort,
    SleepCommit,
    SleepProposal,
    SleepReport,
    WakeIntent,
)
from protocol.wire.rows import EpochPromise
from tests.protocol.setups import (
    all_asleep,
    asleep,
    created,
    formed,
    nothing,
    record,
    until,
)
from tests.protocol.several import ELECTION, Several, only

# --- P33: no member sleeps alone or runs alone ----------------------------------------------------


def isolated(sender: str, to: str, message: Any) -> bool:
    """Lose the stop report of p2, and every message that would tell p2 that the sleep is over."""
    if sender == "p2":
        return isinstance(message, SleepReport)
    return to == "p2" and isinstance(
        message, (WakeIntent, RecordUpdate, SleepProposal, PromiseRequest)
    )


@pytest.mark.slow
def test_P33_member_that_obeyed_an_abandoned_commit_starts_again_with_the_others() -> None:
    world = created()
    world.lose = only(SleepCommit, to="p3")
    until(world, "sleep committed", 2)
    world.lose = isolated
    request = world.query("p1")
    world.run(16 * SECOND)
    assert world.problem(request) is None
    assert [peer for peer, state in world.states().items() if state == "hibernating"] == ["p2"]
    world.lose = nothing
    world.query("p1")
    until(world, "started after the others")
    assert world.events("started after the others") == ["p2"]
    world.run(40 * SECOND)
    all_asleep(world)


@pytest.mark.slow
def test_P33_members_wake_from_a_sleep_that_was_never_recorded() -> None:
    """The coordinator dies right after its commit: the others stopped for a sleep of which there is
    no record."""
    world = created()
    until(world, "sleep committed", 3)
    world.crash("p1")
    world.run(10 * SECOND)
    assert world.states() == {"p2": "hibernating", "p3": "hibernating"}
    assert record_phase(world) == "active"
    until(world, "started after the others", 2)
    world.run(30 * SECOND)
    all_asleep(world)
    world.boot("p1")
    world.run(20 * SECOND)
    all_asleep(world)


def test_idleness_reports_from_before_a_wake_are_discarded() -> None:
    """Otherwise the next sleep is proposed too early, and its veto costs a whole timeout."""
    world = created()
    until(world, "sleep committed", 3)
    world.query("p1")
    world.run(SECOND)
    assert set(world.states().values()) == {"active"}
    (replica,) = world.state("p1").replicas.values()
    assert replica.sleep.idle == set()


def record_phase(world: Several) -> str:
    (phase,) = world.phases()
    return phase


def test_P33_member_running_without_a_quorum_wakes_the_others() -> None:
    """p3 misses the commit, reopens its gate, and promises itself a newer epoch while it is cut
    off. After that, it may not follow the sleep."""
    world = created()
    world.lose = only(SleepCommit, to="p3")
    until(world, "sleep committed", 2)
    world.partition("p3")
    world.run(30 * SECOND)
    assert world.states() == {"p1": "hibernating", "p2": "hibernating", "p3": "idle"}
    world.cut.clear()
    until(world, "wake intent sent")
    world.run(SECOND)
    assert "p3" in world.events("wake intent sent")
    assert set(world.states().values()) <= {"active", "idle"}, world.story()
    world.run(30 * SECOND)
    all_asleep(world)


def test_P33_member_that_wakes_alone_queries_and_wakes_the_others() -> None:
    """p3 returns with a record that says that the database is awake. The others have stopped
    meanwhile, but could not record the sleep. The wake for the client of p3 reaches only p3."""
    world = created()
    world.crash("p3")
    world.lose = lambda _from, _to, message: isinstance(message, (SleepReport, WakeIntent))
    until(world, "sleep committed", 2)
    world.boot("p3")
    world.query("p3")
    until(world, "wake intent sent")
    world.lose = nothing
    world.run(5 * SECOND)
    assert set(world.states().values()) <= {"active", "idle"}, world.story()
    world.run(40 * SECOND)
    all_asleep(world)


def test_P33_member_that_returns_while_the_others_sleep_goes_to_sleep() -> None:
    world = created()
    world.crash("p3")
    world.run(20 * SECOND)
    all_asleep(world)
    world.boot("p3")
    world.run(5 * SECOND)
    all_asleep(world)
    assert not world.events("wake intent sent"), "p3 wakes no other member"


# --- P4: stale messages are answered --------------------------------------------------------------


@pytest.mark.parametrize(
    "stale", ["commit", "proposal", "abort", "intent", "record", "promise", "report", "seal"]
)
def test_P4_stale_message_is_answered_with_the_replica_status(stale: str) -> None:
    world = created()
    before = record(world)
    world.run(10 * SECOND)
    world.query("p1")
    world.run(3 * SECOND)
    inc, epoch = before.incarnation, 2
    message: Any = {
        "commit": SleepCommit(inc, epoch, 3),
        "proposal": SleepProposal(inc, epoch),
        "abort": SleepAbort(inc, epoch, "late"),
        "intent": WakeIntent(inc, epoch - 1),
        "record": RecordUpdate(before),
        "promise": PromiseRequest(inc, epoch, "sleep", before.stamp),
        "report": SleepReport(inc, epoch, True, 3),
        "seal": SealRequest(inc, epoch, -1),
    }[stale]
    statuses: list[Any] = []

    def intercept(sender: str, to: str, m: Any) -> bool:
        if (sender, to) == ("p2", "p3"):
            statuses.append(m if isinstance(m, ReplicaStatus) else getattr(m, "status", None))
        return False

    world.lose = intercept
    states = world.states()
    world.deliver("p3", "p2", message)
    world.run(20_000)
    (answer,) = [status for status in statuses if status is not None]
    assert answer.promised > epoch
    assert answer.state == "active"
    assert answer.record == record(world)
    assert world.states() == states, "the stale message changed nothing"


# --- P31, P54: which members a sleep waits for ----------------------------------------------------


@pytest.mark.parametrize("wiped", ["p1", "p2", "p3"])
def test_P54_wake_and_sleep_do_not_wait_for_a_wiped_member(wiped: str) -> None:
    """The wiped member has no data and cannot be rebuilt. The others wake without it, and sleep
    again without a seal."""
    world = asleep()
    world.crash(wiped)
    world.machines[wiped].rows.clear()
    world.wiped.add(wiped)
    world.without_origin.add(wiped)  # This prevents a repair while the database sleeps.
    world.lose = only(JoinRequest)
    world.boot(wiped)
    world.run(3 * SECOND)
    other = next(peer for peer in world.machines if peer != wiped)
    request = world.query(other)
    world.run(3 * SECOND)
    assert world.problem(request) is None
    assert world.states()[wiped] == "waking"
    world.run(25 * SECOND)
    all_asleep(world)
    assert record(world).seal is None, "P34: not all members have stopped"


def test_member_with_data_of_another_major_version_is_skipped_until_fixed() -> None:
    world = asleep()
    world.foreign.add("p3")
    request = world.query("p3")
    world.run(3 * SECOND)
    assert sorted(world.hops(request)) == ["p1", "p2"]
    node = world.machines["p3"].node
    assert node is not None
    (replica,) = node.state.replicas.values()
    assert replica.error.startswith("data_foreign")
    world.run(25 * SECOND)
    assert world.phases() == {"hibernating"}
    world.foreign.clear()
    world.query("p1")
    world.run(3 * SECOND)
    assert world.states() == dict.fromkeys(("p1", "p2", "p3"), "active")


def test_P31_live_member_that_does_not_vote_keeps_the_others_awake() -> None:
    world = created()
    world.lose = only(SleepProposal, to="p3")
    world.run(40 * SECOND)
    assert not world.events("sleep committed"), world.story()


def test_P31_sleep_is_not_committed_without_a_leader_among_the_voters() -> None:
    world = created()
    world.crash("p3")
    world.run(2 * SECOND)
    group = next(iter(world.groups.values()))
    group.running = {
        node_id: where for node_id, where in group.running.items() if where[0] == "p2"
    }  # p2 alone: no leader
    world.run(40 * SECOND)
    assert not world.events("sleep committed"), world.story()


def test_sleep_does_not_wait_for_a_down_member() -> None:
    world = created()
    world.crash("p3")
    world.run(4 * SECOND)  # p3 now counts as down.
    until(world, "sleep committed", 2)
    proposed = [now for now, _p, d in world.log if d.event == "database idle"][-1]
    assert world.now - proposed < SECOND, "no deadline was waited for"


def test_P2_two_members_competing_for_an_epoch_do_not_livelock() -> None:
    """While they are partitioned, each member takes itself for the coordinator. Both request an
    epoch at the same time, and do so again when the partition ends."""
    world = asleep(3, 2)
    world.cut = {("p1", "p2"), ("p2", "p1")}
    world.run(8 * SECOND)
    asleep_since = record(world)
    intent = WakeIntent(asleep_since.incarnation, asleep_since.version.epoch)
    world.deliver("p3", "p1", intent)
    world.run(
        ELECTION // 3 - MILLISECOND // 2
    )  # p1 waits for its second voter, and polls again just after that voter is up.
    world.deliver("p3", "p2", intent)
    world.run(3 * SECOND)
    assert set(world.states().values()) == {"active"}
    assert world.phases() == {"hibernating"}, "nobody could record that it is awake"
    world.cut.clear()
    for _ in range(8):
        for peer in ("p1", "p2"):
            world.step(
                peer, ip.Used, worker=1, incarnation=intent.incarnation, count=1, in_flight=0
            )
        world.run(SECOND)
    assert world.phases() == {"active"}, world.story()


# --- counts of messages, and further cases --------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("rf", [1, 2, 3, 5])
def test_R40_R42_R43_broadcasts_of_each_operation_are_counted(rf: int) -> None:
    """A creation broadcasts its request and its record, a wake its intent and its record, and a
    sleep only its record. An idle database broadcasts nothing."""
    world = formed(5, rf)
    request = world.query("p1")
    world.run(2 * SECOND)
    assert world.problem(request) is None
    assert world.broadcasts == 2
    world.broadcasts = 0
    until(world, "hibernated")
    world.run(SECOND)
    assert world.broadcasts == 1
    world.broadcasts = 0
    world.run(60 * SECOND)
    assert world.broadcasts == 0, "asleep"
    member = next(iter(world.states()))
    request = world.query(member)
    world.run(3 * SECOND)
    assert world.problem(request) is None
    assert world.broadcasts == 2
    world.broadcasts = 0
    world.lose = only(SleepProposal)
    if rf > 1:
        world.run(60 * SECOND)
        assert world.broadcasts == 0, "idle, and kept from sleeping"


def test_flood_on_three_nodes_is_one_wake_and_one_process_each() -> None:
    world = asleep()
    world.broadcasts = 0
    started = len(world.events("instance started"))
    requests = [world.query(peer) for _ in range(100) for peer in world.machines]
    world.run(3 * SECOND)
    assert {world.problem(request) for request in requests} == {None}
    assert len(world.events("instance started")) == started + 3
    assert world.broadcasts <= len(world.machines) + 1, (
        "an intent of each node at most, and the record"
    )


def test_member_that_keeps_serving_despite_a_commit_wakes_the_others() -> None:
    """A client reaches p3 after its vote, but before the commit. The others obey the commit, and
    without them p3 could not serve that client."""
    world = created()
    until(world, "sleep committed")
    request = world.query("p3")
    world.run(100 * MILLISECOND)
    assert world.events("commit ignored") == ["p3"]
    assert world.problem(request) is None
    assert set(world.states().values()) == {"active"}


def test_P33_member_that_does_not_follow_a_sleep_fences_the_next_epoch() -> None:
    """No other sleep may be recorded in that epoch while this member serves its client."""
    world = created()
    world.partition("p3")
    until(world, "hibernated")
    world.cut = set()
    (replica,) = world.state("p3").replicas.values()
    while not replica.following:
        world.run(SECOND // 1000)
    slept = replica.following
    request = world.query("p3")
    until(world, "sleep not followed")
    assert replica.epochs.promise == EpochPromise(replica.incarnation, slept + 1, "")
    world.run(SECOND)
    assert world.problem(request) is None
    assert set(world.states().values()) == {"active"}


@pytest.mark.parametrize("fenced", [False, True])
def test_P41_member_that_stopped_serving_writes_no_active_record(fenced: bool) -> None:
    """The member's rqlited died, or its epoch was fenced, before the others promised that epoch."""
    world = created()
    (replica,) = world.state("p1").replicas.values()
    turn = Turn(world.state("p1"), world.now)
    epoch = replica.epochs.promise.epoch + 1
    assert promises.promise(turn, replica, epoch, "p1")
    if fenced:
        promises.fence(turn, replica, epoch)
    else:
        replica.state = "waking"
    wake.write_active(turn, replica, PromiseRound(epoch, "wake"))
    assert not turn.broadcasts


def test_P41_serving_member_writes_the_active_record() -> None:
    world = created()
    (replica,) = world.state("p1").replicas.values()
    turn = Turn(world.state("p1"), world.now)
    epoch = replica.epochs.promise.epoch + 1
    assert promises.promise(turn, replica, epoch, "p1")
    wake.write_active(turn, replica, PromiseRound(epoch, "wake"))
    (record_update,) = turn.broadcasts
    assert isinstance(record_update, RecordUpdate)
    assert (record_update.record.phase, record_update.record.version.epoch) == ("active", epoch)


@pytest.mark.parametrize("rf", [1, 2, 3])
def test_P32_cancelled_stop_waits_for_other_members_to_exit(rf: int) -> None:
    """The processes of the others may be exiting. They would still answer a strong read, but not
    the write that follows it."""
    world = created(rf, rf)
    until(world, "sleep committed")
    world.cut = {("p1", peer) for peer in world.machines}
    (replica,) = world.state("p1").replicas.values()
    assert replica.process.state == "snapshotting"
    world.query("p1")
    assert (replica.state, replica.process.state) == ("waking", "ready")
    assert world.state("p1").timers.is_set("reprobe", replica.incarnation) == (rf > 1)


def test_P30_idle_probe_from_before_the_proposal_does_not_end_the_drain() -> None:
    """p2's worker has a query in flight when the gate closes. The sleep waits for its end; only a
    client that comes after the proposal forbids the sleep."""
    world = created()
    world.lose = only(PromiseResponse)
    until(world, "database idle", 3)
    state = world.state("p2")
    (replica,) = state.replicas.values()
    process.probe(Turn(state, world.now), replica, "idle")
    of, epoch = {"incarnation": replica.incarnation}, replica.epochs.promise.epoch + 1
    for message in (
        PromiseRequest(replica.incarnation, epoch, "sleep", replica.record.stamp),
        SleepProposal(replica.incarnation, epoch),
    ):
        world.step("p2", ip.Received, sender="p1", message=message)
    world.step("p2", ip.GateAck, **of, worker=1, revision=replica.gate.revision, in_flight=1)
    poll = {
        "run": replica.process.run,
        "token": replica.process.probe[0],
        "ok": True,
    }
    world.step("p2", ip.Probed, **of, **poll)
    assert replica.closing == epoch, world.story()


@pytest.mark.parametrize("stage", ["closing", "voted", "following"])
def test_P30_worker_that_joins_while_a_gate_is_closed_must_acknowledge_too(
    stage: str,
) -> None:
    """The worker has to be told of the closed gate, or its acknowledgement would never come."""
    world = created()
    (replica,) = world.state("p1").replicas.values()
    replica.gate.open, replica.sleep.stage, replica.sleep.epoch = False, stage, 7
    turn = Turn(world.state("p1"), world.now)
    gates.on_worker_joined(turn, 2)
    (gate,) = [action for action in turn.actions if isinstance(action, Gate)]
    assert (gate.worker, gate.open) == (2, False)


def test_P41_member_following_a_wake_fences_only_the_epoch_after_its_sleep() -> None:
    """p3 has restarted since it fell asleep, and has missed the wake of the others. If it fenced an
    epoch above theirs, it could not follow them into the next sleep."""
    world = asleep()
    world.crash("p3")
    world.boot("p3")
    world.run(3 * SECOND)
    world.lose = lambda _sender, to, message: (
        to == "p3" and isinstance(message, (WakeIntent, PromiseRequest))
    )
    world.query("p1")
    until(world, "started after the others")
    (replica,) = world.state("p3").replicas.values()
    assert replica.record.phase == "active"
    assert replica.epochs.promise.epoch < replica.record.version.epoch


def test_P33_member_about_to_follow_a_sleep_reopens_its_gate_when_the_others_wake() -> None:
    """p3 has a query in flight, and closes its gate for the sleep that it missed."""
    world = created()
    world.partition("p3")
    until(world, "hibernated")
    (replica,) = world.state("p3").replicas.values()
    slept = next(iter(world.state("p1").records.values()))
    world.step("p3", ip.Received, sender="p1", message=RecordUpdate(slept))
    assert replica.following
    woken = slept.at(slept.version._replace(epoch=slept.version.epoch + 2), "active")
    world.step("p3", ip.Received, sender="p1", message=RecordUpdate(woken))
    assert replica.gate.open, world.story()


def test_P32_resumed_member_probes_at_once_only_if_no_other_may_be_exiting() -> None:
    world = created()
    (replica,) = world.state("p1").replicas.values()
    for state, at_once in (("creating", True), ("hibernating", False)):
        turn = Turn(world.state("p1"), world.now)
        replica.state = state
        Subject(turn, replica).resume()
        assert any(isinstance(action, Probe) for action in turn.actions) == at_once


def test_P2_coordinator_asks_for_one_epoch_at_a_time() -> None:
    world = created()
    (replica,) = world.state("p1").replicas.values()
    turn = Turn(world.state("p1"), world.now)
    epochs.request_epoch(turn, replica, "wake")
    requested = replica.epochs.round
    epochs.request_epoch(turn, replica, "sleep")
    assert replica.epochs.round is requested
    assert [send.to for send in turn.sends] == ["p2", "p3"]
