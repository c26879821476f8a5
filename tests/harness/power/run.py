"""The cluster of ``make power``, what its clients expect of it, and the cut itself.

A cut comes either right after an operation has finished, or at a random moment within the time that
the operation took before. Flushes are slow meanwhile, so that most moments lie between two syncs.
Clients repeat a request that the cut has interrupted, as the guide says. Nobody else helps.
"""

from __future__ import annotations

import math
import random
import secrets
import sqlite3
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, closing, suppress
from itertools import count
from pathlib import Path
from typing import Any, Final

import httpx
import trio
from attrs import define, field, frozen

from runtime.cli.spawned.cluster import formed, node_rpc
from tests import launcher
from tests.harness.chaos.healing import is_backed_up
from tests.harness.disks import Disk
from tests.harness.faults import powered_off
from tests.harness.journal import Journal
from tests.harness.machines import Machine, Machines, kept_disk, until
from tests.harness.network import Cable
from tests.launcher import APP, POLL_INTERVAL, Node, Settings
from torpor.cli.rpc import Rejected, Unreachable

type Step = Callable[[], Awaitable[object]]

NODES: Final = 3
TIMEOUT: Final = 90.0
"""Seconds in which the cluster has to reach a state, or to serve a request."""
FLUSH: Final = 0.01
"""Seconds that a flush takes while a cut is due."""
EVICT_AFTER: Final = "15s"
"""A database is checked sooner after its cut, so its replicas respond and not the bucket."""
BUSY: Final = "busy"
"""The database that is written during half of the cuts. The other cuts are quiet, because on ext4
its syncs would also commit the renames of the operation."""
TABLE: Final = "CREATE TABLE IF NOT EXISTS t (n INTEGER, filler BLOB)"
_ROWS: Final = "SELECT n FROM t"
_REPAIRED: Final = "needed a repair within the last hour"
"""The only problem that may stay in the status. It reports the past, and ends by itself."""
_PASSES: Final = (
    (False, NODES),
    (True, NODES),
    (True, 1),
    (True, NODES),
    (True, 2),
    (True, NODES),
    (False, 2),
)
"""For each pass over all operations: whether its cuts come midway, and how many nodes they hit. The
first pass also measures how long each operation takes."""


@frozen
class Cut:
    """``number`` counts from 1, and ``nodes`` is how many lose their power."""

    number: int
    operation: str
    midway: bool
    nodes: int


def plan(chance: random.Random, operations: Sequence[str], cuts: int) -> list[Cut]:
    """Return the cuts of a run. However many there are, at least half of them hit all nodes."""
    planned: list[Cut] = []
    for number in range(math.ceil(cuts / len(operations))):
        midway, nodes = _PASSES[number % len(_PASSES)]
        for operation in chance.sample(operations, len(operations)):
            planned.append(Cut(len(planned) + 1, operation, midway, nodes))
    return planned[:cuts]


@define
class Rows:
    """The numbers that a database must have, and those of the writes that got no response."""

    acknowledged: set[int] = field(factory=set[int])
    uncertain: set[int] = field(factory=set[int])

    def check(self, where: str, numbers: list[int]) -> None:
        lost = self.acknowledged - set(numbers)
        assert not lost, f"{where} has lost the acknowledged writes {sorted(lost)}"
        unexpected = set(numbers) - self.acknowledged - self.uncertain
        assert not unexpected, f"{where} should not have the rows {sorted(unexpected)}"
        assert len(numbers) == len(set(numbers)), f"{where} has applied a write twice"


async def wait_for(what: str, holds: Callable[[], object]) -> None:
    """Poll files or logs, so often that a cut can follow within milliseconds."""
    with trio.move_on_after(TIMEOUT):
        while not holds():  # noqa: ASYNC110 (there is no callback)
            await trio.sleep(0.003)
        return
    raise AssertionError(f"not true after {TIMEOUT:g} s: {what}")


