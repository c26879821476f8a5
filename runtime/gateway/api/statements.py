"""The code that all SQL endpoints share. It splits a client's SQL texts into statements, and
converts the outcome of running them into a JSON response or an error."""

from __future__ import annotations

import hashlib
import math
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

import msgspec
from attrs import evolve

from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.confinement.sql_limits import PARAMETERS
from runtime.common.operations.declaration import Argument, Typed
from runtime.common.requests.calls import Call
from runtime.common.requests.problems import ApiError
from runtime.common.sql import lexer
from runtime.common.sql.messages import Failure, Form, Outcome, Request, Result, Statement, writes
from runtime.gateway.api import bodies
from runtime.gateway.callers.scheduler import Scheduler

BEGIN: Final = Statement("BEGIN", "begin")
COMMIT: Final = Statement("COMMIT", "commit")
PER_TEXT: Final = 20
"""A request may have at most this many times ``gateway.max_statements`` statements in all. That
setting limits the number of SQL texts, each of which may be a script of several statements."""
_NOTHING_STAYS: Final = "nothing was changed"

Given = tuple[str, list[Any] | dict[str, Any] | None]
"""An SQL text and its arguments, in the form that they have in the request's body."""


def all_given(queries: Sequence[str | bodies.Statement], config: WorkerConfig) -> list[Given]:
    """Return each query as a pair of text and arguments. Raises :class:`ApiError` if there are too
    many queries."""
    if len(queries) > config.statements:
        detail = (
            f"the request has {len(queries)} statements; at most {config.statements} are allowed "
            "(gateway.max_statements)"
        )
        raise ApiError("too-large", detail, limit="statements")
    return [
        (query, None) if isinstance(query, str) else (query.sql, query.args) for query in queries
    ]


def _value(value: Argument) -> Any:
    if not isinstance(value, Typed):
        return value
    return {"Infinity": math.inf, "-Infinity": -math.inf}.get(value.real or "", value.base64)


async def parse(
    call: Call,
    texts: Sequence[Given],
    config: WorkerConfig,
    scheduler: Scheduler,
) -> list[Statement]:
    """Split the texts into statements. Other requests may run between two texts. Raises
    :class:`ApiError` if the texts exceed a limit."""
    statements: list[Statement] = []
    limit = PER_TEXT * config.statements
    for entry, (sql, arguments) in enumerate(texts):
        if entry:
            await scheduler.yield_if_large(call.ticket.tenant, call.body)
        if is_longer(sql, config.sql_bytes):
            raise ApiError(
                "too-large",
                f"the SQL has more than {config.sql_bytes} bytes (gateway.max_sql): split it, or "
                "send large values as arguments",
                limit="sql",
            )
        if arguments and len(arguments) > PARAMETERS:
            detail = (
                f"the statement has {len(arguments)} arguments; at most {PARAMETERS} are allowed"
            )
            raise ApiError("too-large", detail, limit="parameters")
        if isinstance(arguments, dict):
            args = {name: _value(value) for name, value in arguments.items()}
        else:
            args = arguments and [*map(_value, arguments)]
        parts = lexer.split(sql, limit)
        if len(statements) + len(parts) > limit:
            raise ApiError(
                "too-large",
                f"the request has more than {limit} statements (gateway.max_statements): split it",
                limit="statements",
            )
        if len(parts) > 1 and args and isinstance(args, list):
            detail = "a text with several statements takes only named arguments"
            raise ApiError("sql-error", detail, code="SQLITE_RANGE")
        for text, verb in parts:
            statements.append(Statement(text, verb, args, entry))
    return statements


def is_longer(sql: str, limit: int) -> bool:
    """Return whether ``sql`` has more than ``limit`` bytes in UTF-8. A text that is too short to
    exceed the limit is not encoded."""
    return 4 * len(sql) > limit and len(sql.encode()) > limit


def in_transaction(statements: list[Statement]) -> list[Statement]:
    """Wrap the statements in BEGIN and COMMIT, unless the client has sent these as the first and
    last statement. Raises :class:`ApiError` if any other statement begins or ends a transaction."""
    has_begin = bool(statements) and statements[0].verb in lexer.BEGINS
    has_commit = bool(statements) and statements[-1].verb == "commit"
    for statement in statements[has_begin : len(statements) - has_commit]:
        if statement.verb in lexer.BEGINS | lexer.ENDS:
            detail = "a transaction cannot begin or end within this one: use a script or a session"
            raise ApiError("sql-refused", f"queries[{statement.entry}]: {detail}")
    return ([] if has_begin else [BEGIN]) + statements + ([] if has_commit else [COMMIT])


def check_closed(statements: Sequence[Statement]) -> None:
    """Raise :class:`ApiError` if the statements would leave a transaction or a savepoint open.
    Without a session, it would be rolled back when the request ends."""
    if len(statements) == 1 and statements[0].verb not in lexer.CONTROL:
        return
    begun = False
    savepoints = list[str]()
    counts = Counter[str]()
    for statement in statements:
        if statement.verb in ("savepoint", "release"):
            *_, name = map(lexer.unquoted, filter(None, lexer.words(statement.sql, 3)))
            if statement.verb == "savepoint":
                savepoints.append(name)
                counts[name] += 1
            else:
                remaining = counts[name] - 1
                while counts[name] > remaining >= 0:
                    counts[savepoints.pop()] -= 1
        elif statement.verb in lexer.BEGINS:
            begun = True
        elif statement.verb in lexer.ENDS:
            begun = False
            savepoints = []
            counts = Counter[str]()
    if begun or savepoints:
        raise ApiError(
            "sql-refused",
            "this transaction would be rolled back when its request ends: send its COMMIT in the "
            "same request, or use a session",
        )


