"""Sleep and wake while messages are lost, and members die or lose their disks. No member stays
behind (P4, P33), and none is awaited needlessly (P31, P54)."""

from __future__ import annotations

from typing import Any

import pytest

from protocol import inputs as ip
from protocol.cluster import epochs, promises
from protocol.effects import Gate, Probe
from protocol.hibernate import wake
from protocol.limits import MILLISECOND, SECOND
from protocol.replica import process
from protocol.replica.transitions import Subject
from protocol.serve import gates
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

# --- P33: nobody sleeps alone, nobody runs alone --------------------------------------------------


def isolated(sender: str, to: str, message: Any) -> bool:
    """p2's report is lost, and everything that would tell it that the sleep is over."""
    if sender == "p2":
        return isinstance(message, SleepReport)
    return to == "p2" and isinstance(
        message, (WakeIntent, RecordUpdate, SleepProposal, PromiseRequest)
    )


def test_P33_who_obeyed_a_commit_that_the_others_gave_up_starts_with_them() -> None:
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


def test_P33_a_sleep_that_nobody_recorded_is_over() -> None:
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


def test_F157_who_was_idle_before_a_wake_does_not_count_as_idle_after_it() -> None:
    """Otherwise the next sleep is proposed too early. Its veto costs a whole timeout."""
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


def test_P33_who_runs_without_a_quorum_calls_the_others() -> None:
    """p3 misses the commit, reopens, and promises itself a newer epoch while it is cut off; it may
    not follow the sleep then."""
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


def test_P33_a_member_that_wakes_alone_asks_and_calls_the_others() -> None:
    """p3 comes back, its record says awake; the others stopped meanwhile, and nobody could record
    it. Its client's wake reaches nobody but p3."""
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


def test_P33_who_comes_back_while_the_others_sleep_goes_to_sleep() -> None:
    world = created()
    world.crash("p3")
    world.run(20 * SECOND)
    all_asleep(world)
    world.boot("p3")
    world.run(5 * SECOND)
    all_asleep(world)
    assert not world.events("wake intent sent"), "it wakes nobody"


# --- P4: stale messages are answered --------------------------------------------------------------


@pytest.mark.parametrize(
    "stale", ["commit", "proposal", "abort", "intent", "record", "promise", "report", "seal"]
)
def test_P4_whatever_is_stale_is_answered_with_how_things_stand(stale: str) -> None:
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
    (answer,) = [one for one in statuses if one is not None]
    assert answer.promised > epoch
    assert answer.state == "active"
    assert answer.record == record(world)
    assert world.states() == states, "F44: it changed nothing"


# --- P31, P54: who is waited for ------------------------------------------------------------------


@pytest.mark.parametrize("wiped", ["p1", "p2", "p3"])
def test_F54_P54_a_wiped_member_is_not_waited_for(wiped: str) -> None:
    """It has nothing of the database, and cannot be rebuilt; the others wake without it, and sleep
    again, unsealed."""
    world = asleep()
    world.crash(wiped)
    world.machines[wiped].rows.clear()
    world.wiped.add(wiped)
    world.without_origin.add(wiped)  # so that it is not repaired while it sleeps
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


def test_F110_a_member_with_another_majors_data_is_not_waited_for_until_it_is_put_right() -> None:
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


def test_P31_a_heard_member_that_does_not_vote_keeps_the_others_awake() -> None:
    world = created()
    world.lose = only(SleepProposal, to="p3")
    world.run(40 * SECOND)
    assert not world.events("sleep committed"), world.story()


def test_P31_without_a_leader_among_the_voters_there_is_no_commit() -> None:
    world = created()
    world.crash("p3")
    world.run(2 * SECOND)
    group = next(iter(world.groups.values()))
    group.running = {
        one: where for one, where in group.running.items() if where[0] == "p2"
    }  # p2 alone: no leader
    world.run(40 * SECOND)
    assert not world.events("sleep committed"), world.story()


def test_F50_the_others_do_not_wait_for_a_member_that_is_not_heard() -> None:
    world = created()
    world.crash("p3")
    world.run(4 * SECOND)  # it is not heard any more
    until(world, "sleep committed", 2)
    proposed = [now for now, _p, d in world.log if d.event == "database idle"][-1]
    assert world.now - proposed < SECOND, "no deadline was waited for"


def test_P2_two_members_that_ask_at_one_moment_do_not_do_so_for_ever() -> None:
    """Cut off from each other, each is the first that it hears: both ask for an epoch at once, and
    again at once when they hear each other."""
    world = asleep(3, 2)
    world.cut = {("p1", "p2"), ("p2", "p1")}
    world.run(8 * SECOND)
    asleep_since = record(world)
    intent = WakeIntent(asleep_since.incarnation, asleep_since.version.epoch)
    world.deliver("p3", "p1", intent)
    world.run(
        ELECTION // 3 - MILLISECOND // 2
    )  # p1 waits for its second voter, and looks again just after that is up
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


