"""One HTTP request and its response.

- The head of a response is written together with the first part of its body. A second write would
  cost the kernel as much as all of the gateway's own work, and wake the client twice.
- Every response has the id of its request. It forbids browsers to cache it, sniff its type, run
  scripts or send a referrer.
- A header value cannot inject a line into the head.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from functools import lru_cache
from http import HTTPStatus
from typing import Final

from runtime.common.machine import randomness
from runtime.common.requests.calls import JSON, ByName, Call, Caller, Ticket
from runtime.common.requests.problems import ApiError
from runtime.gateway.callers.admission import Admission
from runtime.gateway.callers.scheduler import Scheduler
from runtime.gateway.edge.parse_budget import InputBuffer

Headers = tuple[tuple[bytes, bytes], ...]
"""The headers of a response. Their names are in lower case."""

HEADERS: Final[Headers] = (
    (b"x-content-type-options", b"nosniff"),
    (b"cache-control", b"no-store"),
    (b"referrer-policy", b"no-referrer"),
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
)
"""The default headers of every response. A response can override each of them."""
PIECE: Final = 256 << 10
"""The most bytes that are written to a TLS transport at a time. TLS passes a whole write to the
layer below, and then reports an empty buffer, so one large write would escape the limits for slow
clients."""
_CONTROLS: Final = bytes(range(9)) + bytes(range(10, 32)) + b"\x7f"
"""The control characters that a header must not contain. The tab is left out, because it is allowed
in a value."""

continues: Final = re.compile(rb'"(?:session|baton)": ?"').search
"""Searches a request body for a string member ``session`` or ``baton``. A match suggests that the
request continues a session or a Hrana stream."""
new_request_id: Final = randomness.name
"""Returns 16 random hexadecimal digits."""


@lru_cache(256)
def head_of(status: int, content_type: str, headers: Headers) -> bytes:
    """Return the status line and the headers of a response, including the default headers, each
    line with its CRLF. The caller adds the length, the request id and the empty line. Raises
    ValueError if a header has a control character."""
    type_header = {b"content-type": content_type.encode()} if content_type else {}
    fields = [*headers, *(field for field in HEADERS if field[0] not in dict(headers))]
    fields += type_header.items()
    lines = b"".join([b"%b: %b\r\n" % field for field in fields])
    if len(lines) - len(lines.translate(None, _CONTROLS)) != 2 * len(fields):
        raise ValueError("a header has a control character")
    return b"HTTP/1.1 %d %b\r\n%b" % (status, HTTPStatus(status).phrase.encode(), lines)


class ClientRequest:
    """A request over HTTP, or one message on a WebSocket. The gateway fills in the attributes
    below as it learns them.

    The values of several ``headers`` with one name are joined by commas (RFC 9110, 5.3), so that
    no part of the gateway uses the first one and another part the last one."""

    caller: Caller = Caller("")
    """Who has sent the request. The caller's application is empty until a key or token has been
    accepted."""
    address: str = ""
    """The IP address of the client's connection. Headers such as ``X-Forwarded-For`` do not change
    it, because any client could send them."""
    database: str = ""
    """The database that the request's URL or headers name, or that the beginning of its body seems
    to name."""
    in_transaction: bool = False
    """Whether the request seems to continue a transaction, or may do so because its body has not
    arrived yet. This only gives it priority over other requests of its application."""
    node: str = ""
    """The peer id of this node, for the response header ``X-Torpor-Node``. It is set only if the
    caller has a key or token."""
    call: Call | None = None
    scheduler: Scheduler
    admission: Admission
    """``scheduler`` and ``admission`` are the worker's, and are set once the request has been
    admitted."""
    sent: int = 0
    """The bytes of the response's body that were written."""
    response_started: bool = False

    def __init__(self, method: str, path: str, query: bytes, headers: ByName) -> None:
        self.id: str = new_request_id()
        self.ticket = Ticket()
        self.method = method
        self.path = path
        self.query = query
        self.headers = headers


