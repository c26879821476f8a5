"""The types of Hrana's requests, the conversion of their arguments, and Hrana's errors.

Unknown members are ignored, as the specification requires. Error codes are those of sqld, libSQL's
server, because ORMs test for them.
"""

from __future__ import annotations

import binascii
import re
from collections.abc import Sequence
from typing import Annotated, Any, Final, Literal

import msgspec
import orjson
from msgspec import Meta, Struct

from runtime.common.confinement.sql_limits import PARAMETERS
from runtime.common.requests.problems import RESULT_LIMITS, ApiError, status_and_title
from runtime.gateway.api.bodies import check_allocations

Id = Annotated[int, Meta(ge=-(2**31), lt=2**31)]

_CONDITION_DEPTH: Final = 20
_LONE_SURROGATE: Final = re.compile(
    rb"\\u[dD](?:[89abAB]%b(?!\\u[dD][c-fC-F])|(?<!\\u[dD][89abAB]..\\u[dD])[c-fC-F]%b)"
    % (b"[0-9a-fA-F]{2}", b"[0-9a-fA-F]{2}")
)


class Null(Struct, tag="null", gc=False):
    pass


class Integer(Struct, tag="integer", gc=False):
    value: str | int


class Float(Struct, tag="float", gc=False):
    value: float


class Text(Struct, tag="text", gc=False):
    value: str


class Blob(Struct, tag="blob", gc=False):
    base64: str


Value = Null | Integer | Float | Text | Blob


class NamedArg(Struct, gc=False):
    name: str
    value: Value


class Sql(Struct, kw_only=True, gc=False):
    """The SQL of a request: either the text itself, or the id of a text that the client has stored
    with ``store_sql``."""

    sql: str | None = None
    sql_id: Id | None = None


class Stmt(Sql):
    args: list[Value] | None = None
    named_args: list[NamedArg] | None = None
    want_rows: bool | None = None


class Condition(Struct, gc=False):
    """The condition of a step. One class serves all types of condition, because for a tagged union
    the decoder would first skip to the member ``type``, and so read a nested condition again at
    each level."""

    type: Literal["ok", "error", "not", "and", "or", "is_autocommit"]
    step: int = -1
    cond: Condition | None = None
    conds: list[Condition] | None = None


class BatchStep(Struct, gc=False):
    stmt: Stmt
    condition: Condition | None = None


class Steps(Struct):
    steps: list[BatchStep]


# Requests. Only those on a WebSocket have a ``stream_id``.


class Execute(Struct, tag="execute"):
    stmt: Stmt
    stream_id: Id | None = None


class Batch(Struct, tag="batch"):
    batch: Steps
    stream_id: Id | None = None


class Script(Sql, tag="sequence"):
    stream_id: Id | None = None


class Describe(Sql, tag="describe"):
    stream_id: Id | None = None


class GetAutocommit(Struct, tag="get_autocommit"):
    stream_id: Id | None = None


class StoreSql(Struct, tag="store_sql"):
    sql_id: Id
    sql: str


class CloseSql(Struct, tag="close_sql"):
    sql_id: Id


class Close(Struct, tag="close"):
    pass


StreamRequest = Execute | Batch | Script | Describe | GetAutocommit


