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
    act = rng.choice((_retirement, _maintenance, _maintenance, _second_process))
    faults = [*act(rng, names), *_keys(rng, names), *_sizes(seed, names)]
    faults += drops(f"operators/{seed}", names, DATABASES, (FORMED, 40_000))
    faults += [
        Fault(
            *rng.choice((("kill", "node"), ("kill", "rqlited"), ("hold", "out"))),
            _when(rng),
            node=rng.choice(names),
            lasts=3000 * MS,
        )
        for _ in range(rng.choice((0, 0, 2)))
    ]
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
    """Draw the retirement of a node. Its machine dies for good, or the operator only believes so.
    The operator retires it through a node that still runs, and perhaps through a second one."""
    dead, *others = rng.sample(names, len(names))
    at = _when(rng)
    dies = [Fault("crash", "machine", at, node=dead, back=None)] if rng.random() < 0.7 else []
    orders = [
        Fault("retire", "node", at + rng.randrange(0, 15_000) * MS, node=node, source=dead)
        for node in others
    ]
    return dies + orders[: rng.choice((1, 1, 2))]


def _maintenance(rng: Random, names: tuple[str, ...]) -> list[Fault]:
    """Decommission one or two nodes. One may be recommissioned, or stopped before it is empty."""
    found: list[Fault] = []
    for leaver in rng.sample(names, rng.choice((1, 1, 2))):
        at = _when(rng)
        later = at + rng.choice((50, 1_500, 12_000)) * MS
        found.append(Fault("decommission", "node", at, node=rng.choice(names), source=leaver))
        if rng.random() < 0.3:
            found.append(
                Fault("recommission", "node", later, node=rng.choice(names), source=leaver)
            )
        elif rng.random() < 0.5:
            found.append(Fault("stop", "node", later, node=leaver, back=20 * limits.SECOND))
    return found


def _sizes(seed: int, names: tuple[str, ...]) -> list[Fault]:
    """In every third scenario an operator changes the number of a database's replicas, sometimes
    again before the first change is over."""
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


CUTS: Final = (
    *(("partition", "both"), ("partition", "in"), ("partition", "out"), ("hold", "out")),
    *(("kill", "node"), ("crash", "machine"), ("pause", "node"), ("pause", "rqlited")),
)
"""The faults that may hit a node while a database is being dropped."""


def drops(
    seed: str, names: tuple[str, ...], databases: tuple[str, ...], within: tuple[int, int]
) -> list[Fault]:
    """In half of the scenarios, drop databases, sometimes on two nodes at once or during a fault.
    ``within`` is the window for the drops: its start in µs, and its length in ms."""
    rng = Random(f"torpor/drops/{seed}")
    found: list[Fault] = []
    for _ in range(rng.choice((0, 0, 0, 1, 2, 3))):
        at = within[0] + rng.randrange(0, within[1]) * MS
        database = rng.choice(databases)
        found += [
            Fault("drop", "database", at + later * MS, node=node, database=database)
            for node, later in zip(rng.sample(names, rng.choice((1, 1, 2))), (0, 300), strict=False)
        ]
        if rng.random() < 0.5:
            verb, target = rng.choice(CUTS)
            victim = rng.choice(names)
            after = rng.choice((0, 1, 2, 5, 30, 600, 2500))
            lasts = rng.choice((300, 2000, 8000, 20_000)) * MS
            side = (victim,) if verb in ("partition", "hold") else ()
            found.append(
                Fault(
                    verb, target, at + after * MS, node=victim, lasts=lasts, back=lasts, side=side
                )
            )
    return found


def _second_process(rng: Random, names: tuple[str, ...]) -> list[Fault]:
    return [Fault("duplicate", "node", _when(rng), node=rng.choice(names))]


def _keys(rng: Random, names: tuple[str, ...]) -> list[Fault]:
    """Create API keys on one node and revoke them on another, sometimes before the second node has
    learned of them."""
    found: list[Fault] = []
    for number in range(rng.choice((0, 1, 3))):
        at = _when(rng)
        found.append(Fault("create", "key", at, node=rng.choice(names), key=f"k{number}"))
        found.append(
            Fault(
                "revoke",
                "key",
                at + rng.choice((5, 800, 9000)) * MS,
                node=rng.choice(names),
                key=f"k{number}",
            )
        )
    return found
