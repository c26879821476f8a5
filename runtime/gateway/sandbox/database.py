"""Opens a file for an import or an export, with the version of SQLite that sessions have.

Python's own SQLite may be older, and then cannot read every schema (F246, F265).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any, Final, Protocol

import apsw

_FLAGS: Final = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE | apsw.SQLITE_OPEN_URI


class Database(Protocol):
    """What is used of a connection. apsw's own hints name a class that Python 3.11 has not."""

    def execute(self, sql: str, arguments: Sequence[Any] = ..., /) -> Any: ...
    def serialize(self, name: str, /) -> bytes: ...
    def deserialize(self, name: str, file: bytes, /) -> None: ...
    def limit(self, which: int, most: int, /) -> int: ...


def connected(file: Path | str = ":memory:") -> AbstractContextManager[Database]:
    """``file``: a path or a URI. Raises :class:`apsw.Error`."""
    return closing(apsw.Connection(str(file), _FLAGS))
