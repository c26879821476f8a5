"""A SQLite database in memory, which records what a migration tool does to it."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from typing import Any, Final, Self, cast

import apsw

from torpor import sql_text

_SCHEMA_TABLES: Final = ("sqlite_master", "sqlite_temp_master", "pragma_")
_NEW_ID: Final = 7_310_594_862_000_000
"""Is added to the id of each inserted row, to reveal a later statement that uses that id."""


class Recorder(sqlite3.Connection):
    """A database that records what changes it."""

    def __init__(self) -> None:
        # The authorizer is not called for a cached statement.
        super().__init__(":memory:", autocommit=True, cached_statements=0)
        self.statements: list[str] = []
        self.sources: list[str] = []
        """What the current statement reads, apart from the schema."""
        self.dependency = ""
        """How the program depends on rows, in words that can follow its name. This is no
        exception, because the program could catch that."""
        self.set_authorizer(self._note_read)

    def _note_read(self, action: int, table: str | None, name: str | None, *_: object) -> int:
        if action == sqlite3.SQLITE_READ and table and not table.startswith(_SCHEMA_TABLES):
            self.sources.append(f"rows of {table}")
        if action == sqlite3.SQLITE_FUNCTION and name in ("last_insert_rowid", "changes"):
            self.sources.append(f"{name}()")
        return sqlite3.SQLITE_OK

    def literal(self, value: object) -> str:
        (adapted,) = super().execute("SELECT ?", [value]).fetchone()
        text = apsw.format_sql_value(adapted)
        return f"({text})" if text.startswith("-") else text  # `1 -?` must not become a comment.

    def cursor(self, factory: Any = None) -> Any:  # noqa: ARG002 (only ours records)
        return super().cursor(Cursor)

    def execute(self, sql: str, parameters: Any = (), /) -> Any:
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, rows: Any, /) -> Any:
        return self.cursor().executemany(sql, rows)

    def executescript(self, script: str, /) -> Any:
        return self.cursor().executescript(script)


class _RowCount(int):
    """How many rows a statement has changed. A revision may print that, but not decide by it."""

    recorder: Recorder

    def _compare(self, *_: object) -> bool:
        self.recorder.dependency = "decides by the number of rows that a statement has changed"
        return False

    __bool__ = __eq__ = __ne__ = __lt__ = __le__ = __gt__ = __ge__ = _compare
    __hash__ = int.__hash__


class Cursor(sqlite3.Cursor):
    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        recorder = cast("Recorder", self.connection)
        sql = sql_text.with_literals(sql, parameters, recorder.literal)
        recorder.sources.clear()
        super().execute(sql)
        if self.description is None or next(sql_text.split(sql)).kind is sql_text.Kind.DML:
            recorder.statements.append(sql.strip())
        if self.description is not None and recorder.sources:
            recorder.dependency = f"reads {recorder.sources[0]} in Python"
        if str(_NEW_ID).rstrip("0") in sql:
            recorder.dependency = "uses the id that a new row has got"
        return self

    def executemany(self, sql: str, rows: Iterable[Any], /) -> Self:
        for parameters in rows:
            self.execute(sql, parameters)
        return self

    def executescript(self, script: str, /) -> Self:
        for statement in sql_text.split(script):
            self.execute(statement.text)
        return self

    @property
    def lastrowid(self) -> int:
        return _NEW_ID + (super().lastrowid or 0)

    @property
    def rowcount(self) -> int:
        count = _RowCount(super().rowcount)
        count.recorder = cast("Recorder", self.connection)
        return count
