"""Accepts connections from a listening socket that all workers of a node share.

- Every accepted connection is counted, from its handshake on, and served. The others stay in the
  socket's backlog, which belongs to the node and outlives every worker.
- At the connection limit, some are closed: first those stuck in their handshake or without a key,
  then those longest without a complete request, then those that do not read their responses.
  If all are busy, each ends with its next response, so no client can keep its connection by
  always having a request in flight.
- The memory for unread responses is limited. Beyond the limit, the listener finds the application
  with the most unread bytes, and its database with the most, and aborts the connection of that
  database that has been blocked longest.
- Each handshake uses the current certificate.

asyncio's servers do not fit: they accept until closed, and do not report what they have accepted.
"""

from __future__ import annotations

import asyncio
import errno
import heapq
import math
import socket
import ssl
from collections import Counter
from collections.abc import Callable
from itertools import islice
from operator import attrgetter
from typing import Final

from runtime.gateway.edge.accepted import Accepted, Owner
from runtime.gateway.edge.parse_budget import ParseBudget
from runtime.gateway.log import Log

HANDSHAKE_S: Final = 5.0
TLS_CLOSE_S: Final = 2.0
"""How long the client has to complete the shutdown of a TLS connection that the gateway closes."""
SWEEP_S: Final = 1.0
"""Time between two checks for slow connections."""
GRACE_S: Final = 1.0
"""A connection that has waited for a request for less than this is not closed to make room, because
the request may be in flight."""
UNREAD_BYTES: Final = 256 << 20
"""The most bytes that a listener holds for responses that slow clients have not read yet. A single
response may exceed this limit if it is the only one."""
_ACCEPT_BATCH: Final = 16
"""The most connections that are accepted before the event loop runs anything else."""
_SHED_HANDSHAKES: Final = 256
"""When a full listener has most of its connections in their handshake, it closes this many of the
oldest handshakes, even those younger than :data:`GRACE_S`. Otherwise new clients would time out in
the backlog."""
_SHED_PAUSE_S: Final = 0.5
"""After a full listener has marked all its connections for closing, it waits this long before it
tries to make room again, because marking them takes some milliseconds."""
_OUT_OF_RESOURCES: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})


