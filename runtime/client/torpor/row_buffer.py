"""The unread rows of a DB-API cursor, in bounded memory."""

from __future__ import annotations

import pickle
import tempfile
import weakref
from collections import deque
from collections.abc import Iterable
from os import SEEK_END
from typing import IO

from torpor.errors import TorporError
from torpor.values import Row


class RowBuffer:
    """A queue of the unread rows of a query, which arrive in pages. The first page is in memory,
    and later pages are in a temporary file."""

    def __init__(self, first: Iterable[Row]) -> None:
        self.rows = deque(first)
        self.error: TorporError | None = None
        """The error that prevented fetching further rows, or None. The cursor raises it after the
        buffered rows have been read."""
        self._file: IO[bytes] | None = None
        self._offsets: deque[int] = deque()

    def append(self, page: tuple[Row, ...]) -> None:
        if not self.rows and not self._offsets:
            self.rows.extend(page)
            return
        if self._file is None:
            self._file = tempfile.TemporaryFile()  # noqa: SIM115 (it lives as long as this object)
            weakref.finalize(self, self._file.close)
        self._offsets.append(self._file.seek(0, SEEK_END))
        pickle.dump(page, self._file)

    def load(self) -> bool:
        """Move the next page from the file into :attr:`rows`. Returns False if there is no further
        page."""
        if self._file is None or not self._offsets:
            return False
        self._file.seek(self._offsets.popleft())
        self.rows.extend(pickle.load(self._file))  # noqa: S301 (our own file, which has no name)
        return True
