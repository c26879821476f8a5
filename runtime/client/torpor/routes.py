"""Learns which of a client's gateways serves each database, so that statements are not forwarded.

A response names the node that has sent it, and the node that leads the database. It names them by
their ids, and never by an address. So the client can only choose among the addresses that its user
has given, and sends its key nowhere else. A route is a hint, because any gateway serves any
database.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final

NODE: Final = b"x-torpor-node"
LEADER: Final = b"x-torpor-leader"
RECHECK_S: Final = 30.0
"""While the client does not know which address belongs to a database's leader, it tries each
gateway with one statement per this many seconds, to learn whether that gateway is the leader's
node."""
DATABASES: Final = 10_000
"""The leaders of at most this many databases are remembered."""

type Name = tuple[str | None, str]
"""A database's application, and its name."""


class Routes:
    """Remembers which node leads each database, and which node is behind each gateway address.
    Threads and tasks share this object without a lock, so each update is a single operation."""

    def __init__(self) -> None:
        self._leaders: dict[Name, bytes] = {}
        self._nodes: dict[str, bytes] = {}
        self._tried: dict[str, float] = {}
        """The time at which each gateway has last responded or failed."""

    def best(self, database: Name, peers: Sequence[str], now: float, *, search: bool) -> str | None:
        """Return the first of ``peers`` whose node is known to lead the database. If the leader is
        known but its address is not, and ``search`` is true, return one that was not tried recently
        and so may be the leader's. Otherwise return None."""
        leader = self._leaders.get(database)
        if leader is None:
            return None
        for peer in peers:
            if self._nodes.get(peer) == leader:
                return peer
        for peer in peers:
            if search and now - self._tried.get(peer, -math.inf) > RECHECK_S:
                return peer
        return None

    def responded(
        self, database: Name, peer: str, headers: Mapping[bytes, bytes], now: float
    ) -> None:
        """Record from a response's headers which node ``peer`` is, and which node leads the
        database. Error responses lack these headers."""
        self._tried[peer] = now
        if node := headers.get(NODE):
            self._nodes[peer] = node
        if leader := headers.get(LEADER):
            if len(self._leaders) >= DATABASES and database not in self._leaders:
                self._leaders.clear()  # Learning a route again costs one forwarded statement.
            self._leaders[database] = leader

    def failed(self, peer: str, now: float) -> None:
        """Forget which node is behind a gateway that has failed. :meth:`best` then does not return
        it for :data:`RECHECK_S`, unless a response names its node again."""
        self._tried[peer] = now
        self._nodes.pop(peer, None)
