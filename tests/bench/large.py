"""``python -m tests.bench large``: the life of one large tenant, beside a small neighbour.

Three nodes have default settings, and a directory as their bucket. The ``torpor`` command and the
Python client take the tenant through all steps. Plain SQLite gets the same writes, and gives the
expected rows. A step that fails ends the benchmark.

The neighbour has the client's defaults, so it fails over between gateways. First queries and the
reads during the rebuild are sent only once, so that no retry hides a failure.

One node has a disk that can lose power, which needs root. The kernel closes that node's connections
at the cut; ``make power`` and ``make sick`` test nodes that fall silent."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final

import trio
from attrs import Factory, define
from rich.console import Console

from runtime.cli.spawned.cluster import node_rpc
from tests.bench import events, systems
from tests.bench.events import Reference
from tests.bench.figures import BenchFailed, Figure, Objective
from tests.bench.measured import eventually, run_torpor
from tests.bench.meter import Meter
from tests.harness import disks
from tests.launcher import (
    APP,
    Node,
    Settings,
    begin_application,
    cluster,
    cut_power,
    joining,
    power_on,
)
from tests.ports import free_port
from torpor import AsyncClient, AsyncDatabase, TorporError

NONE: Final = Objective(most=0, binding=True)
TENANT, FORK, NEIGHBOUR = "large", "fork", "small"
_NODES: Final = 3
_WITHIN_S: Final = 3600.0
_PACE_S: Final = 0.25
"""The pause between two requests of the neighbour, and between two reads during the rebuild."""
_WRITE_PACE_S: Final = 0.02
_WRITES_AROUND_FAULT: Final = 5
_DISK_PER_TENANT: Final = 15
"""The disk that loses power has room for so many times the tenant's size."""


@define
class _Requests:
    """Counts requests that must not fail, but whose failure does not end the benchmark."""

    seconds: list[float] = Factory(list[float])
    failures: Counter[str] = Factory(Counter[str])
    """How often each error has occurred."""

    async def send(self, request: Callable[[], Awaitable[object]]) -> bool:
        """Send one request, and return whether it has succeeded."""
        began = time.monotonic()
        try:
            await request()
        except TorporError as error:
            self.failures[str(error)[:120]] += 1
            return False
        finally:
            self.seconds.append(time.monotonic() - began)
        return True

    def figure(self, name: str) -> Figure:
        slowest = max(self.seconds)
        note = f"of {len(self.seconds)}; the slowest took {slowest:.2f} s"
        note += "".join(f"; {count} × {error}" for error, count in self.failures.most_common(3))
        details = {"requests": len(self.seconds), "slowest_s": round(slowest, 3)}
        return Figure(name, self.failures.total(), "", None, NONE, note, details)


