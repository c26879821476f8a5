"""``python -m tests.bench failover``: how long a write waits when its database's leader fails.

The client sends its write to a follower's node, with an idempotency key, right after the fault. A
frozen process stands for one that is unreachable, as after a loss of power: no connection ends."""

from __future__ import annotations

import secrets
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final, Literal

import psutil
import trio
from rich.console import Console

from runtime.cli.spawned.node import children
from runtime.node.rqlited import relay_server
from tests.bench.baseline import CREATE, INSERT
from tests.bench.figures import BenchFailed, Figure
from tests.bench.measured import Measured, measured
from tests.launcher import Node
from tests.syscalls import frozen
from tests.waits import until_leader

type Action = Literal["kill", "freeze"]

DATABASE: Final = "failover"
STABLE_AFTER: Final = 6.0
"""Seconds between two faults. After that a process does not count as having died young."""


def _machine(node: Node) -> list[psutil.Process]:
    process = psutil.Process(node.pid)
    return [process, *process.children(recursive=True)]


FAULTS: Final[dict[str, tuple[Callable[[Node], list[psutil.Process]], Action]]] = {
    "rqlited killed": (Node.rqliteds, "kill"),
    "rqlited frozen": (Node.rqliteds, "freeze"),
    "relay killed": (lambda node: children(node.pid, relay_server.__name__), "kill"),
    "machine frozen": (_machine, "freeze"),
}


async def failover(directory: Path, runs: int, console: Console) -> list[Figure]:
    """The median of ``runs`` faults of each kind. Raises :class:`BenchFailed`."""
    figures: list[Figure] = []
    async with measured(directory, 3, replicas=3, hibernation_timeout="0") as ours:
        await ours.timed(0, "exec", DATABASE, CREATE)
        for name, (victims, action) in FAULTS.items():
            with console.status(name):
                took = [await _once(ours, victims, action) for _ in range(runs)]
            note = f"{min(took):.0f} to {max(took):.0f} ms"
            figures.append(Figure(name, statistics.median(took), "ms", note=note))
    return figures


async def _once(
    ours: Measured, victims: Callable[[Node], list[psutil.Process]], action: Action
) -> float:
    await trio.sleep(STABLE_AFTER)
    leader = await until_leader([*ours.nodes], DATABASE)
    follower = ours.nodes[ours.nodes.index(leader) - 1]
    await _write(ours, follower)
    processes = victims(leader)
    with ExitStack() as fault:
        if action == "freeze":
            fault.enter_context(frozen(process.pid for process in processes))
        else:
            for process in processes:
                process.kill()
        began = time.perf_counter()
        await _write(ours, follower)
        return (time.perf_counter() - began) * 1e3


async def _write(ours: Measured, node: Node) -> None:
    body = {"database": DATABASE, "sql": INSERT}
    key = {"Idempotency-Key": secrets.token_hex(8)}
    reply = await ours.client.post(f"{node.gateway}/v1/database/exec", json=body, headers=key)
    if reply.status_code != 200:
        raise BenchFailed(f"a write failed: HTTP {reply.status_code} {reply.text[:300]}")
