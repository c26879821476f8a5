"""Reports to the engine which databases have data in the data directory, every hour. The engine
decides what is set aside (R51), and :mod:`runtime.node.leftovers` deletes that later."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import structlog
import trio

from protocol.inputs import DataFound, Input
from protocol.node import Node
from runtime.machine import uploads
from runtime.machine.directories import Directories

_HOUR: Final = 3600.0

log = structlog.stdlib.get_logger("node")


async def run(directories: Directories, engine: Node, feed: Callable[[Input], None]) -> None:
    """Until cancelled. The engine is only read; ``feed`` gives it an input."""
    while True:
        try:
            # Without Raft's log, what a member has is no replica any more.
            members = frozenset(engine.state.replicas)
            feed(DataFound(0, tuple(await trio.to_thread.run_sync(directories.marked, members))))
            await trio.to_thread.run_sync(uploads.sweep, directories.data_dir / uploads.DIRECTORY)
        except OSError as error:  # the next scan may succeed, and nothing depends on it
            log.warning("data directory not scanned", because=str(error))
        await trio.sleep(_HOUR)
