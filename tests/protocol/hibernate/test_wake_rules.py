"""The conditions for starting rqlited, and for retrying a start that fails (P40, P41)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.state.rounds import SleepRound
from protocol.wire import messages as ms
from tests.protocol import stories
from tests.protocol.circumstances import (
    FULL,
    OTHER_EPOCHS,
    UNKNOWN,
    comes,
    down,
    exits,
    passes,
    reachable,
    recorded,
)
from tests.protocol.moments import (
    Moment,
    both,
    but,
    database,
    given,
    message_with,
    peer,
    plus,
)


def test_P40_wake_intent_starts_a_member_only_for_its_current_sleep() -> None:
    starts = Moment(stories.woken, "p2", "wakeup request received")
    starts.unless(
        *OTHER_EPOCHS,
        UNKNOWN,
        database(wake_pending=True),
        database(state="waking"),
        both(FULL, given(sender="p4")),
    )
    starts.even_if(FULL, given(sender="p4"))
    assert starts.when(message_with(epoch=1)).recipients(ms.ReplicaStatus) == ["p1"]
    done = starts.when(database(failures=3, sleep__round=SleepRound(2)))
    assert (done.replica.process.failures, done.replica.sleep.round) == (0, None)
    assert done.replica.epochs.promise.epoch == done.given.message.epoch + 1
    assert (
        starts.when(database(resting=True, promise=but(epoch=9))).replica.epochs.promise.epoch == 10
    )
    assert "Terminate" in starts.when(database(process__state="stopping")).emitted


def test_P33_only_a_running_member_queries_the_others_when_it_lacks_a_quorum() -> None:
    starting = Moment(stories.woken, "p2", on=ip.ProcessReady)
    assert starting.when(passes("quorum")).recipients(ms.ReplicaStatusRequest) == ["p1", "p3"]
    waits = database(queued=Moment(stories.woken, "p2", "Start").when().first(fx.Start))
    for other in (waits, database(process__state="requesting"), database(lost="missing")):
        assert not starting.when(passes("quorum"), other).emitted


@pytest.mark.parametrize("hung", [0, 1, 2])
def test_each_hung_start_doubles_the_time_allowed_for_the_next(hung: int) -> None:
    trial = Moment(stories.woken, "p2", "Start").when(database(hung=hung))
    for deadline in range(1, 2**hung + 1):
        trial.take(passes("wake"), database(waiters=[deadline]))
        assert trial.first(fx.Answer).problem == "wake-timeout"
        assert ("Terminate" in trial.emitted) == (deadline == 2**hung)
    assert (trial.replica.process.hung, trial.replica.process.overdue) == (hung + 1, 0)


def test_backoff_after_a_failed_start_doubles_up_to_its_limit() -> None:
    starting = Moment(stories.woken, "p2", on=ip.ProcessReady)
    for failures, pause in ((0, 0.4), (1, 0.8), (99, 10)):
        assert (
            starting.when(exits("killed"), database(failures=failures)).due("backoff")
            == pause * SECOND
        )
    ended = starting.when(exits("stopped"), database(failures=9, process__state="stopping"))
    assert ended.due("backoff") == limits.RESTART_BACKOFF
    assert "wake failed" in starting.when(exits("binary_missing")).emitted
    assert (
        "wake failed"
        not in starting.when(exits("binary_missing"), recorded(phase="active")).emitted
    )


def test_P41_successful_start_resets_the_count_of_hung_starts() -> None:
    serves = Moment(stories.woken, "p2", "woken")
    serves.unless(given(run=plus(-1)), given(run=plus(1)), database(process__state="stopping"))
    after = serves.when(database(hung=2, overdue=1)).replica
    assert (after.process.hung, after.process.overdue) == (0, 0)


def test_P2_members_try_to_record_a_wake_in_rank_order() -> None:
    Moment(stories.woken, "p1", "PromiseRequest", ip.ProcessReady).unless(recorded(phase="active"))
    trial = Moment(stories.woken, "p2", "woken").when(recorded(phase="hibernating"))
    assert trial.due("activate") == limits.RANK_DELAY
    for timeout in (2, 4, 8, 8):
        trial.take(passes("activate"))
        assert trial.due("promise") == timeout * SECOND
        assert trial.due("activate") == 2 * timeout * SECOND + limits.RANK_DELAY
        trial.take(passes("promise"))
        assert not trial.replica.epochs.promise.holder, "P3"


def test_non_member_repeats_its_wake_intent_only_for_a_newer_sleep() -> None:
    routes = Moment(stories.woken_from_outside, "p4", "Route")
    newer = routes.when(message_with(record=but(phase="hibernating")))
    assert newer.emitted == {"WakeIntent"}
    assert newer.due("seek") == limits.WAKE_REPEAT
    assert not newer.take().emitted
    hops = routes.when(down("p1"), peer("p2", gateway="")).first(fx.Route).hops
    assert [hop.peer for hop in hops] == ["p3"]


def test_P33_member_with_the_older_epoch_follows_the_other_into_a_wake() -> None:
    asleep = Moment(stories.woken, "p2", "wakeup request received")
    intent = asleep.when().given.message
    runs = comes("p1", ms.ReplicaStatus(intent.incarnation, intent.epoch + 1, "active"))
    assert "Start" in asleep.when(runs).emitted
    for other in (
        message_with(promised=plus(-1)),
        message_with(state="hibernating"),
        given(sender="p4"),
        database(wake_pending=True),
        both(message_with(promised=plus(-1)), database(doubt="queried")),
    ):
        assert not asleep.when(runs, other).emitted
    starting = Moment(stories.woken, "p2", on=ip.ProcessReady)
    sleeps = both(runs, message_with(state="hibernating", slept=intent.epoch))
    assert starting.when(sleeps).recipients(ms.WakeIntent) == ["p1"]
    assert starting.when(sleeps, message_with(state="absent")).recipients(ms.WakeIntent) == ["p1"]
    again = both(sleeps, database(hung=1, waiters=[]), down("p1"), down("p3"))
    assert not starting.when(again).emitted
    for reason in (
        database(waiters=[1]),
        message_with(slept=plus(2)),
        database(hung=0),
        reachable("p1"),
    ):
        assert starting.when(again, reason).recipients(ms.WakeIntent) == ["p1"]
    for other in (
        message_with(slept=0),
        message_with(state="withdrawn"),
        database(process__state="none"),
        database(state="active"),
    ):
        assert not starting.when(sleeps, other).emitted


def test_start_counts_as_use_only_if_a_client_requested_it() -> None:
    serves = Moment(stories.woken, "p2", "woken")
    nobody = database(requested=False)
    for who, unused in (
        (both(), 0),
        (both(nobody, database(waiters=[7])), 0),
        (nobody, stories.TIMEOUT),
    ):
        done = serves.when(who)
        assert done.now - done.replica.sleep.last_used == unused


def test_join_stamp_is_erased_with_its_database() -> None:
    trial = Moment(stories.falls_asleep, "p2", on=ms.RecordUpdate).when()
    incarnation = trial.replica.incarnation
    trial.take(comes("p1", ms.Dropped(incarnation)), database(joining=3))
    erased = {write.key for write in trial.effects.writes if write.value is None}
    assert f"joining/{incarnation}" in erased


def test_stopping_process_still_occupies_a_slot() -> None:
    assert Moment(stories.falls_asleep, "p2", "Terminate").when().state.load() == 1
    assert Moment(stories.falls_asleep, "p2", "SleepReport").when().state.load() == 0
