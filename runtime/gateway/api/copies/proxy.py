"""Runs the statements that an embedded replica forwards, each message on a Hrana stream of its own.

So nothing outlasts a message, and a message that would leave a transaction open is rejected before
it runs. No server could keep one safely, because a message does not say whether its client is in a
transaction. If a proxy dropped the response to BEGIN, the client's next write would join a
transaction that nobody commits. It would be acknowledged, and then rolled back.
"""

from __future__ import annotations

import base64
import json
import struct
from typing import Any, Final

import msgspec
from msgspec import Raw, Struct

from runtime.common.confinement.sql_limits import PARAMETERS
from runtime.common.pages.protobuf import delimited, integer
from runtime.common.requests.calls import Call
from runtime.common.sql import lexer
from runtime.common.sql.messages import Result
from runtime.gateway.api.copies.wire import Message, decoded, malformed
from runtime.gateway.api.hrana import messages
from runtime.gateway.api.hrana.messages import BatchStep, Condition, Error, Stmt
from runtime.gateway.api.hrana.runs import Runs
from runtime.gateway.api.hrana.stream import Saved, Stream
from runtime.gateway.api.statements import PER_TEXT

_NO_STATE: Final = (
    "an embedded replica cannot open a write transaction or change a setting of its connection, so "
    "nothing was written: run this with a remote client, and then call sync(). A script that has "
    "both BEGIN and COMMIT works with executeMultiple()"
)
_CODES: Final = {"SQLITE_BUSY": 5, "SQLITE_READONLY": 8, "SQLITE_FULL": 13, "SQLITE_CONSTRAINT": 19}
"""Maps Hrana's error codes to SQLite's numeric result codes. Any other error becomes
SQLITE_ERROR."""
_NULL, _INTEGER, _FLOAT, _TEXT, _BLOB = range(5)
"""The tags for the type of an SQL value, which the client encodes with Rust's bincode."""
_NOT: Final = 3
"""The number of the protobuf field that makes a step's condition the negation of another
condition."""
_HRANA_VERSION: Final = 3


class _Column(Struct):
    name: str | None
    decltype: str | None


class _Parameter(Struct):
    name: str | None


class _Description(Struct):
    params: list[_Parameter]
    cols: list[_Column]


class _Described(Struct):
    result: _Description


class _Rows(Struct):
    cols: list[_Column]
    affected_row_count: int
    last_insert_rowid: str | None
    rows: list[Raw] = []


class Forwarded:
    """A gRPC request in which an embedded replica forwards statements. It is the body of ``call``.
    The coroutines return the encoded response, and may raise :class:`ApiError`."""

    def __init__(self, runs: Runs, call: Call, database: str) -> None:
        self._runs = runs
        self._call = call
        self._message = Message(call.body)
        self._stream = Stream(runs, database, _HRANA_VERSION, Saved())
        self._stream.receive(call)
        self._stream.closing = True

    async def describe(self) -> bytes:
        """Answer a ``DescribeRequest`` with the result columns and the parameters of its
        statement."""
        try:
            response = await self._stream.answer(messages.Describe(sql=self._message.text(2)))
        except Error as error:
            return _error(error)
        description = msgspec.json.decode(response, type=_Described).result
        # The client looks up its first parameter at the index 1.
        names = ["", *(parameter.name or "?" for parameter in description.params)]
        return delimited(
            2,
            *map(_column, description.cols),
            *(delimited(2, name.encode()) for name in names),
            integer(3, len(description.params)),
        )

    async def execute(self) -> bytes:
        """Answer a ``ProgramReq``. Its statements run until one fails, as in a script. The response
        then has only that error, because some clients look only at the first result."""
        try:
            answers = await self._stream.batch(messages.Batch(messages.Steps(await self._steps())))
        except Error as error:
            answers = [error]
        finally:
            await self._stream.close()
        for answer in answers:
            if isinstance(answer, Error):
                return delimited(1, _error(answer))
        results = [await self._rows(answer) for answer in answers if isinstance(answer, Result)]
        return b"".join(delimited(1, result) for result in results)

    async def _steps(self) -> list[BatchStep]:
        """Translate the statements of a ``ProgramReq`` into the steps of a Hrana batch. Raises
        :class:`Error` if they would leave state for a later request: an open transaction, or
        foreign keys switched off."""
        program = Message(self._message.data(2), PER_TEXT * self._runs.config.statements)
        steps: list[BatchStep] = []
        is_open = False
        has_transaction = False
        for encoded in program.repeated(1):
            await self._runs.scheduler.yield_if_large(self._call.ticket.tenant, self._call.body)
            step = Message(encoded)
            if Message(step.data(1)).repeated(_NOT):
                continue  # This is the ROLLBACK of an atomic batch, which is added below.
            statement = _statement(Message(step.data(2)))
            verb = lexer.split(statement.sql or "", 1)[0][1]
            if verb == "savepoint" and not is_open:
                raise Error("", _NO_STATE)
            is_open = verb in lexer.BEGINS or (is_open and verb not in lexer.ENDS)
            has_transaction = has_transaction or is_open
            steps.append(BatchStep(statement, Condition("ok", len(steps) - 1) if steps else None))
        if not steps:
            raise malformed()
        if is_open or _disables_foreign_keys(steps[-1].stmt.sql or ""):
            raise Error("", _NO_STATE)
        if has_transaction:
            in_transaction = Condition("not", cond=Condition("is_autocommit"))
            steps.append(BatchStep(Stmt(sql="ROLLBACK"), in_transaction))
        return steps

    async def _rows(self, result: Result) -> bytes:
        """Translate a result into the field ``row`` of a ``QueryResult``."""
        parsed = msgspec.json.decode(result.json(), type=_Rows)
        fields = [*map(_column, parsed.cols), integer(3, parsed.affected_row_count)]
        if parsed.last_insert_rowid is not None:
            fields.append(integer(4, int(parsed.last_insert_rowid) % (1 << 64)))
        for row in parsed.rows:
            await self._runs.scheduler.yield_if_large(self._call.ticket.tenant, result.rows)
            values = json.loads(bytes(row))  # Only this parser reads 9e999 as infinity.
            fields.append(delimited(2, *(delimited(1, delimited(1, _value(v))) for v in values)))
        return delimited(2, *fields)


