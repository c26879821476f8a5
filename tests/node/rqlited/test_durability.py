"""A snapshot is trusted only if it is complete and synced, whichever step fails.

See ``specs/design/rqlite.md#damaged-replicas``.
"""

from __future__ import annotations

import errno
import json
import os
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.pages import log_check, outer, snapshot_files
from runtime.common.pages.log_check import LacksWrites
from runtime.node.rqlited import bootstrap, verification
from runtime.node.rqlited.preparation import StartSpec
from runtime.node.rqlited.running import Run
from runtime.node.rqlited.usage import Usage
from tests.common.pages.member import Member, member

__all__ = ["member"]

SPEC = StartSpec("shop_users", "s1-1-aa", 1, "node", 0, 0)


class Disk:
    """Takes the place of ``os.fsync``, and remembers what it has made durable below ``root``.
    Unlike :mod:`tests.sync_trace`, it needs no strace, and can be queried between two syncs.

    A test can replace ``before_sync``, which gets the path and may raise OSError."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._synced: dict[int, Any] = {}
        self.before_sync: Callable[[Path], object] = lambda _path: None
        for path in (root, *root.rglob("*")):
            self._remember(path)

    def fsync(self, descriptor: int) -> None:
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        self.before_sync(path)
        self._remember(path)

    def _remember(self, path: Path) -> None:
        is_file = path.is_file()
        contents = path.read_bytes() if is_file else {it: it.stat().st_ino for it in path.iterdir()}
        self._synced[path.stat().st_ino] = contents

    def has_name(self, path: Path) -> bool:
        names = self._synced.get(path.parent.stat().st_ino)
        return isinstance(names, dict) and names.get(path) == path.stat().st_ino

    def has(self, path: Path) -> bool:
        """Return whether a power cut would leave this name, and a file's present contents."""
        has_contents = path.is_dir() or self._synced.get(path.stat().st_ino) == path.read_bytes()
        return has_contents and self.has_name(path)

    def unsynced(self, directory: Path) -> list[Path]:
        return [path for path in directory.rglob("*") if not self.has(path)]


