"""``python -m tests.bench copies``: a read from a local copy beside a remote one, and the memory
that a gateway worker needs for a first copy. It needs ``make test-tools``."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Final

import httpx
import psutil
import trio
from rich.console import Console

from tests.bench.figures import BenchFailed, Figure, Objective
from tests.copies.clients import Copy
from tests.copies.tenant import TABLE, fill
from tests.launcher import Node, single_node

_READ: Final = "SELECT length(v) FROM t WHERE id = 'k500'"
_TIMED: Final = """
    const times = [];
    for (let n = 0; n < 1000; n++) {
      const began = performance.now();
      await %s.execute("%s");
      times.push(performance.now() - began);
    }
    return times.sort((a, b) => a - b)[times.length / 2] * 1000"""
_ROWS_AT_A_TIME: Final = 10_000
"""So many rows have about ten megabytes."""


async def copies(directory: Path, megabytes: int, console: Console) -> list[Figure]:
    """Compare the first copy of ``megabytes`` with one of a tenth of that, on one node. Raises
    :class:`BenchFailed`."""
    async with single_node(directory / "node", hibernation_timeout="1h") as node:
        await node.execute("reads", TABLE + fill(1000))
        local_us, remote_us = await trio.to_thread.run_sync(_reads, node, directory)
        peaks: list[float] = []
        for name, size in (("small", megabytes // 10), ("large", megabytes)):
            with console.status(f"{size} MB are written and copied"):
                await node.execute(name, TABLE)
                for number in range(size // 10):
                    await node.execute(name, fill(_ROWS_AT_A_TIME, f"{number}k"))
                peaks.append(await trio.to_thread.run_sync(_peak_during_copy, node, name, size))
    note = f"{megabytes} MB, beside {megabytes // 10} MB"
    return [
        Figure("local_read", local_us, "µs", remote_us, Objective(most=0.2, of="ratio")),
        Figure("worker_memory", peaks[1], "MiB", peaks[0], Objective(most=1.05, of="ratio"), note),
    ]


def _reads(node: Node, directory: Path) -> tuple[float, float]:
    """Return the median microseconds of a read by ``@libsql/client``, local and remote."""
    copy = Copy("libsql", directory / "local.db", f"{node.gateway}/db/reads", node.key)
    try:
        copy.open()
        copy.run("kept.remote = library.createClient({ url: `${url}/`, authToken })")
        return copy.run(_TIMED % ("db", _READ)), copy.run(_TIMED % ("kept.remote", _READ))
    finally:
        copy.kill()


def _peak_during_copy(node: Node, name: str, megabytes: int) -> float:
    """Return the largest resident memory of the node's worker while it sends all pages, in MiB."""
    workers: list[psutil.Process] = node.workers()
    peak = 0
    done = threading.Event()

    def watch() -> None:
        nonlocal peak
        while not done.wait(0.005):
            peak = max(peak, *(worker.memory_info().rss for worker in workers))

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        url = f"{node.gateway}/db/{name}/pull-updates"
        headers = {"Authorization": f"Bearer {node.key}"}
        with httpx.stream("POST", url, headers=headers, timeout=600) as response:
            size = sum(map(len, response.raise_for_status().iter_bytes()))
    finally:
        done.set()
        watcher.join()
    if size < megabytes * 10**6:
        raise BenchFailed(f"a copy of {megabytes} MB had only {size} bytes")
    return peak / 2**20
