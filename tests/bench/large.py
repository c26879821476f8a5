"""``python -m tests.bench large``: how a large database hibernates and wakes on three nodes.

It is put to sleep after it was written, and again after a wake that only read. Then one write wakes
it, while a client reads without a pause. All three replicas are on one disk, which needs about ten
times the size of the database. Any failed query, missing seal or stale read ends the bench.
"""

from __future__ import annotations

import statistics
import time
from pathlib import Path
from typing import Final

import trio
from rich.console import Console

from runtime.demo.baseline import CREATE
from tests.bench.cluster import TRIES, Measured, measured
from tests.bench.figures import BenchFailed, Figure

_NAME: Final = "large"
_ROWS: Final = 20_000
"""Rows of 1 KB in one statement."""
_DOUBLINGS: Final = 14
_ASLEEP_WITHIN: Final = 300.0 * TRIES
_MARK: Final = "SELECT count(*) FROM bench WHERE id = 0"
_PAUSE: Final = 0.02


async def large(directory: Path, megabytes: int, console: Console) -> list[Figure]:
    """Raises :class:`BenchFailed`."""
    async with measured(directory, 3, replicas=3, hibernation_timeout="1h") as ours:
        with console.status(f"writing {megabytes} MB"):
            await _fill(ours, megabytes)
        with console.status("hibernating and waking"):
            written = await _hibernate(ours)
            wake = await ours.timed(0, "query", _NAME, _MARK)
            unchanged = await _hibernate(ours)
            write, cold, slowest = await _write_while_reading(ours)
    return [
        Figure("hibernate_after_writes", written, "ms"),
        Figure("hibernate_after_reads", unchanged, "ms", written, note="beside is after writes"),
        Figure("wake_by_a_read", wake, "ms"),
        Figure("wake_by_a_write", write, "ms"),
        Figure(
            "read_during_the_wake",
            statistics.median(cold or [write]),
            "ms",
            write,
            note=f"{len(cold)} came from the sealed replica; beside is the wake",
        ),
        Figure("slowest_read_during_the_wake", slowest, "ms", write, note="beside is the wake"),
    ]


async def _fill(ours: Measured, megabytes: int) -> None:
    await ours.timed(0, "exec", _NAME, CREATE)
    await ours.timed(0, "exec", _NAME, "INSERT INTO bench(value) VALUES (hex(zeroblob(500)))")
    more = f"INSERT INTO bench(value) SELECT value FROM bench LIMIT {_ROWS}"
    for _ in range(_DOUBLINGS + megabytes * 1000 // _ROWS - 1):
        await ours.timed(0, "exec", _NAME, more)


async def _hibernate(ours: Measured) -> float:
    """Milliseconds until every node knows the seal."""
    await ours.phase(_NAME, "active", _ASLEEP_WITHIN)
    for node in range(len(ours.nodes)):  # a member that still starts would veto the sleep
        await ours.timed(node, "query", _NAME, _MARK)
    began = time.perf_counter()
    await ours.put_to_sleep(_NAME, _ASLEEP_WITHIN)
    took = (time.perf_counter() - began) * 1e3
    await ours.phase(_NAME, "hibernating", 1, sealed=True)
    return took


async def _write_while_reading(ours: Measured) -> tuple[float, list[float], float]:
    """Milliseconds of the write, of each read from the sealed replica, and of the slowest read."""
    written: list[float] = []
    cold, slowest = list[float](), 0.0

    async def write() -> None:
        written.append(await ours.timed(0, "exec", _NAME, "INSERT INTO bench VALUES (0, '')"))

    url, query = f"{ours.nodes[1].gateway}/v1/database/query", {"sql": _MARK, "format": "rows"}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(write)
        while True:
            acknowledged, began = bool(written), time.perf_counter()
            reply = await ours.client.post(url, json=query | {"database": _NAME})
            took = (time.perf_counter() - began) * 1e3
            if reply.status_code != 200 or (acknowledged and reply.json()["rows"] != [[1]]):
                raise BenchFailed(f"a read during the wake: {reply.status_code} {reply.text[:300]}")
            slowest = max(slowest, took)
            cold += [took] * bool(reply.json().get("asleep"))
            if acknowledged:
                break
            await trio.sleep(_PAUSE)
    return written[0], cold, slowest
