"""A pool of connections to one port of an rqlited. Callers get connections in order of arrival."""

from __future__ import annotations

import asyncio
from collections import deque

from attrs import define, field

from runtime.gateway.database.upstream.connection import Connection, RaftTarget


@define(eq=False)
class Pool:
    """The connections to one port of an rqlited. A caller needs a slot to use or open a connection.
    A wait that is cancelled never leaks a slot."""

    url: str = field(repr=False)
    host: str
    port: int
    common: bytes = field(repr=False)
    """The bytes that are added to every request, including the password if there is one. For the
    HTTP port these are header lines, and for a Raft port they are the credentials field of the
    command."""
    limit: int
    """The number of slots, which is the maximum number of connections that are in use at a time."""
    raft: RaftTarget | None = None
    """The Raft port to which this pool connects, or None if it connects to the HTTP port."""
    port_key: str = field(default="", repr=False)
    """The key with which connections to that port are signed, if they are."""
    idle: list[Connection] = field(factory=list[Connection], init=False)
    _taken: int = field(default=0, init=False)
    _waiting: deque[asyncio.Future[None]] = field(factory=deque[asyncio.Future[None]], init=False)

    def take_idle(self) -> Connection | None:
        """Take a slot and return an idle connection, without waiting. Return None, and take
        nothing, unless both are available."""
        if not self.idle or self._taken >= self.limit:
            return None
        connection = self.last_idle()
        if connection is not None:
            self._taken += 1
        return connection

    def last_idle(self) -> Connection | None:
        """Return an idle connection that still works, or None. The caller must hold a slot."""
        while self.idle:
            connection = self.idle.pop()
            if connection.reusable:
                return connection
            connection.abort()
        return None

    async def acquire(self) -> None:
        """Wait until a slot is free, and take it. The caller must release it with :meth:`leave`."""
        if self._taken < self.limit:
            # Nobody else waits, since a free slot goes to a waiting caller first.
            self._taken += 1
            return
        waiter = asyncio.get_running_loop().create_future()
        self._waiting.append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled() and waiter.exception() is None:
                self.leave()
            raise

    def leave(self) -> None:
        """Release a slot. If callers wait for one, the caller that has waited longest gets it."""
        while self._waiting:
            if not (waiter := self._waiting.popleft()).done():
                waiter.set_result(None)
                return
        self._taken -= 1

    def fail_waiters(self, error: Exception) -> None:
        """Make all callers that wait for a slot raise ``error``."""
        while self._waiting:
            if not (waiter := self._waiting.popleft()).done():
                waiter.set_exception(error)
