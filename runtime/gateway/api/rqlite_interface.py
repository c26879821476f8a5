"""rqlite's own HTTP API at ``gateway.rqlite_listen``, so that existing rqlite clients work.

- In basic authentication, the user names the database and the password is the API key. The key
  alone decides the application (R36).
- A failed statement is an error among the results. So is a write with an unknown outcome: rqlite
  clients retry after a 5xx, and could write twice (F86). What certainly did not happen gets an HTTP
  error status, with the cause as text.
- A request for a database on other nodes is forwarded whole, like any other (F93).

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
from typing import Any, Final, cast
from urllib.parse import parse_qsl, urlencode

import orjson
from attrs import frozen
from starlette.datastructures import QueryParams
from starlette.routing import Route

from runtime.gateway.api import bodies, statements
from runtime.gateway.api.endpoint import (
    CALL,
    CALLER,
    CLOCK,
    GIVEN,
    LEFT,
    REQUEST,
    SCHEDULER,
    Receive,
    Scope,
    Send,
    body_of_request,
    error_headers,
    respond,
)
from runtime.gateway.api.handlers import Handlers, Reading
from runtime.gateway.calls import MEMBERS, ByName, Call, Caller, checked
from runtime.gateway.problems import ApiError, shortened
from runtime.gateway.sql import lexer
from runtime.gateway.sql.messages import Form, Outcome, Request, Statement
from runtime.gateway.worker_config import WorkerConfig

PUBLIC: Final = "/db/"
FORWARDED: Final = "rqlite/"
"""The path below :data:`MEMBERS`."""
DATABASE: Final = "torpor.database"
"""Key in an ASGI scope: the database that the user of basic authentication named."""
_JSON: Final = "application/json; charset=utf-8"
_TEXT: Final = "text/plain; charset=utf-8"
_OPERATIONS: Final = {"query": "read", "execute": "write", "request": "read"}
"""Each operation with the least scope that its key needs. When a request turns out to write, it
needs the scope for that."""
_LEVELS: Final = {"none": "none", "strong": "strong", "linearizable": "strong"}
"""rqlite's consistency levels, and ours. Any other one is weak."""
_DURATION: Final = re.compile(r"([0-9]{1,6}(?:\.[0-9]{1,3})?)(ms|s|m|h)")
_UNITS: Final = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
_PRETTY_BYTES: Final = 1 << 20
_NOT_A_QUERY: Final = b'{"error":"attempt to change database via query operation"}'
_STATEMENT_ERRORS: Final = ("sql-error", "sql-refused", "sql-too-long", "sql-too-deep")
"""Problem types that rqlite clients expect among the results."""