def form_of(body: bodies.Query | bodies.Exec | bodies.Transaction | bodies.SessionStep) -> Form:
    return Form(body.format == "rows", body.big_integers == "text")


def digest_of(call: Call, request: Request) -> str:
    """Return the digest that is stored with an idempotency key. Two requests have the same digest
    if their endpoints, statements, arguments and result formats are equal, however their JSON was
    written."""
    compared = (call.endpoint, request.packed().statements, request.form)
    return hashlib.sha256(msgspec.msgpack.encode(compared, order="sorted")).hexdigest()[:32]


def answers(statements: Sequence[Statement], outcome: Outcome, *more: bytes) -> list[bytes]:
    """Return a JSON object for each of the client's texts that has run to its end. The object is
    the result of the text's last statement, with the members in ``more`` added. If the text has
    several statements, the member ``results`` lists the results of all of them."""
    if len(statements) == len(outcome.results) == 1:
        return [outcome.results[0].json(*more)]
    by_entry: dict[int, list[Result]] = {}
    for statement, result in zip(statements, outcome.results, strict=False):
        by_entry.setdefault(statement.entry, []).append(result)
    by_entry.pop(-1, None)
    if len(outcome.results) < len(statements):
        by_entry.pop(statements[len(outcome.results)].entry, None)
    return [
        entry_results[-1].json(
            *more, b'"results":[%b]' % b",".join(result.json() for result in entry_results)
        )
        if len(entry_results) > 1
        else entry_results[0].json(*more)
        for entry_results in by_entry.values()
    ]


def shaped(result: Result, endpoint: str, body: bodies.Query | bodies.Exec) -> Result:
    """Return the result with the JSON members that the endpoint always responds with: counts for
    ``exec``, and rows for ``query``. Missing ones get empty defaults, since a pragma may have
    neither."""
    if endpoint == "exec":
        return Result(result.counts or b'"rows_affected":0,"last_insert_id":0', result.rows)
    rows = b'"columns":[],"types":[],"rows":[]' if body.format == "rows" else b'"items":[]'
    return Result(b"", result.rows or rows + b',"count":0')


def remarks(outcome: Outcome) -> bytes:
    """Return the extra JSON members of a response, without braces: ``asleep``, ``repeated`` or
    ``preview``, as far as they apply to this outcome. The result is empty if none does."""
    source = b'"asleep":true' if outcome.asleep else b'"repeated":true' if outcome.repeated else b""
    if not outcome.preview:
        return source
    return b",".join(filter(None, (source, b'"preview":%b' % outcome.preview)))


def error_of(failure: Failure, where: str = "") -> ApiError:
    return ApiError(failure.type, where + failure.detail, code=failure.code, limit=failure.limit)


def check(statements: Sequence[Statement], outcome: Outcome, *, numbered: bool = False) -> None:
    """Raise the outcome's error, if any, as an :class:`ApiError` that says which statement has
    failed. With ``numbered``, the message also has the index of that statement's text in the
    request's ``queries``."""
    if outcome.error is None:
        return
    where = ""
    failed = _failed(statements, outcome)
    if failed and (entry := statements[failed - 1].entry) >= 0:
        of_same_text = [n for n, statement in enumerate(statements) if statement.entry == entry]
        if numbered:
            where += f"queries[{entry}]: "
        if len(of_same_text) > 1:
            where += f"statement {failed - of_same_text[0]}: "
    raise error_of(outcome.error, where)


def _failed(statements: Sequence[Statement], outcome: Outcome) -> int:
    """Return the number, from 1, of the statement that has caused an outcome's error, or 0."""
    # An outcome that Torpor 0.8 has sent or stored has only the results of the earlier statements.
    number = outcome.failed or (len(outcome.results) + 1 if outcome.results else 0)
    return number if 0 < number <= len(statements) else 0


def of_script(problem: ApiError, script: Sequence[Statement], outcome: Outcome | None) -> ApiError:
    """Add to the error of a text with several statements which one has failed, and which ones stay.
    ``outcome`` is None if the request has failed as a whole."""
    if problem.may_have_committed:
        return problem
    if outcome is None:
        problem = evolve(problem, committed=0)
        has_run = problem.type == "query-timeout"
    else:
        problem = evolve(problem, statement=_failed(script, outcome), committed=outcome.committed)
        has_run = outcome.committed is not None
    if not has_run or not writes(script) or _NOTHING_STAYS in problem.detail:
        return problem
    if not problem.committed:
        stays = _NOTHING_STAYS
    elif problem.committed == problem.statement:
        stays = "all that the script has written up to the failing row is committed"
    elif problem.committed == 1:
        stays = "only statement 1 is committed"
    else:
        stays = f"only statements 1 to {problem.committed} are committed"
    return evolve(problem, detail=f"{problem.detail}; {stays}")
