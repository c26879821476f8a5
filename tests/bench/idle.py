"""``python -m tests.bench idle``: the CPU time of a replica that is awake and not used.

It has two parts: that of rqlited, and its share of the node's relay. The second also shows how many
awake replicas fit one relay, which has a single thread."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

import psutil
import trio
from rich.console import Console

from runtime.rqlited import relay_server
from runtime.spawned.node import children
from tests.bench.figures import Figure, Objective
from tests.bench.measured import measured

DATABASES: Final = 10


async def idle(directory: Path, seconds: int, console: Console) -> list[Figure]:
    """Percent of a core for each replica, over ``seconds``. Raises :class:`BenchFailed`."""
    async with measured(directory, 3, replicas=3, hibernation_timeout="0") as ours:
        with console.status("idle replicas"):
            for number in range(DATABASES):
                await ours.created(number, console)
            await trio.sleep(2)
            rqliteds = [process for node in ours.nodes for process in node.rqliteds()]
            relays = [children(node.pid, relay_server.__name__)[0] for node in ours.nodes]
            before, began = [_cpu_seconds(rqliteds), _cpu_seconds(relays)], time.perf_counter()
            await trio.sleep(seconds)
            after, took = (
                [_cpu_seconds(rqliteds), _cpu_seconds(relays)],
                time.perf_counter() - began,
            )
    own, relayed = (
        100 * (end - start) / took / len(rqliteds) for start, end in zip(before, after, strict=True)
    )
    return [
        Figure("idle replica, rqlited", own, "%", objective=Objective(most=0.7)),
        Figure("idle replica, relay", relayed, "%", objective=Objective(most=0.5)),
    ]


def _cpu_seconds(processes: list[psutil.Process]) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes)
