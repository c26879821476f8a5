"""Checks that after a data directory was rolled back, each acknowledged write is in all replicas,
or is kept aside and reported (P71).

If the rolled-back member helps to elect a leader that lacks committed rows, the database has two
pasts, and its reads are not linearizable. From then on this check replaces
:mod:`sim.checks.client_history`. A rollback that no peer can notice is the known gap of P62.
"""

from __future__ import annotations

from sim.checks.client_history import History
from sim.checks.quorums import Quorums
from sim.violation import Violation
from sim.world.world import World


def watch(world: World) -> None:
    """Notify the client history of each database that gets a second past."""

    def on_fork(incarnation: str, internal: str) -> None:
        world.note("", internal, "its new leader lacks committed rows")
        for client in world.clients.values():
            if client.internal == internal and isinstance(client.history, History):
                client.history.fork(incarnation)

    world.groups.on_fork = on_fork


def check(world: World, quorums: Quorums) -> None:
    """Raise Violation for an acknowledged write that a replica lacks and that no node has kept
    aside (P71). Call this when the world is quiescent."""
    if not quorums.rollback_witnessed():
        return
    machines = world.machines.values()
    for history in world.histories.values():
        if not isinstance(history, History) or not history.forked:
            continue
        incarnation = history.forked
        kept = {row for other in machines for row in other.disk.kept_aside.get(incarnation, ())}
        for machine in machines:
            if (directory := machine.disk.directory(incarnation)) is not None:
                if lost := {*history.acknowledged_values} - kept - {*directory.values}:
                    what = f"{len(lost)} acknowledged writes, such as {min(lost)}"
                    where = f"are neither on {machine.name} nor kept aside"
                    raise Violation("P71", f"{history.database}: {what}, {where}")
