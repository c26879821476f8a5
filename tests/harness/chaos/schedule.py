"""Derives the faults of a run from its seed, and injects them.

No schedule exceeds what the cluster promises to survive. At most two machines are disturbed at a
time, except in a blackout, which cuts the power of all. A machine is only lost while every database
has three replicas. Only the oldest machine's disk flips bytes, because damage lasts until somebody
reads it.
"""

from __future__ import annotations

import math
import random
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from itertools import product
from typing import Final, Literal

import trio
from attrs import define, field, frozen

from runtime.cli.spawned.cluster import node_rpc
from tests.harness import faults
from tests.harness.faults import Target
from tests.harness.journal import Journal
from tests.harness.machines import Machine, until
from torpor.cli.rpc import Rejected, Unreachable

type Kind = Literal[
    "kill",
    "restart",
    "freeze",
    "power",
    "blackout",
    "lossy",
    "clock",
    "one-way",
    "partition",
    "isolated",
    "one-link",
    "libp2p",
    "raft",
    "disk",
    "frozen-disk",
    "hung-disk",
    "slow-disk",
    "syscall",
    "flip",
    "loss",
    "join",
]


WEIGHTS: Final[dict[Kind, int]] = {
    "kill": 5,
    "restart": 2,
    "freeze": 3,
    "power": 3,
    "lossy": 3,
    "clock": 2,
    "one-way": 3,
    "partition": 2,
    "isolated": 2,
    "one-link": 2,
    "libp2p": 3,
    "raft": 3,
    "disk": 2,
    "frozen-disk": 2,
    "hung-disk": 2,
    "slow-disk": 2,
    "syscall": 4,
    "flip": 3,
}
"""The relative frequencies of the transient faults. Losses and joins have fixed times."""
CERTAIN: Final[tuple[tuple[float, Kind, int], ...]] = (
    (0.05, "power", 1),
    (0.15, "lossy", 1),
    (0.35, "kill", 1),
    (0.55, "power", 2),
    (0.7, "blackout", 0),
    (0.8, "flip", 1),
)
"""Faults that even a short run has: the fraction of the run after which each is due, its kind, and
the number of its machines, or 0 for all. A long run repeats them every :data:`LOSSES` seconds."""
PACKET_LOSS: Final = (0.02, 0.1, 0.3)
"""The shares of its packets that a lossy link drops."""
TARGETS: Final[dict[Target, int]] = {"machine": 1, "node": 2, "worker": 1, "relay": 2, "rqlited": 4}
SHORT_OR_LONG: Final = (3.0, 15.0)
"""The most seconds of a transient fault."""
CLOCK_OFFSETS: Final = (3600, 30 * 86400, 3650 * 86400)
"""Seconds by which a wrong clock is ahead or behind."""
FIRST_LOSS: Final = 0.25
"""One machine is lost after this fraction of a short run."""
LOSSES: Final = 300.0
"""Seconds between two such machines, and the latest time of the first."""
JOIN_DELAY: Final = (10.0, 30.0)
"""Seconds until another one takes its place in the cluster."""
ALMOST_FULL: Final = (64 << 20, 1.0)
"""Free bytes, and seconds, before a disk is full: less than half of what a node keeps free."""
REPAIR_TIMEOUT: Final = 120.0


@frozen
class Fault:
    """``at`` is in seconds of the run. ``machines`` are the numbers of those affected, or of one
    side of a partition. ``others`` are the senders that a one-way partition blocks, or the machines
    from which a link or one service is cut."""

    at: float
    kind: Kind
    machines: tuple[int, ...]
    seconds: float = 0.0
    target: Target = "machine"
    others: tuple[int, ...] = ()


