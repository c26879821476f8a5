"""The basic generators, for one node and for a few, and parts that the other generators share.

Faults stay within the failure model, so every acknowledged write must survive them.
"""

from __future__ import annotations

from random import Random

from attrs import evolve

from protocol import limits
from sim.scenario.scenario import Fault, Machines, Moment, Scenario, Traffic

MS = limits.MILLISECOND
DATABASES = ("shop/orders", "shop/users", "a_b/c", "a/b_c")
MOMENTS = (
    "Write",
    "Start",
    "Probe",
    "Snapshot",
    "Terminate",
    "Gate",
    "Forget",
    "Answer",
    "ProcessReady",
    "ProcessExited",
    "Probed",
    "Snapshotted",
    "GateAck",
    "Used",
    "database created",
    "database idle",
    "sleep committed",
    "hibernated",
    "wakeup request received",
    "woken",
)
FAULTS = (
    ("kill", "rqlited"),
    ("kill", "worker"),
    ("kill", "node"),
    ("kill", "node"),
    ("pause", "rqlited"),
    ("pause", "worker"),
    ("pause", "node"),
    ("crash", "machine"),
    ("stop", "node"),
    ("fail", "start"),
    ("hang", "start"),
    ("slow", "disk"),
    ("fill", "disk"),
    ("remove", "binary"),
    ("repeat", "ProcessExited"),
    ("repeat", "GateAck"),
    ("repeat", "Probed"),
    ("repeat", "ProcessReady"),
)
SLEEP_MOMENTS = (
    "sleep sealed",
    "sleep sealed",
    "wakeup request received",
    "SealedCopy",
    "ReadSealed",
    "Start",
)
"""The events of a hibernation or a wake at which a client may begin whose reads can be answered
from the hibernating database's file (its sealed copy), without a wake."""
LASTS = 30 * limits.SECOND


def traffic(rng: Random) -> Traffic:
    """Draw the clients of one database. They send a single query, many at once, one at regular
    intervals, or one slow read."""
    at = rng.randrange(500, 25_000) * MS
    database = rng.choice(DATABASES)
    writes = rng.choice((0.0, 0.5, 1.0))
    match rng.randrange(8):
        case 0:
            return Traffic(database, at, queries=rng.randrange(10, 200), writes=writes)
        case 1:
            return Traffic(database, at, takes=rng.randrange(100, 4000) * MS, writes=0.0)
        case 3 | 4 | 5:
            every = rng.choice((20, 100, 300, 900, 1600)) * MS
            until = min(LASTS, at + rng.randrange(1, 60) * every)
            return Traffic(
                database, at, every=every, until=until, writes=writes, strong=rng.random() < 0.3
            )
        case _:
            return Traffic(database, at, writes=writes)


