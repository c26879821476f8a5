"""Cleans up old data in the data directory.

Every hour it reports to the engine which databases have data there, and the engine decides what
goes to the trash (R51). Trash is deleted after a week, unless it may be the last replica of a
database (F80). If an application's trash exceeds its limit, the oldest data goes early (F186)."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

import structlog
import trio

from protocol.inputs import DataFound, Input
from protocol.node import Node
from protocol.report import views
from runtime.machine.directories import Directories
from runtime.node.driver import monotonic
from runtime.node.recoveries import Recoveries
from runtime.rqlited.trash import TrashLimit

RETENTION: Final = 7 * 86400.0
"""Seconds that trash is kept."""
_HOUR: Final = 3600.0
_POLL_S: Final = 2.0
"""The time between two checks whether the trash has changed."""
_LIMITS_S: Final = 60.0
"""Within this time a limit that has changed holds for the trash."""

log = structlog.stdlib.get_logger("node")


Needed = Callable[[], frozenset[str]]


def needed(engine: Node, recoveries: Recoveries) -> frozenset[str]:
    """The incarnations of which the trash may have the last replica."""
    recovered = {one.incarnation for one in recoveries.own.values()}
    return views.scarce(engine.state, monotonic()) | recovered


async def run(
    directories: Directories, engine: Node, needed: Needed, feed: Callable[[Input], None]
) -> None:
    """Until cancelled. The engine is only read; ``feed`` gives it an input."""
    while True:
        await scan(directories, engine, needed, feed)
        await trio.sleep(_HOUR)


async def scan(
    directories: Directories, engine: Node, needed: Needed, feed: Callable[[Input], None]
) -> None:
    """Report the data directory to the engine, and delete expired trash."""
    try:
        # Without Raft's log, what a member has is no replica any more (F300).
        found = await trio.to_thread.run_sync(directories.marked, frozenset(engine.state.replicas))
        feed(DataFound(0, tuple(found)))
    except OSError as error:  # the next scan may succeed, and nothing depends on it
        log.warning("data directory not scanned", because=str(error))
    deleted, failed = await trio.to_thread.run_sync(directories.sweep_trash, RETENTION, needed())
    if deleted:
        log.info("trash emptied", entries=deleted)
    if failed:  # it only takes room: no reason to end the node
        log.warning("trash not emptied", entries=len(failed), because=str(failed[0]))


async def bound(limit: TrashLimit, engine: Node, needed: Needed) -> None:
    """Until cancelled, keep the trash within its limit."""
    done, due = 0.0, 0.0
    while True:
        changed = limit.directories.trash_changed_at
        if changed and (changed > done or trio.current_time() >= due):
            due = trio.current_time() + _LIMITS_S
            living = frozenset(engine.state.records)
            try:
                deleted = await trio.to_thread.run_sync(limit.apply, living, needed())
                if deleted:
                    log.info("trash emptied early", entries=len(deleted))
            except OSError as error:  # it only takes room: no reason to end the node
                log.warning("trash limit not enforced", because=str(error))
            # A replica may be on its way into the trash: then the next check is needed too.
            done = min(changed, time.time() - _POLL_S)
        await trio.sleep(_POLL_S)
