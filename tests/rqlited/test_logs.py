"""The logs of a database that is awake for long stay short, and no snapshot is taken under a long
read (P36)."""

from __future__ import annotations

import base64
import contextlib
import os
from pathlib import Path

import pytest
import trio

from runtime.rqlited.http import RqliteError
from runtime.rqlited.monitors import logs as rqlited_logs
from runtime.rqlited.monitors.logs import LogMonitor
from runtime.rqlited.snapshot_files import snapshot_index
from tests.rqlited.reports import REPORT, ROWS
from tests.rqlited.rqlited_group import group
from tests.rqlited.rqlited_world import Run, world

pytestmark = pytest.mark.real

LONG = 64 << 10


async def write(run: Run, times: int = 1) -> None:
    async with run.client() as client:
        for _ in range(times):
            await client.execute("CREATE TABLE IF NOT EXISTS t (n)", *ROWS, within=10)


async def count(run: Run) -> int:
    async with run.client() as client:
        ((rows,),) = await client.query("SELECT count(*) FROM t", 10, "strong")
        return int(rows)


async def report(run: Run, seconds: float, ended: trio.Event | None = None) -> None:
    async with run.client() as client:
        with contextlib.suppress(RqliteError):
            await client.query(REPORT, seconds, "none")
    if ended is not None:
        ended.set()


async def test_no_snapshot_begins_while_the_files_are_being_compared(tmp_path: Path) -> None:
    async with world(tmp_path, long_log=LONG) as w:
        run = await w.start("bootstrap")
        await write(run, 3)
        (running,), monitor = w.supervisor.running(), LogMonitor(w.supervisor)
        async with w.supervisor.no_snapshot(running.spec.incarnation):
            await monitor.check()
            assert not running.files.wal_empty
        await monitor.check()
        assert running.files.wal_empty


async def test_P36_long_wal_is_checkpointed_by_the_monitor_and_not_by_rqlited(
    tmp_path: Path,
) -> None:
    async with world(tmp_path, long_log=LONG) as w:
        run = await w.start("bootstrap")
        await write(run, 3)
        assert run.files.wal_bytes > LONG
        assert snapshot_index(run.files) == 2, "only that of the bootstrap"
        monitor = LogMonitor(w.supervisor)
        await monitor.check()
        assert (run.files.wal_bytes, snapshot_index(run.files) > 3) == (0, True)
        taken = snapshot_index(run.files)
        await run.insert(1)
        await monitor.check()
        assert snapshot_index(run.files) == taken, "a short log is left alone"
        await run.stop()
        assert await count(await w.start("restart")) == 301


async def test_P36_the_snapshot_waits_for_a_moment_without_a_long_read(tmp_path: Path) -> None:
    async with world(tmp_path, long_log=LONG) as w:
        run = await w.start("bootstrap")
        await write(run, 2)
        monitor, ended = LogMonitor(w.supervisor), trio.Event()
        w.nursery.start_soon(report, run, 3.0, ended)
        await trio.sleep(0.5)
        await write(run, 2)  # the report sees an older state from now on
        await monitor.check()
        assert ended.is_set()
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
        await write(run)
        w.nursery.start_soon(report, run, 2.0)
        await trio.sleep(0.5)
        await write(run, 4)
        await LogMonitor(w.supervisor).check()
        assert run.files.wal_bytes > 2 * LONG
        assert await count(run) == 500


@pytest.mark.parametrize("table", ["t", "nowhere"])
async def test_statements_that_change_nothing_do_not_fill_the_disk(
    tmp_path: Path, table: str
) -> None:
    """Such statements grow only the Raft log, and not the WAL, whether SQLite runs them or rejects
    them."""
    async with world(tmp_path, long_log=LONG) as w:
        run = await w.start("bootstrap", sources=("QmOther",))
        await write(run)
        monitor = LogMonitor(w.supervisor)
        await monitor.check()
        taken = snapshot_index(run.files)
        async with run.client() as client:
            for _ in range(10):
                text = base64.b64encode(os.urandom(LONG)).decode()
                with contextlib.suppress(RqliteError):
                    await client.execute(f"DELETE FROM {table} WHERE n = '{text}'", within=10)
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
