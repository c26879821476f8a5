"""A process that holds one open transaction at a time, of one application (R21).

It runs the statements on a private state of the database
(:mod:`runtime.gateway.untrusted.private_file`) and tells what came out. What is sent to the cluster
in the end is written by the worker alone: this process only gives values for it.
"""

from __future__ import annotations

import os
import re
import socket
import sys
import time
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

import apsw
import cbor2
import orjson
from attrs import frozen

from protocol.wire import structure
from runtime.gateway.sql import conditions, idempotency, present
from runtime.gateway.sql.allowed import MATHEMATICAL
from runtime.gateway.sql.pieces import ROWIDS, quoted
from runtime.gateway.sql.rules import OURS
from runtime.gateway.untrusted import forking, limits, private_file
from runtime.gateway.untrusted.framing import receive, send
from runtime.gateway.untrusted.private_file import FILES, Gone, State
from runtime.gateway.untrusted.sealed_values import Inexact, Table

HEAP_BYTES: Final = 128 << 20
"""The most memory for one transaction: for the pages that it changes, and for its sorts."""
_PER_BYTE: Final = 8
"""How many bytes of memory a result takes for each of its own."""
_SECONDS: Final = 10
"""Processor time for a question that is not the client's own."""
_BAD_ARGS: Final = (TypeError, OverflowError, UnicodeError, KeyError)
"""What apsw raises for arguments that do not fit."""
_STEP: Final = f"{OURS}step"
"""A savepoint around one statement."""

# What the worker asks.
VALUES: Final = 500_000
"""The most values of one result. The worker itself writes it, and serves nobody meanwhile."""


@frozen
class Begin:
    """Begin a transaction. The open files of the state have been sent before. It has no answer."""

    state: State


@frozen
class Run:
    """Run a statement."""

    sql: str
    args: bytes
    """See :func:`packed`."""
    seconds: int
    """The processor time that it may take."""
    rows: int
    """The most rows that it may answer."""
    told: bool = False
    """Its rows will have to be the same when the transaction commits."""
    ordered: bool = False
    ids: bool = False
    """The last column is not the client's: it has the ids of the rows that were changed."""
    setting: tuple[str, ...] = ()
    """The statements that set the time for it (:func:`runtime.gateway.sql.present.setting`)."""


@frozen
class Target:
    """Ask for the ids of a table's rows."""

    table: str


@frozen
class Try:
    """Run a statement and undo it."""

    sql: str
    args: bytes
    setting: tuple[str, ...] = ()


@frozen
class End:
    """Forget the transaction. It has no answer."""


Question = Begin | Run | Target | Try | End


# What it answers.


@frozen
class Ran:
    """A statement was run."""

    result: bytes
    """Its rows in rqlited's format, as JSON. Empty: it answers with none."""
    form: str
    """See :func:`runtime.gateway.sql.conditions.form_of`."""
    text: str | None
    """See :func:`runtime.gateway.sql.conditions.text_of`."""
    ids: tuple[int, ...]
    affected: int
    last_id: int
    seconds: float
    """The processor time that it took."""
    over: bool
    """The statement has ended the transaction, as OR ROLLBACK does."""


@frozen
class Failed:
    """A statement has failed, and nothing of it has happened."""

    text: str
    because: str = ""
    """``constraint``, ``schema`` (it could not be prepared), ``args`` (they do not fit),
    ``inexact``, ``rows``, ``size``, ``gone``, or empty for all else."""
    over: bool = False


@frozen
class Ids:
    """How the rows of a table are found."""

    key: str | None
    """The column that clients know as the row's id; None if there is none."""
    row: str | None
    """A name for that id in any case; None where rows have none."""
    last: int
    """The largest id that there is, or was."""
    free: bool = True
    """Whoever inserts may choose the ids: no trigger inserts into this table, too."""
    unique: tuple[str, ...] = ()
    """The columns of all its unique indexes."""
    triggers: bool = False
    """It has some of its own."""
    counted: bool = False
    """It has AUTOINCREMENT."""


@frozen
class Tried:
    """How many rows the statement would have changed."""

    affected: int
    ids: tuple[int, ...]
    """The last column of what it returns, as with :attr:`Run.ids`."""


Answer = Ran | Failed | Ids | Tried

_GONE: Final = Failed("", "gone", over=True)

_encode_question: Final[Any] = structure.encoder(Question)
_decode_question: Final = structure.decoder(Question)
_encode: Final[Any] = structure.encoder(Answer)
_decode: Final = structure.decoder(Answer)


def packed(args: list[Any] | dict[str, Any]) -> bytes:
    """The arguments of a statement: plain values, and bytes as such."""
    return cbor2.dumps(args)


def message(question: Question) -> bytes:
    """A question, for the process."""
    return cbor2.dumps(_encode_question(question))


