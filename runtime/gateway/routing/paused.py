"""Runs a transaction that only reads on a hibernating database, without a wake.

No node holds such a transaction. Each of its steps is a read of the sealed replica, and between two
steps it is *paused*: its session token has its snapshot, and its statements with digests of their
results (:class:`Paused`). Its first write, or a step that finds the database awake, resumes it in
an ordinary session.

If the database has changed meanwhile, the statements are replayed. If a result differs, a write has
a conflict, and a read gets its snapshot from the history. Where neither is possible, the
transaction is reported as gone, like an expired session. The DB-API then repeats its reads itself.

A session also gives its client such a token, with which a transaction outlives that session.

See ``specs/design/writes.md#transactions-on-a-hibernating-database``.
"""

from __future__ import annotations

import base64
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from runtime.common.machine import clock, randomness
from runtime.common.requests.calls import DROPPED, Call
from runtime.common.requests.problems import ApiError, Retry
from runtime.common.sql import lexer
from runtime.common.sql.messages import (
    HRANA_DONE,
    Failure,
    Outcome,
    Paused,
    Request,
    Result,
    decode,
    encode,
    writes,
)
from runtime.gateway.routing.sessions import GONE, INVALID_TOKEN, LONG_S, OTHER_CREDENTIAL

SINCE: Final = 8
"""The protocol version from which all gateways know the token of a paused transaction."""
PREFIX: Final = "asleep~"
_ENDING: Final = lexer.ENDS | {"release"}
_ENDED: Final = Result(b'"rows_affected":0,"last_insert_id":0', b"")
_OUTDATED: Final = Failure(GONE, "the transaction's snapshot is no longer available: run it again")

Run = Callable[[Call, Request], Awaitable[Outcome]]
ReadPast = Callable[[Call, Request, float], Awaitable[Outcome | None]]
"""Runs a step on the state that its database had at a Unix time. Returns None if that is not its
snapshot, or if the step needs a session."""


def applies(request: Request, protocol: int) -> bool:
    """Return whether a request begins or continues a transaction that may be paused."""
    if request.step is None:
        return False
    if request.resumes:
        return request.step.session.startswith(PREFIX)
    return protocol >= SINCE and not writes(request.statements)


async def run(call: Call, request: Request, on_database: Run, read_past: ReadPast) -> Outcome:
    """Run a step to which :func:`applies` applies. Raises :class:`ApiError`."""
    step = request.step
    assert step is not None
    paused = _paused_of(call, step.session)
    verbs = [statement.verb for statement in request.statements]
    is_next_page = not verbs and request.fetch and paused.cursor
    if step.session and len(verbs) <= 1 and lexer.ENDS.issuperset(verbs) and not is_next_page:
        # The end of a transaction that has only read needs no database, and cannot fail.
        result = HRANA_DONE if request.form.hrana else _ENDED
        outcome = Outcome([result] * len(verbs), state=request.state)
        outcome.paused = None if verbs else paused
        return _with_token(outcome, request)

    opening = replace(request, step=replace(step, session=""), paused=paused)
    if not writes(request.statements):
        call = replace(call, writes=False)
    elif not (request.form.hrana or _ENDING.isdisjoint(verbs)):
        # The client may repeat this commit, and each repetition opens another session.
        opening.key = f"session {paused.id} {step.number}"
        call = replace(call, once=True)
    try:
        bound = call.bound_to(paused.incarnation.encode()) if paused.incarnation else call
        return _with_token(await _step(bound, opening, on_database, read_past), request)
    except ApiError as problem:
        if step.session and (problem.type == "no-such-database" or problem.detail == DROPPED):
            detail = "the transaction's database was dropped: open a new session"
            raise ApiError(GONE, detail, bool(opening.key)) from None
        raise


async def _step(call: Call, request: Request, on_database: Run, read_past: ReadPast) -> Outcome:
    """Run a step at the database's newest state if its transaction can move there, and otherwise at
    the transaction's snapshot."""
    paused = request.paused
    assert paused is not None
    # A statement after the end of the transaction must not see its snapshot.
    goes_on = not any(statement.verb in _ENDING for statement in request.statements[:-1])
    may_read_past = goes_on and not writes(request.statements)
    if not (paused.is_past and may_read_past):
        now = replace(paused, read_at=clock.now())
        outcome = await on_database(call, replace(request, paused=now))
        is_outdated = outcome.error is not None and outcome.error.type == "conflict"
        if not is_outdated or outcome.results or (paused.is_complete and not may_read_past):
            return outcome
    # The past is otherwise only for admins, and the client can write any token. So it gets only a
    # recent state, and only one whose random head it has seen.
    if may_read_past and paused.head is not None and 0 <= clock.now() - paused.read_at <= LONG_S:
        number, digest = paused.schema
        at_schema = replace(call, schema=number, schema_digest=digest)
        earlier = replace(request, paused=replace(paused, is_past=True))
        with suppress(ApiError, Retry):
            if (outcome := await read_past(at_schema, earlier, paused.read_at)) is not None:
                return outcome
    return Outcome(error=_OUTDATED)


def _with_token(outcome: Outcome, request: Request) -> Outcome:
    """Complete the outcome of a step. If its transaction is paused, that needs a new token."""
    assert request.step is not None
    outcome.nonce = outcome.nonce or request.step.nonce
    if outcome.paused is not None and not request.step.close:
        outcome.session = token_of(outcome.paused)
        outcome.in_transaction = True
    return outcome


def token_of(paused: Paused) -> str:
    """Return the session token of a paused transaction."""
    return PREFIX + base64.urlsafe_b64encode(encode(paused)).decode()


def _paused_of(call: Call, token: str) -> Paused:
    """Return a token's transaction, or a new one without a token. Raises :class:`ApiError`."""
    if not token:
        return Paused(randomness.name(), call.caller.credential)
    try:
        paused = decode(base64.urlsafe_b64decode(token.removeprefix(PREFIX)), Paused)
    except ValueError, msgspec.MsgspecError:
        raise ApiError("bad-request", INVALID_TOKEN) from None
    if paused.credential != call.caller.credential:
        raise ApiError("forbidden", OTHER_CREDENTIAL)
    return paused
