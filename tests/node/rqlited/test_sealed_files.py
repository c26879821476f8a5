"""The runtime tracks whether the file of a hibernating replica is still the one that was sealed."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from unittest.mock import patch

import pytest

from protocol.wire.records import Seal
from runtime.common.channel.frames import SealedReplica
from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.machine.file_stat import FileStat, is_sealed
from runtime.node.rqlited.sealed_files import LARGE, SealedFiles, store

COPY = SealedReplica("app", "name", "inc", 3)
NO_COPY = SealedReplica("app", "name")
SEAL = Seal(2, 7)
ROOM = 1 << 40


def at_rest(tmp_path: Path) -> ReplicaFiles:
    place = Directories(tmp_path).replica("app_name", "inc")
    place.database.parent.mkdir(parents=True)
    place.database.write_bytes(b"database")
    return place


def stopped(place: ReplicaFiles) -> SealedFiles:
    """A process that has seen a clean stop, and has stored its seal."""
    resting = SealedFiles()
    resting.begins(place, lambda: ROOM)
    kept = resting.keep(place, SEAL)
    assert kept is not None
    store(place, kept)
    return resting


def test_P34_sealed_file_is_described_as_it_was_when_rqlited_stopped(tmp_path: Path) -> None:
    place = at_rest(tmp_path)
    resting = stopped(place)
    stamp = FileStat.of(str(place.database))
    place.database.write_bytes(b"somebody else's")
    copy = resting.describe(COPY, place, SEAL)
    assert (copy.open, copy.revision, copy.path) == (True, 3, str(place.database))
    assert FileStat(*copy.stat) == stamp != FileStat.of(str(place.database))


def test_run_that_left_no_database_file_has_no_sealed_file(tmp_path: Path) -> None:
    place, resting = at_rest(tmp_path), SealedFiles()
    place.database.unlink()
    resting.begins(place, lambda: ROOM)
    assert resting.keep(place, SEAL) is None
    assert resting.describe(COPY, place, SEAL) == NO_COPY


def test_restarted_node_recognizes_a_sealed_file_only_for_the_same_seal(tmp_path: Path) -> None:
    place = at_rest(tmp_path)
    stamp = stopped(place).describe(COPY, place, SEAL).stat
    copy = SealedFiles().describe(COPY, place, SEAL)
    assert (copy.open, copy.stat) == (True, stamp)
    for other in (Seal(SEAL.epoch + 1, SEAL.applied), Seal(SEAL.epoch, SEAL.applied + 1)):
        assert SealedFiles().describe(COPY, place, other) == NO_COPY


def restore(place: ReplicaFiles) -> None:
    shutil.copy2(place.database, place.path / "backup")
    place.path.joinpath("backup").replace(place.database)


CHANGES: dict[str, Callable[[ReplicaFiles], object]] = {
    "overwritten": lambda place: place.database.write_bytes(b"another one"),
    "restored with its size and time": restore,
    "deleted by a start": lambda place: place.database.unlink(),
    "written through a log": lambda place: place.wal.write_bytes(b"frames"),
    "seal lost": lambda place: place.seal.unlink(),
    "seal torn": lambda place: place.seal.write_bytes(place.seal.read_bytes()[:20]),
    "seal of another shape": lambda place: place.seal.write_text("[]"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_sealed_file_is_not_read_after_a_change_while_the_node_was_down(
    tmp_path: Path, change: str
) -> None:
    place = at_rest(tmp_path)
    stopped(place)
    CHANGES[change](place)
    assert SealedFiles().describe(COPY, place, SEAL) == NO_COPY


@pytest.mark.parametrize("change", CHANGES)
def test_only_a_write_to_the_sealed_file_is_blamed_on_another_program(
    tmp_path: Path, change: str
) -> None:
    place = at_rest(tmp_path)
    resting = stopped(place)
    place.database.chmod(0o400)
    place.database.chmod(0o600)
    assert not resting.was_written(place)
    CHANGES[change](place)
    assert resting.was_written(place) == (change in ("overwritten", "written through a log"))


def test_no_seal_is_stored_for_a_file_that_could_not_be_synced(tmp_path: Path) -> None:
    place = at_rest(tmp_path)
    with patch("os.fsync", side_effect=OSError("disk")), pytest.raises(OSError, match="disk"):
        stopped(place)
    assert SealedFiles().describe(COPY, place, SEAL) == NO_COPY


def large(tmp_path: Path) -> tuple[ReplicaFiles, Path]:
    """A large database that an earlier process has compared and sealed, and its snapshot."""
    place, resting = at_rest(tmp_path), SealedFiles()
    os.truncate(place.database, LARGE)
    meta = place.rqlite / "rsnapshots" / "2-7-1" / "meta.json"
    meta.parent.mkdir(parents=True)
    meta.touch()
    snapshot = meta.parent.with_suffix(".db")
    snapshot.write_bytes(b"snapshot")
    resting.begins(place, lambda: ROOM)
    kept = resting.keep(place, SEAL)
    assert kept is not None
    store(place, kept)
    return place, snapshot


def test_sealed_file_that_was_rewritten_with_its_old_time_is_not_read_during_a_wake(
    tmp_path: Path,
) -> None:
    """Only its ctime shows that, and the link for the wake changes the ctime too."""
    place, _ = large(tmp_path)
    resting = SealedFiles()
    assert resting.describe(COPY, place, SEAL).open
    before = place.database.stat()
    with place.database.open("r+b") as file:
        file.write(b"yesterday")
    while place.database.stat().st_ctime_ns == before.st_ctime_ns:
        os.utime(place.database)
    os.utime(place.database, ns=(before.st_atime_ns, before.st_mtime_ns))
    resting.begins(place, lambda: ROOM)
    assert not is_sealed((copy := resting.describe(COPY, place, SEAL)).path, copy.stat)


def test_sealed_file_stays_readable_while_a_waking_rqlited_restores_its_snapshot(
    tmp_path: Path,
) -> None:
    (place, _), resting = large(tmp_path), SealedFiles()
    resting.begins(place, lambda: ROOM)
    copy = resting.describe(COPY, place, SEAL)
    assert resting.restoring(place, SEAL)
    assert not resting.restoring(place, Seal(SEAL.epoch - 1, SEAL.applied))
    place.database.unlink()
    place.database.write_bytes(bytes(4096))
    assert resting.restoring(place, SEAL)
    assert is_sealed(copy.path, copy.stat)
    assert Path(copy.path).read_bytes().startswith(b"database")
    os.truncate(place.database, LARGE)
    assert not resting.restoring(place, SEAL)
    assert resting.release(place)
    assert resting.describe(COPY, place, SEAL) == NO_COPY


def test_sealed_file_is_not_retained_during_a_wake_if_the_disk_is_short(tmp_path: Path) -> None:
    (place, _), resting = large(tmp_path), SealedFiles()
    resting.begins(place, lambda: LARGE)
    assert resting.describe(COPY, place, SEAL) == NO_COPY
    assert not place.retained.exists()


def test_replica_without_a_snapshot_does_not_count_as_restoring(tmp_path: Path) -> None:
    (place, snapshot), resting = large(tmp_path), SealedFiles()
    snapshot.unlink()
    resting.begins(place, lambda: ROOM)
    assert not resting.restoring(place, SEAL)
