"""Serves a worker's listeners, and shuts them down without losing a request.

- A stopping worker accepts no connections. It serves requests in flight and those that still
  arrive, and marks the last response on each connection with ``Connection: close``.
- An idle connection is closed only after ``idle_s``. An active client sends within that time, gets
  its response, and reconnects to another worker.
- At the deadline, whatever still runs is cut off. A later call can only move the deadline earlier.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from typing import Final

from runtime.gateway.edge.accepted import Accepted
from runtime.gateway.edge.listener import Listener

_POLL_S: Final = 0.02
"""How often a stopping server checks whether its connections and requests have ended."""


class Server:
    """Runs a worker's listeners, which accept connections from the moment this object is created
    until :meth:`leave` is called. The first of the ``listeners`` is the one for clients."""

    def __init__(self, listeners: Sequence[Listener]) -> None:
        self._listeners = listeners
        self._leaving = asyncio.Event()
        self._idle_until = self._until = math.inf
        for listener in listeners:
            listener.start()

    def drain(self, drained: Callable[[], None]) -> None:
        """End each client's connection after the work that it has begun, and then call ``drained``.
        New connections are still served, but not waited for."""
        listener = self._listeners[0]

        def poll(connections: set[Accepted]) -> None:
            busy = {each for each in connections & listener.connections if not each.idle}
            if busy:
                asyncio.get_running_loop().call_later(_POLL_S, poll, busy)
            else:
                drained()

        for connection in list(listener.connections):
            connection.leave()
        poll(listener.connections)

    def leave(self, drain_s: float, idle_s: float) -> None:
        """Stop in three steps: accept nothing more from now on, close idle connections after
        ``idle_s``, and close all after ``drain_s``."""
        now = asyncio.get_running_loop().time()
        self._idle_until = min(self._idle_until, now + idle_s)
        self._until = min(self._until, now + drain_s)
        self._leaving.set()
        for listener in self._listeners:
            listener.leave()

    def redirect(self) -> None:
        """Close the long-lived connections (WebSockets), so that their clients reconnect, and a
        load balancer can send them to another node."""
        for listener in self._listeners:
            for connection in list(listener.connections):
                connection.redirect()

    async def stopped(self) -> None:
        """Wait until :meth:`leave` has been called, and all connections and requests have ended.
        Whatever remains at the deadline is aborted."""
        await self._leaving.wait()
        clock = asyncio.get_running_loop().time
        while any(listener.busy for listener in self._listeners) and clock() < self._until:
            if clock() >= self._idle_until:
                for listener in self._listeners:
                    listener.close_idle()
            await asyncio.sleep(_POLL_S)
        for listener in self._listeners:
            listener.abort()
