"""Notes when a member whose data directory was rolled back helps to elect a leader that lacks
committed rows (P71).

The database then has two pasts, so its reads are no longer checked. No protocol can prevent that
while every witness is absent (``specs/design/failures.md``). Scenarios in which a witness can be
reached expect that :data:`FORKED` never happens. The bucket as a witness is not modelled.
"""

from __future__ import annotations

from typing import Final

from sim.checks.client_history import History
from sim.world.world import World

FORKED: Final = "its new leader lacks committed rows"


def watch(world: World) -> None:
    """Notify the client history of each database that gets a second past."""

    def on_fork(_incarnation: str, internal: str) -> None:
        world.note("", internal, FORKED)
        for client in world.clients.values():
            if client.internal == internal and isinstance(client.history, History):
                client.history.fork()

    world.groups.on_fork = on_fork
