"""After an overload, all databases soon fall asleep, even while messages are still late."""

from __future__ import annotations

import pytest

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.config import Config
from protocol.limits import LATE, MILLISECOND, SECOND
from protocol.wire.messages import SleepVote
from tests.protocol.setups import all_asleep, lag, lose, nothing, until, with_databases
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


def test_late_node_puts_databases_to_sleep_after_a_quarter_of_their_timeout() -> None:
    solo = Solo(Config("p1", replication_factor=1, hibernation_timeout=TIMEOUT))
    solo.query()
    solo.wait(TIMEOUT // 2)
    assert solo.db.state == "active"
    deadline = solo.node.deadline
    assert deadline is not None
    solo.now = deadline + LATE
    solo.step(ip.Tick)
    solo.wait(TIMEOUT // 4 + SECOND)
    assert solo.db.state == "hibernating"


def test_database_sleeps_although_messages_outlast_the_initial_timeout() -> None:
    world = in_use()
    world.delays = lambda: (1200 * MILLISECOND,)
    world.run(3 * TIMEOUT)
    all_asleep(world)


def asleep(solo: Solo) -> list[str]:
    return [view.name for view in solo.node.view() if view.state == "hibernating"]


@pytest.mark.parametrize(
    ("awake", "late", "then", "sleepers"),
    [(6, 6, 0, ["d0", "d1"]), (6, 1, 0, []), (limits.LIGHT, 6, 0, []), (6, 4, 200, [])],
    ids=["strained", "one pause", "few databases", "recovered"],
)
def test_strained_node_makes_room_for_each_start(
    awake: int, late: int, then: int, sleepers: list[str]
) -> None:
    solo = with_databases(awake, starts=1)
    lag(solo, late)
    solo.wait(then * SECOND)
    assert solo.answers[solo.query("new")].problem is None
    solo.wait(2 * SECOND)
    assert asleep(solo) == sleepers


def test_strained_node_serializes_creations_and_rejects_those_that_waited_too_long() -> None:
    solo = with_databases(30, starts=4)
    lag(solo, 7)
    solo.hold, solo.log = {fx.Start}, []
    requested = [solo.query(name) for name in "abcdefgh"]
    solo.wait(limits.START_SHARE + SECOND // 4)
    assert len(solo.actions(fx.Start)) == 1
    solo.wait(limits.CREATION_WAIT - limits.START_SHARE)
    assert solo.answers[requested[-1]].problem == "busy"


def test_overloaded_node_rejects_starts_of_a_heavy_application_and_evicts_idle_databases() -> None:
    solo = with_databases(40, starts=1)
    lag(solo, 14)
    assert "d0" in asleep(solo), "although no client has asked for room"
    assert solo.answers[solo.query("d0")].problem == "busy"
    new = solo.query("new")
    assert new not in solo.answers
    assert solo.answers[solo.query("users", "other")].problem is None
    solo.wait(300 * SECOND)
    assert solo.answers[solo.query("new")].problem is None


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


@pytest.mark.parametrize("exist", [True, False], ids=["wakes", "creations"])
def test_another_application_passes_a_full_queue(exist: bool) -> None:
    solo = with_databases(12 if exist else 0, starts=1)
    if exist:
        solo.query("users", "other")
    solo.wait(700 * SECOND)
    solo.hold = {fx.Start}
    requested = [solo.query(f"d{number}") for number in range(12)]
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
