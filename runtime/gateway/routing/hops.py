"""Routes and connections to the gateways of other nodes. A *hop* is one such gateway.

Routes are cached for some seconds, so that most queries need no request to the node.

- A query goes only to a gateway whose certificate its node has signed (F93).
- A query moves on to the next gateway only if it was certainly never sent (F86). In TLS 1.3 the
  client finishes its handshake before the server has checked its certificate, so a connection
  counts as established only after a ping.
- A gateway that has failed is tried last for some seconds. Otherwise every query would wait for a
  dead machine, or for the one member that cannot start its replica.
- A machine that lost power or is stalled closes no connection. So a gateway with an overdue
  response is pinged, and counts as dead if the ping times out (F50).
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import functools
import socket
import ssl
from collections.abc import Callable, Iterable
from typing import Final

from attrs import define, field, frozen

from runtime.gateway.frames import Hop
from runtime.gateway.tls import fingerprint_of
from runtime.gateway.upstream.client import Upstream
from runtime.gateway.upstream.connection import (
    Attempt,
    Broken,
    Connection,
    Incoming,
    NotSent,
    Response,
    TooLarge,
)

ROUTE_S: Final = 5.0
"""How long a route from the node is cached."""
AVOID_S: Final = 15.0
"""How long a failed gateway is tried last. By then the node has missed a dead machine's heartbeat,
and lists it last."""
CONNECT_S: Final = 2.0
"""From the start of a connection to its first ping response. Normally some milliseconds."""
UNREACHED_S: Final = 1.3
"""A machine that sends no TCP acknowledgement for this long is down. Otherwise each pooled
connection to it would cost one query its whole timeout. The kernel checks only when it retransmits:
after 0.2, 0.6, 1.4 and 3 s, or later on a slow network."""
PING_S: Final = 0.4
"""A gateway is pinged when a query has waited for it this long."""
STALL_S: Final = 3.0
"""A gateway that does not answer a ping for this long is stalled. A busy one must make it in time,
because an abandoned write is in doubt."""
IDLE_S: Final = 30.0
"""A connection that was idle for this long is not used again. The other side keeps it longer
(``edge/member_port.py``), so it never closes one just when a query is sent."""
ROUTES: Final = 10_000
"""Databases whose routes are remembered."""
HELLO: Final = "/v1/member/hello"
_HELLO_BYTES: Final = 4096


async def reach(host: str, port: int) -> None:
    """Raise TimeoutError if that machine is down. Its kernel responds however busy its gateway is,
    and ours keeps the time however busy this worker is."""
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        probe.setblocking(False)
        probe.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(UNREACHED_S * 1000))
        try:
            await asyncio.get_running_loop().sock_connect(probe, (host, port))
        except OSError as error:
            if error.errno in (errno.ETIMEDOUT, errno.EHOSTUNREACH):
                raise TimeoutError from error


class Routes:
    """The gateways that serve each database, as the node has reported them. ``clock``: monotonic
    seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._known: dict[tuple[str, str], tuple[float, tuple[Hop, ...]]] = {}

    def learn(self, app: str, name: str, hops: tuple[Hop, ...]) -> None:
        """Remember a route that the node has reported."""
        key = (app, name)
        self._known.pop(key, None)  # the newest stands last
        if len(self._known) >= ROUTES:
            del self._known[next(iter(self._known))]
        self._known[key] = (self._clock() + ROUTE_S, hops)

    def get(self, app: str, name: str) -> tuple[Hop, ...]:
        """The gateways, the best first. Empty when the node has reported none, or too long ago."""
        until, hops = self._known.get((app, name), (0.0, ()))
        return hops if self._clock() < until else ()

    def drop(self, app: str, name: str) -> None:
        """Forget a route that was wrong or has failed."""
        self._known.pop((app, name), None)


@frozen
class Unreached(Exception):
    """No gateway could be reached, and nothing was sent."""

    causes: str
    """Why each of them could not be reached."""


