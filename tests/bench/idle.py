"""``python -m tests.bench idle``: the CPU time of a replica that is awake and not used.

The first databases have a Raft port each. Then they hibernate, and as many again are created, which
share a port. Their figure includes the relay's process."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

import trio
from rich.console import Console

from runtime.spawned import children, port_blocks
from tests.bench.cluster import Measured, measured, name_of
from tests.bench.figures import Figure, Objective

DATABASES: Final = 10
_WITHIN: Final = 60.0


async def idle(directory: Path, seconds: int, console: Console) -> list[Figure]:
    """Percent of a core for each replica, over ``seconds``. Raises :class:`BenchFailed`."""
    figures: list[Figure] = []
    async with measured(
        directory,
        3,
        replicas=3,
        hibernation_timeout="0",
        database={"max_databases": DATABASES},
        blocks=port_blocks(3, raft=DATABASES),
    ) as ours:
        for first, name in ((0, "idle replica"), (DATABASES, "idle replica, relayed")):
            with console.status(name):
                for number in range(first, first + DATABASES):
                    await ours.created(number, console)
                await trio.sleep(2)
                before, began = _cpu_seconds(ours), time.perf_counter()
                await trio.sleep(seconds)
                share = (_cpu_seconds(ours) - before) / (time.perf_counter() - began)
                for number in range(first, first + DATABASES):
                    await ours.put_to_sleep(name_of(number), _WITHIN)
                await ours.asleep(_WITHIN)
            figures.append(
                Figure(name, 100 * share / (3 * DATABASES), "%", objective=Objective(most=0.7))
            )
    return figures


def _cpu_seconds(ours: Measured) -> float:
    processes = [
        one for node in ours.nodes for one in (*node.rqliteds(), *children(node.pid, "pump.py"))
    ]
    return sum(sum(one.cpu_times()[:2]) for one in processes)
