"""Scenarios after which the clients of only one node ask, or no clients at all.

A member that was left behind must be helped by its own node and the others, not by the next client
(P33). When clients ask on every node, one wake repairs what another node does not.
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from sim.generators import cluster
from sim.scenario.scenario import NOBODY, Scenario

OTHERS: Final = 1_000_000
"""Added to the seed, so that a search of both families plays no scenario twice."""


def scenario(seed: int) -> Scenario:
    """A scenario of the family *cluster*, with another end."""
    rng = Random(f"torpor/healing/{seed}")
    base = cluster.scenario(seed + OTHERS)
    last = (NOBODY,) if rng.random() < 0.4 else (rng.choice(base.machines.names),)
    return evolve(base, title=f"{base.title}; {last[0]} asks in the end", final_clients=last)
