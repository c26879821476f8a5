"""Opens SQLite connections whose files are Python objects (https://sqlite.org/vfs.html).

A connection gets its main database from the caller. Every other file that SQLite opens (journals,
sorters, temporary tables, the copy that VACUUM makes) is a :class:`TemporaryFile`. So a connection
never opens a path.
"""

from __future__ import annotations

import os
from contextlib import suppress
from itertools import count
from typing import Any, Final

import apsw
from attrs import define

STEP: Final = 4 << 20
"""A temporary file stays in memory up to this many bytes. Once it is on the disk, space is
accounted for it in steps of this size."""
_NAMES: Final = count()


class NoRoom(Exception):
    """Raised if a temporary file cannot grow, after which the connection must be closed. ``disk``
    is True if the disk is short of space, and False if the connection has reached its limit for
    temporary files."""

    def __init__(self, detail: str, *, disk: bool) -> None:
        super().__init__(detail)
        self.disk = disk


class File:
    """A base class for files that nobody shares, and that need not survive a crash. It implements
    the methods of ``apsw.VFSFile`` that have nothing to do for such a file, such as locking and
    syncing."""

    clock_reads = 0
    """If this is the main database of a connection, how often its SQL has read the clock."""
    clock_ms: int | None = None
    """If this is set for the main database of a connection, the time that its SQL always reads, in
    milliseconds since the beginning of the Julian days."""

    def xLock(self, level: int) -> None:
        pass

    def xUnlock(self, level: int) -> None:
        pass

    def xSync(self, flags: int) -> None:
        pass

    def xCheckReservedLock(self) -> bool:
        return False

    def xDeviceCharacteristics(self) -> int:
        """Return flags that spare SQLite the writes that only protect a journal from a power
        failure."""
        return apsw.SQLITE_IOCAP_SAFE_APPEND | apsw.SQLITE_IOCAP_SEQUENTIAL

    def xSectorSize(self) -> int:
        return 512

    def xFileControl(self, operation: int, pointer: int) -> bool:
        return False

    def xClose(self) -> None:
        pass


@define(eq=False)
class Scratch:
    """The disk space that the temporary files of one connection may take.

    Attributes:
        directory: Where files without a name are created. If it is empty, or its file system has no
            such files (``O_TMPFILE``), they stay in memory.
        max_bytes: The limit for all files together; 0 means no limit.
        keep_free: The bytes that must stay free on the disk.
        enabled: Whether files may move to the disk at present.
        used: The bytes that the files have taken on the disk.
        reserve_bytes: How much the files may take of the disk reserve. While they need no more
            than this, only a quarter of this amount must stay free, in place of ``keep_free``.
        failure: The exception of a write that has failed, if any has. SQLite may then have been
            unable to roll back, so nothing that the connection has written can be trusted.
    """

    directory: str = ""
    max_bytes: int = 0
    keep_free: int = 0
    enabled: bool = False
    used: int = 0
    reserve_bytes: int = 0
    failure: Exception | None = None

    def open(self) -> int | None:
        """Create a file and return its descriptor, or return None if the data has to stay in
        memory."""
        if self.enabled and self.directory:
            with suppress(OSError):
                return os.open(self.directory, os.O_TMPFILE | os.O_RDWR | os.O_EXCL, 0o600)
        return None

    def take(self, descriptor: int, size: int) -> None:
        """Count ``size`` more bytes of disk space for the temporary file ``descriptor``. Raises
        :class:`NoRoom` if that exceeds ``max_bytes``, or would leave too little of the disk
        free."""
        if 0 < self.max_bytes < self.used + size:
            raise NoRoom(f"its temporary files need more than {self.max_bytes} bytes", disk=False)
        disk = os.fstatvfs(descriptor)
        in_reserve = self.used + size <= self.reserve_bytes
        keep_free = self.reserve_bytes // 4 if in_reserve else self.keep_free
        if disk.f_bavail * disk.f_frsize - size < keep_free:
            raise NoRoom("the disk has no room for its temporary files", disk=True)
        self.used += size


