"""A worker's endpoints for SQL, up to the point where a request leaves for its sandbox.

The sandbox's cost is bounded by the kernel, and is not to be measured. So a request is encoded as
it would be for one, and gets an empty result for each statement before the first with ``fail``.
"""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Awaitable, Callable
from itertools import takewhile
from typing import Any

from runtime.gateway.api.endpoint import GIVEN, Bounds, Endpoint
from runtime.gateway.api.handlers import AWAKE, Handlers, Reading, Render
from runtime.gateway.api.hrana import baton, http
from runtime.gateway.api.hrana.runs import Ran, Run, Runs
from runtime.gateway.api.rqlite_interface import RqliteInterface
from runtime.gateway.api.sessions import SessionEndpoints
from runtime.gateway.callers.scheduler import Scheduler
from runtime.gateway.calls import Call, Caller
from runtime.gateway.problems import ApiError
from runtime.gateway.routing.sessions import GONE
from runtime.gateway.sql import lexer
from runtime.gateway.sql.messages import Failure, Outcome, Request, Result, State, encode
from runtime.gateway.worker_config import WorkerConfig

CONFIG = WorkerConfig({}, body_bytes=32 << 20, sql_bytes=1 << 20)
"""With the default settings of a node."""
KEY = "key"
_RESULT = Result(b'"cols":[],"affected_row_count":0,"last_insert_rowid":null', b"")
_UNUSED: Any = None


def _outcome(request: Request) -> Outcome:
    encode(request.packed())
    done = [*takewhile(lambda statement: "fail" not in statement.sql, request.statements)]
    outcome = Outcome([_RESULT] * len(done), state=request.state or State())
    if len(done) < len(request.statements):
        failed = request.statements[len(done)].sql
        kind = "sql-error" if failed.startswith("fail") else "conflict"
        outcome.error = Failure(kind, f"near {failed}: syntax error")
    return outcome


class _Handlers(Handlers):
    async def execute(
        self, call: Call, name: str, request: Request, render: Render, reading: Reading = AWAKE
    ) -> bytes:
        return render(_outcome(request), b"")

    async def _read_past(self, call: Call, name: str, request: Request, at: str) -> Outcome:
        return _outcome(request)


class _Sessions(SessionEndpoints):
    async def begin(self, *_: object) -> bytes:
        raise ApiError("busy", "there are no sessions")


class _NoSessions:
    async def resume(self, *_: object) -> bytes:
        raise ApiError(GONE, "there are no sessions")


class _Runs(Runs):
    async def _execute(self, call: Call, run: Run) -> bytes:
        outcome = _outcome(run.request)
        verbs = {statement.verb for statement in run.request.statements[: len(outcome.results)]}
        is_open = run.session is not None and not run.close and verbs.isdisjoint(lexer.ENDS)
        return encode(Ran(outcome, run.nonce, "session" if is_open else None, is_open))


class Worker:
    """Its methods raise :class:`ApiError`."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.loop.run_until_complete(self._assemble())

    async def _assemble(self) -> None:
        scheduler = Scheduler(1, lambda: False)
        sql = _Handlers(CONFIG, *[_UNUSED] * 6, scheduler, _UNUSED, _UNUSED)
        sessions = _Sessions(CONFIG, sql, _NoSessions())
        upload = Endpoint("import", ("POST",), "admin", _UNUSED, Bounds(1, 1))
        self._hrana = http.Http(_Runs(sessions), _UNUSED, upload)
        self._endpoints: dict[str, Callable[[Call], Awaitable[bytes]]] = {
            "sql": sql.sql,
            "transaction": sql.transaction,
            "table/create": sql.create_table,
            "table/drop": sql.drop_table,
            "session": sessions.session,
            "rqlite": RqliteInterface(CONFIG, sql, _UNUSED).answer,
        }

    def _call(self, endpoint: str, body: bytes) -> Call:
        return Call(Caller("app"), "0" * 16, endpoint, body, 60, self.loop.time() + 60)

    def post(self, endpoint: str, body: bytes) -> None:
        answer = self._endpoints["rqlite" if endpoint.startswith("rqlite/") else endpoint]
        self.loop.run_until_complete(answer(self._call(endpoint, body)))

    def hrana(self, operation: str, body: bytes) -> None:
        async def send(_message: object) -> None:
            pass

        scope = {"path": http.SOCKET + operation, http._NAME: "d"}
        scope[GIVEN] = {b"x-api-key": KEY.encode()}
        self.loop.run_until_complete(self._hrana._respond(self._call("", body), scope, send))

    def with_baton(self, data: bytes) -> None:
        """A client can sign any baton. ``data``: its contents, a line feed, and the requests."""
        content, _, requests = data.partition(b"\n")
        signed = base64.urlsafe_b64encode(baton._signature(KEY, "d", content) + content)
        self.hrana("v3/pipeline", b'{"baton":"%b","requests":%b}' % (signed, requests))
