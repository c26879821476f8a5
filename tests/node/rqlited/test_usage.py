"""When an rqlited counts as unused."""

from __future__ import annotations

import pytest
import trio

from runtime.node.rqlited.usage import BREAK_EVEN_S, LINGER_S, Usage


async def test_leader_runs_for_longer_after_a_pause_that_was_too_short_to_pay(
    autojump_clock: trio.abc.Clock,
) -> None:
    usage = Usage()
    reported_at: dict[bool, float] = {}

    def report(in_use: bool) -> None:
        reported_at[in_use] = trio.current_time()

    process = await trio.lowlevel.open_process(["true"])
    await process.wait()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(usage.track, lambda: True, report)
        await trio.sleep(1)
        for pause_s, linger_s in ((BREAK_EVEN_S / 2, BREAK_EVEN_S), (2 * BREAK_EVEN_S, LINGER_S)):
            usage.pause(process)
            await trio.sleep(pause_s)
            usage.use()
            await trio.sleep(1)
            assert reported_at[False] - reported_at[True] == pytest.approx(linger_s)
        nursery.cancel_scope.cancel()