@define(eq=False)
class _Life:
    """The steps. ``nodes`` ends with the one that loses power, and is later replaced. ``client`` has
    the defaults, and ``strict`` never repeats a request."""

    directory: Path
    nodes: list[Node]
    key: str
    client: AsyncClient
    strict: AsyncClient
    reference: Reference
    meter: Meter
    first_queries: _Requests = Factory(_Requests)
    rebuild_reads: _Requests = Factory(_Requests)
    comparisons: int = 0
    differences: list[str] = Factory(list[str])

    async def walk(self, writes: int) -> None:
        await self._import()
        await self._reports()
        await self._steady_writes(writes)
        await self._hibernation()
        await self._wake()
        await self._rebuild()
        await self._fork()
        await self._restore()
        await self._export()
        await self._power_cut()
        await self._replacement()

    async def _import(self) -> None:
        async with self.meter.step("import") as remarks:
            await self._torpor("import", self.reference.path, f"{APP}/{TENANT}")
            remarks.append(await self._first_query(TENANT))
        await self._compare_export("import", TENANT)

    async def _reports(self) -> None:
        began = time.monotonic()
        expected = [await _in_thread(self.reference.run, sql) for sql in events.REPORTS]
        plain_s = time.monotonic() - began
        async with self.meter.step("reports") as remarks:
            for sql, rows in zip(events.REPORTS, expected, strict=True):
                self._compare("reports", list(await self._tenant.query(sql)), rows)
            remarks.append(f"plain SQLite takes {plain_s:.1f} s")

    async def _steady_writes(self, count: int) -> None:
        async with self.meter.step("steady_writes") as remarks:
            seconds = await self._write(count)
            remarks.append(
                f"{count} writes, median {1e3 * median(seconds):.0f} ms, "
                f"slowest {1e3 * max(seconds):.0f} ms"
            )

    async def _hibernation(self) -> None:
        async with self.meter.step("hibernation"):
            await self._torpor("sleep", f"{APP}/{TENANT}")

    async def _wake(self) -> None:
        async with self.meter.step("wake"):
            await self._torpor("wake", f"{APP}/{TENANT}")
            await self._write(1)

    async def _rebuild(self) -> None:
        folder = trio.Path(self.directory, "migrations")
        await folder.mkdir()
        await (folder / "1_tables.sql").write_text(events.SCHEMA)
        await (folder / "2_rebuild.sql").write_text(events.REBUILD)
        read = partial(self._point_read, TENANT)

        async def read_on() -> None:
            while True:
                await self.rebuild_reads.send(read)
                await trio.sleep(_PACE_S)

        async with self.meter.step("rebuild"), trio.open_nursery() as nursery:
            nursery.start_soon(read_on)
            match = f"--match={APP}/{TENANT}*"
            await self._torpor("migrate", "push", folder, match, "--baseline=1_tables")
            # If the push has left the work to the next statement, that is a part of this step.
            await self._until_served(self.rebuild_reads, read)
            nursery.cancel_scope.cancel()
        await _in_thread(self.reference.run, events.REBUILD)
        await self._compare_export("rebuild", TENANT)

    async def _fork(self) -> None:
        async with self.meter.step("fork") as remarks:
            await self._torpor("fork", f"{APP}/{TENANT}", f"{APP}/{FORK}")
            remarks.append(await self._first_query(FORK))
        await self._compare_export("fork", FORK)
        # The history of a dropped database would count as disk space of the later steps.
        await self._torpor("drop", f"{APP}/{FORK}", "--erase", "--yes")

    async def _restore(self) -> None:
        await self._write(1)
        position = await self._tenant.position()
        await self._tenant.execute("DELETE FROM events WHERE id <= 1000")
        async with self.meter.step("restore") as remarks:
            await self._torpor("restore", f"{APP}/{TENANT}", f"--at={position}")
            remarks.append(await self._first_query(TENANT))

    async def _export(self) -> None:
        async with self.meter.step("export"):
            await self._torpor("export", f"{APP}/{TENANT}", self._exported)
        is_intact = await _in_thread(events.is_intact, self._exported)
        self._compare("integrity of the export", is_intact, True)
        await self._compare_exported("restore and export")

    async def _power_cut(self) -> None:
        """The step lasts until the node has returned, and all its replicas have caught up."""
        node = self.nodes[-1]
        await self._write(_WRITES_AROUND_FAULT)
        leads = any(
            member["leader"] for member in await self._members() if member["peer"] == node.peer
        )
        async with self.meter.step("power_cut") as remarks:
            remarks.append("of the leader" if leads else "of a follower")
            self.meter.sample()
            await _in_thread(cut_power, [node])
            seconds = await self._write(_WRITES_AROUND_FAULT)
            remarks.append(f"the slowest write took {max(seconds):.1f} s")
            await power_on([node])
            await self._operate("node", "wait", f"--timeout={_WITHIN_S:.0f}s")
        await self._compare_replica("power cut", node)

    async def _replacement(self) -> None:
        """The step lasts from the start of a new node until its replicas have caught up."""
        lost = self.nodes[-1]
        self.meter.sample()
        await lost.killed()
        shared = systems.defaults_with_bucket(self.directory)
        settings = joining(*self.nodes[:-1]), shared, _own_settings()
        new = Node.of(self.directory / f"node{_NODES}", {}, *settings)
        self.nodes.append(new)  # The launcher stops the nodes of this list.

        async def is_member() -> bool:
            members = {
                member["peer"]
                for member in await self._members()
                if member["state"] and not member["lacking"]
            }
            return members == {node.peer for node in self.nodes if node is not lost}

        async with self.meter.step("replacement") as remarks:
            await new.start()
            await self._operate("node", "retire", lost.peer, "--yes")
            seconds: list[float] = []
            with trio.move_on_after(_WITHIN_S) as timeout:
                while not seconds or not await is_member():
                    seconds += await self._write(1)
                    await trio.sleep(_PACE_S)
            if timeout.cancelled_caught:
                raise BenchFailed(f"the new node is no member after {_WITHIN_S:g} s")
            await self._operate("node", "wait", f"--timeout={_WITHIN_S:.0f}s")
            remarks.append(f"the slowest of {len(seconds)} writes took {max(seconds):.1f} s")
        await self._compare_replica("replacement", new)
        await self._compare_export("replacement", TENANT)

    # Requests and commands.

    @property
    def _tenant(self) -> AsyncDatabase:
        return self.client.database(TENANT)

    @property
    def _exported(self) -> Path:
        return self.directory / "exported.sqlite"

    async def _members(self) -> list[dict[str, Any]]:
        """Return what each member of the tenant reports of its replica."""
        return (await node_rpc(self.nodes[0], "replicas", app=APP, name=TENANT))["members"]

    async def _write(self, count: int) -> list[float]:
        """Send small writes one after another, and return the seconds that each has taken."""
        seconds: list[float] = []
        for _ in range(count):
            write = self.reference.small_write()
            began = time.monotonic()
            await self._tenant.transaction(write, idempotency_key=True)
            seconds.append(time.monotonic() - began)
            await trio.sleep(_WRITE_PACE_S)
        return seconds

    async def _point_read(self, database: str) -> None:
        rows = list(await self.strict.database(database).query(events.POINT_READ, wake=True))
        self._compare("point read", rows, self.reference.run(events.POINT_READ))

    async def _first_query(self, database: str) -> str:
        """Read from a database whose command has just reported success. Returns a remark."""
        began = time.monotonic()
        await self._until_served(self.first_queries, partial(self._point_read, database))
        return f"{time.monotonic() - began:.1f} s of it for the first query"

    @staticmethod
    async def _until_served(requests: _Requests, request: Callable[[], Awaitable[None]]) -> None:
        """Repeat a request until it succeeds, so that the later steps can still be measured."""
        await eventually(partial(requests.send, request), _WITHIN_S, "a read fails", _PACE_S)

    async def _torpor(self, *arguments: object) -> None:
        """Run a command through a gateway, with the application's admin key."""
        await run_torpor(arguments, f"--url={self.nodes[0].gateway}", TORPOR_KEY=self.key)

    async def _operate(self, *arguments: object) -> None:
        """Run a command on a node, as its operator."""
        await run_torpor(arguments, f"--data-dir={self.nodes[0].data}")

    # Comparisons with plain SQLite. Except for those of a few rows, they are outside the steps.

    def _compare(self, what: str, found: object, expected: object) -> None:
        self.comparisons += 1
        if found != expected:
            self.differences.append(f"{what}: {found!r:.80} instead of {expected!r:.80}")

    async def _compare_export(self, step: str, database: str) -> None:
        await self._torpor("export", f"{APP}/{database}", self._exported)
        await self._compare_exported(step)

    async def _compare_exported(self, step: str) -> None:
        tables = await _in_thread(self.reference.differences, self._exported)
        self._compare(f"tables that differ after the {step}", tables, [])
        await trio.Path(self._exported).unlink()

    async def _compare_replica(self, step: str, node: Node) -> None:
        """Compare the totals of one node's own replica, since an export may read another one."""
        async with AsyncClient(APP, [node.gateway], self.key) as client:
            rows = list(await client.database(TENANT).query(events.TOTALS, consistency="none"))
        expected = await _in_thread(self.reference.run, events.TOTALS)
        self._compare(f"the replica after the {step}", rows, expected)


