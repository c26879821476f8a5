"""One client connection: uvicorn's, with limits on time and size.

- A slow client cannot hold a connection for ever. There are timeouts for the request head, for the
  body (by its size), and for reading the response (F85).
- The head is limited in bytes, and so is everything between two body chunks (extensions, trailers).
  Headers and chunks are also limited in number, since each costs as much as kilobytes do (F283).
- A connection that we close ends, even if the client never reads the last bytes (F282).
- Invalid HTTP gets a problem document. Responses to earlier requests go first, and the last has
  ``Connection: close``, so the client cannot mistake the error for one of them (F108).
- A request for a WebSocket hands its connection over. Any other upgrade request is served as if it
  were none (RFC 9110, 7.8). llhttp would parse its body as the next request (F108).
- Only a few pipelined requests are parsed ahead: each takes 100 times its size in memory (F250).
- A stopping worker sends ``Connection: close`` with every response, and closes only connections
  with nothing in flight. One that has sent nothing yet still gets its first response.

:meth:`Connection.check_timeouts` runs once a second for all connections. A timer for each would
slow down every request.
"""

from __future__ import annotations

import asyncio
import fcntl
import secrets
import termios
import urllib.parse
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

import httptools
from uvicorn.config import Config
from uvicorn.protocols.http.flow_control import HIGH_WATER_LIMIT
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol
from uvicorn.server import ServerState

from runtime.gateway.api.endpoint import CALLER, Headers, Scope
from runtime.gateway.api.hrana.socket import Socket
from runtime.gateway.edge.exchange import HARDENED, Exchange
from runtime.gateway.edge.parse_budget import SLICE, InputBuffer
from runtime.gateway.edge.websocket import RATE, Owner, WebSocket
from runtime.gateway.problems import ApiError

HEAD_BYTES: Final = 64 << 10
HEADERS: Final = 100
PIECES: Final = 4_096
PIECE_BYTES: Final = 1_024
"""A body may have :data:`PIECES` chunks, and one more for each this many bytes."""
COSTLY: Final = 64
"""A connection is costly once one slice has had this many headers or chunks. A request counts as
:data:`_REQUEST` of them."""
_REQUEST: Final = 8
DISCARD_S: Final = 0.01
"""The pause between two reads of a body whose request is answered already."""
KEEP_ALIVE_S: Final = 75
"""Longer than clients keep an idle connection (httpx 5 s, browsers a minute). So the client closes
it first, and only the client knows whether it is about to send."""

_AT_ONCE: Final = 8 << 10
"""A response of this size reaches its client without waiting for it."""
_LARGE: Final = 1 << 20
"""With responses of this size, the next sweep would limit their memory too late (F288)."""
_ASGI: Final[Any] = {"version": "3.0", "spec_version": "2.3"}

_WAITING: Final = 0  # no byte of the next request has come
_HEAD: Final = 1
_BODY: Final = 2
_ANSWERING: Final = 3


@lru_cache(64)
def _target(url: bytes) -> tuple[str, bytes, bytes]:
    """The path of a request, as text and as it was sent, and its query string."""
    parsed = httptools.parse_url(url)
    path: bytes = parsed.path
    return urllib.parse.unquote(path.decode("ascii")), path, parsed.query or b""


