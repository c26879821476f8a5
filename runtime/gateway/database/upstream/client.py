"""Sends requests to the local rqlited: batches to its Raft port, and all others over HTTP/1.1.

Connections are kept alive, and carry one request at a time. Every failure shows whether any byte
may have reached the server, and nothing is sent twice. A caller that is cancelled before its
first byte is written has sent nothing.

aiohttp is not used: it does not report whether a request was sent, it costs more for each query
than rqlited does, and importing it takes longer than the rest of a worker's start. Deadlines are
checked in a periodic sweep, since a timer for each request would cost more than the rest of this.
"""

from __future__ import annotations

import asyncio
import math
import ssl
from base64 import b64encode
from collections.abc import Callable, Container
from functools import partial
from typing import Final

from runtime.common.channel.frames import RaftPort
from runtime.common.pages.protobuf import delimited
from runtime.gateway.database.upstream.connection import (
    Connection,
    HttpConnection,
    NotSent,
    RaftConnection,
    RaftTarget,
    Response,
)
from runtime.gateway.database.upstream.pool import Pool

CONNECT_S: Final = 5.0
"""On the same machine a connection is made or refused at once. A longer wait means that the other
side's queue is full, or that a leader on another machine is not reachable."""
SWEEP_S: Final = 0.1
"""Time between two checks of the deadlines, while requests are in flight."""
OLD_LEADER_S: Final = 1.0
"""How long the old leader may still respond after an election. If it is alive, it needs a moment to
notice, and then fails its writes itself."""
_STALLED: Final = "rqlited is stalled"


def _request(pool: Pool, target: str | RaftTarget, body: bytes | None) -> bytes:
    if isinstance(target, RaftTarget):
        assert body is not None
        return body + pool.common
    if body is None:
        return b"GET %b HTTP/1.1\r\n%b\r\n" % (target.encode("ascii"), pool.common)
    about = b"Content-Type: application/json\r\nContent-Length: %d\r\n" % len(body)
    return b"POST %b HTTP/1.1\r\n%b%b\r\n%b" % (target.encode("ascii"), pool.common, about, body)


