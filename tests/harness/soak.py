"""A soak test: 200 tenants in light use, with a bucket, migrations, followers of the change feed,
and a fault every few minutes.

Afterwards every acknowledged row must be in its database, in the bucket and at each follower, and
every database must have the last migration. Memory, file descriptors and disk use must have levelled
off. The first machine is never restarted, because a restart would hide a leak.

The limits on disk use are so short that they take effect in the first third of the run, and each
must be reached several times (:mod:`tests.harness.disk_limits`). A much shorter run therefore fails.
The load lasts 40 minutes. With the creation of the tenants and the checks, a run takes about 45.

Run it with ``make soak``, with nothing beside it: it takes more than one core.
The exit code is 1 if a check has failed.
"""

from __future__ import annotations

import argparse
import os
import random
import secrets
import sqlite3
import sys
import tempfile
from collections import defaultdict
from contextlib import closing, suppress
from functools import partial
from itertools import accumulate, count
from pathlib import Path
from statistics import median
from typing import Final

import psutil
import trio

from runtime.node.rqlited import relay_server
from tests.harness.chaos.clients import Gateways
from tests.harness.chaos.healing import TIMEOUT, extract, fully_replicated, is_backed_up
from tests.harness.chaos.schedule import Fault, Injector, random_kind, transient
from tests.harness.disk_limits import DiskLimits
from tests.harness.journal import Journal, conclude
from tests.harness.machines import SHORT_LOGS, Machines, enter_namespaces, until
from tests.launcher import APP, Settings
from torpor import AsyncAdmin, AsyncClient, Change, SQLError, TorporError

NODES: Final = 3
TENANTS: Final = [f"t-{number:03}" for number in range(200)]
PATTERN: Final = "t-*"
RATE: Final = 1.2
"""Requests a second. Tenants get them by a Zipf distribution, so many requests wake a database. The
three nodes share two cores, and must not be overloaded: that is the subject of ``make storm``."""
WRITES: Final = 0.5
"""The fraction of the requests that write."""
FOLLOWERS: Final = 2
FAULT_INTERVAL: Final = (120.0, 240.0)
MIGRATIONS: Final = 6
"""How many migrations are pushed during the run, at equal intervals."""
SAMPLES: Final = 120
GROWTH: Final = 1.15
"""The most that a resource may grow from the second third of the run to the last. Each third is
represented by its median."""
NODE_MEMORY: Final = "node, MiB"
NODE_MEMORY_GROWTH: Final = 1.02
"""The same for the memory of the node's own process, which varies little with the load."""
REACHED: Final = 3
"""How many times each limit on disk use must be reached."""
SETTINGS: Final[Settings] = {
    "database": {"max_databases": 100, "port_range_http_start": 5001, "port_range_http_end": 5999}
    | {"port_range_raft_start": 7001, "port_range_raft_end": 7999},
    "discovery": {"health_check_interval": "10s", "discovery_interval": "30s"},
    "recorder": {"segment_bytes": "512KiB"},
}
"""The defaults of production, except that the flight recorder reaches its limit early."""
KEEP: Final = "5m"
"""``history.keep``. Disk use can only level off once history has begun to expire."""
_PARTS: Final = {
    "Raft logs": "*/*/rqlite/raft.db",
    "WALs": "*/*/rqlite/db.sqlite-wal",
    "databases": "*/*/rqlite/db.sqlite",
    "snapshots": "*/*/rqlite/rsnapshots/**/*",
    "history": ".history/**/*",
    "store": "torpor.db*",
    "recordings": "recorder/*",
}
"""The large parts of a data directory. Their sizes explain a disk that has not levelled off."""
_RESTARTS: Final = ("kill", "restart", "power", "syscall")