def schedule(seed: int, seconds: float, size: int) -> list[Fault]:
    """All faults of a run of so many seconds, which begins with ``size`` machines, in the order of
    their times. Each is over when the run is."""
    chance = random.Random(f"faults of {seed}")
    present = list(range(1, size + 1))
    planned: list[Fault] = []
    coming = _losses(chance, seconds)
    certain = _certain(seconds)
    kinds = _transient_kinds(chance)
    at = chance.uniform(1, 4)
    while at < seconds - 2:
        if coming and at >= coming[0][0]:
            kind = coming.pop(0)[1]
            if kind == "loss":
                planned.append(Fault(at, kind, (present.pop(chance.randrange(len(present))),)))
            else:
                size += 1
                present.append(size)
                planned.append(Fault(at, kind, (size,)))
            at += chance.uniform(1, 3)
            continue
        if certain and at >= certain[0][0]:
            _, kind, count = certain.pop(0)
            affected = tuple(sorted(chance.sample(present, count or len(present))))
            if kind == "flip":
                affected = (present[0],)
            duration = min(chance.uniform(1, 5), seconds - 1 - at)
            planned.append(Fault(at, kind, affected, duration))
            at += duration + chance.uniform(0.5, 5)
            continue
        some = chance.sample(present, 1 if chance.random() < 0.7 else 2)
        room = min(seconds - 1, coming[0][0] if coming else seconds) - at
        its = [transient(chance, next(kinds), at, room, machine, present) for machine in some]
        planned += its
        at += max(fault.seconds for fault in its) + chance.uniform(0.5, 5)
    return sorted(planned, key=lambda fault: fault.at)


def _certain(seconds: float) -> list[tuple[float, Kind, int]]:
    period = min(seconds, LOSSES)
    return [
        ((number + fraction) * period, kind, count)
        for number in range(math.ceil(seconds / period))
        for fraction, kind, count in CERTAIN
    ]


def _losses(chance: random.Random, seconds: float) -> list[tuple[float, Kind]]:
    found: list[tuple[float, Kind]] = []
    at = min(FIRST_LOSS * seconds, LOSSES)
    while at < seconds:
        found.append((at, "loss"))
        found.append((at + chance.uniform(*JOIN_DELAY), "join"))
        at += LOSSES
    return found


def _transient_kinds(chance: random.Random) -> Iterator[Kind]:
    """Yield kinds without end, by :data:`WEIGHTS`. Each that is not :data:`CERTAIN` first comes once,
    because by chance alone no short run would have them all."""
    certain = {kind for _, kind, _ in CERTAIN}
    first: list[Kind] = [kind for kind in WEIGHTS if kind not in certain]
    chance.shuffle(first)
    yield from first
    while True:
        yield random_kind(chance)


def random_kind(chance: random.Random) -> Kind:
    return chance.choices(list(WEIGHTS), list(WEIGHTS.values()))[0]


def transient(
    chance: random.Random, kind: Kind, at: float, room: float, one: int, present: list[int]
) -> Fault:
    """A transient fault of the machine ``one`` that is over within ``room`` seconds."""
    seconds = min(room, chance.choice(SHORT_OR_LONG) * chance.uniform(0.1, 1))
    target = chance.choices(list(TARGETS), list(TARGETS.values()))[0]
    others = tuple(sorted(chance.sample([machine for machine in present if machine != one], 2)))
    if kind == "flip":
        return Fault(at, kind, (present[0],), seconds)
    if kind == "partition":
        return Fault(at, kind, (one, others[0]), seconds)
    if kind == "one-link":
        return Fault(at, kind, (one,), seconds, others=(chance.choice(others),))
    if kind == "one-way":
        return Fault(at, kind, (one,), seconds, others=others[: chance.randint(1, 2)])
    if kind in ("libp2p", "raft"):
        everybody = tuple(machine for machine in present if machine != one)
        return Fault(at, kind, (one,), seconds, others=chance.choice((others, everybody)))
    return Fault(at, kind, (one,), seconds, target)


