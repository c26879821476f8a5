"""The unread rows of a DB-API cursor, in bounded memory."""

from __future__ import annotations

import os
import pickle
import tempfile
import weakref
from collections import deque
from collections.abc import Iterable
from typing import IO

from torpor.errors import TorporError, inherited_query_error
from torpor.values import Row


class RowBuffer:
    """A queue of the unread rows of a query, which arrive in pages. The first page is in memory,
    and later pages are in a temporary file."""

    def __init__(self, first: Iterable[Row]) -> None:
        self.rows = deque(first)
        self.error: TorporError | None = None
        """The error that prevented fetching further rows, or None. The cursor raises it after the
        buffered rows have been read."""
        self.more = False
        """Whether further pages may arrive. If not, reading the buffer needs no session."""
        self._file: IO[bytes] | None = None
        self._pid = 0
        """The id of the process that has created the file."""
        self._offsets: deque[int] = deque()

    def append(self, page: tuple[Row, ...]) -> None:
        if not self.rows and not self._offsets:
            self.rows.extend(page)
            return
        if self._file is None:
            # A forked child shares the file's position, and would move it by closing a buffer.
            self._pid = os.getpid()
            self._file = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115 (see the next line)
            weakref.finalize(self, self._file.close)
        self._offsets.append(self._file.seek(0, os.SEEK_END))
        pickle.dump(page, self._file)

    def load(self) -> bool:
        """Move the next page from the file into :attr:`rows`. Returns False if there is no further
        page."""
        if self._file is None or not self._offsets:
            return False
        if self._pid != os.getpid():
            self.error = inherited_query_error()
            return False
        self._file.seek(self._offsets[0])
        page = pickle.load(self._file)  # noqa: S301 (our own file, which has no name)
        # These two statements call nothing, so no signal handler runs between them.
        self.rows += page
        del self._offsets[0]
        return True
