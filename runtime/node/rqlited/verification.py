"""Decides whether a snapshot can be trusted, and replaces one that cannot from history.

rqlited builds its database file from its snapshot at each start, and a leader sends that snapshot
to other members. It checks no page in either case. It also never syncs a snapshot's pages, although
it syncs the snapshot's index, deletes the previous snapshot, and cuts the log. So a snapshot is
suspect from before anybody changes it until the node has synced it. Three files record that:

- The mark ``verified`` names the last snapshot that the node has checked and synced. Any other
  snapshot is verified before rqlited starts. That covers one that a leader has sent, of which the
  node learns only afterwards, and one that an earlier release has left.
- The mark ``unsynced`` is durable before a snapshot is changed in place. A power cut can then leave
  it *torn*: a mixture of old and new pages, whose checksums are all right. No verification would
  show that, so a torn snapshot counts as damaged.
- The mark ``suspect`` has the snapshot verified even while rqlited runs. It is set when damage is
  found anywhere in the replica, and when the snapshot is sent or received.

    verified → intact:  it is synced, and ``verified`` names it
             → damaged: rqlited is killed → history supplies the same position → it starts

The member
keeps its Raft log and its vote, so a repair needs no leader and can lose no write.

See ``specs/design/rqlite.md#damaged-replicas``.
"""

from __future__ import annotations

import errno
import json
import shutil
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from pathlib import Path

import msgspec
import structlog

from runtime.common.machine import lookup, threads
from runtime.common.machine.directories import ReplicaFiles, sync_directory, sync_file, write_atomic
from runtime.common.pages import boltdb, log_check, outer
from runtime.common.pages.log_check import Anchor, LacksWrites
from runtime.common.pages.snapshot_files import (
    META,
    delete_all_except,
    is_unfinished,
    newest_snapshot,
    snapshot_directories,
    snapshot_index,
)
from runtime.common.pages.wal_view import ViewLost
from runtime.node.rqlited.outcomes import OriginMissing

FromHistory = Callable[[int, Path], Awaitable[None]]
"""A function that rebuilds the database as of the given Raft index from its history, and writes it
durably to the given path. Raises :class:`OriginMissing` and OSError."""
Compare = Callable[[ReplicaFiles], Awaitable[None]]
"""Compares a stopped replica's snapshot with its history. Raises :class:`LacksWrites`,
:class:`Diverged` and OSError."""
Replay = Callable[[Path, Iterable[bytes]], None]
"""A function that applies the commands of Raft log entries to a database file, which is alone in
its directory. It skips a batch that SQLite rejects, as rqlited does, but raises OSError for any
failure of the machine."""

log = structlog.stdlib.get_logger("rqlited")


class Diverged(Exception):
    """Raised if a replica lacks writes that its history has, but has taken other writes since,
    which a repair from history could lose."""


class SyncFailed(OSError):
    """Raised if a snapshot could not be synced. Linux then drops the file's changed pages, and lets
    the next sync succeed. So the snapshot counts as torn, and its rqlited has to be killed."""


def mark(files: ReplicaFiles) -> None:
    """Set the mark ``suspect``, so that the replica's snapshot is verified: within a second if
    rqlited is running, and otherwise before its next start."""
    # If the mark cannot be created, the damage is found again when the page is next read.
    with suppress(OSError):
        files.suspect.touch()


def last_verified(files: ReplicaFiles) -> Anchor | None:
    """Return the snapshot that the replica's ``witness.json`` records as checked and synced, or
    None if that file is missing or unreadable."""
    try:
        return msgspec.json.decode(files.verified.read_bytes(), type=Anchor)
    except OSError, ValueError, msgspec.MsgspecError:
        return None


def mark_verified(files: ReplicaFiles, snapshot: Anchor | None) -> None:
    """Record in ``witness.json`` that ``snapshot``, a result of :func:`sync`, is durable and lacks
    no write. Does nothing if it is None. This blocks. Raises OSError."""
    if snapshot is not None:
        write_atomic(files.verified, msgspec.json.encode(snapshot))


def is_verified(files: ReplicaFiles) -> bool:
    """Return whether ``witness.json`` records the replica's newest snapshot as checked and synced:
    its index, term and ``state`` row must all match."""
    snapshot = _newest_anchor(files)
    return snapshot is not None and snapshot == last_verified(files)


def was_written_since_verified(files: ReplicaFiles) -> bool:
    """Return whether another program has written to the snapshot that ``verified`` names. rqlited
    changes a snapshot only after the node has set the mark ``unsynced``, or replaces it with a
    later one from its leader."""
    verified = last_verified(files)
    snapshot = newest_snapshot(files)
    if verified is None or snapshot is None or lookup.exists(files.unsynced):
        return False
    try:
        is_newer = snapshot[0].stat().st_mtime_ns > files.verified.stat().st_mtime_ns
    except OSError:
        return False
    return (is_newer or is_unfinished(files)) and verified.at == snapshot_index(files)


def may_be_torn(files: ReplicaFiles) -> bool:
    """Return whether the snapshot has been changed in place, and was not synced afterwards. rqlited
    durably publishes the new index before it changes a page, so a snapshot that still has its
    mark ``verified`` is untouched."""
    return lookup.exists(files.unsynced) and not is_verified(files)


def is_trusted(files: ReplicaFiles) -> bool:
    """Return whether the snapshot has been checked and synced, and is not marked as suspect or
    unsynced, so that rqlited may start without :func:`repair`."""
    return (
        is_verified(files)
        and not lookup.exists(files.suspect)
        and not lookup.exists(files.unsynced)
    )


