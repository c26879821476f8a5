"""The connections to one rqlited, and the callers that wait for one, in order of arrival."""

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
    """What every request has, including the password if there is one. For HTTP these are headers
    with their line ends, and for a Raft port it is a field of the command."""
    limit: int
    """The number of slots."""
    raft: RaftTarget | None = None
    """None for the HTTP port."""
    idle: list[Connection] = field(factory=list[Connection], init=False)
    _taken: int = field(default=0, init=False)
    _waiting: deque[asyncio.Future[None]] = field(factory=deque[asyncio.Future[None]], init=False)

    def take_idle(self) -> Connection | None:
        """Take a slot and an idle connection, if both are free now."""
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
        """Wait for a slot."""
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
        """Release a slot to the caller that has waited longest."""
        while self._waiting:
            if not (waiter := self._waiting.popleft()).done():
                waiter.set_result(None)
                return
        self._taken -= 1

    def fail_waiters(self, error: Exception) -> None:
        """End the wait of all callers with this error."""
        while self._waiting:
            if not (waiter := self._waiting.popleft()).done():
                waiter.set_exception(error)
