"""Five nodes on machines of their own, under clients and faults, then healing and the verdict."""

from __future__ import annotations

import os
import random
import secrets
from collections.abc import Generator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final
from unittest.mock import patch

import trio
from attrs import define, field

from tests.harness.chaos.checker import Checker, build
from tests.harness.chaos.clients import Database, Gateways
from tests.harness.chaos.copies import Copies
from tests.harness.chaos.healing import REPLICAS, fully_replicated, heal
from tests.harness.chaos.history import History
from tests.harness.chaos.mirrors import Mirrors
from tests.harness.chaos.past import Past
from tests.harness.chaos.schedule import Injector, schedule
from tests.harness.chaos.sums import KINDS, Sums
from tests.harness.journal import SHOWN, Journal
from tests.harness.machines import Machines
from tests.harness.network import ROUTER
from tests.launcher import Settings
from tests.node.history.bucket.seaweed import BUCKET, seaweed

NODES: Final = 5
DATABASES: Final = ("ledger", "orders", "stock", "users")
LOADED: Final = "stock"
"""This database also gets large writes."""
SUMMED: Final = ("ledger", "ledger", "stock")
"""The database that each kind of client sums. These seldom hibernate, so others are left out."""
SETTINGS: Final[Settings] = {
    "database": {
        "replication_factor": REPLICAS,
        "replace_after": "8s",
        "hibernation_timeout": "2s",
    },
}
"""Only schedules are shorter than by default, so that a run of minutes has hibernations and
replacements."""
CLIENT_LEASE_S: Final = 0.4
"""The lease of the page cache outlasts a write here, so that a server which ignored it would give
stale reads."""
AT_ONCE: Final = 8
"""Databases that are queried together after the faults. All nodes share this machine's CPUs."""
AFTER_FAULTS: Final = 5.0
"""Seconds for which clients continue after the last fault."""
CREATION_INTERVAL: Final = (20.0, 60.0)


