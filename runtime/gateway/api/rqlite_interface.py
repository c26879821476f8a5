"""rqlite's own HTTP API at ``gateway.rqlite_listen``, so that existing rqlite clients work.

- In basic authentication, the user names the database and the password is the API key. The key
  alone decides the application (R36).
- A failed statement is an error among the results. So is a write with an unknown outcome: rqlite
  clients retry after a 5xx, and could write twice. What certainly did not happen gets an HTTP
  error status, with the cause as text.

Some clients first discover the leader (``/status``, ``/nodes``, ``/readyz``). The gateway presents
itself as a single node that leads.
"""

from __future__ import annotations

import base64
import binascii
import contextlib
import re
import time
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, cast

import orjson
from starlette.datastructures import QueryParams

from runtime.calls import ByName, Call, Caller, checked
from runtime.gateway.api import bodies, statements
from runtime.gateway.api.endpoint import begin_call, error_headers
from runtime.gateway.api.handlers import Handlers
from runtime.gateway.callers.authentication import Callers, check_application
from runtime.gateway.callers.tokens import unauthorized
from runtime.gateway.edge.exchange import Exchange, Handler
from runtime.machine import clock
from runtime.problems import ApiError, shortened
from runtime.sql import lexer
from runtime.sql.messages import Consistency, Form, Outcome, Request, Statement, writes

_JSON: Final = "application/json; charset=utf-8"
_TEXT: Final = "text/plain; charset=utf-8"
_OPERATIONS: Final = {"query": "read", "execute": "write", "request": "read"}
"""Each operation with the least scope that its key needs. When a request turns out to write, it
needs the scope for that."""
_LEVELS: Final[dict[str, Consistency]] = {
    "none": "none",
    "strong": "strong",
    "linearizable": "strong",
}
"""rqlite's consistency levels, and ours. Any other one is weak."""
_DURATION: Final = re.compile(r"([0-9]{1,6}(?:\.[0-9]{1,3})?)(ms|s|m|h)")
_UNITS: Final = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
_PRETTY_BYTES: Final = 1 << 20
_NOT_A_QUERY: Final = b'{"error":"attempt to change database via query operation"}'
_STATEMENT_ERRORS: Final = ("sql-error", "sql-refused", "sql-too-long", "sql-too-deep")
"""Problem types that rqlite clients expect among the results."""


class RqliteInterface:
    """The endpoints of rqlite's API. ``ready`` raises :class:`ApiError` while requests should go to
    another gateway."""

    def __init__(
        self, sql: Handlers, callers: Callers, ready: Callable[[], Awaitable[None]]
    ) -> None:
        self._sql, self._config, self._callers, self._ready = sql, sql.config, callers, ready
        self.handlers: dict[str, tuple[tuple[str, ...], Handler]] = {
            **{
                f"/db/{name}": (("GET", "POST"), partial(self._serve, name)) for name in _OPERATIONS
            },
            "/status": (("GET", "HEAD"), _status),
            "/nodes": (("GET", "HEAD"), _nodes),
            "/readyz": (("GET", "HEAD"), self._readyz),
        }
        """The methods and the handler of each path."""

    async def identify(self, exchange: Exchange) -> tuple[Caller, Handler]:
        """Return the caller and the handler of a request. Raises :class:`ApiError`."""
        if b"origin" in exchange.headers:
            # Browsers remember this listener's passwords, and send them with the requests of any
            # site's pages.
            raise ApiError(
                "forbidden",
                "pages in a browser may not use rqlite's interface: use /v1/database/ instead",
            )
        exchange.database, key = credentials(exchange.headers)
        caller = await self._callers.who(key)
        check_application(exchange.headers, caller)
        if exchange.path not in self.handlers:
            raise ApiError(
                "not-found",
                "there is nothing at this path: rqlite's interface has /db/query, /db/execute "
                "and /db/request",
            )
        methods, handler = self.handlers[exchange.path]
        if exchange.method not in methods:
            allowed = ", ".join(methods)
            raise ApiError(
                "method-not-allowed", f"allowed: {allowed}", headers=(("allow", allowed),)
            )
        return caller, handler

    async def _readyz(self, exchange: Exchange) -> None:
        await self._ready()
        await exchange.respond(b"[+]node ok\n[+]leader ok\n[+]store ok", _TEXT)

    async def _serve(self, operation: str, exchange: Exchange) -> None:
        config, caller = self._config, exchange.caller
        options = dict(QueryParams(exchange.query))
        if not caller.may(_OPERATIONS[operation]):
            detail = f"this key has the scope {caller.scope}, which does not allow /db/{operation}"
            raise ApiError("forbidden", detail)
        if exchange.method == "POST":
            body = await exchange.read_all(config.body_bytes)
        elif operation == "query" and "q" in options:
            body = orjson.dumps([options["q"]])
        else:
            raise ApiError("bad-request", "send the statements in the body of a POST")
        timeout_s = (
            config.transaction_timeout_s if "transaction" in options else config.query_timeout_s
        )
        if (given := _DURATION.fullmatch(options.get("db_timeout", ""))) and float(given[1]):
            timeout_s = min(timeout_s, float(given[1]) * _UNITS[given[2]])
        call = begin_call(exchange, operation, body, timeout_s, writes=operation != "query")
        await exchange.scheduler.yield_if_large(call.app, call.body)
        await exchange.respond(await self.answer(call, exchange.database, options), _JSON)

    async def answer(self, call: Call, database: str, options: Mapping[str, str]) -> bytes:
        """The response in rqlite's format. The call's endpoint is the operation. Raises
        :class:`ApiError`."""
        name, began = checked(call, database), time.monotonic()
        texts = _texts(call.body, self._config.statements)
        try:
            parsed = await statements.parse(call, texts, self._config, self._sql.scheduler, _value)
            request, rejected = _request_of(call.endpoint, options, name, parsed)
            return _response_of(
                options, request, rejected, await self._execute(call, request), began
            )
        except ApiError as problem:
            unknown = call.failure(problem).may_have_committed
            if problem.type not in _STATEMENT_ERRORS and not unknown:
                raise
            return _errors(len(texts), problem.detail)

    async def _execute(self, call: Call, request: Request) -> Outcome:
        try:
            return await self._sql.executor.execute(call, request)
        except ApiError as problem:
            if problem.type != "no-such-database" or writes(request.statements):
                raise
        # These clients cannot create a database, and read before their first write: a pool checks
        # its connection, an ORM the schema. To them it exists, and is empty (R23).
        return await self._sql.executor.read_as_new(call, request)


