"""The endpoint of sessions (R21).

A session is an SQLite connection: its client sends BEGIN and COMMIT as SQL. While it holds nothing
on a node, its steps are ordinary requests that bring their state.

Later steps may be sent to any gateway. They find their session by its token.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final

import msgspec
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

_HOLDING: Final = lexer.CONTROL | {"create temp"}
"""After one of these, a session may hold something."""
_TOO_LARGE: Final = ("too-many-rows", "result-too-large")


@frozen
class SessionEndpoints:
    """``/v1/database/session``."""

    config: WorkerConfig
    sql: Handlers
    sessions: Sessions

    def table(self) -> tuple[Endpoint, ...]:
        bounds = Bounds(self.config.query_timeout_s, self.config.body_bytes)
        return (
            Endpoint(
                "session",
                ("POST",),
                "read",
                self.session,
                bounds,
                bodies.SessionStep,
                bodies.SessionAnswer,
                keyed=None,
                problems=(*DATABASE, "may-have-committed", GONE, *SQL, *ROWS, "conflict"),
            ),
        )

    async def _parse(self, call: Call, body: bodies.SessionStep) -> list[Statement]:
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


def _may_commit(parsed: list[Statement], resumed: bool) -> bool:
    """Whether a step of a session may change its database."""
    verbs = [one.verb for one in parsed]
    ends = "commit" in verbs or "release" in verbs
    if resumed:
        return ends or statements.writes(parsed)
    stays_open = bool(verbs) and verbs[0] in lexer.BEGINS and not ends and "rollback" not in verbs
    return statements.writes(parsed) and not stays_open
