"""An HTTP endpoint, described once for both the router and the OpenAPI document.

A request that the key's scope does not allow is rejected before any of its body is read (R36). No
body larger than the endpoint's limit is held in memory (F85).
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, MutableMapping
from enum import Enum
from typing import Any, Final, cast

import orjson
from attrs import frozen
from starlette.datastructures import QueryParams

from runtime.gateway.callers.scheduler import Slots
from runtime.gateway.calls import IDEMPOTENCY_KEY, JSON, ByName, Call, Caller
from runtime.gateway.problems import RETRY_AFTER, ApiError

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Headers = list[tuple[bytes, bytes]]
Application = Callable[[Scope, Receive, Send], Awaitable[None]]
Identify = Callable[[Scope], Awaitable[tuple[Caller, Application]]]
"""Finds the caller of a request and the application that answers it. Raises :class:`ApiError`."""
SendError = Callable[[ApiError, str, Send], Awaitable[None]]
"""Sends an error response for the request with this id."""

CALLER: Final = "torpor.caller"
CALL: Final = "torpor.call"
REQUEST: Final = "torpor.request_id"
GIVEN: Final = "torpor.headers"
CLOCK: Final = "torpor.clock"
SCHEDULER: Final = "torpor.shares"
HELD: Final = "torpor.bytes_held"
LEFT: Final = "torpor.seconds_left"
"""Keys that the application adds to an ASGI scope: the :class:`Caller`, the :class:`Call` once it
exists, the request id, the headers :func:`by_name`, the loop's clock, the scheduler, the body bytes
charged to the scheduler, and the seconds that a forwarded request has left."""

_PARAMETERS: Final = 32
_KEY: Final = re.compile(rb"[!-~]{1,128}")


@frozen
class Page:
    """A response that is not JSON."""

    body: bytes
    content_type: str
    headers: tuple[tuple[bytes, bytes], ...] = ()
    status: int = 200


Run = Callable[[Call], Awaitable[bytes | Page]]
"""Answers a call with a JSON body or another page. Raises :class:`ApiError`."""
Stream = Callable[[Call, Callable[[bytes], Awaitable[None]]], Awaitable[None]]
"""Answers a call with a file, piece by piece."""
Upload = Callable[[Call, AsyncIterator[bytes]], Awaitable[bytes]]
"""Answers a call whose body is a file. The call itself has the query parameters, as for a GET."""


class File(Enum):
    """Whether a database file is the body of the request (``IN``) or of the response (``OUT``)."""

    IN = 1
    OUT = 2


class TrackedSend:
    """An ASGI ``send`` that knows whether a response has begun, and the bytes of its body."""

    def __init__(self, send: Send) -> None:
        self.begun = False
        self.bytes = 0
        self._send = send

    def __call__(self, message: Message) -> Awaitable[None]:
        self.begun = True
        self.bytes += len(message.get("body", b""))
        return self._send(message)


@frozen
class Bounds:
    timeout_s: float
    body_bytes: int
    slots: Slots | None = None
    """Limits concurrent requests. Each takes its slot before its body is read."""


@frozen
class Endpoint:
    """One path, with everything that its OpenAPI description needs."""

    path: str
    """The part after ``/v1/database/``; or the whole path, when ``scope`` is empty."""
    methods: tuple[str, ...]
    scope: str
    """The scope that a key needs; empty when no key is needed."""
    run: Run | Stream | Upload
    bounds: Bounds
    takes: type | None = None
    """The type of the request's JSON body."""
    gives: type | None = None
    """The type of the response's JSON body."""
    writes: bool = False
    keyed: bool | None = False
    """Whether it accepts an ``Idempotency-Key``. False: a repetition does no harm, so a key is
    ignored. None: a key is rejected, since its client would rely on it."""
    file: File | None = None
    problems: tuple[str, ...] = ()
    """Its problem types, besides those common to all endpoints."""
    creates: bool | None = None
    """See :attr:`Call.creates`."""

    def __call__(self, scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        caller: Caller = scope[CALLER]
        if self.scope and not caller.may(self.scope):
            raise ApiError(
                "forbidden", f"this key is for scope {caller.scope}; {self.path} needs {self.scope}"
            )
        if self.bounds.slots is None:
            return self._answer(caller, scope, receive, send)
        return self._in_slot(self.bounds.slots, caller, scope, receive, send)

    async def _in_slot(
        self, slots: Slots, caller: Caller, scope: Scope, receive: Receive, send: Send
    ) -> None:
        with slots.held(caller.app, self.path):
            await self._answer(caller, scope, receive, send)

    async def _answer(self, caller: Caller, scope: Scope, receive: Receive, send: Send) -> None:
        call = scope[CALL] = await self._call(caller, scope, receive)
        await scope[SCHEDULER].yield_if_large(call.app, call.body)
        request_id = (b"x-request-id", call.request_id.encode())
        if self.file is File.OUT:
            await self._stream(call, receive, send, request_id)
        else:
            run: Any = self.run
            body: bytes | Page = await (run(call, _pieces(receive)) if self.file else run(call))
            if isinstance(body, bytes):
                await respond(send, 200, JSON, body, [request_id])
            else:
                await respond(
                    send, body.status, body.content_type, body.body, [*body.headers, request_id]
                )

    async def _stream(
        self, call: Call, receive: Receive, send: Send, request_id: tuple[bytes, bytes]
    ) -> None:
        begun = False

        async def sink(chunk: bytes) -> None:
            nonlocal begun
            if not begun:
                begun = True
                headers = [(b"content-type", b"application/vnd.sqlite3"), request_id]
                await send({"type": "http.response.start", "status": 200, "headers": headers})
            await send({"type": "http.response.body", "body": chunk, "more_body": True})

        transfer = asyncio.ensure_future(cast("Stream", self.run)(call, sink))
        disconnected = asyncio.ensure_future(_disconnected(receive))
        try:
            await asyncio.wait((transfer, disconnected), return_when=asyncio.FIRST_COMPLETED)
            if not transfer.done():
                raise ApiError("bad-request", "the client has left")
            transfer.result()
            await send({"type": "http.response.body", "body": b""})
        finally:
            for task in (transfer, disconnected):
                task.cancel()
            await asyncio.gather(transfer, disconnected, return_exceptions=True)

    async def _call(self, caller: Caller, scope: Scope, receive: Receive) -> Call:
        timeout_s = min(self.bounds.timeout_s, scope.get(LEFT, self.bounds.timeout_s))
        if (
            scope["query_string"]
            and self.scope
            and self.file is not File.IN
            and (scope["method"] == "POST" or self.takes is None)
        ):
            # Otherwise `?database=…` would be ignored silently, and the request reach another
            # database.
            raise ApiError("bad-request", "this request takes no parameters in its address")
        if self.keyed is None and IDEMPOTENCY_KEY in scope[GIVEN]:
            raise ApiError("bad-request", f"{self.path} takes no Idempotency-Key")
        if scope["method"] == "POST" and self.file is not File.IN:
            # Transfers are bounded by their number.
            counted = scope if self.bounds.slots is None else None
            body = await body_of_request(receive, self.bounds.body_bytes, scope=counted)
        else:
            body = query_as_json(scope["query_string"])
        return Call(
            caller,
            scope[REQUEST],
            self.path,
            body,
            timeout_s,
            scope[CLOCK]() + timeout_s,
            self.writes,
            _idempotency_key(scope[GIVEN]) if self.keyed else "",
            creates=self.creates,
        ).with_headers(scope[GIVEN])


async def _pieces(receive: Receive) -> AsyncIterator[bytes]:
    """The body of a request. Raises :class:`ApiError` if it is incomplete."""
    more = True
    while more:
        message = await receive()
        if message["type"] == "http.disconnect":
            raise ApiError("bad-request", "the client left before its request was complete")
        more = message.get("more_body", False)
        yield message.get("body", b"")


async def _disconnected(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass


def _idempotency_key(headers: ByName) -> str:
    given = headers.get(IDEMPOTENCY_KEY)
    if given is None:
        return ""
    if not _KEY.fullmatch(given):
        raise ApiError(
            "bad-request",
            "Idempotency-Key must be 1 to 128 printable ASCII characters without spaces",
        )
    return given.decode("ascii")


def query_as_json(query_string: bytes) -> bytes:
    """The parameters of a GET, as the JSON body that the same endpoint takes with POST."""
    if query_string.count(b"&") >= _PARAMETERS:
        raise ApiError("bad-request", f"more than {_PARAMETERS} query parameters")
    given = QueryParams(query_string)
    members = dict(given.multi_items())
    if len(members) < len(given.multi_items()):
        raise ApiError("bad-request", "a query parameter is given twice")
    return orjson.dumps(members)


async def body_of_request(receive: Receive, limit: int, scope: Scope | None = None) -> bytes:
    """Read the whole body, at most ``limit`` bytes. With ``scope``, a large body counts towards its
    application's memory until the response is sent. Raises :class:`ApiError`."""
    message = await receive()
    body: bytes = message.get("body", b"")
    if message.get("more_body"):
        parts = [body]
        size = len(body)
        while message.get("more_body") and size <= limit:
            message = await receive()
            parts.append(message.get("body", b""))
            size += len(parts[-1])
            if scope is not None:
                scope[SCHEDULER].hold(scope[CALLER].app, len(parts[-1]))
                scope[HELD] = scope.get(HELD, 0) + len(parts[-1])
        body = b"".join(parts)
    if message["type"] == "http.disconnect":
        raise ApiError("bad-request", "the client left before its request was complete")
    if len(body) > limit:
        raise ApiError("body-too-large", f"more than {limit} bytes")
    return body


async def respond(send: Send, status: int, kind: str, body: bytes, more: Headers) -> None:
    headers = [
        (b"content-type", kind.encode()),
        (b"content-length", str(len(body)).encode()),
        *more,
    ]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})


def error_headers(problem: ApiError, request_id: str, *, retry_after: bool = False) -> Headers:
    """The headers of an error response. ``retry_after``: add that one if the cause passes soon."""
    headers = [(name.encode(), value.encode()) for name, value in problem.headers]
    headers.append((b"x-request-id", request_id.encode()))
    if retry_after and problem.type in RETRY_AFTER:
        headers.append((b"retry-after", b"1"))
    return headers
