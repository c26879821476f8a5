"""Finds and reaches the gateways of the nodes that serve a database.

For some seconds a worker remembers which gateways its node has named, so that not every query has
to ask the node. It also keeps the connections to these gateways. These rules hold:

- A query is sent only to a gateway with the certificate that its node has signed (F93).
- A query goes to the next gateway only when it was certainly never sent (F86). In TLS 1.3 a client
  finishes its handshake before the server has checked its certificate. So a connection counts as
  made only when the other gateway has answered a greeting on it.
- A gateway that failed or could not be reached is tried last for some seconds. Otherwise every
  query would wait for a dead machine, or for the one member that cannot start its replica while the
  others serve.
- A machine that lost its power, or stands still, ends no connection. So a gateway that leaves a
  query without an answer is greeted now and then. If it is silent, it counts as dead (F50).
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
"""How long a route from the node is used before the node is asked again."""
AVOID_S: Final = 15.0
"""How long a gateway that has failed is tried last. After this time the node itself has missed a
heartbeat of a machine that is gone, and names it last."""
CONNECT_S: Final = 2.0
"""From the start of a connection to the answered greeting. A gateway that runs needs some
milliseconds."""
UNREACHED_S: Final = 1.3
"""A machine that does not acknowledge what it was sent for so long is gone. Without this limit each
kept connection to it would cost one more query all of its time. The kernel looks only when it sends
again: 0.2, 0.6, 1.4 and 3 s after the first time, or later on a slow network."""
PING_S: Final = 0.4
"""A gateway is greeted when a query waits for its answer for longer than this."""
STALL_S: Final = 3.0
"""A gateway that does not answer a greeting for so long stands still. A busy one answers in time: a
write that is given up would be in doubt."""
IDLE_S: Final = 30.0
"""A connection that was idle for so long is not used again. The other side keeps it longer
(``edge/members.py``), so it never closes one just when a query is sent."""
ROUTES: Final = 10_000
"""Databases whose routes are remembered."""
HELLO: Final = "/v1/member/hello"
_HELLO_BYTES: Final = 4096


async def reach(host: str, port: int) -> None:
    """Raises TimeoutError if that machine is gone. Its kernel answers however busy its gateway is,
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
        """POST to the first of these gateways that can be reached. ``headers`` is called for each
        try. Raises :class:`Unreached` when there is none, and :class:`Broken` or :class:`TooLarge`
        when the one that was reached fails, and TimeoutError at the loop time ``until``, or a
        moment later. When this call is cancelled or too late, it closes the connection. Each
        ``lane`` has connections of its own."""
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
        """POST to this gateway, and give its answer as it arrives. Raises :class:`NotSent`,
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
        """Give up the queries at a gateway that stands still. Ends when it has had none for a
        while. All greetings use one connection: a handshake holds up both workers (F285)."""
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
                        pool.give_up("it was silent")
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
        """Connect to a gateway, check its certificate, and wait until it has answered the greeting.
        Raises OSError and :class:`NotSent`."""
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
            raise NotSent(f"it answered the greeting with {answer.status}")
    except (Broken, TooLarge) as error:
        raise NotSent(f"it does not take our queries: {error}") from error
    except BaseException:
        connection.abort()
        raise
