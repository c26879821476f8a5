"""The checks after each round: every row through every node, then the members' files once the
database hibernates, then every row again. The last is needed because a row that a snapshot has lost
is only missed after the next start."""

from __future__ import annotations

import hashlib
import sqlite3
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path

import trio

from tests.harness.cluster import Cluster, Machine, until
from tests.harness.endure.database import Database
from tests.harness.endure.ledger import TABLES, RowsWrong, Tables

WITHIN = 60.0
"""Seconds in which a database has to answer after the last fault, and to fall asleep after the last
query."""
GIVE_UP_AFTER = 180.0
"""Seconds after which the run ends, since nothing can be compared."""
LAG = 10.0
"""Seconds in which a follower has to have what its leader had."""
DAMAGE = ("no such table", "no such column", "malformed")
"""What SQLite says of a file that has lost more than rows. A retry does not help."""
LARGE = 3_000
"""Writes after which the rows of a database are deleted."""
CHANGE_COUNTERS = (slice(24, 28), slice(92, 96))
"""Of SQLite's header: the file change counter, and the "version-valid-for" number, which follows
it. They count what a process did to the file, so the files of members differ there, and nowhere
else."""


class GaveUp(Exception):
    """A database never answered, or never hibernated."""


async def compare(cluster: Cluster, database: Database) -> None:
    """Run all checks for one database. Raises :class:`RowsWrong` and :class:`GaveUp`."""
    if not database.suspect:
        await rows(database, "after the storm", slept=False)
    alike = await sleep(cluster, database)
    database.suspect = 0
    await rows(database, "after a sleep", slept=alike)
    if alike and len(database.ledger.writes) > LARGE:
        await database.prepare(anew=True)
        database.ledger.swept()
        database.journal.counts["sweeps"] += 1


async def rows(database: Database, when: str, *, slept: bool) -> None:
    """Members are read first: any other node forwards to one, and would be blamed for it."""
    members = [machine for machine in database.machines if machine.replicas(database.name)]
    others = [machine for machine in database.machines if machine not in members]
    for consistency in ("strong", "none"):
        for machine in members + others:
            tables = await _read_all(database, machine, consistency)
            wrong = database.ledger.differences(tables)
            with trio.move_on_after(LAG if consistency == "none" else 0):
                while wrong:
                    await trio.sleep(0.2)
                    tables = await _read_all(database, machine, consistency)
                    wrong = database.ledger.differences(tables)
            if wrong:
                raise RowsWrong(database.name, machine.number, f"{consistency} read {when}", wrong)
            if consistency == "strong":
                database.ledger.resolve(tables, slept=slept)
            database.journal.counts["rows compared"] += sum(map(len, tables.values()))


async def _read_all(database: Database, machine: Machine, consistency: str) -> Tables:
    """Read all tables, retrying until :data:`GIVE_UP_AFTER`."""
    began, because = trio.current_time(), ""
    with trio.move_on_after(GIVE_UP_AFTER):
        while isinstance(tables := await database.read_all(machine, consistency), str):
            because = tables
            if any(damage in because for damage in DAMAGE):
                raise RowsWrong(database.name, machine.number, f"{consistency} read", [because])
            await trio.sleep(0.3)
        if (waited := trio.current_time() - began) > WITHIN:
            database.journal.fail(
                f"{database.name} answered after {waited:.0f} s by node {machine.number}: {because}"
            )
        return tables
    raise GaveUp(
        f"{database.name} does not answer after {GIVE_UP_AFTER:g} s by node {machine.number}: {because}"
    )


async def sleep(cluster: Cluster, database: Database) -> bool:
    """Wait until it sleeps, and compare the files. False when a member was not stopped cleanly:
    then there is nothing to be compared."""

    async def asleep() -> bool:
        return database.name not in cluster.running()

    if (waited := await until(asleep, GIVE_UP_AFTER)) is None:
        raise GaveUp(f"{database.name} does not sleep after {GIVE_UP_AFTER:g} s")
    if waited > WITHIN:
        database.journal.fail(f"{database.name} slept after {waited:.0f} s")
    await trio.sleep(0.2)
    files = {
        machine.number: file
        for machine in database.machines
        for replica in machine.replicas(database.name)
        if (file := replica / "db.sqlite").exists()
    }
    if len(files) != database.replicas or any(
        _size(Path(f"{file}-wal")) for file in files.values()
    ):
        database.journal.counts["sleeps that were not clean"] += 1
        database.journal.write(
            database=database.name, unclean={number: str(file) for number, file in files.items()}
        )
        return False
    contents = {number: _content(file) for number, file in files.items()}
    if (
        len(set(map(_digest, contents.values()))) > 1
        and len({_digest(_packed(file)) for file in files.values()}) > 1
    ):
        wrong = [
            f"node {number}: {row}"
            for number, file in files.items()
            for row in database.ledger.differences(_rows(file))
        ]
        raise RowsWrong(database.name, 0, "files after a clean sleep", [*_odd(contents), *wrong])
    database.journal.counts["files compared"] += len(files)
    return True


def _digest(content: bytes) -> bytes:
    return hashlib.sha256(content).digest()


def _packed(file: Path) -> bytes:
    """The same rows in a new file: what a large transaction leaves between rows may differ, and
    means nothing."""
    packed = file.with_name("packed")
    try:
        with closing(sqlite3.connect(f"file:{file}?immutable=1", uri=True)) as database:
            database.execute("VACUUM INTO ?", (str(packed),))
        return _content(packed)
    finally:
        packed.unlink(missing_ok=True)


def _size(file: Path) -> int:
    with suppress(FileNotFoundError):
        return file.stat().st_size
    return 0


def _content(file: Path) -> bytes:
    content = bytearray(file.read_bytes())
    for counter in CHANGE_COUNTERS:
        content[counter] = bytes(4)
    return bytes(content)


def _rows(file: Path) -> Tables:
    """What SQLite itself finds in the file of a database that sleeps."""
    with closing(sqlite3.connect(f"file:{file}?immutable=1", uri=True)) as database:
        return {
            table: [
                list(row)
                for row in database.execute(f"SELECT id, {columns} FROM {table} ORDER BY id")
            ]
            for table, (_, columns) in TABLES.items()
        }


def _odd(contents: dict[int, bytes]) -> Iterable[str]:
    """Where the files differ from that of the first member."""
    (first, one), *others = contents.items()
    for number, other in others:
        if one != other:
            differ = [
                at
                for at in range(0, max(len(one), len(other)), 4096)
                if one[at : at + 4096] != other[at : at + 4096]
            ]
            sizes = f"{len(one)} and {len(other)} bytes"
            yield (
                f"db.sqlite of nodes {first} and {number}, {sizes}: {len(differ)} pages "
                f"differ, the first is {differ[0] // 4096 + 1}"
            )
