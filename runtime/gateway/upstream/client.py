"""Sends HTTP/1.1 requests to the local rqlited, and to the gateways of other nodes.

Connections are kept alive, and carry one request at a time. Every failure shows whether any byte
may have reached the server, and nothing is sent twice (F86). A caller that is cancelled before its
first byte is written has sent nothing (F107).

aiohttp is not used: it does not report whether a request was sent, it costs more for each query
than rqlited does, and importing it takes longer than the rest of a worker's start. Deadlines are
checked in a periodic sweep, since a timer for each request would cost more than the rest of this.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
from base64 import b64encode
from collections.abc import AsyncGenerator, Awaitable, Callable, Container
from typing import Final

from runtime.gateway.calls import JSON
from runtime.gateway.upstream.connection import (
    Attempt,
    Connection,
    Incoming,
    LeaderChanged,
    NotSent,
    Response,
    Stalled,
)
from runtime.gateway.upstream.pool import Pool

CONNECT_S: Final = 5.0
"""On the same machine a connection is made or refused at once. A longer wait means that the other
side's queue is full."""
SWEEP_S: Final = 0.1
"""Time between two checks of the deadlines, while requests are in flight."""
OLD_LEADER_S: Final = 1.0
"""How long the old leader may still respond after an election. If it is alive, it needs a moment to
notice, and then fails its writes itself."""


Body = bytes | Callable[[], bytes]
"""The body of a request; or a function that makes it as soon as there is a connection. After that
call, the first byte leaves without any further wait."""


def _request(pool: Pool, target: str, body: bytes | None, headers: str, content_type: str) -> bytes:
    """A GET when there is no body, otherwise a POST."""
    if body is None:
        return f"GET {target} HTTP/1.1\r\n{pool.headers}{headers}\r\n".encode("ascii")
    about = f"Content-Type: {content_type}\r\nContent-Length: {len(body)}\r\n"
    return f"POST {target} HTTP/1.1\r\n{pool.headers}{headers}{about}\r\n".encode("ascii") + body


Dial = Callable[[str, int, Callable[[], Connection]], Awaitable[Connection]]
"""Connects to a host and port, with a connection that the given function makes. Raises OSError and
:class:`NotSent`."""


async def plain(host: str, port: int, make: Callable[[], Connection]) -> Connection:
    _transport, connection = await asyncio.get_running_loop().create_connection(make, host, port)
    return connection


