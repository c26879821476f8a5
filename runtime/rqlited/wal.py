"""Reads the size of a database and its active readers from SQLite's files.

Opening the database would itself create a reader, which can make a snapshot fail (P36). So this
module parses the WAL index (``db.sqlite-shm``) and tests its locks without taking any. See
https://sqlite.org/walformat.html, "The WAL-Index File Format"."""

from __future__ import annotations

import fcntl
import os
import struct
from array import array
from pathlib import Path
from typing import Final

from attrs import frozen

from runtime.machine.directories import ReplicaFiles

_INDEX: Final = struct.Struct("=14xHI")
"""The fields that are read from the WAL index: the page size and the last frame."""
_FIRST_PAGE: Final = struct.Struct(">16sH10xI4xI")
"""The fields that are read from the first page: the magic string, the page size, the number of
pages, and the number of free pages."""
_MAGIC: Final = b"SQLite format 3\0"
_NUMBERS: Final = 4_096
"""Each block of the index begins with the page numbers of so many frames."""
_BLOCK: Final = 32_768
"""Bytes of a block."""
_HEAD: Final = 34
"""In the first block, the header of the index takes the place of so many numbers."""
_LOG_HEADER: Final = 32
_FRAME_HEADER: Final = 24


def size(files: ReplicaFiles) -> int:
    """Return the bytes of the pages in use, running or not. Free pages do not count, since they are
    reused first. Raises OSError if there is no database, or if it changes during the read."""
    frame, page = _newest_first_page(files.wal_index) if files.wal_bytes else (0, 0)
    if frame:
        at = _LOG_HEADER + (frame - 1) * (_FRAME_HEADER + page) + _FRAME_HEADER
        found = _read(files.wal, at, _FIRST_PAGE.size)
    else:
        found = _read(files.database, 0, _FIRST_PAGE.size)
    if len(found) != _FIRST_PAGE.size or not found.startswith(_MAGIC):
        raise OSError(f"{files.database} changes while it is read")
    _magic, page, pages, free = _FIRST_PAGE.unpack(found)
    return (pages - free) * _page_bytes(page)


def _newest_first_page(index: Path) -> tuple[int, int]:
    """Return the number of the last WAL frame that holds page 1, and the page size in bytes. Both
    are 0 if no frame holds that page."""
    try:
        file = os.open(index, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:  # The index is missing if rqlited was killed.
        return 0, 0
    try:
        page, last = _INDEX.unpack(os.pread(file, _INDEX.size, 0))
        for block in range((last + _HEAD - 1) // _NUMBERS, -1, -1):
            begin = 0 if block else _HEAD
            end = min(_NUMBERS, last + _HEAD - block * _NUMBERS)
            numbers = array("I", os.pread(file, 4 * (end - begin), block * _BLOCK + 4 * begin))
            numbers.reverse()
            if 1 in numbers:
                return block * _NUMBERS + end - _HEAD - numbers.index(1), _page_bytes(page)
    except (struct.error, ValueError) as error:
        raise OSError(f"{index} is not made yet") from error
    finally:
        os.close(file)
    return 0, 0


def _page_bytes(page: int) -> int:
    """Decode a page size. The largest size, 65536, does not fit into the two bytes of its field,
    and is written as 1."""
    return 65_536 if page == 1 else page


def _read(source: Path, at: int, count: int) -> bytes:
    file = os.open(source, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return os.pread(file, count, at)
    finally:
        os.close(file)


_HEADER: Final = struct.Struct("=16xI")
_MARKS: Final = struct.Struct("=5I")
_MARKS_AT: Final = 100
_LOCKS_AT: Final = 123
"""The offset of the lock byte for the first read mark. The lock bytes of the other four follow
it."""
_FLOCK: Final = struct.Struct("hhqqi4x")


@frozen
class Readers:
    """The readers of a database at one moment. Each holds a lock on one read mark."""

    newest: int
    """The last frame of the write-ahead log."""
    oldest: int | None
    """The last frame that the reader with the oldest state sees; None if nobody reads."""


def readers(files: ReplicaFiles) -> Readers:
    """Return the current readers. Raises OSError if the database is not open."""
    descriptor = os.open(files.wal_index, os.O_RDONLY | os.O_CLOEXEC)
    try:
        index = os.pread(descriptor, _MARKS_AT + _MARKS.size, 0)
        (newest,) = _HEADER.unpack_from(index)
        marks = _MARKS.unpack_from(index, _MARKS_AT)
        seen = [mark for slot, mark in enumerate(marks) if _locked(descriptor, _LOCKS_AT + slot)]
    except struct.error as error:
        raise OSError("the index of the write-ahead log is not made yet") from error
    finally:
        # Closing would release this process's locks on the file, but it holds none.
        os.close(descriptor)
    return Readers(newest, min(seen, default=None))


def _locked(descriptor: int, byte: int) -> bool:
    request = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, byte, 1, 0)
    kind, *_ = _FLOCK.unpack(fcntl.fcntl(descriptor, fcntl.F_GETLK, request))
    return kind != fcntl.F_UNLCK
