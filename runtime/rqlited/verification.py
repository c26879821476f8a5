"""Verifies a suspect snapshot, and replaces a damaged one from history.

rqlited builds its database file from its snapshot at each start, and a leader sends that snapshot
to other members. It checks no page in either case. So a snapshot is marked as suspect when damage
is found anywhere in its replica, and when it is sent or received. The mark is a file, and outlives
the processes of both rqlited and the node.

    marked → verified → intact:  the mark is removed
                      → damaged: rqlited is killed → history supplies the same position → it starts

The member keeps its Raft log and its vote, so a repair needs no leader and can lose no write.

See ``specs/design/rqlite.md#damaged-replicas``.
"""

from __future__ import annotations

import errno
import json
import shutil
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from pathlib import Path

import structlog

from runtime.machine import threads
from runtime.machine.directories import ReplicaFiles, sync_directory, write_atomic
from runtime.pages import outer
from runtime.rqlited import boltdb, log_check
from runtime.rqlited.bootstrap import OriginMissing
from runtime.rqlited.snapshot_files import META, is_unfinished, newest_snapshot, snapshot_index

FromHistory = Callable[[int, Path], Awaitable[None]]
"""Durably writes the database as of this Raft index to this path. Raises :class:`OriginMissing` and
OSError."""
Replay = Callable[[Path, Iterable[bytes]], None]
"""Applies these commands to the file, which is alone in its directory. It passes over a batch that
SQLite rejects, as rqlited does, but raises OSError for any failure of the machine."""

log = structlog.stdlib.get_logger("rqlited")


def mark(files: ReplicaFiles) -> None:
    """Have the replica's snapshot verified: within a second if rqlited runs, and otherwise before
    its next start."""
    # If the disk takes no file, the damage is found again when the page is next read.
    with suppress(OSError):
        files.suspect.touch()


async def verify(files: ReplicaFiles) -> None:
    """Verify a marked snapshot, and remove the mark if it is intact. rqlited must not take a
    snapshot meanwhile. Raises :class:`outer.Damaged` and OSError."""
    if not files.suspect.exists() or (snapshot := newest_snapshot(files)) is None:
        return
    file, _ = snapshot
    if is_unfinished(files):
        raise outer.Damaged("it was cut off while it was made, and cannot be verified")
    await threads.run(outer.verify, file, abandon_on_cancel=True)
    await threads.run(log_check.verify_snapshot, files, abandon_on_cancel=True)
    # A snapshot that the leader has sent meanwhile needs the mark for itself.
    if newest_snapshot(files) == snapshot:
        files.suspect.unlink(missing_ok=True)


async def repair(files: ReplicaFiles, from_history: FromHistory | None) -> None:
    """Verify the marked snapshot of a stopped replica, and replace it if it is damaged or the disk
    cannot read it. Raises OSError, and :class:`outer.Damaged` if it stays damaged."""
    try:
        await verify(files)
    except (outer.Damaged, OSError) as damage:
        if from_history is None or (isinstance(damage, OSError) and damage.errno != errno.EIO):
            raise
        intact = files.temporary / "snapshot.sqlite"
        try:
            await from_history(snapshot_index(files), intact)
            await threads.run(outer.verify, intact, abandon_on_cancel=True)
        except (OriginMissing, outer.Damaged) as error:
            intact.unlink(missing_ok=True)
            if isinstance(damage, OSError):
                # The read may work next time, so the replica must not be given up as damaged.
                raise damage from None
            raise outer.Damaged(f"{damage}, and history has no intact copy: {error}") from None
        await threads.run(_replace, files, intact)
        log.warning("snapshot replaced", database=files.name, because=str(damage))


def _replace(files: ReplicaFiles, intact: Path) -> None:
    """Put ``intact`` in the place of the newest snapshot's file. After a crash between two of these
    steps, the snapshot is either complete, or fails its verification again."""
    snapshot = newest_snapshot(files)
    assert snapshot is not None
    _, wal = snapshot
    _set_size(wal.with_suffix("") / META, intact)
    intact.replace(wal.with_suffix(".db"))
    sync_directory(wal.parent)
    wal.unlink(missing_ok=True)
    sync_directory(wal.parent)
    files.anchor.unlink(missing_ok=True)
    files.suspect.unlink(missing_ok=True)


def _set_size(meta: Path, file: Path) -> None:
    """Put the size of ``file`` into a snapshot's description, because Raft sends as many bytes as
    that says."""
    with suppress(ValueError):  # A torn description makes rqlited's start fail by itself.
        described = json.loads(meta.read_bytes()) | {"Size": file.stat().st_size}
        write_atomic(meta, json.dumps(described).encode(), durable=True)


def finish(files: ReplicaFiles) -> None:
    """Complete the snapshot of a stopped replica, which :func:`is_unfinished`. A damaged one is
    marked instead. This blocks. Raises OSError."""
    snapshot = newest_snapshot(files)
    assert snapshot is not None
    file, wal = snapshot
    file = file.replace(wal.with_suffix(".db"))
    sync_directory(wal.parent)
    try:
        outer.checkpoint(file)
    except outer.Damaged:
        files.suspect.touch()
    else:
        _set_size(wal.with_suffix("") / META, file)


def settle(files: ReplicaFiles, applied: int, replay: Replay) -> None:
    """Replay a stopped replica's log up to the index ``applied`` without rqlited, and store the
    result as the anchor of later comparisons. This blocks. Raises OSError.

    :mod:`runtime.rqlited.log_check` assumes that SQLite accepts every batch. One that it rejects on
    every member, such as a sandbox's edit for another version of a page, would otherwise restart
    the replica for ever."""
    directory = files.temporary / "settling"
    copy = directory / "db.sqlite"
    try:
        snapshot = newest_snapshot(files)
        last = next(boltdb.between(files.raft_log, applied, applied), None)
        if snapshot is None or last is None or applied < snapshot_index(files):
            return
        directory.mkdir()
        shutil.copyfile(snapshot[0], copy)
        entries = boltdb.between(files.raft_log, snapshot_index(files) + 1, applied)
        replay(copy, filter(None, map(boltdb.Entry.write, entries)))
        log_check.store(files, log_check.Anchor(applied, last.term, log_check.row_of(copy)))
    except (boltdb.Unreadable, outer.Damaged) as error:
        raise OSError(str(error)) from None
    finally:
        shutil.rmtree(directory, ignore_errors=True)