# --- counted --------------------------------------------------------------------------------------


@pytest.mark.parametrize("rf", [1, 2, 3, 5])
def test_R40_R42_R43_broadcasts_of_each_operation_are_counted(rf: int) -> None:
    """A create: request, record. A wake: intent, record. A sleep: record. An idle
    database: none."""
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


def test_F51_F45_a_flood_on_three_nodes_is_one_wake_and_one_process_each() -> None:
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


def test_F113_who_serves_on_when_a_commit_comes_calls_the_others_back() -> None:
    """A client reaches p3 after its vote, and before the commit does. Without the others, which
    obey it, nobody could serve that client."""
    world = created()
    until(world, "sleep committed")
    request = world.query("p3")
    world.run(100 * MILLISECOND)
    assert world.events("commit ignored") == ["p3"]
    assert world.problem(request) is None
    assert set(world.states().values()) == {"active"}


def test_P33_a_member_that_does_not_follow_spends_the_epoch_after_that_sleep() -> None:
    """Nobody is to record another sleep in it while this member serves its client."""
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
def test_P41_who_does_not_serve_any_more_writes_no_awake_record(fenced: bool) -> None:
    """Its rqlited died, or its epoch was fenced, before the members had promised it."""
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


def test_P41_who_serves_writes_that_the_database_is_awake() -> None:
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
def test_P32_who_cancels_its_stop_gives_the_others_time_to_end(rf: int) -> None:
    """Their processes may be ending, and would still answer its strong read, but not the write after
    it."""
    world = created(rf, rf)
    until(world, "sleep committed")
    world.cut = {("p1", peer) for peer in world.machines}
    (replica,) = world.state("p1").replicas.values()
    assert replica.process.state == "snapshotting"
    world.query("p1")
    assert (replica.state, replica.process.state) == ("waking", "ready")
    assert world.state("p1").timers.is_set("reprobe", replica.incarnation) == (rf > 1)


def test_P30_a_look_at_the_counters_from_before_the_proposal_ends_no_drain() -> None:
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
    world.step("p2", ip.GateAck, **of, worker=1, generation=replica.gate.generation, in_flight=1)
    poll = {
        "run": replica.process.run,
        "token": replica.process.probe[0],
        "ok": True,
        "counter": replica.sleep.counter,
    }
    world.step("p2", ip.Probed, **of, **poll)
    assert replica.closing == epoch, world.story()


@pytest.mark.parametrize("stage", ["closing", "voted", "following"])
def test_P30_F56_a_worker_that_joins_while_a_gate_is_closed_must_acknowledge_too(
    stage: str,
) -> None:
    """Otherwise its acknowledgement would never come."""
    world = created()
    (replica,) = world.state("p1").replicas.values()
    replica.gate.open, replica.sleep.stage, replica.sleep.epoch = False, stage, 7
    turn = Turn(world.state("p1"), world.now)
    gates.on_worker_joined(turn, 2)
    (gate,) = [one for one in turn.actions if isinstance(one, Gate)]
    assert (gate.worker, gate.open) == (2, False)


def test_P41_who_follows_a_wake_spends_the_epoch_after_its_sleep_and_no_other() -> None:
    """p3 was started again since it fell asleep, and has missed how the others woke. An epoch that
    it spent above theirs would keep it from following them into the next sleep."""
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


def test_P33_who_was_about_to_follow_a_sleep_serves_on_when_the_others_have_woken() -> None:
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


def test_P32_who_is_called_back_reads_again_at_once_if_nobody_else_may_be_ending() -> None:
    world = created()
    (replica,) = world.state("p1").replicas.values()
    for state, at_once in (("creating", True), ("hibernating", False)):
        turn = Turn(world.state("p1"), world.now)
        replica.state = state
        Subject(turn, replica).resume()
        assert any(isinstance(one, Probe) for one in turn.actions) == at_once


def test_P2_a_coordinator_asks_for_one_epoch_at_a_time() -> None:
    world = created()
    (replica,) = world.state("p1").replicas.values()
    turn = Turn(world.state("p1"), world.now)
    epochs.request_epoch(turn, replica, "wake")
    requested = replica.epochs.round
    epochs.request_epoch(turn, replica, "sleep")
    assert replica.epochs.round is requested
    assert [send.to for send in turn.sends] == ["p2", "p3"]
