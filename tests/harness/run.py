"""One run, from the first node to the verdict."""

from __future__ import annotations

import os
import random
import signal
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import trio

from runtime.gateway.callers.key_ring import new_key
from runtime.spawned import port_blocks, sections, write_settings
from runtime.spawned_cluster import formed
from tests.harness.checker import Checker
from tests.harness.clients import APP, Database, Gateways
from tests.harness.faults import Faults
from tests.harness.healing import REPLICAS, awake, heal, whole
from tests.harness.history import History
from tests.harness.journal import Journal
from tests.harness.machines import (
    MARK,
    Machine,
    end_all,
    introduce,
    mount,
    switch_on,
    unmount,
)
from tests.harness.network import cable, settings, switch
from tests.harness.schedule import schedule

NODES: Final = 5
DATABASES: Final = ("ledger", "orders", "stock", "users")
SETTINGS: Final[dict[str, dict[str, Any]]] = {
    "database": {"replication_factor": REPLICAS, "replace_after": "8s"},
    "discovery": {"health_check_interval": "1s", "discovery_interval": "2s"},
    "gateway": {"query_timeout": "10s", "transaction_timeout": "10s"},
}
HIBERNATION: Final = "2s"
AT_ONCE: Final = 8
"""So many databases are asked at one time in the end: all nodes share one processor."""
CALM: Final = 15.0
"""Seconds in which clients go on without any fault."""
BIRTHS: Final = (20.0, 60.0)
"""Seconds until somebody asks for a database that nobody has made yet."""
SHOWN: Final = 20
"""Operations and causes that a failure prints."""


