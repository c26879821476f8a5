"""Computes a digest of a replica, so that members can compare their data before a seal (P34).

The files are read as bytes, because a SQLite reader could make a snapshot fail (P36). Pages in the
WAL override those in the database file.

Replicas that applied the same log have the same bytes, apart from SQLite's counters and free pages,
which are ignored. A large transaction can also leave different garbage between rows. So if digests
differ, a thorough comparison vacuums a copy first, which preserves rows and schema. It also
verifies the tenant's pages, so that two copies of the same damage cannot outvote an intact
replica."""

from __future__ import annotations

import hashlib
import os
import struct
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, BinaryIO, Final, cast

import apsw
from attrs import frozen

from runtime.machine.directories import ReplicaFiles
from runtime.pages import outer
from runtime.pages.layout import is_outer_file
from runtime.rqlited import verification

_INDEX: Final = struct.Struct("=14xHII")
"""The fields that are read from the WAL index: the page size, the last frame, and the number of
pages in the database."""
_LOG_HEADER: Final = 32
_FRAME_HEADER: Final = 24
_OWN: Final = ((24, 28), (92, 100))
"""Bytes of the first page that SQLite uses for itself: its change counter, and which version of the
library wrote last, and when."""
_RUN: Final = 1 << 20


class Unreadable(Exception):
    """The files are not those of a database at rest. The text is one line."""


class _Damaged(Exception):
    """The replica is corrupt."""


@frozen
class _Database:
    """A database file and its write-ahead log."""

    file: BinaryIO
    log: BinaryIO
    page: int
    count: int
    newer: dict[int, int]
    """Maps a page number to the byte offset of its newer version in the write-ahead log."""

    def one(self, number: int) -> bytes:
        at = self.newer.get(number)
        source, at = (self.file, (number - 1) * self.page) if at is None else (self.log, at)
        return _read(source, at, self.page)

    def runs(self) -> Iterator[tuple[int, bytes]]:
        """Yield all pages in order, as runs of consecutive pages. Each item is the number of the
        first page and the bytes of the run."""
        most = max(1, _RUN // self.page)
        number = 1
        while number <= self.count:
            if number in self.newer:
                yield number, self.one(number)
                number += 1
                continue
            end = number + 1
            while end <= self.count and end - number < most and end not in self.newer:
                end += 1
            yield number, _read(self.file, (number - 1) * self.page, (end - number) * self.page)
            number = end

    def free(self) -> set[int]:
        """Return the numbers of the freelist's leaf pages. Their bytes are remains of old data, so
        the digest ignores them."""
        found: set[int] = set()
        trunk, trunks = int.from_bytes(self.one(1)[32:36], "big"), 0
        while trunk:
            page, trunks = self.one(trunk), trunks + 1
            trunk, leaves = struct.unpack_from(">II", page)
            # More trunks than pages mean that the freelist has a cycle.
            if leaves > self.page // 4 - 2 or max(trunk, trunks) > self.count:
                raise _Damaged
            found.update(struct.unpack_from(f">{leaves}I", page, 8))
        return found


def digest(files: ReplicaFiles, scratch: Path, *, thorough: bool) -> bytes:
    """Return the SHA-256 of a database that is open in rqlited but not being written. A corrupt one
    gets a random digest. ``thorough`` needs space for two copies in ``scratch``. Raises
    :class:`Unreadable` or OSError."""
    log_file = files.wal if files.wal.exists() else Path(os.devnull)
    with files.database.open("rb") as file, log_file.open("rb") as log:
        database = _open(files, file, log)
        try:
            return _of_rows(database, scratch) if thorough else _of_bytes(database)
        except _Damaged:
            verification.mark(files)
            # A random digest is unique, so the other replicas outvote this one.
            return os.urandom(32)


def digest_of_file(path: Path, scratch: Path) -> bytes:
    """The thorough digest of a SQLite file that nobody has open. Raises :class:`Unreadable`, also
    if it is corrupt, and OSError."""
    with path.open("rb") as file:
        page = int.from_bytes(_read(file, 16, 2), "big")
        page = 65536 if page == 1 else page
        try:
            return _of_rows(_Database(file, file, page, path.stat().st_size // page, {}), scratch)
        except _Damaged:
            raise Unreadable("the database is corrupt") from None


def _open(files: ReplicaFiles, file: BinaryIO, log: BinaryIO) -> _Database:
    index = files.wal_index.read_bytes()
    if len(index) < 48:
        raise Unreadable("the index of its write-ahead log is not made yet")
    size, last, count = _INDEX.unpack_from(index)
    page = int.from_bytes(_read(file, 16, 2), "big")
    if not last:  # Nothing was written since the last snapshot, so the log has no newer pages.
        page = 65536 if page == 1 else page
        return _Database(file, log, page, os.fstat(file.fileno()).st_size // page, {})
    page = 65536 if size == 1 else size
    newer: dict[int, int] = {}
    for frame in range(last):
        at = _LOG_HEADER + frame * (_FRAME_HEADER + page)
        newer[int.from_bytes(_read(log, at, 4), "big")] = at + _FRAME_HEADER
    return _Database(file, log, page, count, newer)


def _read(source: BinaryIO, at: int, size: int) -> bytes:
    found = os.pread(source.fileno(), size, at)
    if len(found) != size:
        raise Unreadable("its files are cut short, or change")
    return found


def _of_bytes(database: _Database) -> bytes:
    free = database.free()
    found = hashlib.sha256()
    for first, read in database.runs():
        pages = bytearray(read)
        if first == 1:
            _blank_own(pages)
        for number in (
            free.intersection(range(first, first + len(pages) // database.page)) if free else ()
        ):
            at = (number - first) * database.page
            pages[at : at + database.page] = bytes(database.page)
        found.update(pages)
    return found.digest()


def _blank_own(head: bytearray) -> None:
    for begin, end in _OWN:
        head[begin:end] = bytes(end - begin)


def _of_rows(database: _Database, scratch: Path) -> bytes:
    """Return the digest of a vacuumed copy of the database. The file is an outer file, so SQLite
    sees only our schema, and the tenant's pages as blobs."""
    copy, packed = scratch / "compared.sqlite", scratch / "packed.sqlite"
    try:
        with copy.open("wb") as file:
            for _first, pages in database.runs():
                file.write(pages)
            file.seek(18)
            # Change the header, so that SQLite opens the copy without a write-ahead log.
            file.write(b"\1\1")
        if is_outer_file(database.one(1)):
            outer.verify(copy)
        packed.unlink(missing_ok=True)
        with closing(apsw.Connection(str(copy))) as connection:
            for statement, bindings in (
                ("PRAGMA trusted_schema = OFF", ()),
                ("VACUUM INTO ?", (str(packed),)),
            ):
                cast("Any", connection).execute(statement, bindings)
        with packed.open("rb") as file:
            head = bytearray(file.read(_RUN))
            _blank_own(head)
            found = hashlib.sha256(head)
            while more := file.read(_RUN):
                found.update(more)
            return found.digest()
    except (apsw.CorruptError, apsw.NotADBError, outer.Damaged):
        raise _Damaged from None
    except apsw.Error as error:
        raise Unreadable(f"SQLite cannot read its copy: {error}") from error
    finally:
        copy.unlink(missing_ok=True)
        packed.unlink(missing_ok=True)
