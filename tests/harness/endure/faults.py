"""Chooses the faults of a round. Some come with the writes that make them harmful."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

import trio
from attrs import frozen

from tests.harness import faults
from tests.harness.cluster import RQLITED, Machine
from tests.harness.endure.activities import Round
from tests.harness.endure.database import Database
from tests.harness.endure.ledger import SLOTS

_TARGETS: Final[tuple[faults.Target, ...]] = ("machine", "node", "worker", "rqlited", "rqlited")


@frozen
class Injector:
    machines: Sequence[Machine]
    databases: Sequence[Database]
    chance: random.Random

    async def play(self, current: Round, kinds: Sequence[str]) -> None:
        """Inject faults of these kinds, one at a time, until the round is over."""
        known = {
            "kill": self._kill,
            "freeze": self._freeze,
            "restart": self._restart,
            "memory": self._memory,
            "lose": self._lose,
        }
        fillable = [machine for machine in self.machines if machine.tmpfs]
        if fillable:
            known["disk"] = self._disk
        kinds = [kind for kind in kinds if kind in known]
        while kinds:
            await current.pause(self.chance.uniform(1, 8))
            if not current.lasts:
                return
            kind = self.chance.choice(kinds)
            await known[kind](self.chance.choice(fillable if kind == "disk" else self.machines))

    async def _kill(self, machine: Machine) -> None:
        faults.kill(machine, self.chance.choice(_TARGETS), self.chance.uniform(0, 6), self.chance)

    async def _freeze(self, machine: Machine) -> None:
        seconds = self.chance.uniform(0.2, 1) * self.chance.choice([1, 1, 8])
        await faults.freeze(machine, self.chance.choice(_TARGETS), seconds, self.chance)

    async def _restart(self, machine: Machine) -> None:
        faults.restart(machine, self.chance.uniform(0, 2))

    async def _disk(self, machine: Machine) -> None:
        """Wake all databases, then fill the disk under large writes. A small one may still fit."""
        free, seconds = self.chance.choice([0, 50, 100, 200]) << 10, self.chance.uniform(0.3, 3)
        async with trio.open_nursery() as nursery:
            for database in self.databases:
                nursery.start_soon(database.insert)
        async with trio.open_nursery() as nursery:
            for database in self.databases:
                for slot in self.chance.sample(range(1, SLOTS + 1), 3):
                    nursery.start_soon(database.overwrite, slot, 300_000)
            await faults.fill_disk(machine, (free, seconds))  # before the writes' first step

    async def _lose(self, machine: Machine) -> None:
        database = self.chance.choice([one for one in self.databases if one.replicas > 2])
        if machine.replicas(database.name) and database.may_damage(machine):
            await faults.lose_replica(machine, database.name)

    async def _memory(self, machine: Machine) -> None:
        """Limit one rqlited's memory, and send it statements that need more."""
        if not (running := machine.processes(RQLITED)):
            return
        rqlited, megabytes = self.chance.choice(running), self.chance.randint(40, 120)
        name = faults.database_of(rqlited)
        database = next((one for one in self.databases if one.name == name), None)
        if database is not None and (database.replicas == 1 or database.may_damage(machine)):
            with faults.limited_memory(machine, rqlited, megabytes):
                for _ in range(3):
                    await database.insert(80 << 20)
