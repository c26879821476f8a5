"""Verifies a suspect snapshot, and replaces a damaged one from history (decision 0085).

rqlited builds its database file from its snapshot at each start, and a leader sends that snapshot
to other members. It checks no page in either case. So a snapshot is marked as suspect when damage
is found anywhere in its replica, and when it is sent or received. The mark is a file, and outlives
the processes of both rqlited and the node.

    marked → verified → intact:  the mark is removed
                      → damaged: rqlited is killed → history supplies the same position → it starts

The member keeps its Raft log and its vote, so a repair needs no leader and can lose no write."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import structlog
import trio

from runtime.machine.directories import ReplicaFiles, sync_directory, write_atomic
from runtime.pages import outer
from runtime.rqlited.bootstrap import OriginMissing
from runtime.rqlited.snapshot_files import META, newest_snapshot, snapshot_index

FromHistory = Callable[[int, Path], Awaitable[None]]
"""Durably writes the database as of this Raft index to this path. Raises :class:`OriginMissing` and
OSError."""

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
    file, wal = snapshot
    if wal.exists() and wal.stat().st_size:
        raise outer.Damaged("it was cut off while it was made, and cannot be verified")
    await trio.to_thread.run_sync(outer.verify, file, abandon_on_cancel=True)
    # A snapshot that the leader has sent meanwhile needs the mark for itself.
    if newest_snapshot(files) == snapshot:
        files.suspect.unlink(missing_ok=True)


async def repair(files: ReplicaFiles, from_history: FromHistory | None) -> None:
    """Verify the marked snapshot of a stopped replica, and replace it if it is damaged. Raises
    OSError, and :class:`outer.Damaged` if it stays damaged."""
    try:
        await verify(files)
    except outer.Damaged as damage:
        if from_history is None:
            raise
        intact = files.temporary / "snapshot.sqlite"
        try:
            await from_history(snapshot_index(files), intact)
            await trio.to_thread.run_sync(outer.verify, intact, abandon_on_cancel=True)
        except (OriginMissing, outer.Damaged) as error:
            intact.unlink(missing_ok=True)
            raise outer.Damaged(f"{damage}, and history has no intact copy: {error}") from None
        await trio.to_thread.run_sync(_replace, files, intact)
        log.warning("snapshot replaced", database=files.name, because=str(damage))


def _replace(files: ReplicaFiles, intact: Path) -> None:
    """Put ``intact`` in the place of the newest snapshot's file. After a crash between two of these
    steps, the snapshot is either complete, or fails its verification again."""
    snapshot = newest_snapshot(files)
    assert snapshot is not None
    _, wal = snapshot
    # Raft sends as many bytes as the description says, and the two files may differ in free pages.
    meta = wal.with_suffix("") / META
    with suppress(ValueError):  # A torn description makes rqlited's start fail by itself.
        described = json.loads(meta.read_bytes()) | {"Size": intact.stat().st_size}
        write_atomic(meta, json.dumps(described).encode(), durable=True)
    intact.replace(wal.with_suffix(".db"))
    sync_directory(wal.parent)
    wal.unlink(missing_ok=True)
    sync_directory(wal.parent)
    files.suspect.unlink(missing_ok=True)
