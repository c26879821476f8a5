"""What has to hold when all faults are over and nobody asks any more: each database has all its
copies, sleeps, and still has every row that it had."""

from __future__ import annotations

import sqlite3
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import psutil

from runtime.node.rpc import Rejected, Unreachable
from runtime.spawned_cluster import node_rpc
from tests.harness.clients import APP, Database
from tests.harness.faults import RQLITED, until
from tests.harness.journal import Journal
from tests.harness.machines import Machine

REPLICAS: Final = 3
WITHIN: Final = 180.0
"""Seconds for each of these things."""
_TABLES: Final = ("appends", "moves", "accounts")


async def heal(
    machines: Mapping[int, Machine],
    databases: Sequence[Database],
    journal: Journal,
    wrong: Callable[[str], None],
) -> None:
    """``wrong`` takes what does not hold."""

    async def expect(what: str, holds: Callable[[], Awaitable[bool]]) -> None:
        took = await until(holds, WITHIN)
        if took is None:
            wrong(f"not so after {WITHIN:g} s without faults: {what}")
        else:
            journal.say(f"{what}, after {took:.0f} s")

    async def asleep() -> bool:
        return not awake(machines)

    await expect("all databases have their copies", partial(whole, machines, databases))
    await expect("all databases sleep", asleep)
    for database in databases:
        reads = [partial(database.read_list, number) for number in range(database.lists + 1)]
        for read in (database.read_bank, *reads):
            if await until(read, WITHIN) is None:
                wrong(f"{database.name} does not answer after {WITHIN:g} s without faults")
                break
    await expect("all databases were read, and sleep again", asleep)
    for database in databases:
        copies = _copies(machines, database.name)
        journal.counts["copies compared"] += len(copies)
        for number, copy in copies.items():
            if copy != next(iter(copies.values())):
                wrong(f"{database.name}: the copy of node {number} differs from the first one")


async def whole(machines: Mapping[int, Machine], databases: Sequence[Database]) -> bool:
    """Whether each database has all its members, none is gone for good, and each has its copy.
    Only a member itself knows that, so every node has to answer."""
    left = [one for one in machines.values() if not one.gone]
    nodes = [one.node for one in left if one.node is not None]
    if len(nodes) < len(left):
        return False
    try:
        found = await node_rpc(nodes[0], "databases", app=APP)
        lacking = [(await node_rpc(node, "status"))["lacking"] for node in nodes]
    except (Rejected, Unreachable):
        return False
    peers = {one.peer for one in left}
    members: dict[str, list[Any]] = {one["name"]: one["members"] for one in found}
    return not any(lacking) and all(
        len(its := members.get(one.name, [])) == REPLICAS
        and all(member["raft"] and member["peer"] in peers for member in its)
        for one in databases
    )


def awake(machines: Mapping[int, Machine]) -> set[str]:
    """The databases of which some rqlited runs."""
    found: set[str] = set()
    for machine in machines.values():
        for process in machine.processes(RQLITED):
            with suppress(psutil.Error, IndexError):
                found.add(Path(process.cmdline()[-1]).parents[1].name.removeprefix(f"{APP}_"))
    return found


def _copies(machines: Mapping[int, Machine], name: str) -> dict[int, list[list[Any]]]:
    """The rows of a sleeping database in each copy whose process has stopped in order. In another
    one some may be only in the log."""
    found: dict[int, list[list[Any]]] = {}
    for machine in machines.values():
        for file in machine.data.glob(f"{APP}_{name}/*/rqlite/db.sqlite"):
            log = Path(f"{file}-wal")
            if machine.gone or (log.exists() and log.stat().st_size):
                continue
            with closing(sqlite3.connect(f"file:{file}?immutable=1", uri=True)) as copy:
                found[machine.number] = [
                    copy.execute(f"SELECT * FROM {table} ORDER BY id").fetchall()
                    for table in _TABLES
                ]
    return found
