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
NAMES: Final = 14
APART: Final = 3500 * MS
"""The time between the creations of two names. It is short, so that a fault at one creation affects
the next."""
ENDS: Final = FORMED + (NAMES + 5) * APART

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
"""The moments of the protocol for which a fault may wait."""
NTH: Final = 24
"""A fault waits for at most this many occurrences of its moment."""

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
    late = (
        names[-(len(names) // 2) :]
        if split
        else tuple(sorted(rng.sample(names[1:], min(len(names) - 1, rng.choice((0, 0, 1, 2))))))
    )
    machines = Machines(
        names=names,
        count=len(names),
        replication_factor=1 if split else min(len(names), rng.choice((1, 3, 3))),
        health_interval=rng.choice((1, 3, 10)) * SECOND,
        hibernation_timeout=3 * SECOND,
        stop_timeout=1 * SECOND,
        late=late,
    )
    clients = [rng.sample(names, 2) for _ in range(NAMES)]
    faults = [fault(rng, names) for _ in range(rng.choice((0, 4) if split else (4, 12, 24)))]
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
                FORMED + n * APART + rng.choice((0, 0, 1, 40, 700)) * MS,
                node,
                writes=1.0,
            )
            for n, both in enumerate(clients)
            for node in both
        ),
        faults=tuple(faults),
    )


def _moment(rng: Random, nth: int) -> Moment:
    return Moment(rng.choice(MOMENTS), rng.randint(1, nth), rng.choice((0, 0, 1, 2, 5, 50)) * MS)


def _back(rng: Random) -> int:
    return rng.choice((0, 500, 3000)) * MS


def _side(rng: Random, names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(sorted(rng.sample(names, rng.randrange(1, len(names) // 2 + 1))))


def fault(rng: Random, names: tuple[str, ...], nth: int = NTH) -> Fault:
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
    """Draw a fault that loses the messages that one node sends, or receives, within a fifth of a
    millisecond."""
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
    """Wipe a disk in half of the scenarios. No disk is wiped if there are fewer than three
    replicas, because it might be the only disk with an acknowledged write."""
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
    name = rng.randrange(1, NAMES // 2)
    clients[name : name + 2] = [[away, rng.choice(others)] for _ in range(2)]
    return joining_apart(rng, late, side, FORMED + name * APART)


def joining_apart(
    rng: Random, late: tuple[str, ...], side: tuple[str, ...], query_at: int
) -> list[Fault]:
    """Return faults that let the ``late`` nodes join while ``side[0]`` is partitioned from all
    others. Just before ``query_at``, the whole of ``side`` is cut off instead."""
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
