"""Scenarios that create databases continually, with faults during the creations (P10–P13, P61).

In other generators only one creation in a hundred meets a fault. Here two nodes race to create each
name, while nodes fail, single messages are lost, and nodes join inside a partition.
"""

from __future__ import annotations

from random import Random
from typing import Final

from protocol.limits import SECOND
from sim.generators.basic import MS
from sim.scenario.scenario import Fault, Machines, Moment, Scenario, Traffic

FORMED: Final = 4 * SECOND
DATABASE_COUNT: Final = 14
"""The number of databases that a scenario creates."""
CREATION_INTERVAL: Final = 3500 * MS
"""The time between the creations of two names. It is short, so that a fault at one creation affects
the next."""
ENDS: Final = FORMED + (DATABASE_COUNT + 5) * CREATION_INTERVAL

MOMENTS: Final = (
    "create request received",
    "Write",
    "new database serves",
    "Bootstrap",
    "Bootstrapped",
    "Start",
    "ProcessReady",
    "ProcessExited",
    "database created",
    "creation requested again",
    "creation superseded",
    "node joined",
)
"""The names of the inputs, effects and decisions of a creation at which a fault may be injected."""
NTH: Final = 24
"""A fault is injected at the n-th occurrence of its event, where n is at most this number."""

FAULTS: Final = (
    ("hold", "out"),
    ("hold", "both"),
    ("partition", "both"),
    ("partition", "out"),
    ("partition", "in"),
    ("kill", "node"),
    ("crash", "machine"),
    ("kill", "rqlited"),
    ("fail", "start"),
    ("pause", "node"),
)


def scenario(seed: int, nodes: int = 0) -> Scenario:
    """Return the scenario of a seed. ``nodes`` overrides the number of nodes that the seed
    chooses."""
    # The stream keeps its old name, because renaming it would change the scenario of every seed.
    rng = Random(f"torpor/births/{seed}")
    drawn = rng.choice((3, 5, 5, 5, 7))
    names = tuple(f"n{i}" for i in range(1, (nodes or drawn) + 1))
    split = len(names) > 4 and rng.random() < 0.4
    if split:
        late = names[-(len(names) // 2) :]
    else:
        late_count = min(len(names) - 1, rng.choice((0, 0, 1, 2)))
        late = tuple(sorted(rng.sample(names[1:], late_count)))
    machines = Machines(
        names=names,
        count=len(names),
        replication_factor=1 if split else min(len(names), rng.choice((1, 3, 3))),
        health_interval=rng.choice((1, 3, 10)) * SECOND,
        hibernation_timeout=3 * SECOND,
        stop_timeout=1 * SECOND,
        late=late,
    )
    clients = [rng.sample(names, 2) for _ in range(DATABASE_COUNT)]
    fault_counts = (0, 4) if split else (4, 12, 24)
    faults = [fault(rng, names) for _ in range(rng.choice(fault_counts))]
    faults += [lost_message(rng, names) for _ in range(rng.choice((0, 5, 20)))]
    if split:
        faults += _split_join(rng, names, late, clients)
    else:
        faults += [
            Fault("start", "node", FORMED + rng.randrange(0, 40_000) * MS, node=node)
            for node in late
        ]
    faults += lost_disk(rng, machines)
    return Scenario(
        title=f"creations from seed {seed}, {len(names)} nodes",
        seed=seed,
        lasts=ENDS,
        machines=machines,
        workload=tuple(
            Traffic(
                f"shop/d{n}",
                FORMED + n * CREATION_INTERVAL + rng.choice((0, 0, 1, 40, 700)) * MS,
                node,
                writes=1.0,
            )
            for n, pair in enumerate(clients)
            for node in pair
        ),
        faults=tuple(faults),
    )


def _moment(rng: Random, nth: int) -> Moment:
    return Moment(rng.choice(MOMENTS), rng.randint(1, nth), rng.choice((0, 0, 1, 2, 5, 50)) * MS)


def _back(rng: Random) -> int:
    return rng.choice((0, 500, 3000)) * MS


def _side(rng: Random, names: tuple[str, ...]) -> tuple[str, ...]:
    size = rng.randrange(1, len(names) // 2 + 1)
    return tuple(sorted(rng.sample(names, size)))


def fault(rng: Random, names: tuple[str, ...], nth: int = NTH) -> Fault:
    """Draw a fault that is injected at an event of a creation, at the ``nth`` occurrence of that
    event at the latest."""
    verb, target = rng.choice(FAULTS)
    return Fault(
        verb,
        target,
        _moment(rng, nth),
        node=rng.choice(names),
        side=_side(rng, names) if verb in ("hold", "partition") else (),
        lasts=rng.choice((500, 2500, 4000, 8000)) * MS,
        back=_back(rng),
        times=rng.choice((1, 3)) if target == "start" else 1,
    )


def lost_message(rng: Random, names: tuple[str, ...], nth: int = NTH) -> Fault:
    """Draw a partition of one node that lasts only a fifth of a millisecond, so that just a few
    messages to it, or from it, are lost."""
    node = rng.choice(names)
    return Fault(
        "partition",
        rng.choice(("in", "out")),
        _moment(rng, nth),
        node=node,
        side=(node,),
        lasts=MS // 5,
    )


def lost_disk(rng: Random, machines: Machines, nth: int = NTH) -> list[Fault]:
    """Draw a fault that wipes one node's disk, in half of the calls, and otherwise return an empty
    list. With fewer than three replicas no disk is wiped, because it might be the only one with an
    acknowledged write."""
    if machines.replication_factor < 3 or rng.random() >= 0.5:
        return []
    at = _moment(rng, nth)
    return [Fault("wipe", "disk", at, node=rng.choice(machines.names), back=_back(rng))]


def _split_join(
    rng: Random, names: tuple[str, ...], late: tuple[str, ...], clients: list[list[str]]
) -> list[Fault]:
    """Let half of the nodes join while another is away, and cut the network as it returns.

    The side of the returning node has a majority of the nodes that this node knows, and the other
    side has a majority of all nodes. ``clients`` lists the nodes that query each name. It is
    changed in place, so that both sides create the same name.
    """
    early = list(names[: -len(late)])
    side = tuple(sorted(rng.sample(early, len(early) // 2 + 1)))
    away = side[0]
    others = [name for name in names if name not in side]
    database_number = rng.randrange(1, DATABASE_COUNT // 2)
    clients[database_number] = [away, rng.choice(others)]
    clients[database_number + 1] = [away, rng.choice(others)]
    return joining_apart(rng, late, side, FORMED + database_number * CREATION_INTERVAL)


def joining_apart(
    rng: Random, late: tuple[str, ...], side: tuple[str, ...], query_at: int
) -> list[Fault]:
    """Return faults that start the ``late`` nodes while the node ``side[0]`` is cut off, so that it
    does not learn of them. Just before the time ``query_at``, that partition ends, and all of
    ``side`` is cut off instead."""
    away = side[0]
    cut = query_at - rng.choice((1, 5, 20, 60)) * MS
    faults = [Fault("start", "node", cut - 1400 * MS, node=node) for node in late]
    faults.append(
        Fault("partition", "both", cut - 1500 * MS, node=away, side=(away,), lasts=1500 * MS)
    )
    faults.append(
        Fault("partition", "both", cut, node=away, side=side, lasts=rng.choice((4, 8)) * SECOND)
    )
    faults.append(
        Fault("disturb", "network", cut, node=away, lasts=SECOND, loss=rng.choice((0.0, 0.1, 0.3)))
    )
    return faults
