"""Makes the databases of some generated scenarios share Raft ports (F360)."""

from __future__ import annotations

from math import ceil
from random import Random
from typing import Final

from attrs import evolve

from protocol.limits import SECOND
from sim.scenario.scenario import NARROW, Scenario, Traffic

SHARE: Final = 0.2
"""The share of the seeds that are changed."""
CREATED_AT: Final = 2 * SECOND
"""Before the scenario's own clients and faults."""


def sometimes(scenario: Scenario) -> Scenario:
    """For some seeds, give most nodes only ``NARROW`` Raft ports, and create enough other databases
    to use them up. For all other seeds, return ``scenario`` unchanged."""
    rng, machines = Random(f"torpor/shared-ports/{scenario.seed}"), scenario.machines
    if rng.random() >= SHARE:
        return scenario
    narrow = tuple(name for name in machines.names if rng.random() < 0.8)
    count = ceil(NARROW * machines.count / machines.replication_factor)
    others = [Traffic(f"other/d{n}", CREATED_AT, machines.names[0]) for n in range(count)]
    return evolve(
        scenario, machines=evolve(machines, narrow=narrow), workload=(*scenario.workload, *others)
    )
