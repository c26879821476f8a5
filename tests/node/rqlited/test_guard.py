"""The node keeps other programs from changing the files of a real rqlited, or notices that.

The cases ``without`` switch one rule off, and show the harm that it prevents. See
``specs/design/rqlite.md#other-programs``.
"""

from __future__ import annotations

import os
import shutil
import sysconfig
from pathlib import Path

import pytest
import trio

from runtime.common.pages import outer
from runtime.common.pages.snapshot_files import newest_snapshot
from runtime.node.rqlited import contents, verification, wal
from runtime.node.rqlited.guard import FileGuard
from runtime.node.rqlited.http import RqliteError
from runtime.node.rqlited.monitors import damage, logs
from runtime.node.rqlited.monitors.damage import DamageMonitor
from tests import other_programs
from tests.node.rqlited.rqlited_world import INCARNATION, Run, World, without_proofs, world
from tests.other_programs import PROGRAMS

pytestmark = [pytest.mark.real, pytest.mark.long]

with_and_without = pytest.mark.parametrize("ablated", [False, True], ids=["with", "without"])


async def with_rows_in_its_wal(w: World) -> Run:
    """Start a replica whose WAL has pages that no later write of these tests changes."""
    run = await w.start()
    await run.insert(1)
    await run.grow(20_000)
    assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
    await run.execute("UPDATE padding SET b = randomblob(20000)")
    return run


def has_all_pages(run: Run) -> bool:
    """Return whether the snapshot is the database file as the last checkpoint has left it."""
    try:
        snapshot = contents.digest_of_file(newest_snapshot(run.files)[0])
    except contents.Unreadable:
        return False
    return snapshot == contents.digest_of_file(run.files.database)


def without_lock(monkeypatch: pytest.MonkeyPatch, ablated: range) -> None:
    lock = wal.lock
    monkeypatch.setattr(wal, "lock", lambda file, bytes_: bytes_ == ablated or lock(file, bytes_))


OLDER_READER = f"""
sys.path.append({sysconfig.get_path("platlib")!r})
import libsql
libsql.connect(path).execute("SELECT count(*) FROM pages").fetchall()
"""
"""A reader with libSQL's SQLite 3.45. SQLite 3.54 would notice rqlited without the node's lock."""


@with_and_without
async def test_connection_that_closes_leaves_the_wal_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ablated: bool
) -> None:
    if ablated:
        without_lock(monkeypatch, wal.SHARED_LOCK)
    async with world(tmp_path) as w:
        run = await w.start()
        await run.insert(1)
        await DamageMonitor(w.supervisor).check()
        assert not w.supervisor.recently_touched()
        await other_programs.run(OLDER_READER, run.files.database)
        assert run.files.wal.exists() != ablated
        await DamageMonitor(w.supervisor).check()
        assert w.supervisor.recently_touched() == [INCARNATION]


@with_and_without
async def test_checkpoint_between_snapshots_takes_no_page_from_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ablated: bool
) -> None:
    if ablated:
        without_lock(monkeypatch, wal.CHECKPOINT_LOCK)
    async with world(tmp_path) as w:
        run = await with_rows_in_its_wal(w)
        written = run.files.database.stat()
        for mode in ("passive", "full", "restart", "truncate"):
            await other_programs.run(PROGRAMS[mode], run.files.database)
        # A file system with coarse times shows no change.
        os.utime(run.files.database, ns=(written.st_atime_ns, written.st_mtime_ns))
        await run.insert(2)
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        assert has_all_pages(run) != ablated


def during_snapshot(w: World, run: Run, steps: str) -> None:
    """Have these steps happen while the node allows checkpoints for its next snapshot: rqlited's
    ``snapshot``, a tenant's ``write``, a ``timeout`` of the request, or one of ``PROGRAMS``."""
    http = w.supervisor.running()[0].http
    snapshot = http.snapshot

    async def interleaved(kept: int, within: float) -> None:
        del http.snapshot
        for step in steps.split():
            if step == "snapshot":
                await snapshot(kept, within)
            elif step == "write":
                await run.insert(2)
            elif step == "timeout":
                raise RqliteError("no answer")
            else:
                await other_programs.run(PROGRAMS[step], run.files.database)

    http.snapshot = interleaved


@pytest.mark.parametrize(
    ("steps", "ablated"),
    [
        ("truncate write snapshot", False),  # The WAL was reset twice.
        ("truncate write snapshot", True),
        ("truncate snapshot", False),  # rqlited has found the WAL empty.
        ("snapshot write passive", False),  # The next write would reset the WAL.
        ("new-table snapshot", False),
        pytest.param("passive write snapshot", False, marks=pytest.mark.long),
        pytest.param("snapshot write truncate", False, marks=pytest.mark.long),
        pytest.param("deleted-wal snapshot", False, marks=pytest.mark.long),
    ],
)
async def test_snapshot_is_replaced_if_another_program_has_interfered_with_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, steps: str, ablated: bool
) -> None:
    if ablated:
        without_proofs(monkeypatch)
    async with world(tmp_path) as w:
        run = await with_rows_in_its_wal(w)
        during_snapshot(w, run, steps)
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok == ablated
        if ablated:
            assert verification.is_trusted(run.files)
            assert not has_all_pages(run)
        else:
            assert "another program" in (await run.until_ended()).detail
            assert verification.may_be_torn(run.files)


