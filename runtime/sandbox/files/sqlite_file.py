"""Opens SQLite files for import and export, and reads their headers.

Files are opened with apsw, as in sessions, because the SQLite of Python's ``sqlite3`` module may be
too old to parse a tenant's schema."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any, Final, Protocol
from urllib.parse import quote

import apsw

from runtime.common.sql.lexer import ROWIDS, quoted
from runtime.sandbox.functions import add_functions

_FLAGS: Final = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE | apsw.SQLITE_OPEN_URI


class Database(Protocol):
    """The methods of ``apsw.Connection`` that imports and exports use."""

    def execute(self, sql: str, arguments: Sequence[Any] = ..., /) -> Any: ...
    def executemany(self, sql: str, rows: Iterable[Sequence[Any]], /) -> Any: ...
    def serialize(self, name: str, /) -> bytes: ...
    def deserialize(self, name: str, file: bytes, /) -> None: ...
    def limit(self, which: int, limit: int, /) -> int: ...


def connected(file: Path | str = ":memory:") -> AbstractContextManager[Database]:
    """Open the database at a path or a URI, with the extra SQL functions that tenants may use.
    Raises :class:`apsw.Error`."""
    connection = apsw.Connection(str(file), _FLAGS)
    add_functions(connection)
    return closing(connection)


def uri(file: Path) -> str:
    """Return a file's URI. ``Path.as_uri`` imports a module when it is called, which a
    confined sandbox cannot do."""
    return f"file://{quote(bytes(file.absolute()))}"


def immutable(file: Path) -> str:
    """The URI with which SQLite reads this file without locks, and writes nothing beside it."""
    return f"{uri(file)}?immutable=1"


def count(database: Database, table: str) -> int:
    """The number of rows in a table."""
    return database.execute(f"SELECT count(*) FROM {quoted(table)}").fetchall()[0][0]  # noqa: S608 (quoted)


def stored_columns(database: Database, table: str) -> list[str]:
    """Return the columns whose values a copy or a dump of a table must carry: all that are not
    generated, preceded by the rowid if the table has one that no column is an alias of."""
    described: list[tuple[Any, ...]] = database.execute(
        f"PRAGMA table_xinfo({quoted(table)})"
    ).fetchall()
    columns = [name for _n, name, *_rest, hidden in described if not hidden]
    ((*_, has_no_rowid, _strict),) = database.execute(f"PRAGMA main.table_list({quoted(table)})")
    if not has_no_rowid and not _has_rowid_alias(database, table, described):
        taken = {name.lower() for _n, name, *_rest in described}
        columns[:0] = [name for name in ROWIDS if name not in taken][:1]
    return columns


VIRTUAL: Final = 2
STORED: Final = 3
"""The two kinds of generated columns, as ``PRAGMA table_xinfo`` numbers them."""


def generated_columns(database: Database, table: str, kind: int) -> list[str]:
    """Return the names of a table's :data:`VIRTUAL` or :data:`STORED` columns, in their order."""
    query = "SELECT name FROM pragma_table_xinfo(?, 'main') WHERE hidden = ?"
    return [name for (name,) in database.execute(query, [table, kind])]


def _has_rowid_alias(database: Database, table: str, described: Iterable[tuple[Any, ...]]) -> bool:
    """Return whether the table has an INTEGER PRIMARY KEY, which is an alias of its rowid. It is
    recognized as the only kind of primary key that has no index."""
    return any(key for *_before, key, _hidden in described) and not any(
        origin == "pk"
        for _n, _name, _unique, origin, _partial in database.execute(
            f"PRAGMA index_list({quoted(table)})"
        )
    )


MAGIC: Final = b"SQLite format 3\0"
HEADER: Final = 100
"""The size of a SQLite file's header, in bytes."""


def page_size(header: bytes) -> int:
    """Return the page size in bytes. Its two-byte field cannot hold 65536, so 1 stands for that."""
    page = int.from_bytes(header[16:18])
    return page if page > 1 else 65536
