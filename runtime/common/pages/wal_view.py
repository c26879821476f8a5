"""Reads one committed state of the *outer file*, which is the SQLite file that rqlited replicates.

The files may belong to a running rqlited. They are read as bytes and never locked, because a reader
that SQLite knows of can make rqlited's snapshot fail and lose rows (P36). The index of the
write-ahead log says which frames are committed (https://sqlite.org/walformat.html).

Without a lock, rqlited may checkpoint at any time. So the index is checked after each read, and
:class:`ViewLost` is raised if the bytes may belong to a later state.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from runtime.common.pages.layout import PAGE, empty_file
from runtime.common.pages.vfs import File

_INDEX: Final = struct.Struct("=8xIB3xII8x8s8x")
"""The header of the WAL index, which SQLite stores twice. The fields read here are its count of
commits, whether it is initialized, the number of frames, the database's size in pages, and the
salt."""
_STAMP: Final = struct.Struct("=?3xI")
_STAMP_AT: Final = 120
"""The offset in the WAL index at which :func:`stamp` stores its value. SQLite locks the eight bytes
there, but never reads or writes them."""
_SALT: Final = slice(32, 40)
_BACKFILL: Final = struct.Struct("=128xI")
"""Extracts from the WAL index how many frames a checkpoint has begun to copy into the database
file."""
_FIRST_FRAME: Final = 34
"""How many slots for page numbers the header takes up in the first block of the WAL index."""
_BLOCK_FRAMES: Final = 4096
_BLOCK_BYTES: Final = 1 << 15
_LOG_HEADER: Final = 32
_FRAME_HEADER: Final = 24
_READ_AHEAD: Final = 32
"""How many pages are read from the database file at once, if the requested page lies shortly after
the last one that was read."""
_NEARBY_PAGES: Final = 4
_RECENT_FRAMES: Final = 64


class ViewLost(Exception):
    """Raised if the committed state that is being read is no longer available, as after a
    checkpoint, or if rqlited is just changing the WAL index."""


class FilesReplaced(Exception):
    """Raised if rqlited has deleted the files that are being read. It makes new ones when it
    starts, or installs a snapshot."""


class _Header(NamedTuple):
    """Identifies a committed state by the WAL's salt, the number of committed frames in the WAL,
    and the database's size in pages."""

    salt: bytes
    frames: int
    pages: int
    commits: int | None = None
    """How many transactions have led to this state, or None if that is unknown; see
    :attr:`WalView.commits`."""


def stamp(index: int, commits: int) -> bool:
    """Record in a new index how many ``commits`` its database had before the index was made. SQLite
    counts all later ones there, whoever makes them, and no checkpoint resets that count.

    ``index`` is a descriptor. Returns False, and changes nothing, if the index has a stamp."""
    is_stamped, _ = _STAMP.unpack(os.pread(index, _STAMP.size, _STAMP_AT))
    if not is_stamped:
        os.pwrite(index, _STAMP.pack(True, commits % (1 << 32)), _STAMP_AT)
    return not is_stamped


class Borrowed(list[int]):
    """Descriptors that belong to another :class:`WalView`. A sandbox may not duplicate them."""


