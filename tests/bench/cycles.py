"""``python -m tests.bench cycles``: the cost of waking a database and hibernating it again.

A cycle is one write to a hibernating database of three replicas on three nodes, and the hibernation
that follows by its idle timeout. Several clients run cycles as fast as the nodes allow. The
measurement ends when the last database hibernates, so the rate is that of complete cycles.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil
import trio
from rich.console import Console

from runtime.demo.baseline import INSERT
from tests.bench.cluster import Measured, measured, name_of
from tests.bench.figures import BenchFailed, Figure, Objective

NODES: Final = 3
CLIENTS: Final = 6
IDLE: Final = "1s"
"""The nodes' ``hibernation_timeout``."""
PARTS: Final = ("nodes", "workers", "rqlited")
"""``workers`` includes their sandboxes and all other helper processes."""
_WITHIN: Final = 60.0
_BACKOFF: Final = 0.5
"""Seconds before a client repeats a write that an overloaded node has rejected."""


async def cycles(directory: Path, databases: int, rounds: int, console: Console) -> list[Figure]:
    """Wake each of ``databases`` databases ``rounds`` times. The figures are those of the median
    round. Raises :class:`BenchFailed`."""
    rejected = 0
    async with measured(directory, NODES, replicas=NODES, hibernation_timeout=IDLE) as ours:

        async def create(number: int) -> None:
            await ours.created(number, console)

        async def wake(number: int) -> None:
            nonlocal rejected
            request = number % NODES, "exec", name_of(number), INSERT
            with trio.move_on_after(_WITHIN):
                while (reply := await ours.send(*request)).status_code == 503:
                    rejected += 1
                    await trio.sleep(_BACKOFF)
                if reply.status_code == 200:
                    return
                raise BenchFailed(f"{name_of(number)}: HTTP {reply.status_code} {reply.text[:300]}")
            raise BenchFailed(f"{name_of(number)} is not awake after {_WITHIN:g} s")

        with console.status("creating databases"):
            await _for_each(ours, databases, create)
        rates: list[float] = []
        costs: list[Counter[str]] = []
        for number in range(rounds):
            with console.status(f"round {number + 1} of {rounds}"):
                before, began = _cpu_ms(ours), time.perf_counter()
                await _for_each(ours, databases, wake)
                rates.append(databases / (time.perf_counter() - began))
                costs.append(_cpu_ms(ours) - before)
    cost = sorted(costs, key=Counter[str].total)[rounds // 2]
    rates.sort()
    return [
        Figure(
            "cycles_per_second",
            rates[rounds // 2],
            "/s",
            objective=Objective(least=6),
            note=f"{rates[0]:.1f} to {rates[-1]:.1f}, with {rejected} writes rejected",
        ),
        Figure("cpu_per_cycle", cost.total() / databases, "ms", objective=Objective(most=350)),
        *(Figure(f"cpu_per_cycle_in_{part}", cost[part] / databases, "ms") for part in PARTS),
    ]


async def _for_each(ours: Measured, databases: int, use: Callable[[int], Awaitable[None]]) -> None:
    """Use each database once, then wait until all hibernate."""
    waiting = deque(range(databases))

    async def client() -> None:
        while waiting:
            await use(waiting.popleft())

    async with trio.open_nursery() as nursery:
        for _ in range(CLIENTS):
            nursery.start_soon(client)
    await ours.asleep(_WITHIN)


def _cpu_ms(ours: Measured) -> Counter[str]:
    """CPU time so far, by part. No rqlited may be running: they are counted as the children that a
    node has reaped, since a node's other children live as long as it does."""
    used = Counter[str]()
    for node in ours.nodes:
        if node.rqliteds():
            raise BenchFailed("a database woke although no client queried it")
        process = psutil.Process(node.process.pid)
        times = process.cpu_times()
        used["nodes"] += round(1e3 * (times.user + times.system))
        used["rqlited"] += round(1e3 * (times.children_user + times.children_system))
        for child in process.children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                used["workers"] += round(1e3 * sum(child.cpu_times()[:4]))
    return used