async def test_crash_before_the_proof_leaves_the_snapshot_to_be_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world(tmp_path) as w:
        run = await with_rows_in_its_wal(w)
        prove = FileGuard.prove_snapshot

        async def check_files_first(guard: FileGuard) -> None:
            assert verification.may_be_torn(run.files)
            await prove(guard)

        monkeypatch.setattr(FileGuard, "prove_snapshot", check_files_first)
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        assert verification.is_trusted(run.files)


async def test_snapshots_that_lack_nothing_are_accepted(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run = await w.start()
        for steps in (
            "write snapshot",  # The first write to a WAL changes its salt at random.
            "write snapshot write",
            "passive snapshot truncate",
            "write truncate timeout",  # The next snapshot is a full one.
            "write snapshot",
        ):
            during_snapshot(w, run, steps)
            taken = await w.supervisor.snapshot(INCARNATION, 10)
            assert taken.ok == ("timeout" not in steps), (steps, taken)
        await run.stop()
        assert await (await w.start("restart")).rows() == [[2]] * 5


@with_and_without
async def test_foreign_write_is_neither_read_nor_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ablated: bool
) -> None:
    if ablated:
        monkeypatch.setattr(outer, "_check_commits", lambda *_: None)
    async with world(tmp_path) as w:
        run = await with_rows_in_its_wal(w)
        await run.insert(2)
        await other_programs.run(PROGRAMS["old-pages"], run.files.database)
        if ablated:
            assert await run.rows() == [[1]]
        else:
            with pytest.raises(outer.Touched):
                await run.rows()
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok == ablated
        await run.stop()
        assert await (await w.start("restart")).rows() == ([[1]] if ablated else [[1], [2]])


@with_and_without
async def test_foreign_write_to_the_snapshot_does_not_reach_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ablated: bool
) -> None:
    if ablated:
        monkeypatch.setattr(verification, "was_written_since_verified", lambda _: False)
    async with world(tmp_path) as w:
        run = await with_rows_in_its_wal(w)
        write = other_programs.sql("INSERT INTO keys VALUES ('key', 0, '', x'')")
        await other_programs.run(write, newest_snapshot(run.files)[0])
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        assert has_all_pages(run) != ablated


@pytest.mark.parametrize(
    ("program", "because"),
    [
        (PROGRAMS["open-write"], "written to its file"),
        ("os.truncate(path + '-wal', 0)", "emptied its WAL"),
        ("import shutil; shutil.copyfile(path + '.old', path)", "overwritten its file"),
        ("os.rename(path + '.old', path)", "replaced its file"),
    ],
    ids=["write lock", "emptied", "overwritten", "replaced"],
)
@pytest.mark.parametrize("paused", [False, True], ids=["running", "paused"])
async def test_replica_whose_files_were_changed_is_restarted(
    tmp_path: Path, program: str, because: str, paused: bool
) -> None:
    async with world(tmp_path) as w:
        run = await with_rows_in_its_wal(w)
        shutil.copyfile(run.files.database, f"{run.files.database}.old")
        monitor = DamageMonitor(w.supervisor)
        if paused:
            await w.pause(monitor.check)
        async with other_programs.running(program, run.files.database):
            await monitor.check()
            assert (await run.until_ended()).detail == f"another program has {because}"
            assert await (await w.start("restart")).rows() == [[1]]
        assert not w.supervisor.recently_damaged()


@pytest.mark.parametrize("deleted", ["db.sqlite", "raft.db"])
async def test_replica_that_cannot_be_compared_with_its_log_is_restarted_if_it_has_that_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, deleted: str
) -> None:
    monkeypatch.setattr(damage, "INCOMPARABLE_S", 0.2)
    async with world(tmp_path) as w:
        run = await w.start()
        await run.insert(1)
        (running,), monitor = w.supervisor.running(), DamageMonitor(w.supervisor)
        (run.files.rqlite / deleted).unlink()
        await monitor.check()
        assert running.is_serving
        await trio.sleep(1)
        await monitor.check()
        assert running.is_serving == (deleted == "raft.db")
        if not running.is_serving:
            await run.until_ended()
            assert w.supervisor.recently_damaged() == [INCARNATION]
            assert await (await w.start("restart")).rows() == [[1]]


async def test_foreign_reader_does_not_make_the_logs_grow_for_ever(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logs, "READER_WAIT_S", 0.1)
    async with world(tmp_path, long_log=1 << 10) as w:
        run = await w.start()
        async with other_programs.running(PROGRAMS["open-read"], run.files.database):
            await run.insert(1)
            await logs.LogMonitor(w.supervisor).check()
            assert "read transaction" in (await run.until_ended()).detail
            run = await w.start("restart")
            assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        assert await run.rows() == [[1]]