class Soak:
    def __init__(self, directory: Path, journal: Journal, seed: int, seconds: float) -> None:
        self._directory, self._journal, self._seconds = directory, journal, seconds
        self._chance = random.Random(seed)
        (bucket := directory / "bucket").mkdir()
        (secret := directory / "bucket.secret").touch(0o600)
        secret.write_text(secrets.token_hex(32))
        history = {"url": str(bucket), "secret_file": str(secret), "keep": KEEP}
        self._machines = Machines(directory, journal, SETTINGS | {"history": history}, delay=0.0)
        self._ids = count(1)
        self._sent: defaultdict[str, set[int]] = defaultdict(set)
        self._acknowledged: defaultdict[str, set[int]] = defaultdict(set)
        self._followed = [defaultdict[str, set[int]](set) for _ in range(FOLLOWERS)]
        self._samples: defaultdict[str, list[float]] = defaultdict(list)
        self._parts: defaultdict[str, list[float]] = defaultdict(list)
        self._migrations = 0

    async def play(self) -> None:
        async with self._machines.started(NODES), trio.open_nursery() as followers:
            self._gateways = Gateways(self._machines, self._machines.present[0].node.key)
            await self._migrate("CREATE TABLE entries (id INTEGER PRIMARY KEY)")
            for name in TENANTS:
                await self._write(name)
            self._journal.log(f"{len(TENANTS)} tenants were created")
            data = self._machines.present[0].node.data
            self._limits = DiskLimits(data, self._directory / "bucket", f"{APP}_{TENANTS[0]}")
            for rows in self._followed:
                followers.start_soon(self._follow, rows)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._load)
                nursery.start_soon(self._inject_faults)
                nursery.start_soon(self._push_migrations)
                nursery.start_soon(self._sample)
            self._check_growth()
            self._check_limits()
            await self._check_rows()
            followers.cancel_scope.cancel()
            await self._gateways.close()

    # The workload.

    async def _load(self) -> None:
        weights = list(accumulate(1 / rank for rank in range(1, len(TENANTS) + 1)))
        end = trio.current_time() + self._seconds
        async with trio.open_nursery() as requests:
            while trio.current_time() < end:
                await trio.sleep(self._chance.expovariate(RATE))
                (name,) = self._chance.choices(TENANTS, cum_weights=weights)
                writes = self._chance.random() < WRITES
                requests.start_soon(self._write if writes else self._read, name)

    async def _write(self, name: str) -> None:
        row, database = next(self._ids), self._gateways.any(self._chance).database(name)
        self._sent[name].add(row)
        try:
            await database.execute("INSERT INTO entries (id) VALUES (?)", [row])
        except TorporError as error:
            self._note_error("writes", name, error)
        else:
            self._acknowledged[name].add(row)
            self._journal.counts["writes: acknowledged"] += 1

    async def _read(self, name: str) -> None:
        before = set(self._acknowledged[name])
        try:
            rows = await _rows(self._gateways.any(self._chance), name)
        except TorporError as error:
            self._note_error("reads", name, error)
            return
        self._journal.counts["reads: answered"] += 1
        if before - rows:
            self._journal.fail(f"{name}: a read lacked acknowledged rows")

    def _note_error(self, kind: str, name: str, error: TorporError) -> None:
        """Count a failed request. Faults explain most errors, but every statement is valid and every
        id is new, so an SQL error is a wrong answer."""
        self._journal.counts[f"{kind}: {type(error).__name__}"] += 1
        self._journal.write(database=name, error=str(error))
        if isinstance(error, SQLError):
            self._journal.fail(f"{name}: {error}")

    async def _follow(self, rows: defaultdict[str, set[int]]) -> None:
        client = self._gateways.all()
        async for found in client.follow(PATTERN):
            for change in (change for batch in found.batches for change in batch.changes):
                self._journal.counts[f"feed: {change.op}"] += 1
                rows[found.database] |= await _rows_of_change(client, found.database, change)

    async def _push_migrations(self) -> None:
        began = trio.current_time()
        for number in range(MIGRATIONS):
            await trio.sleep_until(began + (number + 1) * self._seconds / (MIGRATIONS + 1))
            await self._migrate(f"ALTER TABLE entries ADD COLUMN c{number} DEFAULT {number}")

    async def _migrate(self, sql: str) -> None:
        """Push one more migration, and wait for its rollout. A push that meets a fault is repeated,
        as an operator would."""
        self._migrations += 1
        (folder := self._directory / "migrations").mkdir(exist_ok=True)
        (folder / f"{self._migrations}_step.sql").write_text(sql)
        present = self._machines.present

        async def pushed() -> bool:
            gateways = [machine.gateway for machine in present]
            try:
                async with AsyncAdmin(gateways, present[0].node.key) as admin:
                    await admin.push_migrations(folder, PATTERN)
                    while (await admin.list_migrations(PATTERN))[0].state == "rolling":  # noqa: ASYNC110
                        await trio.sleep(5)
            except TorporError as error:
                self._journal.log(f"the push is repeated: {error}")
                await trio.sleep(10)
                return False
            return True

        if await until(pushed, TIMEOUT) is None:
            self._journal.fail(f"migration {self._migrations} cannot be pushed")
        else:
            self._journal.log(f"migration {self._migrations} was pushed")

    async def _inject_faults(self) -> None:
        numbers, planned = list(self._machines.by_number), list[Fault]()
        at = self._chance.uniform(*FAULT_INTERVAL)
        while at < self._seconds:
            victim = self._chance.choice(numbers)
            kind = random_kind(self._chance)
            fault = transient(self._chance, kind, at, self._seconds - at, victim, numbers)
            if victim != numbers[0] or fault.kind not in _RESTARTS:
                planned.append(fault)
                at += self._chance.uniform(*FAULT_INTERVAL)
        machines = self._machines
        replicated = partial(fully_replicated, machines, ())
        await Injector(machines.by_number, self._journal, machines.join, replicated).play(planned)

    # The checks.

    async def _sample(self) -> None:
        began = trio.current_time()
        for number in range(SAMPLES):
            await trio.sleep_until(began + (number + 1) * self._seconds / SAMPLES)
            await trio.to_thread.run_sync(self._limits.sample)
            with suppress(psutil.Error, OSError):  # a file or a process has just gone
                sample = await trio.to_thread.run_sync(self._resources)
                self._journal.write(resources=sample)
                for resource, value in sample.items():
                    self._samples[resource].append(value)
                await trio.to_thread.run_sync(self._measure_parts)

    def _measure_parts(self) -> None:
        data = self._machines.present[0].node.data
        for part, pattern in _PARTS.items():
            self._parts[part].append(_size(data, pattern) / 2**20)

    def _resources(self) -> dict[str, float]:
        """Measure the first machine and the bucket. Sandboxes and rqlited processes come and go with
        the load, so only their number is followed."""
        machine = self._machines.present[0]
        everything = machine.processes()
        found: dict[str, float] = {"processes": len(everything)}
        for kind, processes in (
            ("node", everything[:1]),
            ("worker", machine.processes("runtime.gateway.worker")),
            ("relay", machine.processes(relay_server.__name__)),
        ):
            found[f"{kind}, MiB"] = sum(process.memory_info().rss for process in processes) / 2**20
            found[f"{kind}, descriptors"] = sum(process.num_fds() for process in processes)
        found["disk, MiB"] = machine.disk.used() / 2**20
        found["bucket, MiB"] = _size(self._directory / "bucket") / 2**20
        return found

    def _check_growth(self) -> None:
        for resource, values in self._samples.items():
            first, second, last = _thirds(values)
            self._journal.log(f"{resource}: {first:.1f}, {second:.1f}, {last:.1f}")
            growth = NODE_MEMORY_GROWTH if resource == NODE_MEMORY else GROWTH
            if last > growth * second:
                self._journal.fail(f"{resource} has not levelled off")
        for part, values in self._parts.items():
            first, second, last = _thirds(values)
            self._journal.log(f"{part} on the disk, MiB: {first:.1f}, {second:.1f}, {last:.1f}")

    def _check_limits(self) -> None:
        for limit, times in self._limits.reached.items():
            self._journal.counts[f"limits: {limit}"] = times
            if times < REACHED:
                self._journal.fail(f"{limit}: {times} times, instead of at least {REACHED}")

    async def _check_rows(self) -> None:
        journal, client = self._journal, self._gateways.all()
        last_column = f"SELECT count(c{MIGRATIONS - 1}) FROM entries"
        final: dict[str, set[int]] = {}
        for name in TENANTS:
            final[name] = rows = await _rows(client, name)
            if not self._acknowledged[name] <= rows <= self._sent[name]:
                journal.fail(f"{name} has lost acknowledged rows, or has rows that nobody wrote")
            if (await client.database(name).query(last_column, wake=False)).scalar() != len(rows):
                journal.fail(f"{name} lacks the last migration")

        async def followers_agree() -> bool:
            return all(rows[name] == final[name] for rows in self._followed for name in TENANTS)

        if await until(followers_agree, TIMEOUT) is None:
            journal.fail("a follower has other rows than the databases")
        if await until(partial(is_backed_up, self._machines), TIMEOUT) is None:
            journal.fail("the backup does not catch up")
        extracted = await extract(self._machines, journal)
        for name in TENANTS:
            file = extracted / APP / f"{name}.sqlite"
            if not file.exists() or _rows_of_file(file) != final[name]:
                journal.fail(f"{name}: the bucket has other rows than the database")
        journal.log(f"{sum(map(len, final.values()))} rows of {len(final)} tenants were compared")


