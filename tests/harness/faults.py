"""Does what the schedule says. Law: a fault has ended when its function returns, whatever happens
meanwhile, but for what the service manager and the nodes must mend by themselves."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping
from itertools import product
from typing import Final

import psutil
import trio
from attrs import evolve

from runtime.node.rpc import Rejected, Unreachable
from runtime.spawned import PortBlock
from runtime.spawned_cluster import node_rpc
from tests.harness.journal import Journal
from tests.harness.machines import Machine, send
from tests.harness.schedule import Fault, Kind, What

WORKER: Final = "runtime.gateway.worker"
RQLITED: Final = "rqlited"
ALMOST_FULL: Final = 64 << 20
"""Bytes that are left of the disk at first: less than half of what a node wants to keep free."""
NOTICED: Final = 1.0
"""Seconds until nothing is left."""
_THIEF: Final = """
import socket, sys
taken = []
for port in range(int(sys.argv[1]), int(sys.argv[2]) + 1, 2):
    thief = socket.socket()
    try:
        thief.bind(("0.0.0.0", port))
        thief.listen()
        taken.append(thief)
    except OSError:
        thief.close()
sys.stdin.read()
"""
"""Takes every other port of a range, where it is free, until its input ends."""
WHOLE_WITHIN: Final = 120.0


class Faults:
    """``machines``: by number. ``join`` switches a new one on. ``whole``: whether every database
    has all its copies, so that one may be lost."""

    def __init__(
        self,
        machines: Mapping[int, Machine],
        journal: Journal,
        block: PortBlock,
        join: Callable[[int], None],
        whole: Callable[[], Awaitable[bool]],
    ) -> None:
        self._machines, self._journal, self._block = machines, journal, block
        self._join, self._whole = join, whole
        self._stayed: list[int] = []
        self._stand_ins: dict[int, int] = {}
        self._kinds: dict[Kind, Callable[[Machine, Fault], Awaitable[None]]] = {
            "kill": self._kill,
            "freeze": self._freeze,
            "power": self._power,
            "deaf": self._deaf,
            "partition": self._partition,
            "disk": self._disk,
            "ports": self._ports,
            "gone": self._gone,
        }

    async def play(self, schedule: Iterable[Fault]) -> None:
        """Until the last fault has ended."""
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for planned in schedule:
                await trio.sleep_until(began + planned.at)
                machines, others = self._present(planned.machines), self._present(planned.others)
                fault, number = evolve(planned, machines=machines, others=others), machines[0]
                if fault.kind == "join" and self._stayed:
                    self._stand_ins[number] = stayed = self._stayed.pop(0)
                    self._journal.say(f"node {number} does not come: node {stayed} has stayed")
                elif fault.kind == "join":
                    self._journal.counts["fault: join"] += 1
                    self._journal.say(f"node {number} joins")
                    self._join(number)
                elif not self._machines[number].gone:
                    nursery.start_soon(self._kinds[fault.kind], self._machines[number], fault)

    def _present(self, numbers: tuple[int, ...]) -> tuple[int, ...]:
        """A machine that had to stay takes the part of the next one that would have come."""
        return tuple(self._stand_ins.get(number, number) for number in numbers)

    def _say(self, machine: Machine, fault: Fault, what: str) -> None:
        self._journal.counts[f"fault: {fault.kind}"] += 1
        self._journal.say(f"node {machine.number}: {what}")

    async def _kill(self, machine: Machine, fault: Fault) -> None:
        machine.away = fault.seconds
        self._say(machine, fault, f"SIGKILL to {_named(fault.what)}")
        send(_some(machine, fault.what), signal.SIGKILL)

    async def _freeze(self, machine: Machine, fault: Fault) -> None:
        its = _some(machine, fault.what)
        self._say(machine, fault, f"SIGSTOP to {_named(fault.what)} for {fault.seconds:.1f} s")
        try:
            send(its, signal.SIGSTOP)
            await trio.sleep(fault.seconds)
        finally:
            send(its, signal.SIGCONT)

    async def _power(self, machine: Machine, fault: Fault) -> None:
        """Nobody gets an end of a connection: the cable goes first."""
        assert machine.cable is not None
        self._say(machine, fault, f"no power for {fault.seconds:.1f} s")
        machine.away = fault.seconds
        try:
            machine.cable.pull()
            send(machine.cable.processes(), signal.SIGKILL)
            await trio.sleep(fault.seconds)
        finally:
            machine.cable.plug()

    async def _deaf(self, machine: Machine, fault: Fault) -> None:
        others = [self._machines[number] for number in fault.others]
        names = " and ".join(str(other.number) for other in others)
        self._say(machine, fault, f"does not hear node {names} for {fault.seconds:.1f} s")
        await self._cut([(other, machine) for other in others], fault.seconds)

    async def _partition(self, machine: Machine, fault: Fault) -> None:
        side = [self._machines[number] for number in fault.machines]
        others = [one for one in self._machines.values() if one not in side]
        names = " and ".join(str(one.number) for one in side)
        self._say(machine, fault, f"{names} are cut off for {fault.seconds:.1f} s")
        await self._cut([*product(side, others), *product(others, side)], fault.seconds)

    async def _cut(self, ways: list[tuple[Machine, Machine]], seconds: float) -> None:
        cables = [(one.cable, other.cable) for one, other in ways if one.cable and other.cable]
        try:
            for one, other in cables:
                one.lose(other)
            await trio.sleep(seconds)
        finally:
            for one, other in cables:
                one.reach(other)

    async def _disk(self, machine: Machine, fault: Fault) -> None:
        """It fills step by step, since a node has to see that it does. Where no node runs, nobody
        sees it: that fault is known (F134), and would hide others."""
        if machine.node is None:
            self._journal.say(f"node {machine.number}: its disk has room, since no node watches it")
            return
        self._say(machine, fault, f"its disk is full for {fault.seconds:.1f} s")
        try:
            machine.fill_disk(ALMOST_FULL)
            await trio.sleep(NOTICED)
            machine.fill_disk(0)
            await trio.sleep(fault.seconds)
        finally:
            machine.empty_disk()

    async def _ports(self, machine: Machine, fault: Fault) -> None:
        assert machine.cable is not None
        self._say(machine, fault, f"half of its ports are taken for {fault.seconds:.1f} s")
        first, last = self._block.raft
        thief = [*machine.cable.inside, sys.executable, "-c", _THIEF, str(first), str(last)]
        process = await trio.lowlevel.open_process(thief, stdin=subprocess.PIPE)
        try:
            await trio.sleep(fault.seconds)
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()

    async def _gone(self, machine: Machine, fault: Fault) -> None:
        """It waits for a moment in which no repair is under way. If none comes, it stays. The
        machine that went before it was replaced with nobody's help. Now an operator retires it, or
        the dead would be the majority one day (P64)."""
        assert machine.cable is not None
        await until(self._retire, WHOLE_WITHIN)
        if await until(self._whole, WHOLE_WITHIN) is None:
            self._journal.say(f"node {machine.number} stays: some database lacks a copy")
            self._stayed.append(machine.number)
            return
        self._say(machine, fault, "is gone for good")
        machine.gone = True
        machine.cable.pull()
        send(machine.cable.processes(), signal.SIGKILL)

    async def _retire(self) -> bool:
        """Whether every node that runs has retired all that are gone."""
        machines = tuple(self._machines.values())
        try:
            for gone, left in product(machines, repeat=2):
                if gone.gone and not left.gone and left.node is not None:
                    await node_rpc(left.node, "retire", peer=gone.peer)
        except (Rejected, Unreachable):
            return False
        return True


async def until(holds: Callable[[], Awaitable[bool]], within: float) -> float | None:
    """The seconds until it held; None if it never did."""
    began = trio.current_time()
    with trio.move_on_after(within):
        while not await holds():  # noqa: ASYNC110 (nobody calls back)
            await trio.sleep(0.5)
        return trio.current_time() - began
    return None


def _some(machine: Machine, what: What) -> list[psutil.Process]:
    """The whole machine, its node, its workers, or the rqlited that runs for longest."""
    if what == "machine":
        return machine.processes()
    if what == "node":
        return machine.processes()[:1]
    return machine.processes(WORKER) if what == "worker" else machine.processes(RQLITED)[:1]


def _named(what: What) -> str:
    return (
        "all processes"
        if what == "machine"
        else f"the {what}"
        if what != "rqlited"
        else "an rqlited"
    )
