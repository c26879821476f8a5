"""Notes when a member whose data directory was rolled back helps to elect a leader that lacks
committed rows (P71).

The database's writes then diverge into two sequences, so its reads are no longer checked. No
protocol can prevent that while every *witness*, a node that could detect the rollback, is absent
(``specs/design/failures.md``). Scenarios in which a witness can be reached expect that
:data:`FORKED` never happens. The bucket as a witness is not modelled.
"""

from __future__ import annotations

from typing import Final

from sim.checks.client_history import History
from sim.world.world import World

FORKED: Final = "its new leader lacks committed rows"


def watch(world: World) -> None:
    """Install a callback that stops the checking of a database's reads once it has elected a leader
    that lacks committed rows."""

    def on_fork(_incarnation: str, internal: str) -> None:
        world.note("", internal, FORKED)
        for client in world.clients.values():
            if client.internal == internal and isinstance(client.history, History):
                client.history.fork()

    world.groups.on_fork = on_fork
