"""Five nodes on machines of their own, under clients and faults, then healing and the verdict."""

from __future__ import annotations

import tempfile
from functools import partial
from pathlib import Path
from typing import Final

import trio

from tests.harness.chaos.checker import Checker, build
from tests.harness.chaos.clients import Database, Gateways
from tests.harness.chaos.healing import REPLICAS, fully_replicated, heal
from tests.harness.chaos.history import History
from tests.harness.chaos.past import Past
from tests.harness.chaos.schedule import Injector, schedule
from tests.harness.cluster import APP, FAST_DISCOVERY, Cluster, Settings
from tests.harness.journal import Journal
from tests.harness.run import SHOWN, Run, Workload

NODES: Final = 5
DATABASES: Final = ("ledger", "orders", "stock", "users")
SETTINGS: Final[Settings] = {
    "database": {
        "replication_factor": REPLICAS,
        "replace_after": "8s",
        "hibernation_timeout": "2s",
    },
    "discovery": FAST_DISCOVERY,
    "gateway": {"query_timeout": "10s", "transaction_timeout": "10s"},
}
AT_ONCE: Final = 8
"""Databases that are queried together after the faults. All nodes share this machine's CPUs."""
AFTER_FAULTS: Final = 15.0
"""Seconds for which clients continue after the last fault."""
CREATION_INTERVAL: Final = (20.0, 60.0)


async def play(run: Run, cluster: Cluster) -> None:
    journal, checker = run.journal, build(run.directory)
    history = History(run.directory / "history.jsonl")
    join = await cluster.start_on_network(NODES, SETTINGS)
    gateways = Gateways(cluster, cluster.keys[APP])
    databases: list[Database] = []
    past = Past(databases, history, run.chance("past"), journal)
    over, limiter = trio.Event(), trio.CapacityLimiter(AT_ONCE)

    async def create(name: str) -> Database | None:
        database = Database(name, gateways, history, run.chance(name), journal)
        if not await database.create():
            return None
        databases.append(database)
        return database

    async def create_more() -> None:
        """Create a database now and then, use it briefly, and leave it to hibernate."""
        chance, number = run.chance("creations"), 0
        while not over.is_set():
            with trio.move_on_after(chance.uniform(*CREATION_INTERVAL)):
                await over.wait()
                return
            number += 1
            if database := await create(f"new{number}"):
                journal.log(f"{database.name} was created")
                abandoned = trio.Event()
                async with trio.open_nursery() as clients:
                    clients.start_soon(database.use, abandoned)
                    with trio.move_on_after(chance.uniform(5, 30)):
                        await over.wait()
                    abandoned.set()

    async def insist(database: Database) -> None:
        async with limiter:
            journal.waited(database.name, await database.insist(AFTER_FAULTS))

    for name in DATABASES:
        await create(name)
    journal.log(f"{NODES} nodes, {len(DATABASES)} databases")
    cluster.nursery.start_soon(cluster.count_sleeps)
    async with trio.open_nursery() as clients:
        for database in databases:
            clients.start_soon(database.use, over)
        clients.start_soon(create_more)
        clients.start_soon(past.note_positions, over)
        replicated = partial(fully_replicated, cluster, databases)
        injector = Injector(cluster.machines, journal, join, replicated)
        await injector.play(schedule(run.seed, run.seconds, NODES))
        journal.log("no more faults")
        over.set()
    async with trio.open_nursery() as clients:
        for database in databases:
            clients.start_soon(insist, database)
    await heal(cluster, databases, journal)
    await past.restore()
    await gateways.close()
    _judge(checker, history, journal)


def _judge(checker: Checker, history: History, journal: Journal) -> None:
    objects = history.judged()
    for name, verdict in checker.verdicts(objects).items():
        if verdict != "Ok":
            journal.fail(f"{name}: the history is not shown to be linearizable ({verdict})")
        if verdict == "Illegal":
            for operation in checker.shortest(objects[name])[:SHOWN]:
                journal.log(f"  {operation}")
    journal.log(f"porcupine checked {len(objects)} lists and banks")


def _fetch_checker() -> None:
    """Fill Go's module cache, which needs the network. Raises ``CheckerMissing``."""
    with tempfile.TemporaryDirectory() as directory:
        build(Path(directory))


WORKLOAD: Final = Workload(
    "machines, networks and disks fail; porcupine checks what clients saw",
    play,
    minutes=10,
    least_minutes=0.5,
    namespaces=("--net", "--mount"),
    prepare=_fetch_checker,
)