class Run:
    """``wrong``: why it failed."""

    def __init__(self, directory: Path, seconds: float, seed: int, checker: Checker) -> None:
        self.wrong: list[str] = []
        self._directory, self._seconds, self._seed = directory, seconds, seed
        self._checker = checker
        self._journal = Journal(directory / "journal.jsonl")
        self._history = History(directory / "history.jsonl")
        self._machines: dict[int, Machine] = {}
        self._databases: list[Database] = []
        self._gap = (0.0, "none")
        self._interrupted = False
        (self._block,) = port_blocks(1)  # the same for all, as with the default settings
        self._key, self._digest = new_key()

    async def play(self) -> int:
        """The exit code."""
        self._journal.say(f"seed {self._seed}, {self._seconds / 60:g} minutes, {self._directory}")
        os.environ[MARK] = str(self._directory)
        with ExitStack() as cables:
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._until_signal, nursery.cancel_scope)
                    await self._storm(nursery, cables)
                    nursery.cancel_scope.cancel()
                if not self._interrupted:
                    self._judge()
            except BaseException as error:
                self._blame(f"the run itself broke off: {error!r}")
                raise
            finally:
                end_all(self._directory)
                for machine in self._machines.values():
                    unmount(machine, keep=bool(self.wrong))
                self._report()
        return 130 if self._interrupted else 1 if self.wrong else 0

    async def _until_signal(self, scope: trio.CancelScope) -> None:
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async for _ in signals:
                self._interrupted = True
                scope.cancel()

    def _blame(self, what: str) -> None:
        if what not in self.wrong:
            self.wrong.append(what)
            self._journal.say(f"WRONG: {what}")

    def _machine(self, number: int, cables: ExitStack) -> Machine:
        """One more machine, switched off."""
        place = self._directory / f"node{number}"
        (place / "data").mkdir(parents=True)
        mount(place / "data")
        its_cable = cables.enter_context(cable(number))
        its = sections(
            place,
            {self._digest: APP},
            hibernation_timeout=HIBERNATION,
            log=place / "node.log",
            block=self._block,
        )
        for section, values in [*settings(its_cable.host).items(), *SETTINGS.items()]:
            its[section] = its.get(section, {}) | values
        config = write_settings(place / "node.yaml", its)
        gateway = f"http://{its['gateway']['listen']}"
        made = Machine(number, place, gateway, config, self._journal, small=True, cable=its_cable)
        self._machines[number] = made
        return made

    async def _storm(self, nursery: trio.Nursery, cables: ExitStack) -> None:
        switch()
        await switch_on(nursery, [self._machine(number + 1, cables) for number in range(NODES)])
        await formed([machine.node for machine in self._machines.values() if machine.node])
        gateways = Gateways(self._machines, self._key)
        for name in DATABASES:
            await self._create(name, gateways)
        self._journal.say(f"{NODES} nodes, {len(DATABASES)} databases")

        def join(number: int) -> None:
            newcomer = self._machine(number, cables)
            introduce(newcomer, next(one for one in self._machines.values() if one.node))
            nursery.start_soon(newcomer.run)

        async def spare() -> bool:
            return await whole(self._machines, self._databases)

        over = trio.Event()
        nursery.start_soon(self._count_sleeps)
        async with trio.open_nursery() as clients:
            for database in self._databases:
                clients.start_soon(database.live, over)
            clients.start_soon(self._births, gateways, over)
            faults = Faults(self._machines, self._journal, self._block, join, spare)
            await faults.play(schedule(self._seed, self._seconds, NODES))
            self._journal.say("no more faults")
            over.set()

        few = trio.CapacityLimiter(AT_ONCE)

        async def insist(database: Database) -> None:
            async with few:
                gap = await database.insist(CALM)
            self._gap = max(self._gap, (gap, database.name))

        async with trio.open_nursery() as clients:
            for database in self._databases:
                clients.start_soon(insist, database)
        await heal(self._machines, self._databases, self._journal, self._blame)
        await gateways.close()

    async def _create(self, name: str, gateways: Gateways) -> Database | None:
        database = Database(
            name,
            gateways,
            self._history,
            random.Random(f"{name} of {self._seed}"),
            lambda: int(self._journal.now * 1e9),
            self._blame,
        )
        if not await database.create():
            return None
        self._databases.append(database)
        return database

    async def _births(self, gateways: Gateways, over: trio.Event) -> None:
        """Now and then there is a new database, whatever fails meanwhile. Soon it is forgotten."""
        chance, number = random.Random(f"births of {self._seed}"), 0
        while not over.is_set():
            with trio.move_on_after(chance.uniform(*BIRTHS)):
                await over.wait()
                return
            number += 1
            if database := await self._create(f"new{number}", gateways):
                self._journal.say(f"{database.name} was created")
                forgotten = trio.Event()
                async with trio.open_nursery() as clients:
                    clients.start_soon(database.live, forgotten)
                    with trio.move_on_after(chance.uniform(5, 30)):
                        await over.wait()
                    forgotten.set()

    async def _count_sleeps(self) -> None:
        before = awake(self._machines)
        while True:
            await trio.sleep(1)
            now = awake(self._machines)
            self._journal.counts["databases fell asleep"] += len(before - now)
            before = now

    def _judge(self) -> None:
        """What the checker says of all that the clients saw."""
        objects = self._history.judged()
        for name, verdict in self._checker.verdicts(objects).items():
            if verdict == "Ok":
                continue
            self._blame(f"{name}: the answers do not fit together ({verdict})")
            if verdict == "Illegal":
                for operation in self._checker.shortest(objects[name])[:SHOWN]:
                    self._journal.say(f"  {operation}")
        self._journal.say(f"{len(objects)} lists and banks were judged")

    def _report(self) -> None:
        self._journal.close()
        lines = [f"\n{self._journal.now / 60:.1f} minutes, seed {self._seed}:"]
        lines += [
            f"  {f'{kind}: {outcome}':44}{count:>10,}"
            for (kind, outcome), count in sorted(self._history.counts.items())
        ]
        lines += [
            f"  {what:44}{count:>10,}" for what, count in sorted(self._journal.counts.items())
        ]
        gap, name = self._gap
        lines.append(f"  longest time without success after all faults: {gap:.1f} s ({name})")
        lines += [f"WRONG: {what}" for what in self.wrong[:SHOWN]]
        if self.wrong:
            again = f"--minutes {self._seconds / 60:g} --seed {self._seed}"
            lines.append(f"kept: {self._directory}; again: python -m tests.harness {again}")
        elif not self._interrupted:
            lines.append("all answers fit together, and nothing was lost")
        sys.stdout.write("\n".join(lines) + "\n")
