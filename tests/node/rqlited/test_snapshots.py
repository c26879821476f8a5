"""No row is lost when a snapshot of a real rqlited is interrupted by a kill, or fails under a long
read."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from runtime.common.machine.directories import Directories
from runtime.common.pages import snapshot_files
from runtime.node.rqlited import contents, preparation
from runtime.node.rqlited import running as rqlited_live
from runtime.node.rqlited.http import RqliteError, RqliteHttp
from tests.node.rqlited.rqlited_world import INCARNATION, Run, World, without_proofs, world

pytestmark = pytest.mark.real


async def snapshot(w: World, run: Run) -> Path:
    """Take a snapshot, and return its directory."""
    assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
    (made,) = run.files.rqlite.glob("rsnapshots/*/meta.json")
    return made.parent


@pytest.mark.parametrize("half", ["", '{"Version":1,"ID":"2-'])
@pytest.mark.parametrize("which", ["first", "next"])
async def test_interrupted_snapshot_is_repaired_and_no_row_is_lost(
    tmp_path: Path, which: str, half: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.insert(1)
        if which == "next":
            await snapshot(w, run)
        (before,) = (meta.parent for meta in run.files.rqlite.glob("rsnapshots/*/meta.json"))
        kept = shutil.copytree(before, tmp_path / "before")
        await run.insert(2)
        made = await snapshot(w, run)
        kept.rename(before)  # it goes after the description of the next one was written
        await run.insert(3)
        await run.stop()
        whole = json.loads(made.joinpath("meta.json").read_bytes())
        made.joinpath("meta.json").write_text(half)

        with monkeypatch.context() as without:
            without.setattr(preparation, "repair", lambda _place: None)
            ended = await w.launch(w.spec("restart")).until_ended()
            assert (ended.cause, "failed to read meta" in ended.detail) == ("crashed", True)

        run = await w.start("restart")
        expected = [[1], [2], [3]]
        assert await run.rows() == expected
        repaired = json.loads(made.joinpath("meta.json").read_bytes())
        for key in ("Version", "ID", "Index", "Term", "Configuration", "ConfigurationIndex"):
            assert repaired[key] == whole[key]
        await run.insert(4)
        await snapshot(w, run)
        await run.stop()
        run = await w.start("restart")
        assert await run.rows() == [*expected, [4]]
        await run.stop()


def is_complete(run: Run) -> bool:
    """Return whether the snapshot of a stopped replica has all that its database file has."""
    newest = snapshot_files.newest_snapshot(run.files)
    assert newest is not None
    expected = contents.digest_of_file(run.files.database)
    try:
        return contents.digest_of_file(newest[0]) == expected
    except contents.Unreadable:
        return False


@pytest.mark.parametrize("marked", [True, False], ids=["the next one is told", "as rqlited is"])
async def test_P36_snapshot_after_a_failed_one_contains_all_rows(
    tmp_path: Path, marked: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The test also runs without the mark that forces a full snapshot. Rows are then lost, which
    shows that this version of rqlited has the hazard."""
    # The snapshot that lacks rows also fails its checkpoint, which other rules would notice.
    if not marked:
        without_proofs(monkeypatch)
        monkeypatch.setattr(rqlited_live, "is_unfinished", lambda _: False)
        monkeypatch.setattr(rqlited_live, "require_full_snapshot", lambda _place: None)
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.grow(100_000)
        await snapshot(w, run)
        await run.grow(100_000)
        reader = await w.hold_read_lock(run, 60)
        assert not (await w.supervisor.snapshot(INCARNATION, 10)).ok
        reader.kill()
        await reader.wait()
        await run.grow(100_000)
        await snapshot(w, run)
        await run.stop()
        assert is_complete(run) == marked


async def test_P36_failed_snapshot_ends_rqlited_if_a_full_snapshot_cannot_be_requested(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(_place: object) -> None:
        raise OSError(28, "No space left on device")

    async def refused(*_: object) -> None:
        raise RqliteError("the disk is full")

    monkeypatch.setattr(rqlited_live, "require_full_snapshot", full)
    async with world(tmp_path) as w:
        run = await w.start("bootstrap")
        await run.insert(1)
        monkeypatch.setattr(RqliteHttp, "snapshot", refused)
        assert not (await w.supervisor.snapshot(INCARNATION, 10)).ok
        ended = await run.until_ended()
        assert (ended.cause, "No space left" in ended.detail) == ("disk", True)
        again = await w.start("restart")
        assert await again.rows() == [[1]]


def test_snapshot_repair_ignores_a_directory_with_an_unknown_name(tmp_path: Path) -> None:
    files = Directories(tmp_path).replica("app_users", "aa-1-f00d")
    strange = files.rqlite / snapshot_files.SNAPSHOTS / "2-18-1700000000000-copy"
    strange.mkdir(parents=True)
    (strange / snapshot_files.META).write_text("{")
    snapshot_files.repair(files)
    assert strange.exists()
