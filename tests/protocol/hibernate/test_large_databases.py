"""Large databases. A start continues while it makes progress, the sealed replica is read meanwhile,
and the timeouts of a sleep grow with the size and with the cost of a wake."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import MOST_TIMEOUTS, SECOND
from protocol.wire.messages import CurrentRequest, CurrentResponse
from tests.protocol.solo import CONFIG, Solo

GIGABYTE = 10**9
LARGE = GIGABYTE // 2
"""A database of this size usually wakes within the limit of R43."""


def waking() -> tuple[Solo, int, fx.Start]:
    solo = Solo().asleep()
    solo.hold |= {fx.Start, fx.CheckRestore}
    request = solo.query()
    return solo, request, solo.release(fx.Start)


def newest(solo: Solo) -> tuple[fx.Action, ...]:
    return solo.step(ip.ReadSealed, worker=1, app="myapp", name="users").actions


def test_wake_deadline_counts_from_the_last_progress() -> None:
    solo, request, start = waking()
    for _ in range(5):
        solo.wait(CONFIG.wake_deadline - SECOND)
        solo.step(ip.StartProgressed, incarnation=start.incarnation, run=start.run)
    assert solo.actions(fx.ExtendWake) == [fx.ExtendWake("myapp", "users")] * 5
    solo.wait(CONFIG.wake_deadline - SECOND)
    assert request not in solo.answers
    solo.step(ip.StartProgressed, incarnation=start.incarnation, run=start.run - 1)
    solo.wait(2 * SECOND)
    assert solo.answers[request].problem == "wake-timeout"


@pytest.mark.parametrize("restoring", [True, False])
def test_sealed_replica_is_read_during_a_start_only_while_rqlited_is_restoring(
    restoring: bool,
) -> None:
    solo, _request, start = waking()
    (check,) = newest(solo)
    assert isinstance(check, fx.CheckRestore)
    checked = {"requester": check.requester, "number": check.number, "restoring": restoring}
    (copy,) = solo.step(ip.RestoreChecked, incarnation=start.incarnation, **checked).actions
    assert isinstance(copy, fx.SealedCopy)
    assert copy.open == restoring
    solo.ready(start)
    assert not solo.actions(fx.SealedCopy)[-1].open


def test_sealed_read_is_retried_before_the_first_start_but_not_the_second() -> None:
    solo = Solo().asleep()
    solo.read()  # a reader holds the start back
    solo.hold |= {fx.SealedCopy, fx.Start}
    solo.query()
    assert newest(solo) == (fx.SealedCopy(1, "myapp", "users", retry=True),)
    solo.hold.remove(fx.SealedCopy)
    solo.execute(solo.release(fx.SealedCopy))
    start = solo.release(fx.Start)
    solo.exited(start.incarnation, start.run, "crashed")
    solo.wait(SECOND)
    assert (solo.db.state, solo.db.process) == ("waking", "starting")
    assert newest(solo) == (fx.SealedCopy(1, "myapp", "users"),)


def test_member_stops_confirming_its_sleep_after_its_first_run_has_exited() -> None:
    solo = Solo(evolve(CONFIG, known=("p1", "p2"))).asleep()
    (record,) = solo.node.state.records.values()
    assert record.seal is not None
    question = CurrentRequest(record.incarnation, 1, record.seal.epoch, record.stamp)

    def unwritten() -> bool:
        (send,) = solo.step(ip.Received, sender="p2", message=question).sends
        assert isinstance(send.message, CurrentResponse)
        return send.message.asleep

    solo.read()  # a reader holds the first start back
    solo.hold |= {fx.SealedCopy, fx.Start}
    solo.query()
    assert unwritten()
    solo.execute(solo.release(fx.SealedCopy))
    solo.node.state.config = evolve(solo.config, starts=0)  # the second start stays queued
    start = solo.release(fx.Start)
    solo.exited(start.incarnation, start.run, "crashed")
    solo.wait(SECOND)
    assert solo.db.process == "starting"
    assert not unwritten()


def test_large_database_gets_more_time_for_its_snapshot() -> None:
    solo = Solo(hold={fx.Snapshot}, size=GIGABYTE).awake()
    solo.step(ip.PutToSleep, request=-1)
    taken = solo.release(fx.Snapshot)
    solo.wait(45 * SECOND)
    solo.execute(taken)
    assert solo.db.seal


def hibernating(size: int, evict_after: int = 0) -> Solo:
    """A hibernating database of this many bytes, whose next start is held."""
    config = evolve(CONFIG, wake_deadline=100 * SECOND, evict_after=evict_after)
    solo = Solo(config, size=size).awake()
    solo.step(ip.PutToSleep, request=-2)
    solo.asleep()
    solo.hold.add(fx.Start)
    return solo


def restore(solo: Solo, seconds: int, quorum_seconds: int = 0) -> None:
    """The held start takes this long to restore the database, and then to find a quorum."""
    start = solo.release(fx.Start)
    solo.wait(seconds * SECOND)
    solo.step(ip.LeaderChanged, incarnation=start.incarnation, run=start.run, leader="")
    solo.wait(quorum_seconds * SECOND)
    solo.step(ip.LeaderChanged, incarnation=start.incarnation, run=start.run, leader=start.node_id)
    solo.ready(start)


def assert_hibernates_after(solo: Solo, timeouts: int) -> None:
    solo.wait(timeouts * CONFIG.hibernation_timeout - SECOND // 10)
    assert solo.db.state == "active"
    solo.wait(CONFIG.hibernation_timeout // 2)
    assert solo.db.state == "hibernating"


@pytest.mark.parametrize(
    ("size", "seconds", "timeouts"),
    [
        (LARGE, 0, 1),
        (LARGE, 5, 5),
        (GIGABYTE // 10, 40, 5),
        (GIGABYTE // 100, 40, 1),
    ],
)
def test_idle_time_grows_with_the_restore_as_far_as_the_size_explains_it(
    size: int, seconds: int, timeouts: int
) -> None:
    solo = hibernating(size)
    solo.query()
    restore(solo, seconds)
    assert_hibernates_after(solo, timeouts)


@pytest.mark.parametrize(("size", "seconds"), [(GIGABYTE, 0), (LARGE, 7)])
def test_database_whose_wake_would_take_too_long_hibernates_only_after_a_long_time(
    size: int, seconds: int
) -> None:
    solo = hibernating(size)
    timeouts = 2 * MOST_TIMEOUTS  # A week of the engine's timers would take too long here.
    with patch.object(limits, "SLOW_WAKE_TIMEOUT", timeouts * CONFIG.hibernation_timeout):
        solo.query()
        restore(solo, seconds)
        assert_hibernates_after(solo, timeouts)


def test_slow_wake_delays_an_eviction_to_the_bucket_only_by_its_own_time() -> None:
    timeouts = 2 * MOST_TIMEOUTS
    solo = hibernating(GIGABYTE, evict_after=timeouts * CONFIG.hibernation_timeout)
    solo.query()
    restore(solo, 0)
    assert_hibernates_after(solo, timeouts)


def test_idle_time_that_an_operator_has_set_does_not_grow() -> None:
    solo = hibernating(GIGABYTE)
    wanted = {"sleep_after": CONFIG.hibernation_timeout, "replicas": 0}
    solo.step(ip.SetPreference, request=-1, incarnation=solo.db.incarnation, **wanted)
    solo.query()
    restore(solo, 5)
    assert_hibernates_after(solo, 1)


def test_waiting_for_a_slot_or_a_quorum_does_not_extend_the_idle_time() -> None:
    solo = hibernating(LARGE)
    solo.node.state.starting |= {
        f"other-{n}" for n in range(CONFIG.starts * limits.FOLLOWED_STARTS)
    }
    solo.query()
    solo.wait(10 * SECOND)
    assert not solo.held
    solo.node.state.starting.clear()
    solo.used(0)  # any step admits the start
    restore(solo, 2, quorum_seconds=10)
    assert_hibernates_after(solo, 2)
