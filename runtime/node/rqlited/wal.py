"""Reads the size of a database and its active readers from SQLite's files, and takes its locks.

Opening the database would itself create a reader, which can make a snapshot fail (P36). So this
module parses the WAL index (``db.sqlite-shm``) and works on its locks directly. See
https://sqlite.org/walformat.html, "The WAL-Index File Format"."""

from __future__ import annotations

import fcntl
import os
import struct
from array import array
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from attrs import frozen

from runtime.common.machine.directories import ReplicaFiles

_INDEX: Final = struct.Struct("=14xHI")
"""The fields that are read from the WAL index: the page size and the last frame."""
_FIRST_PAGE: Final = struct.Struct(">16sH10xI4xI")
"""The fields that are read from the first page: the magic string, the page size, the number of
pages, and the number of free pages."""
_MAGIC: Final = b"SQLite format 3\0"
_FRAMES_PER_BLOCK: Final = 4_096
"""The WAL index consists of blocks. Each begins with an array that has the page numbers of this
many WAL frames."""
_BLOCK_BYTES: Final = 32_768
"""The size of one block of the WAL index, in bytes."""
_HEADER_SLOTS: Final = 34
"""In the first block, the header of the WAL index takes the place of this many page numbers, of
four bytes each."""
_LOG_HEADER: Final = 32
_FRAME_HEADER: Final = 24


def size(files: ReplicaFiles) -> int:
    """Return the total size in bytes of the database's pages that are in use, whether rqlited is
    running or not. Free pages do not count, since SQLite reuses them before the file grows. Raises
    OSError if there is no database, or if it changes during the read."""
    frame, page = _newest_first_page(files.wal_index) if files.wal_bytes else (0, 0)
    if frame:
        offset = _LOG_HEADER + (frame - 1) * (_FRAME_HEADER + page) + _FRAME_HEADER
        header = _read(files.wal, offset, _FIRST_PAGE.size)
    else:
        header = _read(files.database, 0, _FIRST_PAGE.size)
    if len(header) != _FIRST_PAGE.size or not header.startswith(_MAGIC):
        raise OSError(f"{files.database} changes while it is read")
    _magic, page, pages, free = _FIRST_PAGE.unpack(header)
    return (pages - free) * _page_bytes(page)


def changed_bytes(files: ReplicaFiles) -> int:
    """Return the total size in bytes of the distinct pages in the WAL of a running replica. A page
    that was written several times counts once, and pages that have since been truncated from the
    database count too. Raises OSError."""
    with files.wal_index.open("rb", buffering=0) as index:
        page, last = _page_size_and_last_frame(index.fileno())
        numbers = set[int]()
        for _, of_block in _page_numbers(index.fileno(), last):
            numbers.update(of_block)
    return len(numbers) * page


