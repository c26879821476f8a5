"""The values and events that several rule tests of a replica have in common."""

from __future__ import annotations

from typing import Any

from protocol import inputs as ip
from protocol import limits
from protocol.local import overload
from protocol.wire import rows
from protocol.wire.records import Generation, Origin, Position, Record, Stamp, Version
from tests.protocol.driver import ScriptedNode
from tests.protocol.samples import DATABASE, EPOCH, member_rows, record

BUCKET = "backup"
ORIGIN = Origin(DATABASE, Position(1, 20))
START = Position(2, 21)
"""The first position of the second generation."""


def new_generation(*, origin: Origin = ORIGIN, evicted: bool = False) -> Record:
    """Return the first record of the database's second generation, which hibernates."""
    generation = Generation(START.generation, origin, START.index, evicted=evicted)
    return record(generation=generation, version=Version(2, EPOCH, 0, "s3"), stamp=Stamp(2, 0, 0))


def unstarted_rows(stored: Record) -> tuple[Any, ...]:
    """Return the rows of a member that has not bootstrapped the generation of this record."""
    permission = rows.Unstarted(stored.incarnation, stored.generation.number, stored.members)
    return (*member_rows(stored), permission)


def node_begins_to_lag(node: ScriptedNode, incarnation: str = DATABASE) -> None:
    """Let queries of this database take so much CPU time that the node's timers expire late."""
    for _ in range(limits.LAG_OF):
        node.worker_reports_queries(incarnation)
        node.now += limits.LAG_INTERVAL + limits.LAG_COUNTED
        node.step(ip.Tick)
        if overload.lags(node.state):
            return
    raise AssertionError("the node does not lag")
