"""``python -m tests.bench scale``: routine operations on a fleet of hibernating tenants.

Creating thousands of tenants takes an hour. So four are created, and cloned while the nodes are
stopped, with their files, seals, histories and objects in the bucket (:mod:`tests.bench.clones`).
Each size gets a cluster of its own, with four nodes and a directory as its bucket.

The nodes have default settings, except that ``database.rebalance_after`` is five seconds instead of
ten minutes. A lost machine is retired at once, so nothing waits for ``database.replace_after``.

Visitors (:mod:`tests.bench.visitors`) read during each operation, and for some seconds after it.
Then all tenants are put to sleep, and the nodes finish their work in the background. An operation's
time is that of the operation alone, but its other costs include all of this.

A node's event loop is timed from outside, by how long it takes to answer the cheapest request. That
includes any wait for a CPU, and can miss the first 50 ms of a pause."""

from __future__ import annotations

import itertools
import json
import math
import os
import sys
import time
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import trio
from attrs import Factory, define, field, frozen
from rich.console import Console

from runtime.cli.spawned.cluster import formed, node_rpc
from runtime.cli.spawned.node import command
from runtime.node.history.bucket import backup
from runtime.node.history.bucket.encryption import Secret
from tests.bench import clones, counted_command, systems
from tests.bench.figures import BenchFailed, Figure, Objective
from tests.bench.measured import Measured, eventually, run_torpor, until
from tests.bench.meter import Meter
from tests.bench.visitors import (
    FILL,
    MODELS,
    READ,
    REBUILD,
    SCHEMA,
    WRONG_ROWS,
    Tenants,
    Visit,
    Visitors,
)
from tests.launcher import APP, Node, begin_application, cluster, joining
from torpor import AsyncClient
from torpor.cli import rpc

OPERATIONS: Final = ("start", "deploy", "query", "loss", "new_machine", "restore")
"""The operations, in the order in which they run."""
FEWEST_TENANTS: Final = 12
"""With fewer, the nodes could count as balanced before a new machine has its replicas."""
NONE: Final = Objective(most=0)
NONE_WRONG: Final = Objective(most=0, binding=True)
FILL_RATE: Final = Objective(least=8)
GROWTH: Final = Objective(most=1.3, of="ratio")
PAUSE: Final = Objective(most=100)
TENANTS_PER_REQUEST: Final = 50
"""A node's start has to send the bucket fewer than one request for so many tenants."""
_VISITORS_ALONE: Final = "visitors_alone"
_NODES: Final = 4
_REPLICAS: Final = 3
_REBALANCE_AFTER: Final = "5s"
_FILLED: Final = 0.75
"""A new machine counts as filled at this part of an even share of the replicas. The moves end a
little short of an even share, and where they do depends on the fleet's size."""
_SWEEPS_S_PER_TENANT: Final = 0.04
"""A node may postpone the sweeps that follow its start. So the start is observed for at least this
long for each tenant, or their costs would count towards a later operation."""
_WITHIN_S: Final = 3600.0
_POLL_S: Final = 0.5
_PROBE_S: Final = 0.01


@frozen
class Options:
    """``rate``: the visitors' reads a second. ``after_s``: for how long they go on after each
    operation. ``settle_s``: the longest wait for an operation's work in the background."""

    operations: Collection[str]
    rate: int
    after_s: float
    settle_s: float


