"""Finds out the present state of a running database, without its rqlited.

The state of a database with a write-ahead log is told by an index beside it, which SQLite's
connections share (https://sqlite.org/walformat.html). This code only reads that, and takes no lock.

A state lasts until rqlited folds its log into the database file. Before that, those who need it
for longer get a spare copy of both files. Spare copies have no names, so nothing of them stays
behind.
"""

from __future__ import annotations

import os
import struct
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from threading import Lock
from typing import IO, Final

from attrs import define, field

from runtime.gateway.untrusted.private_file import State

_INDEX: Final = struct.Struct("=12xBxHII8x8s8x")
"""A header of the index: whether it is made, the size of a page, frames, pages, and the marks."""
_TWICE: Final = 2 * _INDEX.size
_FIRST_AT: Final = 136
"""Where the page numbers of the first block begin."""
_FIRST: Final = 4062
"""How many these are. Each later block has more, and begins with them."""
_LATER: Final = 4096
_BLOCK: Final = 1 << 15
_MARKS_AT: Final = 16
"""In the header of the log."""
_PAGE_AT: Final = 16
"""In the header of the database."""
_LARGEST: Final = 1 << 16
"""The size of a page that does not fit into its field."""
_TICK_NS: Final = 20_000_000
"""The time of a file is only this exact."""
SPARE_BYTES: Final = 1 << 30
"""Larger databases get no spare copy."""
_CHUNK: Final = 1 << 20


class Unsteady(Exception):
    """The files change at this moment."""


@define(eq=False)
class LiveFile:
    """The open files of a running database, until rqlited folds its log the next time."""

    database: int
    log: int
    state: State
    """The newest one that a transaction has."""
    spares: tuple[IO[bytes], IO[bytes]]
    opened: ExitStack
    """Closes them."""
    users: int = 0
    """Transactions that read it."""
    _growing: Lock = field(factory=Lock, init=False)
    _copying: Lock = field(factory=Lock, init=False)
    _copied: int = field(default=0, init=False)
    """How much of the log is in its spare copy."""

    @property
    def files(self) -> list[int]:
        """In the order of :data:`runtime.gateway.untrusted.private_file.FILES`."""
        return [self.database, self.log, *(spare.fileno() for spare in self.spares)]

    def is_of(self, state: State, inode: int) -> bool:
        """Whether this state has the same files, and only a longer log."""
        mine = self.state
        return (state.changed, state.marks) == (mine.changed, mine.marks) and (
            os.fstat(self.database).st_ino == inode
        )

    def grow(self, state: State) -> None:
        """Take a state with a longer log. Two that are read at once may come in any order."""
        with self._growing:
            if state.count > self.state.count:
                self.state = state

    def copy(self) -> None:
        """Fill the spare copies, as far as they are not. Raises OSError and :class:`Unsteady`."""
        with self._copying:
            self._copy()

    def _copy(self) -> None:
        state, (database, log) = self.state, self.spares
        if state.size > SPARE_BYTES:
            return
        end = state.log_size
        while self._copied < end:
            part = os.pread(self.log, min(_CHUNK, end - self._copied), self._copied)
            if not part or os.pread(self.log, 8, _MARKS_AT) != state.marks:
                raise Unsteady("the log was folded")
            os.pwrite(log.fileno(), part, self._copied)
            self._copied += len(part)
        at = os.fstat(database.fileno()).st_size
        while at <= state.size:
            part = os.pread(self.database, _CHUNK, at) if at < state.size else b"\0"
            if not part or os.fstat(self.database).st_mtime_ns != state.changed:
                raise Unsteady("the log was folded")
            at += os.pwrite(database.fileno(), part, at)

    def close(self) -> None:
        self.opened.close()


def read(path: str, known: LiveFile | None) -> LiveFile:
    """The files of the database at this path, with its present state. ``known``: those that an
    earlier transaction has; they are given again if they still fit. Raises OSError and
    :class:`Unsteady`."""
    index = os.open(f"{path}-shm", os.O_RDONLY | os.O_CLOEXEC)
    try:
        found = os.stat(path)  # noqa: PTH116 (its numbers are compared)
        if time.time_ns() - found.st_mtime_ns < _TICK_NS:
            raise Unsteady("its log was folded just now")
        state = _state(index, path, found)
        if known is not None and known.is_of(state, found.st_ino):
            known.grow(state)
            return known
        live = _opened(path, state)
        if (
            os.fstat(live.database).st_ino != found.st_ino
            or _state(index, path, found).marks != state.marks
        ):
            live.close()
            raise Unsteady("its rqlited has just started, or has folded its log")
        return live
    finally:
        os.close(index)


def _opened(path: str, state: State) -> LiveFile:
    with ExitStack() as opened:

        def found(name: str) -> int:
            number = os.open(name, os.O_RDONLY | os.O_CLOEXEC)
            opened.callback(os.close, number)
            return number

        def spare() -> IO[bytes]:
            beside = Path(path).parent
            return opened.enter_context(tempfile.TemporaryFile(dir=beside, buffering=0))

        files = found(path), found(f"{path}-wal")
        return LiveFile(*files, state, (spare(), spare()), opened.pop_all())


def _state(index: int, path: str, found: os.stat_result) -> State:
    head = os.pread(index, _TWICE, 0)
    if len(head) < _TWICE or head[: _INDEX.size] != head[_INDEX.size :]:
        raise Unsteady("its index is just being written")
    made, page, frames, pages, marks = _INDEX.unpack_from(head)
    if not made:
        raise Unsteady("its index is not made yet")
    if not page:  # nothing was written since rqlited has started
        with Path(path).open("rb", 0) as database:
            page = int.from_bytes(database.read(_PAGE_AT + 2)[_PAGE_AT:], "big")
    page = page if page > 1 else _LARGEST
    numbers = bytearray()
    at, room = _FIRST_AT, _FIRST
    while (left := frames - len(numbers) // 4) > 0:
        part = os.pread(index, 4 * min(left, room), at)
        if not part:
            raise Unsteady("its index is just being written")
        numbers += part
        at, room = (at // _BLOCK + 1) * _BLOCK, _LATER
    if os.pread(index, _TWICE, 0) != head:
        raise Unsteady("its index has changed meanwhile")
    return State(
        page,
        pages or found.st_size // page,
        bytes(numbers),
        marks,
        found.st_mtime_ns,
        found.st_size,
    )
