"""Scenarios of one cluster with many faults. A release has to pass thousands of them.

This is swarm testing (Groce et al., 2012): each seed enables a random subset of the fault kinds,
each at its own rate. Runs with a few faults of every kind would never reach the states that many
faults of one kind lead to. A cluster has three to nine nodes, all with clients, and uses the
default heartbeat interval.
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from protocol import limits
from sim.generators.basic import DATABASES, MOMENTS, MS, readers
from sim.generators.operators import drops
from sim.scenario.scenario import ALL, Fault, Machines, Moment, Scenario, Traffic

FORMED: Final = 11 * limits.SECOND
"""The time at which clients and faults begin. By then each node has had a second heartbeat from its
peers, and so knows that they see it as live."""
FAULTY: Final = 60 * limits.SECOND
"""The length of the period with clients and faults."""
ENDS: Final = FORMED + FAULTY
MIN_FAULTS: Final = 5

KINDS: Final[dict[str, tuple[tuple[str, str], ...]]] = {
    "rqlited dies": (("kill", "rqlited"), ("fail", "start"), ("hang", "start")),
    "worker dies": (("kill", "worker"), ("pause", "worker")),
    "node dies": (("kill", "node"), ("stop", "node")),
    "machine dies": (("crash", "machine"),),
    "all machines die": (("crash", "room"),),
    "rqlited stops": (("pause", "rqlited"),),
    "node stops": (("pause", "node"),),
    "bad disk": (("slow", "disk"), ("fill", "disk")),
    "no binary": (("remove", "binary"),),
    "partition": (("partition", "both"),),
    "one way": (("partition", "in"), ("partition", "out")),
    "held": (("hold", "both"), ("hold", "in"), ("hold", "out")),
    "conditions": (("disturb", "network"),),
    "repeated": (
        ("repeat", "ProcessExited"),
        ("repeat", "GateAck"),
        ("repeat", "Probed"),
        ("repeat", "ProcessReady"),
        ("repeat", "Snapshotted"),
        ("repeat", "Used"),
    ),
    "disk lost": (("wipe", "disk"),),
    "store rolled back": (("rollback", "store"),),
}
"""The kinds of faults that a seed may enable, each with its verbs and targets. The target ``room``
stands for all machines at once."""

FAULT_MOMENTS: Final = ("new database serves", "commit ignored", "rqlited failed", *MOMENTS)
"""The names of the inputs, effects and decisions at which a fault may be injected."""


def scenario(seed: int, nodes: int = 0, kinds: tuple[str, ...] = ()) -> Scenario:
    """Return the scenario of a seed. ``nodes`` overrides the number of nodes that the seed chooses,
    and ``kinds`` (keys of :data:`KINDS`) overrides the kinds of faults."""
    rng = Random(f"torpor/cluster/{seed}")
    drawn = rng.choice((5, 5, 5, 5, 5, 3, 4, 7, 9))
    count = nodes or drawn
    late = rng.random() < 0.25
    machines = Machines(
        names=tuple(f"n{i}" for i in range(1, count + 1)),
        count=count,
        replication_factor=min(count, rng.choice((1, 2, 3, 3, 3, 5))),
        hibernation_timeout=rng.choice((1, 3, 10)) * limits.SECOND,
        stop_timeout=rng.choice((200, 1000, 5000)) * MS,
        workers=rng.choice((1, 1, 1, 2)),
        skew=rng.choice((0, 600)) * limits.SECOND,
        drift=rng.choice((0, 200)),
        late=(f"n{count}",) if late else (),
    )
    drawn_kinds = _enabled_kinds(rng)
    enabled = dict.fromkeys(kinds, 1.0) if kinds else drawn_kinds
    fault_count = MIN_FAULTS + rng.choice((0, 0, 2, 5, 10, 20))
    fault_kinds = rng.choices(list(enabled), weights=list(enabled.values()), k=fault_count)
    faults = [_fault(rng, machines, rng.choice(KINDS[kind])) for kind in fault_kinds]
    faults = spare_a_majority(faults, machines.replication_factor)
    backed_up = _nodes(faults, "rollback")
    faults += [
        Fault("backup", "disk", FORMED + rng.randrange(0, 30_000) * MS, node=node)
        for node in backed_up
    ]
    faults += _key_commands(Random(f"torpor/cluster/keys/{seed}"), machines)
    if seed % 3 == 0:
        faults += drops(f"cluster/{seed}", machines.names, DATABASES[:2], (FORMED, 45_000))
    if late:
        faults.append(
            Fault("start", "node", FORMED + rng.randrange(0, 40_000) * MS, node=f"n{count}")
        )
    return Scenario(
        title=f"generated from seed {seed}, {count} nodes",
        story="Enabled: " + ", ".join(sorted(enabled)) + ".",
        seed=seed,
        lasts=ENDS,
        machines=machines,
        workload=(*_clients(rng, machines), *readers(f"cluster/{seed}", machines, FORMED, ENDS)),
        faults=tuple(faults),
    )


def _key_commands(rng: Random, machines: Machines) -> list[Fault]:
    """Draw commands that create and revoke API keys on random nodes. Two thirds of the scenarios
    get none."""
    if rng.random() > 1 / 3:
        return []
    commands: list[Fault] = []
    for number in range(rng.choice((1, 2, 5))):
        key = f"k{number}"
        created_at = FORMED + rng.randrange(0, 30_000) * MS
        revoked_at = FORMED + rng.randrange(1_000, 55_000) * MS
        commands.append(Fault("create", "key", created_at, rng.choice(machines.names), key=key))
        if rng.random() < 0.7:
            commands.append(Fault("revoke", "key", revoked_at, rng.choice(machines.names), key=key))
    return commands


def _enabled_kinds(rng: Random) -> dict[str, float]:
    """Draw the kinds of faults that this seed enables, each with its relative rate. At least one
    kind is enabled."""
    rates: dict[str, float] = {}
    for kind in KINDS:
        if rng.random() < 0.4:
            rates[kind] = rng.expovariate(1) + 0.05
    if not rates:
        rates[rng.choice(list(KINDS))] = 1.0
    return rates


def spare_a_majority(faults: list[Fault], replicas: int) -> list[Fault]:
    """Return ``faults`` with those wipes and rollbacks turned into crashes that could lose
    acknowledged writes.

    Only a minority of a database's members may lose their disks. A rolled-back node makes no
    promise until *every* other member has reported its own (P62), so only one node may be rolled
    back, and only if no disk is lost.
    """
    wiped = _nodes(faults, "wipe")[: (replicas - 1) // 2]
    rolled_back = [] if wiped else _nodes(faults, "rollback")[:1]
    allowed_nodes = {"wipe": wiped, "rollback": rolled_back}
    safe_faults: list[Fault] = []
    for fault in faults:
        if fault.verb in allowed_nodes and fault.node not in allowed_nodes[fault.verb]:
            safe_faults.append(evolve(fault, verb="crash", target="machine"))
        else:
            safe_faults.append(fault)
    return safe_faults


def _nodes(faults: list[Fault], verb: str) -> list[str]:
    """Return the nodes of the faults with this verb, in order and without duplicates."""
    return list(dict.fromkeys(fault.node for fault in faults if fault.verb == verb))


def _clients(rng: Random, machines: Machines) -> list[Traffic]:
    """Draw clients for every node. They share only a few databases, so that nodes that are not
    members get queries too."""
    databases = DATABASES[: rng.choice((1, 1, 2, 2, 3))]
    return [
        _client(rng, node, rng.choice(databases))
        for node in machines.names
        for _ in range(rng.choice((1, 1, 2, 3)))
    ]


def _client(rng: Random, node: str, database: str) -> Traffic:
    short_delay = rng.randrange(0, 5_000) * MS
    long_delay = rng.randrange(0, 50_000) * MS
    at = FORMED + rng.choice((0, short_delay, long_delay))
    writes = rng.choice((0.0, 0.3, 0.7, 1.0))
    match rng.randrange(8):
        case 0:
            return Traffic(database, at, node, queries=rng.choice((1, 20, 100)), writes=writes)
        case 1:
            every = rng.choice((5, 10, 20)) * limits.SECOND
            return Traffic(
                database, at, node, ENDS, every, takes=rng.randrange(100, 4000) * MS, writes=0.0
            )
        case 2:
            return Traffic(
                database, at, node, ENDS, rng.choice((1, 5)) * limits.SECOND, writes=writes
            )
        case 3 | 4 | 5:
            every = rng.choice((2500, 4000, 7000, 15_000)) * MS
            queries = rng.choice((1, 3, 20))
            return Traffic(
                database,
                at,
                node,
                ENDS,
                every,
                queries,
                writes=writes,
                strong=rng.random() < 0.3,
            )
        case _:
            every = rng.choice((20, 50, 150, 400)) * MS
            until = min(ENDS, at + rng.randrange(1, 300) * every)
            return Traffic(
                database, at, node, until, every, writes=writes, strong=rng.random() < 0.3
            )


def _when(rng: Random, verb: str) -> int | Moment:
    if verb in ("slow", "disturb") or rng.random() < 0.5:
        return FORMED + rng.randrange(0, 55_000) * MS
    after = rng.choice((0, 0, 0, 1, 5, 60, 400)) * MS
    return Moment(rng.choice(FAULT_MOMENTS), rng.randrange(1, 8), after)


def _fault(rng: Random, machines: Machines, kind: tuple[str, str]) -> Fault:
    verb, target = kind
    everybody = target == "room"
    at = FORMED + rng.randrange(0, 55_000) * MS if everybody else _when(rng, verb)
    side_size = rng.randrange(1, (len(machines.names) + 3) // 2)
    side = tuple(rng.sample(machines.names, side_size))
    disturbs = verb == "disturb"
    return Fault(
        verb,
        "machine" if everybody else target,
        at,
        node=ALL if everybody else rng.choice(machines.names),
        database=rng.choice(("", *DATABASES[:2]))
        if verb in ("kill", "pause", "fail", "hang")
        else "",
        lasts=rng.choice((300, 2000, 8000, 25_000, 45_000)) * MS,
        back=rng.choice((0, 500, 5000, 20_000)) * MS,
        times=rng.choice((1, 1, 2, 5)) if target == "start" else 1,
        factor=rng.choice((5, 50)),
        side=side if verb in ("partition", "hold") else (),
        loss=rng.choice((0.0, 0.05, 0.2, 0.5)) if disturbs else 0.0,
        twice=rng.choice((0.0, 0.1, 0.5)) if disturbs else 0.0,
        slowest=rng.choice((0, 20, 300, 2000)) * MS if disturbs else 0,
    )