@pytest.fixture
def disk(member: Member, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Disk:
    """At each sync, the mark ``verified`` may name only a durable snapshot."""

    def check_mark(_path: Path) -> None:
        assert not verification.is_verified(member.files) or made.has(member.snapshot)

    made = Disk(tmp_path)
    made.before_sync = check_mark
    monkeypatch.setattr(os, "fsync", made.fsync)
    return made


def fail_once(disk: Disk, failing: Callable[[Path], bool]) -> None:
    """Linux reports a failed write to one sync only, and the next one succeeds without it."""

    def fail(path: Path) -> None:
        if failing(path):
            disk.before_sync = lambda _path: None
            raise OSError(errno.EIO, "Input/output error")

    disk.before_sync = fail


# The first start.


@pytest.mark.parametrize("is_empty", [True, False])
async def test_P12_bootstrap_writes_its_marker_only_when_the_rest_is_durable(
    member: Member, disk: Disk, tmp_path: Path, is_empty: bool
) -> None:
    """rqlited is started on any directory with a marker, and its vote counts."""
    directories = Directories(tmp_path / "data")
    spec = StartSpec("shop_orders", "s1-2-bb", 1, "node", 0, 0)
    files = directories.replica(spec.name, spec.incarnation)

    async def materialize(path: Path) -> None:
        shutil.copyfile(member.snapshot, path)

    def check_marker(_path: Path) -> None:
        assert not files.marker.exists() or disk.unsynced(files.path) in ([], [files.marker])

    disk.before_sync = check_marker
    await bootstrap.write(directories, spec, None if is_empty else materialize)
    assert disk.unsynced(directories.data_dir) == []
    assert verification.is_trusted(files)


async def test_repeated_bootstrap_syncs_the_marker_that_a_crash_has_left(
    member: Member, disk: Disk, tmp_path: Path
) -> None:
    directories = Directories(tmp_path / "data")
    directories.create(SPEC.name, SPEC.incarnation, SPEC.node_id)
    await bootstrap.write(directories, SPEC, None)
    assert disk.unsynced(member.files.path) == []
    assert snapshot_files.snapshot_index(member.files) == member.applied


# Snapshots of a running member.


class Rqlited:
    """A stand-in for the HTTP client. A test can replace ``take_snapshot``."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self.usage = Usage()
        self.last_store = None
        self.take_snapshot: Callable[[], object] = member.take_snapshot

    async def store(self, _within: float) -> object:
        return SimpleNamespace(fsm_index=self._member.applied, leads=False, voters=())

    async def snapshot(self, _kept: int, _within: float) -> None:
        self.take_snapshot()


@pytest.fixture
async def run(member: Member, disk: Disk) -> AsyncIterator[Run]:
    """The member has a trusted snapshot, and one write after it."""
    await verification.verify(member.files)
    made = Run(SPEC, Rqlited(member), member.files, largest_incremental=1 << 30)
    made.guard.pid = os.getpid()
    with closing(made.guard):
        made.guard.check()
        member.insert(1)
        yield made


async def test_snapshot_is_marked_as_unsynced_until_it_is_durable(
    member: Member, disk: Disk, run: Run
) -> None:
    """rqlited changes the file in place, and a power cut leaves pages with valid checksums."""

    def take_snapshot() -> None:
        assert disk.has_name(member.files.unsynced)
        assert disk.has(member.files.anchor)
        member.take_snapshot()
        assert verification.may_be_torn(member.files)

    run.http.take_snapshot = take_snapshot
    assert (await run.snapshot(1e6)).ok
    assert disk.has(member.snapshot)
    assert disk.has(member.files.verified)
    assert verification.is_trusted(member.files)


@pytest.mark.parametrize("failing", ["file", "directory"])
async def test_snapshot_stays_torn_after_one_failed_sync(
    member: Member, disk: Disk, run: Run, failing: str
) -> None:
    """The node syncs again when rqlited has exited, and that sync proves nothing."""
    folder = member.snapshot.parent
    fail_once(disk, lambda path: path == (member.snapshot if failing == "file" else folder))
    assert not (await run.snapshot(1e6)).ok
    assert run.killed
    with pytest.raises(verification.SyncFailed):
        await run.sync_snapshot()
    with pytest.raises(LacksWrites):
        await verification.repair(member.files, None, None)


async def test_no_snapshot_is_taken_of_a_file_that_has_missed_an_entry(
    member: Member, run: Run
) -> None:
    """The snapshot would let Raft discard the only good copy of that write."""
    previous = member.snapshot
    member.miss(2)
    assert not (await run.snapshot(1e6)).ok
    assert run.killed
    assert member.snapshot == previous


@pytest.mark.parametrize("fault", ["missed entry", "failed checkpoint"])
async def test_snapshot_that_lacks_a_write_is_not_marked_as_verified(
    member: Member, run: Run, fault: str
) -> None:
    """rqlited reports success in both cases."""

    def take_snapshot() -> None:
        if fault == "missed entry":
            member.miss(2)
        member.take_snapshot()
        if fault == "failed checkpoint":
            member.snapshot.with_suffix(".db-wal").write_bytes(b"frames")

    run.http.take_snapshot = take_snapshot
    assert not (await run.snapshot(1e6)).ok
    assert run.killed
    with pytest.raises(LacksWrites):
        await verification.verify(member.files)
    assert not verification.is_verified(member.files)


async def test_P36_failed_snapshot_makes_the_next_one_full(member: Member, run: Run) -> None:
    """The WAL is in the database file by then, so an incremental snapshot would lack its rows."""

    def fail_after_checkpoint() -> None:
        member.file.checkpoint()
        raise OSError(errno.ENOSPC, "No space left on device")

    run.http.take_snapshot = fail_after_checkpoint
    assert not (await run.snapshot(1e6)).ok
    assert member.snapshot.with_name(snapshot_files.FULL_NEEDED).exists()


async def test_member_that_is_only_behind_its_log_is_not_killed(member: Member, run: Run) -> None:
    member.receive(2)
    assert (await run.snapshot(1e6)).ok
    assert not run.killed


async def test_snapshot_that_another_program_has_written_is_not_continued(
    member: Member, run: Run
) -> None:
    """An incremental snapshot would keep that write."""
    member.snapshot.write_bytes(member.snapshot.read_bytes())
    os.utime(member.files.verified, ns=(0, 0))  # Two writes can get the same modification time.
    run.http.take_snapshot = lambda: None
    await run.snapshot(1e6)
    assert member.snapshot.with_name(snapshot_files.FULL_NEEDED).exists()


async def test_snapshot_is_not_trusted_if_another_program_has_checkpointed_meanwhile(
    member: Member, run: Run
) -> None:
    """Those pages are neither in this snapshot, nor in the WAL from which the next one is made."""

    def take_snapshot() -> None:
        member.take_snapshot()
        member.insert(2)
        member.file.checkpoint()

    run.http.take_snapshot = take_snapshot
    assert not (await run.snapshot(1e6)).ok
    assert run.killed
    await run.sync_snapshot()  # The node does this when rqlited has exited.
    assert verification.may_be_torn(member.files)


def receive_snapshot(member: Member) -> None:
    """Leave the files as a leader's snapshot does on a member that has just joined."""
    member.take_snapshot()
    new_log = shutil.copyfile(member.files.raft_log, member.files.temporary / "log")
    new_log.replace(member.files.raft_log)
    verification.mark(member.files)


async def test_probe_reports_a_received_snapshot_only_once_it_is_durable(
    member: Member, disk: Disk, run: Run
) -> None:
    """The engine then removes the member that this one replaces."""
    run.guard.close()
    receive_snapshot(member)
    assert (await run.probe(strong=False, within=1e6)).ok
    assert disk.has(member.snapshot)
    assert disk.has_name(member.files.raft_log)


async def test_received_snapshot_that_cannot_be_synced_is_durably_marked_as_torn(
    member: Member, disk: Disk, run: Run
) -> None:
    """Its pages would still pass a verification for as long as they are in the page cache."""
    run.guard.close()
    receive_snapshot(member)
    fail_once(disk, lambda path: path == member.snapshot)
    assert not (await run.probe(strong=False, within=1e6)).ok
    assert disk.has_name(member.files.unsynced)
    assert verification.may_be_torn(member.files)


# Repairs before a start.


def assert_usable(member: Member) -> None:
    """Raft sends a follower as many bytes of the snapshot as its metadata says."""
    meta = json.loads((member.snapshot.with_suffix("") / snapshot_files.META).read_bytes())
    assert meta["Size"] == member.snapshot.stat().st_size
    assert verification.is_trusted(member.files)


async def test_interrupted_checkpoint_of_a_snapshot_is_completed_after_its_rename_is_durable(
    member: Member, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a power cut, the previous snapshot's name would otherwise have later pages."""
    previous = member.snapshot
    pages = previous.read_bytes()
    member.insert(1)
    frames = member.files.wal.read_bytes()
    member.take_snapshot()
    member.snapshot.unlink()
    previous.write_bytes(pages)
    previous.with_suffix("").mkdir()
    (previous.with_suffix("") / snapshot_files.META).write_text("{}")
    member.snapshot.with_suffix(".db-wal").write_bytes(frames)

    def checkpoint(path: Path, real: Callable[[Path], None] = outer.checkpoint) -> None:
        assert disk.has_name(path)
        if failures:
            raise failures.pop()
        real(path)

    # SQLite makes its own system calls. A full disk must not make the snapshot count as damaged.
    failures = [OSError(errno.ENOSPC, "No space left on device")]
    monkeypatch.setattr(outer, "checkpoint", checkpoint)
    with pytest.raises(OSError, match="No space"):
        await verification.repair(member.files, None, None)
    await verification.repair(member.files, None, None)
    assert log_check.row_of(member.snapshot) == log_check.row_of(*member.file.paths)
    assert_usable(member)


def test_first_snapshot_without_metadata_is_durably_set_aside(member: Member, disk: Disk) -> None:
    """If it came back after a power cut, beside a later one, rqlited could not start."""
    folder = member.snapshot.parent
    (member.snapshot.with_suffix("") / snapshot_files.META).write_bytes(b"")
    synced: list[list[Path]] = []
    disk.before_sync = lambda path: path == folder and synced.append([*path.iterdir()])
    assert snapshot_files.repair(member.files)
    assert synced == [[]]


async def test_replacement_of_a_torn_snapshot_deletes_its_wal(member: Member) -> None:
    """rqlited would apply those frames to the copy from history."""
    intact = member.snapshot.read_bytes()
    member.snapshot.with_suffix(".db-wal").write_bytes(b"frames")
    member.files.unsynced.touch()

    async def from_history(_index: int, path: Path) -> None:
        path.write_bytes(intact)  # noqa: ASYNC240 (nothing else runs)

    await verification.repair(member.files, from_history, None)
    assert_usable(member)


@pytest.mark.parametrize("number", [errno.EIO, errno.EMFILE])
@pytest.mark.parametrize("history_is_intact", [True, False])
async def test_unreadable_snapshot_is_replaced_only_if_the_disk_has_failed_and_history_is_intact(
    member: Member, disk: Disk, number: int, history_is_intact: bool
) -> None:
    """Any other error may pass, and must not make the replica count as damaged."""
    intact = member.snapshot.read_bytes()
    inode = member.snapshot.stat().st_ino

    async def fail_to_read(_files: ReplicaFiles) -> None:
        raise OSError(number, "the read has failed")

    async def from_history(_index: int, path: Path) -> None:
        copy = intact if history_is_intact else intact.replace(b"TABLE t (n)", b"TABLE t (x)")
        path.write_bytes(copy)  # noqa: ASYNC240 (nothing else runs)

    if number == errno.EIO and history_is_intact:
        await verification.repair(member.files, from_history, fail_to_read)
        assert disk.has(member.snapshot)
        assert_usable(member)
    else:
        with pytest.raises(OSError, match="the read has failed") as raised:
            await verification.repair(member.files, from_history, fail_to_read)
        assert raised.value.errno == number
        assert member.snapshot.stat().st_ino == inode
