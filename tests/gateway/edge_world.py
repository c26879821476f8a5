"""Listener and connections of a gateway worker around any ASGI application, in a thread of their
own, and clients that write bytes."""

from __future__ import annotations

import asyncio
import fcntl
import socket
import ssl
import termios
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import uvloop
from attrs import define

from runtime.common.requests.calls import Caller
from runtime.gateway.edge import asgi
from runtime.gateway.edge.connection import Connection
from runtime.gateway.edge.listener import Listener
from runtime.gateway.edge.server import Server
from runtime.gateway.log import Log


class Loop(uvloop.Loop):
    """An event loop whose clock a test can stop, so that no timeout expires only because the test
    was not scheduled in time. Timers still fire in real time."""

    stopped_at: float | None = None
    offset = 0.0

    def time(self) -> float:
        return super().time() + self.offset if self.stopped_at is None else self.stopped_at

    def start_clock(self) -> None:
        self.offset, self.stopped_at = self.time() - super().time(), None


@define(eq=False)
class Served:
    """``address``: where. ``call``: have something done in the server's thread."""

    address: tuple[str, int]
    loop: Loop
    server: Server
    listener: Listener

    def call(self, what: Callable[..., Any], *given: Any) -> None:
        self.loop.call_soon_threadsafe(what, *given)

    @contextmanager
    def client(self) -> Iterator[socket.socket]:
        with socket.create_connection(self.address, timeout=20) as connection:
            yield connection

    def elapse(self, seconds: float) -> None:
        """Once the server has read what the client has sent, move its stopped clock forward, and
        let it check its timeouts."""

        async def advance() -> None:
            await self._until_read()
            assert self.loop.stopped_at is not None
            self.loop.stopped_at += seconds
            for connection in list(self.listener.connections):
                connection.check_timeouts(self.loop.time())

        asyncio.run_coroutine_threadsafe(advance(), self.loop).result(20)

    def start_clock(self) -> None:
        """Once the server has read what the client has sent, let its stopped clock run."""
        asyncio.run_coroutine_threadsafe(self._until_read(), self.loop).result(20)
        self.call(self.loop.start_clock)

    async def _until_read(self) -> None:
        connections = self.listener.connections
        while not connections or any(map(_has_input, connections)):  # noqa: ASYNC110 (no event)
            await asyncio.sleep(0.001)


def _has_input(connection: Any) -> bool:
    descriptor = connection.transport.get_extra_info("socket").fileno()
    return any(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)))


@contextmanager
def serve(
    app: Any,
    *,
    client_timeout: float = 20.0,
    limit: int = 1000,
    tls: ssl.SSLContext | None = None,
    stopped_clock: bool = False,
    websockets: Callable[..., Any] = lambda _path, _headers: None,
) -> Iterator[Served]:
    listener = socket.socket()
    listener.setblocking(False)
    listener.bind(("127.0.0.1", 0))
    listener.listen(64)
    ready, released = threading.Event(), asyncio.Event()
    made: list[Served] = []

    loop = Loop()
    loop.stopped_at = loop.time() if stopped_clock else None

    def make(owner: Any) -> Connection:
        connection = Connection(asgi.mount(app), client_timeout, owner)
        connection.websockets = websockets
        return connection

    async def run() -> None:
        accepting = Listener(listener, make, lambda: tls, limit, Log("error", 0))
        made.append(Served(listener.getsockname(), loop, Server([accepting]), accepting))
        ready.set()
        await made[0].server.stopped()
        await released.wait()  # A test that has stopped the server may still call into the loop.

    thread = threading.Thread(target=lambda: uvloop.run(run(), loop_factory=lambda: loop))
    thread.start()
    try:
        assert ready.wait(20)
        yield made[0]
    finally:
        made[0].call(loop.start_clock)
        made[0].call(made[0].server.leave, 0.0, 0.0)
        made[0].call(released.set)
        thread.join(20)
        listener.close()
        assert not thread.is_alive()


def authenticate(scope: Any, app: str) -> None:
    """Make a request one with a key of this application."""
    scope[asgi.EXCHANGE].caller = Caller(app)


def rest(connection: socket.socket) -> bytes:
    """Read all bytes until the other side ends the connection."""
    got = b""
    try:
        while data := connection.recv(1 << 16):
            got += data
    except ConnectionError:
        pass
    return got


def answer(connection: socket.socket) -> bytes:
    """Read one response that has a Content-Length."""
    got = b""
    while b"\r\n\r\n" not in got:
        data = connection.recv(1 << 16)
        assert data, got
        got += data
    head, _, body = got.partition(b"\r\n\r\n")
    length = int(head.lower().split(b"content-length: ")[1].split(b"\r\n")[0])
    while len(body) < length:
        body += connection.recv(1 << 16)
    return head + b"\r\n\r\n" + body
