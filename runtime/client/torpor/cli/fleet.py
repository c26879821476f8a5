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
    """Collects the results of one query on many databases. The combined result has the most common
    list of columns, and a database with other columns counts as failed."""

    spool: IO[bytes]
    """A temporary file with the pickled result of each database that has one."""
    failures: Failures = Factory(Failures)
    columns: tuple[str, ...] = ()
    """The column names of the combined result: ``database``, followed by those of the query. It is
    empty if all databases have failed."""
    types: tuple[str, ...] = ()
    """The declared types of the columns in the first database that has rows."""
    collations: set[tuple[str, ...]] = Factory(set[tuple[str, ...]])
    """Each distinct tuple of column collations that a database with rows has reported."""
    _received: int = 0
    """The number of database results that were written to :attr:`spool`."""

    def receive(self, items: Iterable[DatabaseRows]) -> None:
        """Write each database's result to :attr:`spool`, and set :attr:`columns` to the most common
        list of columns. In a tie, the list that arrived first wins."""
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
        """Yield the rows of the combined result, each with its database's name first. This also
        fills in :attr:`types` and :attr:`collations`."""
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
    """Run ``sql`` on all databases that match ``where.database``, and print their rows, or the
    result of the query ``then`` on those rows. Raises :class:`Failed`."""
    with tempfile.TemporaryFile() as spool:
        combined = _Results(spool)
        with where.connected() as client:
            combined.receive(_query_all(client, where.database, sql, timeout))
        if then is None and combined.columns:
            results.write(console, mode, combined.columns, combined.rows())
        elif combined.columns and (partial or not combined.failures):
            with closing(_results_database(combined)) as db:
                _run_then_query(db, then or "", console, mode)
    if not (partial and combined.columns):
        combined.failures.check("--partial accepts the results of the others")


def _query_all(client: Client, match: str, sql: str, timeout: float) -> Iterator[DatabaseRows]:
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


def _results_database(combined: _Results) -> Any:
    """Return a temporary database whose table ``results`` has the rows. Raises :class:`Failed`."""
    db: Any = apsw.Connection("")
    db.config(apsw.SQLITE_DBCONFIG_DQS_DML, 0)  # Otherwise a misspelled "column" is a string.
    names = ", ".join(map(quoted, combined.columns))
    placeholders = ", ".join("?" * len(combined.columns))
    try:
        with db:
            # Load the rows into a table without types first. Only when all have arrived can we tell
            # whether a declared type would convert a value.
            db.execute(f"CREATE TABLE received ({names})")
            db.executemany(f"INSERT INTO received VALUES ({placeholders})", combined.rows())
            definitions = [
                _definition(db, combined, index) for index in range(len(combined.columns))
            ]
            db.execute(f"CREATE TABLE results ({', '.join(definitions)})")
            db.execute("INSERT INTO results SELECT * FROM received; DROP TABLE received")
    except apsw.Error as error:
        raise Failed(
            f"the results cannot be combined into one table: {error}; rename a column with AS"
        ) from None
    return db


def _definition(db: Any, combined: _Results, index: int) -> str:
    """Return the SQL definition of the column with this index in the table ``results``. The column
    gets its declared type unless that would convert a value, and its collation if all databases
    report the same built-in one."""
    name = quoted(combined.columns[index])
    definition = name
    declared = combined.types[index] if combined.types else ""
    if declared and not _converts(db, name, quoted(declared)):
        definition += f" {quoted(declared)}"
    collations = {variant[index] for variant in combined.collations}
    if len(collations) == 1 and (collation := collations.pop()) in _COLLATIONS:
        definition += f" COLLATE {collation}"
    return definition


def _converts(db: Any, column: str, declared: str) -> bool:
    """Return whether the type ``declared`` would convert any value in this column of the table
    ``received``, as INTEGER converts ``'007'`` to 7. That happens if the databases, or the parts of
    a UNION, have different types. ``column`` and ``declared`` must already be quoted."""
    db.execute(f"CREATE TABLE probe (original, stored {declared})")
    db.execute(f"INSERT INTO probe SELECT {column}, {column} FROM received")
    converted = "SELECT 1 FROM probe WHERE typeof(original) != typeof(stored) LIMIT 1"
    has_converted = bool(db.execute(converted).fetchall())
    db.execute("DROP TABLE probe")
    return has_converted


def _run_then_query(db: Any, sql: str, console: Output, mode: str) -> None:
    """Run the query of ``--then`` on the combined results in ``db``, and print its rows. Raises
    :class:`Failed`."""
    if len([*split(sql)]) > 1:
        raise Failed("--then takes one statement")
    columns: list[str] = []

    def on_prepared(cursor: apsw.Cursor, *_: Any) -> bool:
        # Get the column names now. After the execution, apsw cannot describe a result that has no
        # rows.
        columns.extend(name for name, _type in cursor.get_description())
        return True

    cursor = db.cursor()
    cursor.exec_trace = on_prepared
    try:
        rows = cursor.execute(sql)
        results.write(console, mode, columns, rows)
    except (apsw.Error, UnicodeDecodeError) as error:
        raise Failed(f"--then: {error}") from None
