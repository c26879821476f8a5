"""One connection to an rqlited: to its HTTP port, or to its Raft port for batches.

- After :class:`NotSent` a request can be sent again. After :class:`Broken` a write may have
  committed.
- A connection is in use until the server has finished its request, even if no caller waits any
  more. The connection reports the end of the request by a callback, so that needs no task (P30).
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

from runtime.common.channel.frames import RaftPort
from runtime.common.sql.messages import STAGE_BYTES

_FORWARDING: Final = b"\x02"
"""The first byte of a connection to rqlited's Raft port. It selects the cluster service, to which
followers forward writes."""
_LENGTH: Final = 8
"""The size in bytes of the length prefix of each message on a Raft port."""
_KEPT_BYTES: Final = 2 * STAGE_BYTES
"""A connection to a Raft port is closed after a request of more bytes than this, because its TLS
buffer never shrinks. The limit is above the size of one stage (a part of a large transaction), so
that not every stage needs a new handshake."""


class NotSent(Exception):
    """Nothing of the request has reached the other side, so it is safe to send it again. For
    example, no connection could be made in time, or the other side is known to be stalled."""


class Broken(Exception):
    """The request was sent at least in part, but no complete response has come. So the request may
    or may not have run."""


class TooLarge(Exception):
    """The response is larger than the caller allows."""


class RaftTarget(Struct, frozen=True):
    """The Raft port to which a batch of writes is sent. That is ``local``, the port of the local
    rqlited, unless ``leader`` has the Raft address of another member, as ``host:port``."""

    local: RaftPort
    leader: str = ""


class Response(Struct, frozen=True):
    """A complete response of rqlited. A Raft port does not speak HTTP, so its responses have only a
    body, and are given the status 200."""

    status: int
    body: bytes
    head: bytes = b""
    """The first bytes of the response, up to the end of the headers or further."""

    @property
    def served_by(self) -> bytes:
        """The Raft address of the member to which rqlited has passed the request on. It is empty if
        rqlited has responded itself."""
        match = _SERVED_BY.search(self.head.partition(b"\r\n\r\n")[0])
        return match[1] if match else b""


_SERVED_BY: Final = re.compile(rb"\r\nx-rqlite-served-by:[ \t]*([^\r]*)", re.IGNORECASE)


class Connection(asyncio.Protocol):
    """A connection that carries one request at a time. ``answer`` is the future of the current
    request, or None between requests."""

    def __init__(self) -> None:
        self.url = ""
        """The URL of the local rqlited of the database that this connection serves."""
        self.sent_at = 0.0
        """The loop time at which the current request was sent."""
        self.done: Callable[[], None] | None = None
        """A callback that runs when rqlited has finished the current request or the connection has
        ended, before ``answer`` gets its result."""
        self.until = math.inf
        """The deadline of the current request, in loop time."""
        self.kept = False
        """Whether the connection stays open after its caller has stopped waiting, in order to learn
        when rqlited finishes the request."""
        self.transport: asyncio.Transport | None = None
        self.answer: asyncio.Future[Response] | None = None
        self.max_bytes = 0
        self._loop = asyncio.get_running_loop()
        self._keep_alive = True

    @property
    def reusable(self) -> bool:
        is_open = self.transport is not None and not self.transport.is_closing()
        return self._keep_alive and self.answer is None and is_open

    def send(self, request: bytes, max_bytes: int) -> asyncio.Future[Response]:
        assert self.transport is not None
        assert self.answer is None
        self.max_bytes = max_bytes
        answer = self.answer = self._loop.create_future()
        self.sent_at = self._loop.time()
        self.transport.write(request)
        return answer

    def late(self) -> None:
        """Time out the current request. Its caller gets a TimeoutError, and the connection is
        closed unless :attr:`kept` is set."""
        self.until = math.inf
        if self.answer is not None and not self.answer.done():
            self.answer.set_exception(TimeoutError())
        if not self.kept:
            self.abort()

    def detach(self, because: str) -> None:
        """Make the caller of the current request raise :class:`Broken` with the message
        ``because``. The connection stays open until rqlited responds."""
        if self.answer is not None and not self.answer.done():
            self.until = math.inf
            self.kept = True
            self.answer.set_exception(Broken(because))

    def abort(self) -> None:
        """Close the connection, and discard whatever is still in flight."""
        self._keep_alive = False
        if self.transport is not None:
            self.transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports do not inherit from asyncio.Transport.
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        if self.answer is None:  # Data that arrives without a request is a protocol error.
            self.abort()
        else:
            self._parse(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._keep_alive = False
        self._fail(Broken(str(exc) if exc else "rqlited closed the connection"))

    def _parse(self, data: bytes) -> None:
        """Take the next bytes of the response, and call :meth:`_finish` after the last ones."""
        raise NotImplementedError

    def _finish(self, response: Response) -> None:
        answer, self.answer = self.answer, None
        self._notify_done()
        if answer is not None and not answer.done():
            answer.set_result(response)

    def _fail(self, error: Exception) -> None:
        answer, self.answer = self.answer, None
        self.abort()
        self._notify_done()
        if answer is not None and not answer.done():
            answer.set_exception(error)

    def _notify_done(self) -> None:
        done, self.done = self.done, None
        if done is not None:
            done()


class HttpConnection(Connection):
    """An HTTP/1.1 connection to the local rqlited."""

    def __init__(self) -> None:
        super().__init__()
        self._parser = httptools.HttpResponseParser(self)
        self._parts: list[bytes] = []
        self._size = 0
        self._head = b""
        self._headers_complete = False

    def _parse(self, data: bytes) -> None:
        if not self._headers_complete:
            self._head += data
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError as error:
            self._fail(Broken(f"the answer of rqlited is not HTTP: {error}"))

    # Called by the parser.

    def on_headers_complete(self) -> None:
        self._headers_complete = True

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
        self._keep_alive = self._keep_alive and self._parser.should_keep_alive()
        response = Response(self._parser.get_status_code(), b"".join(self._parts), self._head)
        self._parts = []
        self._size = 0
        self._head = b""
        self._headers_complete = False
        self._finish(response)


class RaftConnection(Connection):
    """A connection to the service on rqlited's Raft port to which followers forward writes. Each
    request and each response is a Protocol Buffers message with a length prefix.

    A ``remote`` connection goes to another machine, which may vanish without closing it. So it
    carries only one request, and ends as soon as nobody waits for the response. Closing it early is
    safe: the request does not keep the local rqlited busy, and the batch's fencing token makes it
    harmless if it arrives late."""

    def __init__(self, *, remote: bool) -> None:
        super().__init__()
        self._remote = remote
        self._received = bytearray()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        cast(asyncio.Transport, transport).write(_FORWARDING)

    def send(self, request: bytes, max_bytes: int) -> asyncio.Future[Response]:
        if self._remote or len(request) > _KEPT_BYTES:
            self._keep_alive = False
        return super().send(len(request).to_bytes(_LENGTH, "little") + request, max_bytes)

    def late(self) -> None:
        super().late()
        if self._remote:
            self.abort()

    def detach(self, because: str) -> None:
        super().detach(because)
        if self._remote:
            self.abort()

    def _parse(self, data: bytes) -> None:
        self._received += data
        if len(self._received) < _LENGTH:
            return
        size = int.from_bytes(self._received[:_LENGTH], "little")
        if size > self.max_bytes:
            self._fail(TooLarge())
        elif len(self._received) > _LENGTH + size:
            self._fail(Broken("rqlited has sent more than one response"))
        elif len(self._received) == _LENGTH + size:
            body = bytes(self._received[_LENGTH:])
            self._received.clear()
            self._finish(Response(200, body))
