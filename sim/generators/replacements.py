"""Scenarios in which machines are silent for longer than the others wait for them.

They are scenarios of the family *cluster* on more nodes than a database has members. A member that
does not come back in time is replaced (R44), whatever else happens: its successor may die, the
machine may return at any moment of the change, and a second member may fall silent meanwhile.
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from protocol import limits
from sim.generators import cluster
from sim.scenario.scenario import Fault, Scenario

OTHERS: Final = 2_000_000
"""Added to the seed, so that a search of both families plays no scenario twice."""
REPLICAS: Final = 3


def scenario(seed: int) -> Scenario:
    """A scenario of the family *cluster*, in which nobody waits long for a silent machine."""
    rng = Random(f"torpor/replacements/{seed}")
    base = cluster.scenario(seed + OTHERS, rng.choice((4, 5, 5, 7)))
    machines = evolve(
        base.machines,
        replication_factor=REPLICAS,
        health_interval=rng.choice((500, 1000, 3000)) * limits.MILLISECOND,
        replace_after=rng.choice((2, 5, 12)) * limits.SECOND,
    )
    return evolve(
        base,
        title=f"{base.title}; silent machines are replaced",
        machines=machines,
        faults=tuple(
            _long_outage(rng, fault)
            for fault in cluster.spare_a_majority(list(base.faults), REPLICAS)
        ),
    )


def _long_outage(rng: Random, fault: Fault) -> Fault:
    """Some machines stay away for long, or for ever."""
    if fault.verb == "crash" and fault.node != "all" and rng.random() < 0.6:
        return evolve(fault, back=rng.choice((6, 15, 30)) * limits.SECOND)
    return fault
