"""Scenarios in which delayed messages arrive during a later operation on the same database.

Between short sleeps, one member's messages are held for seconds while Raft continues. A message of
an earlier epoch must not count in a later one, and other generators rarely test that.
"""

from __future__ import annotations

from random import Random
from typing import Final

from protocol import limits
from sim.scenario.scenario import Fault, Machines, Moment, Scenario, Traffic

MS: Final = limits.MILLISECOND
MOMENTS: Final = (
    "database idle",
    "sleep committed",
    "hibernated",
    "woken",
    "Snapshot",
    "wakeup request received",
    "Terminate",
    "new database serves",
    "sleep vetoed",
    "epoch lost",
    "Start",
)
LASTS: Final = 90 * limits.SECOND


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/late/{seed}")
    count = rng.choice((3, 3, 5))
    names = tuple(f"n{i}" for i in range(1, count + 1))
    return Scenario(
        title=f"generated from seed {seed}: late messages among {count} nodes",
        seed=seed,
        lasts=LASTS,
        machines=Machines(
            names=names,
            count=count,
            replication_factor=count,
            health_interval=rng.choice((1, 3)) * limits.SECOND,
            hibernation_timeout=rng.choice((1, 2)) * limits.SECOND,
            stop_timeout=1 * limits.SECOND,
        ),
        workload=tuple(_client(rng, name) for name in rng.sample(names, 2)),
        faults=tuple(_delay(rng, names) for _ in range(16)),
    )


def _client(rng: Random, node: str) -> Traffic:
    """Draw a client that queries from time to time, so that the database sleeps in between."""
    at = 4 * limits.SECOND + rng.randrange(0, 4000) * MS
    every = rng.choice((5, 9, 14, 20)) * limits.SECOND
    return Traffic("shop/orders", at, node, until=LASTS, every=every, writes=0.5)


def _delay(rng: Random, names: tuple[str, ...]) -> Fault:
    """Draw a fault that holds back the messages to or from one node for seconds. It begins at one
    of that node's decisions or effects."""
    node = rng.choice(names)
    at = Moment(rng.choice(MOMENTS), rng.randrange(1, 12), rng.choice((0, 1, 2, 5, 50)) * MS)
    direction = rng.choice(("out", "out", "in", "both"))
    return Fault(
        "hold",
        direction,
        at,
        node=node,
        side=(node,),
        lasts=rng.choice((2500, 4000, 8000, 13_000)) * MS,
    )
