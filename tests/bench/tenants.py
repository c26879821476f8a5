"""``python -m tests.bench tenants``: three nodes at default settings, and many tenants.

    zipf      cores, memory, failures and latency, while few of the tenants are busy
    rest      the CPU time of awake databases that nobody uses, against that of none
    first     the latency of a read and of a write after a few seconds without any
    overload  how long the cluster needs to recover from more requests than it can serve

A cluster with one database is prepared once. Each run starts a copy of it, in which that database
is cloned for every tenant. So all runs begin in the same state, with every tenant hibernating. Each
run ends with a check that every acknowledged write is there."""

from __future__ import annotations

import json
import os
import shutil
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import psutil
import trio
from attrs import Factory, define, evolve, frozen
from rich.console import Console

from runtime.node.recorder import DIRECTORY as RECORDINGS
from runtime.spawned.cluster import formed
from runtime.spawned.node import command
from tests.bench import traffic
from tests.bench.baseline import CREATE
from tests.bench.clones import MODEL, clone, copy_replica, name_of_clone
from tests.bench.figures import BenchFailed, Figure, Objective
from tests.bench.load import generate
from tests.bench.measured import Measured, authorization, eventually, measured, until
from tests.bench.traffic import GATEWAYS, Request, Response, between, percentile
from tests.launcher import Node, Settings
from tests.ports import port_block

WITHIN: Final = 120.0
NO_FAILURE: Final = Objective(most=0)
NONE_LOST: Final = Objective(most=0, binding=True)
AT_REST: Final = Objective(most=1.3)
RECOVERY: Final = Objective(most=10)
SILENCE_S: Final = 4.0
"""The time between two requests to a database in the case ``first``. At least three seconds of it
remain after the response."""
_SETTLE_S: Final = 5.0
"""How long the nodes get to finish their starts and wakes, before they count as being at rest."""
_PORTS: Final = 999
"""The size of the default port ranges."""
_SHORTENED: Final = (
    ("database", "max_databases"),
    ("discovery", "health_check_interval"),
    ("discovery", "discovery_interval"),
)
"""The settings in which the launcher's nodes differ from the defaults."""
_PREPARED: Final = "prepared.json"
"""Has the keys and the settings of the prepared nodes. It is written last."""


@frozen
class Load:
    """The options of the command line. Rates are requests a second, and times are seconds."""

    tenants: int
    rate: int
    normal_rate: int
    seconds: int
    warm_up: int


