"""What a replica and its writer need to know about the other members of their database.

Only the gateway can reach other nodes, so it provides the answers, in
:class:`runtime.gateway.routing.divergence.DivergenceCheck`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol

from protocol.workers import Hop
from runtime.calls import Call
from runtime.channel.frames import Gate


class Peers(Protocol):
    """The other members of this worker's databases. In each method, ``gate`` names the database."""

    def report(self, gate: Gate, because: str) -> None:
        """Have the node repair the local replica."""
        ...

    def positions(
        self, gate: Gate, hops: tuple[Hop, ...], of: Call, writer: int
    ) -> AsyncIterator[tuple[int, int]]:
        """Yield the position of each other member that responds in time."""
        ...

    async def others(self, gate: Gate, deadline: float) -> tuple[Hop, ...]:
        """Return the gateways of the other live members."""
        ...

    async def others_take_writes(self, gate: Gate, deadline: float) -> bool:
        """Return whether healthy members take the writes while this node is short of disk space."""
        ...