async def _rows(client: AsyncClient, name: str) -> set[int]:
    """Return the ids in a database. One row holds them all, so no limit of rows applies."""
    sql = "SELECT coalesce(group_concat(id, ' '), '') FROM entries"
    ids = (await client.database(name).query(sql, consistency="strong", wake=False)).scalar()
    return set(map(int, str(ids).split()))


async def _rows_of_change(client: AsyncClient, name: str, change: Change) -> set[int]:
    """Return the ids that a follower learns from a change. It reads a database to reload it."""
    if change.key:
        return {int(str(change.key["id"]))}
    while True:
        with suppress(TorporError):
            return await _rows(client, name)
        await trio.sleep(1)


def _rows_of_file(file: Path) -> set[int]:
    with closing(sqlite3.connect(f"file:{file}?immutable=1", uri=True)) as connection:
        return {row for (row,) in connection.execute("SELECT id FROM entries")}


def _thirds(values: list[float]) -> list[float]:
    """Return the median of each third of the samples."""
    third = len(values) // 3
    return [median(values[at : at + third]) for at in (0, third, -third - 1)]


def _size(directory: Path, pattern: str = "**/*") -> int:
    """Return the bytes of the matching files below a directory. Files may be deleted meanwhile."""
    size = 0
    for path in directory.glob(pattern):
        with suppress(FileNotFoundError):
            size += path.stat().st_size if path.is_file() else 0
    return size


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.harness.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=40.0, help="of load (default: 40)")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    enter_namespaces(parser.error)
    os.environ["PYTHONPATH"] = str(SHORT_LOGS)
    directory = Path(tempfile.mkdtemp(prefix="torpor-soak-"))
    with closing(Journal(directory / "journal.jsonl")) as journal:
        try:
            trio.run(Soak(directory, journal, options.seed, 60 * options.minutes).play)
        finally:
            sys.stdout.write(journal.report())
    return conclude(journal, directory)


if __name__ == "__main__":
    sys.exit(main())