class TemporaryFile(File):
    """A file that begins in memory, and spills to the disk. Writes raise :class:`NoRoom`."""

    def __init__(self, scratch: Scratch) -> None:
        self._scratch = scratch
        self._buffer = bytearray()
        self._descriptor: int | None = None
        self._size = self._on_disk = 0
        self._capacity = STEP

    def xRead(self, amount: int, offset: int) -> bytes:
        if self._descriptor is None:
            return bytes(self._buffer[offset : offset + amount])
        return os.pread(self._descriptor, max(0, min(amount, self._size - offset)), offset)

    def xWrite(self, data: bytes, offset: int) -> None:
        end = offset + len(data)
        try:
            if end > self._capacity:
                self._grow(end)
            if self._descriptor is not None:
                self._write(self._descriptor, data, offset)
            else:
                if offset > self._size:
                    self._buffer += bytes(offset - self._size)
                self._buffer[offset:end] = data
        except (NoRoom, MemoryError) as error:
            self._scratch.failure = error
            raise
        if end > self._size:
            self._size = end

    def _grow(self, size: int) -> None:
        capacity = size + STEP
        if self._descriptor is None:
            self._descriptor = self._scratch.open()
        if self._descriptor is not None:
            buffer, self._buffer = self._buffer, bytearray()
            self._scratch.take(self._descriptor, capacity - self._on_disk)
            self._on_disk = capacity
            self._write(self._descriptor, buffer, 0)
        self._capacity = capacity

    @staticmethod
    def _write(descriptor: int, data: bytes | bytearray, offset: int) -> None:
        try:
            while (written := os.pwrite(descriptor, data, offset)) < len(data):
                data, offset = data[written:], offset + written
        except OSError as error:
            raise NoRoom(f"a temporary file cannot grow: {error.strerror}", disk=True) from None

    def xTruncate(self, size: int) -> None:
        self._size = min(self._size, size)
        del self._buffer[size:]

    def xFileSize(self) -> int:
        return self._size

    def xClose(self) -> None:
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)
            self._scratch.used -= self._on_disk


class _Vfs(apsw.VFS):
    """The SQLite VFS of one connection. It opens ``main`` as the main database, a file in
    ``attached`` by its name, and a :class:`TemporaryFile` for anything else."""

    def __init__(self, main: File, scratch: Scratch, attached: dict[str, File]) -> None:
        self.name = f"torpor-{next(_NAMES)}"
        super().__init__(self.name, "")
        self._main = main
        self._is_main_open = False
        self._scratch = scratch
        self._attached = attached

    def xFullPathname(self, name: str) -> str:
        return name

    def xAccess(self, pathname: str, flags: int) -> bool:
        return False

    def xDelete(self, filename: str, syncdir: bool) -> None:
        """Do nothing, because a temporary file vanishes when it is closed."""

    def xCurrentTimeInt64(self) -> int:
        self._main.clock_reads += 1
        return self._main.clock_ms or super().xCurrentTimeInt64()

    def xOpen(self, name: Any, flags: list[int]) -> Any:
        file = TemporaryFile(self._scratch) if self._is_main_open else self._main
        self._is_main_open = True
        if self._attached and isinstance(name, apsw.URIFilename):
            file = self._attached.pop(name.filename(), file)
        flags[1] = flags[0]
        return file


def connect(main: File, scratch: Scratch, attached: dict[str, File] | None = None) -> Any:
    """Open an ``apsw.Connection`` whose main database is the file ``main``, which is closed with
    the connection. An ``ATTACH`` statement looks its file name up in ``attached``, and removes that
    entry."""
    vfs = _Vfs(main, scratch, {} if attached is None else attached)
    return apsw.Connection("main", flags=apsw.SQLITE_OPEN_READWRITE, vfs=vfs.name)
