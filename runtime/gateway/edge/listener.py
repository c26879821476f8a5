"""Accepts connections from a listening socket that all workers of a node share.

- Every accepted connection is counted, from its handshake on, and served. The others stay in the
  socket's backlog, which belongs to the node and outlives every worker.
- At the connection limit, some are closed: first those stuck in their handshake or without a key,
  then those longest without a complete request, then those that do not read their responses.
  If all are busy, each ends with its next response, so no client can keep its connection by
  always having a request in flight.
- Unread responses are limited in bytes. Beyond the limit, the oldest one is dropped of the
  database with the most, in the application with the most.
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
"""How long the other side has to close a TLS connection that we end."""
SWEEP_S: Final = 1.0
"""Time between two checks for slow connections."""
GRACE_S: Final = 1.0
"""A connection that has waited for a request for less than this is not closed to make room, because
the request may be in flight."""
UNREAD_BYTES: Final = 256 << 20
"""The memory for responses that clients have not read yet. A single one may be larger."""
_AT_ONCE: Final = 16
"""The most connections that are accepted before the event loop runs anything else."""
_SHED: Final = 256
"""If most connections are in their handshake, this many of the oldest are closed, however young.
Otherwise new clients would time out in the backlog."""
_SHED_PAUSE_S: Final = 0.5
"""The pause after marking all connections for closing, which takes some milliseconds."""
_FULL: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})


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
        """Handshake → when it began."""
        self.connections: set[Accepted] = set()
        self._accepting = self._leaving = False
        self._shed_at = -math.inf
        self._tick: asyncio.TimerHandle | None = None

    def start(self) -> None:
        self._resume()
        self._sweep()

    @property
    def busy(self) -> bool:
        """Whether any connection is open or in its handshake, or any request is still running."""
        return bool(self._opening or self.connections or self.tasks)

    def leave(self) -> None:
        """Accept no more connections. Those that exist get their last responses."""
        self._leaving = True
        self._pause()
        for connection in self.connections:
            connection.leave()

    def close_idle(self) -> None:
        """After :meth:`leave`: close the connections on which nothing is in flight."""
        for connection in [candidate for candidate in self.connections if candidate.idle]:
            connection.transport.close()

    def abort(self) -> None:
        """Cancel all remaining handshakes and requests, and abort all connections."""
        if self._tick is not None:
            self._tick.cancel()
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
            self._pause()  # until a connection ends, or the next sweep
        for _ in range(_AT_ONCE):
            if self._is_full():  # room is made only once it is certain that somebody waits
                return
            try:
                accepted, _address = self._listener.accept()
            except (
                BlockingIOError,
                ConnectionAbortedError,
            ):  # another worker took it, or the client has left
                return
            except OSError as error:
                if error.errno == errno.EINVAL:  # the node stops, and lets nobody connect any more
                    self._pause()
                    return
                if error.errno not in _FULL:
                    raise
                self._log.info(
                    "accept failed", because=error.strerror, connections=len(self.connections)
                )
                self._pause()  # until the next sweep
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
        before = self._loop.time() - GRACE_S
        stuck = [task for task, began in self._opening.items() if began <= before]
        if len(self._opening) > max(_SHED, self._limit // 2):
            stuck = stuck or list(islice(self._opening, _SHED))
        for task in stuck:
            task.cancel()
        if stuck:
            return
        waiting = [
            connection
            for connection in self.connections
            if connection.anonymous and connection.created_at <= before
        ]
        waiting = waiting or [
            connection
            for connection in self.connections
            if connection.unserved and connection.since <= before
        ]
        waiting = waiting or [
            connection for connection in self.connections if connection.too_slow(before)
        ]
        several = max(1, min(_AT_ONCE, self._limit // 100))
        for connection in heapq.nsmallest(several, waiting, key=lambda candidate: candidate.since):
            connection.transport.abort()
        if not waiting:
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
        except OSError as error:  # TLS errors too: the client speaks another protocol, or has left
            self._log.debug("handshake failed", because=str(error))

    async def _first_byte(self, accepted: socket.socket) -> None:
        """Wait for the first byte. Only then is a connection worth the memory and the time of TLS.
        Raises TimeoutError."""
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
        self._tick = self._loop.call_later(SWEEP_S, self._sweep)

    def limit_unread(self) -> None:
        """Close connections until the responses that wait for slow clients fit into their limit."""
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
    """Return the connections of the holder with the most unread bytes, in the same order."""
    sizes = Counter[str]()
    for connection in connections:
        sizes[holder(connection)] += connection.unread_bytes
    ((largest, _),) = sizes.most_common(1)
    return [connection for connection in connections if holder(connection) == largest]