@define
class _Cost:
    """What one operation has cost."""

    seconds: float = 0.0
    ended: float = 0.0
    """When the operation itself ended, in Unix seconds."""
    cpu_s: float = 0.0
    bucket_requests: Counter[str] = Factory(Counter[str])
    """The requests of each node by its peer id, and those of a command."""
    pause_ms: float = 0.0
    visits: list[Visit] = Factory(list[Visit])
    wakes: dict[str, list[float]] = Factory(dict[str, list[float]])
    """For each tenant that has woken, the Unix times at which its members began to."""
    own_failures: Counter[str] = Factory(Counter[str])
    """The types of the errors that the operation's own reads have got."""
    replicas_per_s: float | None = None

    @property
    def visits_after(self) -> list[Visit]:
        return [visit for visit in self.visits if visit.began >= self.ended]

    @property
    def failures(self) -> Counter[str]:
        return _failures(self.visits) + self.own_failures

    def woken_by(self, visits: Iterable[Visit]) -> set[str]:
        """Return the tenants whose wake began while one of these visits waited for them."""
        return {
            visit.tenant
            for visit in visits
            if any(visit.began <= at <= visit.ended for at in self.wakes.get(visit.tenant, ()))
        }

    def figure(self, name: str) -> Figure:
        by_visitors = len(self.woken_by(self.visits))
        costs = {
            "cpu_s": round(self.cpu_s, 1),
            "wakes_by_visitors": by_visitors,
            "wakes_by_cluster": len(self.wakes) - by_visitors,
            "bucket_requests": self.bucket_requests.total(),
            "longest_pause_ms": round(self.pause_ms),
            "visits": len(self.visits),
            "failed_requests": self.failures.total(),
        }
        note = (
            "CPU {cpu_s} s, {wakes_by_visitors} wakes by {visits} visitors and {wakes_by_cluster} "
            "by the cluster, {bucket_requests} bucket requests, longest pause {longest_pause_ms} "
            "ms, {failed_requests} failed requests"
        ).format_map(costs)
        return Figure(name, self.seconds, "s", note=note + _listed(self.failures), details=costs)


def _failures(visits: Iterable[Visit]) -> Counter[str]:
    return Counter(visit.failure for visit in visits if visit.failure)


def _listed(failures: Counter[str]) -> str:
    return "".join(f"; {count} × {failure}" for failure, count in failures.most_common(3))