class Connection(HttpToolsProtocol):
    """``client_timeout``: seconds for the head of a request."""

    def __init__(
        self, config: Config, state: ServerState, app: Any, client_timeout: float, owner: Owner
    ) -> None:
        super().__init__(config, state, {})
        self.app = app
        self.keep_alive_s = KEEP_ALIVE_S
        self.websockets: Callable[[str, Headers], Socket | None] = lambda _path, _headers: None
        """Finds what answers a WebSocket at a path, if anything does."""
        self.leaving = False
        self.costly = False
        self.created_at = self.loop.time()
        self._authenticated = False  # an earlier request had a key
        self._sent = 0  # bytes of responses since the client last waited for one
        self._linger_until = 0.0  # its last response may be in transit until then; 0: none
        self._parts = 0  # of this slice
        self._client_timeout = client_timeout
        self._owner = owner
        self._had_request = False  # there was a request
        self._phase = _WAITING
        self._since = self.loop.time()  # when the phase began
        self._unread = 0  # bytes since the request began, or since the last piece of its body
        self._received = 0  # bytes of the body
        self._length = 0  # of the body, if its head says so
        self._pieces = 0
        self._closed = 0.0  # when it was first seen closing
        self._blocked_at = (
            0.0  # when the response began to wait for a slow client; 0: it does not wait
        )
        self._blocked_bytes = 0  # bytes that waited then
        self._current: Any = None  # the current exchange, or the last one
        self._pending_error: ApiError | None = (
            None  # is sent after the responses to earlier requests; nothing more is read
        )

    @property
    def idle(self) -> bool:
        """Nothing is in flight, as far as this side knows."""
        waits = self._input.unparsed or self._linger_until
        return self._phase == _WAITING and self.unserved and not waits

    @property
    def unserved(self) -> bool:
        """The gateway does nothing for this client, whose next request may be half here."""
        return (not self._running or bool(self._linger_until)) and not self._blocked_at

    @property
    def anonymous(self) -> bool:
        """No request has had a valid key, so none has any effect."""
        return not self._authenticated and not self.application

    @property
    def _running(self) -> bool:
        """The application has not finished its response."""
        return self._had_request and not self.cycle.response_complete

    @property
    def since(self) -> float:
        """Loop time at which the present phase began."""
        return self._since

    @property
    def unread_bytes(self) -> int:
        """Bytes of responses that a slow client has not read yet."""
        if not self._blocked_at:
            return 0
        unsent = self._current.unsent if self._had_request else 0
        return self.transport.get_write_buffer_size() + unsent

    @property
    def application(self) -> str:
        """The application of the current or last request; empty without a valid key."""
        caller = self._current.scope.get(CALLER) if self._current is not None else None
        return caller.app if caller else ""

    @property
    def blocked_since(self) -> float:
        """Loop time since which writes to the client have been blocked."""
        return self._blocked_at

    def too_slow(self, until: float) -> bool:
        """Whether the client has read less than :data:`RATE` requires by this loop time."""
        taken = self._blocked_bytes - self.transport.get_write_buffer_size()
        return bool(self._blocked_at) and taken <= RATE * (until - self._blocked_at)

    def leave(self) -> None:
        """Make the next response the last one."""
        self.leaving = True
        if self._running:
            self.cycle.keep_alive = False

    def make_room(self) -> None:
        """End with the next response. Requests behind it never begin."""
        self.leaving = True
        if self._running and not self._current.response_started:
            self._current.keep_alive = False

    def check_timeouts(self, now: float) -> None:
        """End whatever takes too long. ``now``: loop time."""
        if (
            self._blocked_at
            and now - self._blocked_at > self._client_timeout + self._blocked_bytes / RATE
        ):
            self.transport.abort()
        elif self.transport.is_closing():
            self._closed = self._closed or now
            if (
                not self._blocked_at
                and now - self._closed > self._client_timeout + HIGH_WATER_LIMIT / RATE
            ):
                self.transport.abort()
        elif self._linger_until:
            if now > self._linger_until or not self._has_unsent():
                self.transport.close()
        elif self.flow.read_paused or self._input.unparsed:
            self._since = now  # the client waits for us, so its time does not count
        elif self._phase == _HEAD and now - self._since > self._client_timeout:
            self.reject(
                ApiError(
                    "request-timeout", f"its head has not arrived within {self._client_timeout:g} s"
                )
            )
        elif (
            self._phase == _BODY
            and now - self._since > self._client_timeout + self._received / RATE
        ):
            self.reject(
                ApiError(
                    "request-timeout", f"its body arrives more slowly than {RATE} bytes a second"
                )
            )
        elif self.idle and now - self._since > (
            self.keep_alive_s if self._had_request else self._client_timeout
        ):
            self.transport.close()

    def _end(self) -> None:
        """Close after the last response. TLS discards undelivered data shortly after a close, and
        the kernel does so at once if input is unread. So after a large response, linger until the
        client has read it (F293)."""
        if self._sent > _AT_ONCE and not self.transport.is_closing():
            self._linger_until = self.loop.time() + self._client_timeout + self._sent / RATE
            self._input.discard()
            if self.transport.can_write_eof():
                self.transport.write_eof()
        else:
            self.transport.close()

    def _has_unsent(self) -> bool:
        """Whether the system has bytes for the client. If it has none, no layer above it has."""
        fileno = self.transport.get_extra_info("socket").fileno()
        return any(fcntl.ioctl(fileno, termios.TIOCOUTQ, bytes(4)))

    def reject(self, problem: ApiError) -> None:
        """Answer without the application, and end the connection. Complete requests that came
        earlier are answered first."""
        if self.transport.is_closing() or self._pending_error is not None:
            return
        if (
            self._phase == _BODY and self.pipeline
        ):  # the newest request is incomplete and has not been started: drop it
            self.pipeline.popleft()
            self.cycle = self.pipeline[0][0] if self.pipeline else self._current
            self._phase = _ANSWERING
        if self._phase != _BODY and self._running:
            self._pending_error = problem
            if not self.cycle.response_started:
                self.cycle.keep_alive = False
            # If bytes were left unread at the close, the connection would be reset before the
            # client has read its response.
            self._input.discard()
            return
        running = self._running
        if not running or not self.cycle.response_started:
            self._write(problem)
        if running:  # the rest of its response cannot be sent any more
            self.cycle.disconnected = True
            self.cycle.message_event.set()
        self.transport.close()

    def _write(self, problem: ApiError) -> None:
        request_id = secrets.token_hex(8)
        body = problem.document(request_id)
        head = {
            "content-type": "application/problem+json",
            "content-length": str(len(body)),
            "x-request-id": request_id,
            "connection": "close",
        }
        lines = "".join(f"{name}: {value}\r\n" for name, value in head.items())
        self.transport.write(
            STATUS_LINE[problem.status] + lines.encode() + HARDENED + b"\r\n" + body
        )

    # Called by uvicorn.

    def connection_made(self, transport: asyncio.Transport) -> None:
        super().connection_made(transport)
        self.flow = self._input = InputBuffer(transport, self, self._owner.budget)
        self._since = self.loop.time()
        self._owner.began(self)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._input.discard()
        self._owner.ended(self)

    def data_received(self, data: bytes) -> None:
        if self._pending_error is None and not self._linger_until:
            self._input.receive(data)

    def parse_size(self) -> int:
        """A body of known length costs the same in one piece as a slice does."""
        return 0 if self.pipeline else max(SLICE, self._length - self._received)

    def parse(self, data: bytes) -> None:
        self._unread += len(data)
        self._parts = 0
        self._pieces -= self._phase == _BODY  # this cut is not the client's
        assert self.parser is not None
        try:
            while True:
                try:
                    self.parser.feed_data(data)
                    break
                except httptools.HttpParserUpgrade as upgrade:
                    if self._upgrade(data[upgrade.args[0] :]):
                        return
                    data = self._head_without_upgrade() + data[upgrade.args[0] :]
        except httptools.HttpParserError as error:
            ours = error.__context__
            self.reject(
                ours
                if isinstance(ours, ApiError)
                else ApiError("bad-request", "this is not HTTP/1.1")
            )
        self.costly |= self._parts > COSTLY
        if self._unread > HEAD_BYTES and self._phase in (_HEAD, _BODY):
            self.reject(ApiError("head-too-large", f"more than {HEAD_BYTES} bytes"))
        elif self._phase == _BODY and not (self._running or self._input.unparsed):
            self.flow.pause_reading()
            self.loop.call_later(DISCARD_S, self._discard_more)

    def _discard_more(self) -> None:
        if not self.transport.is_closing():
            self.flow.resume_reading()

    def _upgrade(self, rest: bytes) -> bool:
        """Whether the connection is a WebSocket from here on, or has ended."""
        assert self.parser is not None
        if self._running or self.parser.get_method() != b"GET":
            return False
        try:
            handler = self.websockets(_target(self.url)[0], self.headers)
        except (httptools.HttpParserInvalidURLError, UnicodeError):
            return False
        if handler is None:
            return False
        rest += self._input.unparsed
        self._input.discard()
        try:
            socket = WebSocket(
                self.transport, self.headers, handler, self._owner, self._client_timeout, self.tasks
            )
        except ApiError as problem:
            self.reject(problem)
            return True
        self.connections.discard(self)
        self._owner.began(socket)
        self._owner.ended(self)
        socket.data_received(rest)
        return True

    def _head_without_upgrade(self) -> bytes:
        """The request's head again, without its upgrade, for a new parser."""
        assert self.parser is not None
        method = self.parser.get_method()
        if method == b"CONNECT":
            raise httptools.HttpParserError("no tunnels here")
        lines = [b"%b %b HTTP/%b" % (method, self.url, self.parser.get_http_version().encode())]
        lines += [name + b": " + value for name, value in self.headers if name != b"upgrade"]
        self.parser = httptools.HttpRequestParser(self)
        return b"\r\n".join(lines) + b"\r\n\r\n"

    def on_message_begin(self) -> None:
        self._parts += _REQUEST
        self.url = b""
        self.headers = []
        self.expect_100_continue = False
        self._phase, self._since = _HEAD, self.loop.time()
        self._unread = self._received = self._length = self._pieces = 0

    def on_header(self, name: bytes, value: bytes) -> None:
        if len(self.headers) >= HEADERS:
            raise ApiError("head-too-large", f"more than {HEADERS} headers")
        self._parts += 1
        super().on_header(name, value)

    def on_headers_complete(self) -> None:
        assert self.parser is not None
        if self.parser.should_upgrade():
            return  # the head comes again, without the upgrade
        version: str = self.parser.get_http_version()
        path, raw_path, query_string = _target(self.url)
        scope: Scope = {
            "type": "http",
            "asgi": _ASGI,
            "http_version": version,
            "server": self.server,
            "client": self.client,
            "scheme": self.scheme or "http",
            "root_path": "",
            "method": self.parser.get_method().decode("ascii"),
            "path": path,
            "raw_path": raw_path,
            "query_string": query_string,
            "headers": self.headers,
        }
        behind = self._running
        cycle: Any = Exchange(
            scope,
            self.transport,
            self.flow,
            self.on_response_complete,
            keep_alive=not self.leaving and version != "1.0" and self.parser.should_keep_alive(),
            expects_100=self.expect_100_continue,
        )
        self.cycle = cycle
        self._had_request = True
        self._phase, self._since = _BODY, self.loop.time()
        self._unread = 0
        for name, value in self.headers:
            if name == b"content-length":  # the parser has checked it
                self._length = int(value.strip().lstrip(b"0") or 0)
        if behind:  # the client did not wait for the response to its request before
            self.flow.pause_reading()
            self.pipeline.appendleft((cycle, self.app))
        else:
            self._start_asgi_task(cycle, self.app)

    def _start_asgi_task(self, cycle: Any, app: Any) -> None:
        self._authenticated = self._authenticated or (
            self._current is not None and not self.anonymous
        )
        self._current = cycle
        cycle.start(self.loop, app, self.tasks)

    def on_body(self, body: bytes) -> None:
        self._received += len(body)
        self._unread = 0
        self._pieces += 1
        self._parts += 1
        if self._pieces > PIECES + self._received // PIECE_BYTES:
            raise ApiError("bad-request", "its body comes in too many small pieces")
        cycle = self.cycle
        if not cycle.response_complete:
            cycle.body += body
            if len(cycle.body) > HIGH_WATER_LIMIT:
                self.flow.pause_reading()
            cycle.message_event.set()

    def on_message_complete(self) -> None:
        if self._phase == _HEAD:
            return
        self._phase = _ANSWERING
        self._unread = 0
        cycle = self.cycle
        if cycle.response_complete:  # it was answered before its whole body had come
            self._phase, self._since = _WAITING, self.loop.time()
        else:
            cycle.more_body = False
            cycle.message_event.set()

    def on_response_complete(self) -> None:
        if self._phase == _ANSWERING:
            self._phase, self._since = _WAITING, self.loop.time()
        self._sent += self._current.sent
        if not self._current.keep_alive:
            self._end()
        if self.transport.is_closing() or self._linger_until:
            return
        if self.pipeline:
            self._start_asgi_task(*self.pipeline.pop())
        elif self._pending_error is not None:
            self._write(self._pending_error)
            self.transport.close()
        elif not self._input.unparsed:
            self._sent = 0
        if not self.pipeline:  # only the newest request can lack bytes
            self.flow.resume_reading()

    def pause_writing(self) -> None:
        super().pause_writing()
        self._blocked_at, self._blocked_bytes = (
            self.loop.time(),
            self.transport.get_write_buffer_size(),
        )
        if self.unread_bytes > _LARGE:
            self._owner.limit_unread()

    def resume_writing(self) -> None:
        super().resume_writing()
        self._blocked_at = 0.0
