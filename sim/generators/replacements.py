"""Cluster scenarios in which machines stay down for longer than ``replace_after``.

The member must be replaced (R44) even if its successor dies, if the member itself returns during
the replacement, or if a second member goes down.
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from protocol import limits
from sim.generators import cluster
from sim.scenario.scenario import Fault, Scenario

SEED_OFFSET: Final = 2_000_000
"""This offset is added to the seed, so that these scenarios differ from those of ``cluster``."""
REPLICAS: Final = 3


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/replacements/{seed}")
    base = cluster.scenario(seed + SEED_OFFSET, rng.choice((4, 5, 5, 7)))
    machines = evolve(
        base.machines,
        replication_factor=REPLICAS,
        health_interval=rng.choice((500, 1000, 3000)) * limits.MILLISECOND,
        replace_after=rng.choice((2, 5, 12)) * limits.SECOND,
    )
    faults = cluster.spare_a_majority(list(base.faults), REPLICAS)
    return evolve(
        base,
        title=f"{base.title}; dead machines are replaced",
        machines=machines,
        faults=tuple(_long_outage(rng, fault) for fault in faults),
    )


def _long_outage(rng: Random, fault: Fault) -> Fault:
    if fault.verb == "crash" and fault.node != "all" and rng.random() < 0.6:
        return evolve(fault, back=rng.choice((6, 15, 30)) * limits.SECOND)
    return fault