def _newest_anchor(files: ReplicaFiles) -> Anchor | None:
    """Return the Raft index and term of the newest snapshot, and the row of its table ``state``.
    Returns None if the snapshot cannot be read."""
    try:
        return log_check.snapshot_anchor(files)
    except OSError, ViewLost, outer.Damaged:
        return None


def sync(files: ReplicaFiles) -> Anchor | None:
    """Force the newest snapshot to the disk. This blocks.

    Returns:
        The snapshot that is durable now, or None if it is unfinished or unreadable. A leader may
        have sent another one meanwhile.

    Raises:
        SyncFailed: The disk has reported an error.
    """
    snapshot = _newest_anchor(files)
    if (paths := newest_snapshot(files)) is None:
        return None
    try:
        for path in paths:
            with suppress(FileNotFoundError):
                sync_file(path)
        sync_directory(paths[0].parent)
    except OSError as error:
        with suppress(OSError):
            _mark_torn(files)
        raise SyncFailed(error.errno, f"its snapshot cannot be synced: {error.strerror}") from None
    return snapshot


def _mark_torn(files: ReplicaFiles) -> None:
    files.verified.unlink(missing_ok=True)
    files.unsynced.touch()
    sync_directory(files.path)


async def verify(files: ReplicaFiles, compare: Compare | None = None) -> None:
    """Verify the snapshot. If it is intact, sync it, mark it as verified, and remove the mark
    ``suspect``. rqlited must not take a snapshot meanwhile. Raises :class:`outer.Damaged`,
    OSError, and what ``compare`` raises."""
    if (snapshot := newest_snapshot(files)) is None:
        return
    if is_unfinished(files):
        raise LacksWrites("it was interrupted while it was being written, and cannot be verified")
    await threads.run(log_check.verify_snapshot, files, abandon_on_cancel=True)
    await threads.run(outer.verify, snapshot[0], abandon_on_cancel=True)
    if not is_verified(files):
        if compare is not None:
            await compare(files)
        await threads.run(mark_verified, files, await threads.run(sync, files))
    # Keep the mark if the leader has sent a newer snapshot meanwhile, which is still unverified.
    if newest_snapshot(files) == snapshot:
        files.suspect.unlink(missing_ok=True)


async def repair(
    files: ReplicaFiles, from_history: FromHistory | None, compare: Compare | None
) -> None:
    """Verify the snapshot of a stopped replica, and replace it from history if it is damaged or the
    disk cannot read it. Raises OSError, :class:`Diverged`, and :class:`outer.Damaged` if it stays
    damaged."""
    if not snapshot_directories(files):
        return  # The member is new, and has not received a snapshot yet.
    try:
        if may_be_torn(files):
            raise LacksWrites("it was not synced before a power cut or a crash")
        files.unsynced.unlink(missing_ok=True)
        if is_unfinished(files):
            await threads.run(_finish_checkpoint, files)
        if not is_trusted(files):
            await verify(files, compare)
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
            raise type(damage)(f"{damage}, and history has no intact copy: {error}") from None
        await threads.run(_replace, files, intact)
        log.warning("snapshot replaced", database=files.name, because=str(damage))


def _replace(files: ReplicaFiles, intact: Path) -> None:
    """Replace the file of the newest snapshot with the file ``intact``. The snapshot is marked as
    torn first, so that a crash in the middle makes the next start replace it again."""
    directory = snapshot_directories(files)[-1]
    _mark_torn(files)
    _set_size(directory / META, intact)
    file = intact.replace(f"{directory}.db")
    delete_all_except(directory, file)
    files.anchor.unlink(missing_ok=True)
    files.suspect.unlink(missing_ok=True)
    mark_verified(files, sync(files))
    files.unsynced.unlink()


def _set_size(meta: Path, file: Path) -> None:
    """Write the size of ``file`` into ``meta``, the snapshot's ``meta.json``, because Raft sends a
    follower as many bytes as that says."""
    with suppress(ValueError):  # If meta.json is malformed, rqlited's start fails anyway.
        metadata = json.loads(meta.read_bytes()) | {"Size": file.stat().st_size}
        write_atomic(meta, json.dumps(metadata).encode())


def _finish_checkpoint(files: ReplicaFiles) -> None:
    """Complete the unfinished snapshot of a stopped replica, by checkpointing the snapshot's WAL
    into its file. A damaged snapshot stays unfinished. This blocks. Raises OSError."""
    snapshot = newest_snapshot(files)
    assert snapshot is not None
    file, wal = snapshot
    file = file.replace(wal.with_suffix(".db"))
    sync_directory(wal.parent)
    with suppress(outer.Damaged):
        outer.checkpoint(file)
        _set_size(wal.with_suffix("") / META, file)


def settle(files: ReplicaFiles, applied: int, replay: Replay) -> None:
    """Replay a stopped replica's log up to the index ``applied`` without rqlited, and store the
    resulting ``state`` row as the starting point for later comparisons of the database file with
    the log. This blocks. Raises OSError.

    :mod:`runtime.common.pages.log_check` assumes that SQLite accepts every batch. A batch that
    SQLite rejects on every member, such as a sandbox's edit for another version of a page, would
    otherwise make the node restart the replica again and again."""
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
        log_check.store(files, Anchor(applied, last.term, log_check.row_of(copy)))
    except (boltdb.Unreadable, outer.Damaged) as error:
        raise OSError(str(error)) from None
    finally:
        shutil.rmtree(directory, ignore_errors=True)
