"""What must hold after the last fault: every database regains all its replicas, hibernates, wakes
with all its rows, has no damaged page left, and has the same rows in every replica and in the
bucket."""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.pages import convert, outer
from tests.harness.chaos.clients import Database, ballast_of
from tests.harness.journal import Journal
from tests.harness.machines import Machine, Machines, until
from tests.launcher import APP
from torpor import TorporError
from torpor.cli.rpc import Rejected, Unreachable

REPLICAS: Final = 3
TIMEOUT: Final = 180.0
"""Seconds for each condition."""
CHECKED_AT_ONCE: Final = 4
"""How many databases are checked at one time. A gateway worker runs at most four exports."""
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

    async def read_all(database: Database) -> None:
        reads = [partial(database.read_list, number) for number in range(database.lists + 1)]
        for read in (database.read_bank, *reads):
            if await until(read, TIMEOUT) is None:
                journal.fail(f"{database.name} does not answer after {TIMEOUT:g} s without faults")
                return

    await expect(
        "all databases have their replicas", partial(fully_replicated, machines, databases)
    )
    await expect("all databases hibernate", asleep)
    await for_each(databases, read_all)
    await expect("all databases were read, and hibernate again", asleep)
    await expect("all damage is repaired", partial(_repaired, machines, databases))
    # Read the replicas at once, because a later change of members would leave other files.
    scratch = machines.directory / "inner.sqlite"
    rows = {
        database.name: {
            machine.number: _rows_of_replica(file, scratch)
            for machine, file in _files(machines, database.name)
        }
        for database in databases
    }
    await expect("the bucket has every write", partial(is_backed_up, machines))
    extracted = await extract(machines, journal)
    for database in databases:
        replicas = rows[database.name]
        journal.counts["replicas compared"] += len(replicas)
        if len(replicas) < REPLICAS:
            journal.fail(f"{database.name}: only {len(replicas)} replicas have stopped cleanly")
        file = extracted / APP / f"{database.name}.sqlite"
        if not file.exists():
            journal.fail(f"{database.name}: the bucket does not have it")
        elif replicas and _rows(file) not in replicas.values():
            journal.fail(f"{database.name}: the bucket has other rows than the replicas")
        for number, (integrity, *_, ballast) in replicas.items():
            where = f"{database.name}: the replica on node {number}"
            if replicas[number] != next(iter(replicas.values())):
                journal.fail(f"{where} differs from the first")
            if integrity != [("ok",)]:
                journal.fail(f"{where} is corrupt: {integrity}")
            if any(filler != ballast_of(int(filler[:8])) for _, filler in ballast):
                journal.fail(f"{where} has a part of a staged transaction")


async def for_each(
    databases: Sequence[Database], check: Callable[[Database], Awaitable[None]]
) -> None:
    """Check a few databases at a time, because a check mostly waits for the delayed network."""
    limiter = trio.CapacityLimiter(CHECKED_AT_ONCE)

    async def limited(database: Database) -> None:
        async with limiter:
            await check(database)

    async with trio.open_nursery() as nursery:
        for database in databases:
            nursery.start_soon(limited, database)


async def is_backed_up(machines: Machines) -> bool:
    try:
        backup = (await node_rpc(machines.present[0].node, "cluster status"))["backup"]
    except Rejected, Unreachable:
        return False
    lags = [node["lag_seconds"] for node in backup["nodes"] if node["responds"]]
    return lags == [0] * len(machines.present)


async def extract(machines: Machines, journal: Journal) -> Path:
    """Run ``torpor extract`` on the bucket, and return the directory of its files."""
    bucket, into = machines.settings["history"], machines.directory / "extracted"
    arguments = [bucket["url"], str(into), "--secret-file", bucket["secret_file"]]
    command = [sys.executable, "-m", "torpor", "extract", *arguments]
    done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    if done.returncode:
        journal.fail(f"the bucket cannot be extracted: {done.stderr.decode()}")
    return into


async def _repaired(machines: Machines, databases: Sequence[Database]) -> bool:
    """Whether all replicas have stopped cleanly, and are intact. A node finds damage by reading it, so
    a damaged replica is read. A database with too few clean replicas is woken, so that it hibernates
    once more."""
    if machines.awake():
        return False
    repaired = True
    for database in databases:
        files = _files(machines, database.name)
        to_read = [machines.present[0]] if len(files) < REPLICAS else []
        for machine, file in files:
            try:
                for copy in (file, *file.parent.glob("rsnapshots/*.db")):
                    outer.verify(copy)
            except outer.Damaged, OSError:
                to_read.append(machine)
        for machine in to_read:
            repaired, client = False, database.gateways.of([machine]).database(database.name)
            with suppress(TorporError):
                await client.query("PRAGMA integrity_check", consistency="none", wake=True)
    return repaired and await fully_replicated(machines, databases)


async def fully_replicated(machines: Machines, databases: Sequence[Database]) -> bool:
    """Whether every database has all its members, none on a lost machine, and each with its data.
    Only a member knows whether it has its data, so every node has to respond."""
    nodes = [machine.node for machine in machines.present if machine.node.running]
    if len(nodes) < len(machines.present):
        return False
    try:
        found = await node_rpc(nodes[0], "databases", app=APP)
        lacking = [(await node_rpc(node, "status"))["lacking"] for node in nodes]
    except Rejected, Unreachable:
        return False
    peers = {machine.node.peer for machine in machines.present}
    members: dict[str, list[Any]] = {database["name"]: database["members"] for database in found}
    return not any(lacking) and all(
        len(its := members.get(database.name, [])) == REPLICAS
        and all(member["raft"] and member["peer"] in peers for member in its)
        for database in databases
    )


def _files(machines: Machines, name: str) -> list[tuple[Machine, Path]]:
    """The file of each replica that stopped cleanly. Another may have rows only in its WAL."""
    return [
        (machine, file)
        for machine in machines.present
        for file in machine.node.data.glob(f"{APP}_{name}/*/rqlite/db.sqlite")
        if not (wal := Path(f"{file}-wal")).exists() or not wal.stat().st_size
    ]


def _rows_of_replica(file: Path, scratch: Path) -> list[list[Any]]:
    with outer.opened(file) as replica:
        convert.unwrap(replica, scratch)
    return _rows(scratch)


def _rows(plain: Path) -> list[list[Any]]:
    """The result of ``integrity_check``, and then the rows of each table."""
    queries = ["PRAGMA integrity_check", *(f"SELECT * FROM {name} ORDER BY id" for name in _TABLES)]
    with closing(sqlite3.connect(f"file:{plain}?immutable=1", uri=True)) as connection:
        return [connection.execute(sql).fetchall() for sql in queries]
