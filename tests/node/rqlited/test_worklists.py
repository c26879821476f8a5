"""The monitors leave a paused rqlited alone, and return to it when there is a reason.

See ``specs/design/hibernation.md#pausing``.
"""

from __future__ import annotations

import sys
from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from runtime.common.machine.quota import Quota
from runtime.common.machine.reserve import DiskReserve
from runtime.node.rqlited import verification
from runtime.node.rqlited.monitors.bounds import BoundsMonitor
from runtime.node.rqlited.monitors.damage import DamageMonitor
from runtime.node.rqlited.monitors.deleted import DeletedFilesMonitor
from runtime.node.rqlited.monitors.logs import LogMonitor
from runtime.node.rqlited.monitors.replication import ReplicationMonitor
from runtime.node.rqlited.monitors.sizes import SizeMonitor
from runtime.node.rqlited.monitors.stall import StallMonitor
from tests import other_programs
from tests.node.rqlited.rqlited_world import INCARNATION, NAME, World, world

pytestmark = pytest.mark.real


class Monitors:
    """All monitors that visit runs."""

    def __init__(self, w: World) -> None:
        supervisor = w.supervisor
        record = SimpleNamespace(creation=SimpleNamespace(app="app"))
        replicas: Any = {INCARNATION: SimpleNamespace(internal=NAME, record=record)}
        unlimited = Quota(lambda _: 0)
        self.sizes = SizeMonitor(supervisor, w.directories, replicas, unlimited, unlimited, print)
        self._bounds = BoundsMonitor(supervisor, DiskReserve(w.data, 0), 1 << 40, print)
        kinds = DamageMonitor, DeletedFilesMonitor, LogMonitor, ReplicationMonitor, StallMonitor
        self._others = [kind(supervisor) for kind in kinds]

    async def check(self) -> None:
        self._bounds.check()
        for monitor in (self.sizes, *self._others):
            await monitor.check()

    async def calls_about_runs(self) -> Counter[str]:
        """Make one round, and count the calls of the methods of a run, of its files and of its
        guard. A monitor can do nothing with a replica without them."""
        calls = Counter[str]()

        def count(frame: Any, event: str, _argument: object) -> None:
            name = frame.f_code.co_qualname
            if event == "call" and name.startswith(("Run.", "ReplicaFiles.", "FileGuard.")):
                calls[name] += 1

        sys.setprofile(count)
        try:
            await self.check()
        finally:
            sys.setprofile(None)
        return calls


async def test_monitors_visit_a_paused_replica_only_after_a_use_or_another_program(
    tmp_path: Path,
) -> None:
    async with world(tmp_path) as w:
        run, monitors = await w.start(), Monitors(w)
        await run.insert(1)
        await w.pause(monitors.check)
        assert not await monitors.calls_about_runs()

        (running,) = w.supervisor.running()
        before = monitors.sizes.total
        with running.usage.request(changes=True):
            await run.grow(100_000)
        await w.pause(monitors.check)
        assert monitors.sizes.total > before
        assert not await monitors.calls_about_runs()

        # A program that stays connected could take the write lock at any time, without an event.
        program = "db = connect(); db.execute('SELECT * FROM state').fetchall()"
        async with other_programs.running(program, run.files.database):
            for _ in range(5):
                assert (await monitors.calls_about_runs())["FileGuard.check"]
            assert w.supervisor.recently_touched() == [INCARNATION]
        assert running.is_serving


async def test_suspect_snapshot_of_a_paused_replica_is_verified(tmp_path: Path) -> None:
    async with world(tmp_path) as w:
        run, monitor = await w.start(), DamageMonitor(w.supervisor)
        await w.pause(monitor.verify_snapshots)
        verification.mark(run.files)
        await monitor.verify_snapshots()
        assert not run.files.suspect.exists()


@pytest.mark.parametrize("levels", [1, 2, 3], ids=["rqlite", "replica", "name"])
async def test_paused_replica_whose_directory_is_moved_away_is_ended(
    tmp_path: Path, levels: int
) -> None:
    async with world(tmp_path) as w:
        run, monitor = await w.start(sources=("Z1", "Z2")), DeletedFilesMonitor(w.supervisor)
        await w.pause(monitor.check)
        await trio.Path(run.files.database.parents[levels - 1]).rename(tmp_path / "away")
        for _ in range(2):
            await monitor.check()
        assert (await run.until_ended()).cause == "data_missing"
