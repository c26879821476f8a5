"""The steps from the commit of a sleep to its record, also for members that missed either
(P32–P34)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.wire import messages as ms
from tests.protocol import stories
from tests.protocol.circumstances import (
    HOUR,
    OUTBID,
    exits,
    passes,
    recorded,
    without,
)
from tests.protocol.moments import (
    Change,
    Trial,
    both,
    but,
    database,
    given,
    message_with,
    node,
    plus,
)
from tests.protocol.situations import (
    ALONE,
    ONLY_VOTER,
    SLEEP,
    Situation,
    acks,
    active,
    after,
    asleep,
    fenced,
    following,
    idle,
    outcome,
    outside,
    promised,
    queries,
    record_update,
    sample,
    sends,
    settings,
    snapshotting,
    starting,
    step,
    stopped,
    stopping,
    uses,
    voted,
)

own_report = after(stories.falls_asleep, "p1", on=ip.ProcessExited)
COMMIT = sends("p1", ms.SleepCommit, SLEEP, 6)
SLEEPS_TOO = sends("p3", ms.ReplicaStatus, SLEEP, "hibernating", SLEEP)
RESTING = database(resting=True)


def test_P33_stop_deadline_covers_the_slowest_stop_and_precedes_the_doubt_deadline() -> None:
    trial = step(stories.falls_asleep, "p1", "SleepCommit").when(settings(stop_timeout=HOUR))
    assert HOUR + limits.SNAPSHOT_WINDOW < (trial.due("stops") or 0) < (trial.due("doubt") or 0)
    assert trial.due("votes") is trial.due("drain") is None
    assert trial.take(outcome(ip.Snapshotted, ok=True)).first(fx.Terminate).kill_after == HOUR


def test_P34_stop_is_clean_only_after_its_own_successful_snapshot() -> None:
    failed = snapshotting(outcome(ip.Snapshotted, ok=False, applied=6))
    for trial in (failed, voted(COMMIT, message_with(index=-1), database(snapshot_index=6))):
        assert "Terminate" in trial.emitted
        assert not trial.take(exits("stopped"), given(wal_empty=True)).first(ms.SleepReport).clean
    assert not snapshotting(outcome(ip.Snapshotted, ok=True), given(run=plus(-1))).emitted


def test_R42_stop_is_reported_once_for_its_own_sleep() -> None:
    trial = stopping(exits("stopped"), OUTBID)
    assert trial.first(ms.SleepReport).epoch == SLEEP
    assert "Forget" in trial.emitted
    assert not trial.take().emitted


def test_P33_sleep_is_recorded_when_all_voters_stopped_or_a_majority_by_the_deadline() -> None:
    second = sends("p2", ms.SleepReport, SLEEP, True, 6)
    two_voted = database(sleep__round=but(votes={"p1": True, "p2": False}))
    assert not own_report(second).emitted
    for trial in (
        own_report(second, two_voted),
        own_report(second, given(sender="p4")).take(second).take(passes("stops")),
    ):
        written = trial.first(ms.RecordUpdate).record
        assert (written.phase, written.version.epoch, written.seal) == ("hibernating", SLEEP, None)
        assert trial.replica.sleep.round is trial.due("stops") is None
    trial = own_report(passes("stops"))
    assert (trial.first(ms.WakeIntent).epoch, trial.replica.state) == (SLEEP, "waking")


def test_P34_replicas_not_compared_in_time_are_never_sealed() -> None:
    trial = step(stories.falls_asleep, "p1", "SleepCommit").when(passes("votes"))
    trial.take(exits("stopped"), given(wal_empty=True), database(snapshot_index=6))
    for peer in ("p2", "p3"):
        trial.take(sends(peer, ms.SleepReport, SLEEP, True, 6))
    assert trial.first(ms.RecordUpdate).record.seal is None


def test_P40_wake_intent_names_the_epoch_of_its_sleep_whatever_is_promised() -> None:
    for trial in (
        stopped(queries(), OUTBID),
        active(COMMIT, OUTBID),
        active(record_update("hibernating", SLEEP), OUTBID),
        starting(SLEEPS_TOO, message_with(promised=9)),
        snapshotting(queries()).take(SLEEPS_TOO),
        outside(queries()),
    ):
        assert trial.first(ms.WakeIntent).epoch == SLEEP


def test_P32_cancelled_stop_serves_only_after_another_strong_read() -> None:
    trial = snapshotting(queries(), without("p3"))
    assert (fenced(trial), trial.due("wake")) == (SLEEP + 1, limits.WAKE_DEADLINE)
    assert not trial.take(outcome(ip.Snapshotted, ok=True)).emitted
    for ok in (False, True):
        assert trial.due("reprobe") == limits.REPROBE
        assert trial.take(passes("reprobe")).first(fx.Probe).strong
        assert ("Answer" in trial.take(sample(ok=ok)).emitted) == ok
    assert snapshotting(queries(), ALONE).first(fx.Probe).strong
    assert snapshotting(queries()).take(exits()).due("reprobe") is None


def test_wake_after_sigterm_hurries_the_exit_and_causes_one_start() -> None:
    trial = stopping(queries())
    assert (trial.first(fx.Terminate).kill_after, fenced(trial)) == (limits.KILL_GRACE, SLEEP + 1)
    assert not trial.take(queries(8)).emitted
    assert "Start" in trial.take(exits("stopped")).emitted
    assert (trial.replica.sleep.wake_pending, fenced(trial), trial.due("doubt")) == (
        False,
        None,
        None,
    )


def test_P33_member_with_an_unrecorded_sleep_starts_if_another_lacks_the_record_too() -> None:
    trial = stopped(SLEEPS_TOO)
    for _ in range(2):
        assert trial.take(passes("doubt")).recipients(ms.ReplicaStatusRequest) == ["p1", "p3"]
        assert trial.due("doubt") == limits.DOUBT + limits.RANK_DELAY
    assert "Start" in trial.take(SLEEPS_TOO).take(passes("doubt")).emitted
    assert "Start" in stopped(passes("doubt"), ONLY_VOTER).emitted
    assert own_report(passes("doubt"), database(doubt="shared")).emitted == {"ReplicaStatusRequest"}
    assert not asleep(passes("doubt")).emitted


def test_P33_record_and_doubt_of_an_earlier_sleep_are_ignored() -> None:
    assert stopped(passes("doubt"), recorded(phase="hibernating")).emitted == {
        "ReplicaStatusRequest"
    }
    assert stopped(record_update("active", SLEEP)).take(passes("doubt")).emitted == {
        "ReplicaStatusRequest"
    }
    assert voted(COMMIT, database(doubt="shared")).take(passes("doubt")).emitted == {
        "ReplicaStatusRequest"
    }


def test_P33_running_peer_ends_a_sleep_only_once_the_sleep_is_in_doubt() -> None:
    runs = sends("p3", ms.ReplicaStatus, SLEEP, "idle")
    assert not stopped(runs).emitted
    for doubt in ("queried", "shared"):
        assert "Start" in stopped(runs, database(doubt=doubt)).emitted
        assert not own_report(runs, database(doubt=doubt)).emitted
    assert "Start" in asleep(runs, message_with(promised=SLEEP + 1), OUTBID).emitted


def test_sleep_is_recorded_after_a_node_restart_only_if_no_member_runs() -> None:
    def answered(state: str, *changes: Change) -> Trial:
        trial = stopped(passes("doubt"), RESTING, database(doubt="shared"))
        request = trial.first(ms.PromiseRequest)
        stands = ms.ReplicaStatus(request.incarnation, request.epoch, state)
        return trial.take(sends("p3", ms.PromiseResponse, request.epoch, True, stands), *changes)

    trial = answered("hibernating")
    written = trial.first(ms.RecordUpdate).record
    assert (written.phase, written.seal) == ("hibernating", None)
    assert (trial.replica.sleep.resting, trial.due("doubt")) == (False, None)
    assert trial.take(queries()).first(ms.WakeIntent).epoch == written.version.epoch
    assert "RecordUpdate" not in answered("hibernating", database(state="waking")).emitted
    for state in ("active", "idle", "waking"):
        assert "RecordUpdate" not in answered(state, database(wake_pending=True)).emitted


def test_restarted_member_stays_stopped_and_queries_the_others_until_it_starts() -> None:
    assert stopped(passes("synced"), RESTING).recipients(ms.ReplicaStatusRequest) == ["p1", "p3"]
    assert not stopped(passes("synced")).emitted
    assert stopped(record_update("hibernating", SLEEP), RESTING).replica.sleep.resting
    assert not stopped(queries(), RESTING).replica.sleep.resting


@pytest.mark.parametrize("situation", [active, idle, voted])
def test_P33_P38_member_follows_a_sleep_behind_a_drained_gate_without_a_snapshot(
    situation: Situation,
) -> None:
    trial = situation(record_update("hibernating", 5), database(compared=True))
    assert (trial.due("idle"), trial.due("drain")) == (None, limits.DRAIN_WINDOW)
    assert not trial.take().emitted
    assert not trial.take(acks(in_flight=1)).emitted
    assert "Terminate" in trial.take(record_update("hibernating", 8)).take(acks()).emitted
    assert (trial.replica.stopping, trial.due("drain")) == (8, None)
    assert "Terminate" in situation(record_update("hibernating", 5), node(workers=set())).emitted


@pytest.mark.parametrize(
    "cause", [queries(), uses(), passes("drain"), both(acks(), promised(SLEEP + 1, "p3"))]
)
def test_P33_member_that_cannot_follow_a_sleep_keeps_serving_and_wakes_the_others(
    cause: Change,
) -> None:
    trial = following(cause)
    assert trial.first(fx.Gate).open
    assert trial.recipients(ms.WakeIntent) == ["p1", "p3"]
    assert (fenced(trial), trial.due("drain"), trial.replica.following) == (SLEEP + 1, None, 0)
    assert trial.due("idle")
    assert trial.due("activate")


def test_P33_wake_intent_is_not_sent_twice_or_after_the_sleep_has_ended() -> None:
    trial = idle(record_update("hibernating", SLEEP), OUTBID)
    assert trial.due("activate")
    assert not trial.take().emitted
    assert following(record_update("active", 4)).emitted == {"Gate", "sleep not followed"}