@define(eq=False)
class _Fleet:
    """One cluster and its operations. ``nodes`` has every node that has ever run, and the launcher
    stops those of that list. ``stack`` is closed before that."""

    directory: Path
    nodes: list[Node]
    key: str
    tenants: Tenants
    visitors: Visitors
    meter: Meter
    options: Options
    stack: AsyncExitStack
    costs: dict[str, _Cost] = field(init=False, factory=dict[str, _Cost])
    _serving: list[Node] = field(init=False, factory=list[Node])
    """The nodes that get visitors, and whose event loops are timed."""

    async def prepare(self) -> None:
        """Create the models, stop the nodes, and clone the models."""
        await self._create_models()
        await self._put_all_to_sleep()
        await self._until_backed_up()
        async with trio.open_nursery() as nursery:
            for node in self.nodes:
                nursery.start_soon(node.stop)
        count = len(self.tenants.clones)
        cloned: list[clones.Clone] = []
        for node in self.nodes:
            cloned = clones.clone(node.data, count, clones.copy_with_history, MODELS)
        history = self.nodes[0].settings["history"]
        prefix = backup.locate(history["url"], Secret.read(Path(history["secret_file"]))).open()
        clones.clone_backup(prefix, [node.data for node in self.nodes], cloned)
        os.sync()  # Otherwise the nodes' own syncs would wait for the clones to be written.

    async def _create_models(self) -> None:
        async with self._client() as client, self.nodes[0].client() as http:
            # These come before the database of the migration sets, so that they are spread evenly.
            for model in MODELS:
                await client.database(model).create()
            await self._push("1_tables.sql", SCHEMA)
            ours = Measured(self.nodes, http)
            for model in MODELS:
                await client.database(model).execute(FILL, [model], idempotency_key=True)
                await ours.put_to_sleep(model, systems.WITHIN, sealed=True)

        def are_sealed() -> bool:
            seals = [path for node in self.nodes for path in node.data.glob(f"{APP}_*/*/seal.json")]
            return len(seals) == _REPLICAS * len(MODELS)

        await until(are_sealed, systems.WITHIN, "a replica is not sealed")

    async def operate(self) -> None:
        """Run the chosen operations, and fill :attr:`costs`."""
        chosen = self.options.operations
        sweeps_s = _SWEEPS_S_PER_TENANT * len(self.tenants.names)
        await self._measure("start", self._start, least_after_s=sweeps_s)
        await self._measure(_VISITORS_ALONE, self._do_nothing)
        if "deploy" in chosen:
            await self._measure("deploy", self._deploy)
        if "query" in chosen:
            await self._measure("query", self._query)
        if "loss" in chosen:
            await self._kill(self._running[-1:])
            await self._measure("loss", self._repair)
        if "new_machine" in chosen:
            await self._measure("new_machine", self._add_machine)
        if "restore" in chosen:
            await self._until_backed_up()
            await self._kill(self._running)
            await self._measure("restore", self._restore)

    async def count_wrong_tenants(self) -> int:
        """Read every tenant once more, and count those with wrong rows. One on which the query
        across tenants fails is read by itself, with retries. Raises TorporError."""
        wrong = 0
        async with self._client() as client:
            for name, failure in (await self._query_all()).items():
                if failure == WRONG_ROWS:
                    wrong += 1
                else:
                    rows = await client.database(name).query(READ)
                    wrong += list(rows) not in self.tenants.accepted(name)
        return wrong

    # The operations.

    async def _start(self, _cost: _Cost) -> None:
        """Start all nodes at once, and wait until each has read a clone without a wake. They are
        not forked, because a fork would not load its code."""
        async with trio.open_nursery() as nursery:
            for node in self.nodes:
                nursery.start_soon(partial(node.start, start=command))
        await formed(self.nodes)
        for node, name in zip(self.nodes, self.tenants.clones, strict=False):
            is_read = partial(_is_read_asleep, node, name)
            await eventually(is_read, systems.WITHIN, f"{name} is not read while asleep", _POLL_S)
        await self._send_visitors_to(self._running)

    async def _do_nothing(self, _cost: _Cost) -> None:
        """This shows what the visitors and the measurement cost by themselves."""

    async def _deploy(self, _cost: _Cost) -> None:
        await self._push("2_rebuild.sql", REBUILD)
        self.tenants.is_deployed = True

    async def _query(self, cost: _Cost) -> None:
        failures = await self._query_all()
        cost.own_failures.update(failures.values())

    async def _repair(self, _cost: _Cost) -> None:
        """Retire the node that was killed, and wait until its replicas are replaced."""
        (lost,) = (node for node in self.nodes if not node.running)
        await self._torpor("node", "retire", lost.peer, "--yes")
        await self._until_replicated()

    async def _add_machine(self, cost: _Cost) -> None:
        settings = joining(*self._running), _settings(self.directory), systems.ports()
        new = Node.of(self.directory / f"node{len(self.nodes)}", {}, *settings)
        self.nodes.append(new)
        await new.start()
        await self._serve()
        even_share = _REPLICAS * len(self.tenants.names) / len(self._running)
        replicas = 0

        async def has(wanted: float) -> bool:
            nonlocal replicas
            replicas = (await node_rpc(new, "figures"))["replicas"]
            return replicas >= wanted

        await eventually(partial(has, 1), _WITHIN_S, "the new node has no replica", _POLL_S)
        at_first = replicas
        began = time.monotonic()
        filled = partial(has, _FILLED * even_share)
        await eventually(filled, _WITHIN_S, "the new node is not filled", _POLL_S)
        cost.replicas_per_s = (replicas - at_first) / (time.monotonic() - began)

    async def _restore(self, cost: _Cost) -> None:
        """Restore the cluster on new machines, until every database has its members."""
        directory = self.directory / "restored"
        settings = _settings(self.directory)
        founder = Node.of(directory / "node0", {}, settings, systems.ports())
        init = "init", "--config", founder.config, "--from", settings["history"]["url"]
        program = sys.executable, "-m", counted_command.__name__
        output = await systems.output_of("torpor init --from", *program, *init)
        counts = json.loads(output.splitlines()[-1])
        cost.cpu_s += counts["cpu_s"]
        cost.bucket_requests["init"] = counts["bucket_requests"]
        self.nodes += await self.stack.enter_async_context(
            _cluster(directory, settings, founded=True)
        )
        await self._serve()
        await self._until_replicated()

    # The measurement.

    async def _measure(
        self, name: str, operation: Callable[[_Cost], Awaitable[None]], *, least_after_s: float = 0
    ) -> None:
        """Run an operation under visitors. Its cost is printed at once, because a later one may
        fail."""
        cost = self.costs[name] = _Cost()
        for node in self.nodes:
            node.forget_log()
        requests_before = await self._bucket_requests()
        cpu_before, _ = self.meter.sample()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._time_event_loops, cost)
            async with self.visitors.visiting() as cost.visits:
                began = time.monotonic()
                await operation(cost)
                cost.seconds = time.monotonic() - began
                cost.ended = time.time()
                await trio.sleep(max(self.options.after_s, least_after_s))
            await self._put_all_to_sleep()
            await self.meter.settle()
            nursery.cancel_scope.cancel()
        cpu_after, _ = self.meter.sample()
        cost.cpu_s += cpu_after - cpu_before
        cost.bucket_requests += await self._bucket_requests() - requests_before
        cost.wakes = self._logged_wakes()
        line = f"{len(self.tenants.names)} {name}: {cost.seconds:.1f} s, {cost.figure(name).note}"
        self.meter.console.print(line, soft_wrap=True, markup=False)

    async def _time_event_loops(self, cost: _Cost) -> None:
        for number in itertools.count():
            await trio.sleep(_PROBE_S)
            if self._serving:
                node = self._serving[number % len(self._serving)]
                if not node.running:
                    raise BenchFailed(f"{node.directory.name} has ended by itself")
                took_ms = await trio.to_thread.run_sync(_response_ms, node)
                cost.pause_ms = max(cost.pause_ms, took_ms)

    async def _bucket_requests(self) -> Counter[str]:
        requests = [metrics["bucket_requests"] for metrics in await self._metrics()]
        peers = [node.peer for node in self._running]
        return Counter(dict(zip(peers, requests, strict=True)))

    def _logged_wakes(self) -> dict[str, list[float]]:
        wakes = defaultdict[str, list[float]](list)
        for node in self._running:
            for line in node.lines:
                if line["event"] == "wakeup request received":
                    app, _, name = line["database"].partition("/")
                    if app == APP:
                        wakes[name].append(datetime.fromisoformat(line["timestamp"]).timestamp())
        return dict(wakes)

    # Requests and commands.

    @property
    def _running(self) -> list[Node]:
        return [node for node in self.nodes if node.running]

    def _client(self) -> AsyncClient:
        return AsyncClient(APP, [node.gateway for node in self._running], self.key)

    async def _serve(self) -> None:
        """Wait until the running nodes have formed their cluster, and send them the visitors."""
        await formed(self._running)
        await self._send_visitors_to(self._running)

    async def _send_visitors_to(self, nodes: list[Node]) -> None:
        clients = [AsyncClient(APP, [node.gateway], self.key, retry_timeout=0) for node in nodes]
        self.visitors.clients = [await self.stack.enter_async_context(each) for each in clients]
        self._serving = nodes

    async def _kill(self, nodes: list[Node]) -> None:
        """Kill these nodes. They get no more visitors, as if a load balancer had noticed at once."""
        await self._send_visitors_to([node for node in self._running if node not in nodes])
        for node in nodes:
            await node.killed()

    async def _torpor(self, *arguments: object) -> None:
        await run_torpor(arguments, f"--data-dir={self._running[0].data}")

    async def _push(self, file_name: str, migration: str) -> None:
        folder = trio.Path(self.directory, "migrations")
        await folder.mkdir(exist_ok=True)
        await (folder / file_name).write_text(migration)
        await self._torpor("migrate", "push", folder, f"--match={APP}/*")

    async def _query_all(self) -> dict[str, str]:
        """Read all tenants in one query, and return the failure of each one that has any. A tenant
        that the result leaves out counts as having wrong rows."""
        failures = dict.fromkeys(self.tenants.names, WRONG_ROWS)
        async with self._client() as client:
            async for result in client.query_all(READ):
                if result.error is not None:
                    failures[result.database] = result.error
                elif list(result.rows or ()) in self.tenants.accepted(result.database):
                    del failures[result.database]
        return failures

    async def _metrics(self) -> list[dict[str, Any]]:
        return [await node_rpc(node, "figures") for node in self._running]

    async def _put_all_to_sleep(self) -> None:
        async def is_asleep() -> bool:
            for node in self._running:
                if (await node_rpc(node, "figures"))["replicas_awake"]:
                    await node_rpc(node, "sleep", all=True)
                    return False
            return True

        await eventually(is_asleep, _WITHIN_S, "a database is not asleep", _POLL_S)

    async def _until_backed_up(self) -> None:
        async def is_backed_up() -> bool:
            return all(metrics["bucket_lag_seconds"] == 0 for metrics in await self._metrics())

        await eventually(is_backed_up, _WITHIN_S, "the bucket is behind", _POLL_S)

    async def _until_replicated(self) -> None:
        databases = len(self.tenants.names) + 1  # One more has the migration sets.

        async def is_replicated() -> bool:
            of_nodes = await self._metrics()
            replicas = sum(metrics["replicas"] for metrics in of_nodes)
            is_lacking = any(metrics["databases_underreplicated"] for metrics in of_nodes)
            return replicas >= _REPLICAS * databases and not is_lacking

        await eventually(is_replicated, _WITHIN_S, "a database lacks a replica", _POLL_S)


