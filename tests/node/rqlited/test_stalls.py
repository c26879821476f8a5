"""An rqlited that stalls is reported and killed. One that still answers keeps running."""

from __future__ import annotations

from pathlib import Path

import psutil
import pytest
import trio

from runtime.node.rqlited.monitors import stall
from runtime.node.rqlited.monitors.stall import StallMonitor
from tests.node.rqlited.rqlited_world import INCARNATION, Run, world

pytestmark = pytest.mark.real


@pytest.fixture(autouse=True)
def soon(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (
        ("INTERVAL_S", 0.1),
        ("REPORT_AFTER_S", 0.3),
        ("KILL_AFTER_S", 1.0),
    ):
        monkeypatch.setattr(stall, name, value)


async def writes(run: Run) -> None:
    while True:
        await run.grow(10_000)


async def test_rqlited_that_stalls_is_killed_and_a_busy_one_is_not(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w, trio.open_nursery() as nursery:
        still: Run = await w.start("bootstrap")
        busy: Run = await w.start("bootstrap", name="app_other", incarnation="s1-2-abcd")
        monitor = StallMonitor(w.supervisor)
        nursery.start_soon(monitor.run)
        nursery.start_soon(writes, busy)
        assert still.ready is not None
        await still.insert(1)
        psutil.Process(still.ready.pid).suspend()
        with trio.fail_after(30):
            while INCARNATION not in monitor.found():  # noqa: ASYNC110 (it is what the status shows)
                await trio.sleep(0.05)
        assert monitor.found()[INCARNATION].pid == still.ready.pid
        ended = await still.until_ended()
        assert (ended.cause, "stalled" in ended.detail) == ("crashed", True)
        again = w.launch(w.spec("restart"))
        await again.until_ready()
        assert await again.rows() == [[1]]
        assert busy.exit is None
        with trio.fail_after(10):
            while monitor.found():  # noqa: ASYNC110
                await trio.sleep(0.05)
        nursery.cancel_scope.cancel()
