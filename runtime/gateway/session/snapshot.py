"""The database file as one connection sees it: a committed state, and its own writes on top.

The files belong to a running rqlited. They are read as bytes and never locked, because a reader
that SQLite knows of can make rqlited's snapshot fail and lose rows (P36). The index of the
write-ahead log says which frames are committed (https://sqlite.org/walformat.html).

Without a lock, rqlited may checkpoint at any time. So each page is checked after it has been read.
A state survives a checkpoint if it was the newest one then, since the database file now equals it.
An older one is lost (:class:`SnapshotLost`).
"""

from __future__ import annotations

import os
import struct
import time
from collections.abc import Sequence
from typing import Any, Final

import apsw

_INDEX: Final = struct.Struct("=12xB3xII8x8s8x")
"""A header of the index: whether it is initialized, frames, pages, salt. It is stored twice."""
_SALT: Final = slice(32, 40)
_BACKFILL: Final = struct.Struct("=128xI")
"""How many frames a checkpoint has begun to copy into the database file."""
_FIRST_FRAME: Final = 34
"""In the first block of the index, its header takes the place of this many page numbers."""
_BLOCK_FRAMES: Final = 4096
_BLOCK_BYTES: Final = 1 << 15
_LOG_HEADER: Final = 32
_FRAME_HEADER: Final = 24
_TRIES: Final = 5
_PAUSE_S: Final = 0.001
_VFS: Final = "snapshot"
_UNIX_EPOCH_MS: Final = 210_866_760_000_000
"""As a Julian day."""


class SnapshotLost(Exception):
    """The state that the connection has been reading does not exist any more."""


class FilesReplaced(Exception):
    """rqlited has deleted these files. It makes new ones when it starts or installs a snapshot."""


