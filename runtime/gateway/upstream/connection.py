"""One HTTP/1.1 connection to the local rqlited, or to the gateway of another node.

- After :class:`NotSent` a request can be sent again. After :class:`Broken` a write may have
  committed (F86).
- A connection is in use until the server has finished its request, even if no caller waits any
  more. The connection reports this itself, without a task (P30, F89).
- It buffers no more of a response than the caller allows.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections import deque
from collections.abc import Callable
from typing import Final, cast

import httptools
from attrs import define
from msgspec import Struct


class NotSent(Exception):
    """Nothing of the request has reached the other side, because there was no connection."""


class Broken(Exception):
    """The connection ended after some bytes of the request were written, but before the response
    was complete."""


class Unanswered(Broken):
    """The other side has the request, and may never answer it. The connection is kept, and
    ``answer`` gets what comes on it."""

    why = ""

    def __init__(self, answer: asyncio.Future[Response]) -> None:
        super().__init__(self.why)
        self.answer = answer


class LeaderChanged(Unanswered):
    """The leader that had the request was replaced, and has not answered since."""

    why = "the database has a new leader, and the one before does not answer"


class Stalled(Unanswered):
    """The server that has the request is stalled, and others can take its place."""

    why = "rqlited is stalled"


class TooLarge(Exception):
    """The response is larger than the caller allows."""


class Response(Struct, frozen=True):
    """A complete HTTP response."""

    status: int
    body: bytes
    head: bytes = b""
    """What came first, up to the end of the headers or further."""

    @property
    def served_by(self) -> bytes:
        """The member to which rqlited has passed the request on; empty when it answered itself."""
        found = _SERVED_BY.search(self.head.partition(b"\r\n\r\n")[0])
        return found[1] if found else b""


_SERVED_BY: Final = re.compile(rb"\r\nx-rqlite-served-by:[ \t]*([^\r]*)", re.IGNORECASE)


@define
class Attempt:
    """What is known of one request while it runs."""

    sent: bool = False
    """Some of its bytes may have reached the other side."""

    def begin(self) -> None:
        self.sent = True


_AHEAD: Final = 1 << 20
"""How many bytes of a streamed body may wait to be read."""


class Incoming:
    """A response whose body is read as it arrives. When the reader is slow, the sender has to wait.
    Iterate only once. Raises :class:`Broken` where the response breaks off."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self.begun: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        """The status."""
        self.complete = False
        self._transport = transport
        self._chunks: deque[bytes] = deque()
        self._size = 0
        self._paused = False
        self._error: Exception | None = None
        self._news = asyncio.Event()

    def feed(self, data: bytes) -> None:
        self._chunks.append(data)
        self._size += len(data)
        self._news.set()
        if self._size > _AHEAD and not self._paused:
            self._paused = True
            self._transport.pause_reading()

    def end(self, error: Exception | None) -> None:
        """Nothing more comes. ``error``: None when the response is complete."""
        self.complete, self._error = error is None, error
        self._news.set()
        if error is not None and not self.begun.done():
            self.begun.set_exception(error)

    def __aiter__(self) -> Incoming:
        return self

    async def __anext__(self) -> bytes:
        while not self._chunks:
            if self._error is not None:
                raise self._error
            if self.complete:
                raise StopAsyncIteration
            self._news.clear()
            await self._news.wait()
        data = self._chunks.popleft()
        self._size -= len(data)
        if self._paused and self._size <= _AHEAD // 2:
            self._paused = False
            if not self._transport.is_closing():
                self._transport.resume_reading()
        return data


class Connection(asyncio.Protocol):
    """One connection to ``peer_name``. ``answer`` is the future of the current request, or None
    between requests. ``incoming`` is the response when it is streamed."""

    def __init__(self, peer_name: str) -> None:
        self.peer_name = peer_name
        self.url = ""
        """The server's."""
        self.idle_since = 0.0
        self.sent_at = 0.0
        """Loop time of the present request."""
        self.done: Callable[[], None] | None = None
        """Called when the other side has finished with the present request, before its future gets
        the result."""
        self.until = math.inf
        """Loop time after which no caller waits for the response."""
        self.kept = False
        """After that time, it stays open until the response has come."""
        self.detached = False
        """No caller waits for the response any more."""
        self.transport: asyncio.Transport | None = None
        self.answer: asyncio.Future[Response] | None = None
        self.incoming: Incoming | None = None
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
        free = self.answer is None and self.incoming is None
        return (
            self._keep and free and self.transport is not None and not self.transport.is_closing()
        )

    def send(self, request: bytes, max_bytes: int) -> asyncio.Future[Response]:
        assert self.transport is not None
        assert self.answer is None
        self._parts, self._size, self.max_bytes = [], 0, max_bytes
        self._head, self._headed = b"", False
        answer = self.answer = self._loop.create_future()
        self.sent_at, self.detached = self._loop.time(), False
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

    def detach(self, why: type[Unanswered]) -> None:
        """Fail the caller with ``why``, but keep waiting for the response."""
        if self.detached or self.answer is None or self.answer.done():
            return
        self.detached = True
        caller, self.answer = self.answer, self._loop.create_future()
        self.answer.add_done_callback(asyncio.Future[Response].exception)  # perhaps never awaited
        self.until, self.kept = math.inf, True
        caller.set_exception(why(self.answer))

    def fail(self, because: str) -> None:
        """Close the connection as if the other side had done so."""
        self._fail(Broken(f"{self.peer_name} is down: {because}"))

    def stream(self, request: bytes) -> Incoming:
        """Send a request whose answer is read as it arrives."""
        assert self.reusable
        assert self.transport is not None
        incoming = self.incoming = Incoming(self.transport)
        self.transport.write(request)
        return incoming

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
        if self.answer is None and self.incoming is None:  # data without a request is an error
            self.abort()
            return
        if not self._headed:
            self._head += data
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError as error:
            self._fail(Broken(f"the answer of {self.peer_name} is not HTTP: {error}"))

    def connection_lost(self, exc: Exception | None) -> None:
        self._keep = False
        self._fail(Broken(str(exc) if exc else f"{self.peer_name} closed the connection"))

    # Called by the parser.

    def on_headers_complete(self) -> None:
        self._headed = True
        if self.incoming is not None:
            self.incoming.begun.set_result(self._parser.get_status_code())

    def on_body(self, data: bytes) -> None:
        if self.incoming is not None:
            self.incoming.feed(data)
            return
        if self.answer is None:  # given up: discard the rest
            return
        self._size += len(data)
        if self._size > self.max_bytes:
            self._fail(TooLarge())
        else:
            self._parts.append(data)

    def on_message_complete(self) -> None:
        answer, self.answer = self.answer, None
        incoming, self.incoming = self.incoming, None
        self._keep = self._keep and self._parser.should_keep_alive()
        parts, self._parts = self._parts, []
        self._notify_done()
        if incoming is not None:
            incoming.end(None)
        if answer is not None and not answer.done():
            status, body = self._parser.get_status_code(), b"".join(parts)
            answer.set_result(Response(status, body, self._head))

    def _fail(self, error: Exception) -> None:
        answer, self.answer = self.answer, None
        incoming, self.incoming = self.incoming, None
        self._parts = []
        self.abort()
        self._notify_done()
        if incoming is not None:
            incoming.end(error)
        if answer is not None and not answer.done():
            answer.set_exception(error)

    def _notify_done(self) -> None:
        done, self.done = self.done, None
        if done is not None:
            done()
