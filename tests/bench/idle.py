"""``python -m tests.bench idle``: the CPU time of a replica that is awake and not used.

The first databases have a Raft port each. Then they hibernate, and as many again are created, which
share a port. Their figure includes the relay's process."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

import trio
from rich.console import Console

from runtime.spawned import children
from tests.bench.figures import Figure, Objective
from tests.bench.measured import Measured, measured, name_of
from tests.launcher import Settings
from tests.ports import port_block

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
        each=[_few_raft_ports() for _ in range(3)],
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


def _few_raft_ports() -> Settings:
    first, last = port_block(raft=DATABASES).raft
    return {"database": {"port_range_raft_start": first, "port_range_raft_end": last}}


def _cpu_seconds(ours: Measured) -> float:
    processes = [
        one for node in ours.nodes for one in (*node.rqliteds(), *children(node.pid, "pump.py"))
    ]
    return sum(sum(one.cpu_times()[:2]) for one in processes)
