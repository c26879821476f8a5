"""The connections and cursors of the DB-API module.

:mod:`runtime.client.dbapi` explains the rules.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from types import TracebackType
from typing import Any, Final, ParamSpec, Self, TypeAlias, TypeVar, cast

from runtime.client import calls
from runtime.client.blocking import Client, Transaction
from runtime.client.calls import Consistency, Statement
from runtime.client.dbapi_errors import (
    Error,
    InterfaceError,
    InternalError,
    ProgrammingError,
    translated,
)
from runtime.client.errors import Forbidden, MayHaveCommitted, NoSuchDatabase, TorporError
from runtime.client.values import Arguments, Rows, Value, Written

P = ParamSpec("P")
T = TypeVar("T")

Column: TypeAlias = tuple[str, str, None, None, None, None, None]
"""The name and the declared type. The other five values of PEP 249 are not known."""

_LEADING: Final = re.compile(r"(?:\s|\ufeff|;|--[^\n]*(?:\n|$)|/\*.*?\*/)*(\w*)", re.DOTALL)
_READS: Final = frozenset({"SELECT", "VALUES", "WITH", "PRAGMA", "EXPLAIN"})
"""Statements that begin with these words are first sent as reads. The gateway parses them, and
reports when one writes."""
_BATCH: Final = 200
"""The most statements in one request of ``executemany``."""
_BATCH_CHARACTERS: Final = 200_000
"""The most characters of SQL and arguments in one request. This is a fifth of what a gateway
accepts by default, since JSON and base64 make the request longer."""


class Connection:
    """A connection to one database. Without ``autocommit``, its first statement begins a
    transaction, which :meth:`commit` or :meth:`rollback` ends."""

    def __init__(
        self,
        client: Client,
        database: str,
        *,
        autocommit: bool,
        consistency: Consistency | None,
        create: bool = True,
    ) -> None:
        self._client: Client | None = client
        self._database = database
        self._create = create
        self._consistency: Consistency | None = consistency
        self._autocommit = autocommit
        self._transaction: Transaction | None = None
        self._in_vain = False
        """The commit of this transaction has failed. The next statement begins another one."""

    @property
    def autocommit(self) -> bool:
        return self._autocommit

    @autocommit.setter
    def autocommit(self, value: bool) -> None:
        """Setting it commits, as sqlite3 does."""
        self._leave_failed()
        self.commit()
        self._autocommit = value

    def cursor(self) -> Cursor:
        self._open()
        return Cursor(self)

    def commit(self) -> None:
        """Make the transaction happen. Raises :class:`OperationalError` if nothing has happened, as
        when others have changed what it has seen: run it again. Raises :class:`InternalError` if
        nobody knows: call this again."""
        self._open()
        if self._transaction is None:
            return
        self._in_vain = True
        try:
            self._transaction.commit()
        except MayHaveCommitted as error:
            raise translated(error, InternalError) from error
        except TorporError as error:
            raise translated(error) from error
        self._transaction, self._in_vain = None, False

    def _leave_failed(self) -> None:
        if self._in_vain:
            self._transaction, self._in_vain = None, False

    def rollback(self) -> None:
        """Undo the transaction. With ``autocommit`` there is nothing to undo."""
        self._open()
        self._leave_failed()
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            self._translated(transaction.rollback)

    def close(self) -> None:
        """Close the connection, and roll back, as PEP 249 demands."""
        self._leave_failed()
        client, self._client = self._client, None
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            with contextlib.suppress(TorporError):  # without it, the transaction ends later
                transaction.rollback()
        if client is not None:
            client.disconnect()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Commit, or roll back after an exception. Then close."""
        try:
            if kind is None:
                self.commit()
        finally:
            self.close()

    def _open(self) -> Client:
        if self._client is None:
            raise InterfaceError("the connection is closed")
        return self._client

    @staticmethod
    def _translated(work: Callable[P, T], *args: P.args, **named: P.kwargs) -> T:
        try:
            return work(*args, **named)
        except TorporError as error:
            raise translated(error) from error
        except (TypeError, ValueError) as error:  # arguments that SQLite cannot store
            raise InterfaceError(str(error)) from None

    # Used by cursors.

    def run(self, sql: str, args: Arguments) -> Rows | Written:
        """Carry out one statement. An ORM reads the schema before its first write, so a connection
        creates its database, as one of sqlite3 creates its file. It does that only at first: what
        was dropped meanwhile does not come back by a read."""
        try:
            result = self._run(sql, args)
        except Error as error:
            missing = self._create and isinstance(error.__cause__, NoSuchDatabase)
            if not missing or not self._translated(self._created):
                raise
            result = self._run(sql, args)
        self._create = False
        return result

    def _created(self) -> bool:
        try:
            return self._open().carry_out(calls.create(self._database))
        except Forbidden:
            return False

    def _run(self, sql: str, args: Arguments) -> Rows | Written:
        if not self._autocommit:
            (result,) = self._step([(sql, args)])
            return result
        client = self._open()
        if _first_word(sql) in _READS:
            try:
                query = self._translated(
                    calls.query, self._database, sql, args, self._consistency, None
                )
                return self._translated(client.carry_out, query)
            except ProgrammingError as error:
                if error.problem is None or error.problem.type != "wrong-endpoint":
                    raise
        execute = self._translated(calls.execute, self._database, sql, args, False)
        return self._translated(client.carry_out, execute)

    def _step(self, statements: list[Statement]) -> tuple[Rows | Written, ...]:
        """Carry out statements of the transaction, which begins if there is none."""
        self._leave_failed()
        if self._transaction is None:
            database = self._open().database(self._database)
            self._transaction = database.begin(consistency=self._consistency)
        return self._translated(self._transaction.run, statements)

    def many(self, sql: str, all_args: Iterable[Arguments]) -> int:
        """Carry out the same write with many arguments. Returns the rows affected. With
        ``autocommit``, each batch is a transaction of its own."""
        if _first_word(sql) in _READS - {"WITH"}:
            raise ProgrammingError("executemany is for statements that write")
        affected = 0
        for batch in _batches(sql, all_args):
            if self._autocommit:
                call = self._translated(calls.transaction, self._database, batch, False)
                results = self._translated(self._open().carry_out, call)
            else:
                results = self._step(batch)
            affected += sum(
                result.rows_affected for result in results if isinstance(result, Written)
            )
        return affected


