"""How a node handles the start, the wake deadline and the exit of an rqlited (P41)."""

from __future__ import annotations

import pytest

from protocol import deadlines, limits
from protocol import effects as fx
from protocol import inputs as ip
from protocol.wire import messages as ms
from protocol.wire.rows import Unstarted
from tests.protocol import stories
from tests.protocol.circumstances import (
    FULL,
    HOUR,
    OUTBID,
    UNKNOWN,
    exits,
    member,
    passes,
    prepare_drop,
)
from tests.protocol.moments import (
    Change,
    ago,
    both,
    but,
    database,
    given,
    message_with,
    plus,
)
from tests.protocol.situations import (
    ALONE,
    AWAITED,
    AWAKE_BY_RECORD,
    CANDIDATE,
    NO_COPY,
    PORT,
    SLEEP,
    Situation,
    active,
    asleep,
    creating,
    fenced,
    idle,
    launches,
    outcome,
    permitted,
    promised,
    queries,
    queued,
    reads,
    ready,
    record_update,
    requesting,
    rows,
    sample,
    sends,
    settings,
    snapshotting,
    starting,
    step,
    stopped,
    stopping,
    uses,
    woken,
)

OTHERS = (f"hp1:{PORT}", f"hp3:{PORT}")


def test_P54_R68_start_carries_the_node_id_the_join_addresses_and_the_yield_flag() -> None:
    plain = starting().first(fx.Start)
    assert (plain.mode, plain.join) == ("restart", ())
    assert plain.run > active().replica.process.run
    trial = launches(CANDIDATE, database(joining=3), member("p2", join=3))
    assert trial.first(fx.Start).join == OTHERS
    assert trial.first(fx.Start).node_id != plain.node_id
    assert not trial.take(record_update("active", 4)).emitted
    assert "Terminate" in trial.take(member("p2", join=4)).emitted, "P53"


def test_P41_wake_and_restart_fence_the_next_epoch_but_creation_does_not() -> None:
    assert fenced(stopped(queries())) == SLEEP + 1
    assert fenced(asleep(queries(), OUTBID)) is None
    assert fenced(starting(exits()).take(passes("backoff"))) is None
    assert fenced(active(exits(), promised(9, "p1"))) == 10
    assert fenced(starting(exits(), AWAKE_BY_RECORD, promised(9)).take(passes("backoff"))) == 10
    assert fenced(creating()) in (None, 1)


def test_abandoned_start_leaves_no_promise_round_behind() -> None:
    trial = requesting(record_update("hibernating", 9))
    assert (trial.replica.process.state, trial.replica.epochs.round) == ("none", None)
    assert trial.due("promise") is trial.due("rebuild") is None


def test_every_start_uses_the_configured_wake_deadline() -> None:
    patient = settings(wake_deadline=HOUR)
    late = both(passes("wake"), patient)
    for trial in (
        asleep(queries(), patient),
        starting(late, database(hung=1)),
        starting(late, AWAKE_BY_RECORD),
        requesting(late, AWAKE_BY_RECORD),
    ):
        assert (trial.replica.state, trial.due("wake")) == ("waking", HOUR)
    assert queued(passes("quorum")).due("quorum") == limits.QUORUM_POLL
    assert snapshotting(queries()).take(passes("quorum")).recipients(ms.ReplicaStatusRequest) == [
        "p1",
        "p3",
    ]


def test_member_without_a_replica_hibernates_at_the_wake_deadline_unless_it_can_start() -> None:
    late = passes("wake")
    replica = launches(NO_COPY).take(late).replica
    assert (replica.state, replica.process.state) == ("hibernating", "none")
    assert launches(NO_COPY).take(late, database(lost="damaged")).replica.state == "waking"


