"""A monitor's round checks only a few replicas at a time."""

from __future__ import annotations

import trio
from trio.testing import MockClock

from runtime.node.rqlited.monitors.pacing import AT_ONCE, visit


async def test_round_bounds_its_checks_and_passes_one_that_hangs(autojump_clock: MockClock) -> None:
    began: list[float] = []

    async def check(seconds: float) -> None:
        began.append(autojump_clock.current_time())
        await trio.sleep(seconds)

    await visit([1000, *[1] * 99], check)
    assert len(began) == 100
    assert began.count(0) == AT_ONCE
    assert max(began) < 100
