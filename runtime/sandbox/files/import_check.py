"""Validates the schema and the pages of an untrusted SQLite file.

An imported file may contain only what SQL statements could have created, and a damaged file is
rejected as a whole. To check that, SQLite has to read the file, and to evaluate some of its
definitions. So a gateway does this only in a confined process
(:mod:`runtime.sandbox.files.import_build`)."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import apsw
from attrs import frozen

from runtime.common.requests.problems import ApiError
from runtime.common.sql import lexer
from runtime.sandbox.files.sqlite_file import HEADER, MAGIC, Database, page_size
from runtime.sandbox.functions import MODULES

_INTERNAL: Final = frozenset(
    {
        "CREATE TABLE sqlite_sequence(name,seq)",
        "CREATE TABLE sqlite_stat1(tbl,idx,stat)",
    }
)
"""The definitions of the tables that SQLite creates by itself. An import rejects other names that
begin with ``sqlite_``, except those in :data:`LEFT_OUT`."""
LEFT_OUT: Final = {
    "sqlite_stat2": "samples for the query planner",
    "sqlite_stat3": "samples for the query planner",
    "sqlite_stat4": "samples for the query planner",
    "sqlite_torpor": "the state of Torpor 0.2.0",
    "sqlite_torpor_keys": "the idempotency keys of Torpor 0.2.0",
}
"""The tables that are not imported, and what they contain."""
_MALFORMED_ENTRIES: Final = """SELECT quote(name) FROM sqlite_schema
    WHERE typeof(name) != 'text' OR typeof(sql) NOT IN ('text', 'null')
    OR coalesce(type, '') NOT IN ('table', 'index', 'view', 'trigger')"""
"""Finds malformed entries of the schema. SQLite accepts such entries, though it never writes them,
and the import would silently leave them out."""
_MISTYPED: Final = re.compile(r"(?:NUMERIC|TEXT|non-[A-Z]+) value in (.*)", re.DOTALL)
"""Matches the finding of ``PRAGMA quick_check`` that a value does not have its column's type. That
happens after ADD COLUMN with some defaults, and after libSQL's ALTER COLUMN. When the import
inserts such a value, SQLite converts it, or fails if the table is STRICT and it cannot."""
_HARMLESS: Final = (
    "NULL value in ",
    "CHECK constraint failed in ",
    "malformed inverted index ",
    "unable to validate the inv",
)
"""The beginnings of findings of ``PRAGMA quick_check`` that do not mean damage. They also appear
after ADD COLUMN or libSQL's ALTER COLUMN, and for a full-text index that lags behind its content. A
NULL that really violates a constraint fails when the import inserts it, and
:mod:`runtime.sandbox.files.import_verify` reports the rest."""
_MVCC_VERSIONS: Final = b"\xff\xff"
"""The two bytes at offset 18 of the header (the versions of the file format) in a file whose
journal mode is Turso's MVCC."""


@frozen
class Definition:
    """An entry of a database's schema."""

    kind: str
    """``table``, ``index``, ``view`` or ``trigger``."""
    name: str
    sql: str


Kinds = defaultdict[str, list[Definition]]
"""The definitions of a database, grouped by kind: ``table``, ``index``, ``view`` and ``trigger``.
Virtual tables and their shadow tables are under ``virtual`` and ``shadow``, not under ``table``."""


def check_whole(file: Path) -> None:
    """Check by its header and its size that a file is a SQLite database whose last page is
    complete. Raises :class:`ApiError` if it is not, or if it is in Turso's MVCC mode, which SQLite
    cannot read. Also raises OSError."""
    with file.open("rb") as start:
        head = start.read(HEADER)
        size = file.stat().st_size
    if not head.startswith(MAGIC) or size < 512:
        raise ApiError("invalid-file", "it is not an SQLite database")
    if head[18:20] == _MVCC_VERSIONS:
        raise ApiError(
            "invalid-file",
            "it is in Turso's MVCC mode, which SQLite cannot read: open it with Turso, run "
            "PRAGMA journal_mode = WAL, close it, and import it again",
        )
    if size % page_size(head):
        raise ApiError("invalid-file", "it is cut short: its last page is not whole")