class Upstream:
    """Connection pools, one for each server.

    Args:
        connections: The most to one server.
        peer_name: What errors call the servers.
        connect_s: The timeout for connecting.
        idle_s: A connection that was idle for longer is not reused.
        stalled: The URLs of servers that get no new requests.
    """

    def __init__(
        self,
        connections: int,
        *,
        peer_name: str = "rqlited",
        dial: Dial = plain,
        connect_s: float = CONNECT_S,
        idle_s: float = float("inf"),
        stalled: Container[str] = (),
    ) -> None:
        self._connections = connections
        self._peer_name = peer_name
        self._dial = dial
        self._connect_s = connect_s
        self._idle_s = idle_s
        self._stalled = stalled
        self._pools: dict[str, Pool] = {}
        self._loop = asyncio.get_running_loop()
        self._sent: set[Connection] = set()
        """Connections with a request in flight."""
        self._sweep_timer: asyncio.TimerHandle | None = None

    async def post(
        self,
        url: str,
        target: str,
        body: Body,
        max_bytes: int,
        attempt: Attempt,
        headers: str = "",
        content_type: str = JSON,
        until: float | None = None,
        done: Callable[[], None] | None = None,
    ) -> Response:
        """POST ``body`` to ``target``, and return a response of at most ``max_bytes``.

        Args:
            url: ``http://[user:password@]host:port``. A fragment selects a separate pool.
            body: If it is a function that raises, nothing was sent.
            headers: Extra headers, each with its line end.
            until: The deadline, in loop time. A timeout or cancellation closes the connection.
            done: Keep the connection open instead, and call this when the server has finished.

        Raises:
            NotSent: Nothing has reached the server.
            Broken, TooLarge, TimeoutError: The request may have run; see ``attempt``.
        """
        if url in self._stalled:
            raise NotSent(Stalled.why)
        pool = self._pools.get(url) or self._pool(url)
        # Make the request before taking a connection, so that a failure here leaves none taken.
        request = (
            _request(pool, target, body, headers, content_type) if isinstance(body, bytes) else b""
        )
        connection = pool.take_idle(self._loop.time())
        if connection is None:
            async with asyncio.timeout_at(until):
                connection = await self._taken(pool)
            if url in self._stalled:
                self._give_back(pool, connection)
                raise NotSent(Stalled.why)
        if not isinstance(body, bytes):
            try:
                request = _request(pool, target, body(), headers, content_type)
            except BaseException:
                self._give_back(pool, connection)
                raise
        connection.kept = done is not None

        def over() -> None:
            self._sent.discard(connection)
            self._give_back(pool, connection)
            if done is not None:
                done()

        connection.done = over
        connection.until = math.inf if until is None else until
        self._sent.add(connection)
        if until is not None and self._sweep_timer is None:
            self._sweep_timer = self._loop.call_later(SWEEP_S, self._sweep)
        attempt.begin()
        answer = connection.send(request, max_bytes)
        try:
            return await answer
        except asyncio.CancelledError:
            if done is None:
                connection.abort()
            raise

    @contextlib.asynccontextmanager
    async def stream(
        self, url: str, target: str, body: bytes | None, headers: str = ""
    ) -> AsyncGenerator[Incoming]:
        """Send a GET (``body`` None) or a POST of JSON, and give the response as soon as its status
        is known. When the response is not read to its end, the connection is closed. Raises
        :class:`NotSent` and :class:`Broken`."""
        pool = self._pools.get(url) or self._pool(url)
        request = _request(pool, target, body, headers, JSON)
        connection = pool.take_idle(self._loop.time()) or await self._taken(pool)
        connection.done = functools.partial(self._give_back, pool, connection)
        incoming = connection.stream(request)
        try:
            await incoming.begun
            yield incoming
        finally:
            if not incoming.complete:
                connection.abort()

    def _sweep(self) -> None:
        """End the requests that are too late."""
        now = self._loop.time()
        for connection in [one for one in self._sent if one.until <= now]:
            connection.late()
        self._sweep_timer = self._loop.call_later(SWEEP_S, self._sweep) if self._sent else None

    def pending(self) -> set[asyncio.Future[Response]]:
        """The responses that callers wait for."""
        return {one.answer for one in self._sent if one.answer is not None}

    def give_up(self, because: str) -> None:
        """Close all connections. Each request in flight raises :class:`Broken`."""
        for pool in self._pools.values():
            while pool.idle:
                pool.idle.pop().abort()
        for connection in tuple(self._sent):
            connection.fail(because)

    def leader_changed(self, url: str) -> None:
        """The database at ``url`` has a new leader. Requests in flight may have gone to the old
        one, and raise :class:`LeaderChanged` unless it responds soon."""
        waiting = [(one, one.answer) for one in self._sent if one.url == url]
        if waiting:
            self._loop.call_later(OLD_LEADER_S, _detach, waiting)

    def unanswered(self, seconds: float) -> set[str]:
        """The URLs of servers that have left a request without a response for this long."""
        before = self._loop.time() - seconds
        return {one.url for one in self._sent if one.sent_at <= before}

    def abandon(self, url: str) -> None:
        """The server at ``url`` is stalled. Its requests raise :class:`Stalled`, and those that
        wait for a connection raise :class:`NotSent`."""
        pool = self._pools.get(url)
        if pool is not None:
            self.retire(url)
            pool.fail_waiters(NotSent(Stalled.why))
        for one in tuple(self._sent):
            if one.url == url:
                one.detach(Stalled)

    def _give_back(self, pool: Pool, connection: Connection) -> None:
        """Return a connection: the other side has finished with the request on it."""
        pool.leave()
        if connection.reusable and self._pools.get(pool.url) is pool:
            connection.idle_since = self._loop.time()
            pool.idle.append(connection)
        else:
            connection.abort()

    def retire(self, url: str) -> None:
        """Close the connections to a server that is no longer used: idle ones now, busy ones when
        they are done."""
        pool = self._pools.pop(url, None)
        for connection in pool.idle if pool else ():
            connection.abort()

    def retire_all(self) -> None:
        for url in tuple(self._pools):
            self.retire(url)

    def _pool(self, url: str) -> Pool:
        credentials, _, address = (
            url.partition("://")[2].partition("#")[0].rstrip("/").rpartition("@")
        )
        host, _, port = address.rpartition(":")
        headers = f"Host: {address}\r\n"
        if credentials:
            headers += f"Authorization: Basic {b64encode(credentials.encode()).decode()}\r\n"
        pool = Pool(url, host, int(port), headers, self._connections, self._idle_s)
        self._pools[url] = pool
        return pool

    async def _taken(self, pool: Pool) -> Connection:
        """Wait for a slot, and take a connection, which must be released."""
        new = await pool.acquire()
        try:
            return pool.last_idle(self._loop.time()) or await self._made(pool)
        except BaseException as error:
            if isinstance(error, NotSent):  # the others that wait would find the same
                pool.fail_waiters(error)
            pool.leave()
            raise
        finally:
            if new:
                pool.made()

    async def _made(self, pool: Pool) -> Connection:
        try:
            async with asyncio.timeout(self._connect_s):
                connection = await self._dial(
                    pool.host.strip("[]"), pool.port, functools.partial(Connection, self._peer_name)
                )
        except TimeoutError as error:
            raise NotSent(
                f"no connection to {self._peer_name} within {self._connect_s:g} s"
            ) from error
        except OSError as error:
            raise NotSent(f"no connection to {self._peer_name}: {error}") from error
        connection.url = pool.url
        if not connection.reusable:  # it has already ended, and will not report that again
            raise NotSent(f"{self._peer_name} closed the connection at once")
        return connection


def _detach(waiting: list[tuple[Connection, asyncio.Future[Response] | None]]) -> None:
    for connection, answer in waiting:
        if connection.answer is answer:  # it has no later request
            connection.detach(LeaderChanged)
