"""Large databases: a start that makes progress goes on, the sealed copy is read meanwhile, and the
times for a sleep grow with the size."""

from __future__ import annotations

import pytest
from attrs import evolve

from protocol import effects as fx
from protocol import inputs as ip
from protocol.limits import IDLE_STEP, IDLE_STEPS, SECOND
from protocol.wire.messages import CurrentRequest, CurrentResponse
from tests.protocol.solo import CONFIG, Solo

GIGABYTE = 10**9


def waking() -> tuple[Solo, int, fx.Start]:
    solo = Solo().asleep()
    solo.hold |= {fx.Start, fx.CheckRestore}
    request = solo.query()
    return solo, request, solo.release(fx.Start)


def newest(solo: Solo) -> tuple[fx.Action, ...]:
    return solo.step(ip.ReadSealed, worker=1, app="myapp", name="users", current=True).actions


def test_F391_the_wake_deadline_counts_from_the_last_progress() -> None:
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
def test_F392_the_runtime_says_whether_a_start_can_have_written(restoring: bool) -> None:
    solo, _request, start = waking()
    (check,) = newest(solo)
    assert isinstance(check, fx.CheckRestore)
    checked = {"requester": check.requester, "number": check.number, "restoring": restoring}
    (copy,) = solo.step(ip.RestoreChecked, incarnation=start.incarnation, **checked).actions
    assert isinstance(copy, fx.SealedCopy)
    assert copy.open == copy.proven == restoring
    solo.ready(start)
    assert not solo.actions(fx.SealedCopy)[-1].open


def test_F392_a_reader_asks_again_until_the_first_start_has_begun_but_not_for_a_second() -> None:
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


def test_F392_a_member_whose_first_run_has_ended_does_not_say_that_nothing_was_written() -> None:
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


def test_F393_a_large_database_gets_more_time_for_its_snapshot() -> None:
    solo = Solo(hold={fx.Snapshot}, size=GIGABYTE).awake()
    solo.step(ip.PutToSleep, request=-1)
    taken = solo.release(fx.Snapshot)
    solo.wait(45 * SECOND)
    solo.execute(taken)
    assert solo.db.seal


@pytest.mark.parametrize(
    ("size", "explicit", "timeouts"),
    [
        (IDLE_STEP - 1, False, 1),
        (10 * IDLE_STEP, False, 11),
        (100 * IDLE_STEP, False, IDLE_STEPS),
        (10 * IDLE_STEP, True, 1),
    ],
)
def test_F394_the_idle_time_grows_with_the_size_unless_an_operator_has_set_it(
    size: int, explicit: bool, timeouts: int
) -> None:
    solo, timeout = Solo(size=size).awake(), CONFIG.hibernation_timeout
    if explicit:
        wanted = {"incarnation": solo.db.incarnation, "sleep_after": timeout, "replicas": 0}
        solo.step(ip.SetPreference, request=-1, **wanted)
    solo.wait(timeouts * timeout - SECOND // 10)
    assert solo.db.state == "active"
    solo.wait(timeout // 2)
    assert solo.db.state == "hibernating"