def test_start_outlasts_the_backoff_of_a_leader_while_another_member_serves() -> None:
    """The leader may contact this member only after ten seconds, and a wake has eight."""

    def is_renewed(*changes: Change, state: str = "active", leader: str | None = "") -> bool:
        trial = starting() if leader is None else starting(outcome(ip.LeaderChanged, leader=leader))
        trial.state.timers.set("wake", trial.replica.incarnation, trial.now + limits.SECOND)
        trial.take(sends("p1", ms.ReplicaStatus, SLEEP + 1, state), *changes)
        return trial.due("wake") == limits.WAKE_DEADLINE

    assert is_renewed()
    assert is_renewed(database(process__progressed_at=ago(limits.LEADER_RETRY - 1)))
    assert not is_renewed(database(process__progressed_at=ago(limits.LEADER_RETRY)))
    assert not is_renewed(state="waking")
    assert not is_renewed(database(joining=1))
    assert not is_renewed(database(process__election=but(suspects=True)))
    # A start may hang before Raft runs, or after its leader has contacted it.
    assert not is_renewed(leader=None)
    assert not is_renewed(leader="p1")


def test_clients_get_the_cause_of_the_failure_at_the_wake_deadline() -> None:
    for trial, problem, cause in (
        (starting(), "wake-timeout", "strong read"),
        (starting(exits("port_taken"), database(hung=3)), "instance-failed", "port_taken"),
        (launches(FULL), "max-databases", "all are in use"),
        (launches(settings(starts=0)), "busy", "other databases are starting"),
        (launches(database(readers=but(workers={1}))), "wake-timeout", "not awake"),
        (starting(ready(), database(error="past")).take(exits()), "wake-timeout", "strong read"),
    ):
        answer = trial.take(passes("wake"), AWAITED).first(fx.Answer)
        assert (answer.problem, trial.replica.state) == (problem, "hibernating")
        assert cause in answer.detail
        assert ("Terminate" in trial.emitted) != (trial.replica.process.state == "none")


def test_error_keeps_its_cause_and_names_the_deadline_once_however_often_that_passes() -> None:
    late = both(passes("wake"), AWAKE_BY_RECORD)
    replica = starting(exits("port_taken")).take(late).take(late).replica
    assert replica.error.count("not awake after") == 1
    assert replica.error_cause == "port_taken"


def test_late_restart_rejects_its_clients_and_keeps_trying() -> None:
    late = both(passes("wake"), AWAKE_BY_RECORD, AWAITED)
    assert {"Answer", "Terminate"} <= starting(late).emitted
    assert starting(late).due("backoff") is None
    held_back = launches(database(readers=but(workers={1})))
    assert held_back.take(late).due("backoff") == limits.RESTART_BACKOFF
    paused = starting(exits()).take(late, given(now=plus(1)))
    assert paused.due("backoff") == 2 * limits.RESTART_BACKOFF - 1


def test_each_start_has_its_own_deadlines_and_the_hang_count_is_bounded() -> None:
    trial = starting(passes("wake"), database(hung=1)).take(exits()).take(passes("backoff"))
    assert "Terminate" not in trial.take(passes("wake")).emitted
    longest = database(hung=limits.MAX_TIMEOUT_DOUBLINGS, overdue=2**limits.MAX_TIMEOUT_DOUBLINGS)
    assert starting(passes("wake"), longest).replica.process.hung == limits.MAX_TIMEOUT_DOUBLINGS


@pytest.mark.parametrize("cause", ["binary_missing", "data_missing", "data_foreign"])
def test_permanent_start_failure_is_reported_at_once(cause: str) -> None:
    assert cause in starting(exits(cause), ALONE, AWAITED).first(fx.Answer).detail


def test_completed_copy_restarts_at_once_unless_it_crashed() -> None:
    copied = both(exits(), database(copied=True))
    assert "Start" in starting(copied, database(process__state="stopping")).emitted
    assert starting(copied).due("backoff")


@pytest.mark.parametrize("situation", [active, idle])
def test_restart_backs_off_only_after_repeated_early_exits(situation: Situation) -> None:
    for lived, failures, pause in (
        (0, 0, None),
        (limits.MIN_HEALTHY_UPTIME - 1, 1, 4 * limits.RESTART_BACKOFF),
        (limits.MIN_HEALTHY_UPTIME + 1, 9, None),
    ):
        trial = situation(exits(), database(ready_at=ago(lived), failures=failures, leader=True))
        assert (trial.due("backoff"), "Start" in trial.emitted) == (pause, not pause)
        assert (trial.first(fx.Gate).open, trial.due("idle")) == (False, None)
        assert (
            trial.replica.process.leader,
            trial.replica.process.voters,
            trial.replica.membership.lost,
        ) == (False, (), "")


