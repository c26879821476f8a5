"""Measures what a step of a benchmark costs a cluster: time, CPU time, writes and disk space."""

from __future__ import annotations

import os
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import psutil
import trio
from attrs import Factory, define
from rich.console import Console

from tests.bench import systems
from tests.bench.figures import Figure
from tests.launcher import Node

_MB: Final = 1e6
_SAMPLE_S: Final = 0.5
_CALM_CORES: Final = 0.3
"""Nodes that use fewer cores have finished their work in the background."""


def _bytes_written(node: Node) -> int:
    """Return the bytes that a node's processes have written, including those that have exited. The
    kernel has two counts, and each can be too high: one includes pipes, and the other counts a whole
    folio for a write to a part of it. So the smaller one is returned."""
    to_storage = in_system_calls = 0
    for process in node.processes():
        with suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # The process has exited.
            counters = process.io_counters()
            to_storage += counters.write_bytes
            in_system_calls += counters.write_chars
    return min(to_storage, in_system_calls)


def _bytes_stored(directory: Path) -> int:
    """Return the disk space of a directory. A file with several links counts once."""
    blocks: dict[int, int] = {}
    for folder, _, names in os.walk(directory):
        for name in names:
            with suppress(OSError):  # The file was deleted, or its disk has lost power.
                stat = Path(folder, name).lstat()
                blocks[stat.st_ino] = stat.st_blocks
    return 512 * sum(blocks.values())


@define(eq=False)
class Meter:
    """Collects a figure for each step. The caller may add nodes to ``nodes``, and has to call
    :meth:`sample` before it kills one. ``settle_s``: the longest wait for the work that a step
    leaves to the background."""

    nodes: list[Node]
    bucket: Path
    settle_s: float
    console: Console
    figures: list[Figure] = Factory(list[Figure])
    _cpu_s: dict[int, float] = Factory(dict[int, float])
    """The CPU time so far of each start of a node, by its pid."""
    _written: dict[int, int] = Factory(dict[int, int])
    _peak: int = 0

    def sample(self) -> tuple[float, int]:
        """Return the CPU seconds and the written bytes of all nodes so far."""
        for node in self.nodes:
            if node.running:
                self._cpu_s[node.pid] = systems.cpu_seconds([node.pid])
                self._written[node.pid] = _bytes_written(node)
        return sum(self._cpu_s.values()), sum(self._written.values())

    @asynccontextmanager
    async def step(self, name: str) -> AsyncGenerator[list[str]]:
        """Measure the block, which may add remarks to the list that it gets. The figure's value is
        the time of the block. Its other costs include the work that goes on in the background, such
        as checkpoints and uploads. The figure is printed at once, because a later step may fail."""
        remarks: list[str] = []
        cpu_before, written_before = self.sample()
        self._peak = 0
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_disks)
            began = time.monotonic()
            yield remarks
            seconds = time.monotonic() - began
            await self.settle()
            nursery.cancel_scope.cancel()
        cpu_after, written_after = self.sample()
        stored = self._fullest_disk()
        costs = {
            "cpu_s": round(cpu_after - cpu_before, 1),
            "written_mb": round((written_after - written_before) / _MB, 1),
            "disk_mb": round(stored / _MB, 1),
            "peak_disk_mb": round(max(stored, self._peak) / _MB, 1),
            "bucket_mb": round(_bytes_stored(self.bucket) / _MB, 1),
        }
        summary = (
            "CPU {cpu_s} s, wrote {written_mb:,.0f} MB, disk {disk_mb:,.0f} MB "
            "(peak {peak_disk_mb:,.0f}), bucket {bucket_mb:,.0f} MB"
        ).format_map(costs)
        note = "; ".join([summary, *remarks])
        self.figures.append(Figure(name, seconds, "s", note=note, details=costs))
        self.console.print(f"{name}: {seconds:.1f} s, {note}", soft_wrap=True, markup=False)

    def _fullest_disk(self) -> int:
        return max(_bytes_stored(node.data) for node in self.nodes if node.running)

    async def _watch_disks(self) -> None:
        while True:
            self._peak = max(self._peak, self._fullest_disk())
            await trio.sleep(_SAMPLE_S)

    async def settle(self) -> None:
        """Wait until the nodes have finished their work in the background."""
        pids = [node.pid for node in self.nodes if node.running]
        with trio.move_on_after(self.settle_s):
            while await systems.cores_of(pids, 2 * _SAMPLE_S) > _CALM_CORES:
                pass
