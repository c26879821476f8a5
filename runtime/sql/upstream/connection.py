"""One HTTP/1.1 connection to the local rqlited.

- After :class:`NotSent` a request can be sent again. After :class:`Broken` a write may have
  committed.
- A connection is in use until the server has finished its request, even if no caller waits any
  more. The connection reports this itself, without a task (P30).
- It buffers no more of a response than the caller allows.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import Callable
from typing import Final, cast

import httptools
from msgspec import Struct


class NotSent(Exception):
    """Nothing of the request has reached the other side, because there was no connection."""


class Broken(Exception):
    """Some bytes of the request were written, but no complete response has come or may come."""


class TooLarge(Exception):
    """The response is larger than the caller allows."""


class Response(Struct, frozen=True):
    """A complete HTTP response."""

    status: int
    body: bytes
    head: bytes = b""
    """The first bytes of the response, up to the end of the headers or further."""

    @property
    def served_by(self) -> bytes:
        """The member to which rqlited has passed the request on; empty when it answered itself."""
        found = _SERVED_BY.search(self.head.partition(b"\r\n\r\n")[0])
        return found[1] if found else b""


_SERVED_BY: Final = re.compile(rb"\r\nx-rqlite-served-by:[ \t]*([^\r]*)", re.IGNORECASE)


class Connection(asyncio.Protocol):
    """A connection that carries one request at a time. ``answer`` is the future of the current
    request, or None between requests."""

    def __init__(self) -> None:
        self.url = ""
        """The URL of the server."""
        self.sent_at = 0.0
        """The loop time at which the current request was sent."""
        self.done: Callable[[], None] | None = None
        """Called when the other side has finished with the present request, before its future gets
        the result."""
        self.until = math.inf
        """Loop time after which no caller waits for the response."""
        self.kept = False
        """Whether the connection stays open after ``until``, to wait for the response."""
        self.transport: asyncio.Transport | None = None
        self.answer: asyncio.Future[Response] | None = None
        self.max_bytes = 0
        self._loop = asyncio.get_running_loop()
        self._parser = httptools.HttpResponseParser(self)
        self._parts: list[bytes] = []
        self._size = 0
        self._head = b""
        self._headed = False  # all headers of the present response have come
        self._keep = True

    @property
    def reusable(self) -> bool:
        is_open = self.transport is not None and not self.transport.is_closing()
        return self._keep and self.answer is None and is_open

    def send(self, request: bytes, max_bytes: int) -> asyncio.Future[Response]:
        assert self.transport is not None
        assert self.answer is None
        self._parts, self._size, self.max_bytes = [], 0, max_bytes
        self._head, self._headed = b"", False
        answer = self.answer = self._loop.create_future()
        self.sent_at = self._loop.time()
        self.transport.write(request)
        return answer

    def late(self) -> None:
        """The deadline is over: give the caller a TimeoutError, and close the connection unless it
        is kept."""
        self.until = math.inf
        if self.answer is not None and not self.answer.done():
            self.answer.set_exception(TimeoutError())
        if not self.kept:
            self.abort()

    def detach(self, because: str) -> None:
        """Fail the caller with :class:`Broken`, but keep waiting for the response."""
        if self.answer is not None and not self.answer.done():
            self.until, self.kept = math.inf, True
            self.answer.set_exception(Broken(because))

    def abort(self) -> None:
        """Close the connection, and discard whatever is still in flight."""
        self._keep = False
        if self.transport is not None:
            self.transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(
            asyncio.Transport, transport
        )  # uvloop's class does not inherit from it

    def data_received(self, data: bytes) -> None:
        if self.answer is None:  # data without a request is an error
            self.abort()
            return
        if not self._headed:
            self._head += data
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError as error:
            self._fail(Broken(f"the answer of rqlited is not HTTP: {error}"))

    def connection_lost(self, exc: Exception | None) -> None:
        self._keep = False
        self._fail(Broken(str(exc) if exc else "rqlited closed the connection"))

    # Called by the parser.

    def on_headers_complete(self) -> None:
        self._headed = True

    def on_body(self, data: bytes) -> None:
        # The request has failed already, so the rest of its body is discarded.
        if self.answer is None:
            return
        self._size += len(data)
        if self._size > self.max_bytes:
            self._fail(TooLarge())
        else:
            self._parts.append(data)

    def on_message_complete(self) -> None:
        answer, self.answer = self.answer, None
        self._keep = self._keep and self._parser.should_keep_alive()
        parts, self._parts = self._parts, []
        self._notify_done()
        if answer is not None and not answer.done():
            status, body = self._parser.get_status_code(), b"".join(parts)
            answer.set_result(Response(status, body, self._head))

    def _fail(self, error: Exception) -> None:
        answer, self.answer = self.answer, None
        self._parts = []
        self.abort()
        self._notify_done()
        if answer is not None and not answer.done():
            answer.set_exception(error)

    def _notify_done(self) -> None:
        done, self.done = self.done, None
        if done is not None:
            done()
