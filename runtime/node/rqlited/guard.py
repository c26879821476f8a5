"""Protects the files of a running rqlited from other programs, such as backup tools.

An incremental snapshot is the WAL, so it lacks every page that another program has checkpointed.
And rqlited loses its POSIX locks whenever it reports its status, so another SQLite connection takes
itself for the last one, and deletes the WAL when it closes. The node therefore holds two of
SQLite's own locks (https://sqlite.org/walformat.html#locks):

- The *shared lock* of the database, without which nobody deletes the WAL or changes its mode.
- The *checkpoint lock*, which makes every other checkpoint fail with SQLITE_BUSY. The node gives it
  up only for a snapshot, and proves afterwards that no checkpoint but rqlited's has happened.

They are open file description locks, which no ``close`` of another descriptor releases. Neither
makes the node a reader, so neither can make a snapshot fail.

No lock can prevent a write. So the node writes a *stamp* into the WAL index, which is the number of
commits that the database had when it was restored. With it, every reader of the file notices a
commit that rqlited has not made (:func:`runtime.common.pages.wal_view.stamp`).

See ``specs/design/rqlite.md#other-programs``.
"""

from __future__ import annotations

import errno
import filecmp
import os
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from attrs import frozen

from runtime.common.machine import inotify, threads
from runtime.common.machine.directories import ReplicaFiles
from runtime.common.pages import log_check, outer, wal_view
from runtime.common.pages.outer import Touched
from runtime.common.pages.snapshot_files import newest_snapshot
from runtime.node.rqlited import wal

_CHECKPOINTED: Final = "another program has checkpointed its file during a snapshot"


@frozen
class _LockedFiles:
    """The database file and WAL index on which the node holds locks. rqlited created them when it
    last restored a snapshot."""

    database: int
    index: int
    """The descriptors that hold the locks of the database and of the WAL index."""
    inodes: tuple[int, ...]
    """The inodes of the WAL, its index and the database."""


