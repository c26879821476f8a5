"""Sends requests to the local rqlited: batches to its Raft port, and all others over HTTP/1.1.

Connections are kept alive, and carry one request at a time. Every failure shows whether any byte
may have reached the server, and nothing is sent twice. A caller that is cancelled before its
first byte is written has sent nothing.

aiohttp is not used: it does not report whether a request was sent, it costs more for each query
than rqlited does, and importing it takes longer than the rest of a worker's start. Deadlines are
checked in a periodic sweep, since a timer for each request would cost more than all other work that
this client does for the request.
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
from runtime.common.machine import signed_tcp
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
"""The timeout for connecting to rqlited. On the same machine a connection is made or refused at
once, so a long wait means that rqlited's accept queue is full, or that a leader on another machine
is not reachable."""
SWEEP_S: Final = 0.1
"""Time between two checks of the deadlines, while requests are in flight."""
OLD_LEADER_S: Final = 1.0
"""How long requests that are in flight during an election keep waiting for the old leader. If that
leader is alive, it notices the election within this time, and fails its writes itself."""
_STALLED: Final = "rqlited is stalled"


def _encode_request(pool: Pool, target: str | RaftTarget, body: bytes | None) -> bytes:
    if isinstance(target, RaftTarget):
        assert body is not None
        return body + pool.common
    if body is None:
        return b"GET %b HTTP/1.1\r\n%b\r\n" % (target.encode("ascii"), pool.common)
    headers = b"Content-Type: application/json\r\nContent-Length: %d\r\n" % len(body)
    return b"POST %b HTTP/1.1\r\n%b%b\r\n%b" % (target.encode("ascii"), pool.common, headers, body)


def _tls_context(raft: RaftPort) -> ssl.SSLContext:
    """Return a TLS context for a database's Raft port. The context presents that database's
    certificate, and trusts no other certificate. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(raft.identity)
    context.load_cert_chain(raft.identity)
    return context