@frozen
class RqliteInterface:
    config: WorkerConfig
    sql: Handlers
    ready: Callable[[], Awaitable[None]]
    """Raises :class:`ApiError` while requests should go to another gateway."""

    def public(self) -> list[Route]:
        """The routes for clients of rqlite."""
        return [
            *(
                Route(PUBLIC + name, _Operation(self, name), methods=["GET", "POST"])
                for name in _OPERATIONS
            ),
            Route("/status", _FixedPage(_status), methods=["GET"]),
            Route("/nodes", _FixedPage(_nodes), methods=["GET"]),
            Route("/readyz", _FixedPage(self._readyz), methods=["GET"]),
        ]

    async def _readyz(self, _address: str) -> tuple[str, bytes]:
        await self.ready()
        return _TEXT, b"[+]node ok\n[+]leader ok\n[+]store ok"

    def internal(self) -> list[Route]:
        """The routes for the gateways of other nodes."""
        return [
            Route(MEMBERS + FORWARDED + name, _Operation(self, name), methods=["POST"])
            for name in _OPERATIONS
        ]

    async def answer(self, call: Call) -> bytes:
        """The response in rqlite's format. The call's endpoint has the operation and its options.
        Raises :class:`ApiError`."""
        operation, _, query = call.endpoint.removeprefix(FORWARDED).partition("?")
        options = dict(parse_qsl(query, keep_blank_values=True))
        name = checked(call, options.get("database", ""))
        texts = _texts(call.body, self.config.statements)
        try:
            return await self._answer(call, name, operation, options, texts)
        except ApiError as problem:
            unknown = call.failure(problem).may_have_committed and not call.caller.forwarded
            if problem.type not in _STATEMENT_ERRORS and not unknown:
                raise
            return _errors(len(texts), problem.detail)

    async def _answer(
        self,
        call: Call,
        name: str,
        operation: str,
        options: Mapping[str, str],
        texts: list[statements.Given],
    ) -> bytes:
        began = time.monotonic()
        parsed = await statements.parse(call, texts, self.config, self.sql.scheduler, _value)
        writing: set[int] = set()
        if operation == "query":  # only those texts fail, and the others read one snapshot anyway
            writing = {one.entry for one in parsed if statements.writes([one])}
            parsed = [one for one in parsed if one.entry not in writing]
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
        request = Request(parsed, form, implicit=atomic, keep_going=not atomic)

        def render(outcome: Outcome, _more: bytes) -> bytes:
            results = _results(parsed, outcome, atomic) | dict.fromkeys(writing, _NOT_A_QUERY)
            body = b'{"results":[%b]' % b",".join(results[entry] for entry in sorted(results))
            if form.timings:
                body += b',"time":%.6f' % (time.monotonic() - began)
            if (
                "queue" in options
            ):  # the write is already committed, which is more than the client requires
                body += b',"sequence_number":%d' % time.time_ns()
            if "pretty" in options and len(body) < _PRETTY_BYTES and b"9e999" not in body:
                return orjson.dumps(orjson.loads(body + b"}"), option=orjson.OPT_INDENT_2)
            return body + b"}"

        # A follower does not know how stale it is, and the leader is always fresh enough.
        level = "weak" if "freshness" in options else _LEVELS.get(options.get("level", ""), "weak")
        reading = Reading(level, wake=True)
        try:
            return await self.sql.execute(call, name, request, render, reading)
        except ApiError as problem:
            if problem.type != "no-such-database" or statements.writes(parsed):
                raise
        # These clients cannot create a database, and read before their first write: a pool checks
        # its connection, an ORM the schema. To them it exists, and is empty (R23).
        return await self.sql.as_if_new(call, name, request, render, reading)


def _results(parsed: list[Statement], outcome: Outcome, atomic: bool) -> dict[int, bytes]:
    """One for each text: that of its last statement. A transaction ends with its first error."""
    error = outcome.error
    if error is not None and not (atomic and error.type in _STATEMENT_ERRORS):
        raise statements.error_of(error)
    results: dict[int, bytes] = {}
    for one, result in zip(parsed, outcome.results, strict=False):
        # rqlite's counts are its connection's, so they outlast a COMMIT.
        keeps = one.verb in lexer.CONTROL and not result.counts.startswith(b'"error"')
        if one.entry >= 0 and not (keeps and one.entry in results):
            results[one.entry] = result.json()
    if error is not None:
        entry = parsed[min(len(outcome.results), len(parsed) - 1)].entry
        # The error of our own COMMIT is that of the last text.
        results[entry if entry >= 0 else max(results, default=0)] = orjson.dumps(
            {"error": error.detail}
        )
    return results


def _errors(count: int, detail: str) -> bytes:
    """An error for each text, sent with HTTP 200. This is also used for an unknown outcome, because
    rqlite clients would repeat the request after any other status (F86)."""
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
            "too-many-statements", f"{len(listed)} statements; at most {limit} are allowed"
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
                'a statement is a text, or ["text", parameter, …], or ["text", {"name": …}]',
            )


def _value(value: Any) -> Any:
    """A parameter. An array of numbers stands for bytes."""
    if type(value) is int and not -(1 << 63) <= value < 1 << 63:
        raise ApiError("bad-request", "an integer is beyond 64 bits")
    if value is None or isinstance(value, str | int | float):
        return value
    with contextlib.suppress(TypeError, ValueError):
        if isinstance(value, list):
            return bytes(cast("list[int]", value))
    raise ApiError(
        "bad-request", "a parameter is null, a boolean, a number, a text, or an array of bytes"
    )


