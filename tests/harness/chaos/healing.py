"""What must hold after the last fault: every database regains all its replicas, hibernates, wakes
with all its rows, and has the same rows in every replica."""

from __future__ import annotations

import sqlite3
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from functools import partial
from typing import Any, Final

from runtime.node.rpc import Rejected, Unreachable
from runtime.spawned_cluster import node_rpc
from tests.harness.chaos.clients import Database
from tests.harness.journal import Journal
from tests.harness.machines import Machines, until
from tests.launcher import APP

REPLICAS: Final = 3
TIMEOUT: Final = 180.0
"""Seconds for each condition."""
_TABLES: Final = ("appends", "moves", "accounts", "ballast")


async def heal(machines: Machines, databases: Sequence[Database], journal: Journal) -> None:
    """The final reads also go into the history, where they show a lost row to the checker."""

    async def expect(what: str, holds: Callable[[], Awaitable[bool]]) -> None:
        took = await until(holds, TIMEOUT)
        if took is None:
            journal.fail(f"not true after {TIMEOUT:g} s without faults: {what}")
        else:
            journal.log(f"{what}, after {took:.0f} s")

    async def asleep() -> bool:
        return not machines.awake()

    await expect(
        "all databases have their replicas", partial(fully_replicated, machines, databases)
    )
    await expect("all databases hibernate", asleep)
    for database in databases:
        reads = [partial(database.read_list, number) for number in range(database.lists + 1)]
        for read in (database.read_bank, *reads):
            if await until(read, TIMEOUT) is None:
                journal.fail(f"{database.name} does not answer after {TIMEOUT:g} s without faults")
                break
    await expect("all databases were read, and hibernate again", asleep)
    for database in databases:
        replicas = _rows_by_node(machines, database.name)
        journal.counts["replicas compared"] += len(replicas)
        for number, rows in replicas.items():
            if rows != next(iter(replicas.values())):
                journal.fail(
                    f"{database.name}: the replica on node {number} differs from the first"
                )


async def fully_replicated(machines: Machines, databases: Sequence[Database]) -> bool:
    """Whether every database has all its members, none on a lost machine, and each with its data.
    Only a member knows whether it has its data, so every node has to respond."""
    nodes = [machine.node for machine in machines.present if machine.node.running]
    if len(nodes) < len(machines.present):
        return False
    try:
        found = await node_rpc(nodes[0], "databases", app=APP)
        lacking = [(await node_rpc(node, "status"))["lacking"] for node in nodes]
    except (Rejected, Unreachable):
        return False
    peers = {machine.node.peer for machine in machines.present}
    members: dict[str, list[Any]] = {one["name"]: one["members"] for one in found}
    return not any(lacking) and all(
        len(its := members.get(database.name, [])) == REPLICAS
        and all(member["raft"] and member["peer"] in peers for member in its)
        for database in databases
    )


def _rows_by_node(machines: Machines, name: str) -> dict[int, list[list[Any]]]:
    """The rows of each replica that stopped cleanly. Another may have rows only in its WAL."""
    found: dict[int, list[list[Any]]] = {}
    for machine in machines.present:
        for replica in machine.node.data.glob(f"{APP}_{name}/*/rqlite"):
            file, wal = replica / "db.sqlite", replica / "db.sqlite-wal"
            if not file.exists() or (wal.exists() and wal.stat().st_size):
                continue
            with closing(sqlite3.connect(f"file:{file}?immutable=1", uri=True)) as connection:
                found[machine.number] = [
                    connection.execute(f"SELECT * FROM {table} ORDER BY id").fetchall()
                    for table in _TABLES
                ]
    return found