async def large(
    directory: Path, megabytes: int, writes: int, settle_s: float, console: Console
) -> list[Figure]:
    """Run the benchmark, as root in private namespaces (``machines.enter_namespaces``).

    Args:
        directory: Gets all files, which need up to 40 times the tenant's size.
        megabytes: The size of the tenant.
        writes: The number of steady small writes.
        settle_s: The longest wait after each step for its work in the background.
        console: Shows each step when it ends.

    Raises:
        BenchFailed: A command has failed.
        TorporError: A write or a report of the large tenant has failed.
    """
    reference = await _in_thread(Reference, directory / "reference.sqlite", megabytes)
    size_mb = reference.path.stat().st_size / 1e6
    neighbour = _Requests()
    with closing(reference):
        async with _started(directory, megabytes) as nodes, AsyncExitStack() as stack:
            await begin_application(nodes, APP)  # Its key is valid on the node that joins, too.
            key = nodes[0].key
            gateways = [node.gateway for node in nodes]
            client = await stack.enter_async_context(AsyncClient(APP, gateways, key))
            strict = await stack.enter_async_context(
                AsyncClient(APP, gateways[:1], key, retry_timeout=0)
            )
            meter = Meter(nodes, directory / "bucket", settle_s, console)
            life = _Life(directory, nodes, key, client, strict, reference, meter)
            small = await stack.enter_async_context(AsyncClient(APP, gateways, key))
            await small.database(NEIGHBOUR).execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_use_neighbour, small.database(NEIGHBOUR), neighbour)
                await life.walk(writes)
                nursery.cancel_scope.cancel()
    compared = "; ".join([f"in {life.comparisons} comparisons", *life.differences[:3]])
    return [
        Figure("size", size_mb, "MB", note="of the imported file"),
        *meter.figures,
        Figure("differences_from_sqlite", len(life.differences), "", None, NONE, compared),
        life.first_queries.figure("failed_first_queries"),
        life.rebuild_reads.figure("failed_reads_during_rebuild"),
        neighbour.figure("failed_requests_of_neighbour"),
    ]


