"""The connections to one server, and the callers that wait for one, in order of arrival.

Only a few connections are opened at a time. When a hundred queries fail over to a server at once,
most reuse a connection that another has released. A hundred handshakes would take so long that all
would fail, and be retried elsewhere (F162).
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from attrs import define, field

from runtime.gateway.upstream.connection import Connection

MAX_CONNECTING: Final = 4
"""The most connections that are made to one server at the same time."""


@define(eq=False)
class Pool:
    """A caller needs a slot to use or open a connection. A cancelled wait never loses one."""

    url: str = field(repr=False)
    host: str
    port: int
    headers: str = field(repr=False)
    """The headers of every request, with line ends: the host, and the password if there is one."""
    limit: int
    """The number of slots."""
    idle_s: float
    """A connection that was idle for longer is not used again."""
    idle: list[Connection] = field(factory=list[Connection], init=False)
    _taken: int = field(default=0, init=False)
    _connecting: int = field(default=0, init=False)
    """Slots whose connection is being opened."""
    _waiting: deque[asyncio.Future[bool]] = field(factory=deque[asyncio.Future[bool]], init=False)

    def take_idle(self, now: float) -> Connection | None:
        """Take a slot and an idle connection, if both are free now."""
        if not self.idle or self._taken >= self.limit:
            return None
        connection = self.last_idle(now)
        if connection is not None:
            self._taken += 1
        return connection

    def last_idle(self, now: float) -> Connection | None:
        """An idle connection that still works, for a caller that has a slot."""
        while self.idle:
            connection = self.idle.pop()
            if connection.reusable and now - connection.idle_since <= self.idle_s:
                return connection
            connection.abort()
        return None

    async def acquire(self) -> bool:
        """Wait for a slot. Returns whether it is for a new connection; then call :meth:`made` once
        that has succeeded or failed."""
        if self._taken < self.limit and self._connecting < MAX_CONNECTING:
            # Nobody else waits, since a free slot goes to a waiting caller first.
            self._taken += 1
            self._connecting += 1
            return True
        waiter = asyncio.get_running_loop().create_future()
        self._waiting.append(waiter)
        try:
            return await waiter
        except asyncio.CancelledError:
            if waiter.cancelled():
                self._waiting.remove(waiter)
            elif waiter.exception() is None:
                self.leave()
                if waiter.result():
                    self.made()
            raise

    def made(self) -> None:
        """A connection is no longer being made: the next one may be."""
        self._connecting -= 1
        if self._taken < self.limit and self._pass_on(new=True):
            self._taken += 1
            self._connecting += 1

    def leave(self) -> None:
        """Release a slot to the caller that has waited longest."""
        if not self._pass_on(new=False):
            self._taken -= 1

    def fail_waiters(self, error: Exception) -> None:
        """End the wait of all callers with this error."""
        for waiter in [one for one in self._waiting if not one.done()]:
            self._waiting.remove(waiter)
            waiter.set_exception(error)

    def _pass_on(self, *, new: bool) -> bool:
        for waiter in self._waiting:
            if not waiter.done():
                waiter.set_result(new)
                self._waiting.remove(waiter)
                return True
        return False
