"""Writes a database as the statements that make the same one again.

- The statements only add. The first one fails, and the whole transaction with it, when there is
  already a table. So nothing is lost, however late they arrive (F122).
- Every value is exact. SQLite reads a real number with fewer than 18 digits sometimes as one of its
  neighbours (measured on 3.45.1), so all are written with 18.
- The contents of a virtual table are in its *shadow* tables, which are copied like any others. The
  virtual table itself is only a row of ``sqlite_schema``, so rqlited never runs its module.
"""

from __future__ import annotations

import codecs
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

from attrs import frozen

from runtime.gateway.sandbox.sqlite_file import Database
from runtime.gateway.sql.batch import FAILS, SCHEMA_EDITED, WRITABLE
from runtime.gateway.sql.lexer import ROWIDS, literal, quoted
from runtime.gateway.sql.messages import KEYS, STAGING, STATE

ONLY_IF_EMPTY: Final = (
    f"{FAILS}EXISTS (SELECT 1 FROM sqlite_schema "
    f"WHERE type = 'table' AND name NOT GLOB 'sqlite_*' AND name NOT GLOB '{STAGING}*')"
)
"""This fails when there is a table."""
LENGTH: Final = 256 << 10
"""An INSERT ends after the row with which it has this many characters."""


@frozen
class Definition:
    """An entry of a database's schema."""

    kind: str
    """``table``, ``index``, ``view`` or ``trigger``."""
    name: str
    sql: str
    """Its statement."""


Kinds = defaultdict[str, list[Definition]]
"""Definitions by their kind. That of a table may also be ``virtual``, ``shadow``, or ``ours``."""


def statements(database: Database, schema: Iterable[Definition]) -> Iterator[str]:
    """The statements, in their order, for one transaction. ``schema``: all definitions that have a
    text, except those that SQLite makes by itself. Raises :class:`apsw.Error`."""
    yield ONLY_IF_EMPTY
    kinds = by_kind(database, schema)
    for one in with_rows(kinds):
        if one.name != KEYS:
            yield one.sql
        yield from _rows(
            database, one.name, verb="INSERT OR IGNORE" if one.name == KEYS else "INSERT"
        )
    yield from after_the_rows(database, kinds)


def by_kind(database: Database, schema: Iterable[Definition]) -> Kinds:
    tables = {name: kind for _place, name, kind, *_ in database.execute("PRAGMA main.table_list")}
    kinds: Kinds = defaultdict(list)
    for one in schema:
        if one.name == KEYS:
            kinds["ours"].append(one)
        elif not one.name.startswith(STATE):
            kinds[tables[one.name] if one.kind == "table" else one.kind].append(one)
    return kinds


def with_rows(kinds: Kinds) -> list[Definition]:
    """The tables whose rows are copied."""
    return [*kinds["table"], *kinds["shadow"], *kinds["ours"]]


def after_the_rows(database: Database, kinds: Kinds) -> Iterator[str]:
    """Sequences, virtual tables, indexes, views, triggers, statistics, and settings."""
    yield from _sequences(database, with_rows(kinds))
    for one in kinds["virtual"]:
        row = f"'table', {literal(one.name)}, {literal(one.name)}, 0, {literal(one.sql)}"
        yield f"{WRITABLE}; INSERT INTO sqlite_schema VALUES ({row}); {SCHEMA_EDITED}"
    if _has(database, STATE):
        for (enabled,) in database.execute(f"SELECT foreign_keys FROM {STATE} LIMIT 1").fetchall():
            yield f"UPDATE {STATE} SET foreign_keys = {bool(enabled):d}"
    for kind in ("index", "view", "trigger"):
        yield from (one.sql for one in kinds[kind])
    if _has(database, "sqlite_stat1"):
        yield "ANALYZE sqlite_schema"  # makes the table for the statistics
        yield "DELETE FROM sqlite_stat1"
        yield from _rows(database, "sqlite_stat1")
        yield "ANALYZE sqlite_schema"  # reads them, as a member does that starts later
    for pragma in ("user_version", "application_id"):
        ((value,),) = database.execute(f"PRAGMA {pragma}")
        yield f"PRAGMA {pragma} = {value}"


