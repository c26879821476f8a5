"""Builds the services of the statistics."""

from __future__ import annotations

from typing import Any, Final

import trio

from protocol.node import Node
from runtime.common.machine import clock, state_files
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Erased, Service
from runtime.node.statistics.top import Top
from runtime.node.statistics.usage import Usage, Use

FILE: Final = "usage.json"
SAVE_S: Final = 60.0
"""Seconds between two saves of the usage counts. A node that is killed loses the counts since the
last save."""


def add_statistics(node: LocalNode, engine: Node) -> Usage:
    """Add the services of the statistics to the node. Returns the usage counters, to which the
    caller has to pass the workers' reports and the engine's decisions."""
    usage = Usage(engine, state_files.read(node.data_dir / FILE, dict[str, Use]), clock.now)
    node.add(_Upkeep(node, usage), Top(node, usage))
    return usage


class _Upkeep(Service):
    """Saves the counts, and forgets those of dropped databases."""

    def __init__(self, node: LocalNode, usage: Usage) -> None:
        self._path = node.data_dir / FILE
        self._usage = usage

    async def run(self) -> None:
        """Save the counts periodically until cancelled, and then once more."""
        try:
            while True:
                await trio.sleep(SAVE_S)
                self._usage.forget()
                await state_files.write(self._path, self._usage.databases)
        finally:
            with trio.move_on_after(0.5, shield=True):
                await state_files.write(self._path, self._usage.databases)

    def metrics(self) -> dict[str, Any]:
        return self._usage.totals()

    async def erase(self, erased: Erased) -> str:
        self._usage.erase(erased.app, erased.name)
        return ""