class WalView(File):
    """A state of the outer file. SQLite can open it as a file that is only read.

    Args:
        files: Descriptors of the database, its log and the log's index; of the database alone, if
            nobody has it open; or none, for a new database. :meth:`close` closes them, unless they
            are :class:`Borrowed`.
    """

    def __init__(self, files: Sequence[int]) -> None:
        self._files = list(files)
        self._owns_files = not isinstance(files, Borrowed)
        self._live = len(files) == 3
        self._salt = b""
        self._frames = 0
        self._size = 0
        self._newest: dict[int, int] = {}
        """Maps the number of each page in the WAL to the last frame that has it, up to the state
        that is being read."""
        self._ahead = 0, b""
        """The pages that were read ahead from the database file: the number of the first, and their
        bytes."""
        self._last_read = 0
        self._counter = 0
        self.commits: int | None = None
        """How many transactions the database had committed at this state, modulo 2**32. It is None
        if that is unknown, because there is no WAL index with a :func:`stamp`, or after
        :meth:`rewind`."""

    def close(self) -> None:
        files, self._files = self._files, []
        for file in files if self._owns_files else ():
            os.close(file)

    def is_newest(self) -> bool:
        """Return whether rqlited has committed nothing since the state that this view shows."""
        try:
            return not self._live or self._header()[:2] == (self._salt, self._frames)
        except ViewLost:
            return False

    def refresh(self) -> bool:
        """Move to the newest committed state, and return whether that is another one. Raises
        :class:`FilesReplaced`, and :class:`ViewLost` if the caller has to try again."""
        salt, frames, pages, self.commits = self._newest_state()
        if (salt, frames) == (self._salt, self._frames):
            return False
        self._move(salt, frames, pages)
        return True

    def rewind(self) -> None:
        """Move to the state of the database file without its log, as the last checkpoint has left
        it. Reads fail if another checkpoint has begun since. Raises as :meth:`refresh` does."""
        self.commits = None
        self._move(self._newest_state().salt, 0, 0)

    def recent_page(self, number: int) -> bytes:
        """Return the newest version of a page, quickly if a recent commit has written it. This
        usually reads only the end of the WAL index, so the view must not be used for other pages
        afterwards. Raises as :meth:`refresh` does."""
        self._salt, frames, _, self.commits = self._newest_state()
        self._newest = {}
        self._ahead = 0, b""
        for first in (max(0, frames - _RECENT_FRAMES), 0):
            if number not in self._newest:
                self._frames = first
                self._read_index(frames)
        return self.page(number)

    def _newest_state(self) -> _Header:
        if self._live and not all(os.fstat(file).st_nlink for file in self._files[::2]):
            raise FilesReplaced
        return self._header() if self._live else _Header(b"-", 0, 0)

    def _move(self, salt: bytes, frames: int, pages: int) -> None:
        if salt != self._salt or frames < self._frames:
            self._salt = salt
            self._frames = 0
            self._newest = {}
        self._ahead, self._counter = (0, b""), (self._counter + 1) % (1 << 31)
        self._read_index(frames)
        file_bytes = os.fstat(self._files[0]).st_size if self._files else len(empty_file())
        self._size = pages * PAGE or file_bytes

    def page(self, number: int) -> bytes:
        """Return a page of this state, which is short if the file ends within or before it. Raises
        :class:`ViewLost`."""
        if (frame := self._newest.get(number)) is not None:
            at = _LOG_HEADER + frame * (_FRAME_HEADER + PAGE) + _FRAME_HEADER
            return self._checked(os.pread(self._files[1], PAGE, at))
        first, pages = self._ahead
        if 0 <= (at := (number - first) * PAGE) < len(pages):
            return pages[at : at + PAGE]
        if not self._files:
            return empty_file()[(number - 1) * PAGE : number * PAGE]
        count = _READ_AHEAD if 0 < number - self._last_read <= _NEARBY_PAGES else 1
        self._last_read = number + count - 1
        pages = self._checked(os.pread(self._files[0], count * PAGE, (number - 1) * PAGE))
        if count > 1:
            self._ahead = number, pages
        return pages[:PAGE]

    def _checked(self, data: bytes) -> bytes:
        """Return ``data``, which was just read from the files. Raises :class:`ViewLost` if a
        checkpoint may have overwritten those bytes with a later state."""
        if self._live:
            head = os.pread(self._files[2], _BACKFILL.size, 0)
            if head[_SALT] != self._salt or _BACKFILL.unpack(head)[0] > self._frames:
                raise ViewLost
        return data

    def _header(self) -> _Header:
        size = _STAMP_AT + _STAMP.size
        head = os.pread(self._files[2], size, 0)
        if len(head) == size and head[: _INDEX.size] == head[_INDEX.size : 2 * _INDEX.size]:
            counted, initialized, frames, pages, salt = _INDEX.unpack_from(head)
            is_stamped, earlier = _STAMP.unpack_from(head, _STAMP_AT)
            if initialized:
                commits = (earlier + counted) % (1 << 32) if is_stamped else None
                return _Header(salt, frames, pages, commits)
        raise ViewLost  # rqlited is writing the header just now.

    def _read_index(self, frames: int) -> None:
        while self._frames < frames:
            block, at = divmod(self._frames + _FIRST_FRAME, _BLOCK_FRAMES)
            count = min(frames - self._frames, _BLOCK_FRAMES - at)
            numbers = os.pread(self._files[2], 4 * count, block * _BLOCK_BYTES + 4 * at)
            if len(numbers) != 4 * count:
                self._salt = b""
                raise ViewLost
            frame_numbers = range(self._frames, self._frames + count)
            self._newest.update(zip(memoryview(numbers).cast("I"), frame_numbers, strict=True))
            self._frames += count

    # The methods of apsw.VFSFile.

    def xRead(self, amount: int, offset: int) -> bytes:
        index, begin = divmod(offset, PAGE)
        page = self.page(index + 1)
        if not index:
            # SQLite must not look for the write-ahead log, so the header says that there is none.
            # SQLite drops its page cache when the change counter differs from the last one it saw.
            counter = self._counter.to_bytes(4)
            page = b"".join(
                (page[:18], b"\1\1", page[20:24], counter, page[28:92], counter, page[96:])
            )
        return page[begin : begin + amount]

    def xFileSize(self) -> int:
        return self._size
