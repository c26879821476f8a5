"""Each condition of a start, also of one that fails or needs another address (P40–P42)."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import SECOND
from protocol.state.rounds import SleepRound
from protocol.wire import messages as ms
from protocol.wire.records import Stamp
from tests.protocol.rules import stories
from tests.protocol.rules.circumstances import (
    FULL,
    OTHER_EPOCHS,
    OUTBID,
    UNKNOWN,
    comes,
    down,
    exits,
    member,
    passes,
    reachable,
    recorded,
    without,
)
from tests.protocol.rules.moments import (
    Moment,
    both,
    but,
    database,
    given,
    message_with,
    peer,
    plus,
)


def test_P40_F158_a_member_starts_for_the_sleep_that_it_is_in() -> None:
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


def test_P42_a_member_starts_at_once_only_where_its_group_knows_it() -> None:
    starts = Moment(stories.woken, "p2", "Start")
    starts.unless(
        given(reservation=plus(1)),
        given(reservation=plus(-1)),
        given(raft=plus(-1)),
        database(moved_from=7999),
    )
    assert starts.when(database(process__state="none")).emitted == {"ReleasePorts"}
    assert not starts.when().effects.writes
    assert starts.when(given(http=5999)).effects.writes
    assert "PromiseRequest" in starts.when(given(raft=7999)).emitted
    for fixed in (without("p3"),):
        put_off = starts.when(given(raft=7999), fixed)
        assert put_off.emitted == {"start postponed"}
        assert put_off.due("backoff") == 2 * limits.RESTART_BACKOFF


def test_P42_P6_a_member_moves_when_the_others_serve_and_have_stored_it() -> None:
    Moment(stories.moved, "p3", "StoreMembers").unless(
        OUTBID,
        message_with(granted=False),
        database(process__state="none"),
        message_with(status=but(ready=False)),
    )
    starts = Moment(stories.moved, "p3", "Start")
    starts.unless(
        *OTHER_EPOCHS,
        UNKNOWN,
        message_with(stored=False),
        given(sender="p4"),
        database(process__state="none"),
    )
    assert "RecordUpdate" in starts.when().emitted
    assert len(starts.when().first(fx.Start).join) == 2
    assert not starts.when(database(moving=but(back=True))).first(fx.Start).join
    assert starts.when(passes("members")).emitted == {"start postponed"}


def test_P33_only_a_member_that_runs_asks_why_it_has_no_quorum() -> None:
    starting = Moment(stories.woken, "p2", on=ip.ProcessReady)
    assert starting.when(passes("quorum")).recipients(ms.ReplicaStatusRequest) == ["p1", "p3"]
    waits = database(queued=Moment(stories.woken, "p2", "Start").when().first(fx.Start))
    for other in (waits, database(process__state="reserving"), database(lost="missing")):
        assert not starting.when(passes("quorum"), other).emitted


@pytest.mark.parametrize("hung", [0, 1, 2])
def test_F114_each_start_that_hung_doubles_the_time_of_the_next(hung: int) -> None:
    trial = Moment(stories.woken, "p2", "Start").when(database(hung=hung))
    for deadline in range(1, 2**hung + 1):
        trial.take(passes("wake"), database(waiters=[deadline]))
        assert trial.first(fx.Answer).problem == "wake-timeout"
        assert ("Terminate" in trial.emitted) == (deadline == 2**hung)
    assert (trial.replica.process.hung, trial.replica.process.overdue) == (hung + 1, 0)


def test_F60_the_pause_after_a_failed_start_doubles_up_to_its_limit() -> None:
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


def test_P41_a_good_start_forgives_the_earlier_ones() -> None:
    serves = Moment(stories.woken, "p2", "woken")
    serves.unless(given(run=plus(-1)), given(run=plus(1)), database(process__state="stopping"))
    after = serves.when(database(hung=2, overdue=1, back=True, moved_from=7999)).replica
    assert (
        after.process.hung,
        after.process.overdue,
        after.process.back,
        after.process.moved_from,
    ) == (0, 0, False, 0)


def test_P2_members_record_a_wake_one_after_the_other() -> None:
    Moment(stories.woken, "p1", "PromiseRequest", ip.ProcessReady).unless(recorded(phase="active"))
    trial = Moment(stories.woken, "p2", "woken").when(recorded(phase="hibernating"))
    assert trial.due("activate") == limits.RANK_DELAY
    for timeout in (2, 4, 8, 8):
        trial.take(passes("activate"))
        assert trial.due("promise") == timeout * SECOND, "F179"
        assert trial.due("activate") == 2 * timeout * SECOND + limits.RANK_DELAY
        trial.take(passes("promise"))
        assert not trial.replica.epochs.promise.holder, "P3"


def test_P42_a_member_remembers_where_its_group_may_still_look_for_it() -> None:
    stores = Moment(stories.moved, "p3", "StoreMembers")
    old = Moment(stories.moved, "p3", "ReservePorts").when().first(fx.ReservePorts).raft
    assert stores.when().replica.process.moved_from == old
    assert stores.when(database(moved_from=7999)).replica.process.moved_from == 7999
    back = stores.when(database(moved_from=7999, raft=7999, back=True)).replica
    assert (back.process.moved_from, back.process.back) == (old, False)


def test_F51_a_node_without_a_copy_asks_again_for_a_newer_sleep_only() -> None:
    routes = Moment(stories.woken_from_outside, "p4", "Route")
    newer = routes.when(message_with(record=but(phase="hibernating")))
    assert newer.emitted == {"WakeIntent"}
    assert newer.due("seek") == limits.WAKE_REPEAT
    assert not newer.take().emitted
    hops = routes.when(down("p1"), peer("p2", gateway="")).first(fx.Route).hops
    assert [hop.peer for hop in hops] == ["p3"]


def test_P33_of_two_members_the_one_that_is_behind_follows() -> None:
    asleep = Moment(stories.woken, "p2", "wakeup request received")
    intent = asleep.when().given.message
    runs = comes("p1", ms.ReplicaStatus(intent.incarnation, intent.epoch + 1, "active"))
    assert "ReservePorts" in asleep.when(runs).emitted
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
    assert not starting.when(again).emitted, "F350"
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


def test_F176_a_start_is_a_use_only_if_a_client_asked_for_it() -> None:
    serves = Moment(stories.woken, "p2", "woken")
    nobody = database(requested=False)
    for who, unused in (
        (both(), 0),
        (both(nobody, database(waiters=[7])), 0),
        (nobody, stories.TIMEOUT),
    ):
        done = serves.when(who)
        assert done.now - done.replica.sleep.last_used == unused


@pytest.mark.parametrize("port", [1, 60_000])
def test_P42_F24_a_move_is_remembered_until_the_database_is_gone(port: int) -> None:
    trial = Moment(stories.falls_asleep, "p2", on=ms.RecordUpdate).when(
        member("p2", raft=port), message_with(record=but(stamp=Stamp(1, 9, 0)))
    )
    incarnation = trial.replica.incarnation
    assert trial.replica.process.moved_from == port
    trial.take(comes("p1", ms.Dropped(incarnation)), database(joining=3))
    erased = {write.key for write in trial.effects.writes if write.value is None}
    assert erased >= {f"moved/{incarnation}", f"joining/{incarnation}"}


def test_F49_a_process_that_still_stops_takes_room() -> None:
    assert Moment(stories.falls_asleep, "p2", "Terminate").when().state.load() == 1
    assert Moment(stories.falls_asleep, "p2", "SleepReport").when().state.load() == 0
