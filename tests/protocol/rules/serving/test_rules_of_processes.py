"""The ports, the start, the deadline and the exit of an rqlited (P41, P42, F46, F60)."""

from __future__ import annotations

import pytest

from protocol import deadlines, limits
from protocol import effects as fx
from protocol import inputs as ip
from protocol.wire import messages as ms
from protocol.wire.records import Seal
from protocol.wire.rows import Unstarted
from tests.protocol.rules import stories
from tests.protocol.rules.circumstances import (
    DECOMMISSIONING,
    FULL,
    HOUR,
    OUTBID,
    UNKNOWN,
    exits,
    member,
    passes,
    prepare_drop,
    recorded,
    without,
)
from tests.protocol.rules.moments import (
    ago,
    both,
    but,
    database,
    given,
    message_with,
    plus,
)
from tests.protocol.rules.serving.situations import (
    ALONE,
    AWAITED,
    AWAKE_BY_RECORD,
    CANDIDATE,
    CLIENT,
    NO_COPY,
    ONLY_VOTER,
    PORT,
    SLEEP,
    Situation,
    active,
    after,
    asleep,
    creating,
    fenced,
    idle,
    no_ports,
    outcome,
    ports,
    promised,
    queries,
    reads,
    ready,
    record_of,
    record_update,
    reserving,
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

moving = after(stories.moved, "p3", "StoreMembers")
OTHERS = (f"hp1:{PORT}", f"hp3:{PORT}")


def test_R43_a_start_asks_for_the_ports_at_which_it_is_known() -> None:
    for circumstance, raft in (
        (database(raft=0), PORT),
        (database(moved_from=7999), PORT),
        (database(moved_from=7999, back=True), 7999),
    ):
        requested = asleep(queries(), circumstance).first(fx.ReservePorts)
        assert (requested.http, requested.raft) == (active().replica.process.http, raft)


def test_F24_a_port_that_was_given_up_and_is_back_is_stored() -> None:
    trial = reserving(ports(), database(raft=0))
    assert (rows(trial)["instance"].http, rows(trial)["instance"].raft) == (trial.given.http, PORT)


def test_F22_an_answer_to_an_earlier_request_for_ports_changes_nothing() -> None:
    earlier = given(reservation=reserving().first(fx.ReservePorts).reservation)
    for answer in (ports(), no_ports(), both(ports(), NO_COPY)):
        trial = starting(exits()).take(passes("backoff"))
        assert not trial.take(answer, earlier).emitted
    assert not starting(no_ports()).emitted
    assert not starting(ports()).emitted
    assert not reserving(no_ports(), given(ticket=99)).emitted
    assert reserving(ports(), given(ticket=99)).effects.actions == (fx.ReleasePorts(99),), "F2"


def test_F46_without_ports_a_wake_fails_and_a_restart_is_tried_again() -> None:
    trial = reserving(no_ports(), AWAITED)
    assert trial.first(fx.Answer) == fx.Answer(CLIENT, "no-ports", "the range is full")
    assert (trial.replica.state, trial.replica.waiters) == ("hibernating", [])
    trial = reserving(no_ports(), AWAKE_BY_RECORD, database(failures=2))
    assert trial.due("backoff") == 8 * limits.RESTART_BACKOFF
    assert "ReservePorts" in trial.take(passes("backoff")).emitted


def test_P54_R68_a_start_says_as_whom_it_runs_whom_it_joins_and_whether_it_may_lead() -> None:
    plain = starting().first(fx.Start)
    assert (plain.mode, plain.join, plain.peers, plain.yields) == ("restart", (), None, False)
    assert plain.run > active().replica.process.run
    assert reserving(ports(), DECOMMISSIONING).first(fx.Start).yields
    trial = reserving(ports(), CANDIDATE, database(joining=3), member("p2", join=3))
    assert trial.first(fx.Start).join == OTHERS
    assert trial.first(fx.Start).node_id != plain.node_id
    assert not trial.take(record_update("active", 4)).emitted
    assert "Terminate" in trial.take(member("p2", join=4)).emitted, "P53"


def test_P41_a_wake_fences_one_epoch_a_restart_the_next_and_a_creation_none() -> None:
    assert fenced(stopped(queries())) == SLEEP + 1
    assert fenced(asleep(queries(), OUTBID)) is None
    assert fenced(starting(exits()).take(passes("backoff"))) is None
    assert fenced(active(exits(), promised(9, "p1"))) == 10
    assert fenced(starting(exits(), AWAKE_BY_RECORD, promised(9)).take(passes("backoff"))) == 10
    assert fenced(creating()) in (None, 1)


def test_P42_candidates_do_not_count_when_a_member_needs_another_address() -> None:
    assert reserving(ports(7999), member("p3", raft=0)).emitted == {"start postponed"}
    trial = reserving(ports(7999), ONLY_VOTER, AWAITED)
    start, written = trial.first(fx.Start), trial.first(ms.RecordUpdate).record
    assert (start.peers, start.join) == (((start.node_id, "hp2:7999"),), ())
    assert (written.phase, written.seal) == ("hibernating", record_of(asleep()).seal)
    assert "moved" not in rows(trial)


def test_P42_F24_each_stage_of_a_move_is_stored() -> None:
    trial = step(stories.moved, "p3", "StoreMembers").when(
        recorded(phase="hibernating", seal=Seal(SLEEP, 6))
    )
    new = trial.first(ms.StoreMembers).record
    assert (new.phase, new.seal, rows(trial)["moved"].raft) == ("active", None, PORT)
    assert trial.due("members") == limits.PROMISE_WINDOW
    trial.take(sends("p1", ms.MembersStored, new.version.epoch, True))
    assert rows(trial)["instance"].raft == trial.first(fx.Start).raft == new.member("p3").raft
    assert trial.due("members") is None
    assert rows(trial.take(ready()))["moved"] is None


def test_P42_a_member_that_cannot_tell_its_move_tries_both_addresses_by_turns() -> None:
    trial = reserving(ports(), database(moved_from=7999))
    for pause, raft in ((2, 7999), (4, PORT)):
        assert trial.take(passes("promise")).due("backoff") == pause * limits.RESTART_BACKOFF
        assert trial.take(passes("backoff")).first(fx.ReservePorts).raft == raft
        trial.take(ports(raft))
    assert not trial.take(passes("promise"), database(process__state="starting")).due("backoff")


def test_F111_a_start_that_is_given_up_leaves_no_round_behind() -> None:
    for trial in (
        reserving(ports(7999)).take(passes("wake")),
        moving(passes("wake")),
        moving(passes("members")),
        reserving(ports(), NO_COPY).take(record_update("hibernating", 9)),
    ):
        assert (
            trial.replica.process.state,
            trial.replica.epochs.round,
            trial.replica.process.moving,
        ) == (
            "none",
            None,
            None,
        )
        assert trial.due("promise") is trial.due("members") is trial.due("rebuild") is None


def test_F46_each_deadline_of_a_start_is_the_one_of_the_settings() -> None:
    patient = settings(wake_deadline=HOUR)
    late = both(passes("wake"), patient)
    for trial in (
        asleep(queries(), patient),
        starting(late, database(hung=1)),
        starting(late, AWAKE_BY_RECORD),
        reserving(late, NO_COPY, AWAKE_BY_RECORD),
    ):
        assert (trial.replica.state, trial.due("wake")) == ("waking", HOUR)
    assert reserving(passes("quorum")).due("quorum") == limits.QUORUM_POLL
    assert snapshotting(queries()).take(passes("quorum")).recipients(ms.ReplicaStatusRequest) == [
        "p1",
        "p3",
    ]


def test_F349_at_the_deadline_a_member_without_a_copy_sleeps_unless_it_can_start() -> None:
    late = passes("wake")
    replica = reserving(late, NO_COPY).replica
    assert (replica.state, replica.process.state) == ("hibernating", "none")
    assert reserving(late, NO_COPY, database(lost="damaged")).replica.state == "waking"


def test_F46_at_the_deadline_clients_learn_the_cause() -> None:
    for trial, problem, cause in (
        (starting(), "wake-timeout", "strong read"),
        (starting(exits("port_taken"), database(hung=3)), "instance-failed", "port_taken"),
        (reserving(ports(7999), without("p3")), "instance-failed", "is taken"),
        (reserving(ports(), FULL), "max-databases", "all are in use"),
        (reserving(ports(), settings(starts=0)), "busy", "wait for their start"),
        (reserving(ports(), database(readers=but(workers={1}))), "wake-timeout", "not awake"),
        (starting(ready(), database(error="past")).take(exits()), "wake-timeout", "strong read"),
    ):
        answer = trial.take(passes("wake"), AWAITED).first(fx.Answer)
        assert (answer.problem, trial.replica.state) == (problem, "hibernating")
        assert cause in answer.detail
        assert ("Terminate" in trial.emitted) != ("ReleasePorts" in trial.emitted)


def test_F60_a_restart_that_is_late_refuses_its_clients_and_goes_on() -> None:
    late = both(passes("wake"), AWAKE_BY_RECORD, AWAITED)
    assert {"Answer", "Terminate"} <= starting(late).emitted
    assert starting(late).due("backoff") is None
    assert reserving(late).due("backoff") == limits.RESTART_BACKOFF
    paused = starting(exits()).take(late, given(now=plus(1)))
    assert paused.due("backoff") == 2 * limits.RESTART_BACKOFF - 1


def test_F114_each_start_has_its_own_deadlines_and_their_number_is_bounded() -> None:
    trial = starting(passes("wake"), database(hung=1)).take(exits()).take(passes("backoff"))
    assert "Terminate" not in trial.take(ports()).take(passes("wake")).emitted
    longest = database(hung=limits.HUNG, overdue=2**limits.HUNG)
    assert starting(passes("wake"), longest).replica.process.hung == limits.HUNG


@pytest.mark.parametrize("cause", ["binary_missing", "data_missing", "data_foreign"])
def test_F46_a_failure_that_no_retry_can_fix_is_reported_at_once(cause: str) -> None:
    assert cause in starting(exits(cause), ALONE, AWAITED).first(fx.Answer).detail


def test_F185_a_complete_copy_starts_again_at_once_unless_it_has_crashed() -> None:
    copied = both(exits(), database(copied=True))
    assert "ReservePorts" in starting(copied, database(process__state="stopping")).emitted
    assert starting(copied).due("backoff")


@pytest.mark.parametrize("situation", [active, idle])
def test_F60_only_a_process_that_dies_young_again_has_to_pause(situation: Situation) -> None:
    for lived, failures, pause in (
        (0, 0, None),
        (limits.YOUNG - 1, 1, 4 * limits.RESTART_BACKOFF),
        (limits.YOUNG + 1, 9, None),
    ):
        trial = situation(exits(), database(ready_at=ago(lived), failures=failures, leader=True))
        assert (trial.due("backoff"), "ReservePorts" in trial.emitted) == (pause, not pause)
        assert (trial.first(fx.Gate).open, trial.due("idle")) == (False, None)
        assert (
            trial.replica.process.leader,
            trial.replica.process.voters,
            trial.replica.membership.lost,
        ) == (False, (), "")


def test_P54_a_new_copy_serves_only_when_it_has_what_the_leader_had() -> None:
    trial = starting(ready(applied=8), database(joining=3, awaited=9))
    for applied in (8, 9):
        assert not trial.replica.gate.open
        trial.take(passes("reprobe")).take(sample(applied=applied))
    assert trial.replica.gate.open


def test_P41_a_wake_is_recorded_once_by_a_member_that_serves() -> None:
    writes = step(stories.woken, "p1", "RecordUpdate")
    writes.even_if(database(state="idle"))
    writes.unless(database(state="waking"), database(state="hibernating"))
    trial = woken(record_update("active", 4)).take(passes("activate"))
    assert (trial.emitted, trial.due("activate")) == (set(), None)


def test_R8_nothing_is_left_of_a_dropped_database() -> None:
    trial = asleep(reads())
    ticket, incarnation = trial.replica.ticket, trial.replica.incarnation
    trial.take(
        sends("p1", ms.Dropped), database(drop__epoch=3, unstarted=Unstarted(incarnation, 1, ()))
    )
    assert not any(rows(trial)[kind] for kind in ("promise", "instance", "unstarted", "withdrawn"))
    assert fx.ReleasePorts(ticket) in trial.effects.actions
    assert not trial.first(fx.SealedCopy).open
    assert (trial.due("doubt"), trial.state.by_ticket) == (None, {})


@pytest.mark.parametrize("timer", sorted({*deadlines.BOTH, *deadlines.ONLY}))
def test_P7_no_deadline_outlives_its_database(timer: str) -> None:
    trial = active(sends("p1", ms.Dropped))
    trial.state.timers.set(timer, trial.replica.incarnation, trial.now + HOUR)
    assert trial.take(exits("stopped")).due(timer) is None


def test_F22_what_comes_for_a_run_or_a_round_that_is_over_changes_nothing() -> None:
    for late in (ready(), sample(), exits(), outcome(ip.VotersRemoved, epoch=1, ok=True), uses()):
        assert not active(late, given(incarnation="dropped")).emitted
    for late in (
        sends("p1", ms.MembersStored, 1, True),
        sends("p1", ms.CurrentResponse, 1, True),
        both(sends("p1", ms.ReplicaStatus, 1, "active"), UNKNOWN),
    ):
        assert not active(late).emitted
    assert not starting(ready()).take().emitted


def test_F60_the_first_strong_read_tells_who_leads_and_begins_the_life_of_a_process() -> None:
    trial = starting(ready(leader=True), database(failures=1, ready_at=ago(HOUR)))
    assert trial.replica.process.leader
    assert trial.take(exits()).due("backoff")


@pytest.mark.parametrize("cause", ["killed", "port_taken", "disk", "crashed"])
def test_F46_what_may_pass_is_tried_again_while_the_client_waits(cause: str) -> None:
    trial = starting(exits(cause), ALONE, AWAITED)
    assert trial.emitted == {"rqlited failed"}
    assert trial.due("backoff")


def test_P42_a_member_that_goes_back_to_its_old_address_joins_nobody() -> None:
    trial = step(stories.moved, "p3", "StoreMembers").when(database(moved_from=7999, raft=7999))
    trial.take(sends("p1", ms.MembersStored, trial.replica.epochs.promise.epoch, True))
    assert (trial.first(fx.Start).raft, trial.first(fx.Start).join) == (7999, ())


def test_F185_a_second_copy_starts_without_a_vote() -> None:
    assert not step(stories.grown, "p2", "Start").when().first(fx.Start).votes
    assert starting().first(fx.Start).votes


def test_R8_a_drop_ends_the_process_whatever_it_does_and_a_wake_that_waits_for_it() -> None:
    for situation in (starting, active, snapshotting):
        assert "Terminate" in situation(sends("p1", ms.Dropped)).emitted
    trial = stopping(queries()).take(prepare_drop("p1", 9), promised(9, "p1"))
    assert not trial.replica.sleep.wake_pending
    assert trial.take(exits("stopped")).recipients(ms.DropPrepared) == ["p1"]


def test_P6_a_rejection_that_carries_a_replica_status_is_still_a_rejection() -> None:
    status = woken(sends("p3", ms.ReplicaStatusRequest)).first(ms.ReplicaStatus)
    step(stories.moved, "p3", "Start").unless(message_with(stored=False, status=status))
