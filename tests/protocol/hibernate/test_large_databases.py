"""Large databases. A start continues while it makes progress, the sealed replica is read meanwhile,
and the timeouts of a sleep and the time until a sleep or an eviction grow with the size."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol import limits
from protocol.limits import BYTES_PER_TIMEOUT, SECOND
from protocol.wire.messages import CurrentRequest, CurrentResponse, SleepRequest
from tests.protocol.solo import CONFIG, Solo

GIGABYTE = 10**9
MINUTE = 60 * SECOND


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


def assert_hibernates_after(solo: Solo, timeouts: int) -> None:
    solo.wait(timeouts * CONFIG.hibernation_timeout - SECOND // 10)
    assert solo.db.state == "active"
    solo.wait(CONFIG.hibernation_timeout // 2)
    assert solo.db.state == "hibernating"


@pytest.mark.parametrize(
    ("size", "timeouts"),
    [(BYTES_PER_TIMEOUT - 1, 1), (BYTES_PER_TIMEOUT, 2), (5 * BYTES_PER_TIMEOUT, 6)],
)
def test_idle_time_grows_with_the_size(size: int, timeouts: int) -> None:
    assert_hibernates_after(Solo(size=size).awake(), timeouts)


def test_database_of_any_size_hibernates_in_the_end() -> None:
    # A week of the engine's timers would take too long here.
    with patch.object(limits, "LONGEST_IDLE_GRACE", 3 * CONFIG.hibernation_timeout):
        assert_hibernates_after(Solo(size=GIGABYTE).awake(), 4)


def test_idle_time_that_an_operator_has_set_does_not_grow() -> None:
    solo = Solo(size=GIGABYTE).awake()
    wanted = {"sleep_after": CONFIG.hibernation_timeout, "replicas": 0}
    solo.step(ip.SetPreference, request=-1, incarnation=solo.db.incarnation, **wanted)
    assert_hibernates_after(solo, 1)


class Sized(Solo):
    """A node on which each database whose name begins with ``large`` has a grace period of five
    timeouts."""

    def step(self, kind: Callable[..., Any], **fields: Any) -> fx.Effects:
        if "file_bytes" in fields:
            name = self.node.state.replicas[fields["incarnation"]].record.creation.name
            fields["file_bytes"] = 5 * BYTES_PER_TIMEOUT if name.startswith("large") else 0
        return super().step(kind, **fields)

    def use(self, *names: str) -> None:
        for name in names:
            request = self.query(name)
            self.wait(2 * SECOND)
            assert self.answers[request].problem is None

    def awake_names(self) -> set[str]:
        state = self.node.state
        return {state.replicas[incarnation].record.creation.name for incarnation in state.awake}


def with_slots(count: int, timeout: int = MINUTE) -> Sized:
    return Sized(evolve(CONFIG, max_databases=count, hibernation_timeout=timeout))


def test_full_node_evicts_small_databases_before_a_large_one_that_was_idle_longer() -> None:
    solo = with_slots(2)
    solo.use("large", "a", "b", "c")
    assert solo.awake_names() == {"large", "c"}


def test_full_node_evicts_a_large_database_first_once_its_grace_period_has_ended() -> None:
    solo = with_slots(2, timeout=10 * SECOND)
    solo.use("large")
    solo.wait(50 * SECOND)
    assert solo.awake_names() == {"large"}
    solo.use("a", "b")
    assert solo.awake_names() == {"a", "b"}


def test_large_databases_keep_at_most_half_of_the_slots_from_small_ones() -> None:
    solo = with_slots(4)
    solo.use("large1", "large2", "large3", "large4", "a", "b", "c")
    assert solo.awake_names() == {"large3", "large4", "b", "c"}


def test_spare_slot_is_not_taken_from_a_database_in_its_grace_period() -> None:
    solo = with_slots(20)
    # A node keeps spare slots only if it has more replicas than slots.
    for name in ("large", "old0", "old1"):
        solo.query(name)
    solo.wait(150 * SECOND)
    small = [f"small{number}" for number in range(19)]
    for name in small:
        solo.query(name)
        solo.wait(SECOND)
    solo.wait(10 * SECOND)
    assert solo.awake_names() == {"large", *small[1:]}


@pytest.mark.parametrize(
    ("unused_for", "state"), [(limits.SPARE_IDLE, "active"), (limits.LEAST_AWAKE, "hibernating")]
)
def test_other_node_ends_a_grace_period_for_a_client_but_not_for_a_spare_slot(
    unused_for: int, state: str
) -> None:
    solo = Solo(evolve(CONFIG, known=("p1", "p2")), size=GIGABYTE).awake()
    solo.wait(2 * limits.SPARE_IDLE)
    solo.step(ip.Received, sender="p2", message=SleepRequest(solo.db.incarnation, unused_for))
    solo.wait(2 * SECOND)
    assert solo.db.state == state
