"""Short scenarios of one database, aimed at the ways in which acknowledged writes were lost.

The database is born, written to, falls asleep and is woken. Each seed has one of these troubles:

- Its birth meets faults, single lost messages, and a disk that is lost (P10–P13).
- Nodes join inside a partition, and both sides ask for the name (F104).
- Reports of every length run while snapshots are taken and processes end (F100).
- SQLite refuses statements on one member (F103).
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from protocol.limits import SECOND
from sim.generators import creations
from sim.generators.generate import MS
from sim.scenario.scenario import ALL, Fault, Machines, Moment, Scenario, Traffic

DATABASE: Final = "shop/orders"
ASKED: Final = 4 * SECOND
"""When the first clients come. By now the nodes have found each other."""
BORN: Final = ASKED + 2 * SECOND
ENDS: Final = 22 * SECOND
NTH: Final = 3
"""Most moments come only once in one birth, so no fault waits for more than this one."""

ENDINGS: Final = (("kill", "rqlited"), ("kill", "node"), ("stop", "node"), ("crash", "machine"))
AROUND_A_SLEEP: Final = (
    *("database idle", "falling asleep", "Snapshot", "Snapshotted", "Terminate"),
    *("ProcessExited", "hibernated", "wakeup request received", "woken"),
)


def scenario(seed: int) -> Scenario:
    chance = Random(f"torpor/durability/{seed}")
    trouble = chance.choice((_birth, _birth, _birth, _torn, _reports, _reports, _refused))
    return evolve(trouble(chance), seed=seed, lasts=ENDS)


def _machines(chance: Random, count: int, replicas: int) -> Machines:
    return Machines(
        names=tuple(f"n{i}" for i in range(1, count + 1)),
        count=count,
        replication_factor=replicas,
        health_interval=chance.choice((3, 10)) * SECOND,
        hibernation_timeout=chance.choice((1, 3)) * SECOND,
        stop_timeout=chance.choice((200, 1000, 5000)) * MS,
    )


def _clients(chance: Random, nodes: list[str]) -> tuple[Traffic, ...]:
    """On each of these nodes a client asks for the name, and comes again later."""
    return tuple(
        Traffic(DATABASE, at, node, queries=4, writes=0.7, strong=True)
        for node in nodes
        for at in (ASKED + chance.choice((0, 0, 1, 40, 700)) * MS, _some_time(chance))
    )


def _some_time(chance: Random) -> int:
    return chance.randrange(BORN // MS, ENDS // MS) * MS


def _birth(chance: Random) -> Scenario:
    machines = _machines(chance, chance.choice((3, 3, 3, 4, 5)), chance.choice((1, 3, 3, 3)))
    names = machines.names
    faults = [creations.fault(chance, names, NTH) for _ in range(chance.choice((1, 4, 8)))]
    faults += [creations.lost_message(chance, names, NTH) for _ in range(chance.choice((0, 4, 12)))]
    faults += creations.lost_disk(chance, machines, NTH)
    return Scenario(
        "faults strike at a birth",
        machines=machines,
        workload=_clients(chance, chance.sample(names, 2)),
        faults=tuple(faults),
    )


def _torn(chance: Random) -> Scenario:
    machines = evolve(_machines(chance, 5, chance.choice((1, 3))), late=("n4", "n5"))
    side = tuple(chance.sample(machines.names[:3], 2))
    other = chance.choice([name for name in machines.names if name not in side])
    faults = creations.joining_apart(chance, machines.late, side, ASKED)
    faults += [creations.lost_message(chance, side, NTH) for _ in range(chance.choice((0, 6)))]
    return Scenario(
        "nodes join inside a partition",
        machines=machines,
        workload=_clients(chance, [side[0], other]),
        faults=tuple(faults),
    )


def _writer(chance: Random, machines: Machines, every: int, until: int) -> Traffic:
    return Traffic(DATABASE, ASKED, chance.choice(machines.names), until, every, writes=1.0)


def _reports(chance: Random) -> Scenario:
    count = chance.choice((1, 3, 3))
    machines = _machines(chance, count, count)
    reports = [
        Traffic(
            DATABASE,
            BORN + chance.randrange(6000) * MS,
            chance.choice(machines.names),
            writes=0.0,
            takes=chance.choice((100, 2000, 4900, 5100, 8000, 12_000)) * MS,
        )
        for _ in range(chance.choice((1, 3)))
    ]
    return Scenario(
        "reports run across snapshots and sleeps",
        machines=machines,
        workload=(
            _writer(chance, machines, chance.choice((40, 500)) * MS, _some_time(chance)),
            *reports,
            *_clients(chance, [chance.choice(machines.names)]),
        ),
        faults=tuple(_ending(chance, machines) for _ in range(chance.choice((0, 1, 3, 6)))),
    )


def _ending(chance: Random, machines: Machines) -> Fault:
    verb, target = chance.choice(ENDINGS)
    back = chance.choice((0, 500, 3000)) * MS
    if chance.random() < 0.3:
        node = chance.choice((ALL, *machines.names))
        return Fault(verb, target, _some_time(chance), node, back=back)
    at = Moment(chance.choice(AROUND_A_SLEEP), 1, chance.choice((0, 0, 1, 5, 60)) * MS)
    return Fault(verb, target, at, chance.choice(machines.names), back=back)


def _refused(chance: Random) -> Scenario:
    """No process is ended here. If the odd copy came to lead before the copies are compared,
    clients would read it: that is a known fault."""
    machines = _machines(chance, 3, 3)
    at, node = ASKED + chance.randrange(3000) * MS, chance.choice(machines.names)
    return Scenario(
        "one member skips statements",
        machines=machines,
        workload=(
            _writer(chance, machines, chance.choice((20, 200)) * MS, ASKED + 5 * SECOND),
            *_clients(chance, [node]),
        ),
        faults=(Fault("fail", "statement", at, node, times=chance.choice((1, 5))),),
    )
