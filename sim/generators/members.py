"""Short scenarios of one database's reconfiguration, with faults at its steps (P50–P54).

A node dies, is retired or decommissioned, or loses its disk, or the database is resized. A second
such event, or a drop, may overlap. Other generators hit these few milliseconds only by luck.
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from protocol.limits import SECOND
from sim.generators import creations
from sim.generators.basic import MS
from sim.generators.durability import CREATED, DATABASE, FIRST_QUERY
from sim.scenario.scenario import ALL, Fault, Machines, Moment, Scenario, Traffic

ENDS: Final = 24 * SECOND
REPLICAS: Final = 3
STEPS: Final = (
    *(
        "repair begun",
        "fenced",
        "reconfigured",
        "replacement needed",
        "candidate nominated",
        "new member",
        "member rejoining",
    ),
    *("RemoveVoters", "VotersRemoved", "member replaced", "member readmitted", "copy begun"),
    *("copy complete", "handover begun", "member left", "replaced here", "database dropped"),
)


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/members/{seed}")
    names = tuple(f"n{i}" for i in range(1, rng.choice((4, 4, 4, 5)) + 1))
    machines = Machines(
        names=names,
        count=len(names),
        replication_factor=REPLICAS,
        health_interval=2 * SECOND,
        hibernation_timeout=rng.choice((1, 3)) * SECOND,
        stop_timeout=SECOND,
        replace_after=2 * SECOND,
        late=names[-1:] if rng.random() < 0.3 else (),
    )
    faults = _change(rng, names, CREATED + rng.randrange(4000) * MS)
    faults += [Fault("start", "node", _some_time(rng), node) for node in machines.late]
    for make, counts in ((creations.fault, (0, 4, 12)), (creations.lost_message, (0, 8, 30))):
        faults += [evolve(make(rng, names), at=_step(rng)) for _ in range(rng.choice(counts))]
    faults += [_order(rng, names, _step(rng)) for _ in range(rng.choice((0, 0, 4)))]
    faults += [_cut(rng, names) for _ in range(rng.choice((0, 0, 2)))]
    faults += _interruption(Random(f"torpor/members/interruption/{seed}"))
    times = [FIRST_QUERY, *(rng.choice((_step, _some_time))(rng) for _ in range(6))]
    clients = [
        Traffic(DATABASE, at, rng.choice(names[:-1]), queries=3, writes=0.7, strong=True)
        for at in times
    ]
    return Scenario(
        "the members of a database change",
        seed=seed,
        lasts=ENDS,
        machines=machines,
        workload=(*clients, *_cold_readers(Random(f"torpor/members/cold/{seed}"), names[:-1])),
        faults=tuple(faults),
    )


def _interruption(rng: Random) -> list[Fault]:
    """Perhaps cut the power of whichever leader removes a voter, before the record says so. A fault
    on a random node at a random step seldom does that."""
    back = rng.choice((500, 3000)) * MS
    cut = Fault("crash", "machine", Moment("VotersRemoved", 1, 0), ALL, back=back)
    return [cut] if rng.random() < 0.25 else []


def _cold_readers(rng: Random, names: tuple[str, ...]) -> list[Traffic]:
    """Draw readers that need current data without a wake (P35). They matter here because a node
    that was cut off or replaced may still have a sealed copy."""
    after_a_sleep = [Moment("sleep sealed", n, rng.choice((0, 5, 900)) * MS) for n in (1, 4)]
    times = [*after_a_sleep, _step(rng), *(_some_time(rng) for _ in range(3))]
    return [Traffic(DATABASE, at, rng.choice(names), writes=0.0, cold=True) for at in times]


def _some_time(rng: Random) -> int:
    return rng.randrange(CREATED // MS, ENDS // MS) * MS


def _step(rng: Random) -> Moment:
    return Moment(rng.choice(STEPS), 1, rng.choice((0, 0, 1, 2, 5, 50, 300)) * MS)


def _cut(rng: Random, names: tuple[str, ...]) -> Fault:
    """Cut the link between two machines, while all others still reach both (P50)."""
    first, other = rng.sample(names, 2)
    at = rng.choice((_step, _some_time))(rng)
    lasts = rng.choice((500, 4000, 12_000)) * MS
    return Fault("partition", rng.choice(("both", "out")), at, first, lasts=lasts, source=other)


def _change(rng: Random, names: tuple[str, ...], at: int) -> list[Fault]:
    """Draw the faults or the command that cause the members to change. A machine that comes back
    does so around the time of its replacement."""
    victim, other = rng.sample(names[:-1], 2)
    dies = Fault("crash", "machine", at, victim, back=None)
    back = rng.randrange(5000, 11_000) * MS
    # Derive this choice from ``back``. A new draw would change the scenarios of existing seeds.
    wiped = "disk" if back // MS % 3 else "databases"
    return rng.choice(
        (
            [dies],
            [evolve(dies, back=back)],
            [dies, Fault("retire", "node", at + rng.randrange(3000) * MS, other, source=victim)],
            [Fault("partition", rng.choice(("both", "out")), at, victim, lasts=back)],
            [Fault("wipe", wiped, at, victim, back=rng.choice((0, back)))],
            [Fault("decommission", "node", at, other, source=victim)],
            [_order(rng, names, at)],
        )
    )


def _order(rng: Random, names: tuple[str, ...], at: int | Moment) -> Fault:
    """Draw an operator's command. A resize never goes below ``REPLICAS``, because a database with
    fewer replicas could not survive the lost node."""
    node = rng.choice(names)
    named = rng.choice(names)
    replicas = rng.randint(REPLICAS, len(names))
    return rng.choice(
        (
            Fault(
                rng.choice(("decommission", "decommission", "recommission")),
                "node",
                at,
                node,
                source=named,
            ),
            Fault("resize", "database", at, node, DATABASE, replicas=replicas),
            Fault("drop", "database", at, node, DATABASE),
        )
    )