@define
class Run:
    """``spares``: the hardware of two further machines, for ``torpor init`` and ``join``. A failed
    check raises AssertionError."""

    machines: Machines
    bucket: Disk
    spares: list[tuple[Cable, Disk]]
    client: httpx.AsyncClient
    journal: Journal
    chance: random.Random
    expected: dict[str, Rows] = field(init=False, factory=dict[str, Rows])
    _cut: Cut = field(init=False)
    _numbers: count[int] = field(init=False, factory=count)
    _durations: dict[str, float] = field(init=False, factory=dict[str, float])

    @property
    def nodes(self) -> list[Node]:
        return [machine.node for machine in self.machines.present]

    async def play(self, cut: Cut, operation: Callable[[Run, str], Awaitable[None]]) -> None:
        """Run an operation with its cut, and check its databases and the cluster."""
        self._cut = cut
        earlier = set(self.expected) - {BUSY}
        await operation(self, f"{cut.operation}-{cut.number}")
        async with trio.open_nursery() as nursery:
            for name in self.expected.keys() - earlier:
                nursery.start_soon(self._check_database, name)
        await self._check_cluster()
        # Later cuts meet these databases while they hibernate, are compacted and are evicted.
        for name in self.machines.awake() - {BUSY}:
            await self._request_sleep(name)

    # Requests.

    async def request(
        self,
        path: str,
        body: dict[str, Any] | bytes | None = None,
        *,
        key: str = "",
        accept: str = "",
        through: Machine | None = None,
    ) -> dict[str, Any]:
        """Send a request below ``/v1/``, and repeat it while the cluster is unavailable.

        Args:
            path: The endpoint, with its query.
            body: JSON or a file to POST.
            key: An idempotency key.
            accept: A type of problem that is returned like a success.
            through: The machine of the gateway. By default each attempt takes any.
        """
        error = "no response"
        with trio.move_on_after(TIMEOUT):
            while True:
                machine = through or self.chance.choice(self.machines.present)
                with suppress(httpx.TransportError):
                    reply = await self.client.request(
                        "GET" if body is None else "POST",
                        f"{machine.gateway}/v1/{path}",
                        content=body if isinstance(body, bytes) else None,
                        json=body if isinstance(body, dict) else None,
                        headers={"Idempotency-Key": key} if key else {},
                    )
                    if reply.is_success or reply.json()["type"] == f"urn:torpor:problem:{accept}":
                        return reply.json()
                    error = reply.text
                    self.journal.write(node=machine.number, path=path, error=error)
                    if reply.status_code not in (503, 504):
                        break
                await trio.sleep(4 * POLL_INTERVAL)
        raise AssertionError(f"{path} {body!r:.100} fails: {error}")

    async def write(self, name: str, size: int = 100, through: Machine | None = None) -> int:
        """Insert a row of ``size`` bytes, and return its number. This may create the database."""
        rows = self.expected.setdefault(name, Rows())
        number = next(self._numbers)
        rows.uncertain.add(number)
        queries = [TABLE, f"INSERT INTO t VALUES ({number}, randomblob({size}))"]
        body = {"database": name, "queries": queries}
        await self.request("database/transaction", body, key=str(number), through=through)
        rows.uncertain.remove(number)
        rows.acknowledged.add(number)
        self.journal.counts["acknowledged writes"] += 1
        return number

    async def write_on(self, name: str, size: int) -> None:
        """Write until cancelled."""
        while True:
            await self.write(name, size)
            await trio.sleep(POLL_INTERVAL)

    async def _request_sleep(self, name: str) -> None:
        with suppress(Rejected):  # The database may be dropped, or in the middle of a change.
            await node_rpc(self.nodes[0], "sleep", app=APP, name=name)

    # The cut.

    async def cut(
        self,
        finish: Step,
        *,
        begin: Step | None = None,
        target: Machine | None = None,
        others: Sequence[Node] = (),
        while_off: Callable[[bool], Awaitable[None]] | None = None,
        quiet: bool = False,
    ) -> bool:
        """Cut the power during an operation or right after it, and wait until the nodes are back.

        Args:
            finish: Runs the operation, or waits for its end. The cut cancels it.
            begin: Waits until the operation begins to change files, if that takes a while.
            target: A machine that has to be among those that are cut.
            others: Nodes on spare machines that lose their power too. They are not started again.
            while_off: Is called with the result before the power returns, if all nodes are off.
            quiet: No other database may be written meanwhile.

        Returns:
            Whether the operation had finished before the cut.
        """
        cut = self._cut
        victims = self.chance.sample(self.machines.present, cut.nodes)
        if target is not None and target not in victims:
            victims[0] = target
        nodes = [*(machine.node for machine in victims), *others]
        # The bucket can only be mounted again while no node uses it.
        bucket = [self.bucket] if cut.nodes == NODES else []
        for own in (*(node.disk for node in nodes if node.disk), self.bucket):
            own.slow_down(FLUSH)
        with powered_off(victims):
            async with trio.open_nursery() as nursery:
                if not quiet and self.chance.random() < 0.5:
                    nursery.start_soon(self.write_on, BUSY, 5000)
                finished = await self._until_due(nursery, finish, begin)
                self._check_no_exit()
                torn = self.chance if self.chance.random() < 0.5 else None
                launcher.cut_power(nodes, *bucket, torn=torn)
                nursery.cancel_scope.cancel()
            self.bucket.heal()
            self._record(victims, finished=finished)
            await wait_for("the nodes have ended", lambda: not any(node.running for node in nodes))
            if while_off is not None and bucket:
                await while_off(finished)
        for cable, _ in self.spares:
            cable.plug()
        await wait_for("all nodes serve again", lambda: all(node.running for node in self.nodes))
        await formed(self.nodes)
        self.journal.write(message="the cluster has formed")
        return finished

    async def _until_due(self, nursery: trio.Nursery, finish: Step, begin: Step | None) -> bool:
        """Start ``finish``, and wait for the moment of the cut. Returns whether it has finished."""
        finished = trio.Event()

        async def operate() -> None:
            try:
                await finish()
            except Unreachable:
                # The cut cannot cancel a request that waits in a thread, so that request fails.
                await trio.lowlevel.checkpoint_if_cancelled()
                raise
            finished.set()

        nursery.start_soon(operate)
        if begin is not None:
            await begin()
        began = trio.current_time()
        delay = math.inf
        if self._cut.midway:
            delay = self.chance.uniform(0, self._durations[self._cut.operation])
        with trio.move_on_after(delay):
            await finished.wait()
            self._durations[self._cut.operation] = trio.current_time() - began
        self.journal.write(seconds_into_the_operation=trio.current_time() - began)
        return finished.is_set()

    def _record(self, victims: list[Machine], *, finished: bool) -> None:
        cut = self._cut
        moment = "right after" if finished else "during"
        self.journal.counts["cuts"] += 1
        self.journal.counts["nodes cut"] += cut.nodes
        self.journal.counts[f"cuts of {cut.nodes} of {NODES} nodes"] += 1
        self.journal.counts[f"cuts: {cut.operation}, {moment}"] += 1
        numbers = sorted(machine.number for machine in victims)
        self.journal.log(f"cut {cut.number}: nodes {numbers}, {moment} {cut.operation}")

    # The checks.

    def _check_no_exit(self) -> None:
        counts = self.journal.counts
        assert counts["node exits"] == counts["nodes cut"], "a node has exited by itself"

    async def read(self, name: str, consistency: str, through: Machine | None = None) -> list[int]:
        body = {"database": name, "sql": _ROWS, "consistency": consistency}
        reply = await self.request("database/query", body, through=through)
        return [row["n"] for row in reply["items"]]

    async def _check_database(self, name: str) -> None:
        """Read a database as the cut has left it, write to it, and then check each replica."""
        rows = self.expected[name]
        if rows.acknowledged:
            rows.check(name, await self.read(name, "strong"))
        newest = await self.write(name)
        for machine in self.machines.present:
            where = f"{name} on node {machine.number}"
            body = {"database": name, "sql": _ROWS, "consistency": "none"}
            numbers: list[int] = []
            with trio.move_on_after(TIMEOUT):
                while True:  # A follower may be behind, and not even have the table yet.
                    reply = await self.request(
                        "database/query", body, accept="sql-error", through=machine
                    )
                    numbers = [row["n"] for row in reply.get("items", ())]
                    if newest in numbers:
                        break
                    await trio.sleep(POLL_INTERVAL)
            rows.check(where, numbers)
            body["sql"] = "PRAGMA integrity_check"
            reply = await self.request("database/query", body, through=machine)
            assert reply["items"] == [{"integrity_check": "ok"}], f"{where} is corrupt: {reply}"
            self.journal.counts["replicas checked"] += 1

    async def _check_cluster(self) -> None:
        """The cluster lists exactly the expected databases, and its status gets free of problems."""
        self.journal.write(message="the databases are checked")
        problems: list[Any] = ["no status"]

        async def is_healthy() -> bool:
            with suppress(Rejected, Unreachable):
                reported = (await node_rpc(self.nodes[0], "cluster status"))["problems"]
                self.journal.write(problems=reported)
                problems[:] = [each for each in reported if _REPAIRED not in each["text"]]
            for machine in self.machines.present:
                listed = (await self.request("database/list", through=machine))["databases"]
                if wrong := self.expected.keys() ^ set(listed):
                    problems.append(f"node {machine.number} is wrong about the names {wrong}")
            return not problems

        assert await until(is_healthy, TIMEOUT) is not None, f"lasting problems: {problems}"
        self._check_no_exit()

    async def until_backed_up(self) -> None:
        took = await until(lambda: is_backed_up(self.machines), TIMEOUT)
        assert took is not None, "the bucket stays behind"

    async def check_bucket(self, name: str = "*") -> None:
        """Check one database or all of them, as ``torpor extract`` gets them from the bucket."""
        history = self.machines.settings["history"]
        into = self.machines.directory / f"extracted-{next(self._numbers)}"
        command = [sys.executable, "-m", "torpor", "extract", history["url"], str(into)]
        command += ["--secret-file", history["secret_file"], "--match", f"{APP}/{name}"]
        done = await trio.run_process(
            command, capture_stdout=True, capture_stderr=True, check=False
        )
        assert not done.returncode, f"the bucket cannot be extracted: {done.stderr.decode()}"
        for database in self.expected if name == "*" else [name]:
            with closing(sqlite3.connect(into / APP / f"{database}.sqlite")) as file:
                numbers = [number for (number,) in file.execute(_ROWS)]
            self.expected[database].check(f"{database} in the bucket", numbers)

    async def check_everything(self) -> None:
        """Check the bucket and all databases, which have met further cuts since their own."""
        limiter = trio.CapacityLimiter(3)

        async def check(name: str) -> None:
            async with limiter:
                await self._check_database(name)
                await self._request_sleep(name)

        self.journal.log(f"no more cuts; checking {len(self.expected)} databases and the bucket")
        async with trio.open_nursery() as nursery:
            for name in self.expected:
                nursery.start_soon(check, name)
        await self._check_cluster()
        # The database may have been evicted meanwhile, and could not wake from a bucket that hangs.
        await self.write(BUSY)
        await self.fall_behind(BUSY)
        self.bucket.heal()
        await self.until_backed_up()
        await self.check_bucket()

    async def fall_behind(self, name: str) -> None:
        """Let the bucket's disk hang, write, and wait until all nodes report a lag. Nodes measure it
        only now and then, so without this a lag of 0 could be older than the last write."""

        async def all_lag() -> bool:
            backup = (await node_rpc(self.nodes[0], "cluster status"))["backup"]
            self.journal.write(backup=backup)
            # A node that has just started reports its lag as unknown until the bucket responds.
            return all(node["responds"] and node["lag_seconds"] != 0 for node in backup["nodes"])

        self.bucket.hang()
        await self.write(name, 50_000)
        took = await until(all_lag, TIMEOUT)
        assert took is not None, "a node counts a write as backed up that the bucket has not synced"


