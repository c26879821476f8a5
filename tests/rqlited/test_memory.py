"""A limit of memory ends a process, never a statement (P37): one that was refused on a single
member would leave that replica without its row. (Measured without the bound: one ``SELECT
zeroblob(300000000)`` took 8 GB, and went on after its timeout.)"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from runtime.machine.reserve import DiskReserve
from runtime.rqlited.http import RqliteError
from runtime.rqlited.monitors.bounds import BoundsMonitor
from tests.rqlited.rqlited_world import World, world

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(not sys.platform.startswith("linux"), reason="bounded on Linux alone"),
]

MOST = 256 << 20
HUNGRY = "length(replace(hex(zeroblob(100000000)), '0', '12'))"
"""600 MB for a moment, and 400,000,000."""


@asynccontextmanager
async def bounded(data: Path) -> AsyncIterator[World]:
    async with world(data) as w:
        monitor = BoundsMonitor(w.supervisor, DiskReserve(data, 0), MOST, lambda _short: None)
        w.nursery.start_soon(monitor.run)
        yield w


async def test_P37_read_that_exceeds_the_memory_limit_ends_rqlited_and_loses_nothing(
    tmp_path: Path,
) -> None:
    async with bounded(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.insert(1)
        async with run.client() as client:
            together = ", ".join([HUNGRY] * 20)  # long enough to be seen
            with pytest.raises(RqliteError):
                await client.query(f"SELECT {together}", 60)
        ended = await run.until_ended()
        assert (ended.cause, "rqlite.max_memory is 256 MiB" in ended.detail) == ("crashed", True)
        again = await w.start("restart")
        assert await again.rows() == [[1]]


async def test_P37_write_that_exceeds_the_memory_limit_is_applied_after_the_restart(
    tmp_path: Path,
) -> None:
    """The write is in the Raft log. If the limit also held while the log is replayed, the database
    could never start again."""
    async with bounded(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.insert(1)
        async with run.client() as client:
            with pytest.raises(RqliteError):
                await client.execute(f"INSERT INTO t SELECT {HUNGRY}", within=60)
        assert (await run.until_ended()).cause == "crashed"
        again = await w.start("restart")
        assert await again.rows() == [[1], [400_000_000]]