async def _is_read_asleep(node: Node, name: str) -> bool:
    async with node.client() as client:
        body = {"database": name, "sql": READ, "wake": "never"}
        return (await client.post("/v1/database/query", json=body)).is_success


def _response_ms(node: Node) -> float:
    """This blocks. It runs in a thread, so that the benchmark's own event loop is not timed."""
    began = time.perf_counter()
    with suppress(rpc.Unreachable):  # The request has timed out, which is a pause too.
        rpc.request(node.data, "names")
    return 1e3 * (time.perf_counter() - began)


def _settings(directory: Path) -> dict[str, Any]:
    settings = systems.defaults_with_bucket(directory)
    settings["database"]["rebalance_after"] = _REBALANCE_AFTER
    return settings


@asynccontextmanager
async def _cluster(
    directory: Path, settings: dict[str, Any], *, founded: bool = False
) -> AsyncGenerator[list[Node]]:
    each = [systems.ports() for _ in range(_NODES)]
    async with cluster(
        directory, _NODES, founded=founded, replayed=False, each=each, **settings
    ) as nodes:
        yield nodes


async def scale(
    directory: Path, sizes: Sequence[int], options: Options, console: Console
) -> list[Figure]:
    """Run the benchmark with each of these numbers of tenants.

    Raises:
        BenchFailed: A command has failed, a node has ended, or an operation has not ended within an hour.
        TorporError: A request that is not a visitor's has failed despite its retries.
    """
    figures: list[Figure] = []
    baselines: dict[str, float] = {}
    for size in sorted(set(sizes)):
        with (
            patch("runtime.cli.spawned.node.START_TIMEOUT", _WITHIN_S),
            patch("runtime.cli.spawned.cluster.FORMED_WITHIN", _WITHIN_S),
        ):
            costs, wrong = await _run(directory / str(size), size, options, console)
        per_tenant = _costs_per_tenant(costs, size)
        figures += [cost.figure(f"{size}_{name}") for name, cost in costs.items()]
        for name, ms in per_tenant.items():
            growth = GROWTH if baselines else None
            figures.append(Figure(f"{size}_{name}", ms, "ms", baselines.get(name), growth))
        baselines = baselines or per_tenant
        figures += _targets(costs, size)
        wrong += sum(cost.failures[WRONG_ROWS] for cost in costs.values())
        note = "among all reads, and in a last one of every tenant"
        figures.append(Figure(f"{size}_wrong_results", wrong, "", None, NONE_WRONG, note))
    return figures