def answer_of(message: bytes) -> Answer:
    """Read an answer. Raises :class:`protocol.wire.structure.CodecError`."""
    return _decode(structure.loads(message))


def _authorize(action: int, _one: str | None, two: str | None, *_of: str | None) -> int:
    """What rqlited does not have would give a result that can never come again."""
    missing = action == apsw.SQLITE_FUNCTION and two in MATHEMATICAL
    return apsw.SQLITE_DENY if missing else apsw.SQLITE_OK


class _Transaction:
    """The open transaction. ``result_bytes``: the largest result."""

    def __init__(self, state: State, files: list[int], result_bytes: int) -> None:
        self._connection = private_file.begin(state, files)
        self._result_bytes = result_bytes
        # The row that lets it happen once needs this table, and clients can see it.
        self._do(f"{idempotency.CREATE}; {idempotency.INDEX}")
        self._connection.authorizer = _authorize

    @property
    def _over(self) -> bool:
        return self._connection.getautocommit()

    def _do(self, sql: str) -> None:
        self._connection.cursor().execute(sql)

    def answer(self, asked: Run | Target | Try) -> Answer:
        try:
            return self._ids(asked.table) if isinstance(asked, Target) else self._timed(asked)
        except Gone:
            return _GONE

    def _timed(self, asked: Run | Try) -> Answer:
        last_id = self._connection.last_insert_rowid()
        for sql in asked.setting:
            self._do(sql)
        answer = self._run(asked) if isinstance(asked, Run) else self._try(asked)
        if asked.setting and not self._over:
            self._do(";".join(present.FORGETTING))
        timeless = isinstance(answer, Failed) and present.NEEDED in answer.text
        if timeless or isinstance(asked, Try):
            self._connection.set_last_insert_rowid(last_id)  # the statement is asked again
        return answer

    def _run(self, run: Run) -> Ran | Failed:
        began = time.process_time()
        prepared: list[list[tuple[str, str | None]]] = []

        def before(cursor: apsw.Cursor, _sql: str, _bindings: Any) -> bool:
            prepared.append([(name, declared) for name, declared in cursor.get_description()])
            return True

        if run.ids:
            self._do(f"SAVEPOINT {_STEP}")
        changes = self._connection.total_changes()
        cursor: Any = self._connection.cursor()
        cursor.exec_trace = before
        try:
            rows = self._rows(cursor.execute(run.sql, cbor2.loads(run.args)), run.rows)
            changed = self._connection.total_changes() != changes
            affected = self._connection.changes() if changed else 0
            ran = self._told(run, prepared[0], rows, affected, time.process_time() - began)
        except (apsw.Error, *_BAD_ARGS, Inexact, _TooMuch) as error:
            cursor.close(True)  # rows may be left
            if run.ids and not self._over:
                self._do(f"ROLLBACK TO {_STEP}")
                self._do(f"RELEASE {_STEP}")
            return Failed(_text(error), _because(error, prepared=bool(prepared)), self._over)
        if run.ids and not self._over:
            self._do(f"RELEASE {_STEP}")
        return ran

    def _rows(self, found: Any, most: int) -> list[tuple[Any, ...]]:
        rows: list[tuple[Any, ...]] = []
        size = 0
        for row in found:
            size += sum(len(value) for value in row if isinstance(value, str | bytes))
            if len(rows) >= most:
                raise _TooMuch("rows", f"more than {most} rows are not returned: use LIMIT")
            if size > self._result_bytes:
                raise _TooMuch("size", f"more than {self._result_bytes} bytes: use LIMIT")
            if len(rows) * len(row) >= VALUES:
                raise _TooMuch(
                    "size", f"more than {VALUES} values in an open transaction: use LIMIT"
                )
            rows.append(row)
        return rows

    def _told(
        self,
        run: Run,
        described: list[tuple[str, str | None]],
        rows: list[tuple[Any, ...]],
        affected: int,
        seconds: float,
    ) -> Ran:
        ids: tuple[int, ...] = ()
        if run.ids:
            ids, rows = tuple(row[-1] for row in rows), [row[:-1] for row in rows]
            described = described[:-1]
        result = b""
        if described:
            table = Table(described)
            for row in rows:
                table.add(row)
            result = orjson.dumps(table.result)
            if len(result) > self._result_bytes:
                raise _TooMuch("size", f"more than {self._result_bytes} bytes: use LIMIT")
        told = run.told or run.ids
        return Ran(
            result,
            conditions.form_of(rows, len(described)) if told else "",
            conditions.text_of(rows, ordered=run.ordered) if told else None,
            ids,
            affected,
            self._connection.last_insert_rowid(),
            seconds,
            self._over,
        )

    def _ids(self, table: str) -> Ids:
        """Where the rows of a table have their ids."""
        ask = self._ask
        kind = ask(
            "SELECT type, wr FROM pragma_table_list WHERE schema = 'main' AND name = ? "
            "COLLATE NOCASE",
            table,
        )
        if kind != [("table", 0)]:
            return Ids(None, None, 0)
        columns = ask("SELECT name, type, pk FROM pragma_table_info(?)", table)
        keys = [column for column in columns if column[2]]
        key = keys[0][0] if len(keys) == 1 and keys[0][1].upper() == "INTEGER" else None
        if ask("SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'", table):
            key = None  # INTEGER PRIMARY KEY DESC
        names = {column[0].lower() for column in columns}
        row = key or next((n for n in ROWIDS if n not in names), None)
        if row is None:
            return Ids(None, None, 0)
        last = ask(f"SELECT max({quoted(row)}) FROM {quoted(table)}")[0][0] or 0
        counted = self._connection.column_metadata("main", table, row)[-1]
        if counted:
            used = ask("SELECT seq FROM sqlite_sequence WHERE name = ? COLLATE NOCASE", table)
            last = max(last, used[0][0] if used else 0)
        triggers = ask("SELECT lower(sql) FROM sqlite_schema WHERE type = 'trigger'")
        itself = re.compile(rf"\binto\W+(main\W+)?{re.escape(table.lower())}\b")
        own = ask(
            "SELECT 1 FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE",
            table,
        )
        unique = ask(
            "SELECT DISTINCT iif(l.partial, NULL, i.name) "
            'FROM pragma_index_list(?) l, pragma_index_info(l.name) i WHERE l."unique"',
            table,
        )
        if (None,) in unique:  # an expression or a condition may depend on any column (F312)
            unique = [column[:1] for column in columns]
        return Ids(
            key,
            row,
            last,
            not any(itself.search(sql) for (sql,) in triggers),
            tuple(name for (name,) in unique),
            bool(own),
            counted,
        )

    def _try(self, asked: Try) -> Tried | Failed:
        """Run a statement and undo it."""
        self._do(f"SAVEPOINT {_STEP}")
        changes = self._connection.total_changes()
        try:
            cursor: Any = self._connection.cursor()
            ids = tuple(row[-1] for row in cursor.execute(asked.sql, cbor2.loads(asked.args)))
            affected = self._connection.changes()
            return Tried(affected if self._connection.total_changes() != changes else 0, ids)
        except (apsw.Error, *_BAD_ARGS) as error:
            return Failed(_text(error), over=self._over)
        finally:
            if not self._over:
                self._do(f"ROLLBACK TO {_STEP}")
                self._do(f"RELEASE {_STEP}")

    def _ask(self, sql: str, *args: Any) -> list[tuple[Any, ...]]:
        return cast("Any", self._connection.cursor()).execute(sql, args).fetchall()

    def close(self) -> None:
        self._connection.close(True)


