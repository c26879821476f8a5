"""One HTTP/1.1 connection of a client, with limits on time and size.

- A slow client cannot hold a connection for ever. There are timeouts for the request head, for the
  body (by its size), and for reading the response.
- The head is limited in bytes, and so is everything between two body chunks (extensions, trailers).
  Headers and chunks are also limited in number, since each costs as much as kilobytes do.
- A connection that we close ends, even if the client never reads the last bytes.
- Invalid HTTP gets a problem document. Responses to earlier requests go first, and the last has
  ``Connection: close``, so the client cannot mistake the error for one of them.
- A request for a WebSocket hands its connection over. Any other upgrade request is served as if it
  were none (RFC 9110, 7.8). llhttp would parse its body as the next request.
- Only a few pipelined requests are parsed ahead, because each takes 100 times its size in memory.
- A stopping worker sends ``Connection: close`` with every response, and closes only connections
  with nothing in flight. One that has sent nothing yet still gets its first response.

A request has no task and no timer of its own. One task answers all requests of a connection in
order, and :meth:`Connection.check_timeouts` runs once a second for all connections.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import termios
import urllib.parse
from collections import deque
from collections.abc import Callable
from functools import lru_cache
from typing import Final, cast

import httptools

from runtime.common.requests.calls import CLIENT_LEFT, ByName
from runtime.common.requests.problems import PROBLEM, ApiError
from runtime.gateway.edge.accepted import RATE, Accepted, Owner
from runtime.gateway.edge.exchange import Exchange, Handler, head_of, new_request_id
from runtime.gateway.edge.parse_budget import SLICE, InputBuffer
from runtime.gateway.edge.websocket import MessageHandler, WebSocket

HEAD_BYTES: Final = 64 << 10
HEADERS: Final = 100
PIECES: Final = 4_096
PIECE_BYTES: Final = 1_024
"""A request body may arrive in :data:`PIECES` chunks, plus one more chunk for every
:data:`PIECE_BYTES` bytes received. This bounds the parsing time that tiny chunks can cause."""
COSTLY: Final = 64
"""A connection is marked as costly, and from then on parsed after all others, once one slice of its
input has had more than this many headers or chunks. The start of a request counts as
:data:`_PARTS_PER_REQUEST` of them."""
_PARTS_PER_REQUEST: Final = 8
DISCARD_S: Final = 0.01
"""The pause between two reads from the socket while the rest of a request body is discarded,
because the request has been answered already."""
KEEP_ALIVE_S: Final = 75
"""How long an idle connection is kept. This is longer than clients keep one (httpx 5 s, browsers a
minute), so that the client closes it first. Only the client knows whether it is about to send."""

_SMALL_RESPONSE_BYTES: Final = 8 << 10
"""After a last response of up to this many bytes, the connection is closed at once. After a larger
one, it stays open until the client has received the response."""
_BUFFER_BYTES: Final = 64 << 10
"""Reading pauses when more than this many bytes of a request body wait for the handler. A closing
connection is also given the time to deliver this many bytes of its response."""

# These are the phases of a connection, according to the newest request that it has received.
_WAITING: Final = 0  # No byte of the next request has arrived.
_HEAD: Final = 1
_BODY: Final = 2
_ANSWERING: Final = 3


@lru_cache(64)
def _path_and_query(url: bytes) -> tuple[str, bytes]:
    """Split the target URL of a request into its percent-decoded path and its raw query string."""
    parsed = httptools.parse_url(url)
    path: bytes = parsed.path or b"/"
    return urllib.parse.unquote(path.decode("ascii")), parsed.query or b""


class Connection(Accepted):
    """One HTTP connection of a client. ``client_timeout`` is the number of seconds in which the
    client must send the request line and the headers of a request."""

    def __init__(self, handler: Handler, client_timeout: float, owner: Owner) -> None:
        super().__init__(owner)
        self._handler = handler
        self._client_timeout = client_timeout
        self.websockets: Callable[[str, ByName], MessageHandler | None] = lambda _path, _headers: (
            None
        )
        """Given the path and the headers of an upgrade request, returns the handler for its
        WebSocket, or None if no WebSocket is served there."""
        self.leaving = False
        self.costly = False
        self._parser = self._new_parser()
        self._phase = _WAITING
        self._exchanges = deque[Exchange]()
        """The requests whose responses are not complete yet, oldest first. The first one is being
        answered."""
        self._task: asyncio.Task[None] | None = None
        self._arrival: asyncio.Future[None] | None = None
        """The future on which :meth:`_serve` waits for the next request."""
        self._ended = False  # Whether the client is disconnected.
        self._application = ""
        """The application of the last answered request that had a valid key."""
        self._database = ""  # The database to which the last answered request was charged.
        self._sent = 0
        """The bytes of responses that were sent since the connection last had no request pending.
        The client may not have read them yet."""
        self._linger_until = 0.0
        """The loop time until which the connection stays open to deliver its last response, or 0 if
        it is not lingering."""
        # The number of headers and chunks in the current slice (see `COSTLY`).
        self._parts = 0
        self._url = b""
        self._headers: dict[bytes, bytes] = {}
        self._header_count = 0  # The number of headers and trailers of the current request.
        self._overhead_bytes = 0
        """The bytes that were parsed since the current request began, or since its head or the last
        piece of its body ended. :data:`HEAD_BYTES` limits them."""
        self._received = 0  # The bytes of the current request's body that have arrived.
        self._length = 0  # The current request's Content-Length, or 0 if it has none.
        self._pieces = 0
        # The loop time of the first check that saw the transport closing.
        self._closing_since = 0.0
        self._pending_error: ApiError | None = None
        """An error that is sent after the responses to earlier requests. While it is set, no more
        input is parsed."""

    def _new_parser(self) -> httptools.HttpRequestParser:
        parser = httptools.HttpRequestParser(self)
        # Without this leniency, bytes after a request with `Connection: close` would be a parse
        # error, and that request would lose its response.
        parser.set_dangerous_leniencies(lenient_data_after_close=True)
        return parser

    # Answering requests.

    async def _serve(self) -> None:
        """Answer the requests in order, until the connection ends."""
        exchanges = self._exchanges
        while exchanges or not self._ended:
            if not exchanges:
                self._arrival = self._loop.create_future()
                await self._arrival
                continue
            try:
                await self._handler(exchanges[0])
            except Exception:  # noqa: BLE001 (a handler logs its failures itself)
                exchanges[0].response_complete = False
            self._answered(exchanges.popleft())

    def _answered(self, exchange: Exchange) -> None:
        self._application = exchange.caller.app or self._application
        self._database = exchange.ticket.tenant[1]
        self._sent += exchange.sent
        if self._phase == _ANSWERING:
            self._phase = _WAITING
            self.since = self._loop.time()
        if not exchange.response_complete:
            # Close the connection, so that the client does not take a partial response for a
            # complete one.
            self.transport.close()
        elif not exchange.keep_alive:
            self._end()
        if self.transport.is_closing() or self._linger_until:
            self._exchanges.clear()
        elif self._exchanges:
            if len(self._exchanges) == 1:
                # The remaining request is the newest, so its body may still have to be read.
                self._input.resume_reading()
        elif self._pending_error is not None:
            self._write(self._pending_error)
            self.transport.close()
        else:
            self._sent = self._sent if self._input.unparsed else 0
            self._input.resume_reading()

    def _wake(self) -> None:
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)

    # The listener uses the following members.

    @property
    def idle(self) -> bool:
        waits = self._input.unparsed or self._linger_until
        return self._phase == _WAITING and self.unserved and not waits

    @property
    def unserved(self) -> bool:
        return (not self._exchanges or bool(self._linger_until)) and not self.blocked_since

    @property
    def application(self) -> str:
        return (self._exchanges[0].caller.app if self._exchanges else "") or self._application

    @property
    def database(self) -> str:
        return self._database if not self._exchanges else self._exchanges[0].ticket.tenant[1]

    @property
    def _unsent(self) -> int:
        return self._exchanges[0].unsent if self._exchanges else 0

    def leave(self) -> None:
        """Close the connection after the requests that have arrived, or after the next request if
        there is none."""
        self.leaving = True
        if self._exchanges:
            self._exchanges[-1].keep_alive = False

    def make_room(self) -> None:
        """Close the connection after the next response. Pipelined requests behind it are never
        started."""
        self.leaving = True
        if self._exchanges and not self._exchanges[0].response_started:
            self._exchanges[0].keep_alive = False

    def check_timeouts(self, now: float) -> None:
        if self._is_stuck(now - self._client_timeout):
            self.transport.abort()
        elif self.transport.is_closing():
            self._closing_since = self._closing_since or now
            if (
                not self.blocked_since
                and now - self._closing_since > self._client_timeout + _BUFFER_BYTES / RATE
            ):
                self.transport.abort()
        elif self._linger_until:
            if now > self._linger_until or not self._has_unsent():
                self.transport.close()
        elif self._input.read_paused or self._input.unparsed:
            # The gateway is holding back the client's input, so this time does not count towards
            # the client's timeout.
            self.since = now
        elif self._phase == _HEAD and now - self.since > self._client_timeout:
            self.reject(
                ApiError(
                    "request-timeout",
                    f"the request's headers have not arrived within {self._client_timeout:g} s",
                )
            )
        elif (
            self._phase == _BODY and now - self.since > self._client_timeout + self._received / RATE
        ):
            self.reject(
                ApiError(
                    "request-timeout",
                    f"the request's body arrives more slowly than {RATE} bytes a second",
                )
            )
        elif self.idle and now - self.since > (
            self._client_timeout if self._task is None else KEEP_ALIVE_S
        ):
            self.transport.close()

    def _end(self) -> None:
        """Close the connection after its last response. TLS discards undelivered data shortly after
        a close, and the kernel does so at once if input is unread. So after a large response, the
        connection lingers until the client has received it."""
        if self._sent > _SMALL_RESPONSE_BYTES and not self.transport.is_closing():
            self._linger_until = self._loop.time() + self._client_timeout + self._sent / RATE
            self._input.discard()
            if self.transport.can_write_eof():
                self.transport.write_eof()
        else:
            self.transport.close()

    def _has_unsent(self) -> bool:
        """Return whether the kernel's send queue has bytes that the client has not received. If
        that queue is empty, so are the buffers of TLS and of the transport."""
        fileno = self.transport.get_extra_info("socket").fileno()
        return any(fcntl.ioctl(fileno, termios.TIOCOUTQ, bytes(4)))

    def reject(self, problem: ApiError) -> None:
        """Send an error response without calling the handler, and close the connection. Complete
        requests that came earlier are answered first."""
        if self.transport.is_closing() or self._pending_error is not None:
            return
        exchanges = self._exchanges
        if self._phase == _BODY and len(exchanges) > 1:
            exchanges.pop()  # the newest request is incomplete, and has not been started
            self._phase = _ANSWERING
        if self._phase != _BODY and exchanges:
            self._pending_error = problem
            if not exchanges[-1].response_started:
                exchanges[-1].keep_alive = False
            # If bytes were left unread at the close, the connection would be reset before the
            # client has read its response.
            self._input.discard()
            return
        if not exchanges or not exchanges[0].response_started:
            self._write(problem)
        self._disconnect()
        self.transport.close()

    def _write(self, problem: ApiError) -> None:
        request_id = new_request_id()
        body = problem.document(request_id)
        self.transport.write(
            b"%bcontent-length: %d\r\nconnection: close\r\nx-request-id: %b\r\n\r\n%b"
            % (head_of(problem.status, PROBLEM, ()), len(body), request_id.encode(), body)
        )

    def _disconnect(self) -> None:
        """Mark all pending requests as disconnected and cancelled, and wake their handler and the
        task that serves this connection."""
        self._ended = True
        for exchange in self._exchanges:
            exchange.disconnected = True
            exchange.ticket.cancelled = CLIENT_LEFT
            exchange.notify()
        self._wake()

    # The transport and the input buffer call the following methods.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self._input = InputBuffer(self.transport, self, self._owner.budget)
        self.since = self._loop.time()
        self._owner.began(self)

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        self._disconnect()
        self._input.resume_writing()
        self._input.discard()
        self._owner.ended(self)

    def data_received(self, data: bytes) -> None:
        if self._pending_error is None and not self._linger_until:
            self._input.receive(data)

    def parse_size(self) -> int:
        """Return how many bytes to parse next, or 0 while a pipelined request waits. The rest of a
        body of known length is parsed in one piece, because that takes no longer than an ordinary
        slice of :data:`SLICE` bytes."""
        return 0 if len(self._exchanges) > 1 else max(SLICE, self._length - self._received)

    def parse(self, data: bytes) -> None:
        self._overhead_bytes += len(data)
        self._parts = 0
        # The gateway itself splits a body between two slices, so that split must not count towards
        # the client's limit on chunks.
        if self._phase == _BODY:
            self._pieces -= 1
        try:
            while True:
                try:
                    self._parser.feed_data(data)
                    break
                except httptools.HttpParserUpgrade as upgrade:
                    if self._upgrade(data[upgrade.args[0] :]):
                        return
                    data = self._head_without_upgrade() + data[upgrade.args[0] :]
        except httptools.HttpParserError as error:
            callback_error = error.__context__
            self.reject(
                callback_error
                if isinstance(callback_error, ApiError)
                else ApiError(
                    "bad-request",
                    "the request is not valid HTTP/1.1: check whether the URL should begin with "
                    "http or https",
                )
            )
        self.costly |= self._parts > COSTLY
        if self._overhead_bytes > HEAD_BYTES and self._phase in (_HEAD, _BODY):
            self.reject(
                ApiError(
                    "too-large",
                    f"the URL and the headers have more than {HEAD_BYTES} bytes: shorten them",
                    limit="head",
                )
            )
        elif self._phase == _BODY and not (self._exchanges or self._input.unparsed):
            self._input.pause_reading()
            self._loop.call_later(DISCARD_S, self._discard_more)

    def _discard_more(self) -> None:
        if not self.transport.is_closing():
            self._input.resume_reading()

    def _upgrade(self, rest: bytes) -> bool:
        """Try to upgrade to a WebSocket. Return True if the connection was handed over or rejected,
        and False if the request has to be served as plain HTTP."""
        if self._exchanges or self._parser.get_method() != b"GET":
            return False
        handler = None
        with contextlib.suppress(httptools.HttpParserInvalidURLError, UnicodeError):
            handler = self.websockets(_path_and_query(self._url)[0], self._headers)
        if handler is None:
            return False
        rest += self._input.unparsed
        self._input.discard()
        try:
            socket = WebSocket(
                self.transport, self._headers, handler, self._owner, self._client_timeout
            )
        except ApiError as problem:
            self.reject(problem)
            return True
        self._disconnect()
        self._owner.began(socket)
        self._owner.ended(self)
        socket.data_received(rest)
        return True

    def _head_without_upgrade(self) -> bytes:
        """Replace the parser, and return the request line and headers without the ``Upgrade``
        header, so that the new parser reads them as an ordinary request."""
        method = self._parser.get_method()
        version = self._parser.get_http_version()
        if method == b"CONNECT":
            raise httptools.HttpParserError("no tunnels here")
        lines = [b"%b %b HTTP/%b" % (method, self._url, version.encode())]
        lines += [b"%b: %b" % field for field in self._headers.items() if field[0] != b"upgrade"]
        self._parser = self._new_parser()
        return b"\r\n".join(lines) + b"\r\n\r\n"

    # The HTTP parser calls the following methods.

    def on_message_begin(self) -> None:
        self._parts += _PARTS_PER_REQUEST
        self._url = b""
        self._headers = {}
        self._phase = _HEAD
        self.since = self._loop.time()
        self._header_count = self._overhead_bytes = self._received = self._length = self._pieces = 0

    def on_url(self, url: bytes) -> None:
        self._url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        self._parts += 1
        self._header_count += 1
        if self._header_count > HEADERS:
            raise ApiError(
                "too-large",
                f"the request has more than {HEADERS} headers: send fewer",
                limit="head",
            )
        if self._phase == _HEAD:  # a trailer must not change a request that has begun
            name, headers = name.lower(), self._headers
            headers[name] = b"%b, %b" % (headers[name], value) if name in headers else value

    def on_headers_complete(self) -> None:
        parser = self._parser
        if parser.should_upgrade():
            return  # `parse` either upgrades, or parses the head again without the upgrade.
        exchange = Exchange(
            parser.get_method().decode(), *_path_and_query(self._url), self._headers
        )
        exchange.flow = self._input
        exchange.address = self._input.address
        exchange.keep_alive = (
            not self.leaving and parser.get_http_version() != "1.0" and parser.should_keep_alive()
        )
        self._phase = _BODY
        self.since = self._loop.time()
        self._overhead_bytes = 0
        # The parser has checked this header.
        self._length = int(self._headers.get(b"content-length", b"").strip().lstrip(b"0") or 0)
        self._exchanges.append(exchange)
        if len(self._exchanges) > 1:  # This request is pipelined behind an unanswered one.
            self._input.pause_reading()
        elif self._task is None:
            self._task = self._loop.create_task(self._serve())
            self._owner.tasks.add(self._task)
            self._task.add_done_callback(self._owner.tasks.discard)
        else:
            self._wake()

    def on_body(self, body: bytes) -> None:
        self._received += len(body)
        self._overhead_bytes = 0
        self._pieces += 1
        self._parts += 1
        if self._pieces > PIECES + self._received // PIECE_BYTES:
            raise ApiError(
                "bad-request",
                "the request's body comes in too many small pieces: send larger chunks",
            )
        if self._exchanges:  # otherwise the request is answered already
            exchange = self._exchanges[-1]
            exchange.body += body
            if len(exchange.body) > _BUFFER_BYTES:
                self._input.pause_reading()
            exchange.notify()

    def on_message_complete(self) -> None:
        if self._phase == _HEAD:
            return
        self._overhead_bytes = 0
        if self._exchanges:
            self._phase = _ANSWERING
            self._exchanges[-1].more_body = False
            self._exchanges[-1].notify()
            if self._input.read_paused and len(self._exchanges) == 1:
                # The end of a large body has paused the reading. Without reading, the connection
                # would not notice that the client leaves, and its request would not be cancelled.
                self._input.resume_reading()
        else:  # The request was answered before its whole body had arrived.
            self._phase = _WAITING
            self.since = self._loop.time()
