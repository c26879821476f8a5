"""Runs ``torpor sql --match``: one query on many databases, and perhaps another on the results.

A database that fails is always named, and the exit code is then 1 unless the user has accepted a
partial result. A total over the other databases is not printed either, because it would be wrong.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import chain

from attrs import Factory, define
from rich.console import Console

from runtime.cli import results
from runtime.cli.errors import Failed
from runtime.cli.progress import progress
from runtime.cli.target import LATE_S, Failures, Target
from runtime.sql.lexer import quoted
from torpor import Client, DatabaseRows, Value, calls


@define
class _Results:
    """The rows of all databases, each with its database's name first."""

    failures: Failures = Factory(Failures)
    columns: tuple[str, ...] = ()

    def rows(self, items: Iterable[DatabaseRows]) -> Iterator[Sequence[Value]]:
        for item in items:
            if item.rows is None:
                self.failures.add(item.database, item.error or "")
                continue
            columns = ("database", *item.rows.columns)
            self.columns = self.columns or columns
            if columns != self.columns:
                differs = f"its columns differ from those before it: {', '.join(columns[1:])}"
                self.failures.add(item.database, differs)
                continue
            for row in item.rows:
                yield item.database, *row


def query(
    where: Target,
    sql: str,
    console: Console,
    *,
    mode: str,
    then: str | None,
    timeout: float,
    partial: bool,
) -> None:
    """Print the rows of all databases that match ``where.database``. Raises :class:`Failed`."""
    found = _Results()
    with where.connected() as client:
        rows = found.rows(_items(client, where.database, sql, timeout))
        first = [*filter(None, [next(rows, None)])]  # The columns are known only after that.
        if then is None and found.columns:
            results.write(console, mode, found.columns, chain(first, rows))
        elif found.columns:
            with closing(_table(found.columns, chain(first, rows))) as db:
                if partial or not found.failures:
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


def _table(columns: Sequence[str], rows: Iterable[Sequence[Value]]) -> sqlite3.Connection:
    """Return a temporary database whose table ``results`` has the rows."""
    db = sqlite3.connect("")
    try:
        db.execute(f"CREATE TABLE results ({', '.join(map(quoted, columns))})")
        db.executemany(f"INSERT INTO results VALUES ({', '.join('?' * len(columns))})", rows)
    except sqlite3.Error as error:
        raise Failed(
            f"the results cannot be combined into one table: {error}; rename a column with AS"
        ) from None
    return db


def _run_second(db: sqlite3.Connection, sql: str, console: Console, mode: str) -> None:
    try:
        cursor = db.execute(sql)
        results.write(console, mode, [column[0] for column in cursor.description or ()], cursor)
    except sqlite3.Error as error:
        raise Failed(f"--then: {error}") from None
