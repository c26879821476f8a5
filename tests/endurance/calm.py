"""After each storm all is compared: every row of every table on every node, then the files of the
members once the database sleeps, then every row again, since what a snapshot lost is missed only
after the next start. What was asked and answered stands in the ledger."""

from __future__ import annotations

import hashlib
import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from pathlib import Path

import trio

from tests.endurance.database import Database
from tests.endurance.ledger import TABLES, Copy, RowsWrong
from tests.harness.journal import Journal
from tests.harness.machines import Machine

APP = "endurance"
WITHIN = 60.0
"""Seconds in which a database has to answer after the last fault, and to fall asleep after the last
query."""
HOPELESS = 180.0
"""Seconds after which the run ends, since nothing can be compared."""
LAG = 10.0
"""Seconds in which a follower has to have what its leader had."""
DAMAGE = ("no such table", "no such column", "malformed")
"""What SQLite says of a file that has lost more than rows. Asking again does not help."""
LARGE = 3_000
"""Writes after which the rows of a database are deleted."""
CHANGE_COUNTERS = (slice(24, 28), slice(92, 96))
"""Of SQLite's header: the file change counter, and the "version-valid-for" number, which follows
it. They count what a process did to the file, so the files of members differ there, and nowhere
else."""


class Hopeless(Exception):
    """What never answered, or never slept."""


async def compare(database: Database) -> None:
    """All that one database owes. Raises :class:`RowsWrong`."""
    if not database.doubted:
        await rows(database, "after the storm", slept=False)
    alike = await sleep(database)
    database.doubted = 0
    await rows(database, "after a sleep", slept=alike)
    if alike and len(database.ledger.writes) > LARGE:
        await database.prepare(anew=True)
        database.ledger.swept()
        database.journal.counts["sweeps"] += 1


async def rows(database: Database, when: str, *, slept: bool) -> None:
    """Members first: a node that is none answers with the copy of one, and would be blamed for
    it."""
    members = [
        machine
        for machine in database.machines
        if any(machine.data.glob(f"{APP}_{database.name}/*/rqlite"))
    ]
    others = [machine for machine in database.machines if machine not in members]
    for consistency in ("strong", "none"):
        for machine in members + others:
            copy = await _copy(database, machine, consistency)
            wrong = database.ledger.differences(copy)
            with trio.move_on_after(LAG if consistency == "none" else 0):
                while wrong:
                    await trio.sleep(0.2)
                    copy = await _copy(database, machine, consistency)
                    wrong = database.ledger.differences(copy)
            if wrong:
                raise RowsWrong(database.name, machine.number, f"{consistency} read {when}", wrong)
            if consistency == "strong":
                database.ledger.settle(copy, slept=slept)
            database.journal.counts["rows compared"] += sum(map(len, copy.values()))


async def _copy(database: Database, machine: Machine, consistency: str) -> Copy:
    """Asked again and again, as long as there is hope."""
    began, because = trio.current_time(), ""
    with trio.move_on_after(HOPELESS):
        while isinstance(copy := await database.copy(machine, consistency), str):
            because = copy
            if any(damage in because for damage in DAMAGE):
                raise RowsWrong(database.name, machine.number, f"{consistency} read", [because])
            await trio.sleep(0.3)
        if (waited := trio.current_time() - began) > WITHIN:
            database.journal.is_late(
                f"{database.name} answered after {waited:.0f} s by node {machine.number}: {because}"
            )
        return copy
    raise Hopeless(
        f"{database.name} does not answer after {HOPELESS:g} s by node {machine.number}: {because}"
    )


async def sleep(database: Database) -> bool:
    """Wait until it sleeps, and compare the files. False when a member was not stopped cleanly:
    then there is nothing to be compared."""
    began = trio.current_time()
    with trio.move_on_after(HOPELESS):
        while database.name in awake([database]):  # noqa: ASYNC110 (no process calls us back)
            await trio.sleep(0.2)
    if database.name in awake([database]):
        raise Hopeless(f"{database.name} does not sleep after {HOPELESS:g} s")
    if (waited := trio.current_time() - began) > WITHIN:
        database.journal.is_late(f"{database.name} slept after {waited:.0f} s")
    await trio.sleep(0.2)
    files = {
        machine.number: file
        for machine in database.machines
        for file in machine.data.glob(f"{APP}_{database.name}/*/rqlite/db.sqlite")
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
    copy = file.with_name("packed")
    try:
        with closing(sqlite3.connect(f"file:{file}?immutable=1", uri=True)) as database:
            database.execute("VACUUM INTO ?", (str(copy),))
        return _content(copy)
    finally:
        copy.unlink(missing_ok=True)


def _size(file: Path) -> int:
    with suppress(FileNotFoundError):
        return file.stat().st_size
    return 0


def _content(file: Path) -> bytes:
    content = bytearray(file.read_bytes())
    for counter in CHANGE_COUNTERS:
        content[counter] = bytes(4)
    return bytes(content)


def _rows(file: Path) -> Copy:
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


def awake(databases: Iterable[Database]) -> set[str]:
    """The databases of which some rqlited runs, on whatever node: it names its directory."""
    lines: list[str] = []
    for process in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            lines.append(process.read_bytes().decode(errors="replace"))
    return {
        one.name
        for one in databases
        if any(
            str(machine.data / f"{APP}_{one.name}") + "/" in line
            for machine in one.machines
            for line in lines
        )
    }


async def count_sleeps(databases: Sequence[Database], journal: Journal) -> None:
    """Until cancelled."""
    before = awake(databases)
    while True:
        await trio.sleep(0.5)
        now = awake(databases)
        journal.counts["sleeps"] += len(before - now)
        journal.counts["wakes"] += len(now - before)
        before = now
