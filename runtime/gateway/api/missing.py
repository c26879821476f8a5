"""Runs the statements of a connection whose database does not exist (R20).

SQLite opens a missing file as an empty database, and drivers rely on that: they read the schema, or
send BEGIN, before their first write. But a read or a failed statement must create nothing.
Otherwise a request for any subdomain would create a tenant, and a late INSERT would bring a dropped
one back.

So the statements are first *rehearsed*: they run on an empty file, which has the tables of the
database's migration set if there is one, and which is discarded afterwards. The database is created
only once a write has succeeded there, and then the request runs on it.

A transaction that has not written yet is *pending*. No node holds it. Its session token has its
steps and a digest of their results. At its first write, the steps are repeated in a real session.
Another client may have filled the database meanwhile, so a result that differs is a conflict.

See ``specs/design/gateway.md#a-missing-database``.
"""

from __future__ import annotations

import base64
import hashlib
from contextlib import suppress
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from runtime.gateway.routing.executor import Executor
from runtime.requests.calls import Call
from runtime.requests.problems import ApiError
from runtime.sql import lexer
from runtime.sql.messages import Failure, Outcome, Request, Statement, Step, encode, writes

PENDING: Final = "pending~"
"""The token of a pending transaction begins with this."""
_TOKEN_BYTES: Final = 32 << 10
"""A transaction that has read more than fits into its token creates its database."""
_STEPS: Final = 200
"""So does one with more steps, because its first write has to repeat them all."""
_CREATING: Final = lexer.WRITES - lexer.BEGINS - {"pragma optimize"}
"""A statement with one of these verbs creates the database if it succeeds."""
_FINAL: Final = ("sql-error", "sql-refused", "forbidden")
"""A write that fails with one of these in the rehearsal would fail on the new database too."""
_CONFLICT: Final = Failure(
    "conflict",
    "this transaction has read the database before it was created, and now gets other results: "
    "run it again",
    "SQLITE_BUSY_SNAPSHOT",
)


class _Rehearsed(Struct, frozen=True, array_like=True):
    """A step of a pending transaction, up to the statement that has failed."""

    statements: Annotated[list[Statement], Meta(min_length=1)]
    digest: bytes


async def run(executor: Executor, call: Call, request: Request) -> Outcome:
    """Run a request as :meth:`Executor.execute` does, but by the rules above if its database does
    not exist. Raises :class:`ApiError`."""
    session = "" if request.step is None else request.step.session
    if not session.startswith(PENDING):
        try:
            return await executor.execute(replace(call, creates=False), request)
        except ApiError as problem:
            if session or not is_missing(executor, call, problem):
                raise
    elif request.statements and not _may_create(executor, call):
        raise ApiError("forbidden", "another key or token has opened this session: use that one")
    return await execute(executor, call, request)


def _may_create(executor: Executor, call: Call) -> bool:
    caller = call.caller
    return executor.config.writes_create and caller.may("write") and not caller.incarnation


def is_missing(executor: Executor, call: Call, problem: ApiError) -> bool:
    """Return whether a request that has failed with ``problem`` goes on in :func:`execute`. That is
    so only if a write of this caller could create the database."""
    certain = problem.type == "no-such-database" and not call.doubt.exists
    return certain and _may_create(executor, call)


