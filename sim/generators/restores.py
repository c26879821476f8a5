"""Scenarios in which operators restore and recover a database while clients write to it.

Faults hit the few milliseconds of a reconfiguration, and race it with wakes, drops, replacements
and other restores (H4, H5). In a quarter of the scenarios with several replicas, enough nodes are
lost for good that the database may lose most of its members (P68).
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from protocol.limits import SECOND
from sim.generators.basic import MS
from sim.generators.durability import DATABASE
from sim.scenario.scenario import Expect, Fault, Machines, Moment, Scenario, Traffic

ENDS: Final = 70 * SECOND
MOMENTS: Final = (
    "fenced",
    "fenced",
    "ReadLogEnd",
    "LogEndRead",
    "Fetch",
    "Fetched",
    "Fetched",
    "reconfigured",
    "generation begun",
    "reconfiguration resumed",
    "Start",
    "Terminate",
)
"""The events of a restore at which a fault may be injected."""
RACES: Final = ("Start", "woken", "sleep committed", "fenced", "generation begun", "Snapshot")
"""The events of other operations at which a restore may begin, so that it races with them."""
CHANGES: Final = (
    "candidate nominated",
    "RemoveVoters",
    "VotersRemoved",
    "VotersRemoved",
    "member replaced",
    "member readmitted",
    "member left",
)
"""The events of a change of members at which a restore may begin."""


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/restores/{seed}")
    replicas = rng.choice((1, 3, 3, 3, 3, 3, 5))
    recovers = replicas > 1 and rng.random() < 0.25
    count = 2 * replicas - 1 if recovers else replicas + rng.choice((0, 1, 1, 2))
    names = tuple(f"n{i}" for i in range(1, count + 1))
    machines = Machines(
        names=names,
        count=count,
        replication_factor=replicas,
        health_interval=rng.choice((1, 2)) * SECOND,
        hibernation_timeout=rng.choice((1, 3, 20)) * SECOND,
        stop_timeout=SECOND,
        replace_after=rng.choice((0, 0, 4)) * SECOND,
    )
    faults = [_restore(rng, names) for _ in range(rng.choice((1, 2, 4, 6)))]
    faults += [_interruption(rng, names) for _ in range(rng.choice((1, 2, 4, 6)))]
    if recovers:
        faults += _recovery(rng, names, replicas)
    elif replicas > 1:
        draw_loss = rng.choice((_loss, _loss, _nothing))
        faults += draw_loss(rng, names)
        draw_race = rng.choice((_operation, _operation, _change, _change, _nothing))
        faults += draw_race(rng, names)
    clients = _clients(rng, names)
    loses_data = any(fault.verb in ("wipe", "rollback") for fault in faults)
    return Scenario(
        "restores are interrupted",
        seed=seed,
        lasts=ENDS,
        machines=machines,
        workload=clients,
        faults=tuple(faults),
        expect=() if loses_data else (Expect("never", text="store lost"),),
    )


def _clients(rng: Random, names: tuple[str, ...]) -> tuple[Traffic, ...]:
    """Draw two clients that mostly write, and one whose reads are either all strong, or may all be
    answered from the database's file while it hibernates."""
    fast_ms, slow_ms = rng.choice(((50, 300), (300, 1500), (4000, 7000), (9000, 13_000)))
    slow_node = rng.choice(names)
    fast_at = rng.randrange(4000, 5000) * MS
    slow_at = rng.randrange(4000, 5000) * MS
    strong = rng.choice((True, False))
    reader_node = rng.choice(names)
    reader = Traffic(DATABASE, 6 * SECOND, reader_node, ENDS, slow_ms * MS, writes=0)
    return (
        Traffic(DATABASE, fast_at, names[0], ENDS, fast_ms * MS, writes=0.7),
        Traffic(DATABASE, slow_at, slow_node, ENDS, slow_ms * MS, writes=0.7),
        evolve(reader, strong=strong, cold=not strong),
    )


def _moment(rng: Random, events: tuple[str, ...], most: int = 4) -> Moment:
    return Moment(rng.choice(events), rng.randint(1, most), rng.choice((0, 0, 1, 2, 5, 30)) * MS)


def _restore(rng: Random, names: tuple[str, ...]) -> Fault:
    random_time = rng.randrange(8000, 55_000) * MS
    during_operation = _moment(rng, RACES)
    at = rng.choice((10 * SECOND, random_time, during_operation))
    target = rng.choice(("earlier", "earlier", "earlier", "undo"))
    key = rng.choice(("", "", "again"))
    writes = rng.choice((1, 2, 5, 40))
    return Fault("restore", target, at, rng.choice(names), DATABASE, times=writes, key=key)


