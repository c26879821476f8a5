"""Finds what is left of databases that an operator has dropped.

The operator was told that such a database is gone. So no node may know it, no process may run on
it, and its data is in the trash of its nodes. None of it comes back, whatever fails (R8).
"""

from __future__ import annotations

from sim.checks import rest
from sim.violation import Violation
from sim.world.machine import Machine
from sim.world.world import World


def gone(world: World, cluster: list[Machine]) -> None:
    """Raise Violation when a node still has something of a dropped database."""
    name = cluster[0].settings.config.cluster
    dropped = {
        incarnation
        for (whose, _database), history in world.histories.items()
        if whose == name
        for incarnation in history.gone
    }
    for machine in rest.present(cluster) if dropped else ():
        state = machine.node.engine.state if machine.node is not None else None
        known = (
            dropped & (state.records.keys() | state.replicas.keys()) if state is not None else ()
        )
        running = {one.start.incarnation for one in machine.processes.values()}
        left = dropped & machine.disk.directories.keys()
        if state is not None:
            left -= state.leftovers.keys()  # they go to the trash later (F80)
        for what, those in (("knows", known), ("runs", dropped & running), ("has data of", left)):
            if those:
                raise Violation("R8", f"{machine.name} still {what} {sorted(those)}, dropped")