def readers(seed: str, machines: Machines, first: int, last: int) -> tuple[Traffic, ...]:
    """Draw up to four clients whose reads may be answered from a hibernating database's file. Each
    begins between ``first`` and ``last`` µs, or at an event of a hibernation or a wake."""
    rng = Random(f"torpor/readers/{seed}")
    clients: list[Traffic] = []
    for _ in range(rng.choice((0, 0, 1, 2, 4))):
        reader = Traffic(
            rng.choice(DATABASES[:2]),
            first + rng.randrange(0, (last - first) // MS) * MS,
            rng.choice(machines.names),
            writes=0.0,
            takes=rng.choice((0, 0, 0, 300, 2000)) * MS,
            cold=True,
        )
        if rng.random() < 0.5:
            at = Moment(
                rng.choice(SLEEP_MOMENTS), rng.randrange(1, 5), rng.choice((0, 1, 40, 400)) * MS
            )
            clients.append(evolve(reader, at=at, queries=rng.choice((1, 10))))
        else:
            clients.append(evolve(reader, every=rng.choice((50, 700)) * MS, until=last))
    return tuple(clients)


def fault(rng: Random) -> Fault:
    """Draw one fault for a single node. It comes at a fixed time, or at one of the events in
    ``MOMENTS``."""
    verb, target = rng.choice(FAULTS)
    at: int | Moment = rng.randrange(0, 28_000) * MS
    if rng.random() < 0.6:
        after = rng.choice((0, 0, 0, 200, 5_000, 60_000, 400_000))
        at = Moment(rng.choice(MOMENTS), rng.randrange(1, 6), after)
    return Fault(
        verb,
        target,
        at,
        database=rng.choice(("", *DATABASES)) if verb in ("kill", "pause", "fail", "hang") else "",
        lasts=rng.choice((50, 300, 1000, 4000, 7000)) * MS,
        back=rng.choice((0, 50, 500, 3000)) * MS,
        times=rng.choice((1, 1, 2, 5)) if target == "start" else 1,
        factor=rng.choice((5, 50)),
    )


def scenario(seed: int, faults: int | None = None) -> Scenario:
    """Return the single-node scenario of a seed. ``faults`` is the number of faults. If it is None,
    the seed chooses up to 30."""
    rng = Random(f"torpor/generate/{seed}")
    machines = Machines(
        workers=rng.choice((1, 1, 2, 3)),
        hibernation_timeout=rng.choice((400, 1000, 1000, 3000)) * MS,
        stop_timeout=rng.choice((200, 1000, 5000)) * MS,
    )
    count = rng.choice((0, 1, 2, 4, 8, 30)) if faults is None else faults
    return Scenario(
        title=f"generated from seed {seed}",
        seed=seed,
        lasts=LASTS,
        machines=machines,
        workload=tuple(traffic(rng) for _ in range(rng.randrange(1, 10)))
        + readers(f"generate/{seed}", machines, 500 * MS, LASTS),
        faults=tuple(fault(rng) for _ in range(count)),
    )


# --- many nodes -----------------------------------------------------------------------------------

CLUSTER_FAULTS = (
    ("kill", "rqlited"),
    ("kill", "node"),
    ("pause", "rqlited"),
    ("pause", "node"),
    ("pause", "node"),
    ("crash", "machine"),
    ("crash", "machine"),
    ("stop", "node"),
    ("fail", "start"),
    ("partition", "both"),
    ("partition", "both"),
    ("partition", "in"),
    ("partition", "out"),
    ("hold", "both"),
    ("hold", "out"),
    ("disturb", "network"),
    ("disturb", "network"),
    ("slow", "disk"),
)
"""The faults for scenarios with several nodes, as (verb, target). None of them wipes a disk,
because the databases on that disk would not hibernate until the member is replaced."""
FORMED = 4 * limits.SECOND
"""The time at which clients and faults begin in a cluster, by which the nodes have found each
other."""


def together(seed: int, nodes: int = 0) -> Scenario:
    """Return the scenario of a seed for a cluster of three to five nodes, or of ``nodes`` if that
    is given. Clients may be on any node, and the faults include network faults."""
    rng = Random(f"torpor/together/{seed}")
    drawn = rng.choice((3, 3, 4, 5))
    count = nodes or drawn
    machines = Machines(
        names=tuple(f"n{i}" for i in range(1, count + 1)),
        count=count,
        replication_factor=min(count, rng.choice((1, 2, 3, 3))),
        health_interval=rng.choice((500, 1000, 3000)) * MS,
        hibernation_timeout=rng.choice((1000, 3000, 6000)) * MS,
        stop_timeout=rng.choice((200, 1000, 5000)) * MS,
        skew=rng.choice((0, 600)) * limits.SECOND,
        drift=rng.choice((0, 200)),
    )
    return Scenario(
        title=f"generated from seed {seed}, {count} nodes",
        seed=seed,
        lasts=FORMED + 2 * LASTS,
        machines=machines,
        workload=tuple(_traffic_somewhere(rng, machines) for _ in range(rng.randrange(2, 9)))
        + readers(f"together/{seed}", machines, FORMED, FORMED + 2 * LASTS),
        faults=tuple(_fault_somewhere(rng, machines) for _ in range(rng.choice((0, 2, 5, 8, 16)))),
    )


def _traffic_somewhere(rng: Random, machines: Machines) -> Traffic:
    at = FORMED + rng.randrange(0, 50_000) * MS
    database = rng.choice(DATABASES[:2])
    node = rng.choice(machines.names)
    writes = rng.choice((0.0, 0.5, 1.0))
    if rng.random() < 0.6:
        every = rng.choice((50, 300, 900, 3000)) * MS
        until = min(FORMED + 2 * LASTS, at + rng.randrange(1, 40) * every)
        return Traffic(database, at, node, until, every, writes=writes, strong=rng.random() < 0.3)
    return Traffic(database, at, node, queries=rng.choice((1, 1, 20)), writes=writes)


def _fault_somewhere(rng: Random, machines: Machines) -> Fault:
    verb, target = rng.choice(CLUSTER_FAULTS)
    at: int | Moment = FORMED + rng.randrange(0, 55_000) * MS
    if rng.random() < 0.5 and verb not in ("disturb", "slow"):
        at = Moment(
            rng.choice((*MOMENTS, "new database serves")),
            rng.randrange(1, 6),
            rng.choice((0, 0, 5, 400)) * MS,
        )
    side_size = rng.randrange(1, len(machines.names))
    side = tuple(rng.sample(machines.names, side_size))
    disturbs = verb == "disturb"
    return Fault(
        verb,
        target,
        at,
        node=rng.choice(machines.names),
        database=rng.choice(("", *DATABASES[:2])) if verb in ("kill", "pause", "fail") else "",
        lasts=rng.choice((300, 2000, 8000, 25_000)) * MS,
        back=rng.choice((0, 500, 5000, 20_000)) * MS,
        times=rng.choice((1, 2)) if target == "start" else 1,
        factor=rng.choice((5, 50)),
        side=side if verb in ("partition", "hold") else (),
        loss=rng.choice((0.0, 0.05, 0.2)) if disturbs else 0.0,
        twice=rng.choice((0.0, 0.1)) if disturbs else 0.0,
        slowest=rng.choice((0, 20, 300)) * MS if disturbs else 0,
    )