@define
class Run:
    """All its files go into ``directory``. ``seconds``: of faults. ``delay``: seconds for which a
    packet travels between two nodes. Failed checks go to ``journal``."""

    directory: Path
    journal: Journal
    seed: int
    seconds: float
    delay: float
    finished: bool = field(init=False, default=False)
    _databases: list[Database] = field(init=False, factory=list[Database])
    _history: History = field(init=False)
    _gateways: Gateways = field(init=False)

    async def play(self) -> None:
        journal, checker = self.journal, build(self.directory)
        (secret := self.directory / "bucket.secret").touch(0o600)
        secret.write_text(secrets.token_hex(32))
        settings = SETTINGS | {
            "history": {"url": f"s3://{BUCKET}/chaos", "secret_file": str(secret)}
        }
        machines = Machines(self.directory, journal, settings, self.delay, CLIENT_LEASE_S)
        self._history = History(self.directory / "history.jsonl")
        past = Past(self._databases, self._history, self._chance("past"), journal)
        mirrors = Mirrors(self._databases, self._chance("mirrors"), journal)
        async with machines.started(NODES, self._bucket), trio.open_nursery() as counting:
            key = machines.present[0].node.key
            self._gateways = Gateways(machines, key)
            copies = Copies(self._databases, machines, key, self._chance("copies"), journal)
            self._check_round_trip(machines)
            for name in DATABASES:
                if database := await self._create(name):
                    await mirrors.begin(database)
            journal.log(f"{NODES} nodes, {len(DATABASES)} databases")
            counting.start_soon(machines.count_sleeps)
            counting.start_soon(machines.count_pauses)
            await self._inject_faults(machines, past, mirrors, copies)
            limiter = trio.CapacityLimiter(AT_ONCE)
            async with trio.open_nursery() as clients:
                for database in self._databases:
                    clients.start_soon(self._insist, database, limiter)
            await heal(machines, self._databases, journal)
            self._check_round_trip(machines)
            await mirrors.compare()
            await copies.compare()
            await past.restore()
            await self._gateways.close()
            self._judge(checker)
            counting.cancel_scope.cancel()
        self.finished = True

    @contextmanager
    def _bucket(self) -> Generator[None]:
        (directory := self.directory / "bucket").mkdir()
        with seaweed(directory, ROUTER) as server, patch.dict(os.environ, server.environment):
            server.cloud.misbehave()
            server.cloud.latency = 0.1
            yield

    def _chance(self, purpose: str) -> random.Random:
        """A generator for one purpose, so that the order of tasks does not change its draws."""
        return random.Random(f"{purpose} of {self.seed}")

    def _check_round_trip(self, machines: Machines) -> None:
        """A run that claims a delay must have it. A busy machine can only add to it."""
        first, *_, last = machines.present
        took, wanted = first.cable.round_trip(last.cable) * 1e3, 2 * self.delay * 1e3
        self.journal.log(
            f"a round trip between nodes {first.number} and {last.number}: {took:.1f} ms"
        )
        if not wanted <= took <= 1.5 * wanted + 5:
            self.journal.fail(f"a round trip takes {took:.1f} ms, and should take {wanted:g} ms")

    async def _create(self, name: str) -> Database | None:
        database = Database(name, self._gateways, self._history, self._chance(name), self.journal)
        if not await database.create():
            return None
        self._databases.append(database)
        return database

    async def _inject_faults(
        self, machines: Machines, past: Past, mirrors: Mirrors, copies: Copies
    ) -> None:
        over = trio.Event()
        async with trio.open_nursery() as clients:
            for database in self._databases:
                clients.start_soon(database.use, over)
                if database.name == LOADED:
                    clients.start_soon(database.load, over)
            clients.start_soon(self._create_more, over)
            clients.start_soon(past.note_positions, over)
            clients.start_soon(mirrors.follow, over)
            clients.start_soon(copies.follow, over)
            for kind, name in zip(KINDS, SUMMED, strict=True):
                (database,) = (summed for summed in self._databases if summed.name == name)
                sums = Sums(kind, database, machines, self._chance(kind), self.journal)
                clients.start_soon(sums.run, over)
            replicated = partial(fully_replicated, machines, self._databases)
            injector = Injector(machines.by_number, self.journal, machines.join, replicated)
            await injector.play(schedule(self.seed, self.seconds, NODES))
            self.journal.log("no more faults")
            over.set()

    async def _create_more(self, over: trio.Event) -> None:
        """Create a database now and then, use it briefly, and leave it to hibernate."""
        chance, number = self._chance("creations"), 0
        while not over.is_set():
            with trio.move_on_after(chance.uniform(*CREATION_INTERVAL)):
                await over.wait()
                return
            number += 1
            if database := await self._create(f"new{number}"):
                self.journal.log(f"{database.name} was created")
                abandoned = trio.Event()
                async with trio.open_nursery() as clients:
                    clients.start_soon(database.use, abandoned)
                    with trio.move_on_after(chance.uniform(5, 30)):
                        await over.wait()
                    abandoned.set()

    async def _insist(self, database: Database, limiter: trio.CapacityLimiter) -> None:
        async with limiter:
            self.journal.waited(database.name, await database.insist(AFTER_FAULTS))

    def _judge(self, checker: Checker) -> None:
        objects = self._history.judged()
        for name, verdict in checker.verdicts(objects).items():
            if verdict != "Ok":
                self.journal.fail(
                    f"{name}: the history is not shown to be linearizable ({verdict})"
                )
            if verdict == "Illegal":
                for operation in checker.shortest(objects[name])[:SHOWN]:
                    self.journal.log(f"  {operation}")
        if not self.journal.counts["reads from the cache"]:
            self.journal.fail("the page cache has answered no read")
        if not self.journal.counts["writes in the cache"]:
            self.journal.fail("the page cache has run no write")
        for kind in KINDS:
            if not self.journal.counts[f"sums with {kind}: right"]:
                self.journal.fail(f"no sum with {kind} has succeeded")
        self.journal.log(f"porcupine checked {len(objects)} lists and banks")
