"""Runs ``torpor sql --match``: one query on many databases, and perhaps another on the results.

A database that fails is always named, and the exit code is then 1 unless the user has accepted a
partial result. A total over the other databases is not printed either, because it would be wrong.

The result has the columns that most databases have, so that one tenant cannot exclude the others by
renaming a column. Those are known only at the end, so the rows wait in a temporary file.
"""

from __future__ import annotations

import pickle
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from typing import IO, Any, Final

import apsw
from attrs import Factory, define

from torpor import Client, DatabaseRows, Value, calls
from torpor.cli import results
from torpor.cli.consoles import Output
from torpor.cli.errors import Failed
from torpor.cli.progress import progress
from torpor.cli.target import LATE_S, Failures, Target
from torpor.sql_text import quoted, split

_COLLATIONS: Final = ("binary", "nocase", "rtrim")
"""The collations that SQLite has built in."""


@define
class _Results:
    """The rows of the databases that have the most common columns."""

    spool: IO[bytes]
    """A temporary file with the rows of all databases."""
    failures: Failures = Factory(Failures)
    columns: tuple[str, ...] = ()
    """The column ``database``, and those of the query. It is empty if all databases have failed."""
    types: tuple[str, ...] = ()
    """The declared types of the columns in the first database that has rows."""
    collations: set[tuple[str, ...]] = Factory(set[tuple[str, ...]])
    """The collations of the columns, in each variant that a database with rows has."""
    _received: int = 0
    """The number of results in the file."""

    def receive(self, items: Iterable[DatabaseRows]) -> None:
        """Store the results, and choose the columns. In a tie, the first database decides."""
        databases = defaultdict[tuple[str, ...], list[str]](list)
        for item in items:
            if item.rows is None:
                self.failures.add(item.database, item.error or "")
                continue
            databases["database", *item.rows.columns].append(item.database)
            pickle.dump(item, self.spool)
            self._received += 1
        self.columns = max(databases, key=lambda columns: len(databases[columns]), default=())
        databases.pop(self.columns, None)
        for columns, names in databases.items():
            differs = f"its columns differ from those of the result: {', '.join(columns[1:])}"
            for name in names:
                self.failures.add(name, differs)

    def rows(self) -> Iterator[Sequence[Value]]:
        """Yield the rows, each with its database's name first, and note types and collations."""
        self.spool.seek(0)
        for _ in range(self._received):
            item: DatabaseRows = pickle.load(self.spool)  # noqa: S301 (this process wrote it)
            if item.rows and ("database", *item.rows.columns) == self.columns:
                self.types = self.types or ("text", *item.rows.types)
                self.collations.add(("binary", *item.collations))
                for row in item.rows:
                    yield item.database, *row


def query(
    where: Target,
    sql: str,
    console: Output,
    *,
    mode: str,
    then: str | None,
    timeout: float,
    partial: bool,
) -> None:
    """Print the rows of all databases that match ``where.database``. Raises :class:`Failed`."""
    with tempfile.TemporaryFile() as spool:
        found = _Results(spool)
        with where.connected() as client:
            found.receive(_items(client, where.database, sql, timeout))
        if then is None and found.columns:
            results.write(console, mode, found.columns, found.rows())
        elif found.columns and (partial or not found.failures):
            with closing(_table(found)) as db:
                _run_second(db, then or "", console, mode)
    if not (partial and found.columns):
        found.failures.check("--partial accepts the results of the others")


def _items(client: Client, match: str, sql: str, timeout: float) -> Iterator[DatabaseRows]:
    page = client.request(calls.query_all(client.app, match, sql, None, timeout, ""), LATE_S)
    if not page.total:
        raise Failed(f"no database matches {client.app}/{match}")
    with progress("Querying", page.total, unit="items") as advance:
        while True:
            yield from page.items
            advance(len(page.items))
            if page.next_cursor is None:
                return
            call = calls.query_all(client.app, match, sql, None, timeout, page.next_cursor)
            page = client.request(call, LATE_S)


def _table(found: _Results) -> Any:
    """Return a temporary database whose table ``results`` has the rows. Raises :class:`Failed`."""
    db: Any = apsw.Connection("")
    db.config(apsw.SQLITE_DBCONFIG_DQS_DML, 0)  # Otherwise a misspelled "column" is a string.
    names = ", ".join(map(quoted, found.columns))
    placeholders = ", ".join("?" * len(found.columns))
    try:
        with db:
            # The types are known to suit the values only when all rows have arrived.
            db.execute(f"CREATE TABLE received ({names})")
            db.executemany(f"INSERT INTO received VALUES ({placeholders})", found.rows())
            definitions = [_definition(db, found, index) for index in range(len(found.columns))]
            db.execute(f"CREATE TABLE results ({', '.join(definitions)})")
            db.execute("INSERT INTO results SELECT * FROM received; DROP TABLE received")
    except apsw.Error as error:
        raise Failed(
            f"the results cannot be combined into one table: {error}; rename a column with AS"
        ) from None
    return db


def _definition(db: Any, found: _Results, index: int) -> str:
    """Return the definition of a column of ``results``. It has its declared type unless that would
    convert a value, and its collation if the databases agree about it."""
    name = quoted(found.columns[index])
    definition = name
    declared = found.types[index] if found.types else ""
    if declared and not _converts(db, name, quoted(declared)):
        definition += f" {quoted(declared)}"
    collations = {variant[index] for variant in found.collations}
    if len(collations) == 1 and (collation := collations.pop()) in _COLLATIONS:
        definition += f" COLLATE {collation}"
    return definition


def _converts(db: Any, column: str, declared: str) -> bool:
    """Whether a type would convert a value of this column of ``received``, as INTEGER converts
    ``'007'`` to 7. That happens if the databases, or the parts of a UNION, have different types.
    Both arguments are quoted."""
    db.execute(f"CREATE TABLE probe (original, stored {declared})")
    db.execute(f"INSERT INTO probe SELECT {column}, {column} FROM received")
    converted = "SELECT 1 FROM probe WHERE typeof(original) != typeof(stored) LIMIT 1"
    has_converted = bool(db.execute(converted).fetchall())
    db.execute("DROP TABLE probe")
    return has_converted


def _run_second(db: Any, sql: str, console: Output, mode: str) -> None:
    """Print the result of the query of ``--then``. Raises :class:`Failed`."""
    if len([*split(sql)]) > 1:
        raise Failed("--then takes one statement")
    columns: list[str] = []

    def on_prepared(cursor: apsw.Cursor, *_: Any) -> bool:
        # Later, apsw could not describe a result that has no rows.
        columns.extend(name for name, _type in cursor.get_description())
        return True

    cursor = db.cursor()
    cursor.exec_trace = on_prepared
    try:
        rows = cursor.execute(sql)
        results.write(console, mode, columns, rows)
    except (apsw.Error, UnicodeDecodeError) as error:
        raise Failed(f"--then: {error}") from None