def definitions(
    database: Database, *, admin: bool = True, mistyped: Callable[[str], object] = lambda _: None
) -> Kinds:
    """Check that a database is not damaged, and return its schema without SQLite's own tables. The
    schema may contain only what SQL statements could have created, and virtual tables only if the
    caller is an ``admin``. ``mistyped`` is called with ``table.column`` for each value that the
    import will convert. Raises :class:`ApiError` and apsw.Error."""
    database.execute("PRAGMA cell_size_check = ON")
    if malformed := database.execute(_MALFORMED_ENTRIES).fetchone():
        raise ApiError(
            "invalid-file", f"its entry {malformed[0]} in sqlite_schema was changed by hand"
        )
    # Validate the definitions first, because the check of the data evaluates some of them.
    entries: list[tuple[str, str, str | None]] = database.execute(
        "SELECT type, name, sql FROM sqlite_schema ORDER BY rowid"
    ).fetchall()
    schema = [
        Definition(kind, name, _validated(name, sql))
        for kind, name, sql in entries
        if sql and sql not in _INTERNAL and name not in LEFT_OUT
    ]
    # Reject virtual tables now, because the steps below run their native code on the file's pages.
    for definition in schema if not admin else ():
        if module_of(definition.sql) is not None:
            raise ApiError(
                "forbidden",
                f"a file with the virtual table {definition.name!r} needs the scope admin: upload "
                "it without that table, and then create and fill the table with SQL",
            )
    tables = {name: kind for _place, name, kind, *_ in database.execute("PRAGMA main.table_list")}
    kinds: Kinds = defaultdict(list)
    for entry in schema:
        if entry.kind == "table" and entry.name not in tables:
            raise ApiError("invalid-file", f"its table {entry.name!r} was renamed by hand")
        kinds[tables[entry.name] if entry.kind == "table" else entry.kind].append(entry)
    for finding in _quick_check(database, [*tables]):
        if column := _MISTYPED.fullmatch(finding):
            mistyped(column[1])
        elif finding != "ok" and not finding.startswith(_HARMLESS):
            raise ApiError("invalid-file", f"it is damaged: {' '.join(finding[:200].split())}")
    return kinds


def _quick_check(database: Database, tables: list[str]) -> Iterator[str]:
    """Yield the findings of SQLite's check, perhaps more than once.

    The check reads all pages first, and then evaluates the definitions of each table. An error in
    one of those ends it, but is not damage, and later steps of the import report it by name. So the
    tables are then checked one by one."""
    try:
        for (finding,) in database.execute("PRAGMA quick_check(2147483647)"):
            yield finding
    except apsw.SQLError:
        for table in tables:
            with suppress(apsw.SQLError):
                for (finding,) in database.execute(f"PRAGMA quick_check({lexer.quoted(table)})"):
                    yield finding


def module_of(sql: str) -> str | None:
    """Return the module of a virtual table in lower case, or None for any other definition."""
    head = lexer.words(sql, 10)
    if head[1] != "virtual":
        return None
    return lexer.unquoted(head[head.index("using") + 1]) if "using" in head[:-1] else ""


def _validated(name: str, sql: str) -> str:
    """Return the SQL of an entry of ``sqlite_schema``. Raises :class:`ApiError` unless it is a
    single CREATE statement that Torpor would also accept from a client."""
    if name.lower().startswith("sqlite_"):
        raise ApiError("invalid-file", f"the name {name!r} is reserved")
    (text, verb), *more = lexer.split(sql, 1)
    if more or verb != "create" or "\0" in sql:
        raise ApiError("invalid-file", f"{name!r}: it is not one definition")
    module = module_of(sql)
    if module is not None and module not in MODULES:
        raise ApiError(
            "invalid-file",
            f"{name!r}: the module {module!r} is not available: drop that table in the source",
        )
    return text
