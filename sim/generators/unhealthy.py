"""Cluster scenarios with nodes that are up but cannot host replicas (P78), with disks that are
slow or hang (P82), and with machines that come back at other addresses (P79). Each may hit one
node, most or all, once or again and again.
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from protocol.limits import MILLISECOND, SECOND
from sim.generators import cluster
from sim.scenario.scenario import ALL, Fault, Scenario

SEED_OFFSET: Final = 7_000_000
"""This offset is added to the seed, so that these scenarios differ from those of ``cluster``."""
CONDITIONS: Final = (
    ("remove", "binary"),
    ("fill", "reserve"),
    ("remove", "binary"),
    ("fill", "reserve"),
    ("hang", "disk"),
    ("slow", "disk"),
    ("readdress", "machine"),
    ("readdress", "port"),
    ("firewall", "both"),
    ("firewall", "in"),
    ("firewall", "out"),
)


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/unhealthy/{seed}")
    base = cluster.scenario(seed + SEED_OFFSET, rng.choice((3, 4, 5, 5, 7)))
    machines = evolve(
        base.machines,
        health_interval=rng.choice((500, 1000, 3000)) * MILLISECOND,
        replace_after=rng.choice((0, 2, 5, 12)) * SECOND,
    )
    faults: list[Fault] = []
    for _ in range(rng.choice((1, 2, 4))):
        faults += _episode(rng, machines.names)
    # Leave out disk hangs that would last beyond the scenario's end. All other faults are healed
    # then, but a flush that has begun cannot be shortened.
    faults = [fault for fault in faults if not _hangs_beyond(fault, base.lasts)]
    kept_share = rng.choice((0.0, 0.3, 1.0))
    faults += [fault for fault in base.faults if fault.verb == "start" or rng.random() < kept_share]
    return evolve(base, title=f"{base.title}; unhealthy", machines=machines, faults=tuple(faults))


def _hangs_beyond(fault: Fault, end: int) -> bool:
    return fault.verb == "hang" and isinstance(fault.at, int) and fault.at + fault.lasts > end


def _episode(rng: Random, names: tuple[str, ...]) -> list[Fault]:
    """Draw one of the ``CONDITIONS``, and return the faults that cause it once or repeatedly on one
    node, two nodes or all."""
    verb, target = rng.choice(CONDITIONS)
    two_nodes = rng.sample(names, 2)
    one_node = [rng.choice(names)]
    nodes = rng.choice(([ALL], two_nodes, one_node, one_node, one_node))
    at = cluster.FORMED + rng.randrange(-5_000, 35_000) * MILLISECOND
    lasts, times = rng.choice(((1, 5), (3, 3), (10, 1), (25, 1), (60, 1)))
    back = rng.choice((0, 500, 5000)) * MILLISECOND
    fault = Fault(verb, target, at, lasts=lasts * SECOND, back=back)
    if verb == "slow":
        fault = evolve(fault, factor=300)
    return [
        evolve(fault, at=at + 2 * turn * lasts * SECOND, node=node)
        for node in nodes
        for turn in range(times)
    ]
