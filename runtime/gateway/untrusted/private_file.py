"""A database as it was at one moment, for one transaction, while rqlited goes on with it.

What the transaction changes stays in the memory of its process, and nobody else sees it. These
rules hold:

- Nothing here locks a file of rqlited or writes to it, so rqlited does not notice (P36).
- A page comes from the write-ahead log if that had it when the transaction began, otherwise from
  the database file.
- Both files change when rqlited folds the log into the database. The time of the file and the marks
  in the log show that. From then on, pages come from spare copies. If these are not complete yet,
  the transaction is over.

https://sqlite.org/fileformat2.html#walformat describes the log.
"""

from __future__ import annotations

import os
import struct
from typing import Any, Final

import apsw
from attrs import frozen

HEADER: Final = 32
FRAME: Final = 24
"""Bytes before the first frame of the log, and before the page in each."""
_PLACE: Final = struct.Struct(">I4x8s")
"""Which page a frame has, and the marks of its log."""
_NUMBERS: Final = "I"
"""The type of page numbers, which are those of this machine."""
_JOURNAL: Final = slice(18, 20)
"""In the first page: two bytes that say that there is a write-ahead log."""

FILES: Final = 4
"""How many files a transaction needs: the database, its log, and the spare copy of each."""


class Gone(Exception):
    """The state of the database that the transaction has seen does not exist any more."""


@frozen
class State:
    """A state of a running database that was committed."""

    page: int
    """Bytes in a page."""
    pages: int
    """How many the database has."""
    frames: bytes
    """The number of the page in each frame of the log, in their order."""
    marks: bytes
    """Each frame of this log has them."""
    changed: int
    """When the database file was written last, in nanoseconds."""
    size: int
    """Of the database file, in bytes."""

    @property
    def log_size(self) -> int:
        """Of the log, as far as it belongs to this state."""
        return HEADER + self.count * (FRAME + self.page) if self.count else 0

    @property
    def count(self) -> int:
        """How many frames the log has."""
        return len(self.frames) // 4


class _File:
    """The database file as SQLite reads it."""

    def __init__(self, state: State, files: list[int]) -> None:
        self._state = state
        self._database, self._log, *self._spares = files
        numbers = memoryview(state.frames).cast(_NUMBERS)
        self._newest = dict(zip(numbers, range(len(numbers)), strict=True))
        """The last frame that has a page."""

    def xRead(self, amount: int, offset: int) -> bytes:  # noqa: N802 (apsw's names)
        number, begin = divmod(offset, self._state.page)
        page = self._page(number + 1)
        if not number:
            page = b"%b\1\1%b" % (page[: _JOURNAL.start], page[_JOURNAL.stop :])
        return page[begin : begin + amount]

    def _page(self, number: int) -> bytes:
        size, frame = self._state.page, self._newest.get(number)
        if frame is None:
            page = os.pread(self._database, size, (number - 1) * size)
            same = not self._spares or os.fstat(self._database).st_mtime_ns == self._state.changed
        else:
            at = HEADER + frame * (FRAME + size)
            page = os.pread(self._log, size, at + FRAME)
            # After the page: whoever writes a frame anew begins with its head.
            head = os.pread(self._log, _PLACE.size, at)
            same = len(head) == _PLACE.size and _PLACE.unpack(head) == (number, self._state.marks)
        if same:
            return page
        self._use_spares()
        return self._page(number)

    def _use_spares(self) -> None:
        if not self._spares:
            raise Gone
        database, log = self._spares
        # The last byte is written when all others are there.
        whole = os.fstat(database).st_size == self._state.size + 1
        if not whole or os.fstat(log).st_size < self._state.log_size:
            raise Gone
        self._database, self._log, self._spares = database, log, []

    def xFileSize(self) -> int:  # noqa: N802
        return self._state.pages * self._state.page

    def xWrite(self, _data: bytes, _offset: int) -> None:  # noqa: N802
        raise apsw.FullError("it changes more than a transaction can keep")

    def xLock(self, _level: int) -> None:  # noqa: N802
        """Nobody else has this file."""

    def xUnlock(self, _level: int) -> None:  # noqa: N802
        """See :meth:`xLock`."""

    def xCheckReservedLock(self) -> bool:  # noqa: N802
        return False

    def xDeviceCharacteristics(self) -> int:  # noqa: N802
        return 0

    def xSectorSize(self) -> int:  # noqa: N802
        return 4096

    def xFileControl(self, _operation: int, _pointer: int) -> bool:  # noqa: N802
        return False

    def xClose(self) -> None:  # noqa: N802
        """Whoever has opened the files closes them."""


class _Files(apsw.VFS):
    """Gives SQLite one file, which :func:`begin` has prepared, and no other."""

    def __init__(self) -> None:
        super().__init__(_NAME, "")
        self.next: _File | None = None

    def xFullPathname(self, name: str) -> str:  # noqa: N802
        return name

    def xAccess(self, pathname: str, flags: int) -> bool:  # noqa: ARG002, N802
        return False

    def xDelete(self, filename: str, syncdir: bool) -> None:  # noqa: N802
        """There is nothing."""

    def xOpen(self, name: Any, flags: list[int]) -> Any:  # noqa: ARG002, N802
        if self.next is None:
            raise apsw.CantOpenError("there is no other file")
        file, self.next = self.next, None
        flags[1] = flags[0]
        return file


_NAME: Final = "one state"
_files: Final = _Files()


def begin(state: State, files: list[int]) -> apsw.Connection:
    """A connection to this state, in a transaction that will never be committed. ``files``: see
    :data:`FILES`."""
    _files.next = _File(state, files)
    connection = apsw.Connection("-", flags=apsw.SQLITE_OPEN_READWRITE, vfs=_NAME)
    connection.limit(apsw.SQLITE_LIMIT_ATTACHED, 0)
    connection.limit(apsw.SQLITE_LIMIT_WORKER_THREADS, 0)
    settings: Any = connection.cursor()  # apsw's own hints name a class that Python 3.11 has not
    for setting in (
        "locking_mode = EXCLUSIVE",
        "journal_mode = MEMORY",
        "temp_store = MEMORY",
        "cache_spill = OFF",
    ):
        settings.execute(f"PRAGMA {setting}").fetchall()
    settings.execute("BEGIN IMMEDIATE")
    return connection