class Error(Exception):
    """An error that fails one Hrana request or batch step, but leaves its stream usable.

    ``extended`` is the name of SQLite's extended result code, if there is one."""

    def __init__(self, code: str, message: str, extended: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.extended = extended

    def json(self) -> bytes:
        more = {"extended_code": self.extended} if self.extended else {}
        return orjson.dumps({"message": self.message, "code": self.code, **more})


OUTCOME_UNKNOWN: Final = "OUTCOME_UNKNOWN"
"""The error code for a write that may or may not have committed. No libSQL client knows this code,
so none retries after it."""
TRANSACTION_CLOSED: Final = "TRANSACTION_CLOSED"
"""The error code for a statement whose transaction has been rolled back. libSQL's client uses the
same code when that happens in a local file."""
_CODES: Final = {
    "conflict": "SQLITE_BUSY",
    "busy": "OVERLOADED",
    "transaction-gone": TRANSACTION_CLOSED,
    "quota-reached": "SQLITE_FULL",
    "storage-low": "SQLITE_FULL",
    "forbidden": "BLOCKED",
    "bad-request": "PROTOCOL_ERROR",
}
"""Hrana's error code for each problem type. Any other type is its own code, in upper case."""
_SYNTAX: Final = ("syntax error", "incomplete input", "unrecognized token")


def error_of(problem: ApiError) -> Error:
    """Translate a problem into the error that a libSQL client gets."""
    detail = problem.detail or status_and_title(problem.type)[1]
    if problem.may_have_committed:
        return Error(OUTCOME_UNKNOWN, f"the write may have been committed, so check it: {detail}")
    if (problem.type, problem.code) == ("transaction-gone", "SQLITE_INTERRUPT"):
        return Error("TRANSACTION_TIMEOUT", f"the transaction was rolled back, because {detail}")
    if problem.limit in RESULT_LIMITS:
        return Error("RESPONSE_TOO_LARGE", detail)
    if problem.type != "sql-error":
        return Error(_CODES.get(problem.type, problem.type.upper().replace("-", "_")), detail)
    if problem.code == "SQLITE_RANGE":
        return _invalid_arguments(detail)
    code = "_".join(problem.code.split("_")[:2])
    if code in ("", "SQLITE_ERROR"):
        syntax = any(words in detail for words in _SYNTAX)
        code = "SQL_PARSE_ERROR" if syntax else "SQLITE_UNKNOWN"
    return Error(code, f"SQLite error: {detail}", problem.code)


def violation(detail: str) -> ApiError:
    """Return the error for a client that has broken the protocol. It ends the stream or the
    socket."""
    return ApiError("bad-request", detail)


def decode[T](decoder: msgspec.json.Decoder[T], message: bytes) -> T:
    """Decode a message. Half of a surrogate pair, which a JavaScript string may contain, becomes
    U+FFFD, as it does when libSQL's client writes to a local file. Raises :class:`ApiError`."""
    # Members of objects are not counted, because objects are decoded into structs, whose fields
    # need no allocations.
    check_allocations(message, b"[{")
    try:
        try:
            return decoder.decode(message)
        except msgspec.DecodeError:
            plain = message.replace(rb"\\", rb"\u005c")  # now each backslash begins an escape
            return decoder.decode(_LONE_SURROGATE.sub("\ufffd".encode(), plain))
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise violation(f"this is not a Hrana message in JSON: {error}") from None


def check_condition(condition: Condition | None, step: int, depth: int = 0) -> None:
    """Raise :class:`ApiError` unless the condition is complete, and refers only to steps before
    ``step``."""
    if depth > _CONDITION_DEPTH:
        raise violation("a condition is nested too deeply")
    if condition is None or condition.type == "is_autocommit":
        return
    if condition.type in ("ok", "error"):
        if not 0 <= condition.step < step:
            raise violation(f"the condition of step {step} refers to no earlier step")
    elif condition.type == "not" and condition.cond is not None:
        check_condition(condition.cond, step, depth + 1)
    elif condition.type != "not" and condition.conds is not None:
        for part in condition.conds:
            check_condition(part, step, depth + 1)
    else:
        raise violation(f"the condition {condition.type} of step {step} has no operand")


def holds(condition: Condition | None, earlier: Sequence[object], autocommit: bool) -> bool:
    """Whether a condition holds. ``earlier`` has an entry for each earlier step: its result, its
    :class:`Error`, or None if it was skipped."""
    if condition is None:
        return True
    match condition.type:
        case "ok":
            answer = earlier[condition.step]
            return answer is not None and not isinstance(answer, Error)
        case "error":
            return isinstance(earlier[condition.step], Error)
        case "not":
            return not holds(condition.cond, earlier, autocommit)
        case "and":
            return all(holds(part, earlier, autocommit) for part in condition.conds or ())
        case "or":
            return any(holds(part, earlier, autocommit) for part in condition.conds or ())
        case "is_autocommit":
            return autocommit


def arguments(stmt: Stmt) -> tuple[list[Any], dict[str, Any] | None]:
    """Convert a statement's arguments to Python values. Returns the positional arguments, and the
    named ones or None. Raises :class:`Error` if there are too many, or one is invalid."""
    args = stmt.args or ()
    named = stmt.named_args or ()
    if max(len(args), len(named)) > PARAMETERS:
        raise _invalid_arguments(f"a statement may have {PARAMETERS} arguments")
    return [*map(_value, args)], {arg.name: _value(arg.value) for arg in named} if named else None


def _invalid_arguments(detail: str) -> Error:
    return Error("ARGS_INVALID", f"Arguments do not match SQL parameters: {detail}")


def _value(value: Value) -> Any:
    try:
        if isinstance(value, Integer):
            if not -(2**63) <= (number := int(value.value)) < 2**63:
                raise ValueError("an integer has more than 64 bits")
            return number
        if isinstance(value, Blob):
            text = value.base64.rstrip("=")
            return binascii.a2b_base64(text + "=" * (-len(text) % 4), strict_mode=True)
    except ValueError as error:
        raise Error("ARGS_INVALID", f"an argument is not valid: {str(error)[:80]}") from None
    return None if isinstance(value, Null) else value.value
