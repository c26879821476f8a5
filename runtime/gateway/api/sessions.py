"""The endpoints of sessions and of open transactions (R21).

A session is an SQLite connection: its client sends BEGIN and COMMIT as SQL. While it holds nothing
on a node, its steps are ordinary requests that bring their state. An open transaction is a session
that the gateway begins with the first step, and ends with its transaction.

Later steps may be sent to any gateway. They find their session by its token.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final

import msgspec
import orjson
from attrs import frozen

from runtime.gateway.api import bodies, statements
from runtime.gateway.api.endpoint import Bounds, Endpoint
from runtime.gateway.api.handlers import Handlers, Reading
from runtime.gateway.api.routes import DATABASE, ROWS, SQL
from runtime.gateway.calls import Call, checked
from runtime.gateway.problems import ApiError
from runtime.gateway.routing.gates import Permit
from runtime.gateway.routing.router import Local
from runtime.gateway.routing.sessions import GONE, Session, Sessions, Step, Token
from runtime.gateway.sql import lexer
from runtime.gateway.sql.messages import Outcome, Request, State, Statement
from runtime.gateway.worker_config import WorkerConfig

_COMMITTED: Final = b'{"committed":true}'
_SUCCESS: Final = b'{"success":true}'
_HOLDING: Final = lexer.CONTROL | {"create temp"}
"""After one of these, a session may hold something."""
_TOO_LARGE: Final = ("too-many-rows", "result-too-large")
_COMMIT_STEP: Final = 1 << 62
"""The number of a commit: it comes after every step."""


@frozen
class SessionEndpoints:
    """``/v1/database/session``, and all endpoints below ``/v1/transaction/``."""

    config: WorkerConfig
    sql: Handlers
    sessions: Sessions

    def table(self) -> tuple[Endpoint, ...]:
        bounds = Bounds(self.config.query_timeout_s, self.config.body_bytes)
        end = (*DATABASE, "may-have-committed", GONE)
        step = (*end, *SQL, *ROWS, "conflict")

        def endpoint(path: str, run: Any, takes: type, gives: type, **more: Any) -> Endpoint:
            return Endpoint(path, ("POST",), "read", run, bounds, takes, gives, **more)

        return (
            endpoint(
                "session",
                self.session,
                bodies.SessionStep,
                bodies.SessionAnswer,
                keyed=None,
                problems=step,
            ),
            endpoint("transaction/step", self.step, bodies.Step, bodies.Stepped, problems=step),
            endpoint(
                "transaction/commit",
                self.commit,
                bodies.Commit,
                bodies.Committed,
                writes=True,
                problems=step,
            ),
            endpoint(
                "transaction/rollback",
                self.rollback,
                bodies.Ended,
                bodies.Success,
                problems=(*end, "already-committed"),
            ),
            endpoint(
                "transaction/outcome", self.outcome, bodies.Ended, bodies.Committed, problems=end
            ),
        )

    async def _parse(self, call: Call, body: bodies.Steps | bodies.Commit) -> list[Statement]:
        return await self.sql.parse(call, statements.all_given(body.queries, self.config))

    def _creating(self, call: Call, request: Request) -> Call:
        creates = self.config.writes_create and statements.writes(request.statements)
        return msgspec.structs.replace(call, creates=creates)

    async def begin(self, call: Call, name: str, number: int, step: Step) -> bytes:
        """Answer the first step, in a new session. If it raises, there is none."""

        async def work(call: Call, local: Local, permit: Permit) -> bytes:
            session = await self.sessions.begin(call, name, local, permit)
            try:
                async with session.steps:
                    session.number, answer = number, await step(call, session)
                    self.sessions.answered(session, answer)
                    return answer
            except BaseException:
                self.sessions.end(session)
                raise

        def attempt(call: Call) -> Awaitable[bytes]:
            return self.sql.router.run(call, name, "writer", work)

        gate = self.sql.schema_gate
        return await (gate.run(call, name, attempt) if gate.applies(call) else attempt(call))

    # Sessions.

    async def session(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.SessionStep)
        name = checked(call, body.database)
        parsed = await self._parse(call, body)
        request = Request(parsed, statements.form_of(body), body.state or State(), fetch=body.fetch)
        request.implicit = body.implicit
        call = msgspec.structs.replace(call, writes=_may_commit(parsed, body.session is not None))

        def render(outcome: Outcome, session: Session | None = None) -> bytes:
            if outcome.error is not None and outcome.error.type in (GONE, "may-have-committed"):
                failure = outcome.error
                raise ApiError(failure.type, failure.detail, failure.type != GONE)
            results = statements.answers(parsed, outcome) if parsed else []
            results += [] if parsed else [result.json() for result in outcome.results]
            held = session is not None and session.holds_something
            answer = bodies.SessionAnswer(
                [*map(msgspec.Raw, results)],  # pyright: ignore[reportArgumentType]
                session is not None and session.in_transaction,
                outcome.state or body.state or State(),
                str(session.token) if session is not None and held else None,
                outcome.error or msgspec.UNSET,
            )
            return msgspec.json.encode(answer)

        async def step(call: Call, session: Session) -> bytes:
            outcome = await self.sessions.step(call, session, request, body.consistency)
            if body.close or not session.holds_something:
                self.sessions.end(session)
            return render(outcome, session)

        if body.session is not None:
            token = Token.of(name, body.session)
            if not body.n:
                raise ApiError("bad-request", "a step of a session needs its number n")
            request.key = f"session {token.id} {body.n}"
            return await self.sessions.resume(call, token, body.n, step, request.key, render)
        if not parsed:
            return render(Outcome())
        pages = bool(body.fetch) and parsed[-1].verb in lexer.READS
        if not any(one.verb in _HOLDING for one in parsed) and not (pages and call.writes):

            def whole(outcome: Outcome, _more: bytes) -> bytes:
                if pages and outcome.error is not None and outcome.error.type in _TOO_LARGE:
                    raise statements.error_of(outcome.error)
                return render(outcome)

            try:
                return await self.sql.execute(call, name, request, whole, Reading(body.consistency))
            except ApiError as problem:
                if not pages or problem.type not in _TOO_LARGE:
                    raise  # otherwise it needs a cursor
        return await self.begin(self._creating(call, request), name, body.n, step)

    # Open transactions.

    async def step(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.Step)
        token = None if body.transaction is None else _token(call, body.transaction)
        name = checked(call, body.database) if token is None else token.database
        parsed = await self._parse(call, body)
        parsed = statements.in_transaction(parsed, begins=token is None, ends=False)
        request = Request(parsed, statements.form_of(body), State(), implicit=True)

        async def step(call: Call, session: Session) -> bytes:
            outcome = await self._within(call, session, request, body.consistency)
            statements.check(parsed, outcome, numbered=len(body.queries) > 1)
            results = b",".join(statements.answers(parsed, outcome))
            return b'{"transaction":"%b","results":[%b]}' % (str(session.token).encode(), results)

        def resolved(outcome: Outcome) -> bytes:
            if outcome.error is None:
                raise ApiError("already-committed", "the transaction has been committed")
            raise ApiError(GONE, f"{outcome.error.detail}: begin again")

        if token is None:
            return await self.begin(self._creating(call, request), name, body.n, step)
        return await self.sessions.resume(call, token, body.n, step, _key(token), resolved)

    async def _within(
        self, call: Call, session: Session, request: Request, consistency: str = "weak"
    ) -> Outcome:
        """A step after which the session ends, unless its transaction is still open. Otherwise
        later statements would commit one by one."""
        outcome = await self.sessions.step(call, session, request, consistency)
        if not session.in_transaction:
            because = "" if outcome.error is None else f": {outcome.error.detail}"
            session.committed = outcome.error is None
            self.sessions.end(session, f"it was rolled back{because}")
        return outcome

    async def commit(self, call: Call) -> bytes:
        body = bodies.decode(call.body, bodies.Commit)
        token = _token(call, body.transaction)
        parsed = statements.in_transaction(await self._parse(call, body), begins=False, ends=True)
        request = Request(parsed, state=State(), implicit=True, key=_key(token))

        async def step(call: Call, session: Session) -> bytes:
            outcome = await self._within(call, session, request)
            self.sessions.end(session, "its commit has failed")
            statements.check(parsed, outcome, numbered=len(body.queries) > 1)
            return _COMMITTED

        def resolved(outcome: Outcome) -> bytes:
            if outcome.error is not None:
                raise ApiError(GONE, f"{outcome.error.detail}: begin again")
            return _COMMITTED

        return await self.sessions.resume(call, token, _COMMIT_STEP, step, request.key, resolved)

    async def rollback(self, call: Call) -> bytes:
        token = _token(call, bodies.decode(call.body, bodies.Ended).transaction)

        async def step(_call: Call, session: Session) -> bytes:
            self.sessions.end(session, "it was rolled back")
            return _SUCCESS

        def resolved(outcome: Outcome) -> bytes:
            if outcome.error is None:
                raise ApiError("already-committed", "the transaction has been committed")
            return _SUCCESS

        return await self.sessions.resume(call, token, 0, step, _key(token), resolved)

    async def outcome(self, call: Call) -> bytes:
        token = _token(call, bodies.decode(call.body, bodies.Ended).transaction)
        if not call.caller.may("write"):
            raise ApiError("forbidden", "this key is for scope read, so it has committed no write")

        async def step(_call: Call, session: Session) -> bytes:
            self.sessions.end(session, "a request for its outcome has rolled it back")
            return resolved(None)

        def resolved(outcome: Outcome | None) -> bytes:
            return orjson.dumps({"committed": outcome is not None and outcome.error is None})

        return await self.sessions.resume(call, token, 0, step, _key(token), resolved)


def _token(call: Call, text: str) -> Token:
    """A token, if the caller's key opens its database. Raises :class:`ApiError`."""
    token = Token.read(text)
    checked(call, token.database)
    return token


def _key(token: Token) -> str:
    """The key of a client has no space, so it is never this one."""
    return f"transaction {token.id}"


def _may_commit(parsed: list[Statement], resumed: bool) -> bool:
    """Whether a step of a session may change its database."""
    verbs = [one.verb for one in parsed]
    ends = "commit" in verbs or "release" in verbs
    if resumed:
        return ends or statements.writes(parsed)
    stays_open = bool(verbs) and verbs[0] in lexer.BEGINS and not ends and "rollback" not in verbs
    return statements.writes(parsed) and not stays_open
