"""Short scenarios of one database whose members change, with faults at the steps of the change.

A machine dies, is retired or drained, loses its disk, or the database gets another number of
replicas. A second such event, or a drop, may come in the middle. In other families a fault meets
these few milliseconds only by luck (P50–P54).
"""

from __future__ import annotations

from random import Random
from typing import Final

from attrs import evolve

from protocol.limits import SECOND
from sim.generators import creations, shared_ports
from sim.generators.durability import ASKED, BORN, DATABASE
from sim.generators.generate import MS
from sim.scenario.scenario import Fault, Machines, Moment, Scenario, Traffic

ENDS: Final = 24 * SECOND
REPLICAS: Final = 3
STEPS: Final = (
    *("woken for a repair", "replacement needed", "newcomer named", "new member", "member again"),
    *("RemoveVoters", "VotersRemoved", "member replaced", "member taken in anew", "copy begun"),
    *("copy complete", "lead given up", "member left", "replaced here", "database dropped"),
)


def scenario(seed: int) -> Scenario:
    chance = Random(f"torpor/members/{seed}")
    names = tuple(f"n{i}" for i in range(1, chance.choice((4, 4, 4, 5)) + 1))
    machines = Machines(
        names=names,
        count=len(names),
        replication_factor=REPLICAS,
        health_interval=2 * SECOND,
        hibernation_timeout=chance.choice((1, 3)) * SECOND,
        stop_timeout=SECOND,
        replace_after=2 * SECOND,
        late=names[-1:] if chance.random() < 0.3 else (),
    )
    faults = _change(chance, names, BORN + chance.randrange(4000) * MS)
    faults += [Fault("start", "node", _some_time(chance), node) for node in machines.late]
    for make, counts in ((creations.fault, (0, 4, 12)), (creations.lost_message, (0, 8, 30))):
        faults += [
            evolve(make(chance, names), at=_step(chance)) for _ in range(chance.choice(counts))
        ]
    faults += [_order(chance, names, _step(chance)) for _ in range(chance.choice((0, 0, 4)))]
    faults += [_cut(chance, names) for _ in range(chance.choice((0, 0, 2)))]
    times = [ASKED, *(chance.choice((_step, _some_time))(chance) for _ in range(6))]
    clients = [
        Traffic(DATABASE, at, chance.choice(names[:-1]), queries=3, writes=0.7, strong=True)
        for at in times
    ]
    generated = Scenario(
        "the members of a database change",
        seed=seed,
        lasts=ENDS,
        machines=machines,
        workload=(*clients, *_cold_readers(Random(f"torpor/members/cold/{seed}"), names[:-1])),
        faults=tuple(faults),
    )
    return shared_ports.sometimes(generated)


def _cold_readers(chance: Random, names: tuple[str, ...]) -> list[Traffic]:
    """They want the newest rows, and do not wait for a wake (P35). A node that was cut off, or was
    replaced, may still have a sealed copy."""
    after_a_sleep = [Moment("sleep sealed", n, chance.choice((0, 5, 900)) * MS) for n in (1, 4)]
    times = [*after_a_sleep, _step(chance), *(_some_time(chance) for _ in range(3))]
    return [Traffic(DATABASE, at, chance.choice(names), writes=0.0, cold=True) for at in times]


def _some_time(chance: Random) -> int:
    return chance.randrange(BORN // MS, ENDS // MS) * MS


def _step(chance: Random) -> Moment:
    return Moment(chance.choice(STEPS), 1, chance.choice((0, 0, 1, 2, 5, 50, 300)) * MS)


def _cut(chance: Random, names: tuple[str, ...]) -> Fault:
    """Two machines lose each other, while all others hear both (P50)."""
    one, other = chance.sample(names, 2)
    at, lasts = chance.choice((_step, _some_time))(chance), chance.choice((500, 4000, 12_000)) * MS
    return Fault("partition", chance.choice(("both", "out")), at, one, lasts=lasts, source=other)


def _change(chance: Random, names: tuple[str, ...], at: int) -> list[Fault]:
    """Why the members change. A machine that comes back does so around its replacement."""
    struck, other = chance.sample(names[:-1], 2)
    dies = Fault("crash", "machine", at, struck, back=None)
    back = chance.randrange(5000, 11_000) * MS
    wiped = "disk" if back // MS % 3 else "databases"  # no draw of its own: old seeds keep theirs
    return chance.choice(
        (
            [dies],
            [evolve(dies, back=back)],
            [dies, Fault("retire", "node", at + chance.randrange(3000) * MS, other, source=struck)],
            [Fault("partition", chance.choice(("both", "out")), at, struck, lasts=back)],
            [Fault("wipe", wiped, at, struck, back=chance.choice((0, back)))],
            [Fault("drain", "node", at, other, source=struck)],
            [_order(chance, names, at)],
        )
    )


def _order(chance: Random, names: tuple[str, ...], at: int | Moment) -> Fault:
    """What an operator may want. Fewer replicas could not bear the machine that is lost."""
    node, named = chance.choice(names), chance.choice(names)
    replicas = chance.randint(REPLICAS, len(names))
    return chance.choice(
        (
            Fault(chance.choice(("drain", "drain", "keep")), "node", at, node, source=named),
            Fault("resize", "database", at, node, DATABASE, replicas=replicas),
            Fault("drop", "database", at, node, DATABASE),
        )
    )
