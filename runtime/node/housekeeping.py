"""Reports to the engine which databases have data in the data directory, every hour. The engine
decides what is set aside (R51), and :mod:`runtime.node.history.leftovers` deletes that later."""

from __future__ import annotations

from typing import Final

import structlog
import trio
from attrs import frozen

from protocol.inputs import DataFound
from runtime.common.machine import threads, uploads
from runtime.common.machine.directories import Directories
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service

_HOUR: Final = 3600.0

log = structlog.stdlib.get_logger("node")


@frozen
class Housekeeping(Service):
    node: LocalNode
    directories: Directories

    async def run(self) -> None:
        """Scan the data directory every hour, until cancelled."""
        directories = self.directories
        while True:
            try:
                # Pass the databases of which this node is a member. For those, a directory counts
                # as a replica only if it still has its Raft log.
                members = frozenset(self.node.state.replicas)
                self.node.feed(DataFound(0, tuple(await threads.run(directories.marked, members))))
                await threads.run(uploads.sweep, directories.data_dir / uploads.DIRECTORY)
            # A failure is only logged, because the next scan may succeed and nothing depends on
            # this one.
            except OSError as error:
                log.warning("data directory not scanned", because=str(error))
            await trio.sleep(_HOUR)