async def _run(
    directory: Path, size: int, options: Options, console: Console
) -> tuple[dict[str, _Cost], int]:
    """Return the cost of each operation, and the number of tenants that have wrong rows in the end."""
    await trio.Path(directory).mkdir()
    await systems.create_bucket(directory)
    async with _cluster(directory, _settings(directory)) as nodes, AsyncExitStack() as stack:
        await begin_application(nodes, APP)  # Its key is valid on later nodes too.
        tenants = Tenants(size)
        visitors = Visitors(tenants, options.rate)
        meter = Meter(nodes, directory / "bucket", options.settle_s, console)
        fleet = _Fleet(directory, nodes, nodes[0].key, tenants, visitors, meter, options, stack)
        with console.status(f"cloning {len(MODELS)} tenants into {size}"):
            await fleet.prepare()
        await fleet.operate()
        return fleet.costs, await fleet.count_wrong_tenants()


def _costs_per_tenant(costs: dict[str, _Cost], size: int) -> dict[str, float]:
    """Return the milliseconds of each operation for each tenant, by the names of their figures. What
    the visitors would have cost alone is subtracted from the CPU time. It would otherwise hide a
    growth, because it is a larger part of a small fleet's costs."""
    alone = costs[_VISITORS_ALONE]
    cpu_per_visit = alone.cpu_s / len(alone.visits)
    per_tenant: dict[str, float] = {}
    for name, cost in costs.items():
        if name != _VISITORS_ALONE:
            own_cpu_s = cost.cpu_s - cpu_per_visit * len(cost.visits)
            per_tenant[f"{name}_time_per_tenant"] = 1e3 * cost.seconds / size
            per_tenant[f"{name}_cpu_per_tenant"] = 1e3 * own_cpu_s / size
    return per_tenant


