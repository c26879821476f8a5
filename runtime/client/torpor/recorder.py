"""A SQLite database in memory, which records what a migration tool does to it.

The recording stands for every tenant, so the program may only send statements and inspect the
schema. All else that it could learn here is a *dependency*: a tenant might have answered otherwise.
"""

from __future__ import annotations

import dis
import re
import sqlite3
import sys
import time
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from typing import Any, Final, Self, cast

import apsw

from torpor import outside, sql_text

_PRAGMAS: Final = frozenset(
    {"table_info", "table_xinfo", "table_list", "index_info", "index_xinfo", "index_list"}
    | {"foreign_key_list", "database_list", "collation_list", "function_list", "compile_options"}
    | {"foreign_keys", "defer_foreign_keys", "legacy_alter_table", "read_uncommitted"}
    | {"journal_mode", "busy_timeout", "synchronous"}
)
"""The pragmas that show only the schema, or a setting of the connection."""
_SCHEMA_TABLES: Final = frozenset(
    {"sqlite_master", "sqlite_schema", "sqlite_temp_master", "sqlite_temp_schema"}
    | {f"pragma_{name}" for name in _PRAGMAS}
)
_PURE_FUNCTIONS: Final = """
    SELECT name FROM pragma_function_list WHERE flags & 0x800 OR type <> 's'
        OR name IN ('sqlite_version', 'sqlite_compileoption_used', 'current_timestamp')"""
"""Lists the functions that reveal nothing but their arguments. 0x800 is SQLITE_DETERMINISTIC."""
_VECTOR_FUNCTIONS: Final = (
    *("libsql_vector_idx", "vector_extract", "vector_distance_cos", "vector_distance_l2"),
    *("vector", "vector32", "vector64", "vector1bit", "vector8", "vector16", "vectorb16"),
)
"""Functions that tenants have. Statements with them only have to compile here."""
_OTHER_METHODS: Final = frozenset(vars(sqlite3.Connection)) - {
    *("cursor", "execute", "executemany", "executescript", "commit", "getlimit"),
    *("autocommit", "isolation_level", "in_transaction", "row_factory", "text_factory"),
}
"""What a connection can do apart from sending statements. None of it reaches a tenant."""
_PRINTED_NUMBER: Final = "7310594862"
"""The text of an :class:`_Unknown`, which reveals a statement that was formatted with one."""
_ISO_TIME: Final = re.compile(
    r"\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z|[+-]\d\d:?\d\d)?)?"
    r"|\b\d\d:\d\d:\d\d(?:\.\d+)?"
)
_UNIX_TIME: Final = re.compile(r"(?<![\w.])(\d{10})(?:\.\d+|(?:\d{3}){0,3})(?!\w)")
_NEAR_S: Final = 24 * 3600


def without_times(text: str) -> str:
    """Mask the times in SQL or in a value's text: ISO 8601, and Unix times within a day of now, in
    any unit from seconds to nanoseconds."""
    now = time.time()  # noqa: TID251 (the migration has read this clock)

    def masked(number: re.Match[str]) -> str:
        return "<time>" if abs(int(number[1]) - now) < _NEAR_S else number[0]

    return _UNIX_TIME.sub(masked, _ISO_TIME.sub("<time>", text))


def _regexp(pattern: object, value: object) -> bool | None:
    return None if None in (pattern, value) else re.search(str(pattern), str(value)) is not None