def _disables_foreign_keys(sql: str) -> bool:
    """Return whether a statement switches foreign keys off. Hrana accepts that at the end of a
    stream, but this client would expect it to last, and a DELETE would then cascade."""
    if lexer.split(sql, 1)[0][1] != "pragma":
        return False
    name, value = lexer.pragma(sql)
    return name == "foreign_keys" and (value or "on").lower() not in ("on", "yes", "true", "1")


def _statement(query: Message) -> Stmt:
    positional = Message(query.data(2), PARAMETERS).repeated(1)
    named = Message(query.data(3), 2 * PARAMETERS)
    names = map(decoded, named.repeated(1))
    named_args = [*map(messages.NamedArg, names, map(_argument, named.repeated(2)), strict=False)]
    return Stmt([*map(_argument, positional)], named_args, sql=query.text(1))


def _argument(message: bytes) -> messages.Value:
    encoded = Message(message).data(1)
    kind = int.from_bytes(encoded[:4], "little")
    data = encoded[4:]
    if kind == _NULL:
        return messages.Null()
    if kind == _INTEGER and len(data) == 8:
        return messages.Integer(*struct.unpack("<q", data))
    if kind == _FLOAT and len(data) == 8:
        return messages.Float(*struct.unpack("<d", data))
    if kind == _TEXT:
        return messages.Text(decoded(data[8:]))
    if kind == _BLOB:
        return messages.Blob(base64.b64encode(data[8:]).decode())
    raise malformed()


def _value(value: dict[str, Any]) -> bytes:
    match value["type"]:
        case "integer":
            return struct.pack("<Iq", _INTEGER, int(value["value"]))
        case "float":
            return struct.pack("<Id", _FLOAT, value["value"])
        case "text":
            text = value["value"].encode()
            return struct.pack("<IQ", _TEXT, len(text)) + text
        case "blob":
            blob = base64.b64decode(value["base64"] + "==")
            return struct.pack("<IQ", _BLOB, len(blob)) + blob
        case _:
            return struct.pack("<I", _NULL)


def _column(column: _Column) -> bytes:
    declared = b"" if column.decltype is None else delimited(3, column.decltype.encode())
    return delimited(1, delimited(1, (column.name or "").encode()), declared)


def _error(error: Error) -> bytes:
    """Encode an error as the protobuf field ``error``, which has the same number in the response to
    a describe request and in the result of a statement."""
    code = _CODES.get(error.code, 1)
    return delimited(1, integer(1, code), delimited(2, error.message.encode()), integer(3, code))
