"""The ASGI application of a worker: authenticates, dispatches and logs each request (R30–R37).

- Everything under ``/v1`` needs a key. The key alone decides the application (R36), and a request
  that names another one is rejected (F142). A request from another node's gateway names its
  application; that gateway has checked the key, and was itself authenticated by TLS (F93).
- Every failure becomes a problem document (RFC 9457), never a traceback.
- The access log never contains arguments, statements or keys.

Only Starlette's router is used. Its middleware and Request objects would slow down each query,
which takes rqlited only half a millisecond.
"""

from __future__ import annotations

import asyncio
import functools
import os
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any, Final

import msgspec
from starlette.exceptions import HTTPException
from starlette.routing import Route, Router

from runtime import operations
from runtime.gateway.api import bodies, console, platform, rqlite_interface
from runtime.gateway.api.endpoint import (
    CALL,
    CALLER,
    CLOCK,
    GIVEN,
    HELD,
    LEFT,
    REQUEST,
    SCHEDULER,
    Application,
    Bounds,
    Endpoint,
    Identify,
    Receive,
    Scope,
    Send,
    SendError,
    TrackedSend,
    error_headers,
    respond,
)
from runtime.gateway.api.handlers import Handlers
from runtime.gateway.api.hrana import http as hrana
from runtime.gateway.api.hrana.runs import Runs
from runtime.gateway.api.hrana.socket import Sockets
from runtime.gateway.api.management import Management
from runtime.gateway.api.metrics import RequestMetrics
from runtime.gateway.api.openapi import Description
from runtime.gateway.api.routes import endpoints_of, history_endpoints
from runtime.gateway.api.rqlite_interface import RqliteInterface
from runtime.gateway.api.sessions import SessionEndpoints
from runtime.gateway.api.tokens import TokenEndpoints
from runtime.gateway.callers.authentication import Callers, check_application
from runtime.gateway.callers.rate_limits import RateLimits
from runtime.gateway.callers.scheduler import ANONYMOUS
from runtime.gateway.calls import (
    APPLICATION,
    CREDENTIAL,
    INCARNATION,
    MEMBERS,
    MILLISECONDS,
    NO_APP,
    REQUEST_ID,
    ByName,
    Call,
    Caller,
    by_name,
    forwarded_with,
    public_path,
)
from runtime.gateway.frames import Audited, Submit, Submitted
from runtime.gateway.log import Log
from runtime.gateway.problems import ApiError
from runtime.gateway.routing import divergence, schema_gate
from runtime.gateway.routing.gates import Gates
from runtime.gateway.routing.hops import HELLO
from runtime.gateway.routing.sandboxes import Slots
from runtime.gateway.worker_config import WorkerConfig

_PROBLEM: Final = "application/problem+json"
_ANONYMOUS_CALLER: Final = Caller(ANONYMOUS)
_REQUEST_ID: Final = re.compile(rb"[0-9a-f]{16}")


