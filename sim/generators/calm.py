"""Scenarios without faults, in which no retry, restart or long wait is allowed.

An unused database must hibernate soon, and only a client may abort a sleep (``sim.checks.quiet``).
Every query must succeed, even one that races with the commit of a sleep.
"""

from __future__ import annotations

from random import Random
from typing import Final

from protocol import limits
from sim.checks.quiet import NEEDLESS, ONCE
from sim.scenario.scenario import Expect, Machines, Scenario, Traffic

SECOND: Final = limits.SECOND
FORMED: Final = 8 * SECOND
ENDS: Final = 60 * SECOND
"""The time after which no client sends a query."""
MAX_WAIT: Final = 2 * SECOND
"""The longest time that any query may take, even if it creates or wakes its database. This is
shorter than every retry timeout, so an operation that needed a retry fails the scenario."""


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/calm/{seed}")
    count = rng.choice((1, 2, 3, 4, 5, 5, 7))
    names = tuple(f"n{i}" for i in range(1, count + 1))
    timeout = rng.choice((1, 2, 4)) * SECOND
    return Scenario(
        title=f"generated from seed {seed}: {count} nodes, and nothing goes wrong",
        seed=seed,
        lasts=ENDS + 4 * timeout + 2 * SECOND,
        machines=Machines(
            names=names,
            count=count,
            replication_factor=min(count, rng.choice((1, 2, 3, 3, 5))),
            health_interval=rng.choice((1, 3)) * SECOND,
            hibernation_timeout=timeout,
            workers=rng.choice((1, 2)),
        ),
        workload=tuple(_client(rng, names) for _ in range(rng.choice((1, 2, 4, 6)))),
        expect=(
            Expect("slowest", within=MAX_WAIT),
            Expect("answered", times=-1),
            Expect("processes", times=0, at=ENDS + 4 * timeout + SECOND),
            *(Expect("never", text=event, after=FORMED) for event in sorted(NEEDLESS | ONCE)),
        ),
    )


def _client(rng: Random, names: tuple[str, ...]) -> Traffic:
    """Draw a client that queries at a random fixed interval, so that some of its queries arrive
    while the database is going to sleep, and others after that."""
    at = FORMED + rng.randrange(0, 9_000) * limits.MILLISECOND
    every = rng.randrange(300, 9_000) * limits.MILLISECOND
    return Traffic(
        f"shop/d{rng.randrange(3)}",
        at,
        rng.choice(names),
        ENDS,
        every,
        rng.choice((1, 1, 5)),
        writes=0.5,
    )