def _request_of(
    operation: str, options: Mapping[str, str], database: str, parsed: list[Statement]
) -> tuple[Request, set[int]]:
    """Return the request, and the indexes of the texts that were left out of it because they
    write."""
    rejected: set[int] = set()
    if operation == "query":  # only those texts fail, and the others read one snapshot anyway
        rejected = {statement.entry for statement in parsed if writes([statement])}
        parsed = [statement for statement in parsed if statement.entry not in rejected]
    atomic = "transaction" in options and operation != "query"
    if atomic:
        parsed = statements.in_transaction(parsed)
    statements.check_closed(parsed)
    form = Form(
        "associative" not in options or operation == "execute",
        rqlite=True,
        blob_array="blob_array" in options,
        timings="timings" in options,
    )
    request = Request(parsed, form, implicit=atomic, keep_going=not atomic, database=database)
    # A follower does not know how stale it is, and the leader is always fresh enough.
    if "freshness" not in options:
        request.consistency = _LEVELS.get(options.get("level", ""), "weak")
    return request, rejected


def _response_of(
    options: Mapping[str, str], request: Request, rejected: set[int], outcome: Outcome, began: float
) -> bytes:
    results = _results(request.statements, outcome, request.implicit)
    results |= dict.fromkeys(rejected, _NOT_A_QUERY)
    body = b'{"results":[%b]' % b",".join(results[entry] for entry in sorted(results))
    if request.form.timings:
        body += b',"time":%.6f' % (time.monotonic() - began)
    if "queue" in options:  # the write is already committed, which is more than the client requires
        body += b',"sequence_number":%d' % clock.now_ns()
    if "pretty" in options and len(body) < _PRETTY_BYTES and b"9e999" not in body:
        return orjson.dumps(orjson.loads(body + b"}"), option=orjson.OPT_INDENT_2)
    return body + b"}"


def _results(parsed: list[Statement], outcome: Outcome, atomic: bool) -> dict[int, bytes]:
    """Return the result of each text by its index, which is the result of the text's last
    statement. A transaction ends with its first error."""
    error = outcome.error
    if error is not None and not (atomic and error.type in _STATEMENT_ERRORS):
        raise statements.error_of(error)
    results: dict[int, bytes] = {}
    for statement, result in zip(parsed, outcome.results, strict=False):
        # In rqlite the row counts belong to the connection, so a COMMIT does not reset them.
        keeps = statement.verb in lexer.CONTROL and not result.is_error
        if statement.entry >= 0 and not (keeps and statement.entry in results):
            results[statement.entry] = result.json()
    if error is not None:
        entry = parsed[min(len(outcome.results), len(parsed) - 1)].entry
        # If the COMMIT that the gateway has added fails, report that as the last text's error.
        results[entry if entry >= 0 else max(results, default=0)] = orjson.dumps(
            {"error": error.detail}
        )
    return results