def _interruption(rng: Random, names: tuple[str, ...]) -> Fault:
    node = rng.choice((names[0], *names))
    at = _moment(rng, MOMENTS)
    lasts = rng.choice((200, 1500, 4000, 9000, 25_000)) * MS
    verb = rng.choice(("hold", "partition"))
    direction = rng.choice(("both", "both", "out", "in"))
    paused_process = rng.choice(("node", "rqlited"))
    before_restore = rng.choice((9800, 9995)) * MS
    disk_verb = rng.choice(("slow", "fill"))
    return rng.choice(
        (
            Fault("kill", "node", at, node, back=lasts),
            Fault("crash", "machine", at, node, back=lasts),
            Fault("pause", paused_process, at, node, lasts=lasts),
            Fault(verb, direction, at, node, lasts=lasts, side=(node,)),
            Fault(verb, direction, before_restore, node, lasts=lasts, side=(node,)),
            Fault(disk_verb, "disk", at, node, lasts=lasts),
            Fault(
                "disturb", "network", at, node, lasts=lasts, loss=0.2, twice=0.2, slowest=80 * MS
            ),
        )
    )


def _nothing(_rng: Random, _names: tuple[str, ...]) -> list[Fault]:
    return []


def _loss(rng: Random, names: tuple[str, ...]) -> list[Fault]:
    """Draw a wipe or a rollback of one node's data. The node may so lose its Raft log, or forget
    its part in a restore: that it has stopped the old Raft group for good, or accepted the new
    one."""
    node = rng.choice(names)
    back = rng.choice((100, 500, 5000)) * MS
    first_step = _moment(rng, MOMENTS)
    second_step = _moment(rng, MOMENTS)
    at = rng.choice((first_step, second_step, 9500 * MS))
    if rng.random() < 0.5:
        return [Fault("wipe", rng.choice(("disk", "databases")), at, node, back=back)]
    backup_step = _moment(rng, MOMENTS, 1)
    backup_at = rng.choice((6 * SECOND, backup_step))
    return [
        Fault("backup", "disk", backup_at, node),
        Fault("rollback", rng.choice(("store", "disk")), at, node, back=back),
    ]


def _operation(rng: Random, names: tuple[str, ...]) -> list[Fault]:
    """Draw a drop, a decommission or a resize that races with a restore."""
    node = rng.choice(names)
    around_restore = rng.randrange(9900, 10_010) * MS
    during_restore = _moment(rng, MOMENTS, 2)
    at = rng.choice((around_restore, during_restore))
    kinds = [
        Fault("drop", "database", at, node, DATABASE),
        Fault("decommission", "node", at, node, source=rng.choice(names)),
        Fault("resize", "database", at, node, DATABASE, replicas=rng.choice((1, 3, 5))),
    ]
    return [rng.choice(kinds)]


def _change(rng: Random, names: tuple[str, ...]) -> list[Fault]:
    """Draw a change of the database's members, and restores that begin at its steps. At the same
    step, the node may be cut off from members that know only the former list of members (P66)."""
    node = rng.choice(names)
    at = rng.choice((6, 12)) * SECOND
    crash = Fault("crash", "machine", at, node, back=rng.choice((8, 25)) * SECOND)
    decommission = Fault("decommission", "node", at, node, source=node)
    resize = Fault("resize", "database", at, node, DATABASE, replicas=rng.randint(1, 5))
    faults = [rng.choice((crash, decommission, resize))]
    for leader in names:
        step = _moment(rng, CHANGES, 1)
        verb = rng.choice(("hold", "partition"))
        faults.append(evolve(_restore(rng, names), at=step, node=leader))
        if rng.random() < 0.5:
            side = (leader, rng.choice(names))
            lasts = rng.choice((300, 3000, 9000)) * MS
            faults.append(
                Fault(verb, "both", step, leader, lasts=lasts, side=tuple(sorted({*side})))
            )
    return faults


def _recovery(rng: Random, names: tuple[str, ...], replicas: int) -> list[Fault]:
    """Crash a minority of the nodes for good, which is often a majority of the database's members.
    Operators then try twice to retire those nodes and to recover the database."""
    first_nodes = names[:replicas]
    candidates = rng.choice((names, first_nodes, first_nodes))
    dead = rng.sample(candidates, replicas // 2 + 1)
    survivors = [name for name in names if name not in dead]
    at = rng.choice((9000, 10_003, 10_010, 10_030, 14_000)) * MS
    faults = [Fault("crash", "machine", at, node, back=None) for node in dead]
    for attempt in (25, 40):
        faults += [
            Fault("retire", "node", attempt * SECOND, rng.choice(survivors), source=node)
            for node in dead
        ]
        faults += [
            Fault("recover", "database", (attempt + 3) * SECOND, node, DATABASE)
            for node in rng.sample(survivors, rng.choice((1, 2)))
        ]
    return faults
