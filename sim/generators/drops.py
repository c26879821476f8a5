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

DROP_AT: Final = 10 * SECOND
"""The time at which the operator drops the database."""
ENDS: Final = 60 * SECOND


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/drops/{seed}")
    replicas = rng.choice((3, 3, 3, 5))
    count = replicas + rng.choice((0, 0, 1))
    names = tuple(f"n{i}" for i in range(1, count + 1))
    machines = Machines(
        names=names,
        count=len(names),
        replication_factor=replicas,
        health_interval=2 * SECOND,
        hibernation_timeout=rng.choice((3, 20)) * SECOND,
        stop_timeout=SECOND,
    )
    faults = [Fault("drop", "database", DROP_AT, rng.choice(names), DATABASE)]
    if rng.random() < 0.4:
        faults += _without_room(rng, rng.choice(names))
    faults += [_isolation(rng, names) for _ in range(rng.choice((1, 2, 3)))]
    faults += [
        evolve(creations.fault(rng, names), at=rng.randrange(DROP_AT // MS, ENDS // MS) * MS)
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
    """Draw faults that kill one node's rqlited just before the drop, and make its restarts fail for
    lack of disk space. A full disk is a common reason to drop a database."""
    return [
        Fault("fail", "start", DROP_AT - 3 * SECOND, node, times=3, cause="disk"),
        Fault("kill", "rqlited", DROP_AT - rng.choice((1, 2)) * SECOND, node, DATABASE),
    ]


def _isolation(rng: Random, names: tuple[str, ...]) -> Fault:
    """Draw a fault that pauses one node, or cuts it off from all peers or from one. It begins just
    before the drop, or when the node first terminates an rqlited."""
    node, other = rng.sample(names, 2)
    # Prefer the first node, because it usually coordinates the drop.
    node = rng.choice((node, names[0]))
    before_drop = DROP_AT - 100 * MS
    at_terminate = Moment("Terminate")
    after_terminate = Moment("Terminate", after=2 * MS)
    at = rng.choice((before_drop, at_terminate, at_terminate, after_terminate))
    lasts = rng.choice((8, 30, 35, 40)) * SECOND
    verb = rng.choice(("hold", "partition"))
    direction = rng.choice(("both", "both", "out", "in"))
    kinds = [
        Fault("pause", "node", at, node, lasts=lasts),
        Fault(verb, direction, at, node, lasts=lasts, side=(node,)),
    ]
    if node != other:
        kinds.append(Fault(verb, direction, at, node, lasts=lasts, source=other))
    return rng.choice(kinds)