class Gateway:
    def __init__(
        self,
        config: WorkerConfig,
        gates: Gates,
        sql: Handlers,
        sessions: SessionEndpoints,
        callers: Callers,
        rate_limits: RateLimits,
        log: Log,
        metrics: RequestMetrics,
        send: Callable[[Audited], None],
    ) -> None:
        self._worker = config.worker
        self._send = send
        self._callers = callers
        self._rate_limits = rate_limits
        self._scheduler = sql.scheduler
        self._gates = gates
        self._log = log
        self._metrics = metrics
        self._clock = asyncio.get_running_loop().time
        endpoints = (
            *endpoints_of(sql),
            *sessions.table(),
            *TokenEndpoints(config, sql.queues, callers).table(),
        )
        rqlite = self._rqlite_interface = RqliteInterface(config, sql, self._ready)
        bounds = Bounds(config.query_timeout_s, config.body_bytes)
        healthz = Endpoint(
            "/healthz",
            ("GET",),
            "",
            self._healthz,
            bounds,
            gives=bodies.Health,
            problems=("stopping",),
        )
        unready = ("stopping", "listening")
        readyz = Endpoint(
            "/readyz", ("GET",), "", self._readyz, bounds, gives=bodies.Health, problems=unready
        )
        # Other gateways cannot reach these: the caller of a forwarded request is not known there.
        public = (*endpoints, *history_endpoints(sql), *Management(sql.queues).table())
        described = Description((*public, healthz, readyz))
        pages = [healthz, readyz, *described.pages(bounds)]
        self._open = {page.path: _router([page], str) for page in pages} | console.pages()
        self._platform = platform.Platform(
            config, callers, sql.queues, {one.path: one for one in public}
        )
        self._keyed = _router(public, public_path)
        self._at = {(method, public_path(e.path)): e for e in public for method in e.methods}
        """Endpoints that are found without a search through the routes."""
        hello = Route(HELLO, Endpoint(HELLO, ("GET",), "", self._hello, bounds), methods=["GET"])
        position = Endpoint(divergence.ENDPOINT, ("POST",), "read", sql.position, bounds)
        runs = Runs(sessions)
        self._hrana = hrana.Http(runs, callers, self._at["POST", public_path("import")])
        self.sockets = Sockets(runs, callers, self._of_socket, Slots(config.of_one_application))
        run = runs.endpoint()
        long = Bounds(config.migration_timeout_s, config.body_bytes)
        migrate = Endpoint(schema_gate.ENDPOINT, ("POST",), "admin", sql.schema_gate.endpoint, long)
        self._by_path = {endpoint.path: endpoint for endpoint in (*endpoints, run, migrate)}
        self._internal = _router(
            (*endpoints, position, run, migrate), _member_path, hello, *rqlite.internal()
        )
        self._rqlite = Router(rqlite.public(), redirect_slashes=False, default=_nothing)
        self._paths = {
            *self._open,
            *hrana.PATHS,
            *(at(each.path) for each in public for at in (public_path, _member_path)),
        }
        self._paths |= {route.path for route in (*rqlite.public(), *rqlite.internal())}

    def __call__(self, scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        """One request of a client."""
        if hrana.serves(scope["path"]):
            identify = self._hrana.identify
            return self._answer(scope, receive, send, _new_id(), identify, hrana.send_error)
        if scope["path"].startswith(platform.PREFIX):
            identify = self._platform.identify
            return self._answer(scope, receive, send, _new_id(), identify, platform.send_error)
        return self._answer(scope, receive, send, _new_id(), self._of_client, _send_error)

    def rqlite(self, scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        """One request of a client that speaks rqlite's own HTTP."""
        return self._answer(
            scope, receive, send, _new_id(), self._of_rqlite, rqlite_interface.send_error
        )

    def internal(self, scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        """One request of another node's gateway, which is already authenticated. It is answered
        here, unless they ask for a relay (F93)."""
        given = by_name(scope["headers"]).get(REQUEST_ID, b"")
        request_id = given.decode() if _REQUEST_ID.fullmatch(given) else _new_id()
        return self._answer(scope, receive, send, request_id, self._of_gateway, _send_error)

    def _of_socket(
        self, scope: Scope, identify: Identify, send_error: SendError
    ) -> Awaitable[None]:
        """One request on a WebSocket, which sends its response itself."""
        nothing: Any = None
        return self._answer(scope, nothing, nothing, _new_id(), identify, send_error)

    async def sibling(self, call: Call) -> bytes:
        """Answer a call that another worker of this node has sent. Raises :class:`ApiError`."""
        endpoint = self._by_path.get(call.endpoint.partition("?")[0])
        run: Any = self._rqlite_interface.answer if endpoint is None else endpoint.run
        try:
            return await run(call)
        except ApiError:
            raise
        except Exception as error:  # noqa: BLE001 (as for a client)
            self._log.failed(call.request_id, error)
            raise ApiError(
                "internal-error", f"a bug: report request {call.request_id}", call.writes
            ) from None

    async def submitted(self, frame: Submit) -> Submitted:
        """Answer a request of the node itself. It is retried as one with an idempotency key."""
        if not frame.endpoint:
            return Submitted(self._worker, frame.number)
        request_id, endpoint = _new_id(), self._by_path[frame.endpoint]
        call = Call(
            Caller(frame.app, key_id=operations.LOCAL),
            request_id,
            frame.endpoint,
            frame.body,
            frame.timeout_s,
            self._clock() + frame.timeout_s,
            endpoint.writes,
            request_id if endpoint.keyed else "",
            creates=endpoint.writes,
            migrates=False,
        )
        try:
            return Submitted(self._worker, frame.number, await self.sibling(call))
        except ApiError as problem:
            return Submitted(self._worker, frame.number, b"", problem.type, problem.detail)

    async def _answer(
        self,
        scope: Scope,
        receive: Receive,
        send: Send,
        request_id: str,
        identify: Identify,
        send_error: SendError,
    ) -> None:
        """Find the caller, answer the request, and report any failure."""
        began = time.monotonic()
        path: str = scope["path"]
        caller = _ANONYMOUS_CALLER
        tracked_send = TrackedSend(send)
        problem: ApiError | None = None
        try:
            scope["app"], scope[REQUEST], scope[CLOCK] = self, request_id, self._clock
            scope[GIVEN], scope[SCHEDULER] = by_name(scope["headers"]), self._scheduler
            try:
                if not path.isprintable():  # a route would also match with a line's end behind it
                    raise ApiError("not-found", "there is nothing at this path: see /docs")
                caller, application = await identify(scope)
                path = scope["path"]  # now without the name of a database
            finally:
                is_hello = (
                    caller.forwarded and path == HELLO
                )  # it must not wait behind anonymous clients
                if not is_hello and (admitted := self._scheduler.admit(caller.app)) is not None:
                    await admitted
            self._scheduler.enter(caller.app)
            try:
                with self._rate_limits.of(caller, path) as scope[CALLER]:
                    if scope["query_string"]:
                        await self._scheduler.yield_if_large(caller.app, scope["query_string"])
                    await application(scope, receive, tracked_send)
            finally:
                self._scheduler.leave(caller.app, scope.get(HELD, 0))
        except ApiError as raised:
            problem = raised
        except HTTPException as error:  # from Starlette: the path exists, but not with this method
            allowed = (error.headers or {}).get("Allow", "")
            problem = ApiError(
                "method-not-allowed", f"allowed: {allowed}", headers=(("allow", allowed),)
            )
        except Exception as error:  # noqa: BLE001  the last resort of a server: logged, and not shown to the client
            writes = (
                CALL in scope and scope[CALL].writes
            )  # the write may have happened before this failure
            problem = ApiError(
                "internal-error", f"a bug: report request {request_id}", may_have_committed=writes
            )
            self._log.failed(request_id, error)
        if CALL in scope and scope[CALL].changes and not caller.forwarded:
            self._audit(scope[CALL], problem)
        # When a response has already begun, nothing is added: uvicorn ends the connection, so that
        # the client does not take the response for complete.
        if problem is not None and not tracked_send.begun:
            await send_error(
                scope[CALL].failure(problem) if CALL in scope else problem, request_id, tracked_send
            )
        known = path if path in self._paths else ""  # an unknown one may hold a key
        status, problem_type = (200, "") if problem is None else (problem.status, problem.type)
        took = time.monotonic() - began
        self._log.access(request_id, scope["method"], known, caller.app, status, took, problem_type)
        if not caller.forwarded and path not in self._open:
            self._metrics.count_response(known, status, problem_type, took, tracked_send.bytes)
            if CALL in scope:
                self._metrics.count_call(scope[CALL])

    def _audit(self, call: Call, problem: ApiError | None) -> None:
        outcome = "ok"
        if problem is not None:
            outcome = "unknown" if call.failure(problem).may_have_committed else problem.type
        for operation, arguments in call.changes:
            given = msgspec.json.encode({"app": call.app} | arguments)
            self._send(
                Audited(self._worker, operation, given, call.caller.who, call.request_id, outcome)
            )

    async def _of_client(self, scope: Scope) -> tuple[Caller, Application]:
        if (router := self._open.get(scope["path"])) is not None:
            return _ANONYMOUS_CALLER, router
        # Check the key before the path, so that nobody without a key can find out which paths
        # exist.
        manages = scope["path"].startswith(operations.PREFIX)
        caller = await self._callers.of(scope[GIVEN], NO_APP if manages else "")
        check_application(scope[GIVEN], caller)
        return caller, self._at.get((scope["method"], scope["path"]), self._keyed)

    async def _of_rqlite(self, scope: Scope) -> tuple[Caller, Application]:
        if b"origin" in scope[GIVEN]:
            # Browsers remember this listener's passwords, and send them with the requests of any
            # site's pages.
            raise ApiError("forbidden", "pages in a browser may not use rqlite's interface")
        caller, database = await rqlite_interface.caller_of(scope[GIVEN], self._callers.who)
        check_application(scope[GIVEN], caller)
        scope[rqlite_interface.DATABASE] = database
        return caller, self._rqlite

    async def _of_gateway(self, scope: Scope) -> tuple[Caller, Application]:
        headers: ByName = scope[GIVEN]
        app = headers.get(APPLICATION, b"").decode("latin-1")
        left = headers.get(MILLISECONDS, b"")
        if left.isdigit():
            scope[LEFT] = int(left[:9]) / 1000
        caller = Caller(
            app,
            forwarded_with(headers)[0],
            forwarded=True,
            incarnation=headers.get(INCARNATION, b"").decode("latin-1"),
            credential=headers.get(CREDENTIAL, b"").decode("latin-1"),
        )
        return caller, self._internal

    async def _hello(self, _call: Call) -> bytes:
        """The ping of another gateway. A response proves that its certificate was accepted."""
        return b"{}"

    async def _healthz(self, _call: Call) -> bytes:
        if not self._gates.serving:
            raise ApiError("stopping", "this gateway has lost its node")
        return b'{"status":"ok"}'

    async def _readyz(self, _call: Call) -> bytes:
        await self._ready()
        return b'{"status":"ready"}'

    async def _ready(self) -> None:
        if self._gates.stopping or not self._gates.serving:
            raise ApiError("stopping", "this gateway is stopping, or has lost its node")
        if not await self._callers.complete():
            waits = "a majority of its cluster"
            raise ApiError(
                "listening",
                f"this node is still syncing with {waits}: see `torpor status` and its log",
            )


def _member_path(path: str) -> str:
    return MEMBERS + path


def _router(endpoints: Iterable[Endpoint], at: Callable[[str], str], *more: Route) -> Router:
    """``at`` maps an endpoint's name to its path."""
    routes = [
        Route(at(e.path), e, methods=["POST"] if at is _member_path else list(e.methods))
        for e in endpoints
    ]
    return Router([*routes, *more], redirect_slashes=False, default=_nothing)


async def _nothing(_scope: Scope, _receive: Receive, _send: Send) -> None:
    raise ApiError("not-found", "there is nothing at this path: see /docs")


def _ids() -> Iterator[str]:
    """Random request ids, many for each system call."""
    while True:
        many = os.urandom(4096).hex()
        yield from [many[at : at + 16] for at in range(0, len(many), 16)]


_new_id: Final = functools.partial(next, _ids())


async def _send_error(problem: ApiError, request_id: str, send: Send) -> None:
    headers = error_headers(problem, request_id, retry_after=True)
    await respond(send, problem.status, _PROBLEM, problem.document(request_id), headers)