class Cursor:
    """Carries out statements one after the other, and holds the rows of the last one."""

    arraysize = 1

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.description: tuple[Column, ...] | None = None
        self.rowcount = -1
        self.lastrowid: int | None = None
        self._rows: tuple[tuple[Value, ...], ...] | None = None
        self._at = 0
        self._closed = False

    def execute(self, operation: str, parameters: Any = None) -> Self:
        """Carry out a statement. ``parameters``: a sequence for ``?``, a mapping for ``:name``.
        Raises :class:`Error`."""
        self._reset()
        result = self.connection.run(operation, _adapted(parameters))
        rows = result.returned if isinstance(result, Written) else result
        if isinstance(result, Written):
            self.rowcount = result.rows_affected
            self.lastrowid = result.last_insert_id or None
        if rows is not None and rows.columns:
            named = zip(rows.columns, rows.types, strict=True)
            self.description = tuple(
                (name, declared, None, None, None, None, None) for name, declared in named
            )
            self._rows = rows.rows
        return self

    def executemany(self, operation: str, seq_of_parameters: Iterable[Any]) -> Self:
        """Carry out a statement that writes, once for each of the parameters. Raises
        :class:`Error`."""
        self._reset()
        self.rowcount = self.connection.many(operation, map(_adapted, seq_of_parameters))
        return self

    def fetchone(self) -> tuple[Value, ...] | None:
        rows = self.fetchmany(1)
        return rows[0] if rows else None

    def fetchmany(self, size: int | None = None) -> list[tuple[Value, ...]]:
        rows = self._fetched()
        begin, self._at = (
            self._at,
            min(self._at + (self.arraysize if size is None else size), len(rows)),
        )
        return list(rows[begin : self._at])

    def fetchall(self) -> list[tuple[Value, ...]]:
        return self.fetchmany(len(self._fetched()))

    def __iter__(self) -> Iterator[tuple[Value, ...]]:
        return iter(self.fetchone, None)

    def setinputsizes(self, sizes: Sequence[Any]) -> None:
        """Does nothing: values carry their types."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Does nothing: an answer is complete, or there is none."""

    def close(self) -> None:
        self._closed = True
        self._rows = None

    def _reset(self) -> None:
        if self._closed:
            raise InterfaceError("the cursor is closed")
        self.description = self._rows = self.lastrowid = None
        self.rowcount = -1
        self._at = 0

    def _fetched(self) -> tuple[tuple[Value, ...], ...]:
        if self._closed:
            raise InterfaceError("the cursor is closed")
        if self._rows is None:
            raise ProgrammingError("the last statement gave no rows")
        return self._rows


def _first_word(sql: str) -> str:
    leading = _LEADING.match(sql)
    return "" if leading is None else leading[1].upper()


def _adapted(parameters: Any) -> Arguments:
    """Turn dates and times into the texts that SQLite's own functions accept, as sqlite3 does."""
    if isinstance(parameters, Mapping):
        given = cast("Mapping[str, Any]", parameters)
        return {name: _stored(value) for name, value in given.items()}
    if parameters is None or isinstance(parameters, (str, bytes)):
        return parameters  # a text or bytes are refused later, when arguments become JSON
    return [_stored(value) for value in parameters]


def _stored(value: Any) -> Any:
    if isinstance(value, dt.datetime):
        return value.isoformat(" ")
    return value.isoformat() if isinstance(value, (dt.date, dt.time)) else value


def _batches(sql: str, all_args: Iterable[Arguments]) -> Iterator[list[Statement]]:
    batch: list[Statement] = []
    weight = 0
    for args in all_args:
        weighs = len(sql) + len(repr(args))
        if batch and (len(batch) >= _BATCH or weight + weighs > _BATCH_CHARACTERS):
            yield batch
            batch, weight = [], 0
        batch.append((sql, args))
        weight += weighs
    if batch:
        yield batch
