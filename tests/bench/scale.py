"""``python -m tests.bench scale``: three nodes with 10,000 hibernating databases.

Creating so many takes an hour, so one database is created, and its rows and files are cloned while
the nodes are stopped. The clones are never woken. The benchmark then starts a node beside the two
others, uses every view that an operator has, lets a fourth node join, and replays the recordings.

The control loop is timed from outside, by how long it takes to answer the cheapest request. That is
an upper bound of its longest step: it includes several turns, and any wait for a CPU."""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final
from unittest.mock import patch

import psutil
import trio
from rich.console import Console

from runtime.cli.spawned.cluster import formed, node_rpc
from runtime.cli.spawned.node import command
from runtime.common.machine.loading import same_release
from runtime.node.recorder import DIRECTORY as RECORDINGS
from tests.bench.baseline import CREATE
from tests.bench.clones import MODEL, clone, link_replica
from tests.bench.figures import BenchFailed, Figure, Objective
from tests.bench.measured import Measured, eventually, measured
from tests.bench.systems import cpu_seconds
from tests.launcher import Node, joining

NODES: Final = 3
WITHIN: Final = 300.0
FIRST_QUERY: Final = Objective(most=5)
STEP: Final = Objective(most=100)
JOIN_S: Final = 10.0
JOIN_S_PER_DATABASE: Final = 120 / 100_000
"""A join may take ``JOIN_S``, or so long for each database if that is more."""
LEFT_OUT: Final = Objective(most=0, binding=True)
_POLL_S: Final = 0.02
_TORPOR: Final = "torpor"


async def scale(directory: Path, databases: int, window: float, console: Console) -> list[Figure]:
    """``window``: seconds for which the nodes are watched while idle. Raises
    :class:`BenchFailed`."""
    cluster = measured(directory, NODES, replicas=NODES, hibernation_timeout="1h")
    async with cluster as ours, AsyncExitStack() as stack:
        stack.enter_context(patch("runtime.cli.spawned.node.START_TIMEOUT", WITHIN))
        with console.status(f"cloning one database into {databases}"):
            await ours.timed(0, "exec", MODEL, CREATE)
            await ours.put_to_sleep(MODEL, WITHIN)
            await ours.asleep(WITHIN)
            for node in ours.nodes:
                await node.stop()
            for node in ours.nodes:
                clone(node.data, databases - 1, link_replica)
                shutil.rmtree(node.data / RECORDINGS)
        with console.status("a node starts"):
            for node in ours.nodes[1:]:
                await node.start()
            await _calm(ours.nodes[1:])
            began = time.perf_counter()
            await ours.nodes[0].start(start=command)  # A fork would not load its code.
            await ours.timed(0, "query", MODEL, "SELECT count(*) FROM bench")
            first_query = time.perf_counter() - began
        pauses: dict[str, float] = {}
        with console.status("idle, and then inspected"):
            async with _timed(ours.nodes[0], pauses, "idle"):
                await trio.sleep(window)
            await formed(ours.nodes)
            async with _timed(ours.nodes[0], pauses, "views"):
                await _use_views(ours, databases)
            memory = psutil.Process(ours.nodes[0].pid).memory_info().rss / 2**20
        with console.status("a fourth node joins"):
            ours.nodes.append(Node.of(directory / "node3", {}, joining(ours.nodes[0])))
            stack.push_async_callback(ours.nodes[-1].close)
            async with _timed(ours.nodes[0], pauses, "join"):
                cpu_before = cpu_seconds([node.pid for node in ours.nodes[:-1]])
                joined = await _join(ours.nodes[-1], databases, pauses)
                join_cpu = cpu_seconds([node.pid for node in ours.nodes]) - cpu_before
        for node in ours.nodes:
            await node.stop()
        with console.status("the recordings are replayed"):
            steps, left_out = await _replayed([ours.nodes[0], ours.nodes[-1]])
    each = ", ".join(f"{what} {pause:.0f}" for what, pause in pauses.items())
    join_limit = Objective(most=max(JOIN_S, JOIN_S_PER_DATABASE * databases))
    return [
        Figure("first_query", first_query, "s", None, FIRST_QUERY, "from the start, with a wake"),
        Figure("longest_step", max(pauses.values()), "ms", None, STEP, each, {"ms": pauses}),
        Figure("steps_left_out", left_out, "", None, LEFT_OUT, f"{steps} recorded and replayed"),
        Figure(
            "join", joined, "s", None, join_limit, "from the start until it knows all databases"
        ),
        Figure("join_cpu", join_cpu, "s", note="of all four nodes"),
        Figure("node_memory", memory, "MiB", note="resident"),
    ]


