"""Rounds of clients and faults on loopback nodes, each followed by a full comparison."""

from __future__ import annotations

import random
from argparse import ArgumentParser, ArgumentTypeError
from typing import Final

import trio

from tests.harness.clients import http_client
from tests.harness.cluster import APP, FAST_DISCOVERY, Cluster, Settings
from tests.harness.endure.activities import Round, use
from tests.harness.endure.compare import GaveUp, compare
from tests.harness.endure.database import Database
from tests.harness.endure.faults import Injector
from tests.harness.endure.ledger import RowsWrong
from tests.harness.run import SHOWN, Run, Workload

DATABASES: Final = {"solo": 1, "duo": 1, "ledger": 3, "orders": 3, "stock": 3}
"""The number of replicas, by name."""
QUERY_TIMEOUT: Final = 20.0
"""Seconds. rqlited checks every ten whether a snapshot is due, and a snapshot waits five for its
readers. A report must be able to outlast both."""
ROUND: Final = (30.0, 80.0)
"""Seconds."""
REPORT: Final = "report"
KINDS: Final = {
    REPORT: 0.7,
    "kill": 0.3,
    "freeze": 0.3,
    "restart": 0.3,
    "memory": 0.3,
    "disk": 0.4,
    "lose": 0.3,
}
"""The share of rounds that have each. No round has all by design: a fault that restarts a process
hides what another would have shown."""
FIRST: Final = {0: [REPORT], 1: ["disk"]}
"""The first rounds have what has lost the most rows so far, so that a short run covers it."""


def _settings(number: int) -> Settings:
    """Node 1 creates databases with one replica, and the others with three."""
    return {
        "database": {"replication_factor": 1 if number == 1 else 3, "hibernation_timeout": "3s"},
        "gateway": {"query_timeout": f"{QUERY_TIMEOUT:g}s"},
        "discovery": FAST_DISCOVERY,
    }


async def play(run: Run, cluster: Cluster) -> None:
    journal, size, chance = run.journal, run.options.nodes, random.Random(run.seed)
    if not run.may_mount:
        journal.log("this process may not mount: no disk will be full")
    await cluster.start_on_loopback(
        [_settings(number) for number in range(1, size + 1)], tmpfs=[size] if run.may_mount else []
    )
    # The client outwaits a gateway that keeps its own timeout.
    async with http_client(cluster.keys[APP], QUERY_TIMEOUT + 12) as http:
        databases = [
            Database(name, replicas, cluster.present, http, journal, run.chance(name))
            for name, replicas in DATABASES.items()
        ]
        for database in databases:
            await database.prepare()
        journal.log(f"{size} nodes, {len(databases)} databases")
        cluster.nursery.start_soon(cluster.count_sleeps)
        end = journal.now + run.seconds
        try:
            while journal.now < end and journal.counts["rounds"] != run.options.rounds:
                await _round(run, cluster, databases, chance)
        except* (RowsWrong, GaveUp) as errors:
            _explain(errors, run, cluster)


async def _round(
    run: Run, cluster: Cluster, databases: list[Database], chance: random.Random
) -> None:
    drawn = [kind for kind, share in KINDS.items() if chance.random() < share]
    kinds: list[str] = run.options.only or FIRST.get(run.journal.counts["rounds"], drawn)
    run.journal.log(f"a round with {', '.join(kinds) or 'clients only'}")
    current = Round(long_reads=REPORT in kinds)
    async with trio.open_nursery() as nursery:
        for database in databases:
            nursery.start_soon(use, database, current)
        nursery.start_soon(Injector(cluster.present, databases, chance).play, current, kinds)
        await trio.sleep(chance.uniform(*ROUND))
        current.over.set()
    run.journal.log("comparing all rows and files")
    async with trio.open_nursery() as nursery:
        for database in databases:
            nursery.start_soon(compare, cluster, database)
    run.journal.counts["rounds"] += 1


def _explain(errors: BaseExceptionGroup[Exception], run: Run, cluster: Cluster) -> None:
    """Fail the run, with the wrong rows and the logs of the nodes that are wrong or down."""
    for error in errors.exceptions:
        if isinstance(error, BaseExceptionGroup):
            _explain(error, run, cluster)
            continue
        run.journal.fail(str(error))
        rows, member = (error.rows, error.member) if isinstance(error, RowsWrong) else ([], 0)
        for row in rows[:SHOWN]:
            run.journal.log(f"  {row}")
        for machine in cluster.present:
            if machine.number == member or machine.node is None:
                lines = [f"the log of node {machine.number} ends with:", *machine.log_tail(SHOWN)]
                run.journal.log("\n".join(lines))


def _kinds(text: str) -> list[str]:
    if unknown := set(text.split(",")) - set(KINDS):
        raise ArgumentTypeError(f"choose from {', '.join(KINDS)}, not {', '.join(unknown)}")
    return text.split(",")


def _add_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, help="stop after so many, if the minutes last")
    parser.add_argument("--nodes", type=int, default=4, help="3 or more (default: 4)")
    parser.add_argument("--only", type=_kinds, help=f"for every round, from {','.join(KINDS)}")


WORKLOAD: Final = Workload(
    "large writes, long reads and faults; every row and file is compared",
    play,
    minutes=60,
    add_arguments=_add_arguments,
    namespaces=("--mount",),
)
