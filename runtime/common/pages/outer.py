"""Reads the pages of the inner file out of the outer file, and verifies each one.

See :mod:`runtime.common.pages.layout`.

The table ``pages`` is searched here, by its B-tree (https://sqlite.org/fileformat2.html#btree),
because a query for each page would be several times slower. SQLite reads the other tables.
"""

from __future__ import annotations

import os
import struct
import time
from array import array
from bisect import bisect_left
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import apsw
import msgspec

from runtime.common.pages import layout
from runtime.common.pages.layout import PAGE, STORED, USABLE, AppliedMigration, State, checksum
from runtime.common.pages.vfs import Scratch, connect
from runtime.common.pages.wal_view import FilesReplaced, ViewLost, WalView

FREE: Final = bytes(STORED)
"""The zeros that are returned in place of a page that is not in use, and so has no row in the table
``pages``."""
FOREIGN_WRITE: Final = "another program has written to its file"
_INTERIOR = 5
_LEAF = 13
_MAX_DEPTH: Final = 20
_BLOCK_PAGES: Final = 64
"""How many consecutive pages of the inner file share one entry of ``OuterFile._parents``. Their
rows usually lie below the same interior page of the B-tree, which has about 450 children."""
_ROW: Final = slice(PAGE - STORED, PAGE)
"""The bytes of a B-tree leaf in which the inner page that it stores usually lies. They are at the
end, because SQLite fills a leaf from there."""
_ROW_DATA: Final = slice(_ROW.start, _ROW.start + USABLE)
_ROW_CHECKSUM: Final = slice(_ROW_DATA.stop, PAGE)
_PADDING: Final = bytes(PAGE - STORED)
_SEARCHES_BEFORE_DECODING: Final = 16
"""After this many searches in an interior page, all of its keys are decoded and kept. That costs
about as much as those searches did."""
_SIZE_BYTES: Final = 2
"""How many bytes precede the key in a leaf cell of the table ``pages``. They hold the size of the
row."""
_RECORD_HEADER: Final = 4
"""How many bytes lie between the key and the page's data in a leaf cell of the table ``pages``."""
_INTEGER_BYTES: Final = (0, 1, 2, 3, 4, 6, 8, 8, 0, 0)
"""The size of an integer in bytes, indexed by its serial type. The types 8 and 9 stand for the
values 0 and 1."""
_TRIES: Final = 500
_STATE_TRIES: Final = 20
"""How often :func:`state_of` tries to read while rqlited is committing. The number is low, because
that function also runs in event loops, which must not block for long."""
_PAUSE_S: Final = 0.001
_MALFORMED: Final = IndexError, OverflowError, struct.error
"""The exceptions that searching a malformed B-tree can raise."""
_read_leaf_header: Final = struct.Struct(">3xH3xH").unpack_from
"""Returns the number of a leaf's cells, and the offset of the first."""
_read_offset: Final = struct.Struct(">H").unpack_from
_read_page_number: Final = struct.Struct(">I").unpack_from


class Damaged(Exception):
    """Raised if a replica's data cannot be trusted: for example, it has missed a write, or its
    file, snapshot or Raft log is corrupt or has an unknown format. The message says which."""


class Touched(Damaged):
    """Raised if a program other than rqlited has changed the replica's files. The message says
    how."""


class _InteriorPage:
    """An interior page of the table ``pages``. Each of its cells has the number of a child, and
    then the highest key below that child. Its header has the child for all higher keys.

    A malformed page raises one of :data:`_MALFORMED`."""

    def __init__(self, page: bytes) -> None:
        self._page = page
        self._count = _cell_count(page)
        self._searches = 0
        self._first = _key(page, 0) if self._count else 0
        self._consecutive = 0
        """The number of cells if their keys are consecutive, and otherwise 0. With consecutive
        keys, a subtraction finds a key's cell. That is the usual case just above the leaves, unless
        the inner file has free pages."""
        if self._count and _key(page, self._count - 1) - self._first == self._count - 1:
            self._consecutive = self._count
        self._keys: Sequence[int] | None = None
        """The keys of all cells, once they are decoded."""

    def child(self, key: int) -> int:
        """Return the page number of the child whose subtree would contain ``key``."""
        page = self._page
        index = key - self._first
        if not 0 <= index < self._consecutive:
            index = self._search(key) if self._keys is None else bisect_left(self._keys, key)
        at = _read_offset(page, 12 + 2 * index)[0] if index < self._count else 8
        (number,) = _read_page_number(page, at)
        if not number:
            raise IndexError
        return number

    def _search(self, key: int) -> int:
        """Return the index of the first cell whose key is at least ``key``. The first searches
        decode only the keys that they compare, so that a short statement does not pay for decoding
        all of them."""
        indexes = range(self._count)
        key_at = partial(_key, self._page)
        self._searches += 1
        if self._searches == _SEARCHES_BEFORE_DECODING:
            self._keys = array("I", map(key_at, indexes))
        return bisect_left(indexes, key, key=key_at)