def test_P54_new_replica_serves_only_after_reaching_the_leaders_index() -> None:
    trial = starting(ready(applied=8), database(joining=3, awaited=9))
    for applied in (8, 9):
        assert not trial.replica.gate.open
        trial.take(passes("reprobe")).take(sample(applied=applied))
    assert trial.replica.gate.open


def test_P41_wake_is_recorded_once_by_a_member_that_serves() -> None:
    writes = step(stories.woken, "p1", "RecordUpdate")
    writes.even_if(database(state="idle"))
    writes.unless(database(state="waking"), database(state="hibernating"))
    trial = woken(record_update("active", 4)).take(passes("activate"))
    assert (trial.emitted, trial.due("activate")) == (set(), None)


def test_R8_dropped_database_leaves_no_rows_readers_or_timers() -> None:
    trial = permitted(asleep(reads()))
    incarnation = trial.replica.incarnation
    trial.take(
        sends("p1", ms.Dropped), database(drop__epoch=3, unstarted=Unstarted(incarnation, 1, ()))
    )
    assert not any(rows(trial)[kind] for kind in ("promise", "instance", "unstarted", "withdrawn"))
    assert not trial.first(fx.SealedCopy).open
    assert trial.due("doubt") is None


@pytest.mark.parametrize("timer", sorted({*deadlines.BOTH, *deadlines.ONLY}))
def test_P7_no_deadline_outlives_its_database(timer: str) -> None:
    trial = active(sends("p1", ms.Dropped))
    trial.state.timers.set(timer, trial.replica.incarnation, trial.now + HOUR)
    assert trial.take(exits("stopped")).due(timer) is None


def test_inputs_for_a_finished_run_or_round_are_ignored() -> None:
    for late in (ready(), sample(), exits(), outcome(ip.VotersRemoved, epoch=1, ok=True), uses()):
        assert not active(late, given(incarnation="dropped")).emitted
    for late in (
        sends("p1", ms.MembersStored, 1, True),
        sends("p1", ms.CurrentResponse, 1, True),
        both(sends("p1", ms.ReplicaStatus, 1, "active"), UNKNOWN),
    ):
        assert not active(late).emitted
    assert not starting(ready()).take().emitted


def test_first_strong_read_records_the_leader_and_starts_the_uptime() -> None:
    trial = starting(ready(leader=True), database(failures=1, ready_at=ago(HOUR)))
    assert trial.replica.process.leader
    assert trial.take(exits()).due("backoff")


@pytest.mark.parametrize("cause", ["killed", "port_taken", "disk", "crashed"])
def test_transient_start_failure_is_retried_while_the_client_waits(cause: str) -> None:
    trial = starting(exits(cause), ALONE, AWAITED)
    assert trial.emitted == {"rqlited failed"}
    assert trial.due("backoff")


def test_second_replica_starts_as_a_non_voter() -> None:
    assert not step(stories.grown, "p2", "Start").when().first(fx.Start).votes
    assert starting().first(fx.Start).votes


def test_R8_drop_terminates_rqlited_in_any_state_and_cancels_a_pending_wake() -> None:
    for situation in (starting, active, snapshotting):
        assert "Terminate" in situation(sends("p1", ms.Dropped)).emitted
    trial = stopping(queries()).take(prepare_drop("p1", 9), promised(9, "p1"))
    assert not trial.replica.sleep.wake_pending
    assert trial.take(exits("stopped")).recipients(ms.DropPrepared) == ["p1"]


def test_P6_rejection_that_carries_a_replica_status_is_still_a_rejection() -> None:
    status = woken(sends("p3", ms.ReplicaStatusRequest)).first(ms.ReplicaStatus)
    step(stories.rebuilt, "p1", "JoinOrder").unless(message_with(stored=False, status=status))
