"""Looks after old data in the data directory.

Every hour the engine hears which databases have data there, and says what goes to the trash (R51).
What has been in the trash for long is deleted, unless it may be the last copy of a database (F80).
If an application has more there than it may, its oldest data goes early (F186)."""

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
_LOOK_S: Final = 2.0
"""The time between two looks whether the trash has changed."""
_LIMITS_S: Final = 60.0
"""Within this time a limit that has changed holds for the trash."""

log = structlog.stdlib.get_logger("node")


Needed = Callable[[], frozenset[str]]


def needed(engine: Node, recoveries: Recoveries) -> frozenset[str]:
    """The incarnations of which the trash may have the last copy."""
    recovered = {one.incarnation for one in recoveries.own.values()}
    return views.scarce(engine.state, monotonic()) | recovered


async def run(
    directories: Directories, engine: Node, needed: Needed, feed: Callable[[Input], None]
) -> None:
    """Until cancelled. The engine is only read; ``feed`` gives it an input."""
    while True:
        await look(directories, engine, needed, feed)
        await trio.sleep(_HOUR)


async def look(
    directories: Directories, engine: Node, needed: Needed, feed: Callable[[Input], None]
) -> None:
    """Look once."""
    try:
        # Without Raft's log, what a member has is no copy any more (F300).
        found = await trio.to_thread.run_sync(directories.marked, frozenset(engine.state.replicas))
        feed(DataFound(0, tuple(found)))
    except OSError as error:  # the next look may succeed, and nothing depends on it
        log.warning("data directory not looked at", because=str(error))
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
                log.warning("trash not bounded", because=str(error))
            # A copy may be on its way into the trash: then the next look is needed too.
            done = min(changed, time.time() - _LOOK_S)
        await trio.sleep(_LOOK_S)