@define
class Hops:
    """Connections to other nodes' gateways."""

    context: ssl.SSLContext | None
    """For TLS, as the client."""
    connections: int
    """The most connections to one gateway."""
    clock: Callable[[], float]
    _pools: dict[Hop, Upstream] = field(factory=dict[Hop, Upstream], init=False)
    _avoided: dict[Hop, float] = field(factory=dict[Hop, float], init=False)
    _monitors: dict[Hop, asyncio.Task[None]] = field(
        factory=dict[Hop, asyncio.Task[None]], init=False
    )
    """One for each gateway that has a query of ours."""

    async def post(
        self,
        hops: Iterable[Hop],
        target: str,
        headers: Callable[[], str],
        body: bytes,
        max_bytes: int,
        attempt: Attempt,
        content_type: str,
        until: float,
        lane: str = "",
    ) -> tuple[Hop, Response]:
        """POST to the first reachable of ``hops``. Cancellation or a timeout closes the connection.

        Args:
            headers: Called for each attempt.
            until: The deadline, in loop time.
            lane: Each lane has its own connections.

        Raises:
            Unreached: No gateway was reachable, and nothing was sent.
            Broken, TooLarge, TimeoutError: The gateway that was reached has failed.
        """
        causes: list[str] = []
        for hop in self.best_first(hops):
            pool = self._pool(hop)
            if hop not in self._monitors:
                self._monitors[hop] = asyncio.create_task(self._monitor(hop, pool))
            try:
                response = await pool.post(
                    f"https://{hop.gateway}#{lane}",
                    target,
                    body,
                    max_bytes,
                    attempt,
                    headers(),
                    content_type,
                    until,
                )
            except NotSent as error:
                self.avoid(hop)
                causes.append(f"{hop.peer} at {hop.gateway}: {error}")
            except (Broken, TimeoutError):
                self.avoid(hop)
                raise
            else:
                return hop, response
        raise Unreached("; ".join(causes))

    def stream(
        self, hop: Hop, target: str, headers: str, body: bytes
    ) -> contextlib.AbstractAsyncContextManager[Incoming]:
        """POST to this gateway, and give its response as it arrives. Raises :class:`NotSent`,
        :class:`Broken`."""
        return self._pool(hop).stream(f"https://{hop.gateway}", target, body, headers)

    def best_first(self, hops: Iterable[Hop]) -> list[Hop]:
        """The gateways in the order in which they are tried. If all have failed, the one that
        failed last comes last."""
        now = self.clock()

        def place(hop: Hop) -> float:
            until = self._avoided.get(hop, 0.0)
            return until if until > now else 0.0

        return sorted(hops, key=place)

    def avoid(self, hop: Hop) -> None:
        """Try this gateway last for some seconds."""
        self._avoided[hop] = self.clock() + AVOID_S

    def stop_avoiding(self, hop: Hop) -> None:
        """This gateway has responded, so stop trying it last."""
        self._avoided.pop(hop, None)

    def avoids(self, hop: Hop) -> bool:
        return self._avoided.get(hop, 0.0) > self.clock()

    def keep(self, fingerprints: Iterable[bytes]) -> None:
        """Trust only these certificates from now on. Connections to other gateways close when they
        are idle."""
        trusted = set(fingerprints)
        for hop in [hop for hop in self._pools if hop.fingerprint not in trusted]:
            self._pools.pop(hop).retire_all()
            self._avoided.pop(hop, None)

    async def _monitor(self, hop: Hop, pool: Upstream) -> None:
        """Fail the queries at a stalled gateway. Ends after a while without queries. All pings
        share one connection, because a handshake delays both workers (F285)."""
        host, _, port = hop.gateway.rpartition(":")
        address = host.strip("[]"), int(port)
        make = functools.partial(Connection, "the member's gateway")
        before = set[asyncio.Future[Response]]()
        pinged: Connection | None = None
        quiet = 0
        try:
            while quiet * PING_S < CONNECT_S:  # the first query may still wait for its connection
                await asyncio.sleep(PING_S)
                now = pool.pending()
                quiet = 0 if now else quiet + 1
                if not before.isdisjoint(now):
                    try:
                        async with asyncio.timeout(STALL_S):
                            await reach(*address)
                            if pinged is not None and pinged.reusable:
                                await _ping(pinged, *address)
                            else:
                                pinged = await self._dial(hop.fingerprint, *address, make)
                    except TimeoutError:
                        self.avoid(hop)
                        pool.give_up("a ping timed out")
                    except (OSError, NotSent):
                        pass  # its connections end by themselves
                before = now
        finally:
            del self._monitors[hop]
            if pinged is not None:
                pinged.abort()

    def _pool(self, hop: Hop) -> Upstream:
        pool = self._pools.get(hop)
        if pool is None:
            dial = functools.partial(self._dial, hop.fingerprint)
            pool = self._pools[hop] = Upstream(
                self.connections,
                peer_name="the member's gateway",
                dial=dial,
                connect_s=CONNECT_S,
                idle_s=IDLE_S,
            )
        return pool

    async def _dial(
        self, fingerprint: bytes, host: str, port: int, make: Callable[[], Connection]
    ) -> Connection:
        """Connect to a gateway, check its certificate and ping it. Raises OSError and
        :class:`NotSent`."""
        if self.context is None:
            raise NotSent("this node has no certificate")
        transport, connection = await asyncio.get_running_loop().create_connection(
            make, host, port, ssl=self.context, server_hostname=host
        )
        transport.get_extra_info("socket").setsockopt(
            socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(UNREACHED_S * 1000)
        )
        if fingerprint_of(transport.get_extra_info("ssl_object")) != fingerprint:
            connection.abort()
            raise NotSent("its certificate is not the one that its node has signed")
        await _ping(connection, host, port)
        return connection


async def _ping(connection: Connection, host: str, port: int) -> None:
    """Wait until the gateway has answered. Raises :class:`NotSent`, and closes the connection."""
    request = f"GET {HELLO} HTTP/1.1\r\nHost: {host}:{port}\r\n\r\n"
    try:
        answer = await connection.send(request.encode("ascii"), _HELLO_BYTES)
        if answer.status != 200:
            raise NotSent(f"it answered the ping with {answer.status}")
    except (Broken, TooLarge) as error:
        raise NotSent(f"it does not take our queries: {error}") from error
    except BaseException:
        connection.abort()
        raise
