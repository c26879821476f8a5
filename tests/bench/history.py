"""``python -m tests.bench history``: what history costs a write, and how fast forks and restores are.

Writes go to two clusters of three nodes in turns. One has ``history.keep: 0``, so it archives
nothing while a database is awake. Each fork and restore is checked by a query that is not timed.
All replicas are on one disk, which needs about fifteen times the size of the large database.
"""

from __future__ import annotations

import json
import statistics
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

import psutil
import trio
from rich.console import Console

from runtime.demo.baseline import CREATE
from runtime.spawned_cluster import node_rpc
from tests.bench.cluster import APP, Measured, measured
from tests.bench.figures import BenchFailed, Figure, Objective
from tests.bench.load import Side
from tests.bench.query import by_client, leader_of

SMALL: Final = 10
"""Megabytes."""
_CONNECTIONS: Final = 16
_ROUNDS: Final = 3
_FORKS: Final = 9
_RESTORES: Final = 3
_ROWS: Final = 5_000
"""Rows of 1 KB in one statement."""
_WITHIN: Final = 600.0
_SAMPLE_S: Final = 0.05


async def history(directory: Path, megabytes: int, seconds: int, console: Console) -> list[Figure]:
    """Raises :class:`BenchFailed`."""
    (directory / "with").mkdir()
    (directory / "without").mkdir()
    three: dict[str, Any] = {"size": 3, "replicas": 3, "hibernation_timeout": "1h"}
    async with measured(directory / "with", **three) as ours:
        async with measured(directory / "without", history={"keep": "0"}, **three) as without:
            sides = {"with": await _writes(ours), "without": await _writes(without)}
            load = {"seconds": seconds, "connections": _CONNECTIONS}
            with console.status("writing with and without history"):
                rates = [await by_client(do="rate", sides=sides, **load) for _ in range(_ROUNDS)]
        await ours.put_to_sleep("writes", _WITHIN)
        with console.status(f"forking and restoring {SMALL} MB"):
            small = await _fill(ours, "small", SMALL)
            small_fork = await _forks(ours, "small", small)
            restores = [await _restore(ours, "small", small) for _ in range(_RESTORES)]
        with console.status(f"forking and restoring {megabytes} MB"):
            large = await _fill(ours, "large", megabytes)
            large_fork = await _forks(ours, "large", large)
            async with _memory(ours) as grown:
                restore = await _restore(ours, "large", large)
    kept, plain = (statistics.median(one[side] for one in rates) for side in sides)
    ready = "until a write is acknowledged; beside is the command alone"
    return [
        Figure("writes", kept, "/s", plain, Objective(least=0.95, of="ratio"), "beside: keep 0"),
        Figure("fork_of_small", small_fork, "ms", objective=Objective(most=50)),
        Figure("fork_of_large", large_fork, "ms", small_fork, Objective(most=50)),
        Figure(
            "restore_of_small",
            statistics.median(one[1] for one in restores),
            "ms",
            statistics.median(one[0] for one in restores),
            Objective(most=2000),
            ready,
        ),
        Figure("restore_of_large", restore[1], "ms", restore[0], note=ready),
        Figure(
            "memory_of_the_large_restore",
            max(grown) / 1e6,
            "MB",
            objective=Objective(most=200),
            note="the largest growth of one node with all its processes, without file pages",
        ),
    ]


async def _writes(ours: Measured) -> Side:
    await ours.timed(0, "exec", "writes", CREATE)
    await ours.phase("writes", "active", _WITHIN)
    leader, _ = await leader_of(ours, "writes")
    body = json.dumps({"database": "writes", "sql": "INSERT INTO bench(value) VALUES ('a value')"})
    return Side(ours.nodes[leader].gateway, "/v1/database/exec", body, ours.by_key, "last_insert")


async def _fill(ours: Measured, name: str, megabytes: int) -> tuple[str, int]:
    """Write rows that do not compress below half. Returns the position, and their number."""
    await ours.timed(0, "exec", name, CREATE)
    insert = (
        f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {_ROWS}) "
        "INSERT INTO bench(value) SELECT hex(randomblob(500)) FROM n"
    )
    statements = megabytes * 1000 // _ROWS
    for _ in range(statements):
        await ours.timed(0, "exec", name, insert)
    marked = await node_rpc(ours.nodes[0], "bookmark", app=APP, name=name, bookmark="filled")
    await ours.put_to_sleep(name, _WITHIN)
    return marked["position"], statements * _ROWS


async def _expect(ours: Measured, name: str, rows: int) -> None:
    reply = await ours.send(0, "query", name, "SELECT max(id) AS newest FROM bench")
    if reply.status_code != 200 or reply.json()["items"] != [{"newest": rows}]:
        raise BenchFailed(f"{name} should have {rows} rows: {reply.text[:300]}")


async def _forks(ours: Measured, name: str, filled: tuple[str, int]) -> float:
    """The median, in milliseconds, of forks of the present."""
    took: list[float] = []
    for number in range(_FORKS):
        began = time.perf_counter()
        await node_rpc(ours.nodes[0], "fork", app=APP, name=name, fork=f"{name}-{number}")
        took.append((time.perf_counter() - began) * 1e3)
        await trio.sleep(0.2)
    await _expect(ours, f"{name}-0", filled[1])
    await ours.put_to_sleep(f"{name}-0", _WITHIN)
    return statistics.median(took)


async def _restore(ours: Measured, name: str, filled: tuple[str, int]) -> tuple[float, float]:
    """Undo a write. Milliseconds until the command has returned, and until the next write has."""
    position, rows = filled
    await ours.timed(0, "exec", name, "INSERT INTO bench(value) VALUES ('a mistake')")
    began = time.perf_counter()
    await node_rpc(ours.nodes[0], "restore", app=APP, name=name, at=position)
    command = (time.perf_counter() - began) * 1e3
    await ours.timed(0, "exec", name, "UPDATE bench SET value = '' WHERE id = 1")
    served = (time.perf_counter() - began) * 1e3
    await _expect(ours, name, rows)
    return command, served


@asynccontextmanager
async def _memory(ours: Measured) -> AsyncGenerator[list[int]]:
    """Yields the most bytes by which each node has grown, which are final after the block."""

    def anonymous(pid: int) -> int:
        total, node = 0, psutil.Process(pid)
        for process in (node, *node.children(recursive=True)):
            with suppress(psutil.Error):
                memory = process.memory_info()
                total += memory.rss - memory.shared
        return total

    before, grown = [anonymous(node.pid) for node in ours.nodes], [0] * len(ours.nodes)

    async def sample() -> None:
        while True:
            for number, node in enumerate(ours.nodes):
                grown[number] = max(grown[number], anonymous(node.pid) - before[number])
            await trio.sleep(_SAMPLE_S)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(sample)
        yield grown
        nursery.cancel_scope.cancel()