class Snapshot:
    """A file for SQLite. ``files``: descriptors of the database, its log and the log's index; of
    the database alone if it hibernates; or none, for an empty database. They are closed with it."""

    def __init__(self, files: Sequence[int]) -> None:
        self._files = list(files)
        self.live = len(files) == 3
        """rqlited has the files open."""
        size = int.from_bytes(os.pread(files[0], 2, 16), "big") if files else 0
        self.page_size = 1 << 16 if size == 1 else size or 4096
        self._salt, self._frames, self._size = b"", 0, 0
        self._newest: dict[int, int] = {}
        """Page number → its last frame in this state."""
        self._own: dict[int, bytes] = {}
        self._identity: dict[int, bytes] = {}
        self._counter = 0
        self.writable = False
        """The session holds the write lock."""
        self.wants_lock = False
        self.pinned = False
        """SQLite has a transaction on it, so its state must not change."""
        self.written = 0
        """Bytes that SQLite has written so far."""

    def is_newest(self) -> bool:
        """Whether nothing has been committed since this state."""
        return not self.live or self._header()[:2] == (self._salt, self._frames)

    def refresh(self) -> bool:
        """Move to the newest committed state, and forget own writes. Returns whether anything has
        changed. Raises :class:`FilesReplaced` and :class:`SnapshotLost`."""
        if self.live and not all(os.fstat(file).st_nlink for file in self._files[::2]):
            raise FilesReplaced
        salt, frames, pages = self._header() if self.live else (b"-", 0, 0)
        if (salt, frames) == (self._salt, self._frames) and self._size and not self._own:
            return False
        self.discard()
        if salt != self._salt or frames < self._frames:
            self._salt, self._frames, self._newest = salt, 0, {}
        self._identity = {}
        self._read_index(frames)
        self._size = pages * self.page_size or sum(os.fstat(f).st_size for f in self._files[:1])
        return True

    def discard(self) -> None:
        """Forget own writes. :meth:`refresh` has to follow before the next read."""
        # SQLite drops its page cache when the change counter differs from the last one it saw.
        own = int.from_bytes(self._own.get(1, b"")[24:28], "big")
        self._counter = (max(own, self._counter) + 1) % (1 << 31)
        self._own, self._size = {}, 0

    def identify_by(self, page: int) -> None:
        """Name a page that every commit changes. It shows later whether the database file is this
        state. The first page does that for definitions and VACUUM."""
        if self.live:
            self._identity = {number: self._committed(number) for number in {1, page}}

    def _header(self) -> tuple[bytes, int, int]:
        for _ in range(_TRIES):
            head = os.pread(self._files[2], 2 * _INDEX.size, 0)
            if head and head[: _INDEX.size] == head[_INDEX.size :]:
                initialized, frames, pages, salt = _INDEX.unpack_from(head)
                if initialized:
                    return salt, frames, pages
            time.sleep(_PAUSE_S)  # rqlited is writing it
        raise SnapshotLost

    def _read_index(self, frames: int) -> None:
        while self._frames < frames:
            block, at = divmod(self._frames + _FIRST_FRAME, _BLOCK_FRAMES)
            count = min(frames - self._frames, _BLOCK_FRAMES - at)
            numbers = os.pread(self._files[2], 4 * count, block * _BLOCK_BYTES + 4 * at)
            if len(numbers) != 4 * count:
                self._salt = b""
                raise SnapshotLost
            found = range(self._frames, self._frames + count)
            self._newest.update(zip(memoryview(numbers).cast("I"), found, strict=True))
            self._frames += count

    def _is_intact(self, salt: bytes, frames: int) -> bool:
        head = os.pread(self._files[2], _BACKFILL.size, 0)
        return head[_SALT] == salt and _BACKFILL.unpack(head)[0] <= frames

    def _committed(self, number: int) -> bytes:
        size = self.page_size
        while True:
            frame = self._newest.get(number)
            if frame is None:
                page = os.pread(self._files[0], size, (number - 1) * size) if self._files else b""
            else:
                at = _LOG_HEADER + frame * (_FRAME_HEADER + size) + _FRAME_HEADER
                page = os.pread(self._files[1], size, at)
            if not self.live or self._is_intact(self._salt, self._frames):
                return page
            self._follow_checkpoint()

    def _follow_checkpoint(self) -> None:
        """Go on with the database file alone, if it is this state. Raises :class:`SnapshotLost`."""
        size = self.page_size
        for _ in range(_TRIES if self._identity else 0):
            salt = self._header()[0]
            same = all(
                os.pread(self._files[0], size, (number - 1) * size) == page
                for number, page in self._identity.items()
            )
            if same and self._is_intact(salt, 0):
                self._salt, self._frames, self._newest = salt, 0, {}
                return
            time.sleep(_PAUSE_S)  # the log may be half reset
        raise SnapshotLost

    # The methods of apsw.VFSFile.

    def xRead(self, amount: int, offset: int) -> bytes:
        if offset >= self._size:  # so it is when SQLite opens it, before the first refresh
            return b""
        index, begin = divmod(offset, self.page_size)
        page = self._own.get(index + 1)
        if page is None:
            page = self._committed(index + 1)
            if not index and page:
                # To this connection it is a file with a rollback journal, not one with a log.
                counter = self._counter.to_bytes(4, "big")
                page = b"".join(
                    (page[:18], b"\1\1", page[20:24], counter, page[28:92], counter, page[96:])
                )
        return page[begin : begin + amount]

    def xWrite(self, data: bytes, offset: int) -> None:
        self._own[offset // self.page_size + 1] = bytes(data)
        self._size = max(self._size, offset + self.page_size)
        self.written += self.page_size

    def xTruncate(self, size: int) -> None:
        self._size = size

    def xFileSize(self) -> int:
        return self._size

    def xLock(self, level: int) -> None:
        if level >= apsw.SQLITE_LOCK_RESERVED and not self.writable:
            self.wants_lock = True
            raise apsw.ReadOnlyError("the session does not hold the write lock")
        self.pinned = True

    def xUnlock(self, level: int) -> None:
        self.pinned = level > apsw.SQLITE_LOCK_NONE

    def xSync(self, _flags: int) -> None:
        """Raft makes a commit durable."""

    def xCheckReservedLock(self) -> bool:
        return False

    def xDeviceCharacteristics(self) -> int:
        return 0

    def xSectorSize(self) -> int:
        return 512

    def xFileControl(self, _operation: int, _pointer: int) -> bool:
        return False

    def xClose(self) -> None:
        files, self._files = self._files, []
        for file in files:
            os.close(file)


class _Vfs(apsw.VFS):
    """Gives each connection its snapshot, and no other file."""

    def __init__(self) -> None:
        super().__init__(_VFS, "")
        self.next: Snapshot | None = None
        self.clock_reads = 0
        """How often SQLite has read the clock."""

    def xFullPathname(self, name: str) -> str:
        return name

    def xAccess(self, pathname: str, flags: int) -> bool:
        return False

    def xDelete(self, filename: str, syncdir: bool) -> None:
        """There is nothing to delete."""

    def xOpen(self, name: Any, flags: list[int]) -> Any:
        if self.next is None:
            raise apsw.CantOpenError("a session has no other file")
        snapshot, self.next, flags[1] = self.next, None, flags[0]
        return snapshot

    def xCurrentTimeInt64(self) -> int:
        self.clock_reads += 1
        return time.time_ns() // 1_000_000 + _UNIX_EPOCH_MS


vfs: Final = _Vfs()


def connect(snapshot: Snapshot) -> apsw.Connection:
    """A connection whose main database is this snapshot."""
    vfs.next = snapshot
    return apsw.Connection("main", flags=apsw.SQLITE_OPEN_READWRITE, vfs=_VFS)
