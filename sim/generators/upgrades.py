"""Scenarios of rolling upgrades and rollbacks, during which an operator tries to finalize (P75).

Rollbacks, crashes, lost disks, partitions and a joining node come just before and after each
attempt. At the end the operator installs the new release wherever it is missing. To *finalize* is
to switch the cluster to the new protocol version, after which the old release cannot run in it.
"""

from __future__ import annotations

from random import Random
from typing import Final

from protocol.limits import SECOND
from sim.generators.basic import MS
from sim.scenario.scenario import Fault, Machines, Scenario, Traffic

TROUBLES: Final = ("rollback", "rollback", "crash", "partition", "hold", "wipe", "join", "none")


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/upgrades/{seed}")
    count = rng.choice((4, 4, 6))
    names = tuple(f"n{i}" for i in range(1, count + 1))
    *initial, late = names

    def near(at: int) -> int:
        """Draw a time that is ``at`` itself, or up to 2, 30 or 1,500 ms before or after it."""
        sign = rng.randrange(-1, 2)
        max_distance_ms = rng.choice((2, 30, 1500))
        return at + sign * max_distance_ms * rng.randrange(MS)

    order = rng.sample(initial, len(initial))
    faults = [Fault("install", "new", (6 + 2 * i) * SECOND, name) for i, name in enumerate(order)]
    wiped = False
    for at in (20 * SECOND, 28 * SECOND):
        faults.append(Fault("finalize", "upgrade", at, rng.choice(initial)))
        for trouble in rng.sample(TROUBLES, 2):
            node = rng.choice(initial)
            lasts = rng.randrange(100, 5000) * MS
            if trouble == "rollback":
                faults.append(Fault("install", "old", near(at), node))
            elif trouble == "crash":
                faults.append(Fault("crash", "machine", near(at), node, back=lasts))
            elif trouble in ("partition", "hold"):
                direction = rng.choice(("both", "in", "out"))
                faults.append(Fault(trouble, direction, near(at), node, lasts=lasts))
            elif trouble == "wipe" and not wiped:
                faults.append(Fault("wipe", "disk", near(at), node, back=lasts))
                wiped = True
            elif trouble == "join":
                release = rng.choice(("old", "new", "later"))
                faults.append(Fault("install", release, near(at), late, back=0))
    faults += [Fault("install", "new", (36 + i) * SECOND, name) for i, name in enumerate(names)]
    return Scenario(
        title=f"generated from seed {seed}: {len(initial)} nodes are upgraded",
        seed=seed,
        lasts=45 * SECOND,
        machines=Machines(
            names=names,
            count=len(names),
            late=(late,),
            release="old",
            replication_factor=3,
            health_interval=SECOND,
        ),
        workload=tuple(
            Traffic(f"shop/t{at // 12}", at * SECOND, rng.choice(initial), queries=2, writes=0.8)
            for at in range(3, 36, 4)
        ),
        faults=tuple(faults),
    )