class Exchange(ClientRequest):
    """A request on an HTTP connection, and its response. The connection sets ``keep_alive`` and the
    attributes that follow it."""

    response_headers: Headers = ()
    """Headers that are added to any response to this request."""
    response_complete: bool = False
    unsent: int = 0
    """The bytes of the current :meth:`write` that have not been passed to the transport yet,
    because the client reads slowly."""

    keep_alive: bool = False
    body: bytes = b""
    """The part of the request's body that has arrived, but that the handler has not read yet."""
    more_body: bool = True
    disconnected: bool = False
    flow: InputBuffer

    _notified: asyncio.Future[None] | None = None
    _has_sent_continue: bool = False
    _head: bytes = b""
    _bytes_left: int | None = None
    """The number of bytes that the response's body still lacks, or None if it is chunked."""

    def notify(self) -> None:
        """Wake the handler, because more of the body has arrived or the connection has ended."""
        if self._notified is not None and not self._notified.done():
            self._notified.set_result(None)

    async def _wait(self) -> None:
        self.flow.resume_reading()
        self._notified = asyncio.get_running_loop().create_future()
        await self._notified

    async def read(self) -> bytes:
        """Return the next part of the request's body. It is the last one if :attr:`more_body` is
        false afterwards. Raises :class:`ApiError` if the client has left, or if its credential has
        expired or was revoked meanwhile."""
        while self.more_body and not self.body and not self.disconnected:
            if (
                not self._has_sent_continue
                and self.headers.get(b"expect", b"").lower() == b"100-continue"
            ):
                self._has_sent_continue = True
                self.flow.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            await self._wait()
        if self.disconnected:
            raise ApiError("bad-request", "the client left before its request was complete")
        self.caller.check()
        body, self.body = self.body, b""
        return body

    async def read_all(self, limit: int) -> bytes:
        """Return the whole body, of at most ``limit`` bytes. A large one counts towards its
        tenant's share of memory until the response is sent. Raises :class:`ApiError`."""
        parts = [await self.read()]
        size = len(parts[0])
        while self.more_body and size <= limit:
            parts.append(await self.read())
            size += len(parts[-1])
            self.admission.hold(self.ticket, len(parts[-1]))
        if size > limit:
            raise ApiError(
                "too-large",
                f"the request's body has more than {limit} bytes: send less at a time",
                limit="body",
            )
        body = b"".join(parts)
        ticket = self.ticket
        if self.in_transaction and not continues(body):
            # The request had the priority of a transaction's step only because its body had not
            # arrived yet.
            self.in_transaction = ticket.essential = False
            self.admission.readmit(ticket, ticket.tenant[1])
        return body

    async def until_disconnected(self) -> None:
        """Wait until the client has left, and discard what it still sends."""
        while not self.disconnected:
            self.body = b""
            await self._wait()

    def respond(
        self, body: bytes, content_type: str = JSON, status: int = 200, headers: Headers = ()
    ) -> Awaitable[None]:
        """Send a whole response."""
        self.begin(status, content_type, headers, len(body))
        return self.write(body, last=True)

    def begin(
        self, status: int, content_type: str, headers: Headers = (), length: int | None = None
    ) -> None:
        """Begin a response, whose body follows in :meth:`write`. Without a ``length`` it is
        chunked."""
        head = head_of(status, content_type, headers + self.response_headers)
        self.response_started = True
        self._bytes_left = length
        if status == 304:  # Not Modified never has a body
            framing = b""
            self._bytes_left = 0
        elif length is None:
            framing = b"transfer-encoding: chunked\r\n"
        else:
            framing = b"content-length: %d\r\n" % length
        closing = b"" if self.keep_alive else b"connection: close\r\n"
        self._head = b"%b%b%bx-request-id: %b\r\n\r\n" % (head, framing, closing, self.id.encode())

    async def write(self, body: bytes, *, last: bool = False) -> None:
        """Send a part of the response's body, and wait while the client does not read. Does nothing
        if the client has left. Raises ValueError if the body's length differs from its
        Content-Length, and :class:`ApiError` if the caller's credential expires or is revoked
        during a chunked response."""
        flow = self.flow
        continues_stream = self._bytes_left is None and self.sent > 0 and body != b""
        if self._bytes_left is not None:
            self._bytes_left -= len(body)
            if self._bytes_left < 0 or (last and self._bytes_left):
                raise ValueError("a response differs from its Content-Length")
        if self.method == "HEAD":
            body = b""
        elif self._bytes_left is None:
            body = b"%x\r\n%b\r\n" % (len(body), body) if body else b""
            body += b"0\r\n\r\n" if last else b""
        size = PIECE if flow.encrypted else len(body) + 1
        for at in range(0, len(body) or 1, size):
            if flow.write_paused:
                await flow.drain()
            if self.disconnected or flow.transport.is_closing():
                return
            if continues_stream:
                self.caller.check()
            piece, head, self._head = body[at : at + size], self._head, b""
            self.sent += len(piece)
            self.unsent = len(body) - at - len(piece)
            flow.transport.write(head + piece)
        self.response_complete = last


Handler = Callable[[Exchange], Awaitable[None]]
"""Answers a request. If it ends without a complete response, the connection is closed."""
