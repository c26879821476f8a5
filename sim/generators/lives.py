"""Soak scenarios: one kind of fault recurs for up to a quarter of an hour.

A one-minute run never reaches the limits of counters, backoffs and bounded histories. As long as
faults are rare, the last one must delay a client no more than the first did.
"""

from __future__ import annotations

from random import Random
from typing import Final

from protocol import limits
from sim.scenario.scenario import Expect, Fault, Machines, Scenario, Traffic

SECOND: Final = limits.SECOND
FORMED: Final = 8 * SECOND
FAULTS: Final = (
    ("kill", "rqlited"),
    ("kill", "rqlited"),
    ("kill", "node"),
    ("crash", "machine"),
    ("stop", "node"),
)
TIMES: Final = 24
"""How often the fault occurs in a scenario. This exceeds the number of earlier node processes that
a store remembers (``limits.TRAIL``), so that this limit is reached."""
MAX_WAIT: Final = 4 * SECOND
"""The longest time that an answer may take if the fault kills a database's only rqlited. It is
enough for a start, an election and a replay of the log."""


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/lives/{seed}")
    count = rng.choice((1, 3, 3))
    names = tuple(f"n{i}" for i in range(1, count + 1))
    verb, target = rng.choice(FAULTS)
    interval = rng.choice((12, 25, 40)) * SECOND
    lasts = FORMED + (TIMES + 1) * interval
    victim = rng.choice(names)
    client = rng.choice(names)
    hibernation_timeout = rng.choice((0, 0, 2, 5)) * SECOND
    replicas = rng.choice((1, count))
    faults = [
        Fault(
            verb,
            target,
            FORMED + n * interval + rng.randrange(0, 3_000_000),
            node=victim,
            back=500 * limits.MILLISECOND,
        )
        for n in range(1, TIMES + 1)
    ]
    must_answer_soon = target == "rqlited" and replicas == 1
    return Scenario(
        title=f"generated from seed {seed}: {verb} {target} {TIMES} times",
        seed=seed,
        lasts=lasts,
        machines=Machines(
            names=names,
            count=count,
            replication_factor=replicas,
            health_interval=3 * SECOND,
            hibernation_timeout=hibernation_timeout,
            stop_timeout=SECOND,
        ),
        workload=(
            Traffic(
                "shop/orders", FORMED, client, lasts, rng.choice((1, 3, 9)) * SECOND, writes=0.5
            ),
        ),
        faults=tuple(faults),
        expect=(Expect("slowest", within=MAX_WAIT),) if must_answer_soon else (),
    )