def _errors(count: int, detail: str) -> bytes:
    """An error for each text, sent with HTTP 200. This is also used for an unknown outcome, because
    rqlite clients would repeat the request after any other status."""
    return orjson.dumps({"results": [{"error": shortened(detail)}] * count})


def _texts(body: bytes, limit: int) -> list[statements.Given]:
    """Read a JSON body: an array of texts, and of arrays that begin with a text. Raises
    :class:`ApiError`."""
    bodies.check_allocations(body)
    try:
        members: Any = orjson.loads(body)
    except orjson.JSONDecodeError as error:
        raise ApiError("bad-request", f"the body is not JSON: {error}") from None
    if not isinstance(members, list) or not members:
        raise ApiError("bad-request", "the body must be an array of statements")
    listed = cast("list[Any]", members)
    if len(listed) > limit:
        raise ApiError(
            "too-many-statements",
            f"the request has {len(listed)} statements; at most {limit} are allowed "
            "(gateway.max_statements)",
        )
    return [*map(_text, listed)]


def _text(member: Any) -> statements.Given:
    match member:
        case str():
            return member, None
        case [str(sql), {**named}]:
            return sql, named
        case [str(sql), *values]:
            return sql, values
        case _:
            raise ApiError(
                "bad-request",
                'a statement must be a text, or ["text", parameter, …], or ["text", {"name": …}]',
            )


def _value(value: Any) -> Any:
    """Convert a parameter to a value for SQLite. An array of numbers stands for bytes."""
    if type(value) is int and not -(1 << 63) <= value < 1 << 63:
        raise ApiError("bad-request", "an integer does not fit into 64 bits: send it as a text")
    if value is None or isinstance(value, str | int | float):
        return value
    with contextlib.suppress(TypeError, ValueError):
        if isinstance(value, list):
            return bytes(cast("list[int]", value))
    raise ApiError(
        "bad-request", "a parameter must be null, a boolean, a number, a text, or an array of bytes"
    )


def _address(exchange: Exchange) -> str:
    """Where the client has reached this gateway."""
    host, port, *_ = exchange.flow.transport.get_extra_info("sockname")
    return f"{host}:{port}"


async def _status(exchange: Exchange) -> None:
    address = _address(exchange)
    node = {"node_id": "torpor", "addr": address}
    status = {
        "build": {"version": "torpor"},
        "http": {"bind_addr": address, "auth": "enabled"},
        "node": {"version": "torpor"},
        "store": {
            "node_id": "torpor",
            "leader": node,
            "nodes": [{"id": "torpor", "addr": address, "suffrage": "Voter"}],
        },
    }
    await exchange.respond(orjson.dumps(status), _JSON)


async def _nodes(exchange: Exchange) -> None:
    address = _address(exchange)
    node = {
        "api_addr": f"http://{address}",
        "addr": address,
        "voter": True,
        "reachable": True,
        "leader": True,
    }
    await exchange.respond(orjson.dumps({"torpor": node}), _JSON)


def credentials(headers: ByName) -> tuple[str, str]:
    """Read the database and the key from basic authentication. Raises :class:`ApiError`."""
    scheme, _, encoded = headers.get(b"authorization", b"").partition(b" ")
    try:
        if scheme.lower() != b"basic":
            raise ValueError
        user, colon, password = base64.b64decode(encoded, validate=True).decode().partition(":")
        if not colon:
            raise ValueError
    except (ValueError, binascii.Error):
        raise unauthorized(
            "use basic authentication, with the database as the user and the API key as the "
            "password"
        ) from None
    return user, password


async def send_error(exchange: Exchange, problem: ApiError) -> None:
    """Send an error as rqlite does: a status, and the cause as text. A write that may have
    committed gets HTTP 200, for the reason given at :func:`_errors`."""
    if problem.may_have_committed:
        await exchange.respond(_errors(1, problem.detail), _JSON)
        return
    text = f"{problem.type}: {problem.detail}\n".encode()
    await exchange.respond(text, _TEXT, problem.status, error_headers(problem, b"Basic"))