class Upstream:
    """A worker's client for rqlited processes, with a connection pool for each of their ports.

    Args:
        connections: The maximum number of connections to one port.
        stalled: The URLs of rqlited processes that are stalled. Requests to them are not sent.
    """

    def __init__(self, connections: int, *, stalled: Container[str] = ()) -> None:
        self._connections = connections
        self._stalled = stalled
        self._pools: dict[str, dict[RaftTarget | None, Pool]] = {}
        """The connection pools. The outer key is the URL of the local rqlited. The inner key is the
        Raft port to which the pool connects, or None for the HTTP port."""
        self._loop = asyncio.get_running_loop()
        self._in_flight: set[Connection] = set()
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
                With the scheme :data:`signed_tcp.SCHEME`, connections to it are signed.
            until: The deadline, in loop time. A timeout or cancellation closes the connection.
            done: If this is given, a timeout or cancellation leaves the connection open. It is
                called when the server has finished the request, or will never get it.

        Raises:
            NotSent: Nothing has reached the server.
            Broken, TooLarge, TimeoutError: The request may have run.
        """
        raft = target if isinstance(target, RaftTarget) else None
        pool = self._pools.get(url, {}).get(raft) or self._create_pool(url, raft)
        # Make the request before taking a connection, so that a failure here leaves none taken.
        request = _encode_request(pool, target, body)
        try:
            connection = await self._take_connection(pool, until)
        except BaseException:
            if done is not None:
                done()
            raise
        connection.kept = done is not None

        def on_finished() -> None:
            self._in_flight.discard(connection)
            self._give_back(pool, connection)
            if done is not None:
                done()

        connection.done = on_finished
        connection.until = math.inf if until is None else until
        self._in_flight.add(connection)
        if until is not None and self._sweep_timer is None:
            self._sweep_timer = self._loop.call_later(SWEEP_S, self._sweep)
        response = connection.send(request, max_bytes)
        try:
            return await response
        except asyncio.CancelledError:
            if connection.answer is response:  # The connection may carry a later request by now.
                connection.late()
            raise

    def _sweep(self) -> None:
        """Time out the requests whose deadlines have passed, and schedule the next check."""
        now = self._loop.time()
        for connection in [busy for busy in self._in_flight if busy.until <= now]:
            connection.late()
        self._sweep_timer = self._loop.call_later(SWEEP_S, self._sweep) if self._in_flight else None

    def leader_changed(self, url: str) -> None:
        """Handle a change of leader of the database at ``url``. Requests in flight may have gone to
        the old leader, so they raise :class:`Broken` unless their responses come within
        :data:`OLD_LEADER_S`."""
        waiting = [
            (connection, connection.answer)
            for connection in self._in_flight
            if connection.url == url
        ]
        if waiting:
            self._loop.call_later(OLD_LEADER_S, _detach, waiting)

    def unanswered(self, seconds: float) -> set[str]:
        """Return the URLs of the rqlited processes at which some request has waited at least
        ``seconds`` for its response."""
        before = self._loop.time() - seconds
        return {connection.url for connection in self._in_flight if connection.sent_at <= before}

    def abandon(self, url: str) -> None:
        """Stop waiting for the stalled rqlited at ``url``. Requests that were sent to it raise
        :class:`Broken`, and requests that still wait for a connection raise :class:`NotSent`."""
        pools = self._pools.get(url, {})
        self.retire(url)
        for pool in pools.values():
            pool.fail_waiters(NotSent(_STALLED))
        for connection in tuple(self._in_flight):
            if connection.url == url:
                connection.detach(_STALLED)

    def _give_back(self, pool: Pool, connection: Connection) -> None:
        """Release the slot of a connection whose request is over. The connection is kept for reuse
        if it still works and its pool is still in use, and is closed otherwise."""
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

    def _create_pool(self, url: str, raft: RaftTarget | None) -> Pool:
        scheme, _, location = url.partition("://")
        credentials, _, address = location.rstrip("/").rpartition("@")
        user, _, password = credentials.partition(":")
        if raft is None:
            common = b"Host: %b\r\n" % address.encode()
            if credentials:
                common += b"Authorization: Basic %b\r\n" % b64encode(credentials.encode())
        else:
            common = delimited(4, delimited(1, user.encode()), delimited(2, password.encode()))
            address = raft.leader or f"{address.rpartition(':')[0]}:{raft.local.port}"
        host, _, port = address.rpartition(":")
        is_local = raft is None or not raft.leader
        port_key = password if is_local and scheme == signed_tcp.SCHEME else ""
        pool = Pool(url, host, int(port), common, self._connections, raft, port_key)
        self._pools.setdefault(url, {})[raft] = pool
        return pool

    async def _take_connection(self, pool: Pool, until: float | None) -> Connection:
        """Wait until the pool has a free slot, and return an idle or new connection. The caller
        must pass it to :meth:`_give_back`. Raises :class:`NotSent`, also at the loop time
        ``until``."""
        if pool.url in self._stalled:
            raise NotSent(_STALLED)
        if (connection := pool.take_idle()) is not None:
            return connection
        try:
            async with asyncio.timeout_at(until):
                await pool.acquire()
                try:
                    connection = pool.last_idle() or await self._open_connection(pool)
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

    async def _open_connection(self, pool: Pool) -> Connection:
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
        make: Callable[[], Connection] = HttpConnection
        context = None
        name = None
        if (raft := pool.raft) is not None:
            make = partial(RaftConnection, remote=bool(raft.leader))
            context = _tls_context(raft.local) if raft.local.identity else None
            name = raft.local.server_name or None
        connect = partial(self._loop.create_connection, make, ssl=context, server_hostname=name)
        if not pool.port_key:
            return await connect(pool.host.strip("[]"), pool.port)
        signed = signed_tcp.client(pool.port, pool.port_key)
        try:
            await self._loop.sock_connect(signed, (pool.host, pool.port))
        except BaseException:
            signed.close()
            raise
        return await connect(sock=signed)


def _detach(waiting: list[tuple[Connection, asyncio.Future[Response] | None]]) -> None:
    """Fail those of the ``waiting`` requests that are still in flight, because their leader was
    replaced."""
    for connection, answer in waiting:
        # Detach only if the connection has not moved on to a later request.
        if connection.answer is answer:
            connection.detach("the database has a new leader, and the old one does not respond")
