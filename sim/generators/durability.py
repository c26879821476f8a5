"""Short scenarios of one database, aimed at the ways in which acknowledged writes were once lost.

The database is created, written, hibernated and woken. Each seed has one of these problems:

- Faults, lost messages and a lost disk during the creation (P10–P13).
- Nodes join inside a partition, and both sides create the name.
- Long reads overlap snapshots and process exits.
- Statements fail in SQLite on one member only.
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from protocol.limits import SECOND
from sim.generators import creations
from sim.generators.basic import MS
from sim.scenario.scenario import ALL, Fault, Machines, Moment, Scenario, Traffic

DATABASE: Final = "shop/orders"
FIRST_QUERY: Final = 4 * SECOND
"""The time at which the first queries are sent. By then the nodes have found each other."""
CREATED: Final = FIRST_QUERY + 2 * SECOND
ENDS: Final = 22 * SECOND
NTH: Final = 3
"""A fault waits for at most this many occurrences of its event. The number is small, because most
events occur only once in a creation."""

ENDINGS: Final = (("kill", "rqlited"), ("kill", "node"), ("stop", "node"), ("crash", "machine"))
"""The faults that end an rqlited process, as (verb, target)."""
AROUND_A_SLEEP: Final = (
    "database idle",
    "sleep committed",
    "Snapshot",
    "Snapshotted",
    "Terminate",
    "ProcessExited",
    "hibernated",
    "wakeup request received",
    "woken",
)


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/durability/{seed}")
    trouble = rng.choice(
        (_creation, _creation, _creation, _split_join, _long_reads, _long_reads, _failed_statements)
    )
    return evolve(trouble(rng), seed=seed, lasts=ENDS)


def _machines(rng: Random, count: int, replicas: int) -> Machines:
    return Machines(
        names=tuple(f"n{i}" for i in range(1, count + 1)),
        count=count,
        replication_factor=replicas,
        health_interval=rng.choice((3, 10)) * SECOND,
        hibernation_timeout=rng.choice((1, 3)) * SECOND,
        stop_timeout=rng.choice((200, 1000, 5000)) * MS,
    )


def _clients(rng: Random, nodes: list[str]) -> tuple[Traffic, ...]:
    """Draw two rounds of queries for each of these nodes: one at about ``FIRST_QUERY``, and one at
    a random later time."""
    clients: list[Traffic] = []
    for node in nodes:
        first_at = FIRST_QUERY + rng.choice((0, 0, 1, 40, 700)) * MS
        later_at = _some_time(rng)
        clients.append(Traffic(DATABASE, first_at, node, queries=4, writes=0.7, strong=True))
        clients.append(Traffic(DATABASE, later_at, node, queries=4, writes=0.7, strong=True))
    return tuple(clients)


def _some_time(rng: Random) -> int:
    return rng.randrange(CREATED // MS, ENDS // MS) * MS


def _creation(rng: Random) -> Scenario:
    count = rng.choice((3, 3, 3, 4, 5))
    replicas = rng.choice((1, 3, 3, 3))
    machines = _machines(rng, count, replicas)
    names = machines.names
    faults = [creations.fault(rng, names, NTH) for _ in range(rng.choice((1, 4, 8)))]
    faults += [creations.lost_message(rng, names, NTH) for _ in range(rng.choice((0, 4, 12)))]
    faults += creations.lost_disk(rng, machines, NTH)
    return Scenario(
        "faults during a creation",
        machines=machines,
        workload=_clients(rng, rng.sample(names, 2)),
        faults=tuple(faults),
    )


def _split_join(rng: Random) -> Scenario:
    replicas = rng.choice((1, 3))
    machines = evolve(_machines(rng, 5, replicas), late=("n4", "n5"))
    side = tuple(rng.sample(machines.names[:3], 2))
    other = rng.choice([name for name in machines.names if name not in side])
    faults = creations.joining_apart(rng, machines.late, side, FIRST_QUERY)
    faults += [creations.lost_message(rng, side, NTH) for _ in range(rng.choice((0, 6)))]
    return Scenario(
        "nodes join inside a partition",
        machines=machines,
        workload=_clients(rng, [side[0], other]),
        faults=tuple(faults),
    )


def _writer(rng: Random, machines: Machines, every: int, until: int) -> Traffic:
    return Traffic(DATABASE, FIRST_QUERY, rng.choice(machines.names), until, every, writes=1.0)


def _long_reads(rng: Random) -> Scenario:
    count = rng.choice((1, 3, 3))
    machines = _machines(rng, count, count)
    long_reads = [
        Traffic(
            DATABASE,
            CREATED + rng.randrange(6000) * MS,
            rng.choice(machines.names),
            writes=0.0,
            takes=rng.choice((100, 2000, 4900, 5100, 8000, 12_000)) * MS,
        )
        for _ in range(rng.choice((1, 3)))
    ]
    return Scenario(
        "long reads run across snapshots and sleeps",
        machines=machines,
        workload=(
            _writer(rng, machines, rng.choice((40, 500)) * MS, _some_time(rng)),
            *long_reads,
            *_clients(rng, [rng.choice(machines.names)]),
        ),
        faults=tuple(_ending(rng, machines) for _ in range(rng.choice((0, 1, 3, 6)))),
    )


def _ending(rng: Random, machines: Machines) -> Fault:
    verb, target = rng.choice(ENDINGS)
    back = rng.choice((0, 500, 3000)) * MS
    if rng.random() < 0.3:
        node = rng.choice((ALL, *machines.names))
        return Fault(verb, target, _some_time(rng), node, back=back)
    at = Moment(rng.choice(AROUND_A_SLEEP), 1, rng.choice((0, 0, 1, 5, 60)) * MS)
    return Fault(verb, target, at, rng.choice(machines.names), back=back)


def _failed_statements(rng: Random) -> Scenario:
    """Draw a scenario in which statements fail on one follower, whose contents then differ until
    the members compare them before a hibernation (P38). No process is killed, because that follower
    could become the leader and serve wrong rows: the model lacks the real gateway's checksums and
    its check against the log."""
    machines = _machines(rng, 3, 3)
    at = FIRST_QUERY + rng.randrange(3000) * MS
    node = rng.choice(machines.names)
    return Scenario(
        "one member skips statements",
        machines=machines,
        workload=(
            _writer(rng, machines, rng.choice((20, 200)) * MS, FIRST_QUERY + 5 * SECOND),
            *_clients(rng, [node]),
        ),
        faults=(Fault("fail", "statement", at, node, times=rng.choice((1, 5))),),
    )