class Recorder(sqlite3.Connection):
    """A database that records what changes it."""

    _is_watching = False

    def __init__(self, *, detect_types: int = 0) -> None:
        # The authorizer is not called for a cached statement.
        super().__init__(
            ":memory:", detect_types=detect_types, autocommit=True, cached_statements=0
        )
        self.statements: list[str] = []
        """The statements that have changed the database, with literals for their parameters."""
        self.sources: list[str] = []
        """What the current statement reads, apart from the schema."""
        self.dependency = ""
        """The program's first dependency, in words that can follow its name. This is no exception,
        because the program could catch that."""
        self.has_inspected = False
        """Whether the program has made a query, so that its statements may depend on the schema."""
        self._pure_functions = {name for (name,) in sqlite3.Cursor(self).execute(_PURE_FUNCTIONS)}
        for name in _VECTOR_FUNCTIONS:
            self.create_function(name, -1, lambda *_: b"", deterministic=True)
        self.create_function("regexp", 2, _regexp, deterministic=True)
        self.set_authorizer(self._authorize)

    def depend(self, how: str) -> None:
        self.dependency = self.dependency or how

    def record(self, sql: str) -> None:
        self.statements.append(sql.strip())

    @contextmanager
    def watching(self, *, blocks: bool = False) -> Generator[None]:
        """Also count it as a dependency if the program uses another connection or process, or a
        method of this connection that sends no statement, such as ``create_function``. With
        ``blocks``, the use of another connection or process raises RuntimeError too."""

        def report(how: str) -> None:
            self.depend(how)
            if blocks:
                raise RuntimeError(f"a recorded migration {how}")

        self._is_watching = True
        try:
            with outside.watched(self, report):
                yield
        finally:
            self._is_watching = False

    def __getattribute__(self, name: str) -> Any:
        if name in _OTHER_METHODS and name[0].islower() and self._is_watching:
            self.depend(f"uses the connection's {name}")
        return super().__getattribute__(name)

    def _authorize(self, action: int, first: str | None, second: str | None, *_: object) -> int:
        name = (first or "").lower()
        if action == sqlite3.SQLITE_READ and name not in _SCHEMA_TABLES:
            self.sources.append(f"rows of {first}")
        if action in (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE):
            # The first use of a table-valued pragma counts as an update of the schema.
            self.sources += [] if name in _SCHEMA_TABLES else [f"rows of {first}"]
        if action == sqlite3.SQLITE_PRAGMA and name not in _PRAGMAS:
            self.sources.append(f"PRAGMA {name}")
        if action == sqlite3.SQLITE_FUNCTION and second not in self._pure_functions:
            self.sources.append(f"{second}()")
        # VACUUM attaches a temporary database, whose name is empty.
        if action == sqlite3.SQLITE_ATTACH and first != "" and self._is_watching:
            self.depend("attaches another database")
            return sqlite3.SQLITE_DENY
        return sqlite3.SQLITE_OK

    def literal(self, value: object) -> str:
        (adapted,) = sqlite3.Cursor(self).execute("SELECT ?", [value]).fetchone()
        text = apsw.format_sql_value(adapted)
        return f"({text})" if text.startswith("-") else text  # `1 -?` must not become a comment.

    def cursor(self, factory: Any = None) -> Any:
        """Return a cursor of the class ``factory`` if that records, and else a :class:`Cursor`."""
        records = Cursor in getattr(factory, "__mro__", ())
        return super().cursor(factory if records else Cursor)

    def execute(self, sql: str, parameters: Any = (), /) -> Any:
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, rows: Any, /) -> Any:
        return self.cursor().executemany(sql, rows)

    def executescript(self, script: str, /) -> Any:
        return self.cursor().executescript(script)


class _Unknown:
    """A number that differs between tenants. A program may pass it on and print it. It is no int,
    because Python uses the value of one without calling any method."""

    def __init__(self, recorder: Recorder, meaning: str) -> None:
        self._recorder = recorder
        self._meaning = meaning

    def _use(self, *_: object) -> bool:
        self._recorder.depend(f"uses {self._meaning}")
        return False

    def __index__(self) -> int:
        return int(self._use())

    def __int__(self) -> int:
        # The operator % calls this for `%d`, as in a log message, and only a text comes of it.
        caller = sys._getframe(1)  # pyright: ignore[reportPrivateUsage]
        is_formatted = dis.opname[caller.f_code.co_code[caller.f_lasti]] == "BINARY_OP"
        return int(_PRINTED_NUMBER) if is_formatted else self.__index__()

    def __format__(self, _specification: str = "") -> str:
        return _PRINTED_NUMBER

    __repr__ = __format__
    __hash__ = object.__hash__
    __bool__ = __eq__ = __ne__ = __lt__ = __le__ = __gt__ = __ge__ = __conform__ = _use
    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __neg__ = __abs__ = _use
    __truediv__ = __rtruediv__ = __floordiv__ = __rfloordiv__ = __mod__ = __and__ = _use


class Cursor(sqlite3.Cursor):
    FAILURE: Final = "goes on after a statement has failed"
    """The dependency after any error. It is meaningless if that error has ended the program."""

    @property
    def _recorder(self) -> Recorder:
        return cast("Recorder", self.connection)

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        recorder = self._recorder
        try:
            sql = sql_text.with_literals(sql, parameters, recorder.literal)
            if _PRINTED_NUMBER in sql:
                recorder.depend("uses the id of a new row, or a number of rows, in a statement")
            recorder.sources.clear()
            super().execute(sql)
        except sqlite3.Error:
            recorder.depend(self.FAILURE)
            raise
        if self.description is None or next(sql_text.split(sql)).kind is sql_text.Kind.DML:
            recorder.record(sql)
        if self.description is not None:
            recorder.has_inspected = True
            if recorder.sources:
                recorder.depend(f"reads {recorder.sources[0]} in Python")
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
    def lastrowid(self) -> Any:
        return _Unknown(self._recorder, "the id that a new row has got")

    @property
    def rowcount(self) -> Any:
        return _Unknown(self._recorder, "the number of rows that a statement has changed")