def _targets(costs: dict[str, _Cost], size: int) -> list[Figure]:
    """Return the figures that have a target at each size."""
    requests = max(costs["start"].bucket_requests.values())
    fewer = Objective(most=math.ceil(size / TENANTS_PER_REQUEST) - 1)
    note = "of the node that sent the most"
    figures = [Figure(f"{size}_start_bucket_requests", requests, "", None, fewer, note)]
    for name in ("deploy", "loss", "new_machine"):
        if (cost := costs.get(name)) is None:
            continue
        if cost.replicas_per_s is None:
            visits = cost.visits_after
            note = f"of {len(visits)} after it"
        else:
            visits = cost.visits
            note = f"of {len(visits)} during and after it"
            rate = cost.replicas_per_s
            figures.append(Figure(f"{size}_{name}_replicas", rate, "a second", None, FILL_RATE))
        failures = _failures(visits)
        failed = failures.total()
        woken = len(cost.woken_by(visits))
        figures += [
            Figure(f"{size}_{name}_failed_reads", failed, "", None, NONE, note + _listed(failures)),
            Figure(f"{size}_{name}_waking_reads", woken, "", None, NONE, note),
        ]
    name = max(costs, key=lambda name: costs[name].pause_ms)
    pause_ms = costs[name].pause_ms
    return [*figures, Figure(f"{size}_longest_pause", pause_ms, "ms", None, PAUSE, f"in: {name}")]
