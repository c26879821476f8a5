"""A cluster that is founded with the records of a lost cluster."""

from __future__ import annotations

from attrs import evolve

from protocol.limits import SECOND
from protocol.reconfigure import successor
from protocol.state.founding import Founding
from protocol.wire.records import Generation, LogEnd, Origin, Position
from tests.protocol.setups import asleep, record
from tests.protocol.several import Several


def restored(founder: str = "p1", replicas: int = 3, *, evicted: bool = True) -> Several:
    """Three nodes, whose one database has no members yet."""
    old = evolve(record(asleep()), token_generation=4)
    origin = Origin(old.incarnation, Position(1, 7))
    generation = Generation(2, origin, 9, LogEnd(1, 0, 9), evicted)
    founding = Founding((successor.unplaced(old, generation, founder, replicas),))
    world = Several(3, replicas, up=())
    world.now, world.founder = 100 * SECOND, founder  # A later time gives the new stores other ids.
    world.machines[founder].rows = {row.key: row.value for row in founding.writes()}
    for peer in world.machines:
        world.boot(peer)
    world.run(3 * SECOND)
    return world