class OuterFile:
    """One version of a replica's contents, which is the newest as of the last :meth:`refresh`.

    Methods that read raise :class:`Damaged`. They raise :class:`ViewLost` if rqlited has
    overwritten that version. Only the checkpoint of a later write does that. After any other
    checkpoint, the reader moves on to a state of the outer file that has the same head.

    Args:
        files: As for :class:`WalView`.
    """

    def __init__(self, files: Sequence[int]) -> None:
        self._view = WalView(files)
        self._db: Any = None
        self.state = State(0, 0, 0, 0, 1, None)
        self._current = False
        """Whether ``_view`` still shows the contents that the last :meth:`refresh` has found."""
        self._first: bytes | None = None
        self._interior: dict[int, _InteriorPage] = {}
        """The interior B-tree pages that have been read, by their page numbers. They are forgotten
        when the reader moves to another state of the file, because they could lead to an outdated
        copy of a page, which still has a valid checksum."""
        self._parent: _InteriorPage | None = None
        """The parent of the B-tree leaf that the last search has reached."""
        self._parents: dict[int, _InteriorPage] = {}
        """For each block of :data:`_BLOCK_PAGES` inner pages, the parent of the B-tree leaf that
        the last search for one of them has reached."""
        self._trunks: set[int] = set()
        self._free: set[int] = set()
        self._next_trunk = 0
        """The next trunk page of the inner file's freelist that has not been read, or 0 at its end.
        ``_trunks`` and ``_free`` have the trunk and leaf pages that have been read so far."""

    def close(self) -> None:
        if self._db is not None:
            self._db.close(True)
        self._view.close()

    def is_newest(self) -> bool:
        """Return whether rqlited has committed nothing since the state that this reader shows."""
        return self._current and self._view.is_newest()

    def refresh(self) -> None:
        """Move to the newest committed state. Also raises :class:`FilesReplaced`."""
        for _ in range(_TRIES):
            was_current, self._current = self._current, False
            try:
                if self._view.refresh() or not was_current:
                    self._load()
            except ViewLost:
                time.sleep(_PAUSE_S)  # rqlited is committing, or is resetting its log.
            else:
                self._current = True
                return
        raise ViewLost

    def _load(self) -> None:
        if self.state.head is None and not layout.is_outer_file(self._view.page(1)):
            raise Damaged("its file is not in the format of this release")
        state = _read_state(self._view.page(layout.STATE_ROOT))
        if state.head is None:
            raise Damaged("it has missed a write")
        _check_commits(state, self._view)
        self._interior = {}
        self._parent = None
        self._parents = {}
        if state.head != self.state.head:
            first = self._search(1)
            if first is None and state.head != layout.EMPTY_HEAD:
                raise Damaged("its first page is missing")
            self._first = first
            self._next_trunk = layout.first_trunk(first or FREE)
            self._trunks = set()
            self._free = set()
        self.state = state

    def _follow_checkpoint(self) -> None:
        """Try to continue after a WAL checkpoint has overwritten the state that was being read.
        That succeeds if the checkpointed file has the same contents for the tenant, whatever was
        written to the new WAL since. If that WAL has not begun yet, the newest state is tried
        instead."""
        head = self.state.head
        self._current = False
        try:
            try:
                self._view.rewind()
                self._load()
            except ViewLost:
                self.refresh()
        except FilesReplaced:
            raise ViewLost from None
        self._current = self.state.head == head

    # Pages.

    @property
    def page_count(self) -> int:
        return layout.page_count(self.page(1))

    def row(self, number: int) -> bytes | None:
        """Return the stored bytes of the inner page ``number``, followed by their checksum, which
        has been verified. Return None if the page has no row in the table ``pages``."""
        while self._current:
            try:
                return self._first if number == 1 else self._search(number)
            except ViewLost:
                self._follow_checkpoint()
        raise ViewLost

    def page(self, number: int) -> bytes:
        """Like :meth:`row`, but return :data:`FREE` for a page that is not in use. Raises
        :class:`Damaged` if a page in use has no row. Zeros are valid contents of an overflow page,
        so SQLite would not notice if they replaced a row that was lost."""
        if (row := self.row(number)) is not None:
            return row
        unused = number in (1, layout.LOCK_BYTE_PAGE) or number > self.page_count
        if not unused and not self._is_free(number):
            raise Damaged(f"its page {number} is missing")
        return FREE

    def padded(self, number: int) -> bytes:
        """Like :meth:`page`, but padded with zeros to :data:`PAGE` bytes, as SQLite reads it.

        This is the cost of each miss in SQLite's cache, so it first tries the parent of a nearby
        page. That guess cannot give wrong bytes. Every child of that parent is a leaf of the
        present tree, and never an old copy. And the row of another page fails the checksum, because
        two different starting values never give the same CRC for the same bytes."""
        parent = self._parents.get(number // _BLOCK_PAGES)
        # Each statement reads the first page several times, and :meth:`row` has it in memory.
        if parent is not None and number != 1 and self._current:
            try:
                leaf = self._view.page(parent.child(number))
            except (ViewLost, *_MALFORMED):
                pass  # The search below meets the same error, and handles it.
            else:
                if checksum(number, leaf[_ROW_DATA]) == leaf[_ROW_CHECKSUM]:
                    return leaf[_ROW] + _PADDING
        page = self.page(number)
        if self._parent is not None:
            self._parents[number // _BLOCK_PAGES] = self._parent
        return page + _PADDING

    def pages(self) -> Iterator[bytes]:
        """Yield all pages of the inner file in order, as :meth:`page` returns them."""
        return map(self.page, range(1, self.page_count + 1))

    def _is_free(self, number: int) -> bool:
        """Return whether a page is a leaf of the freelist. The list is read only as far as needed,
        since SQLite takes pages from its beginning."""
        while number not in self._free and (trunk := self._next_trunk):
            if (page := self.row(trunk)) is None or trunk in self._trunks:
                raise Damaged(f"its freelist is broken at page {trunk}")
            self._next_trunk, leaves = layout.read_trunk(page)
            self._trunks.add(trunk)
            self._free.update(leaves)
        return number in self._free

    def _search(self, number: int) -> bytes | None:
        try:
            leaf = self._leaf(number)
            count, cell = _read_leaf_header(leaf)
            if not count:
                return None
            key, at = _varint(leaf, cell + _SIZE_BYTES)
        except _MALFORMED:
            raise Damaged(f"the path to its page {number} is malformed") from None
        if key != number:
            return None
        row = leaf[at + _RECORD_HEADER : at + _RECORD_HEADER + STORED]
        if checksum(number, row[:USABLE]) != row[USABLE:]:
            raise Damaged(f"its page {number} has a wrong checksum")
        return row

    def _leaf(self, key: int) -> bytes:
        """Return the leaf in which this key would be. Raises one of :data:`_MALFORMED`."""
        number = layout.PAGES_ROOT
        parent = None
        for _ in range(_MAX_DEPTH):
            if (interior := self._interior.get(number)) is None:
                page = self._view.page(number)
                if page[0] == _LEAF:
                    self._parent = parent
                    return page
                if page[0] != _INTERIOR:
                    break
                interior = self._interior[number] = _InteriorPage(page)
            number = interior.child(key)
            parent = interior
        raise IndexError

    # The other tables.

    def query(self, sql: str, *arguments: object) -> list[Any]:
        """Run a query on the outer file, and return its rows."""
        while self._current:
            try:
                self._db = self._db or connect(self._view, Scratch())
                return self._db.execute(sql, arguments).fetchall()
            except ViewLost:
                self._follow_checkpoint()
            except apsw.NoMemError:
                raise MemoryError from None
            except (apsw.Error, UnicodeDecodeError) as error:
                raise Damaged(f"SQLite cannot read its file: {error}") from None
        raise ViewLost

    def has_stages(self) -> bool:
        """Return whether the file holds parts of a large transaction that has not committed yet."""
        return bool(self.query("SELECT 1 FROM staged LIMIT 1"))

    def migrations(self) -> list[AppliedMigration]:
        try:
            return msgspec.convert(self.query("SELECT * FROM migrations"), list[AppliedMigration])
        except msgspec.ValidationError:
            raise Damaged("its record of migrations is malformed") from None


@contextmanager
def opened(*paths: Path) -> Generator[OuterFile]:
    """Yield a reader of the newest state of an outer file. ``paths`` are those of the database, its
    WAL and the WAL's index, or of the database alone if nobody has it open. Raises OSError, and
    what :meth:`OuterFile.refresh` raises."""
    with closing(OuterFile(_descriptors(paths))) as outer:
        outer.refresh()
        yield outer


def state_of(*paths: Path) -> State:
    """Read only the row of the table ``state``. Unlike :func:`opened`, this also works for a
    replica that has missed a write. The arguments and the other errors are the same."""
    with closing(WalView(_descriptors(paths))) as view:
        for _ in range(_STATE_TRIES):
            try:
                state = _read_state(view.recent_page(layout.STATE_ROOT))
            except ViewLost:
                time.sleep(_PAUSE_S)  # rqlited is committing, or is resetting its log.
            else:
                _check_commits(state, view)
                return state
    raise ViewLost


def _check_commits(state: State, view: WalView) -> None:
    """Raise :class:`Touched` if SQLite has counted another number of commits than ``state``
    accounts for, because another program has then written to the file. Page checksums would miss a
    write to another table, or one that puts back an older version of a page."""
    if state.head is not None and view.commits not in (None, state.commits % (1 << 32)):
        raise Touched(FOREIGN_WRITE)


def _descriptors(paths: Sequence[Path]) -> list[int]:
    files: list[int] = []
    try:
        for path in paths:
            files.append(os.open(path, os.O_RDONLY))  # noqa: PERF401 (closed on an error)
    except OSError:
        WalView(files).close()
        raise
    return files


def checkpoint(path: Path) -> None:
    """Durably move the write-ahead log of an outer file that nobody has open into that file. Raises
    :class:`Damaged` and OSError."""
    try:
        db: Any = apsw.Connection(str(path))
        with closing(db):
            db.execute("PRAGMA synchronous = FULL; PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    except (apsw.CorruptError, apsw.NotADBError) as error:
        raise Damaged(f"SQLite cannot read its file: {error}") from None
    except apsw.Error as error:
        raise OSError(f"{path} cannot be checkpointed: {error}") from None


def verify(path: Path) -> None:
    """Verify the checksum of every tenant's page in an outer file that nobody has open. Raises
    :class:`Damaged` and OSError."""
    with opened(path) as outer:
        for _ in outer.pages():
            pass


def _cell_count(page: bytes) -> int:
    return page[3] << 8 | page[4]


def _key(interior: bytes, index: int) -> int:
    (cell,) = _read_offset(interior, 12 + 2 * index)
    return _varint(interior, cell + 4)[0]


def _varint(page: bytes, at: int) -> tuple[int, int]:
    """The value of a variable-length integer of up to eight bytes, and the offset after it."""
    value = 0
    while (byte := page[at]) > 127:
        value, at = (value | byte & 127) << 7, at + 1
    return value | byte, at + 1


def _read_state(leaf: bytes) -> State:
    """Parse the only row of the table ``state``. The row has only integers and NULL, so its size,
    its key and each type take one byte."""
    values: list[Any] = []
    try:
        if len(leaf) != PAGE or leaf[0] != _LEAF or _cell_count(leaf) != 1:
            raise IndexError
        header = (leaf[8] << 8 | leaf[9]) + 2
        at = header + leaf[header]
        for kind in leaf[header + 1 : at]:
            value = int.from_bytes(leaf[at : at + _INTEGER_BYTES[kind]], signed=True)
            values.append(None if not kind else value + (kind == 9))
            at += _INTEGER_BYTES[kind]
        return State(*values)
    except IndexError, TypeError:
        raise Damaged("its table of state is malformed") from None
