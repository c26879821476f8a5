"""The connections to one server, and the queue of callers that wait for one.

Callers get their turn in the order in which they came. A turn is never lost when a caller gives up
waiting.

Only a few connections are made at one time. When a hundred queries turn to another server at once,
most of them use a connection that another one has given back. A hundred handshakes would take so
long that all would fail, and be tried again elsewhere (F162).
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
    """A caller needs a turn to have a connection, or to make one."""

    url: str = field(repr=False)
    host: str
    port: int
    headers: str = field(repr=False)
    """What every request to the server has, with line ends: its address, and its password if it
    asks for one."""
    limit: int
    """How many turns there are at the same time."""
    idle_s: float
    """A connection that was idle for longer is not used again."""
    idle: list[Connection] = field(factory=list[Connection], init=False)
    _taken: int = field(default=0, init=False)
    _connecting: int = field(default=0, init=False)
    """Turns whose connection is being made."""
    _waiting: deque[asyncio.Future[bool]] = field(factory=deque[asyncio.Future[bool]], init=False)

    def take_idle(self, now: float) -> Connection | None:
        """Take a turn together with an idle connection, if both are free now."""
        if not self.idle or self._taken >= self.limit:
            return None
        connection = self.last_idle(now)
        if connection is not None:
            self._taken += 1
        return connection

    def last_idle(self, now: float) -> Connection | None:
        """An idle connection that still works, for a caller that already has a turn."""
        while self.idle:
            connection = self.idle.pop()
            if connection.reusable and now - connection.idle_since <= self.idle_s:
                return connection
            connection.abort()
        return None

    async def acquire(self) -> bool:
        """Wait for a turn. Returns whether it is meant for a new connection. Then call
        :meth:`made` when there is one, or when there will be none."""
        if self._taken < self.limit and self._connecting < MAX_CONNECTING:
            # Nobody else waits, since a free turn goes to a waiting caller first.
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
        """End a turn. It goes to the caller that has waited for longest."""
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
