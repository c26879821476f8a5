"""Scenarios in which a drop is interrupted, and clients keep writing long after it has failed.

Faults hit the few milliseconds of the drop and outlast the operator's timeout, so delayed messages
arrive after new writes. In other generators faults end too soon for that.
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from protocol.limits import SECOND
from sim.generators import creations
from sim.generators.basic import MS
from sim.generators.durability import DATABASE
from sim.scenario.scenario import Fault, Machines, Moment, Scenario, Traffic

ORDERED: Final = 10 * SECOND
ENDS: Final = 60 * SECOND


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/drops/{seed}")
    replicas = rng.choice((3, 3, 3, 5))
    names = tuple(f"n{i}" for i in range(1, replicas + rng.choice((1, 1, 2))))
    machines = Machines(
        names=names,
        count=len(names),
        replication_factor=replicas,
        health_interval=2 * SECOND,
        hibernation_timeout=rng.choice((3, 20)) * SECOND,
        stop_timeout=SECOND,
    )
    faults = [Fault("drop", "database", ORDERED, rng.choice(names), DATABASE)]
    faults += _without_room(rng, rng.choice(names)) if rng.random() < 0.4 else []
    faults += [_isolation(rng, names) for _ in range(rng.choice((1, 2, 3)))]
    faults += [
        evolve(creations.fault(rng, names), at=rng.randrange(ORDERED // MS, ENDS // MS) * MS)
        for _ in range(rng.choice((0, 0, 3)))
    ]
    writers = [
        Traffic(DATABASE, 4 * SECOND, node, ENDS, rng.choice((1500, 7000)) * MS, writes=1.0)
        for node in rng.sample(names, 2)
    ]
    return Scenario(
        "a drop is interrupted",
        seed=seed,
        lasts=ENDS,
        machines=machines,
        workload=tuple(writers),
        faults=tuple(faults),
    )


def _without_room(rng: Random, node: str) -> list[Fault]:
    """Make rqlited fail on one node for lack of disk space, just before the drop. A full disk is a
    common reason to drop a database."""
    return [
        Fault("fail", "start", ORDERED - 3 * SECOND, node, times=3, cause="disk"),
        Fault("kill", "rqlited", ORDERED - rng.choice((1, 2)) * SECOND, node, DATABASE),
    ]


def _isolation(rng: Random, names: tuple[str, ...]) -> Fault:
    """Isolate one node, from all peers or from one, around the time the drop is first prepared."""
    node, other = rng.sample(names, 2)
    # Prefer the first node, because it usually coordinates the drop.
    node = rng.choice((node, names[0]))
    at = rng.choice((ORDERED - 100 * MS, *(Moment("Terminate", 1, n * MS) for n in (0, 0, 2))))
    lasts = rng.choice((8, 30, 35, 40)) * SECOND
    verb = rng.choice(("hold", "partition"))
    way = rng.choice(("both", "both", "out", "in"))
    kinds = [
        Fault("pause", "node", at, node, lasts=lasts),
        Fault(verb, way, at, node, lasts=lasts, side=(node,)),
    ]
    if node != other:
        kinds.append(Fault(verb, way, at, node, lasts=lasts, source=other))
    return rng.choice(kinds)
