"""The scrub reads every page of each hibernating replica, slowly, and however often its node
restarts. ``tests/cluster/test_damaged_pages.py`` shows the repair that follows."""

from __future__ import annotations

import json
import os
import shutil
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from protocol.wire.records import Seal
from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.pages.snapshot_files import META, SNAPSHOTS
from runtime.node.rqlited import sealed_files, verification
from runtime.node.rqlited.monitors import scrub
from runtime.node.rqlited.outcomes import OriginMissing
from runtime.node.rqlited.supervisor import Supervisor
from tests.common.pages.replica import stored
from tests.node.rqlited.rqlited_world import SECRET, binary

STEPS = 4
"""How many steps the scrub of each replica takes."""


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scrub, "STEP_PAGES", 2)
    monkeypatch.setattr(scrub, "STEP_PAUSE_S", 0)


class Machine:
    """A data directory with hibernating replicas. ``woken`` has the names that a scrub has woken."""

    def __init__(self, data: Path) -> None:
        self.directories = Directories(data)
        self.replicas: dict[str, Any] = {}
        self.woken: list[str] = []

    def add(self, name: str, *, damaged: str = "", days_old: float = 2) -> ReplicaFiles:
        """Add a replica. ``damaged`` names the file whose last page is wrong, if any."""
        files = self.directories.replica("app_users", name)
        folder = files.rqlite / SNAPSHOTS / "1-2-3"
        folder.mkdir(parents=True)
        (folder / META).touch()
        stored(
            files.database,
            "CREATE TABLE t AS SELECT zeroblob(18000)",
            "CREATE TABLE u AS SELECT 'right' || ' value' AS v",
        )
        snapshot = shutil.copy(files.database, folder.with_suffix(".db"))
        verification.mark_verified(files, verification.sync(files))
        if damaged:
            path = {"snapshot": snapshot, "sealed": files.database}[damaged]
            path.write_bytes(path.read_bytes().replace(b"right value", b"wrong value"))
        kept = sealed_files.SealedFiles().keep(files, Seal(1, 2))
        assert kept is not None
        sealed_files.store(files, kept)
        files.marker.write_text(json.dumps({"format": 1, "incarnation": name, "generation": 1}))
        os.utime(files.marker, (0, time.time() - days_old * 86400))
        generation = SimpleNamespace(number=1)
        self.replicas[name] = SimpleNamespace(
            internal=files.name,
            state="hibernating",
            membership=SimpleNamespace(lost=""),
            record=SimpleNamespace(incarnation=name, phase="hibernating", generation=generation),
        )
        return files

    async def scrub(self) -> None:
        """Scrub as a new process of the node does."""

        async def wake(record: Any) -> None:
            self.woken.append(record.incarnation)

        supervisor = Supervisor(
            binary(), self.directories, heartbeat_timeout=1, confine=False, secret=lambda: SECRET
        )
        await scrub.ScrubMonitor(supervisor, self.directories, self.replicas, wake).check()


@pytest.mark.parametrize("file", ["snapshot", "sealed"])
async def test_damage_marks_and_wakes_its_replica_once_in_a_period(
    tmp_path: Path, file: str
) -> None:
    machine = Machine(tmp_path)
    damaged = machine.add("damaged", damaged=file)
    intact = machine.add("intact")
    machine.add("new", damaged=file, days_old=0.5)
    machine.add("from-the-future", damaged=file, days_old=-400)
    await machine.scrub()
    await machine.scrub()
    assert machine.woken == ["damaged", "from-the-future"]
    assert damaged.suspect.exists()
    assert not intact.suspect.exists()


async def test_snapshot_that_the_disk_cannot_read_is_replaced_from_history(tmp_path: Path) -> None:
    machine = Machine(tmp_path)
    files = machine.add("unreadable")
    files.temporary.mkdir()
    snapshot = files.rqlite / SNAPSHOTS / "1-2-3.db"
    snapshot.unlink()
    snapshot.symlink_to("/proc/self/mem")  # A read at its beginning fails with EIO.
    await machine.scrub()
    assert machine.woken == ["unreadable"]

    async def missing(_index: int, _path: Path) -> None:
        raise OriginMissing("no member has it")

    async def from_history(_index: int, path: Path) -> None:
        shutil.copy(files.database, path)

    with pytest.raises(OSError, match="Input/output error"):
        await verification.repair(files, missing, None)
    await verification.repair(files, from_history, None)
    assert snapshot.read_bytes() == files.database.read_bytes()
    assert not files.suspect.exists()


async def test_database_file_that_a_crash_has_left_incomplete_is_no_damage(tmp_path: Path) -> None:
    machine = Machine(tmp_path)
    files = machine.add("crashed")
    os.truncate(files.database, 5000)
    await machine.scrub()
    assert files.scrubbed.exists()
    assert not machine.woken


async def test_replica_that_was_awake_is_scrubbed_once_it_hibernates(tmp_path: Path) -> None:
    machine = Machine(tmp_path)
    machine.add("busy", damaged="snapshot")
    for state, woken in (("active", []), ("hibernating", ["busy"])):
        machine.replicas["busy"].state = state
        await machine.scrub()
        assert machine.woken == woken


async def test_node_that_restarts_after_every_step_still_scrubs_all_replicas(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Restart(Exception):
        pass

    async def pause(_seconds: float) -> None:
        raise Restart

    machine = Machine(tmp_path)
    machine.add("first", days_old=4)
    machine.add("second", damaged="snapshot", days_old=3)
    machine.add("third", damaged="sealed")
    monkeypatch.setattr(trio, "sleep", pause)
    for _ in range(3 * STEPS):
        with pytest.raises(Restart):
            await machine.scrub()
    await machine.scrub()  # Nothing is due any more, so this takes no step.
    assert sorted(machine.woken) == ["second", "third"]