@frozen(eq=False)
class _Operation:
    """One of :data:`_OPERATIONS`, for clients and for the gateways of other nodes, as an ASGI
    application."""

    interface: RqliteInterface
    name: str

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        config, caller = self.interface.config, scope[CALLER]
        options = dict(QueryParams(scope["query_string"]))
        database = options.get("database", "") if caller.forwarded else scope[DATABASE]
        if not caller.may(_OPERATIONS[self.name]):
            raise ApiError(
                "forbidden", f"this key is for scope {caller.scope}; /db/{self.name} needs more"
            )
        if scope["method"] == "POST":
            body = await body_of_request(receive, config.body_bytes, scope=scope)
        elif self.name == "query" and "q" in options:
            body = orjson.dumps([options.pop("q")])
        else:
            raise ApiError("bad-request", "send the statements in the body of a POST")
        timeout_s = (
            config.transaction_timeout_s if "transaction" in options else config.query_timeout_s
        )
        timeout_s = min(timeout_s, scope.get(LEFT, timeout_s))
        if (given := _DURATION.fullmatch(options.get("db_timeout", ""))) and float(given[1]):
            timeout_s = min(timeout_s, float(given[1]) * _UNITS[given[2]])
        options["database"] = database
        call = scope[CALL] = Call(
            caller,
            scope[REQUEST],
            f"{FORWARDED}{self.name}?{urlencode(options)}",
            body,
            timeout_s,
            scope[CLOCK]() + timeout_s,
            self.name != "query",
        ).with_headers(scope[GIVEN])
        await scope[SCHEDULER].yield_if_large(call.app, call.body)
        answer = await self.interface.answer(call)
        await respond(send, 200, _JSON, answer, [(b"x-request-id", call.request_id.encode())])


@frozen(eq=False)
class _FixedPage:
    """A page that needs no statement, as an ASGI application."""

    render: Callable[[str], Awaitable[tuple[str, bytes]]]

    async def __call__(self, scope: Scope, _receive: Receive, send: Send) -> None:
        host, port = scope["server"] or ("localhost", 0)
        kind, body = await self.render(f"{host}:{port}")
        await respond(send, 200, kind, body, [(b"x-request-id", scope[REQUEST].encode())])


async def _status(address: str) -> tuple[str, bytes]:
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
    return _JSON, orjson.dumps(status)


async def _nodes(address: str) -> tuple[str, bytes]:
    node = {
        "api_addr": f"http://{address}",
        "addr": address,
        "voter": True,
        "reachable": True,
        "leader": True,
    }
    return _JSON, orjson.dumps({"torpor": node})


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
        raise challenge(
            "the user of basic authentication names the database, the password is the API key"
        ) from None
    return user, password


def challenge(detail: str) -> ApiError:
    """An error that shows the client how to authenticate."""
    return ApiError("unauthorized", detail, headers=(("www-authenticate", 'Basic realm="torpor"'),))


async def send_error(problem: ApiError, request_id: str, send: Send) -> None:
    """Send an error as rqlite does: a status, and the cause as text. A write that may have
    committed gets HTTP 200, for the reason given at :func:`_errors`."""
    if problem.may_have_committed:
        await respond(
            send, 200, _JSON, _errors(1, problem.detail), [(b"x-request-id", request_id.encode())]
        )
        return
    headers = error_headers(problem, request_id)
    await respond(
        send, problem.status, _TEXT, f"{problem.type}: {problem.detail}\n".encode(), headers
    )


async def caller_of(headers: ByName, who: Callable[[str], Awaitable[Caller]]) -> tuple[Caller, str]:
    """Find the caller, and the database that the request names. Raises :class:`ApiError`."""
    database, key = credentials(headers)
    try:
        return await who(key), database
    except ApiError as problem:
        raise (challenge(problem.detail) if problem.type == "unauthorized" else problem) from None
