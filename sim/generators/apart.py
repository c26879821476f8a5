"""Scenarios with long one-way partitions: one node can only send, or only receive.

Peers that still receive its heartbeats must not wait for it as a coordinator. Their databases
must be created, woken and hibernated as usual.
"""

from __future__ import annotations

from random import Random
from typing import Final

from protocol import limits
from sim.scenario.scenario import Fault, Machines, Scenario, Traffic

SECOND: Final = limits.SECOND
FORMED: Final = 6 * SECOND
"""The time at which the first client begins, by which the nodes have found each other."""
LASTS: Final = 75 * SECOND


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/apart/{seed}")
    count = rng.choice((3, 4, 5))
    names = tuple(f"n{i}" for i in range(1, count + 1))
    # Prefer the first node as the victim, because it usually coordinates.
    order = names if rng.random() < 0.6 else rng.sample(names, count)
    victim, *others = order
    side = (victim,)
    if rng.random() < 0.5:
        # Put one peer on the victim's side. It still reaches the victim, but must not wait for it
        # as a coordinator.
        side = (victim, others[0])
    first = rng.choice((("partition", "out"), ("partition", "in"), ("partition", "both")))
    second = rng.choice((("partition", "out"), ("partition", "in"), ("hold", "out")))
    faults = (
        Fault(*first, 12 * SECOND, node=victim, side=side, lasts=24 * SECOND),
        Fault(*second, 44 * SECOND, node=victim, side=side, lasts=24 * SECOND),
    )
    return Scenario(
        title=f"generated from seed {seed}: {' and '.join(side)} cut off from "
        f"{count - len(side)} others",
        seed=seed,
        lasts=LASTS,
        machines=Machines(
            names=names,
            count=count,
            replication_factor=rng.choice((1, 3)),
            health_interval=SECOND,
            hibernation_timeout=2 * SECOND,
            stop_timeout=SECOND,
        ),
        workload=tuple(
            Traffic(
                f"shop/d{number}",
                FORMED + number * 5 * SECOND,
                node,
                LASTS,
                rng.choice((5, 8)) * SECOND,
                writes=0.5,
            )
            for number, node in enumerate((*others, *others))
        ),
        faults=faults,
    )