async def _use_neighbour(database: AsyncDatabase, requests: _Requests) -> None:
    write = partial(database.execute, "INSERT INTO t VALUES (NULL)", idempotency_key=True)
    read = partial(database.query, "SELECT max(id) FROM t")
    while True:
        for request in (write, read):
            await requests.send(request)
            await trio.sleep(_PACE_S)


@asynccontextmanager
async def _started(directory: Path, megabytes: int) -> AsyncGenerator[list[Node]]:
    """Start the cluster. Its last node has a disk that can lose power."""
    await trio.run_process(["ip", "link", "set", "lo", "up"])
    await systems.create_bucket(directory)
    size = disks.SIZE + _DISK_PER_TENANT * megabytes * 10**6
    with disks.disk(directory / "disk", size, can_slow_down=False) as disk:
        async with cluster(
            directory,
            _NODES,
            replayed=False,  # A recording cannot be replayed if a cut has taken a part of it.
            disks=[None] * (_NODES - 1) + [disk],
            each=[_own_settings() for _ in range(_NODES)],
            **systems.defaults_with_bucket(directory),
        ) as nodes:
            yield nodes


def _own_settings() -> Settings:
    """Return a node's ports. Its clients have to find its gateway again after a restart."""
    return systems.ports() | {"gateway": {"listen": f"127.0.0.1:{free_port()}"}}


async def _in_thread(function: Callable[..., Any], *arguments: object) -> Any:
    """Call a function that blocks, while the neighbour goes on."""
    return await trio.to_thread.run_sync(function, *arguments)
