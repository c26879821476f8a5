"""Caches which gateways serve each database, so that most calls need no request to the node."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cachetools import FIFOCache

from protocol.workers import Hop

ROUTE_S: Final = 5.0
"""How long a route from the node is cached."""
ROUTES: Final = 10_000
"""The maximum number of databases whose routes are cached."""


class Routes:
    """A cache of each database's *route*: the gateways that serve it, as the node has reported
    them. ``clock`` returns monotonic seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._known = FIFOCache[tuple[str, str], tuple[float, tuple[Hop, ...]]](ROUTES)

    def learn(self, app: str, name: str, hops: tuple[Hop, ...]) -> None:
        """Remember a route that the node has reported."""
        self._known[app, name] = (self._clock() + ROUTE_S, hops)

    def get(self, app: str, name: str) -> tuple[Hop, ...]:
        """Return the database's gateways, the best first. The result is empty if no route is
        cached, or if it has expired."""
        until, hops = self._known.get((app, name), (0.0, ()))
        return hops if self._clock() < until else ()

    def was_routed(self, app: str, name: str) -> bool:
        """Return whether the cache has an entry for the database, even one that has expired."""
        return (app, name) in self._known

    def clear(self) -> None:
        self._known.clear()

    def drop(self, app: str, name: str) -> None:
        """Forget a route that was wrong or has failed."""
        self._known.pop((app, name), None)