@define
class Injector:
    """Plays a schedule. ``join`` starts a new machine under a number, and ``replicated`` returns
    whether every database has all its replicas."""

    machines: Mapping[int, Machine]
    journal: Journal
    join: Callable[[int], Awaitable[None]]
    replicated: Callable[[], Awaitable[bool]]
    _stayed: list[int] = field(init=False, factory=list[int])
    _substitutes: dict[int, int] = field(init=False, factory=dict[int, int])
    """A machine that could not be lost plays the part of the next one that would have joined."""

    async def play(self, planned: Iterable[Fault]) -> None:
        """Returns when the last fault has ended."""
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for fault in planned:
                await trio.sleep_until(began + fault.at)
                number = fault.machines[0]
                if fault.kind != "join":
                    nursery.start_soon(self._inject, fault)
                elif self._stayed:
                    self._substitutes[number] = stayed = self._stayed.pop(0)
                    self.journal.log(f"node {number} does not join: node {stayed} has stayed")
                else:
                    await self.join(number)
                    faults.record(self.machines[number], "join", "joins")

    def _resolve(self, numbers: Iterable[int]) -> list[Machine]:
        return [self.machines[self._substitutes.get(number, number)] for number in numbers]

    async def _inject(self, fault: Fault) -> None:
        affected, seconds = self._resolve(fault.machines), fault.seconds
        machine = affected[0]
        if machine.lost:
            return
        match fault.kind:
            case "kill":
                faults.kill(machine, fault.target, seconds)
            case "restart":
                faults.restart(machine, seconds)
            case "freeze":
                await faults.freeze(machine, fault.target, seconds)
            case "power":
                await faults.cut_power(affected, f"power of {len(affected)}", seconds)
            case "blackout":
                # This includes a machine whose loss still waits for a repair.
                present = [machine for machine in self.machines.values() if not machine.lost]
                await faults.cut_power(present, "power of all", seconds)
            case "lossy" if machine.cable.delay_line is None:
                self.journal.log(f"node {machine.number} has no delay line to lose packets in")
            case "lossy":
                share = random.Random(fault.at).choice(PACKET_LOSS)
                await faults.lose_packets(machine, share, seconds)
            case "clock":
                chance = random.Random(fault.at)
                offset = chance.choice((-1, 1)) * chance.choice(CLOCK_OFFSETS)
                if fault.target in ("machine", "node"):
                    # The node then starts with the wrong clock.
                    faults.kill(machine, fault.target, restart_delay=0)
                await faults.shift_clock(machine, offset, seconds)
            case "one-way":
                await faults.one_way_partition(machine, self._resolve(fault.others), seconds)
            case "partition" | "isolated":
                others = [machine for machine in self.machines.values() if machine not in affected]
                await faults.partition(affected, others, fault.kind, seconds)
            case "one-link":
                await faults.partition(affected, self._resolve(fault.others), fault.kind, seconds)
            case "libp2p" | "raft":
                await faults.cut_port(machine, self._resolve(fault.others), fault.kind, seconds)
            case "disk" if not machine.node.running:
                # Its node could not start then.
                self.journal.log(f"node {machine.number} is down, so its disk is not filled")
            case "disk":
                await faults.fill_disk(machine, ALMOST_FULL, (0, seconds))
            case "frozen-disk" | "hung-disk" | "slow-disk":
                await faults.stall_disk(machine, fault.kind, seconds)
            case "syscall":
                await faults.fail_call(machine, fault.target, random.Random(fault.at), seconds)
            case "flip":
                faults.flip_bytes(machine, random.Random(fault.at))
            case _:
                await self._lose(machine)

    async def _lose(self, machine: Machine) -> None:
        """Lose a machine once no repair is under way. If that moment never comes, it stays.

        The previously lost machine was replaced without help. It is retired now, as an operator
        would, or dead nodes would become the majority one day (P64)."""
        await until(self._retire, REPAIR_TIMEOUT)
        if await until(self.replicated, REPAIR_TIMEOUT) is None:
            self.journal.log(f"node {machine.number} stays: a database lacks a replica")
            self._stayed.append(machine.number)
        else:
            faults.lose_machine(machine)

    async def _retire(self) -> bool:
        """Retire all lost machines on every running node. Returns whether that succeeded."""
        try:
            for lost, other in product(self.machines.values(), repeat=2):
                if lost.lost and not other.lost and other.node.running:
                    await node_rpc(other.node, "retire", peer=lost.node.peer)
        except Rejected, Unreachable:
            return False
        return True
