"""Cluster scenarios whose final reads come from only one node, or from none.

A member that was left behind must recover without a client (P33). If clients queried every node,
their wakes would hide a failure to do so.
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from sim.generators import cluster
from sim.scenario.scenario import NOBODY, Scenario

SEED_OFFSET: Final = 1_000_000
"""This offset is added to the seed, so that these scenarios differ from those of ``cluster``."""


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/healing/{seed}")
    base = cluster.scenario(seed + SEED_OFFSET)
    final_clients = (NOBODY,) if rng.random() < 0.4 else (rng.choice(base.machines.names),)
    return evolve(
        base,
        title=f"{base.title}; {final_clients[0]} queries at the end",
        final_clients=final_clients,
    )
