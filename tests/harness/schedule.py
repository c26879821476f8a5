"""What goes wrong in a run, to whom, when and for how long. All of it follows from the seed. What
it meets is the machine's.

Law: no fault destroys what the cluster has promised to keep. At most two machines are disturbed at
one time, and only one machine may be gone for good before its databases have three copies again.
"""

from __future__ import annotations

import random
from typing import Final, Literal, TypeAlias

from attrs import frozen

Kind: TypeAlias = Literal[
    "kill", "freeze", "power", "deaf", "partition", "disk", "ports", "gone", "join"
]
What: TypeAlias = Literal["machine", "node", "worker", "rqlited"]

WEIGHTS: Final[dict[Kind, int]] = {
    "kill": 5,
    "freeze": 3,
    "power": 3,
    "deaf": 3,
    "partition": 2,
    "disk": 2,
    "ports": 2,
}
"""Of those that pass. The other two have times of their own."""
WHAT: Final[dict[What, int]] = {"machine": 1, "node": 2, "worker": 1, "rqlited": 4}
SHORT_OR_LONG: Final = (3.0, 15.0)
"""The most seconds of a fault that passes."""
FIRST_LOSS: Final = 0.25
"""So far into a short run, one machine is gone for good."""
LOSSES: Final = 300.0
"""Seconds between two such machines, and the latest time of the first."""
NEWCOMER: Final = (10.0, 30.0)
"""Seconds until another one takes its place in the cluster."""


@frozen
class Fault:
    """``at``: seconds of the run. ``machines``: numbers of those that it strikes, or that stand on
    one side of a partition. ``others``: whom a deaf one does not hear."""

    at: float
    kind: Kind
    machines: tuple[int, ...]
    seconds: float = 0.0
    what: What = "machine"
    others: tuple[int, ...] = ()


def schedule(seed: int, seconds: float, size: int) -> list[Fault]:
    """All faults of a run of so many seconds, which begins with ``size`` machines, in the order of
    their times. Each is over when the run is."""
    chance = random.Random(f"faults of {seed}")
    present = list(range(1, size + 1))
    faults: list[Fault] = []
    coming = _losses(chance, seconds)
    at = chance.uniform(1, 4)
    while at < seconds - 2:
        if coming and at >= coming[0][0]:
            kind = coming.pop(0)[1]
            if kind == "gone":
                faults.append(Fault(at, kind, (present.pop(chance.randrange(len(present))),)))
            else:
                size += 1
                present.append(size)
                faults.append(Fault(at, kind, (size,)))
            at += chance.uniform(1, 3)
            continue
        some = chance.sample(present, 1 if chance.random() < 0.7 else 2)
        room = min(seconds - 1, coming[0][0] if coming else seconds) - at
        its = [_passing(chance, at, room, one, present) for one in some]
        faults += its
        at += max(fault.seconds for fault in its) + chance.uniform(0.5, 5)
    return sorted(faults, key=lambda fault: fault.at)


def _losses(chance: random.Random, seconds: float) -> list[tuple[float, Kind]]:
    found: list[tuple[float, Kind]] = []
    at = min(FIRST_LOSS * seconds, LOSSES)
    while at < seconds:
        found.append((at, "gone"))
        found.append((at + chance.uniform(*NEWCOMER), "join"))
        at += LOSSES
    return found


def _passing(chance: random.Random, at: float, room: float, one: int, present: list[int]) -> Fault:
    """A fault of the machine ``one`` that is over within ``room`` seconds."""
    kind = chance.choices(list(WEIGHTS), list(WEIGHTS.values()))[0]
    seconds = min(room, chance.choice(SHORT_OR_LONG) * chance.uniform(0.1, 1))
    what = chance.choices(list(WHAT), list(WHAT.values()))[0]
    others = tuple(sorted(chance.sample([each for each in present if each != one], 2)))
    if kind == "partition":
        return Fault(at, kind, (one, others[0]), seconds)
    if kind == "deaf":
        return Fault(at, kind, (one,), seconds, others=others[: chance.randint(1, 2)])
    return Fault(at, kind, (one,), seconds, what)