class FileGuard:
    """Protects the files of one rqlited process from other programs. All methods must be called
    from the same trio thread.

    The methods that check raise :class:`Touched` if rqlited has to be restarted, and OSError while
    they cannot tell, for example because rqlited is replacing its files."""

    def __init__(self, files: ReplicaFiles) -> None:
        self._files = files
        self.pid: int | None = None
        """The pid of rqlited, or None while there is no process whose files could be guarded."""
        self._held: _LockedFiles | None = None
        self._resources = ExitStack()
        self._modified_ns: int | None = None
        """The database file's expected modification time in nanoseconds, or None while the
        checkpoint lock is released for a snapshot, when the file may change."""
        self._resets: int | None = None
        """The WAL's count of resets (:attr:`wal.Index.resets`) when the checkpoint lock was last
        released for a snapshot. More than one reset since then suggests another program's
        checkpoint. It is None before the first snapshot, or if a failed one left the lock free."""
        self._was_closed = False
        """Whether a process has closed the WAL index since the last :meth:`was_opened`."""

    def close(self) -> None:
        self.pid = None
        self._release()

    def _release(self) -> None:
        self._held = None
        self._was_closed = False
        self._resources.close()

    def check(self) -> None:
        """Check that rqlited's files are in their places, and that nobody else is writing them. If
        rqlited has made new files, lock those. This takes only a few system calls."""
        files = self._files
        # Look at the WAL first. rqlited deletes the database file before its WAL, so if the WAL is
        # missing and the database file is still there afterwards, another program has deleted the
        # WAL.
        inodes = _inode(files.wal), _inode(files.wal_index)
        database = files.database.stat()
        held = self._held
        if held is None or database.st_ino != held.inodes[-1]:
            self._acquire()
        elif (*inodes, database.st_ino) != held.inodes:
            raise Touched("another program has deleted its WAL")
        elif self._modified_ns not in (None, database.st_mtime_ns):
            raise Touched("another program has overwritten its file")
        elif self._is_locked_by_another(held.index, wal.WRITE_LOCK):
            raise Touched(outer.FOREIGN_WRITE)

    def _acquire(self) -> None:
        """Lock and stamp the files that rqlited has restored. The database file is still a copy of
        the snapshot then. If another program has been quicker, and has checkpointed or written it,
        the stamp does not fit, and the next reader raises :class:`Touched`."""
        self._release()
        if self.pid is None:
            raise OSError(errno.ESRCH, "its rqlited does not run")
        files = self._files
        with ExitStack() as resources:
            database = resources.enter_context(files.database.open("rb", buffering=0)).fileno()
            index = resources.enter_context(files.wal_index.open("r+b", buffering=0)).fileno()
            wal.read_index(index)  # SQLite needs the checkpoint lock until it has made the index.
            wal.lock(database, wal.SHARED_LOCK)
            wal.lock(index, wal.CHECKPOINT_LOCK)
            try:
                restored = outer.state_of(files.database)
            except outer.Damaged:
                raise OSError(errno.EAGAIN, "rqlited has not restored its file yet") from None
            stats = files.wal.stat(), os.fstat(index), os.fstat(database)
            if not os.path.samestat(stats[-1], files.database.stat()):
                raise OSError(errno.EAGAIN, "rqlited is replacing its file")
            if not wal_view.stamp(index, restored.commits):
                raise Touched("another program has replaced its file")
            with suppress(OSError):  # Without the watch, only a short connection goes unnoticed.
                closes = inotify.Watch(files.wal_index, inotify.CLOSE_WRITE, self._note_close)
                resources.callback(closes.close)
            self._held = _LockedFiles(database, index, tuple(stat.st_ino for stat in stats))
            self._modified_ns = stats[-1].st_mtime_ns
            self._resets = None
            self._resources = resources.pop_all()

    def _note_close(self) -> None:
        self._was_closed = True

    def check_contents(self) -> _LockedFiles:
        """Run :meth:`check`, and also check that the WAL has all of rqlited's commits and no
        others. Returns the locked files. Also raises the errors of :func:`outer.state_of`."""
        self.check()
        files = self._files
        held = self._held
        assert held is not None
        if self._modified_ns is not None and not wal.has_its_frames(files, held.index):
            raise Touched("another program has emptied its WAL")
        outer.state_of(files.database, files.wal, files.wal_index)
        return held

    def was_opened(self) -> bool:
        """Return whether a program other than rqlited has a SQLite connection to the database, or
        has closed one since the last call."""
        if (held := self._held) is None:
            return False
        inotify.dispatch()
        was_closed = self._was_closed
        self._was_closed = False
        # Every connection opens the index for writing. rqlited closes it only together with its
        # last connection, and then nobody has it locked any more.
        if was_closed and wal.holder(held.index, wal.CONNECTION_LOCK) is not None:
            return True
        return self._is_locked_by_another(held.database, wal.SHARED_LOCK)

    def has_foreign_reader(self) -> bool:
        """Return whether another program is in a read transaction."""
        held = self._held
        return held is not None and self._is_locked_by_another(held.index, wal.READ_LOCKS)

    def _is_locked_by_another(self, descriptor: int, lock: range) -> bool:
        # The simulation runs its model of rqlited in the node's process.
        return wal.holder(descriptor, lock) not in (None, self.pid, os.getpid())

    def allow_checkpoints(self) -> None:
        """Release the checkpoint lock, so that rqlited can checkpoint the WAL for a snapshot. The
        files are checked first, with :meth:`check_contents`."""
        held = self.check_contents()
        was_locked = self._modified_ns is not None
        self._resets = wal.read_index(held.index).resets if was_locked else None
        self._modified_ns = None
        wal.unlock(held.index, wal.CHECKPOINT_LOCK)

    async def prove_snapshot(self) -> None:
        """Take the checkpoint lock back after rqlited has finished a snapshot. Check that the
        snapshot has every page of the database file, which shows that the WAL has every page
        written since. Raises as :meth:`check_contents` does."""
        held = self.check_contents()
        try:
            wal.lock(held.index, wal.CHECKPOINT_LOCK)
        except BlockingIOError:
            raise Touched(_CHECKPOINTED) from None
        files = self._files
        modified_ns = files.database.stat().st_mtime_ns
        if not self._was_only_checkpoint(held):
            snapshot = newest_snapshot(files)
            if snapshot is None:
                raise FileNotFoundError(errno.ENOENT, "its snapshot is missing")
            if not await threads.run(filecmp.cmp, snapshot[0], files.database, False):
                raise Touched(_CHECKPOINTED)
        if self._held is held:
            self._modified_ns = modified_ns

    def _was_only_checkpoint(self, held: _LockedFiles) -> bool:
        """Return True if no checkpoint but rqlited's can have changed the database file. False
        proves nothing: SQLite also chooses a new count of resets at the first write to a WAL.

        Pages leave the WAL only by a reset, and rqlited resets it once, unless it is empty. So
        another checkpoint has either caused a second reset, or its pages are still in the WAL and
        counted there, or its reset was the only one. In that case rqlited has found the WAL empty,
        and the snapshot is older than the database file."""
        if self._resets is None:
            return False
        index = wal.read_index(held.index)
        if (index.resets - self._resets) % (1 << 32) > 1 or index.checkpointed:
            return False
        return log_check.snapshot_anchor(self._files).row == log_check.row_of(self._files.database)


def _inode(path: Path) -> int | None:
    try:
        return path.stat().st_ino
    except FileNotFoundError:
        return None