async def _calm(nodes: Sequence[Node]) -> None:
    """Wait until the nodes have finished their own start, which would share the CPUs."""
    processes = [psutil.Process(node.pid) for node in nodes]

    async def calm() -> bool:
        before = sum(sum(process.cpu_times()[:2]) for process in processes)
        await trio.sleep(1)
        return sum(sum(process.cpu_times()[:2]) for process in processes) - before < 0.1

    await eventually(calm, WITHIN, "the nodes are still busy", 0)


@asynccontextmanager
async def _timed(node: Node, pauses: dict[str, float], what: str) -> AsyncGenerator[None]:
    """Keep in ``pauses[what]`` the longest time in ms that the node took to answer."""

    async def probe() -> None:
        while True:
            began = time.perf_counter()
            await node_rpc(node, "names")
            pauses[what] = max(pauses.get(what, 0), (time.perf_counter() - began) * 1e3)
            await trio.sleep(_POLL_S)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(probe)
        yield
        nursery.cancel_scope.cancel()


async def _use_views(ours: Measured, databases: int) -> None:
    node = ours.nodes[0]
    (await ours.client.get((await node_rpc(node, "status"))["metrics"])).raise_for_status()
    url = f"{node.gateway}/v1/database/list"
    counts = {url: len((await ours.client.get(url)).raise_for_status().json()["databases"])}
    await _run(_TORPOR, "--data-dir", str(node.data), "status")
    listed = await _run(_TORPOR, "--data-dir", str(node.data), "databases", "--json")
    counts["torpor databases"] = listed.count('"incarnation"')
    for what, count in counts.items():
        if count != databases:
            raise BenchFailed(f"{what} shows {count} of {databases} databases")
    await ours.timed(0, "exec", "one-more", CREATE)


async def _join(node: Node, databases: int, pauses: dict[str, float]) -> float:
    """Seconds from the start of a new node until it has merged the directories of a majority."""
    began = time.perf_counter()
    await node.start(start=command)

    async def connected() -> bool:
        return bool((await node_rpc(node, "status"))["connected"])

    async def merged() -> bool:
        status = await node_rpc(node, "status")
        return not status["syncing"] and status["databases"] >= databases

    # Until it is connected it loads libp2p, which does not depend on the databases.
    await eventually(connected, WITHIN, "the new node has no connection", _POLL_S)
    async with _timed(node, pauses, "joining node"):
        await eventually(merged, WITHIN, "the new node has not joined", 0.1)
    return time.perf_counter() - began


async def _replayed(nodes: Sequence[Node]) -> tuple[int, int]:
    """The steps that the last processes of these nodes recorded, and those that they left out."""
    steps = left_out = 0
    for node in nodes:
        await _run("sim", "replay", str(node.data / RECORDINGS))
        counts = [line for line in node.lines if line["event"] == "recorded"][-1]
        left_out, steps = left_out + counts["left_out"], steps + counts["steps"]
    return steps, left_out


async def _run(module: str, *arguments: str) -> str:
    done = await trio.run_process(
        [sys.executable, "-m", module, *arguments],
        env=same_release(),
        capture_stdout=True,
        capture_stderr=True,
        check=False,
    )
    if done.returncode:
        output = (done.stderr + done.stdout).decode(errors="replace")[:300]
        raise BenchFailed(f"{module} {' '.join(arguments)} ended with {done.returncode}: {output}")
    return done.stdout.decode()
