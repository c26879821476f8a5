"""Scenarios with operator commands under load.

Nodes are retired (P64), decommissioned (R68) or started twice under one peer id (P63). Databases
are resized (R9) or dropped (R8), and API keys are created and revoked (P23).
"""

from __future__ import annotations

from random import Random
from typing import Final

from protocol import limits
from sim.scenario.scenario import Fault, Machines, Scenario, Traffic

MS: Final = limits.MILLISECOND
FORMED: Final = 8 * limits.SECOND
LASTS: Final = 70 * limits.SECOND
DATABASES: Final = ("shop/d0", "shop/d1")


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/operators/{seed}")
    count = rng.choice((4, 5, 5))
    names = tuple(f"n{i}" for i in range(1, count + 1))
    machines = Machines(
        names=names,
        count=count,
        replication_factor=rng.choice((1, 3, 3)),
        health_interval=rng.choice((1, 3)) * limits.SECOND,
        hibernation_timeout=rng.choice((1, 3)) * limits.SECOND,
        stop_timeout=limits.SECOND,
        replace_after=rng.choice((0, 5)) * limits.SECOND,
        maintenance=rng.choice((0, 10)) * limits.SECOND,
    )
    draw_operation = rng.choice((_retirement, _maintenance, _maintenance, _second_process))
    faults = draw_operation(rng, names)
    faults += _keys(rng, names)
    faults += _resizes(seed, names)
    faults += drops(f"operators/{seed}", names, DATABASES, (FORMED, 40_000))
    for _ in range(rng.choice((0, 0, 2))):
        verb, target = rng.choice((("kill", "node"), ("kill", "rqlited"), ("hold", "out")))
        faults.append(Fault(verb, target, _when(rng), node=rng.choice(names), lasts=3000 * MS))
    return Scenario(
        title=f"generated from seed {seed}: operators of {count} nodes",
        seed=seed,
        lasts=LASTS,
        machines=machines,
        workload=tuple(
            Traffic(
                database,
                _when(rng),
                name,
                LASTS,
                rng.choice((2, 5, 9)) * limits.SECOND,
                writes=0.6,
            )
            for database in DATABASES
            for name in rng.sample(names, 2)
        ),
        faults=tuple(faults),
    )


def _when(rng: Random) -> int:
    return FORMED + rng.randrange(0, 40_000) * MS


def _retirement(rng: Random, names: tuple[str, ...]) -> list[Fault]:
    """Draw the retirement of a node, whose machine has usually died for good, but sometimes still
    runs. An operator sends the command to one or two of the other nodes."""
    dead, *others = rng.sample(names, len(names))
    at = _when(rng)
    crashes = [Fault("crash", "machine", at, node=dead, back=None)] if rng.random() < 0.7 else []
    commands = [
        Fault("retire", "node", at + rng.randrange(0, 15_000) * MS, node=node, source=dead)
        for node in others
    ]
    return crashes + commands[: rng.choice((1, 1, 2))]


def _maintenance(rng: Random, names: tuple[str, ...]) -> list[Fault]:
    """Draw the decommission of one or two nodes. Each may later be recommissioned, or stopped,
    perhaps before its replicas have moved away."""
    faults: list[Fault] = []
    for leaver in rng.sample(names, rng.choice((1, 1, 2))):
        at = _when(rng)
        later = at + rng.choice((50, 1_500, 12_000)) * MS
        faults.append(Fault("decommission", "node", at, node=rng.choice(names), source=leaver))
        if rng.random() < 0.3:
            faults.append(
                Fault("recommission", "node", later, node=rng.choice(names), source=leaver)
            )
        elif rng.random() < 0.5:
            faults.append(Fault("stop", "node", later, node=leaver, back=20 * limits.SECOND))
    return faults


def _resizes(seed: int, names: tuple[str, ...]) -> list[Fault]:
    """Draw commands that change a database's number of replicas. A third of the scenarios have one
    or two, and the second may come before the first change is over."""
    rng = Random(f"torpor/operators/sizes/{seed}")
    return [
        Fault(
            "resize",
            "database",
            _when(rng),
            node=rng.choice(names),
            database=f"shop/d{rng.randrange(2)}",
            replicas=rng.randrange(1, len(names) + 1),
        )
        for _ in range(rng.choice((0, 0, 0, 0, 1, 2)))
    ]


DROP_FAULTS: Final = (
    ("partition", "both"),
    ("partition", "in"),
    ("partition", "out"),
    ("hold", "out"),
    ("kill", "node"),
    ("crash", "machine"),
    ("pause", "node"),
    ("pause", "rqlited"),
)
"""The faults that may hit a node while a database is being dropped, as (verb, target)."""


def drops(
    seed: str, names: tuple[str, ...], databases: tuple[str, ...], within: tuple[int, int]
) -> list[Fault]:
    """Draw commands that drop databases, sometimes on two nodes at once or together with a fault.
    Half of the seeds get none. ``within`` is the period for the drops: its start in µs, and its
    length in ms."""
    rng = Random(f"torpor/drops/{seed}")
    faults: list[Fault] = []
    for _ in range(rng.choice((0, 0, 0, 1, 2, 3))):
        at = within[0] + rng.randrange(0, within[1]) * MS
        database = rng.choice(databases)
        node_count = rng.choice((1, 1, 2))
        for number, node in enumerate(rng.sample(names, node_count)):
            delay = number * 300 * MS
            faults.append(Fault("drop", "database", at + delay, node=node, database=database))
        if rng.random() < 0.5:
            verb, target = rng.choice(DROP_FAULTS)
            victim = rng.choice(names)
            after = rng.choice((0, 1, 2, 5, 30, 600, 2500))
            lasts = rng.choice((300, 2000, 8000, 20_000)) * MS
            side = (victim,) if verb in ("partition", "hold") else ()
            faults.append(
                Fault(
                    verb, target, at + after * MS, node=victim, lasts=lasts, back=lasts, side=side
                )
            )
    return faults


def _second_process(rng: Random, names: tuple[str, ...]) -> list[Fault]:
    return [Fault("duplicate", "node", _when(rng), node=rng.choice(names))]


def _keys(rng: Random, names: tuple[str, ...]) -> list[Fault]:
    """Draw commands that create API keys and revoke them, each on a random node. A revocation may
    reach its node before that node has learned of the key."""
    faults: list[Fault] = []
    for number in range(rng.choice((0, 1, 3))):
        at = _when(rng)
        faults.append(Fault("create", "key", at, node=rng.choice(names), key=f"k{number}"))
        faults.append(
            Fault(
                "revoke",
                "key",
                at + rng.choice((5, 800, 9000)) * MS,
                node=rng.choice(names),
                key=f"k{number}",
            )
        )
    return faults
