"""A change of a whole table is not written or read more often than necessary, and rqlited's memory
does not grow with it.

See ``specs/design/writes.md#large-transactions``.
"""

from __future__ import annotations

from pathlib import Path

import psutil
import pytest

from runtime.common.machine.reserve import DiskReserve
from runtime.common.pages import boltdb
from runtime.common.pages.layout import PAGE, USABLE
from runtime.common.pages.snapshot_files import snapshot_file, snapshot_index
from runtime.common.sql import batch
from runtime.common.sql.messages import STAGE_BYTES, encode
from runtime.node.rqlited import raft_log, wal
from runtime.node.rqlited import running as rqlited_live
from runtime.node.rqlited.http import RqliteHttp
from runtime.node.rqlited.monitors.bounds import BoundsMonitor
from runtime.node.rqlited.monitors.logs import TOO_LONG, LogMonitor
from tests.node.rqlited.rqlited_world import INCARNATION, Run, World, world

pytestmark = pytest.mark.real

MIB = 1 << 20


async def stage(run: Run, number: int) -> None:
    edits = {page * PAGE: bytes(USABLE) for page in range(1, STAGE_BYTES // PAGE + 1)}
    await run.send(batch.stage(await run.writer_state(), number, encode(edits)))


async def takes_full_snapshot(w: World, run: Run) -> bool:
    """Take a snapshot, and return whether it is a new file. An incremental one changes the last."""

    def inode() -> int:
        file = snapshot_file(run.files)
        assert file is not None
        return file.stat().st_ino

    before = inode()
    assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
    return inode() != before


async def test_snapshot_waits_for_a_staged_transaction_until_the_log_is_too_long(
    tmp_path: Path,
) -> None:
    async with world(tmp_path, long_log=4 * MIB // TOO_LONG) as w:
        run = await w.start()
        monitor, first = LogMonitor(w.supervisor), snapshot_index(run.files)
        await stage(run, 0)
        await stage(run, 1)
        await monitor.check()
        assert snapshot_index(run.files) == first
        for number in range(2, 4 * MIB // STAGE_BYTES):
            await stage(run, number)
        await monitor.check()
        assert snapshot_index(run.files) > first


async def test_snapshot_is_full_only_after_a_change_of_most_pages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rqlited_live, "_SMALL_WAL", 0)
    async with world(tmp_path) as w:
        run = await w.start()
        await run.insert(1)
        await run.grow(MIB)
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        await run.execute("UPDATE padding SET b = randomblob(length(b))")
        assert await takes_full_snapshot(w, run)
        # This WAL is larger than the database too, but it has the same pages again and again.
        await run.grow(1)
        for _ in range(5):
            await run.execute("UPDATE padding SET b = randomblob(300000) WHERE rowid = 2")
        assert run.files.wal_bytes > wal.size(run.files)
        assert not await takes_full_snapshot(w, run)
        await run.stop()
        assert await (await w.start("restart")).rows() == [[1]]


@pytest.mark.parametrize("written", ["before the request", "after the request"])
async def test_wal_that_would_take_too_much_memory_gets_a_full_snapshot(
    tmp_path: Path, written: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """rqlited takes a snapshot only after the transaction that it is applying."""
    request = RqliteHttp.snapshot

    async def overtaken(http: RqliteHttp, kept: int, within: float) -> None:
        await run.grow(2 * MIB)
        BoundsMonitor(w.supervisor, DiskReserve(tmp_path, 0), 1 << 40, print).check()
        await request(http, kept, within)

    async with world(tmp_path) as w:
        run = await w.start()
        (running,) = w.supervisor.running()
        running.largest_incremental = MIB
        await run.insert(1)
        assert not await takes_full_snapshot(w, run)
        if written == "before the request":
            await run.grow(2 * MIB)
        else:
            monkeypatch.setattr(RqliteHttp, "snapshot", overtaken)
        assert await takes_full_snapshot(w, run)
        await run.stop()
        assert await (await w.start("restart")).rows() == [[1]]


async def test_log_reader_reads_only_the_wanted_entry_of_a_large_leaf(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start()
        for number in range(6):
            await stage(run, number)
        await run.stop()
    _, last = raft_log.end_of(run.files)
    before = psutil.Process().io_counters().read_chars
    (entry,) = boltdb.between(run.files.raft_log, last, last)
    read = psutil.Process().io_counters().read_chars - before
    assert len(entry.data) > STAGE_BYTES // 2
    assert read < 3 * len(entry.data), "it is read twice"