def _tls_context(raft: RaftPort) -> ssl.SSLContext:
    """Return a context that presents a database's identity, and trusts no other. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(raft.identity)
    context.load_cert_chain(raft.identity)
    return context


class Upstream:
    """Connection pools, one for each port of each rqlited.

    Args:
        connections: The most to one port.
        stalled: The URLs of servers that get no new requests.
    """

    def __init__(self, connections: int, *, stalled: Container[str] = ()) -> None:
        self._connections = connections
        self._stalled = stalled
        self._pools: dict[str, dict[RaftTarget | None, Pool]] = {}
        """The pools by the URL of the local rqlited, and then by :attr:`Pool.raft`."""
        self._loop = asyncio.get_running_loop()
        self._sent: set[Connection] = set()
        """Connections with a request in flight."""
        self._sweep_timer: asyncio.TimerHandle | None = None

    async def send(
        self,
        url: str,
        target: str | RaftTarget,
        body: bytes | None,
        max_bytes: int,
        until: float | None = None,
        done: Callable[[], None] | None = None,
    ) -> Response:
        """POST JSON to ``target``, or GET it if ``body`` is None. For a :class:`RaftTarget`,
        ``body`` is a command without credentials. Returns a response of at most ``max_bytes``.

        Args:
            url: ``http://[user:password@]host:port``, which names the local rqlited for any target.
            until: The deadline, in loop time. A timeout or cancellation closes the connection.
            done: Keep the connection open instead, and call this when the server has finished,
                or will never get the request.

        Raises:
            NotSent: Nothing has reached the server.
            Broken, TooLarge, TimeoutError: The request may have run.
        """
        raft = target if isinstance(target, RaftTarget) else None
        pool = self._pools.get(url, {}).get(raft) or self._pool(url, raft)
        # Make the request before taking a connection, so that a failure here leaves none taken.
        request = _request(pool, target, body)
        try:
            connection = await self._taken(pool, until)
        except BaseException:
            if done is not None:
                done()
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
        answer = connection.send(request, max_bytes)
        try:
            return await answer
        except asyncio.CancelledError:
            if connection.answer is answer:  # It may have moved on to a later request.
                connection.late()
            raise

    def _sweep(self) -> None:
        """End the requests that are too late."""
        now = self._loop.time()
        for connection in [sent for sent in self._sent if sent.until <= now]:
            connection.late()
        self._sweep_timer = self._loop.call_later(SWEEP_S, self._sweep) if self._sent else None

    def leader_changed(self, url: str) -> None:
        """The database at ``url`` has a new leader. Requests in flight may have gone to the old
        one, and raise :class:`Broken` unless it responds soon."""
        waiting = [
            (connection, connection.answer) for connection in self._sent if connection.url == url
        ]
        if waiting:
            self._loop.call_later(OLD_LEADER_S, _detach, waiting)

    def unanswered(self, seconds: float) -> set[str]:
        """The URLs of servers that have left a request without a response for this long."""
        before = self._loop.time() - seconds
        return {connection.url for connection in self._sent if connection.sent_at <= before}

    def abandon(self, url: str) -> None:
        """The server at ``url`` is stalled. Its requests raise :class:`Broken`, and those that
        wait for a connection raise :class:`NotSent`."""
        pools = self._pools.get(url, {})
        self.retire(url)
        for pool in pools.values():
            pool.fail_waiters(NotSent(_STALLED))
        for connection in tuple(self._sent):
            if connection.url == url:
                connection.detach(_STALLED)

    def _give_back(self, pool: Pool, connection: Connection) -> None:
        """Return a connection: the other side has finished with the request on it."""
        pool.leave()
        if connection.reusable and self._pools.get(pool.url, {}).get(pool.raft) is pool:
            pool.idle.append(connection)
        else:
            connection.abort()

    def retire(self, url: str) -> None:
        """Close the connections to a server that is no longer used: idle ones now, busy ones when
        they are done."""
        for pool in self._pools.pop(url, {}).values():
            for connection in pool.idle:
                connection.abort()

    def _pool(self, url: str, raft: RaftTarget | None) -> Pool:
        credentials, _, address = url.partition("://")[2].rstrip("/").rpartition("@")
        if raft is None:
            common = b"Host: %b\r\n" % address.encode()
            if credentials:
                common += b"Authorization: Basic %b\r\n" % b64encode(credentials.encode())
        else:
            user, _, password = credentials.encode().partition(b":")
            common = delimited(4, delimited(1, user), delimited(2, password))
            address = raft.leader or f"{address.rpartition(':')[0]}:{raft.local.port}"
        host, _, port = address.rpartition(":")
        pool = Pool(url, host, int(port), common, self._connections, raft)
        self._pools.setdefault(url, {})[raft] = pool
        return pool

    async def _taken(self, pool: Pool, until: float | None) -> Connection:
        """Wait for a slot, and take a connection, which must be given back.

        Raises :class:`NotSent`."""
        if pool.url in self._stalled:
            raise NotSent(_STALLED)
        if (connection := pool.take_idle()) is not None:
            return connection
        try:
            async with asyncio.timeout_at(until):
                await pool.acquire()
                try:
                    connection = pool.last_idle() or await self._made(pool)
                except BaseException as error:
                    # The other waiting callers would fail to connect in the same way.
                    if isinstance(error, NotSent):
                        pool.fail_waiters(error)
                    pool.leave()
                    raise
        except TimeoutError:
            raise NotSent("no connection to rqlited was free in time") from None
        if pool.url in self._stalled:
            self._give_back(pool, connection)
            raise NotSent(_STALLED)
        return connection

    async def _made(self, pool: Pool) -> Connection:
        try:
            async with asyncio.timeout(CONNECT_S):
                _, connection = await self._connect(pool)
        except TimeoutError as error:
            raise NotSent(f"no connection to rqlited within {CONNECT_S:g} s") from error
        except OSError as error:
            raise NotSent(f"no connection to rqlited: {error}") from error
        connection.url = pool.url
        # The connection has already ended, and will not report that again.
        if not connection.reusable:
            raise NotSent("rqlited closed the connection at once")
        return connection

    async def _connect(self, pool: Pool) -> tuple[asyncio.Transport, Connection]:
        host = pool.host.strip("[]")
        raft = pool.raft
        if raft is None:
            return await self._loop.create_connection(HttpConnection, host, pool.port)
        make = partial(RaftConnection, remote=bool(raft.leader))
        context = _tls_context(raft.local) if raft.local.identity else None
        name = raft.local.server_name or None
        return await self._loop.create_connection(
            make, host, pool.port, ssl=context, server_hostname=name
        )


def _detach(waiting: list[tuple[Connection, asyncio.Future[Response] | None]]) -> None:
    for connection, answer in waiting:
        # Detach only if the connection has not moved on to a later request.
        if connection.answer is answer:
            connection.detach("the database has a new leader, and the one before does not answer")
