"""The requests of a worker: authenticates, admits, dispatches and logs each one (R30–R37).

- Everything under ``/v1`` needs a key. The key alone decides the application (R36), and a request
  that names another one is rejected. A call from another node's gateway names its
  application; that gateway has checked the key, and was itself authenticated by TLS.
- Every failure becomes an error response in the client's dialect, never a traceback.
- The access log never contains arguments, statements or keys.

Endpoints are looked up in a table. Starlette's router gets the paths that are not in it.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final

import msgspec
from attrs import evolve
from msgspec.structs import replace
from starlette.exceptions import HTTPException
from starlette.routing import Route, Router

from runtime.common.channel.frames import PROBE, Audited, Submit, Submitted
from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.machine import clock
from runtime.common.operations import declaration as operations
from runtime.common.operations.registry import OPERATIONS
from runtime.common.requests.calls import NO_APP, Call, Caller, checked, public_path
from runtime.common.requests.problems import LOST_NODE, PROBLEM, ApiError, status_and_title
from runtime.common.requests.shares import Shares
from runtime.common.sql.messages import EXPIRE_KEYS, ExpireKeys, Request, Statement
from runtime.common.sql.work import (
    MIGRATE_ENDPOINT,
    STORE_SHOWN_ENDPOINT,
    Export,
    Migrate,
    Revert,
    RevertProgress,
    Work,
)
from runtime.gateway.api import bodies, console, platform
from runtime.gateway.api.auditing import Auditor
from runtime.gateway.api.copies.embedded import Embedded
from runtime.gateway.api.copies.pull import Pulls
from runtime.gateway.api.copies.turso import TursoSync
from runtime.gateway.api.endpoint import Bounds, Endpoint, Identify, SendError, error_headers
from runtime.gateway.api.handlers import Handlers
from runtime.gateway.api.hrana import http as hrana
from runtime.gateway.api.hrana.runs import Runs
from runtime.gateway.api.hrana.socket import Sockets
from runtime.gateway.api.metrics import RequestMetrics
from runtime.gateway.api.openapi import Description
from runtime.gateway.api.routes import endpoints_of
from runtime.gateway.api.tokens import TokenEndpoints
from runtime.gateway.callers.admission import MANAGEMENT, Admission
from runtime.gateway.callers.authentication import Callers, check_application
from runtime.gateway.callers.rate_limits import RateLimits
from runtime.gateway.callers.scheduler import ANONYMOUS
from runtime.gateway.database.gates import Gates
from runtime.gateway.edge import asgi
from runtime.gateway.edge.exchange import (
    ClientRequest,
    Exchange,
    Handler,
    continues,
    new_request_id,
)
from runtime.gateway.log import Log

_ANONYMOUS_CALLER: Final = Caller(ANONYMOUS)
_SESSION: Final = public_path("session")
_guess_database: Final = re.compile(rb'(?:"database": ?"|\bdatabase=)([a-z0-9_-]{1,64})').search
"""Searches a query string or the beginning of a body for a database name. The match is only a
guess, which decides to whom the request is charged until its body has been decoded."""
_GUESSED_BYTES: Final = 256
_ADMIN_PREFIXES: Final = (operations.PREFIX, platform.PREFIX, public_path("revoke-tokens"))
"""The path prefixes of administrative requests."""
_LONG_POLL_PATHS: Final = frozenset(
    public_path(operation.path if operation.access == "database" else f"admin/{operation.path}")
    for operation in OPERATIONS.values()
    if operation.waits
)


class Gateway:
    """Serves all requests of one worker: those of clients, those that other gateways forward, and
    those that the worker's own node submits."""

    def __init__(
        self,
        config: WorkerConfig,
        gates: Gates,
        sql: Handlers,
        callers: Callers,
        rate_limits: RateLimits,
        admission: Admission,
        log: Log,
        metrics: RequestMetrics,
        send: Callable[[Audited], None],
    ) -> None:
        self._worker = config.worker
        self._peer = config.peer
        self.auditor = Auditor(config.worker, send)
        self._sql = sql
        self._callers = callers
        self._rate_limits = rate_limits
        self._scheduler = sql.scheduler
        self._admission = admission
        self._gates = gates
        self._log = log
        self._metrics = metrics
        self._clock = asyncio.get_running_loop().time
        bounds = Bounds(config.query_timeout_s, config.body_bytes)
        healthz = Endpoint(
            "/healthz",
            ("GET",),
            "",
            self._healthz,
            bounds,
            gives=bodies.Health,
            problems=("stopping",),
            summary="Check whether this gateway worker is serving",
        )
        unready = ("stopping", "unavailable")
        readyz = Endpoint(
            "/readyz",
            ("GET",),
            "",
            self._readyz,
            bounds,
            gives=bodies.Health,
            problems=unready,
            summary="Check whether a load balancer should send requests to this node",
        )
        imports = Shares("imports", 4 * config.transfers, metrics.over_share, config.transfers)
        public = endpoints_of(sql, TokenEndpoints(config, sql.queues, callers), imports)
        pages = [healthz, readyz, *Description((*public, healthz, readyz)).pages(bounds)]
        self._keyless_handlers = {
            page.path: _router([page], str) for page in pages
        } | console.pages()
        by_path = {endpoint.path: endpoint for endpoint in public}
        self._submittable = by_path | {
            path: Endpoint(path, (), "admin", self._run_maintenance, bounds)
            for path in (MIGRATE_ENDPOINT, EXPIRE_KEYS)
        }
        self._submittable[PROBE] = Endpoint(PROBE, (), "admin", self._probe, bounds)
        self._submittable[STORE_SHOWN_ENDPOINT] = Endpoint(
            STORE_SHOWN_ENDPOINT, (), "admin", self._store_shown, bounds
        )
        self._platform = platform.Platform(config, callers, sql.queues, by_path)
        self._fallback_router = _router(public, public_path)
        self._handlers_by_route = {
            (method, public_path(endpoint.path)): endpoint.answer
            for endpoint in public
            for method in endpoint.methods
        }
        runs = Runs(config, sql.executor, sql.scheduler)
        upload = evolve(by_path["import"], scope="write")
        dump = evolve(
            by_path["export"], run=sql.exports.dump, file_type="text/plain; charset=utf-8"
        )
        downloads = (
            Shares(what, 4 * config.transfers, metrics.over_share, config.transfers)
            for what in ("large syncs", "first copies")
        )
        pulls = Pulls(runs, *downloads)
        embedded = Embedded(pulls, sql.queues)
        copies = {
            hrana.PULL: TursoSync(pulls, sql.past.management).pull,
            hrana.HELLO: embedded.hello,
            hrana.FRAMES: embedded.frames,
            hrana.DESCRIBE: embedded.describe,
            hrana.EXECUTE: embedded.execute,
        }
        self._hrana = hrana.Http(runs, callers, upload, dump, copies)
        self.sockets = Sockets(runs, callers, self.serve, self.auditor, admission)
        self._paths = {*self._keyless_handlers, *hrana.PATHS}
        self._paths |= {path for _, path in self._handlers_by_route}

    def client(self, exchange: Exchange) -> Awaitable[None]:
        """Answer a client's HTTP request. Its path selects the dialect: libSQL's Hrana, Turso's
        Platform API, or Torpor's own API."""
        path = exchange.path
        if path not in self._paths or path in hrana.PATHS or path == "/":
            if hrana.serves(exchange.method, path):
                return self.serve(exchange, self._hrana.identify, hrana.send_error)
            if path.startswith(platform.PREFIX):
                return self.serve(exchange, self._platform.identify, platform.send_error)
        return self.serve(exchange, self._identify, _send_error)

    async def serve(
        self, request: ClientRequest, identify: Identify[Any], send_error: SendError[Any]
    ) -> None:
        """Authenticate, admit, answer and log one request. ``identify`` returns its caller and its
        handler, and ``send_error`` sends any failure in the client's dialect."""
        began = clock.monotonic()
        scheduler = self._scheduler
        admission = self._admission
        ticket = request.ticket
        caller = _ANONYMOUS_CALLER
        problem: ApiError | None = None
        try:
            try:
                if not request.path.isprintable():
                    # A route's regular expression would also match its path with a trailing
                    # newline.
                    raise ApiError("not-found", "there is nothing at this path: see /docs")
                if not self._gates.serving and request.path not in self._keyless_handlers:
                    raise ApiError("stopping", LOST_NODE)
                caller, handler = await identify(request)
                request.caller = caller
                self._classify(request)
            finally:
                if (admitted := scheduler.admit(ticket.tenant, ticket.essential)) is not None:
                    await admitted
            # Requests without a key take no place in the pool of requests. A full listener closes
            # their connections first anyway.
            if caller.app != ANONYMOUS:
                admission.enter(ticket)
            try:
                request.scheduler = scheduler
                request.admission = admission
                if request.query:
                    await scheduler.yield_if_large(ticket.tenant, request.query)
                if admitted is not None or request.query:
                    caller.check()  # The request may have waited since its head was checked.
                if (limited := self._rate_limits.of(caller, request.path)) is None:
                    await handler(request)
                else:
                    with limited as request.caller:
                        await handler(request)
            finally:
                admission.leave(ticket)
        except ApiError as raised:
            # Drop the traceback, which would form a reference cycle with this frame. Collecting the
            # cycles of many rejections would stop an overloaded worker for tens of milliseconds at
            # a time.
            problem = raised.with_traceback(None)
        except HTTPException as error:
            # Starlette raises this if the path exists, but does not accept this method.
            allowed = (error.headers or {}).get("Allow", "")
            problem = ApiError(
                "method-not-allowed",
                f"this path accepts only these methods: {allowed}",
                headers=(("allow", allowed),),
            )
        except Exception as error:  # noqa: BLE001 (the last resort of a server)
            problem = self._internal_error(request.id, request.call, error)
        call = request.call
        if call is not None and (call.changes or call.accesses):
            self.auditor.ended(call, problem)
        if problem is not None and problem.type == "unauthorized":
            self.auditor.rejected(request.address)
        # When a response has already begun, nothing is added: the connection ends, so that the
        # client does not take the response for complete.
        if problem is not None and not request.response_started:
            await send_error(request, problem if call is None else call.failure(problem))
        path = self._shown_path(request.path)
        status, problem_type = (200, "") if problem is None else (problem.status, problem.type)
        took = clock.monotonic() - began
        self._log.access(request.id, request.method, path, caller.app, status, took, problem_type)
        if path not in self._keyless_handlers:
            if ticket.problem and problem is None:
                problem_type = ticket.problem
                status = status_and_title(problem_type)[0]
            latency = None if ticket.waits else took
            self._metrics.count_response(path, status, problem_type, latency, request.sent)
            if call is not None:
                self._metrics.count_call(call)

    def _classify(self, request: ClientRequest) -> None:
        """Record in an authenticated request's ticket which database it is charged to, whether it
        has priority, and whether it is a long poll."""
        caller = request.caller
        ticket = request.ticket
        name = request.caller.databases
        ticket.essential = request.in_transaction
        ticket.waits = request.path in _LONG_POLL_PATHS
        if name != "*":
            # A credential that opens only some databases is charged to its own pattern of names,
            # whichever database the request names.
            pass
        elif (
            caller.scope == "admin"
            and request.path.startswith(_ADMIN_PREFIXES)
            and not ticket.waits
        ):
            name = MANAGEMENT
            ticket.essential = True
        else:
            name = request.database
            ticket.readmit = self._admission.readmit
        ticket.tenant = caller.app, name

    async def forwarded(self, call: Call, work: Work) -> object:
        """Run a call that another gateway or worker has forwarded here, and return its result.
        Raises :class:`ApiError`."""
        began = clock.monotonic()
        app = call.caller.app
        ticket = call.ticket
        status = 200
        problem_type = ""
        ticket.tenant = app, work.database
        ticket.essential = isinstance(work, Request) and work.resumes
        call = replace(call, caller=self._callers.checked(call.caller))
        try:
            self._require_lease()
            if (admitted := self._scheduler.admit(ticket.tenant, ticket.essential)) is not None:
                await admitted
            self._admission.enter(ticket)
            try:
                checked(call, work.database)
                if isinstance(work, Export):
                    return await self._sql.exports.forwarded(call, work)
                if isinstance(work, Revert | RevertProgress):
                    return await self._sql.reverts.serve(call, work)
                return await self._sql.executor.serve(call, work)
            finally:
                self._admission.leave(ticket)
        except Exception as error:  # noqa: BLE001 (as for a client)
            problem = (
                error
                if isinstance(error, ApiError)
                else self._internal_error(call.request_id, call, error)
            )
            status = problem.status
            problem_type = problem.type
            raise call.failure(problem) from None
        finally:
            took = clock.monotonic() - began
            kind = type(work).__name__
            self._log.access(call.request_id, "FORWARDED", kind, app, status, took, problem_type)

    async def submitted(self, frame: Submit) -> Submitted:
        """Run a request that this worker's own node has submitted, and return the response frame.
        If the endpoint takes an idempotency key, the request's id serves as that key, so that a
        write can be retried safely."""
        if not frame.endpoint:
            return Submitted(self._worker, frame.number)
        request_id = new_request_id()
        endpoint = self._submittable[frame.endpoint]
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
        run: Any = endpoint.run
        try:
            return Submitted(self._worker, frame.number, await run(call))
        except Exception as error:  # noqa: BLE001 (as for a client)
            problem = (
                error
                if isinstance(error, ApiError)
                else self._internal_error(request_id, call, error)
            )
            return Submitted(
                self._worker, frame.number, b"", problem.type, problem.detail, problem.limit
            )

    def _shown_path(self, path: str) -> str:
        """Return the path as logs and metrics show it. Any part that is not one of the gateway's
        own paths is left out, because a client may have put a key there."""
        if path in self._paths:
            return path
        return f"{platform.PREFIX}*" if path.startswith(platform.PREFIX) else ""

    async def _run_maintenance(self, call: Call) -> bytes:
        """Migrate a database or expire its idempotency keys, as the node has requested."""
        work = msgspec.json.decode(call.body, type=Migrate | ExpireKeys)
        return msgspec.json.encode(await self._sql.executor.serve(call, work))

    async def _store_shown(self, call: Call) -> bytes:
        executor = self._sql.executor
        migrating = msgspec.structs.replace(call, migrates=True)
        await executor.schema_gate.store_shown(migrating, call.body.decode(), executor.serve)
        return b""

    async def _probe(self, call: Call) -> bytes:
        """Check that this worker can run SQL, with a query on an empty scratch database."""
        request = Request([Statement("SELECT 1", "select")], database=PROBE)
        if (error := (await self._sql.executor.rehearse(call, request)).error) is not None:
            raise ApiError(error.type, error.detail)
        return b""

    def _internal_error(self, request_id: str, call: Call | None, error: Exception) -> ApiError:
        """Log an unexpected exception, and return the error for the client. If the call writes, the
        error says that the write may have been committed."""
        self._log.failed(request_id, error)
        writes = call is not None and call.writes
        return ApiError(
            "internal-error",
            "this is a bug in Torpor: report it with the node's log lines for request "
            f"{request_id}",
            writes,
        )

    async def _identify(self, exchange: Exchange) -> tuple[Caller, Handler]:
        if (handler := self._keyless_handlers.get(exchange.path)) is not None:
            return _ANONYMOUS_CALLER, handler
        # Check the key before the path, so that nobody without a key can find out which paths
        # exist.
        manages = exchange.path.startswith(operations.PREFIX)
        caller = await self._callers.of(exchange.headers, NO_APP if manages else "")
        check_application(exchange.headers, caller)
        exchange.node = self._peer
        if exchange.path == _SESSION:
            exchange.in_transaction = exchange.more_body or continues(exchange.body) is not None
        if named := _guess_database(exchange.query or exchange.body, 0, _GUESSED_BYTES):
            exchange.database = named[1].decode()
        return caller, self._handlers_by_route.get(
            (exchange.method, exchange.path), self._fallback_router
        )

    def _require_lease(self) -> None:
        """Reject a request if this worker has no lease from its node. The gates are not enough,
        because an open session has passed its gate already, and its key may be revoked by now."""
        if not self._gates.serving:
            raise ApiError("stopping", LOST_NODE)

    async def _healthz(self, _call: Call) -> bytes:
        self._require_lease()
        return b'{"status":"ok"}'

    async def _readyz(self, _call: Call) -> bytes:
        await self._ready()
        if not self._gates.is_ready:
            reason = self._gates.not_ready
            raise ApiError("unavailable", f"this node is degraded ({reason}): use another node")
        return b'{"status":"ready"}'

    async def _ready(self) -> None:
        self._require_lease()
        if self._gates.stopping:
            raise ApiError("stopping", "this gateway or its node is stopping: use another node")
        if not await self._callers.complete():
            raise ApiError(
                "unavailable",
                "this node is still syncing with a majority of its cluster: see `torpor status` "
                "and its log",
            )


def _router(endpoints: Iterable[Endpoint], path_of: Callable[[str], str]) -> Handler:
    """Return a handler that routes to these endpoints through Starlette. ``path_of`` maps an
    endpoint's ``path`` attribute to its full URL path."""
    routes = [
        Route(path_of(endpoint.path), asgi.Mounted(endpoint.answer), methods=[*endpoint.methods])
        for endpoint in endpoints
    ]
    return asgi.mount(Router(routes, redirect_slashes=False, default=_not_found))


async def _not_found(*_: object) -> None:
    raise ApiError("not-found", "there is nothing at this path: see /docs")


async def _send_error(exchange: Exchange, problem: ApiError) -> None:
    body = problem.document(exchange.id)
    await exchange.respond(body, PROBLEM, problem.status, error_headers(problem))
