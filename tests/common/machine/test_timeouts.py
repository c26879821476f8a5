"""The node's timeouts do not count its own slowness. A jump of the clock stands for a time in which
the event loop did not run."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from runtime.common.machine import timeouts


async def test_timeout_of_a_prompt_node_expires_on_time(autojump_clock: MockClock) -> None:
    for idle_s in (0, 0.03, 60):
        await trio.sleep(idle_s)
        began = autojump_clock.current_time()
        with pytest.raises(trio.TooSlowError), timeouts.fail_after(5):
            await trio.sleep_forever()
        assert 5 <= round(autojump_clock.current_time() - began, 6) <= 5 + timeouts.TICK_S


async def test_time_in_which_the_node_was_stopped_does_not_count(autojump_clock: MockClock) -> None:
    began = timeouts.now()
    with timeouts.fail_after(5):
        autojump_clock.jump(60)
        assert timeouts.now() - began <= timeouts.TICK_S
        await trio.sleep(4.5)


async def test_timeout_of_a_node_that_always_lags_expires_later(autojump_clock: MockClock) -> None:
    iterations = 0
    with timeouts.move_on_after(5):
        while True:
            autojump_clock.jump(1)
            iterations += 1
            await trio.sleep(0.001)
    assert iterations == pytest.approx(timeouts.MOST_STRETCH * 5 / timeouts.TICK_S, abs=1)


async def test_polls_fall_together_whenever_they_have_begun(autojump_clock: MockClock) -> None:
    due = set[float]()
    for began in (10.0, 10.01, 10.12):
        await trio.sleep_until(began)
        due |= {timeouts.next_poll(0.25), timeouts.next_poll(1)}
    assert due == {10.25, 11}


async def lag_by(late_s: float, clock: MockClock) -> None:
    """Make the next tick this late."""
    timeouts.now()
    clock.jump(timeouts.TICK_S + late_s)
    await wait_all_tasks_blocked()


@pytest.mark.parametrize(
    ("late_s", "stretch", "pause_s"), [(0.001, 1, 0), (0.03, 2, 0.6), (5, timeouts.MOST_STRETCH, 1)]
)
async def test_background_work_yields_to_clients_while_the_node_lags(
    autojump_clock: MockClock, late_s: float, stretch: int, pause_s: float
) -> None:
    await lag_by(late_s, autojump_clock)
    assert timeouts.stretched(1) == stretch
    began = autojump_clock.current_time()
    await timeouts.give_way()
    assert autojump_clock.current_time() - began == pytest.approx(pause_s)
    await trio.sleep(2 * timeouts.TICK_S)
    assert timeouts.stretched(1) == 1
