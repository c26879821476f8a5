"""When the disk is nearly full, a node stops its members of replicated databases, before a
batch can fail on those replicas alone. A limit of memory likewise ends the process (P37)."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from attrs import evolve

from runtime.common.machine.reserve import DiskReserve
from runtime.node.rqlited.monitors.bounds import BoundsMonitor
from tests.node.rqlited.rqlited_world import INCARNATION, world

pytestmark = pytest.mark.real


class Disk(DiskReserve):
    """A disk whose free space a test decides."""

    left: int = 1 << 30

    def free(self) -> int:
        return Disk.left


RESERVE = 100 << 20


async def test_P37_member_is_stopped_before_the_disk_is_full_and_restarts_when_there_is_space(
    tmp_path: Path,
) -> None:
    Disk.left = 1 << 30
    disk, advice = Disk(tmp_path, RESERVE), list[str]()
    async with world(tmp_path, reserve=disk) as w:
        monitor = BoundsMonitor(w.supervisor, disk, 1 << 40, advice.append)
        run = await w.start("bootstrap", sources=("QmOther",))
        await run.insert(1)
        monitor.check()
        assert advice == []
        Disk.left = RESERVE - 1
        monitor.check()
        monitor.check()
        assert ["make room" in text for text in advice] == [True]
        await run.insert(2)  # the others' writes are still applied
        Disk.left = RESERVE // 2 - 1
        monitor.check()
        ended = await run.until_ended()
        assert (ended.cause, "node.disk_reserve" in ended.detail) == ("disk", True)
        refused = w.launch(evolve(run.spec, mode="restart", run=9))
        assert (await refused.until_ended()).cause == "disk"
        Disk.left = RESERVE
        monitor.check()
        assert advice[1:] == [""]
        again = w.launch(evolve(run.spec, mode="restart", run=10))
        await again.until_ready()
        assert await again.rows() == [[1], [2]]


async def test_only_the_rqlited_that_fills_the_disk_is_stopped_and_its_space_is_freed(
    tmp_path: Path,
) -> None:
    Disk.left = 1 << 30
    disk, advice = Disk(tmp_path, 2 << 20), list[str]()
    async with world(tmp_path, reserve=disk) as w:
        monitor = BoundsMonitor(w.supervisor, disk, 1 << 40, advice.append)
        calm = await w.start("bootstrap", sources=("QmOther",), incarnation="s1-2-abcd")
        run = await w.start("bootstrap", sources=("QmOther",))
        await run.insert(1)
        assert (await w.supervisor.snapshot(INCARNATION, 10)).ok
        await run.insert(2)
        await run.grow(disk.wanted // 2)
        Disk.left = disk.wanted - 1
        monitor.check()
        Disk.left = 1 << 30
        ended = await run.until_ended()
        assert (ended.cause, "its write-ahead log took" in ended.detail) == ("disk", True)
        assert (calm.exit, advice) == (None, []), "the others go on, and take writes"
        assert not run.files.wal.exists()
        Disk.left = 1 << 30
        again = w.launch(evolve(run.spec, mode="restart", run=10))
        await again.until_ready()
        assert await again.rows() == [[1], [2]]


async def test_P37_rqlited_that_exceeds_its_memory_limit_is_ended_and_loses_no_write(
    tmp_path: Path,
) -> None:
    """If the limit also held while the log is replayed, the database could never start again."""
    async with world(tmp_path) as w:
        monitor = BoundsMonitor(w.supervisor, DiskReserve(tmp_path, 0), 1 << 20, print)
        run = await w.start("bootstrap")
        monitor.check()  # The limit is now relative to what the process has when it is ready.
        await run.grow(10 << 20)
        await run.insert(1)
        monitor.check()
        ended = await run.until_ended()
        assert (ended.cause, "rqlite.max_memory is 1 MiB" in ended.detail) == ("crashed", True)
        again = w.launch(w.spec("restart"))
        while again.ready is None:
            assert again.exit is None
            monitor.check()
            await trio.sleep(0.01)
        assert await again.rows() == [[1]]


async def test_P37_no_snapshot_is_taken_while_the_disk_is_full(
    tmp_path: Path,
) -> None:
    """A statement may have failed on this replica alone. The disk monitor checks only a few times a
    second, and the snapshot of a hibernation may come between two checks."""
    Disk.left = 1 << 30
    async with world(tmp_path, reserve=Disk(tmp_path, RESERVE)) as w:
        run = await w.start("bootstrap", sources=("QmOther",))
        Disk.left = 0
        assert not (await w.supervisor.snapshot(INCARNATION, 10)).ok
        assert (await run.until_ended()).cause == "disk"


async def test_P37_database_with_one_replica_stays_readable_on_a_full_disk(tmp_path: Path) -> None:
    Disk.left = 1 << 30
    disk = Disk(tmp_path, RESERVE)
    async with world(tmp_path, reserve=disk) as w:
        run = await w.start("bootstrap")
        await run.insert(1)
        Disk.left = 0
        BoundsMonitor(w.supervisor, disk, 1 << 40, lambda _short: None).check()
        assert await run.rows() == [[1]]
        await run.stop()
        assert await (await w.start("restart")).rows() == [[1]]


async def test_reported_spare_space_excludes_what_the_next_snapshot_needs(tmp_path: Path) -> None:
    Disk.left = RESERVE + (1 << 20)
    disk, reports = Disk(tmp_path, RESERVE), list[int]()
    async with world(tmp_path, reserve=disk) as w:
        monitor = BoundsMonitor(
            w.supervisor,
            disk,
            1 << 40,
            print,
            lambda _, spare, _stored, _exhausted: reports.append(spare),
        )
        monitor.check()
        monitor.check()
        run = await w.start("bootstrap", sources=("QmOther",))
        for n in range(10):
            await run.insert(n)
        monitor.check()
        assert reports == [1 << 20, (1 << 20) - 2 * run.files.wal_bytes]