async def execute(executor: Executor, call: Call, request: Request) -> Outcome:
    """Run a request that has not found its database, or a step of a pending transaction. Raises
    :class:`ApiError`."""
    step = request.step
    earlier = _steps_of(step.session) if step is not None and step.session else []
    if not request.statements:
        return _answer(request, Outcome([], state=request.state), earlier)

    verbs = [statement.verb for statement in request.statements]
    # A step that only ends its transaction need not care whether the database exists by now.
    only_ends = lexer.ENDS.issuperset(verbs)
    if earlier and not only_ends and await _exists(executor, call, request.database):
        commits = writes(request.statements) and not {"commit", "release"}.isdisjoint(verbs)
        if commits and not request.form.hrana:
            # The clients of sessions repeat a step whose response was lost. No node remembers a
            # pending transaction, so the first try of this commit may have created the database.
            detail = "the database was created meanwhile, perhaps by this commit: check the data"
            raise ApiError("may-have-committed", detail, may_have_committed=True)
        return await _create(executor, call, request, earlier)
    has_tables = executor.schema_gate.target(call, request.database) > 0
    if has_tables and verbs[0] == lexer.PAGES:
        # A local copy keeps the pages that it gets, so they must be those of a real database.
        return await _create(executor, call, request, earlier)

    # Reads have left nothing behind, so only BEGIN and the savepoints are repeated here. Nothing
    # after the first write is rehearsed, because its success already decides.
    control = [s for done in earlier for s in done.statements if s.verb in lexer.CONTROL]
    first_write = next((n for n, verb in enumerate(verbs) if verb in _CREATING), len(verbs))
    statements = request.statements[: first_write + 1]
    rehearsal = replace(request, statements=[*control, *statements], step=None, key="", fetch=0)
    outcome = await executor.rehearse(call, rehearsal)
    del outcome.results[: len(control)]

    has_failed = len(outcome.results) < len(statements)
    if first_write < len(verbs):
        is_final = has_failed and outcome.error is not None and outcome.error.type in _FINAL
        is_last_dml = first_write == len(verbs) - 1 and verbs[-1] in lexer.DML and not has_failed
        if not (is_final or (is_last_dml and _changed_no_row(request, outcome))):
            return await _create(executor, call, request, earlier)
    if step is None:
        return outcome
    # A sandbox reports a transaction that is left open as an error after the last statement.
    is_open = outcome.state is not None and bool(outcome.error) and not outcome.left_no_transaction
    if not has_failed and is_open:
        outcome.error = None
    if not is_open:
        return _answer(request, outcome, [])
    steps = [*earlier, _Rehearsed(statements[: len(outcome.results) + 1], _digest(outcome))]
    # A client that has requested the write lock relies on the rows that it reads, and may not be
    # prepared for a conflict. Only a real database has a lock.
    holds_lock = "begin immediate" in (*verbs, *(statement.verb for statement in control))
    needs_lock = holds_lock and has_tables and "select" in verbs[: len(outcome.results)]
    if needs_lock or len(steps) > _STEPS or len(encode(steps)) > _TOKEN_BYTES:
        return await _create(executor, call, request, earlier)
    return _answer(request, outcome, steps)


async def _exists(executor: Executor, call: Call, name: str) -> bool:
    try:
        await executor.queues.describe(call.app, name, call.deadline)
    except ApiError as problem:
        if problem.type != "no-such-database":
            raise
        return False
    return True


def _changed_no_row(request: Request, outcome: Outcome) -> bool:
    before, after = request.state, outcome.state
    return before is not None and after is not None and before.total_changes == after.total_changes


def _answer(request: Request, outcome: Outcome, steps: list[_Rehearsed]) -> Outcome:
    """Complete the outcome of a step. ``steps`` are those of the transaction that stays pending."""
    assert request.step is not None
    outcome.nonce = request.step.nonce
    if steps and not request.step.close:
        outcome.session = PENDING + base64.urlsafe_b64encode(encode(steps)).decode()
        outcome.in_transaction = True
    return outcome


async def _create(
    executor: Executor, call: Call, request: Request, earlier: list[_Rehearsed]
) -> Outcome:
    """Create the database, repeat the ``earlier`` steps in a session, and run the request."""
    call = replace(call, creates=True)
    if request.step is None or not earlier:
        return await executor.execute(call, request)

    session = ""
    repeating = replace(call, writes=False)
    for number, done in enumerate(earlier):
        again = replace(request, statements=done.statements, step=Step(session, number), fetch=0)
        outcome = await executor.execute(repeating, again)
        session = outcome.session or ""
        if not session or _digest(outcome) != done.digest:
            if session:
                closing = replace(
                    request, statements=[], step=Step(session, number + 1, close=True)
                )
                with suppress(ApiError):  # The session then ends by its timeout.
                    await executor.execute(repeating, replace(closing, fetch=0))
            return _answer(request, Outcome([], _CONFLICT, request.state), [])
    return await executor.execute(
        call, replace(request, step=replace(request.step, session=session))
    )


def _digest(outcome: Outcome) -> bytes:
    return hashlib.sha256(encode((outcome.results, outcome.error))).digest()[:16]


def _steps_of(token: str) -> list[_Rehearsed]:
    """Read the token of a pending transaction. Raises :class:`ApiError`.

    The token is not signed, because a client may run any SQL anyway. But it may not choose a verb,
    since some verbs stand for the gateway's own statements."""
    with suppress(ValueError, RecursionError, msgspec.MsgspecError):
        content = base64.urlsafe_b64decode(token.removeprefix(PENDING))
        if len(content) <= _TOKEN_BYTES:
            steps = msgspec.msgpack.decode(content, type=list[_Rehearsed])
            if 0 < len(steps) <= _STEPS and all(
                statement.verb in (lexer.verb(statement.sql), lexer.DESCRIBE, lexer.EMPTY)
                and statement.sql_of == statement.args_of == -1
                for step in steps
                for statement in step.statements
            ):
                return steps
    raise ApiError(
        "bad-request", "the session token is not valid: send the one from the previous response"
    )
