"""The logs of a database that is awake for long stay short, and no snapshot is taken under a long
read (P36)."""

from __future__ import annotations

import os
import threading
from pathlib import Path
from typing import BinaryIO

import pytest
import trio

from protocol.node import Config, Node
from protocol.wire.records import Generation
from runtime.common.machine.directories import Directories
from runtime.common.machine.reserve import DiskReserve
from runtime.common.pages.snapshot_files import snapshot_index
from runtime.common.sql.batch import Batch
from runtime.node.history import archiver, segment
from runtime.node.rqlited.monitors import logs as rqlited_logs
from runtime.node.rqlited.monitors.logs import LogMonitor
from runtime.node.rqlited.wal import readers
from tests.node.rqlited.rqlited_group import group
from tests.node.rqlited.rqlited_world import world

pytestmark = [pytest.mark.real, pytest.mark.long]

LONG = 64 << 10
WAIT_S = 20.0


async def test_no_snapshot_begins_while_the_files_are_being_compared(tmp_path: Path) -> None:
    async with world(tmp_path, long_log=LONG) as w:
        run = await w.start("bootstrap")
        await run.grow(3 * LONG)
        (running,), monitor = w.supervisor.running(), LogMonitor(w.supervisor)
        async with running.snapshot_lock:
            await monitor.check()
            assert not running.files.wal_empty
        await monitor.check()
        assert running.files.wal_empty


@pytest.mark.parametrize("ablated", [False, True], ids=["with the rule", "ablation"])
async def test_snapshot_waits_for_the_checkpoint_that_history_makes_of_the_last_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ablated: bool
) -> None:
    reading, may_go_on = threading.Event(), threading.Event()
    hash_pages = segment.hash_pages

    def hash_slowly(file: BinaryIO) -> segment.Pages:
        reading.set()
        may_go_on.wait(WAIT_S)
        return hash_pages(file)

    monkeypatch.setattr(segment, "hash_pages", hash_slowly)
    monkeypatch.setattr(archiver, "CHECKPOINT_S", 0.0)
    if ablated:
        monkeypatch.setattr(archiver.Archiver, "holds_snapshot", lambda *_: False)
    async with world(tmp_path, long_log=LONG) as w:
        monitor = LogMonitor(w.supervisor)
        async with trio.open_nursery() as tasks:
            state, reserve = Node(Config("p1")).state, DiskReserve(tmp_path, 0)
            w.supervisor.archiver = archiver.Archiver(
                state, Directories(tmp_path), reserve, w.supervisor.run_of, tasks, keep_s=3600
            )
            run = await w.start("bootstrap")
            history = w.supervisor.archiver.history(run.files.incarnation)
            history.begin(Generation())
            await run.grow(2 * LONG)
            await monitor.check()
            first = snapshot_index(run.files)
            assert await trio.to_thread.run_sync(reading.wait, WAIT_S)
            await run.grow(2 * LONG)
            await monitor.check()
            may_go_on.set()
        kept = [checkpoint.through for checkpoint in history.timeline().checkpoints()]
        assert (first in kept) != ablated
        (running,) = w.supervisor.running()
        assert not w.supervisor.archiver.holds_snapshot(running)


async def test_P36_long_wal_is_checkpointed_by_the_monitor_and_not_by_rqlited(
    tmp_path: Path,
) -> None:
    async with world(tmp_path, long_log=4 * LONG) as w:
        run = await w.start("bootstrap")
        monitor = LogMonitor(w.supervisor)
        await run.insert(1)
        await monitor.check()
        assert snapshot_index(run.files) == 2, "a short log is left alone"
        await run.grow(5 * LONG)
        assert run.files.wal_bytes > 4 * LONG
        assert snapshot_index(run.files) == 2, "only that of the bootstrap"
        await monitor.check()
        assert (run.files.wal_bytes, snapshot_index(run.files) > 3) == (0, True)
        await run.stop()
        assert await (await w.start("restart")).rows() == [[1]]


async def test_P36_the_snapshot_waits_for_a_moment_without_a_long_read(tmp_path: Path) -> None:
    async with world(tmp_path, long_log=LONG) as w:
        run = await w.start("bootstrap")
        await run.grow(2 * LONG)
        await w.hold_read_lock(run, 1.0)
        await run.insert(1)  # The reader has an older state from now on.

        async def unpinned(_path: str) -> bool:
            assert readers(run.files).oldest is None, "the snapshot begins next"
            return True

        await LogMonitor(w.supervisor, unpinned).check()
        assert run.files.wal_bytes == 0
        assert not run.files.rqlite.joinpath("rsnapshots", "FULL_NEEDED").exists(), (
            "none has failed"
        )


async def test_long_transaction_in_rqlited_is_left_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The last batch of a large change looks the same to the monitor. If it were killed, it would
    be killed again at every start."""
    monkeypatch.setattr(rqlited_logs, "READER_WAIT_S", 0.5)
    monkeypatch.setattr(rqlited_logs, "TOO_LONG", 2)
    async with world(tmp_path, long_log=LONG) as w:
        run = await w.start("bootstrap")
        await run.insert(1)

        async def read_for_ever() -> None:
            endless = "WITH RECURSIVE s(i) AS (SELECT 1 FROM state UNION ALL SELECT i FROM s)"
            async with run.client() as client:
                await client.query(f"{endless} SELECT count(*) FROM s", 60, "none")

        w.nursery.start_soon(read_for_ever)
        while readers(run.files).oldest is None:  # noqa: ASYNC110
            await trio.sleep(0.01)
        await run.grow(4 * LONG)
        await LogMonitor(w.supervisor).check()
        assert run.files.wal_bytes > 2 * LONG
        assert await run.rows() == [[1]]


async def test_batches_that_change_no_page_do_not_fill_the_disk(tmp_path: Path) -> None:
    """The description of a batch's requests grows only the Raft log, and not the WAL."""
    async with world(tmp_path, long_log=LONG) as w:
        run = await w.start("bootstrap", sources=("QmOther",))
        await run.insert(1)
        monitor = LogMonitor(w.supervisor)
        await monitor.check()
        taken = snapshot_index(run.files)
        for _ in range(4):
            described = Batch([os.urandom(LONG).hex()])
            await run.send(described.statements(await run.writer_state()))
        assert run.files.wal_bytes < LONG
        await monitor.check()
        assert snapshot_index(run.files) > taken


async def test_a_leader_takes_a_newer_snapshot_for_a_follower_that_rejects_the_last_one(
    tmp_path: Path,
) -> None:
    """An ordinary join shows that rqlited logs the lines. The race itself cannot be forced."""
    async with group(tmp_path) as g:
        await g.launch(0, "bootstrap").until_ready()
        await g.insert(1)
        await g.launch(1, "join", join=(g.address(0),)).until_ready()
        (leader,) = g.worlds[0].supervisor.running()
        monitor = LogMonitor(g.worlds[0].supervisor)
        await monitor.check()
        assert snapshot_index(leader.files) == 2

        leader.installs.note(next(line for line in g.lines[0] if "appendEntries rejected" in line))
        await monitor.check()
        assert snapshot_index(leader.files) > 2
        assert not leader.installs.repeats
