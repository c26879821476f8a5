"""Scenarios in which one member's whole data directory is rolled back while a second is away.

The third member has writes that the other two lack. It stays up, or is down or cut off for a while.
The restored node has to stop, and no write may be lost if that witness is back in time (P71).
"""

from __future__ import annotations

from random import Random
from typing import Final

from protocol.limits import SECOND
from sim.checks.rollbacks import FORKED
from sim.generators.basic import MS
from sim.scenario.scenario import Expect, Fault, Machines, Scenario, Traffic

DATABASES: Final = ("shop/orders", "shop/users")
NAMES: Final = ("n1", "n2", "n3")
ROLLBACK_AT: Final = 30 * SECOND
"""The time at which the node's disk is rolled back."""
SHORT_ABSENCE: Final = 6 * SECOND
"""If the third member is away for at most this long, it returns while the rolled-back node is still
waiting for it, so no write may be lost."""


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/rollbacks/{seed}")
    restored, away, third = rng.sample(NAMES, 3)

    def between(first: int, last: int) -> int:
        """Draw a time from ``first`` up to ``last`` seconds, and return it in µs."""
        return rng.randrange(first * 1000, last * 1000) * MS

    leaves = between(6, 16)
    lasts = between(1, 20)
    faults = [
        Fault("backup", "disk", between(6, 18), restored),
        Fault("crash", "machine", leaves, away, back=between(28, 38) - leaves),
        Fault("rollback", "disk", ROLLBACK_AT, restored, back=between(3, 6)),
    ]
    fate = rng.choice(("stays", "down", "cut off"))
    if fate == "down":
        faults.append(Fault("crash", "machine", between(27, 30), third, back=lasts))
    elif fate == "cut off":
        faults.append(Fault("partition", "both", between(27, 30), third, lasts=lasts))
    expect = [Expect("seen", "store rolled back", node=restored)]
    if fate == "stays" or lasts <= SHORT_ABSENCE:
        expect.append(Expect("never", FORKED))
    visits = [(4 * SECOND, third), (between(19, 22), third), (between(19, 22), restored)]
    visits += [(between(31, 55), rng.choice(NAMES)) for _ in range(4)]
    return Scenario(
        title=f"generated from seed {seed}: {restored} is rolled back, {third} {fate}",
        seed=seed,
        lasts=60 * SECOND,
        machines=Machines(
            names=NAMES,
            count=len(NAMES),
            replication_factor=3,
            health_interval=SECOND,
            hibernation_timeout=rng.choice((0, 2, 2, 10)) * SECOND,
        ),
        workload=tuple(
            Traffic(database, at, node, queries=4, writes=0.8, strong=True)
            for database in DATABASES[: rng.choice((1, 2))]
            for at, node in visits
        ),
        faults=tuple(faults),
        expect=tuple(expect),
    )
