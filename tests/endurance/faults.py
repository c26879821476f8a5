"""What happens to machines and processes. Law: each fault is over when its function returns, but
for what the service manager and the node must mend by themselves."""

from __future__ import annotations

import random
import resource
import shutil
import signal
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path

import psutil
import trio

from tests.endurance.acts import Storm
from tests.endurance.calm import APP
from tests.endurance.database import Database
from tests.endurance.ledger import SLOTS
from tests.harness.machines import Machine, send

WORKER = "runtime.gateway.worker"
RQLITED = "rqlited"


class Faults:
    """Chosen by ``chance``, on ``machines``, and while ``databases`` are written to."""

    def __init__(
        self, machines: Sequence[Machine], databases: Sequence[Database], chance: random.Random
    ) -> None:
        self.machines, self.databases, self.chance = machines, databases, chance
        self.journal = databases[0].journal
        self.kinds: dict[str, Callable[[Machine], Awaitable[str]]] = {
            "kill": self.kill,
            "stop": self.stop,
            "restart": self.restart,
            "memory": self.short_memory,
            "lose": self.lose_copy,
        }
        if any(machine.small for machine in machines):
            self.kinds["disk"] = self.full_disk

    async def blow(self, storm: Storm, kinds: Sequence[str]) -> None:
        """Faults of these kinds, one after the other, until the storm is over."""
        while kinds and storm.lasts:
            await storm.pause(self.chance.uniform(1, 8))
            if not storm.lasts:
                return
            kind = self.chance.choice(kinds)
            machine = (
                self.chance.choice(self.machines)
                if kind != "disk"
                else next(one for one in self.machines if one.small)
            )
            if description := await self.kinds[kind](machine):
                self.journal.counts[f"faults: {kind}"] += 1
                self.journal.say(f"node {machine.number}: {description}")

    def _some(self, machine: Machine) -> tuple[str, list[psutil.Process]]:
        """The whole machine, its node, a worker or an rqlited."""
        what = self.chance.choice(["machine", "node", "worker", "rqlited", "rqlited"])
        if what in ("machine", "node"):
            return what, machine.processes()[: 1 if what == "node" else None]
        its = machine.processes(WORKER if what == "worker" else RQLITED)
        return what, [self.chance.choice(its)] if its else []

    async def kill(self, machine: Machine) -> str:
        machine.away = self.chance.uniform(0, 6)
        what, its = self._some(machine)
        return f"SIGKILL to {_signal(its, signal.SIGKILL, what)}" if its else ""

    async def stop(self, machine: Machine) -> str:
        what, its = self._some(machine)
        seconds = self.chance.uniform(0.2, 1) * self.chance.choice([1, 1, 8])
        if not its:
            return ""
        try:
            target = _signal(its, signal.SIGSTOP, what)
            await trio.sleep(seconds)
        finally:
            _signal(its, signal.SIGCONT, what)
        return f"{seconds:.1f} s of SIGSTOP to {target}"

    async def restart(self, machine: Machine) -> str:
        if machine.node is None:
            return ""
        machine.away = self.chance.uniform(0, 2)
        machine.node.process.terminate()
        return "SIGTERM to the node"

    async def full_disk(self, machine: Machine) -> str:
        """There is no room for a moment, while much is written to databases that are awake. A small
        write may still find some."""
        left, seconds = self.chance.choice([0, 50, 100, 200]) << 10, self.chance.uniform(0.3, 3)
        async with trio.open_nursery() as waking:
            for database in self.databases:
                waking.start_soon(database.insert)
        try:
            if not machine.fill_disk(left):
                return ""
            async with trio.open_nursery() as nursery:
                for database in self.databases:
                    for slot in self.chance.sample(range(1, SLOTS + 1), 3):
                        nursery.start_soon(database.overwrite, slot, 300_000)
                await trio.sleep(seconds)
                machine.empty_disk()
        finally:
            machine.empty_disk()
        return f"its disk was full for {seconds:.1f} s, but for {left >> 10} KB"

    async def lose_copy(self, machine: Machine) -> str:
        """One member's copy is gone, and its rqlited with it. The others have to make it anew."""
        database = self.chance.choice([one for one in self.databases if one.replicas > 2])
        found = [file.parents[1] for file in machine.data.glob(f"{APP}_{database.name}/*/rqlite")]
        if not found or database.doubted not in (0, machine.number):
            return ""  # two members without a copy are one too many
        database.doubted = machine.number
        lost = machine.data / f".lost-{database.name}"
        found[0].rename(lost)
        for one in machine.processes(RQLITED):
            with suppress(psutil.Error):
                if f"_{database.name}/" in " ".join(one.cmdline()):
                    one.kill()
        await trio.to_thread.run_sync(shutil.rmtree, lost)
        return f"its copy of {database.name} is gone"

    async def short_memory(self, machine: Machine) -> str:
        """One rqlited gets little more than it has, while statements come that need much for a
        moment."""
        its = machine.processes(RQLITED)
        if not its:
            return ""
        one, more = self.chance.choice(its), self.chance.randint(40, 120)
        with suppress(ProcessLookupError, psutil.Error):
            of = " ".join(one.cmdline())
            database = next(each for each in self.databases if f"_{each.name}/" in of)
            if database.replicas > 1:
                if database.doubted not in (0, machine.number):
                    return ""  # two that may lack rows would outvote the third
                database.doubted = machine.number
            soft, hard = resource.prlimit(one.pid, resource.RLIMIT_DATA)
            resource.prlimit(one.pid, resource.RLIMIT_DATA, (_data(one.pid) + (more << 20), hard))
            try:
                for _ in range(3):
                    await database.insert_hungry(80)
            finally:
                resource.prlimit(one.pid, resource.RLIMIT_DATA, (soft, hard))
            return f"the rqlited of {database.name} had {more} MB of memory left for a moment"
        return ""


def _data(pid: int) -> int:
    """What RLIMIT_DATA counts of a process now, in bytes."""
    (line,) = [
        line
        for line in Path(f"/proc/{pid}/status").read_text().splitlines()
        if line.startswith("VmData")
    ]
    return int(line.split()[1]) << 10


def _signal(processes: Sequence[psutil.Process], number: int, what: str) -> str:
    send(processes, number)
    return f"the {what}" if what != "machine" else f"all {len(processes)} processes"
