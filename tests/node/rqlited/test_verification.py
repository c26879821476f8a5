"""No replica of several starts on a snapshot that is known to be damaged.

See ``specs/design/rqlite.md#damaged-replicas``.
"""

from __future__ import annotations

import errno
import json
import os
import shutil
from contextlib import suppress
from pathlib import Path

import pytest
import trio
from attrs import evolve

from runtime.common.pages import outer
from runtime.common.pages.snapshot_files import META, snapshot_file
from runtime.node.rqlited import contents, verification
from runtime.node.rqlited.outcomes import OriginMissing
from runtime.node.rqlited.supervisor import Exit, StartSpec
from tests.common.pages.replica import stored
from tests.node.rqlited.rqlited_world import World, world

pytestmark = pytest.mark.real

INDEX = 7


async def damaged(w: World, intact: Path, **changes: object) -> tuple[StartSpec, Path]:
    """Write a replica whose snapshot is ``intact`` with a wrong page, and return its start and that
    snapshot."""
    stored(intact, "CREATE TABLE t AS SELECT 'intact' AS v")
    broken = (await trio.Path(intact).read_bytes()).replace(b"intact", b"broken")

    async def origin(path: Path) -> None:
        await trio.Path(path).write_bytes(broken)

    spec = w.spec(index=INDEX, **changes)
    spec = evolve(spec, voters=((spec.node_id, spec.raft_address),))
    await w.supervisor.run(spec, lambda _: None, materialize=origin)
    snapshot = snapshot_file(w.directories.replica(spec.name, spec.incarnation))
    assert snapshot is not None
    return evolve(spec, mode="restart"), snapshot


async def run_briefly(w: World, spec: StartSpec, source: Path | None) -> Exit:
    """Start rqlited, and stop it once it is ready. ``source`` is the file that history supplies."""

    async def from_history(index: int, path: Path) -> None:
        assert index == INDEX
        if source is None:
            raise OriginMissing("it has a gap")
        shutil.copy(source, path)

    def stop(_: object) -> None:
        w.supervisor.terminate(spec.incarnation, spec.run, 10)

    return await w.supervisor.run(spec, stop, from_history=from_history)


async def test_damaged_snapshot_is_not_started_until_history_has_an_intact_copy(
    tmp_path: Path,
) -> None:
    async with world(tmp_path / "data") as w:
        spec, snapshot = await damaged(w, intact := tmp_path / "intact", sources=("n2", "n3"))
        files = w.directories.replica(spec.name, spec.incarnation)
        verification.mark(files)
        for source, because in ((None, "it has a gap"), (snapshot, "wrong checksum")):
            ended = await run_briefly(w, spec, source)
            assert (ended.cause, ended.code) == ("data_damaged", None)
            assert because in ended.detail.partition("history has no intact copy")[2]

        size = stored(intact, "CREATE TABLE larger AS SELECT 1").stat().st_size
        assert (await run_briefly(w, spec, intact)).cause == "stopped"
        outer.verify(files.database)
        assert json.loads((snapshot.with_suffix("") / META).read_text())["Size"] == size
        assert not files.suspect.exists()


async def test_only_replica_starts_on_a_snapshot_that_cannot_be_replaced(tmp_path: Path) -> None:
    async with world(tmp_path / "data") as w:
        spec, _ = await damaged(w, tmp_path / "intact")
        verification.mark(files := w.directories.replica(spec.name, spec.incarnation))
        assert (await run_briefly(w, spec, None)).cause == "stopped"
        assert not files.suspect.exists(), "or the monitor would end it again and again"


async def test_comparison_that_finds_damage_marks_the_snapshot(tmp_path: Path) -> None:
    """Replicas that differ replay their logs, which helps only if they begin from intact pages."""
    async with world(tmp_path / "data") as w:
        spec, _ = await damaged(w, tmp_path / "intact")
        run = w.launch(spec)
        await run.until_ready()
        assert not run.files.suspect.exists()
        contents.digest(run.files)
        assert run.files.suspect.exists()


async def test_second_snapshot_does_not_hide_that_the_sync_of_the_first_has_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Linux reports a lost page only to one sync, and lets the next succeed."""
    fsync = os.fsync

    def fail_once(descriptor: int) -> None:
        if Path(f"/proc/self/fd/{descriptor}").readlink().match("rsnapshots/*.db"):
            monkeypatch.setattr(os, "fsync", fsync)
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        fsync(descriptor)

    async with world(tmp_path / "data") as w:
        run = await w.start("bootstrap")
        await run.insert(1)
        (running,) = w.supervisor.running()
        monkeypatch.setattr(os, "fsync", fail_once)
        assert "cannot be synced" in (await running.snapshot(10)).error
        # A hibernation's snapshot may have waited for this one. The process's end syncs after it.
        assert not (await running.snapshot(10)).ok
        with suppress(OSError):
            await running.sync_snapshot()
        await run.until_ended()
        assert verification.may_be_torn(run.files)