def _newest_first_page(index: Path) -> tuple[int, int]:
    """Return the number of the last WAL frame that holds page 1, and the page size in bytes. Both
    are 0 if no frame holds that page."""
    try:
        file = os.open(index, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:  # The index is missing if rqlited was killed.
        return 0, 0
    try:
        page, last = _page_size_and_last_frame(file)
        for frame, numbers in _page_numbers(file, last):
            if 1 in numbers:
                return frame - numbers.index(1), page
    finally:
        os.close(file)
    return 0, 0


def _page_size_and_last_frame(index: int) -> tuple[int, int]:
    try:
        page, last = _INDEX.unpack(os.pread(index, _INDEX.size, 0))
    except struct.error as error:
        raise OSError("the index of the write-ahead log is not made yet") from error
    return _page_bytes(page), last


def _page_numbers(index: int, last: int) -> Iterator[tuple[int, array[int]]]:
    """For each block of the WAL index, yield the number of its last frame and the page numbers of
    its frames. Both blocks and frames are in descending order, beginning at the frame ``last``.
    ``index`` is a file descriptor."""
    for block in range((last + _HEADER_SLOTS - 1) // _FRAMES_PER_BLOCK, -1, -1):
        begin = 0 if block else _HEADER_SLOTS
        end = min(_FRAMES_PER_BLOCK, last + _HEADER_SLOTS - block * _FRAMES_PER_BLOCK)
        data = os.pread(index, 4 * (end - begin), block * _BLOCK_BYTES + 4 * begin)
        if len(data) % 4:
            raise OSError("the index of the write-ahead log is not made yet")
        yield block * _FRAMES_PER_BLOCK + end - _HEADER_SLOTS, array("I", data)[::-1]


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
_FLOCK: Final = struct.Struct("hhqqi4x")

# The bytes that SQLite locks. The first range is in the database, and the others in the index.
SHARED_LOCK: Final = range((1 << 30) + 2, (1 << 30) + 512)
WRITE_LOCK: Final = range(120, 121)
CHECKPOINT_LOCK: Final = range(121, 122)
READ_LOCKS: Final = range(123, 128)
"""The lock bytes of the five read marks. A reader locks the byte of the mark that records the last
WAL frame which it sees."""
CONNECTION_LOCK: Final = range(128, 129)
"""Every process that has the database open holds this lock."""


@frozen
class Readers:
    """How far the oldest read transaction of a database is behind the end of its WAL, at one
    moment."""

    newest: int
    """The number of the last frame in the write-ahead log."""
    oldest: int | None
    """The number of the last WAL frame that the oldest read transaction sees, or None if there is
    no read transaction."""


def readers(files: ReplicaFiles) -> Readers:
    """Return the end of the WAL, and the position in it of the oldest current reader. Raises
    OSError if the database is not open."""
    descriptor = os.open(files.wal_index, os.O_RDONLY | os.O_CLOEXEC)
    try:
        index = os.pread(descriptor, _MARKS_AT + _MARKS.size, 0)
        (newest,) = _HEADER.unpack_from(index)
        marks = _MARKS.unpack_from(index, _MARKS_AT)
        locked_marks = [
            mark
            for slot, mark in enumerate(marks)
            if holder(descriptor, READ_LOCKS[slot : slot + 1]) is not None
        ]
    except struct.error as error:
        raise OSError("the index of the write-ahead log is not made yet") from error
    finally:
        os.close(descriptor)
    return Readers(newest, min(locked_marks, default=None))


def holder(descriptor: int, byte_range: range) -> int | None:
    """Return the pid of one process that has locked any of these bytes, or None if none has. The
    pid is not positive if it is unknown. The locks of this descriptor do not count."""
    kind, *_, pid = _lock_command(descriptor, fcntl.F_OFD_GETLK, fcntl.F_WRLCK, byte_range)
    return None if kind == fcntl.F_UNLCK else pid


def lock(descriptor: int, byte_range: range) -> None:
    """Take a shared lock on these bytes, so that nobody else can lock them exclusively, until
    :func:`unlock` or until the descriptor is closed. Raises BlockingIOError if somebody has an
    exclusive lock on them."""
    _lock_command(descriptor, fcntl.F_OFD_SETLK, fcntl.F_RDLCK, byte_range)


def unlock(descriptor: int, byte_range: range) -> None:
    _lock_command(descriptor, fcntl.F_OFD_SETLK, fcntl.F_UNLCK, byte_range)


def _lock_command(descriptor: int, command: int, kind: int, byte_range: range) -> tuple[int, ...]:
    request = _FLOCK.pack(kind, os.SEEK_SET, byte_range.start, len(byte_range), 0)
    return _FLOCK.unpack(fcntl.fcntl(descriptor, command, request))


_PROGRESS: Final = struct.Struct("=12xB3xI12x4s92xI")
"""The fields that :func:`read_index` reads from the WAL index: whether it is initialized, and then
the three fields of :class:`Index`."""
_SALT_AT: Final = 16
"""The offset of the first salt in the header of the WAL."""


@frozen
class Index:
    """What the WAL index says about the present WAL."""

    frames: int
    resets: int
    """A counter of the WAL's resets. It is the WAL's first salt, to which SQLite adds one each time
    that it starts writing the WAL from the beginning again."""
    checkpointed: int
    """How many of the frames a checkpoint has begun to copy into the database file."""


def read_index(descriptor: int) -> Index:
    """Read the WAL index with this descriptor. Raises OSError if SQLite has not made it yet."""
    head = os.pread(descriptor, _PROGRESS.size, 0).ljust(_PROGRESS.size, b"\0")
    initialized, frames, salt, checkpointed = _PROGRESS.unpack(head)
    if not initialized:
        raise OSError("the index of the write-ahead log is not made yet")
    return Index(frames, int.from_bytes(salt), checkpointed)


def has_its_frames(files: ReplicaFiles, descriptor: int) -> bool:
    """Return whether the WAL file still has the frames that the WAL index lists, judging by the
    salt in its header. ``descriptor`` is that of the index. No checkpoint may run meanwhile. Raises
    OSError."""
    index = read_index(descriptor)
    return not index.frames or _read(files.wal, _SALT_AT, 4) == index.resets.to_bytes(4)