class _TooMuch(Exception):
    """A result is larger than allowed."""

    def __init__(self, because: str, detail: str) -> None:
        super().__init__(detail)
        self.because = because


def _text(error: Exception) -> str:
    """SQLite's own words, as rqlited gives them."""
    if isinstance(error, KeyError):
        return f"there is no argument called {error.args[0]}"
    text = str(error).removeprefix(f"{type(error).__name__}: ")
    return text.replace("not authorized to use function", "no such function")


def _because(error: Exception, *, prepared: bool) -> str:
    """See :attr:`Failed.because`."""
    if isinstance(error, _TooMuch):
        return error.because
    if isinstance(error, Inexact):
        return "inexact"
    if isinstance(error, apsw.ConstraintError):
        return "constraint"
    if isinstance(error, apsw.BindingsError) or not isinstance(error, apsw.Error):
        return "args"
    return "schema" if isinstance(error, apsw.SQLError) and not prepared else ""


def _serve(channel: socket.socket, result_bytes: int) -> None:
    """Until the worker closes the socket. ``result_bytes``: the largest result."""
    apsw.hard_heap_limit(HEAP_BYTES)
    limits.confine(HEAP_BYTES + _PER_BYTE * result_bytes, given=FILES)
    while files := socket.recv_fds(channel, 1, FILES)[1]:
        _hold(channel, files, result_bytes)


def _hold(channel: socket.socket, files: list[int], result_bytes: int) -> None:
    """One transaction, to its end."""
    transaction: _Transaction | None = None
    while (question := receive(channel)) is not None:
        asked: Question = _decode_question(structure.loads(question))
        limits.allow_seconds(asked.seconds if isinstance(asked, Run) else _SECONDS)
        if isinstance(asked, End):
            break
        if isinstance(asked, Begin):
            with suppress(Gone):
                transaction = _Transaction(asked.state, files, result_bytes)
        else:
            answer = _GONE if transaction is None else transaction.answer(asked)
            send(channel, cbor2.dumps(_encode(answer)))
    if transaction is not None:
        transaction.close()
    for file in files:
        os.close(file)


if __name__ == "__main__":
    sys.exit(forking.main(partial(_serve, result_bytes=int(sys.argv[1]))))