@asynccontextmanager
async def started(directory: Path, journal: Journal, chance: random.Random) -> AsyncGenerator[Run]:
    """Start the cluster, whose bucket is a directory on a disk of its own."""
    secret = directory / "bucket.secret"
    secret.touch(0o600)
    secret.write_text(secrets.token_hex(32))
    with kept_disk(directory / "bucket", journal) as bucket:
        objects = bucket.path / "objects"
        objects.mkdir()
        bucket.sync()
        history = {"url": str(objects), "secret_file": str(secret), "evict_after": EVICT_AFTER}
        settings: Settings = {"history": history}
        machines = Machines(directory, journal, settings, delay=0.0)
        async with machines.started(NODES):
            spares = [machines.install(NODES + 1), machines.install(NODES + 2)]
            created = await node_rpc(machines.present[0].node, "key create", app=APP, scope="admin")
            async with httpx.AsyncClient(
                headers={"Authorization": f"Bearer {created['key']}"},
                timeout=35,
                limits=httpx.Limits(max_keepalive_connections=0),  # No connection survives a cut.
                trust_env=False,
            ) as client:
                run = Run(machines, bucket, spares, client, journal, chance)
                await run.write(BUSY, through=machines.present[0])
                try:
                    yield run
                finally:
                    bucket.heal()
