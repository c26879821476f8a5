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
    "repair begun",
    "fenced",
    "reconfigured",
    "replacement needed",
    "candidate nominated",
    "new member",
    "member rejoining",
    "RemoveVoters",
    "VotersRemoved",
    "member replaced",
    "member readmitted",
    "copy begun",
    "copy complete",
    "handover begun",
    "member left",
    "replaced here",
    "database dropped",
)
"""The events of a change of members at which a fault, a command or a client may begin."""


def scenario(seed: int) -> Scenario:
    rng = Random(f"torpor/members/{seed}")
    count = rng.choice((4, 4, 4, 5))
    names = tuple(f"n{i}" for i in range(1, count + 1))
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
    for _ in range(rng.choice((0, 4, 12))):
        faults.append(evolve(creations.fault(rng, names), at=_step(rng)))
    for _ in range(rng.choice((0, 8, 30))):
        faults.append(evolve(creations.lost_message(rng, names), at=_step(rng)))
    faults += [_command(rng, names, _step(rng)) for _ in range(rng.choice((0, 0, 4)))]
    faults += [_cut(rng, names) for _ in range(rng.choice((0, 0, 2)))]
    faults += _interruption(Random(f"torpor/members/interruption/{seed}"))
    later_times = [_step_or_time(rng) for _ in range(6)]
    clients = [
        Traffic(DATABASE, at, rng.choice(names[:-1]), queries=3, writes=0.7, strong=True)
        for at in (FIRST_QUERY, *later_times)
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
    """In a quarter of the scenarios, crash the leader's machine when it has removed a voter from
    Raft, but has not yet updated the database's record. Random faults seldom hit that gap."""
    back = rng.choice((500, 3000)) * MS
    cut = Fault("crash", "machine", Moment("VotersRemoved", 1, 0), ALL, back=back)
    return [cut] if rng.random() < 0.25 else []


def _cold_readers(rng: Random, names: tuple[str, ...]) -> list[Traffic]:
    """Draw reads that may be answered from a hibernating replica's file without a wake, but only if
    that file has all writes (P35). They matter here because a node that was cut off or replaced may
    still have an outdated file."""
    after_a_sleep = [Moment("sleep sealed", n, rng.choice((0, 5, 900)) * MS) for n in (1, 4)]
    during_change = _step(rng)
    fixed_times = [_some_time(rng) for _ in range(3)]
    times = [*after_a_sleep, during_change, *fixed_times]
    return [Traffic(DATABASE, at, rng.choice(names), writes=0.0, cold=True) for at in times]


def _some_time(rng: Random) -> int:
    return rng.randrange(CREATED // MS, ENDS // MS) * MS


def _step(rng: Random) -> Moment:
    return Moment(rng.choice(STEPS), 1, rng.choice((0, 0, 1, 2, 5, 50, 300)) * MS)


def _step_or_time(rng: Random) -> int | Moment:
    draw = rng.choice((_step, _some_time))
    return draw(rng)


def _cut(rng: Random, names: tuple[str, ...]) -> Fault:
    """Draw a fault that cuts the link between two machines, while all others still reach both
    (P50)."""
    first, other = rng.sample(names, 2)
    at = _step_or_time(rng)
    lasts = rng.choice((500, 4000, 12_000)) * MS
    return Fault("partition", rng.choice(("both", "out")), at, first, lasts=lasts, source=other)


def _change(rng: Random, names: tuple[str, ...], at: int) -> list[Fault]:
    """Draw the faults or the command that make the database's members change, beginning at the time
    ``at``. A machine that comes back does so at about the time at which it is replaced."""
    victim, other = rng.sample(names[:-1], 2)
    dies = Fault("crash", "machine", at, victim, back=None)
    back = rng.randrange(5000, 11_000) * MS
    # Derive this choice from ``back``. A new draw would change the scenarios of existing seeds.
    wiped = "disk" if back // MS % 3 else "databases"
    outage = evolve(dies, back=back)
    retire = Fault("retire", "node", at + rng.randrange(3000) * MS, other, source=victim)
    partition = Fault("partition", rng.choice(("both", "out")), at, victim, lasts=back)
    wipe = Fault("wipe", wiped, at, victim, back=rng.choice((0, back)))
    decommission = Fault("decommission", "node", at, other, source=victim)
    command = _command(rng, names, at)
    causes = ([dies], [outage], [dies, retire], [partition], [wipe], [decommission], [command])
    return rng.choice(causes)


def _command(rng: Random, names: tuple[str, ...], at: int | Moment) -> Fault:
    """Draw an operator's command: a decommission, a recommission, a resize or a drop. A resize
    never goes below ``REPLICAS``, because a database with fewer replicas might not survive the
    scenario's lost node."""
    node = rng.choice(names)
    named = rng.choice(names)
    replicas = rng.randint(REPLICAS, len(names))
    verb = rng.choice(("decommission", "decommission", "recommission"))
    return rng.choice(
        (
            Fault(verb, "node", at, node, source=named),
            Fault("resize", "database", at, node, DATABASE, replicas=replicas),
            Fault("drop", "database", at, node, DATABASE),
        )
    )
