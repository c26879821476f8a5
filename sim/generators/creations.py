"""Scenarios in which databases are created all the time, and faults strike just then.

In other families one birth in a hundred meets a fault, and hardly any meets a node that joins. Here
two clients on two nodes ask for each of fourteen names at about the same time. Meanwhile nodes that
take part are cut off, killed, held up or lose their disk, single messages are lost, and nodes join
on either side of a partition (P10–P13, P61).
"""

from __future__ import annotations

from random import Random
from typing import Final

from protocol.limits import SECOND
from sim.generators.generate import MS
from sim.scenario.scenario import Fault, Machines, Moment, Scenario, Traffic

FORMED: Final = 4 * SECOND
NAMES: Final = 14
APART: Final = 3500 * MS
"""The time from one name to the next. It is short, so that the consequences of a fault at one name
meet the next one."""
ENDS: Final = FORMED + (NAMES + 5) * APART

MOMENTS: Final = (
    *(
        "create request received",
        "ReservePorts",
        "PortsReserved",
        "Write",
        "birth confirmed",
        "Start",
        "ProcessReady",
    ),
    *(
        "ProcessExited",
        "database created",
        "creation asked again",
        "creation superseded",
        "node joined",
    ),
)
"""Moments for which a fault may wait."""
NTH: Final = 24
"""A fault waits until its moment has come so many times, at most."""

STRIKES: Final = (
    *(
        ("hold", "out"),
        ("hold", "both"),
        ("partition", "both"),
        ("partition", "out"),
        ("partition", "in"),
    ),
    *(
        ("kill", "node"),
        ("crash", "machine"),
        ("kill", "rqlited"),
        ("fail", "start"),
        ("pause", "node"),
    ),
)


def scenario(seed: int, nodes: int = 0) -> Scenario:
    """The scenario of a seed. ``nodes``: how many, instead of what the seed would choose."""
    chance = Random(f"torpor/births/{seed}")
    drawn = chance.choice((3, 5, 5, 5, 7))
    names = tuple(f"n{i}" for i in range(1, (nodes or drawn) + 1))
    torn = len(names) > 4 and chance.random() < 0.4
    late = (
        names[-(len(names) // 2) :]
        if torn
        else tuple(sorted(chance.sample(names[1:], chance.choice((0, 0, 1, 2)))))
    )
    machines = Machines(
        names=names,
        count=len(names),
        replication_factor=1 if torn else min(len(names), chance.choice((1, 3, 3))),
        health_interval=chance.choice((1, 3, 10)) * SECOND,
        hibernation_timeout=3 * SECOND,
        stop_timeout=1 * SECOND,
        late=late,
    )
    asked = [chance.sample(names, 2) for _ in range(NAMES)]
    faults = [fault(chance, names) for _ in range(chance.choice((0, 4) if torn else (4, 12, 24)))]
    faults += [lost_message(chance, names) for _ in range(chance.choice((0, 5, 20)))]
    if torn:
        faults += _torn(chance, names, late, asked)
    else:
        faults += [
            Fault("start", "node", FORMED + chance.randrange(0, 40_000) * MS, node=node)
            for node in late
        ]
    faults += lost_disk(chance, machines)
    return Scenario(
        title=f"births from seed {seed}, {len(names)} nodes",
        seed=seed,
        lasts=ENDS,
        machines=machines,
        workload=tuple(
            Traffic(
                f"shop/d{n}",
                FORMED + n * APART + chance.choice((0, 0, 1, 40, 700)) * MS,
                node,
                writes=1.0,
            )
            for n, both in enumerate(asked)
            for node in both
        ),
        faults=tuple(faults),
    )


def _moment(chance: Random, nth: int) -> Moment:
    return Moment(
        chance.choice(MOMENTS), chance.randint(1, nth), chance.choice((0, 0, 1, 2, 5, 50)) * MS
    )


def _back(chance: Random) -> int:
    return chance.choice((0, 500, 3000)) * MS


def _side(chance: Random, names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(sorted(chance.sample(names, chance.randrange(1, len(names) // 2 + 1))))


def fault(chance: Random, names: tuple[str, ...], nth: int = NTH) -> Fault:
    verb, target = chance.choice(STRIKES)
    return Fault(
        verb,
        target,
        _moment(chance, nth),
        node=chance.choice(names),
        side=_side(chance, names) if verb in ("hold", "partition") else (),
        lasts=chance.choice((500, 2500, 4000, 8000)) * MS,
        back=_back(chance),
        times=chance.choice((1, 3)) if target == "start" else 1,
    )


def lost_message(chance: Random, names: tuple[str, ...], nth: int = NTH) -> Fault:
    """Lose the messages that one node sends, or receives, in a fifth of a millisecond."""
    node = chance.choice(names)
    return Fault(
        "partition",
        chance.choice(("in", "out")),
        _moment(chance, nth),
        node=node,
        side=(node,),
        lasts=MS // 5,
    )


def lost_disk(chance: Random, machines: Machines, nth: int = NTH) -> list[Fault]:
    """In half of the scenarios. With fewer than three replicas, never: the disk might be the only
    one with acknowledged writes."""
    if machines.replication_factor < 3 or chance.random() >= 0.5:
        return []
    at = _moment(chance, nth)
    return [Fault("wipe", "disk", at, node=chance.choice(machines.names), back=_back(chance))]


def _torn(
    chance: Random, names: tuple[str, ...], late: tuple[str, ...], asked: list[list[str]]
) -> list[Fault]:
    """Half of the nodes join while one of the others is away. It comes back at the moment when the
    network is cut. On its side is a majority of the nodes that it knows, on the other side a
    majority of all nodes. On either side a client asks for the same name. ``asked``: for each name,
    the nodes with its clients."""
    early = list(names[: -len(late)])
    side = tuple(sorted(chance.sample(early, len(early) // 2 + 1)))
    away, others = side[0], [name for name in names if name not in side]
    name = chance.randrange(1, NAMES // 2)
    asked[name : name + 2] = [[away, chance.choice(others)] for _ in range(2)]
    return joining_apart(chance, late, side, FORMED + name * APART)


def joining_apart(
    chance: Random, late: tuple[str, ...], side: tuple[str, ...], asked: int
) -> list[Fault]:
    """The late nodes join while the first one of ``side`` is away. That side is cut off just before
    the time ``asked``."""
    away = side[0]
    cut = asked - chance.choice((1, 5, 20, 60)) * MS
    faults = [Fault("start", "node", cut - 1400 * MS, node=node) for node in late]
    faults.append(
        Fault("partition", "both", cut - 1500 * MS, node=away, side=(away,), lasts=1500 * MS)
    )
    faults.append(
        Fault("partition", "both", cut, node=away, side=side, lasts=chance.choice((4, 8)) * SECOND)
    )
    faults.append(
        Fault(
            "disturb", "network", cut, node=away, lasts=SECOND, loss=chance.choice((0.0, 0.1, 0.3))
        )
    )
    return faults
