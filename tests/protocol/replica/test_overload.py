"""A node that is short of CPU time admits less, and recovers when the load ends."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.config import Config
from protocol.limits import MILLISECOND, SECOND
from protocol.local import overload
from protocol.serve import room
from protocol.wire.messages import SleepVote
from tests.protocol.setups import (
    all_asleep,
    lag,
    lose,
    nothing,
    until,
    wait_with_lag,
    with_databases,
)
from tests.protocol.several import Several, only
from tests.protocol.solo import Solo

TIMEOUT = 20 * SECOND


def in_use() -> Several:
    world = Several(3, hibernation_timeout=TIMEOUT)
    world.run(2 * SECOND)
    request = world.query("p1")
    world.run(2 * SECOND)
    assert world.problem(request) is None
    return world


@pytest.mark.slow
def test_sleep_that_failed_without_any_use_is_retried_soon() -> None:
    world = in_use()
    world.lose = only(SleepVote)
    until(world, "sleep vetoed", 3)
    world.lose = nothing
    world.run(TIMEOUT // 2)
    all_asleep(world)


def test_member_that_gets_its_copy_does_not_keep_the_others_awake() -> None:
    world = in_use()
    world.run(TIMEOUT // 2)
    lose(world, "p3")
    until(world, "copy complete")
    world.run(TIMEOUT // 2 + 2 * SECOND)
    all_asleep(world)


def test_database_sleeps_although_messages_outlast_the_initial_timeout() -> None:
    world = in_use()
    world.delays = lambda: (1200 * MILLISECOND,)
    world.run(3 * TIMEOUT)
    all_asleep(world)


def asleep(solo: Solo) -> list[str]:
    return [view.name for view in solo.node.view() if view.state == "hibernating"]


def some_asleep(awake: int, starts: int) -> Solo:
    """Return a node whose databases d0 to d7 hibernate, beside so many that are awake."""
    solo = with_databases(8, starts)
    solo.wait(700 * SECOND)
    for number in range(awake):
        solo.query(f"awake{number}")
    solo.wait(2 * SECOND)
    return solo


def test_node_that_lags_runs_one_start_at_a_time() -> None:
    solo = some_asleep(awake=0, starts=4)
    lag(solo)
    solo.hold, solo.log = {fx.Start}, []
    requests = [solo.query(f"d{number}") for number in range(6)]
    assert len(solo.actions(fx.Start)) == 1
    assert solo.answers.keys().isdisjoint(requests), "the others wait"


def test_node_notices_a_lag_that_comes_only_from_queries() -> None:
    solo = with_databases(1, starts=4)
    for _ in range(10):
        solo.used(in_flight=1)
        solo.now += 2 * limits.LAG_INTERVAL
    assert overload.lags(solo.node.state)


def test_quiet_node_forgets_its_lag() -> None:
    solo = some_asleep(awake=0, starts=4)
    lag(solo)
    solo.wait(30 * SECOND)
    solo.hold, solo.log = {fx.Start}, []
    for number in range(6):
        solo.query(f"d{number}")
    assert len(solo.actions(fx.Start)) == 4


def test_burst_of_wakes_is_served_and_a_standing_queue_rejects_with_nothing_changed() -> None:
    solo = some_asleep(awake=0, starts=1)
    solo.hold = {fx.Start}
    burst = [solo.query(f"d{number}") for number in range(7)]
    late = None
    for number in range(7):
        solo.wait(limits.START_SHARE - MILLISECOND)
        solo.execute(solo.release(fx.Start))
        if number == 2:
            late = solo.query("d7")
    assert [solo.answers[request].problem for request in burst] == [None] * 7
    assert solo.answers[late].problem == "busy"
    assert [view.name for view in solo.node.view() if view.seal is not None] == ["d7"]


def test_two_waiting_wakes_are_no_overload() -> None:
    solo = some_asleep(awake=0, starts=1)
    solo.hold = {fx.Start}
    for name in ("d0", "d1", "d2"):
        solo.query(name)
    wait_with_lag(solo, limits.BURST + SECOND)
    request = solo.query("d3")
    wait_with_lag(solo, 2 * limits.STANDING_WAIT)
    assert request not in solo.answers


@pytest.mark.slow
def test_steady_overload_never_passes_for_a_new_burst() -> None:
    """Requests come at such intervals that the oldest one has often not waited for long yet."""
    solo = with_databases(60, starts=1)
    solo.wait(700 * SECOND)
    solo.hold = {fx.Start}
    oldest: list[int] = []
    for first in range(0, 60, 3):
        for number in range(first, first + 3):
            solo.query(f"d{number}")
        wait_with_lag(solo, 2200 * MILLISECOND)
        oldest.append(max(solo.now - wait.since for _, wait in room.queue(solo.node.state)))
    assert max(oldest[:10]) > 4 * limits.STANDING_WAIT, "the first requests are a burst"
    assert max(oldest[-5:]) < limits.STANDING_WAIT


def full_node_with_a_standing_queue() -> Solo:
    """Return a lagging node whose only slot is in use, and for which other databases have waited
    longer than a burst would."""
    solo = Solo(Config("p1", replication_factor=1, max_databases=1, hibernation_timeout=TIMEOUT))
    solo.query("awake")
    solo.used(in_flight=1)
    for number in range(limits.STANDING_LENGTH):
        solo.query(f"d{number}")
    wait_with_lag(solo, limits.BURST + SECOND)
    return solo


def test_full_node_in_an_overload_rejects_with_busy() -> None:
    """A worker would repeat a request that got ``max-databases`` so early."""
    solo = full_node_with_a_standing_queue()
    request = solo.query("late")
    wait_with_lag(solo, limits.STANDING_WAIT + SECOND)
    assert solo.answers[request].problem == "busy"


@pytest.mark.parametrize(
    ("lag_us", "is_rejected"), [(limits.LAG - MILLISECOND, True), (limits.LAG_STEP - 1, False)]
)
def test_overload_of_a_full_node_lasts_until_its_lag_is_gone(
    lag_us: int, *, is_rejected: bool
) -> None:
    """An overloaded node keeps its lag near ``LAG``. If each dip gave requests the long deadline,
    later ones would fail behind that backlog after the load had fallen. A node without lag only
    lacks a slot, for which requests wait as usual."""
    solo = full_node_with_a_standing_queue()
    solo.query("overloaded")
    solo.node.state.lag = lag_us  # No sequence of delays gives exactly this average.

    request = solo.query("late")
    solo.wait(limits.STANDING_WAIT + SECOND)

    assert (request in solo.answers) == is_rejected


def test_vetoed_eviction_turns_to_another_database_at_once() -> None:
    solo = Solo(Config("p1", replication_factor=1, max_databases=2, hibernation_timeout=TIMEOUT))
    for name in ("first", "second"):
        solo.query(name)
        solo.wait(2 * SECOND)
    wait_with_lag(solo, 3 * SECOND)
    solo.hold = {fx.Gate}
    solo.query("third")
    wait_with_lag(solo, SECOND)
    solo.hold = set()
    solo.query("first")
    wait_with_lag(solo, 5 * SECOND)
    assert asleep(solo) == ["second"]


def test_overloaded_node_pauses_between_wakes() -> None:
    solo = some_asleep(awake=0, starts=1)
    lag(solo)
    solo.log = []
    requests = [solo.query(f"d{number}") for number in range(6)]
    wait_with_lag(solo, limits.WAKE_DEADLINE)
    assert len(solo.actions(fx.Start)) == limits.FOLLOWED_STARTS
    assert solo.answers[solo.query("users", "other")].problem is None, "it has caused no pause"
    solo.wait(limits.WAKE_DEADLINE)
    assert [solo.answers[request].problem for request in requests] == [None] * 6


@pytest.mark.slow
@pytest.mark.parametrize(("pass_time", "evicted"), [(Solo.wait, 3), (wait_with_lag, 1)])
def test_node_that_lags_frees_one_spare_slot_at_a_time(
    pass_time: Callable[[Solo, int], None], evicted: int
) -> None:
    solo = Solo(Config("p1", replication_factor=1, max_databases=60, hibernation_timeout=TIMEOUT))
    solo.query("old")
    solo.wait(2 * TIMEOUT)
    for number in range(60):
        solo.query(f"d{number}")
    solo.hold, solo.log = {fx.Gate}, []
    pass_time(solo, limits.SPARE_IDLE + 2 * SECOND)
    assert len(solo.actions(fx.Gate)) == evicted


def test_node_that_lags_finishes_a_slow_wake_before_it_begins_another() -> None:
    solo = some_asleep(awake=0, starts=1)
    solo.hold, solo.log = {fx.Start}, []
    request = solo.query("d0")
    solo.query("d1")
    wait_with_lag(solo, 2 * limits.WAKE_DEADLINE)
    assert len(solo.actions(fx.Start)) == 1
    solo.execute(solo.release(fx.Start))
    assert solo.answers[request].problem is None


def test_node_that_always_lags_still_ends_a_start_that_hangs() -> None:
    solo = some_asleep(awake=0, starts=1)
    solo.hold = {fx.Start}
    request = solo.query("d0")
    wait_with_lag(solo, (limits.MOST_STRETCH + 1) * limits.WAKE_DEADLINE)
    assert solo.answers[request].problem == "wake-timeout"


def test_node_that_lags_finishes_a_slow_hibernation() -> None:
    solo = with_databases(1, starts=1)
    solo.hold = {fx.Gate}
    solo.step(ip.PutToSleep, request=-1)
    closed = solo.release(fx.Gate)
    solo.hold = set()
    wait_with_lag(solo, 2 * limits.VOTE_WINDOW)
    solo.ack(closed)
    assert asleep(solo) == ["d0"]


def test_background_wakes_leave_room_for_a_wake_that_a_client_waits_for() -> None:
    solo = with_databases(10, starts=4)
    solo.wait(700 * SECOND)
    solo.hold, solo.log = {fx.Start}, []
    for view in solo.node.view()[:9]:
        solo.step(ip.SealedReadServed, incarnation=view.incarnation)
    solo.wait(solo.config.wake_behind + MILLISECOND)
    solo.query("d9")
    assert [start.internal[-2:] for start in solo.actions(fx.Start)] == ["d0", "d1", "d9"]


@pytest.mark.parametrize(("slots", "woken"), [(1, 1), (4, 2), (5, 3)])
def test_reads_wake_databases_only_while_fewer_than_half_of_the_slots_are_in_use(
    slots: int, woken: int
) -> None:
    solo = Solo(Config("p1", replication_factor=1, max_databases=slots, wake_behind=SECOND))
    for number in range(6):
        solo.query(f"d{number}")
        solo.wait(700 * SECOND)
    solo.log = []
    for view in solo.node.view():
        solo.step(ip.SealedReadServed, incarnation=view.incarnation)
        solo.wait(3 * SECOND)
    assert len(solo.actions(fx.Start)) == woken
    assert len(asleep(solo)) == 6 - woken


@pytest.mark.slow
@pytest.mark.parametrize("exist", [True, False], ids=["wakes", "creations"])
def test_another_application_passes_a_full_queue(exist: bool) -> None:
    count = limits.ROOM_WAITING + 2
    solo = with_databases(count if exist else 0, starts=1)
    if exist:
        solo.query("users", "other")
    solo.wait(700 * SECOND)
    solo.hold = {fx.Start}
    requested = [solo.query(f"d{number}") for number in range(count)]
    assert solo.answers[requested[-1]].problem == "busy"
    assert solo.query("users", "other") not in solo.answers
    solo.execute(solo.release(fx.Start))
    assert solo.release(fx.Start).internal == "other_users"


def test_one_application_never_gets_all_slots() -> None:
    solo = Solo(Config("p1", replication_factor=1, max_databases=10, hibernation_timeout=TIMEOUT))
    solo.query("users", "other")
    solo.wait(2 * TIMEOUT)
    requests = [solo.query(f"d{number}") for number in range(10)]
    assert [request in solo.answers for request in requests] == [True] * 9 + [False]
    assert "myapp_d9" not in solo.node.state.names, "nothing is stored for a name that waits"
    solo.wait(2 * SECOND)
    assert {solo.answers[request].problem for request in requests} == {None}
    assert asleep(solo) == ["d0", "users"], "an application evicts its own databases"
    assert solo.answers[solo.query("users", "other")].problem is None
    assert asleep(solo) == ["d0"]