def _sequences(database: Database, tables: Iterable[Definition]) -> Iterator[str]:
    """The last ids that AUTOINCREMENT has given."""
    counted = {one.name for one in tables if "AUTOINCREMENT" in one.sql.upper()}
    if _has(database, "sqlite_sequence"):
        for name, last in database.execute("SELECT name, seq FROM sqlite_sequence").fetchall():
            if name in counted and isinstance(last, int):
                yield f"DELETE FROM sqlite_sequence WHERE name = {_text(name.encode())}"
                yield f"INSERT INTO sqlite_sequence VALUES ({_text(name.encode())}, {last})"


def _has(database: Database, table: str) -> bool:
    return bool(database.execute("SELECT 1 FROM sqlite_schema WHERE name = ?", [table]).fetchall())


def _rows(database: Database, table: str, *, verb: str = "INSERT") -> Iterator[str]:
    """The statements that insert all rows of a table."""
    columns = columns_of(database, table)
    begin = f"{verb} INTO {quoted(table)}({', '.join(map(quoted, columns))}) VALUES "
    return (begin + values for _count, values in values_of(database, table, columns))


def columns_of(database: Database, table: str) -> list[str]:
    """The columns that are not computed, and the rowid."""
    described: list[tuple[Any, ...]] = database.execute(
        f"PRAGMA table_xinfo({quoted(table)})"
    ).fetchall()
    columns = [name for _n, name, *_rest, hidden in described if not hidden]
    ((*_, has_no_rowid, _strict),) = database.execute(f"PRAGMA main.table_list({quoted(table)})")
    if not has_no_rowid and not _names_its_rowid(database, table, described):
        taken = {name.lower() for _n, name, *_rest in described}
        columns[:0] = [name for name in ROWIDS if name not in taken][:1]
    return columns


def values_of(database: Database, table: str, columns: Iterable[str]) -> Iterator[tuple[int, str]]:
    """All rows of a table, in pieces: how many rows each has, and its text after VALUES."""
    chosen = ", ".join(_READ.format(quoted(column)) for column in columns)
    ((encoding,),) = database.execute("PRAGMA encoding")
    written = _WRITTEN if encoding == "UTF-8" else _WRITTEN | {bytes: partial(_in_utf8, encoding)}
    rows: list[str] = []
    length = 0
    for row in database.execute(f"SELECT {chosen} FROM {quoted(table)} NOT INDEXED"):
        text = f"({','.join([written[type(value)](value) for value in row])})"
        rows.append(text)
        length += len(text)
        if length > LENGTH:
            yield len(rows), ",".join(rows)
            rows.clear()
            length = 0
    if rows:
        yield len(rows), ",".join(rows)


def _names_its_rowid(database: Database, table: str, described: list[tuple[Any, ...]]) -> bool:
    """Whether a column is the rowid: an INTEGER PRIMARY KEY. Any other primary key has an index."""
    return any(key for *_before, key, _hidden in described) and not any(
        origin == "pk"
        for _n, _name, _unique, origin, _partial in database.execute(
            f"PRAGMA index_list({quoted(table)})"
        )
    )


def _text(raw: bytes) -> str:
    """A text as a literal. One that ends a statement, or is not Unicode, is written as bytes."""
    if b"\0" not in raw:
        try:
            return "'{}'".format(raw.decode().replace("'", "''"))
        except UnicodeDecodeError:
            pass
    return f"CAST(x'{raw.hex()}' AS TEXT)"


def _in_utf8(encoding: str, raw: bytes) -> str:
    # By its name, a codec would have to be loaded, which a confined process cannot do.
    decode = codecs.utf_16_le_decode if encoding == "UTF-16le" else codecs.utf_16_be_decode
    return _text(decode(raw, "surrogatepass", True)[0].encode(errors="surrogatepass"))


def _real(value: float) -> str:
    if value in (float("inf"), float("-inf")):
        return "9e999" if value > 0 else "-9e999"
    # With 18 digits, SQLite would take the largest number for infinity.
    text = repr(value) if abs(value) == sys.float_info.max else f"{value:.18g}"
    return text if "." in text or "e" in text else f"{text}.0"


_WRITTEN: Final[dict[type, Callable[[Any], str]]] = {
    type(None): lambda _null: "NULL",
    int: str,
    float: _real,
    bytes: _text,
    str: lambda digits: f"x'{digits.lower()}'",
}
"""How a value is written, by the type that it has in Python."""
_READ: Final = (
    "CASE typeof({0}) WHEN 'text' THEN CAST({0} AS BLOB) WHEN 'blob' THEN hex({0}) ELSE {0} END"
)
"""Text need not be Unicode, so it is read as bytes. To distinguish them, a blob is read as text."""
