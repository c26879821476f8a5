"""One HTTP request and its response. It replaces uvicorn's request cycle, which costs more.

- The head of a response is written together with the first part of its body. A second write would
  cost the kernel as much as all of the gateway's own work, and wake the client twice.
- Every response forbids browsers to cache it, sniff its type, run scripts or send a referrer.
- A header value cannot inject a line into the head.
- An incomplete response closes the connection. A head is never sent alone.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from uvicorn.protocols.http.flow_control import FlowControl
from uvicorn.protocols.http.httptools_impl import STATUS_LINE

from runtime.gateway.api.endpoint import Application, Message, Scope

HEADERS: Final = (
    (b"x-content-type-options", b"nosniff"),
    (b"cache-control", b"no-store"),
    (b"referrer-policy", b"no-referrer"),
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
)
"""Every response has these, unless it sets them itself."""
_NAMES: Final = frozenset(name for name, _ in HEADERS)
PIECE: Final = 256 << 10
_CONTROLS: Final = bytes(range(9)) + bytes(range(10, 32)) + b"\x7f"
"""The tab is missing here, because a header's value may contain one."""


def _lines(headers: Sequence[tuple[bytes, bytes]]) -> bytes:
    lines = b"".join([b"%b: %b\r\n" % header for header in headers])
    if len(lines) - len(lines.translate(None, _CONTROLS)) != 2 * len(headers):
        raise RuntimeError("a header holds a control character")
    return lines


HARDENED: Final = _lines(HEADERS)


class Exchange:
    """One request and its response, on the connection of its client.

    uvicorn's connection knows it as its ``cycle``, and uses ``response_complete``, ``disconnected``
    and ``message_event``."""

    def __init__(
        self,
        scope: Scope,
        transport: asyncio.Transport,
        flow: FlowControl,
        on_response: Callable[[], None],
        *,
        keep_alive: bool,
        expects_100: bool,
    ) -> None:
        """``on_response`` is called when the response is complete, and closes the connection unless
        ``keep_alive``. ``expects_100``: the client waits for ``100 Continue``."""
        self.keep_alive = keep_alive
        self.disconnected = False
        self.message_event = asyncio.Event()
        """There is news for the application: more of the body, or the end of the connection."""
        self.body = b""
        """What has come of the request's body, and was not read yet."""
        self.more_body = True
        self.response_started = False
        self.response_complete = False
        self.sent = self.unsent = 0
        """Response bytes that were handed to the transport, and that still wait here."""
        self.scope = scope
        self._transport = transport
        self._flow = flow
        self._on_response = on_response
        self._expects_100 = expects_100
        self._head = b""  # waits for the first piece of the body
        self._chunked = False
        self._left = 0  # bytes that the response must still have

    def start(
        self, loop: asyncio.AbstractEventLoop, app: Application, running: set[asyncio.Task[None]]
    ) -> None:
        """Let the application answer, in a task that is in ``running`` until it ends."""
        self._task = loop.create_task(self._run(app, running))
        running.add(self._task)

    async def _run(self, app: Application, running: set[asyncio.Task[None]]) -> None:
        try:
            await app(self.scope, self.receive, self.send)
        except Exception:  # noqa: BLE001, S110  the application logs its failures itself
            pass
        finally:
            # Not in a callback of the task, which would cost a loop iteration.
            running.discard(self._task)
            del self._on_response  # else this and the connection would keep each other in memory
            if not self.response_complete:
                self._transport.close()

    async def receive(self) -> Message:
        """For the application: the next piece of the request's body."""
        if self._expects_100 and not self._transport.is_closing():
            self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            self._expects_100 = False
        if not self.disconnected and not self.response_complete:
            self._flow.resume_reading()
            await self.message_event.wait()
            self.message_event.clear()
        if self.disconnected or self.response_complete:
            return {"type": "http.disconnect"}
        body, self.body = self.body, b""
        return {"type": "http.request", "body": body, "more_body": self.more_body}

    async def send(self, message: Message) -> None:
        """For the application: its response, piece by piece."""
        if self._flow.write_paused and not self.disconnected:
            await self._flow.drain()
        if self.disconnected:
            return
        if not self.response_started:
            self._begin(message)
        elif self.response_complete:
            raise RuntimeError(f"{message['type']} after the end of the response")
        elif len(message.get("body", b"")) > PIECE and self.scope["scheme"] == "https":
            await self._in_pieces(message)
        else:
            self._send_body(message)

    async def _in_pieces(self, message: Message) -> None:
        """TLS passes a whole write to the layer below, and then reports an empty buffer. That would
        hide it from the limits for slow clients (F293)."""
        body, more = message["body"], message.get("more_body", False)
        for at in range(0, len(body), PIECE):
            if self._transport.is_closing():
                return
            self.unsent = max(0, len(body) - at - PIECE)
            piece = {"body": body[at : at + PIECE], "more_body": more or self.unsent > 0}
            await self.send({**message, **piece})

    def _begin(self, message: Message) -> None:
        if message["type"] != "http.response.start":
            raise RuntimeError(f"a response begins with {message['type']}")
        self.response_started = True
        self._expects_100 = False
        status: int = message["status"]
        headers = [(name.lower(), value) for name, value in message.get("headers", ())]
        own = dict(headers)
        if b"content-length" in own:
            self._left = int(own[b"content-length"])
        elif self.scope["method"] != "HEAD" and status not in (204, 304):
            self._chunked = True
            headers.append((b"transfer-encoding", b"chunked"))
        if own.get(b"connection", b"").lower() == b"close":
            self.keep_alive = False
        elif not self.keep_alive:
            headers.append((b"connection", b"close"))
        hardened = (
            HARDENED
            if _NAMES.isdisjoint(own)
            else _lines([header for header in HEADERS if header[0] not in own])
        )
        self._head = STATUS_LINE[status] + _lines(headers) + hardened + b"\r\n"

    def _send_body(self, message: Message) -> None:
        if message["type"] != "http.response.body":
            raise RuntimeError(f"a response continues with {message['type']}")
        body: bytes = message.get("body", b"")
        more: bool = message.get("more_body", False)
        head, self._head = self._head, b""
        if self.scope["method"] == "HEAD":
            self._left = 0
            body = b""
        elif self._chunked:
            body = b"%x\r\n%b\r\n" % (len(body), body) if body else b""
            body += b"" if more else b"0\r\n\r\n"
        else:
            self._left -= len(body)
            if self._left < 0:
                raise RuntimeError("a response is longer than its Content-Length")
        if not more and self._left:
            raise RuntimeError("a response is shorter than its Content-Length")
        if head or body:
            self.sent += len(body)
            self._transport.write(head + body)
        if not more:
            self.response_complete = True
            self.message_event.set()
            self._on_response()