@define(eq=False)
class Run:
    """The nodes of one run, and the rows that they have acknowledged for each tenant."""

    ours: Measured
    acknowledged: defaultdict[int, set[int]] = Factory(lambda: defaultdict[int, set[int]](set))

    async def send(self, requests: Sequence[Request], begins: float) -> list[Response]:
        """Send each request at its time after ``begins``, a time of ``time.monotonic``."""
        nodes = self.ours.nodes
        urls, key = [node.gateway for node in nodes], authorization(nodes[0])
        responses = await generate(traffic.send_all, urls, key, requests, begins)
        for response in responses:
            if response.request.row and not response.failure:
                self.acknowledged[response.request.tenant].add(response.request.row)
        return responses

    async def wake(self, tenants: int) -> None:
        """Wake the tenants one after the other, each with a write. Raises :class:`BenchFailed`."""

        async def woken(tenant: int) -> bool:
            sql = "INSERT OR REPLACE INTO bench VALUES (0, 'x')"
            reply = await self.ours.send(tenant % GATEWAYS, "exec", name_of_clone(tenant), sql)
            return reply.is_success

        for tenant in range(1, tenants + 1):
            await eventually(partial(woken, tenant), WITHIN, f"tenant {tenant} is not awake", 1)
            self.acknowledged[tenant].add(0)

    async def lost_writes(self) -> Figure:
        """Count the acknowledged rows that a strong read misses. Raises :class:`BenchFailed`."""
        lost = 0

        async def checked(tenant: int) -> bool:
            nonlocal lost
            sql = "SELECT json_group_array(id) AS ids FROM bench"
            body = {"database": name_of_clone(tenant), "sql": sql}
            body |= {"consistency": "strong", "wake": False}
            reply = await self.ours.client.post("/v1/database/query", json=body)
            if reply.is_success:
                present = json.loads(reply.json()["items"][0]["ids"])
                lost += len(self.acknowledged[tenant].difference(present))
            return reply.is_success

        for tenant in self.acknowledged:
            await eventually(partial(checked, tenant), WITHIN, f"tenant {tenant} is unreadable", 1)
        note = f"of {sum(map(len, self.acknowledged.values()))} that were acknowledged"
        return Figure("lost_writes", lost, "", None, NONE_LOST, note)

    def _processes(self) -> list[psutil.Process]:
        nodes = [psutil.Process(node.pid) for node in self.ours.nodes]
        return [process for node in nodes for process in (node, *node.children(recursive=True))]

    def _cpu_seconds(self) -> float:
        """The time of a process that has exited is among the children's times of its parent."""
        seconds = 0.0
        for process in self._processes():
            with suppress(psutil.NoSuchProcess):
                seconds += sum(process.cpu_times()[:4])
        return seconds

    async def cores(self, seconds: float) -> float:
        """Return the cores that all processes of the nodes use during the next ``seconds``."""
        before, began = self._cpu_seconds(), time.monotonic()
        await trio.sleep(seconds)
        return (self._cpu_seconds() - before) / (time.monotonic() - began)

    def footprint(self) -> list[Figure]:
        """Return the memory of all processes, and the number of databases that are awake."""
        memory = 0
        for process in self._processes():
            with suppress(psutil.NoSuchProcess):
                memory += process.memory_full_info().pss
        replicas = sum(len(node.rqliteds()) for node in self.ours.nodes)
        return [
            Figure("memory", memory / 2**20, "MiB", note="PSS of all three nodes"),
            Figure("awake", replicas / GATEWAYS, "", note="rqlited processes of each node"),
        ]


def failures(name: str, responses: Sequence[Response], objective: Objective | None) -> Figure:
    """Count the failed requests, in all and by their type."""
    types = Counter(response.failure for response in responses if response.failure)
    note = ", ".join([f"of {len(responses)}", *(f"{n} {kind}" for kind, n in types.most_common())])
    details = {"requests": len(responses), "types": dict(types)}
    return Figure(name, types.total(), "", None, objective, note, details)


def latencies(responses: Sequence[Response]) -> list[Figure]:
    """Return p50 and p99 of the reads and of the writes that were served, if there are any."""
    return [
        Figure(f"{kind}_p{percent}", percentile([one.ms for one in served], percent / 100), "ms")
        for kind, served in _served(responses).items()
        for percent in (50, 99)
    ]


def _served(responses: Sequence[Response]) -> dict[str, list[Response]]:
    by_kind = defaultdict[str, list[Response]](list)
    for response in responses:
        if not response.failure:
            by_kind["write" if response.request.row else "read"].append(response)
    return dict(sorted(by_kind.items()))


def compared(figures: Sequence[Figure], others: Sequence[Figure]) -> list[Figure]:
    """Put the value of the same name beside each figure. The writes that either run has lost count,
    because only the figure's own value decides the exit code."""
    values = {other.name: other.value for other in others}
    return [
        evolve(figure, value=figure.value + values[figure.name], note="in both runs")
        if figure.objective == NONE_LOST
        else evolve(figure, beside=values.get(figure.name))
        for figure in figures
    ]


# The cases.


def _soon() -> float:
    """Return a time by which the generator will have received its requests."""
    return time.monotonic() + 1


async def _zipf(run: Run, load: Load) -> list[Figure]:
    end = load.warm_up + load.seconds
    requests, begins = traffic.zipf_schedule(load.tenants, [(load.rate, end)]), _soon()
    used: list[Figure] = []

    async def observe() -> None:
        await trio.sleep(begins + load.warm_up - time.monotonic())
        cores = await run.cores(load.seconds)
        used.extend([Figure("cores", cores, "", note="of all three nodes"), *run.footprint()])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(observe)
        responses = await run.send(requests, begins)
    counted = between(responses, load.warm_up, end)
    return [
        *used,
        failures("failures", counted, NO_FAILURE),
        failures("failures_in_warm_up", between(responses, 0, load.warm_up), None),
        *latencies(counted),
    ]


