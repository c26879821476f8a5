"""Scenarios that aim their faults at pauses, leases and elections (P80, P81).

Writes are rare enough for a pause between any two, and readers keep a lease at the paused leader. A
stale read needs a write elsewhere soon after a fault, so many faults come with such a write.
"""

from __future__ import annotations

from random import Random
from typing import Final

from protocol.limits import MILLISECOND, SECOND
from sim.scenario.scenario import Fault, Machines, Moment, Scenario, Traffic

DATABASE: Final = "shop/orders"
BEGINS: Final = 2 * SECOND
LASTS: Final = 22 * SECOND
MOMENTS: Final = (
    "Pause",
    "Pause",
    "UsageChanged",
    "UsageChanged",
    "CheckFollowers",
    "FollowersChecked",
    "LeaseWanted",
    "LeaseGranted",
    "LeaseGranted",
    "CheckLeader",
    "Campaign",
    "LeaderChanged",
)
FAULTS: Final = (
    ("kill", "rqlited"),
    ("kill", "rqlited"),
    ("kill", "node"),
    ("kill", "worker"),
    ("crash", "machine"),
    ("stop", "node"),
    ("slow", "disk"),
    ("pause", "rqlited"),
    ("pause", "node"),
    ("pause", "worker"),
    ("partition", "both"),
    ("partition", "both"),
    ("partition", "in"),
    ("partition", "out"),
    ("hold", "both"),
    ("hold", "in"),
    ("hold", "out"),
    ("hold", "out"),
    ("firewall", "both"),
    ("firewall", "both"),
    ("disturb", "network"),
    ("disturb", "network"),
)
COMMANDS: Final = (
    ("resize", "database"),
    ("decommission", "node"),
    ("wipe", "databases"),
    ("restore", "earlier"),
    ("drop", "database"),
)
"""The commands and faults that change the members or end the Raft group, as (verb, target). A
scenario has at most one of them."""


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/pauses/{seed}")
    count, replicas = rng.choice(((3, 3), (3, 3), (3, 3), (3, 3), (4, 3), (5, 5), (3, 2)))
    machines = Machines(
        names=tuple(f"n{i}" for i in range(1, count + 1)),
        count=count,
        replication_factor=replicas,
        health_interval=rng.choice((1, 3, 3)) * SECOND,
        hibernation_timeout=rng.choice((0, 0, 0, 4)) * SECOND,
        workers=rng.choice((1, 1, 2)),
        stop_timeout=1 * SECOND,
        replace_after=rng.choice((0, 0, 0, 2)) * SECOND,
        skew=rng.choice((0, 600)) * SECOND,
        drift=rng.choice((0, 200)),
    )
    faults = [_fault(rng, machines, FAULTS) for _ in range(rng.choice((1, 2, 4, 8)))]
    if rng.random() < 0.3:
        faults.append(_fault(rng, machines, COMMANDS))
    workload = [Traffic(DATABASE, BEGINS, "n1", writes=1.0), _writer(rng, machines)]
    workload += [_reader(rng, machines) for _ in range(rng.randrange(1, 4))]
    for fault in faults:
        workload += _clients_around(rng, machines, fault)
    return Scenario(
        title=f"generated from seed {seed}: pauses among {count} nodes",
        seed=seed,
        lasts=LASTS,
        machines=machines,
        workload=tuple(workload),
        faults=tuple(faults),
    )


def _time(rng: Random) -> int:
    return rng.randrange(2 * BEGINS, LASTS - 2 * SECOND, MILLISECOND)


def _writer(rng: Random, machines: Machines) -> Traffic:
    every = rng.choice((2100, 3300, 5000, 9000)) * MILLISECOND
    return Traffic(DATABASE, BEGINS + every, rng.choice(machines.names), LASTS, every, writes=1.0)


def _reader(rng: Random, machines: Machines) -> Traffic:
    at = _time(rng)
    every = rng.choice((15, 130, 400, 1100)) * MILLISECOND
    until = min(LASTS, at + 25 * every)
    strong = rng.random() < 0.4
    takes = rng.choice((0, 0, 0, 300)) * MILLISECOND
    node = rng.choice(machines.names)
    return Traffic(DATABASE, at, node, until, every, writes=0.0, strong=strong, takes=takes)


def _fault(rng: Random, machines: Machines, kinds: tuple[tuple[str, str], ...]) -> Fault:
    verb, target = rng.choice(kinds)
    at: int | Moment = _time(rng)
    if rng.random() < 0.6:
        after = rng.choice((0, 0, 0, 1, 4, 30, 250)) * MILLISECOND
        at = Moment(rng.choice(MOMENTS), rng.randrange(1, 4), after)
    node, other = rng.sample(machines.names, 2)
    affects_links = verb in ("partition", "hold")
    disturbs = verb == "disturb"
    return Fault(
        verb,
        target,
        at,
        node=node,
        database=DATABASE,
        lasts=rng.choice((100, 450, 1500, 4000, 8000)) * MILLISECOND,
        back=rng.choice((0, 0, 500, 5000)) * MILLISECOND,
        source=other if affects_links and rng.random() < 0.3 else "",
        replicas=rng.choice((1, 3, machines.count)) if verb == "resize" else 0,
        loss=rng.choice((0.0, 0.1, 0.3)) if disturbs else 0.0,
        twice=rng.choice((0.0, 0.3)) if disturbs else 0.0,
        slowest=rng.choice((0, 50, 600)) * MILLISECOND if disturbs else 0,
    )


def _clients_around(rng: Random, machines: Machines, fault: Fault) -> list[Traffic]:
    """Draw clients that would notice a stale read around a fault: a write on another node, and
    reads on the fault's node. A fault at a :class:`Moment` gets none, because a client cannot wait
    for another node's events."""
    if isinstance(fault.at, Moment):
        return []
    elsewhere = rng.choice([name for name in machines.names if name != fault.node])
    written_at = fault.at + rng.choice((0, 20, 300)) * MILLISECOND
    writer = Traffic(DATABASE, written_at, elsewhere, writes=1.0)
    reader = Traffic(
        DATABASE,
        at=fault.at - 100 * MILLISECOND,
        node=fault.node,
        until=fault.at + 1500 * MILLISECOND,
        every=90 * MILLISECOND,
        writes=0.0,
        strong=rng.random() < 0.3,
    )
    return [writer, reader]
