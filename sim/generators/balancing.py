"""A cluster grows while its databases stay awake, and faults hit the moves and the handovers.

Afterwards the nodes must be in balance, and nothing may move any more. Without faults, every query
must succeed.
"""

from __future__ import annotations

from random import Random
from typing import Final

from protocol.limits import MILLISECOND, SECOND
from sim.scenario.scenario import Expect, Fault, Machines, Moment, Scenario, Traffic

GROWS: Final = 10 * SECOND
"""The time at which the additional nodes join."""
CLIENTS_END: Final = 45 * SECOND
BALANCED: Final = 170 * SECOND
"""The time by which the cluster must be balanced, so that no move or handover begins later. It is
late enough for a candidate replica that a fault has left behind to expire."""
ENDS: Final = BALANCED + 25 * SECOND
BALANCING_DECISIONS: Final = ("move requested", "handover begun")
"""The decisions with which the move of a replica, or the handover of a leadership, begins."""
MOMENTS: Final = (*BALANCING_DECISIONS, "candidate nominated", "copy complete", "RemoveVoters")
FAULTS: Final = (
    ("crash", "machine"),
    ("stop", "node"),
    ("kill", "rqlited"),
    ("kill", "worker"),
    ("pause", "node"),
    ("partition", "both"),
    ("hold", "out"),
    ("fill", "reserve"),
)


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/balancing/{seed}")
    count = rng.choice((3, 4, 5, 5))
    names = tuple(f"n{number}" for number in range(1, count + 1))
    machines = Machines(
        names=names,
        count=count,
        late=names[3:],
        replication_factor=3,
        health_interval=rng.choice((2, 3)) * SECOND,
        hibernation_timeout=0,
        rebalance_after=rng.choice((2, 8)) * SECOND,
        workers=rng.choice((1, 2)),
        leader=rng.choice(("", "n1")),
    )
    starts = [Fault("start", "node", GROWS, name) for name in machines.late]
    faults = [_fault(rng, names) for _ in range(rng.choice((0, 2, 5)))]
    expect = [Expect("spread", times=2)]
    expect += [Expect("never", text=step, after=BALANCED) for step in BALANCING_DECISIONS]
    if not faults:
        expect.append(Expect("failed", times=0))
    return Scenario(
        title=f"generated from seed {seed}: balancing on {count} nodes",
        seed=seed,
        lasts=ENDS,
        machines=machines,
        workload=tuple(_client(rng, names[:3], number) for number in range(rng.randrange(3, 9))),
        faults=(*starts, *faults),
        expect=tuple(expect),
    )


def _client(rng: Random, nodes: tuple[str, ...], number: int) -> Traffic:
    at = 6 * SECOND + number * 300 * MILLISECOND
    every = rng.choice((300, 1100, 7000)) * MILLISECOND
    takes = rng.choice((0, 0, 200)) * MILLISECOND
    node = rng.choice(nodes)
    return Traffic(f"shop/d{number}", at, node, CLIENTS_END, every, writes=0.5, takes=takes)


def _fault(rng: Random, names: tuple[str, ...]) -> Fault:
    verb, target = rng.choice(FAULTS)
    at = Moment(rng.choice(MOMENTS), after=rng.randrange(120) * MILLISECOND)
    lasts = rng.choice((500, 3000, 8000)) * MILLISECOND
    return Fault(verb, target, at, rng.choice(names), lasts=lasts, back=lasts)
