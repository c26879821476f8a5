"""A real disk loses its power around a snapshot. These replicas have no history, so no repair can
hide a missing sync.

See ``specs/design/rqlite.md#power-cuts``.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from pathlib import Path

import pytest

from runtime.common.machine.directories import sync_directory
from runtime.common.pages import outer
from runtime.common.pages.layout import PAGE, STATE_ROOT
from runtime.common.pages.snapshot_files import SNAPSHOTS, newest_snapshot
from runtime.node.history.directory import History
from runtime.node.rqlited import running, verification
from runtime.node.rqlited.http import RqliteError, RqliteHttp
from tests.harness.disks import Disk, disk
from tests.node.rqlited.rqlited_world import INCARNATION, Run, World, world

pytestmark = [pytest.mark.real, pytest.mark.tools, pytest.mark.disks]

with_and_without = pytest.mark.parametrize("ablated", [False, True], ids=["with", "without"])
WRITE_AND_WAIT = 7
"""All three flags of sync_file_range(2)."""


async def with_a_new_row(w: World, own: Disk) -> Run:
    """Start a replica whose durable snapshot has the row 1, and whose log has the row 2. Their page
    is far from the beginning of the file, so the kernel writes it back separately."""
    run = await w.start()
    await run.grow(3_000_000)
    await run.insert(1)
    assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
    own.sync()
    await run.insert(2)
    return run


async def reboot(run: Run, own: Disk) -> None:
    run.kill()
    await run.until_ended()
    own.remount()


async def interrupt_snapshot(w: World, fault: Callable[[], None]) -> None:
    """Take a snapshot, and cause a fault in place of rqlited's response."""
    snapshot = RqliteHttp.snapshot

    async def interrupted(http: RqliteHttp, kept: int, within: float) -> None:
        await snapshot(http, kept, within)
        fault()
        raise RqliteError("connection reset by peer")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RqliteHttp, "snapshot", interrupted)
        assert not (await w.supervisor.snapshot(INCARNATION, 10)).ok


@with_and_without
async def test_snapshot_survives_a_power_cut(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ablated: bool
) -> None:
    """Without the sync, the disk has lost what the node has taken for durable. The mark `verified` then
    still keeps the replica from serving."""
    if ablated:
        monkeypatch.setattr(verification, "sync_file", lambda _: None)
    with disk(tmp_path / "disk") as own:
        async with world(own.path / "data") as w:
            run = await with_a_new_row(w, own)
            assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
            own.cut_power()
            await reboot(run, own)
            if ablated:
                assert (await w.launch(w.spec("restart")).until_ended()).cause == "data_damaged"
            else:
                assert await (await w.start("restart")).rows() == [[1], [2]]


@with_and_without
async def test_torn_snapshot_is_neither_started_nor_archived(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ablated: bool
) -> None:
    """The kernel has written back the new head, but not the new row. All checksums are right."""

    def write_back_the_head_and_cut() -> None:
        write_back = ctypes.CDLL(None).sync_file_range
        write_back.argtypes = [ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint]
        with newest_snapshot(run.files)[0].open("rb") as file:
            assert write_back(file.fileno(), 0, STATE_ROOT * PAGE, WRITE_AND_WAIT) == 0
        sync_directory(run.files.rqlite / SNAPSHOTS)  # The previous snapshot stays deleted.
        own.cut_power()

    if ablated:
        monkeypatch.setattr(verification, "may_be_torn", lambda _: False)
    with disk(tmp_path / "disk") as own:
        async with world(own.path / "data") as w:
            run = await with_a_new_row(w, own)
            await interrupt_snapshot(w, write_back_the_head_and_cut)
            await reboot(run, own)
            checkpoint = History(tmp_path / INCARNATION).checkpoint(run.files, 1)
            assert (checkpoint is not None) == ablated
            if ablated:
                assert await (await w.start("restart")).rows() == [[1]]
                return
            for _ in range(2):
                ended = await w.launch(w.spec("restart")).until_ended()
                assert ended.cause == "data_damaged"
                assert "not synced before a power cut" in ended.detail


async def test_snapshot_of_a_killed_rqlited_is_synced_after_its_exit(tmp_path: Path) -> None:
    with disk(tmp_path / "disk") as own:
        async with world(own.path / "data") as w:
            run = await with_a_new_row(w, own)
            await interrupt_snapshot(w, run.kill)
            await run.until_ended()
            own.cut_power()
            own.remount()
            assert await (await w.start("restart")).rows() == [[1], [2]]


@with_and_without
async def test_received_snapshot_is_durable_before_its_index_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ablated: bool
) -> None:
    """Without the sync, this is a cut right after the snapshot has arrived."""

    async def no_sync(_run: running.Run) -> None:
        pass

    if ablated:
        monkeypatch.setattr(running.Run, "sync_received", no_sync)
    with disk(tmp_path / "disk") as own:
        async with world(tmp_path / "leader") as first, world(own.path / "data") as second:
            leader = await first.start()
            await leader.grow(100_000)
            index = (await first.supervisor.snapshot(INCARNATION, 10)).applied_index
            member = {"node_id": "second", "sources": ("first",), "votes": False}
            run = await second.start("join", join=(leader.spec.raft_address,), **member)
            while (await second.supervisor.probe(INCARNATION)).applied_index < index:
                assert run.exit is None
            own.cut_power()
            await reboot(run, own)
            if ablated:
                ended = await second.launch(second.spec("restart", **member)).until_ended()
                assert ended.cause == "data_damaged"
            else:
                outer.verify(newest_snapshot(run.files)[0])