async def _rest(run: Run, load: Load) -> list[Figure]:
    await trio.sleep(_SETTLE_S)
    without = await run.cores(load.seconds)
    await run.wake(load.tenants)
    await trio.sleep(_SETTLE_S)
    cores = await run.cores(load.seconds)
    return [
        Figure("cpu_with_none_awake", 100 * without, "%", note="of a core, for all three nodes"),
        Figure("cpu_at_rest", 100 * cores, "%"),
        Figure("at_rest_to_none", cores / without, "", None, AT_REST),
        *run.footprint(),
    ]


async def _first(run: Run, load: Load) -> list[Figure]:
    await run.wake(load.tenants)
    # In each turn, every tenant gets one request. Turns of reads and of writes alternate. The first
    # two turns do not count, because they start the sandboxes.
    requests = [
        Request(
            at=SILENCE_S * (turn + (tenant - 1) / load.tenants),
            tenant=tenant,
            gateway=(tenant + turn // 2) % GATEWAYS,
            row=turn if turn % 2 else 0,
        )
        for turn in range(2 + max(2, round(load.seconds / SILENCE_S)))
        for tenant in range(1, load.tenants + 1)
    ]
    counted = (await run.send(requests, _soon()))[2 * load.tenants :]
    # The generator's timer is up to a millisecond late, which would bring all ratios nearer to 1.
    medians = [
        Figure(f"first_{kind}", statistics.median(one.ms - one.late_ms for one in served), "ms")
        for kind, served in _served(counted).items()
    ]
    return [*medians, failures("failures", counted, NO_FAILURE)]


async def _overload(run: Run, load: Load) -> list[Figure]:
    normal, ended = (load.normal_rate, load.warm_up), load.warm_up + load.seconds
    requests = traffic.zipf_schedule(load.tenants, [normal, (load.rate, load.seconds), normal])
    responses = await run.send(requests, _soon())
    # The first half of the warm-up has the wakes of the busy tenants, and the overload delays the
    # requests of its last second.
    before = between(responses, load.warm_up / 2, load.warm_up - 1)
    during = between(responses, load.warm_up, ended)
    after = between(responses, ended, ended + load.warm_up)
    if all(response.failure for response in before):
        raise BenchFailed("no request was served before the overload: raise --warm-up")
    seconds = traffic.recovery(before, after, ended)
    note = "not recovered when the run ended" if seconds >= load.warm_up else ""
    served = sum(not one.failure and one.request.at + one.ms / 1e3 < ended for one in during)
    return [
        Figure("recovery", seconds, "s", None, RECOVERY, note, {"recovered": not note}),
        Figure("served_in_overload", served / load.seconds, "/s", note=f"of {load.rate}"),
        failures("failures_before", before, NO_FAILURE),
        failures("failures_in_overload", during, None),
        failures("failures_after", after, None),
        *(evolve(figure, name=f"{figure.name}_before") for figure in latencies(before)),
        *(evolve(figure, name=f"{figure.name}_after") for figure in latencies(after)),
    ]


@frozen
class Case:
    """What to measure, with its default numbers of tenants and seconds, and its own settings."""

    measure: Callable[[Run, Load], Awaitable[list[Figure]]]
    tenants: int
    seconds: int
    settings: tuple[str, ...] = ()


_STAY_AWAKE: Final = ("database.hibernation_timeout=1h",)
CASES: Final[Mapping[str, Case]] = {
    "zipf": Case(_zipf, 150, 45),
    "rest": Case(_rest, 100, 15, _STAY_AWAKE),
    "first": Case(_first, 20, 24, _STAY_AWAKE),
    "overload": Case(_overload, 150, 60),
}


async def tenants(
    directory: Path,
    case: Case,
    load: Load,
    settings: Sequence[str],
    against: Sequence[str],
    *,
    kept: Path | None,
    console: Console,
) -> list[Figure]:
    """Measure one case. Raises :class:`BenchFailed`.

    Args:
        directory: Gets the nodes' directories.
        case: One of :data:`CASES`.
        load: Its size.
        settings: Settings of all nodes, each as ``section.key=value``.
        against: If there are any, a second run has these settings too, and its figures stand beside
            those of the first.
        kept: Where the prepared cluster is, or is to be kept. The default is in ``directory``.
        console: Shows the progress.
    """
    prepared = kept or directory / "prepared"
    if not (prepared / _PREPARED).exists():
        with console.status("preparing a cluster"):
            await _prepare(directory / "model", prepared)

    async def figures_with(name: str, overrides: Sequence[str]) -> list[Figure]:
        with console.status(f"{load.tenants} tenants {' '.join(overrides)}"):
            async with _started(prepared, directory / name, load.tenants, overrides) as run:
                found = await case.measure(run, load)
                machine = Figure("load_average", os.getloadavg()[0], "", note="of the machine")
                return [*found, await run.lost_writes(), machine]

    figures = await figures_with("measured", [*case.settings, *settings])
    if not against:
        return figures
    return compared(figures, await figures_with("against", [*case.settings, *settings, *against]))


# The nodes.


async def _prepare(directory: Path, prepared: Path) -> None:
    """Form a cluster in ``directory``, let one database hibernate, and copy it to ``prepared``."""
    each = [_ports() for _ in range(GATEWAYS)]
    async with measured(directory, GATEWAYS, replicas=GATEWAYS, each=each) as ours:
        await ours.timed(0, "exec", MODEL, CREATE)
        await ours.put_to_sleep(MODEL, WITHIN, sealed=True)
        await until(
            lambda: all(any(node.data.glob("*/*/seal.json")) for node in ours.nodes),
            WITHIN,
            "a replica is not sealed",
        )
    without = shutil.ignore_patterns(RECORDINGS)
    for number, node in enumerate(ours.nodes):
        shutil.copytree(node.data, prepared / f"node{number}", ignore=without)
        for section, key in _SHORTENED:
            del node.settings[section][key]
        node.settings["security"].pop("cluster_secret_file", None)  # The node has joined.
    stored = {"keys": ours.nodes[0].keys, "settings": [node.settings for node in ours.nodes]}
    (prepared / _PREPARED).write_text(json.dumps(stored))


def _ports() -> Settings:
    block = port_block(_PORTS, 1 + _PORTS)
    return {
        "node": {"raft_port": block.raft[0]},
        "database": {
            "port_range_http_start": block.http[0],
            "port_range_http_end": block.http[1],
            "port_range_raft_start": block.raft[0] + 1,
            "port_range_raft_end": block.raft[1],
        },
    }


@asynccontextmanager
async def _started(
    prepared: Path, directory: Path, count: int, overrides: Sequence[str]
) -> AsyncGenerator[Run]:
    """Start a copy of the prepared cluster, with ``count`` tenants."""
    stored: dict[str, Any] = json.loads((prepared / _PREPARED).read_text())
    nodes: list[Node] = []
    for number, settings in enumerate(stored["settings"]):
        node = Node.of(directory / f"node{number}", {})
        node.keys, node.settings = stored["keys"], settings
        node.configure(node={"data_dir": str(node.data)})
        shutil.copytree(prepared / f"node{number}", node.data)
        clone(node.data, count, copy_replica)
        nodes.append(node)
    os.sync()  # Otherwise the nodes' own syncs would wait for the clones to be written.
    arguments = [word for override in overrides for word in ("--set", override)]
    async with AsyncExitStack() as stack:
        for node in nodes:
            stack.push_async_callback(node.close)
        async with trio.open_nursery() as nursery:
            for node in nodes:
                # A forked node would share its memory with the fork server.
                nursery.start_soon(partial(node.start, *arguments, start=command))
        await formed(nodes)
        run = Run(Measured(nodes, await stack.enter_async_context(nodes[0].client())))
        await run.send([], 0)  # This starts the generator's process.
        yield run