class Listener:
    """One listening socket.

    Args:
        make: Creates a connection that this listener owns.
        context: Returns the TLS context for the next handshake, or None for plain HTTP.
        limit: The most connections.
    """

    def __init__(
        self,
        listener: socket.socket,
        make: Callable[[Owner], Accepted],
        context: Callable[[], ssl.SSLContext | None],
        limit: int,
        log: Log,
    ) -> None:
        self.budget = ParseBudget()
        self.tasks: set[asyncio.Task[None]] = set()
        self._listener = listener
        self._make = make
        self._context = context
        self._limit = limit
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._opening: dict[asyncio.Task[None], float] = {}
        """The task of each connection that is still in its handshake, and the loop time at which it
        was accepted."""
        self.connections: set[Accepted] = set()
        self._accepting = self._leaving = False
        self._shed_at = -math.inf
        self._sweep_timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        self._resume()
        self._sweep()

    @property
    def busy(self) -> bool:
        """Whether any connection is open or in its handshake, or any request is still running."""
        return bool(self._opening or self.connections or self.tasks)

    def leave(self) -> None:
        """Stop accepting connections, and make each existing connection close after its last
        response."""
        self._leaving = True
        self._pause()
        for connection in self.connections:
            connection.leave()

    def close_idle(self) -> None:
        """Close the connections on which no request is in flight. Call this after :meth:`leave`."""
        for connection in [candidate for candidate in self.connections if candidate.idle]:
            connection.transport.close()

    def abort(self) -> None:
        """Cancel all remaining handshakes and requests, and abort all connections."""
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()
        for task in (*self._opening, *self.tasks):
            task.cancel()
        for connection in list(self.connections):
            connection.transport.abort()

    def _resume(self) -> None:
        if not self._accepting and not self._leaving:
            self._accepting = True
            self._loop.add_reader(self._listener.fileno(), self._accept)

    def _pause(self) -> None:
        if self._accepting:
            self._accepting = False
            self._loop.remove_reader(self._listener.fileno())

    def _accept(self) -> None:
        if self._is_full():
            if self._loop.time() >= self._shed_at + _SHED_PAUSE_S:
                self._make_room()
            self._pause()  # Accepting resumes when a connection ends, or at the next sweep.
        for _ in range(_ACCEPT_BATCH):
            if self._is_full():
                # The next call makes room. It comes only if another client is really waiting.
                return
            try:
                accepted, _address = self._listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                # Another worker has accepted the connection, or the client has left.
                return
            except OSError as error:
                if error.errno == errno.EINVAL:
                    # The node is stopping, and has shut the socket down.
                    self._pause()
                    return
                if error.errno not in _OUT_OF_RESOURCES:
                    raise
                self._log.info(
                    "accept failed", because=error.strerror, connections=len(self.connections)
                )
                self._pause()  # Accepting resumes at the next sweep at the latest.
                return
            task = self._loop.create_task(self._serve(accepted))
            self._opening[task] = self._loop.time()
            task.add_done_callback(self._opened)

    def _opened(self, task: asyncio.Task[None]) -> None:
        del self._opening[task]
        self._resume()

    def _is_full(self) -> bool:
        return len(self.connections) + len(self._opening) >= self._limit

    def _make_room(self) -> None:
        """Close some connections of a full listener, in the order that the module's docstring
        gives."""
        grace_began = self._loop.time() - GRACE_S
        stuck = [task for task, began in self._opening.items() if began <= grace_began]
        if len(self._opening) > max(_SHED_HANDSHAKES, self._limit // 2):
            stuck = stuck or list(islice(self._opening, _SHED_HANDSHAKES))
        for task in stuck:
            task.cancel()
        if stuck:
            return
        victims = [
            connection
            for connection in self.connections
            if connection.anonymous and connection.created_at <= grace_began
        ]
        victims = victims or [
            connection
            for connection in self.connections
            if connection.unserved and connection.since <= grace_began
        ]
        victims = victims or [
            connection for connection in self.connections if connection.too_slow(grace_began)
        ]
        count = max(1, min(_ACCEPT_BATCH, self._limit // 100))
        for connection in heapq.nsmallest(count, victims, key=lambda candidate: candidate.since):
            connection.transport.abort()
        if not victims:
            self._shed_at = self._loop.time()
            for connection in self.connections:
                connection.make_room()

    async def _serve(self, accepted: socket.socket) -> None:
        context = self._context()
        try:
            if context is None:
                await self._loop.connect_accepted_socket(self._protocol, accepted)
            else:
                await self._first_byte(accepted)
                await self._loop.connect_accepted_socket(
                    self._protocol,
                    accepted,
                    ssl=context,
                    ssl_handshake_timeout=HANDSHAKE_S,
                    ssl_shutdown_timeout=TLS_CLOSE_S,
                )
        except OSError as error:
            # This includes TLS errors. The client speaks another protocol, or has left.
            self._log.debug("handshake failed", because=str(error))

    async def _first_byte(self, accepted: socket.socket) -> None:
        """Wait until the client has sent its first byte, so that a silent connection costs none of
        the memory and CPU time of TLS. Closes the socket and raises TimeoutError after
        :data:`HANDSHAKE_S`."""
        readable = asyncio.Event()
        try:
            self._loop.add_reader(accepted.fileno(), readable.set)
            try:
                async with asyncio.timeout(HANDSHAKE_S):
                    await readable.wait()
            finally:
                self._loop.remove_reader(accepted.fileno())
        except BaseException:
            accepted.close()
            raise

    def _protocol(self) -> asyncio.Protocol:
        return self._make(self)

    def began(self, connection: Accepted) -> None:
        self.connections.add(connection)
        if self._leaving:
            connection.leave()

    def ended(self, connection: Accepted) -> None:
        self.connections.discard(connection)
        if not self._leaving:
            self._resume()

    def _sweep(self) -> None:
        now = self._loop.time()
        for connection in list(self.connections):
            connection.check_timeouts(now)
        self.limit_unread()
        self._resume()
        self._sweep_timer = self._loop.call_later(SWEEP_S, self._sweep)

    def limit_unread(self) -> None:
        """Abort connections of slow clients until their unread responses fit into
        :data:`UNREAD_BYTES`, or only one such connection is left."""
        slow = sorted(
            (connection for connection in self.connections if connection.unread_bytes),
            key=lambda connection: connection.blocked_since,
        )
        unread = sum(connection.unread_bytes for connection in slow)
        while len(slow) > 1 and unread > UNREAD_BYTES:
            of_application = _largest(slow, attrgetter("application"))
            oldest = _largest(of_application, attrgetter("database"))[0]
            unread -= oldest.unread_bytes
            slow.remove(oldest)
            oldest.transport.abort()


def _largest(connections: list[Accepted], holder: Callable[[Accepted], str]) -> list[Accepted]:
    """Group the connections by ``holder``, which gives the application or database of each, and
    return the group with the most unread bytes, in its original order."""
    sizes = Counter[str]()
    for connection in connections:
        sizes[holder(connection)] += connection.unread_bytes
    ((largest, _),) = sizes.most_common(1)
    return [connection for connection in connections if holder(connection) == largest]
