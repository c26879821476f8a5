"""Detects an rqlited whose files were deleted while it runs.

Such a process keeps its open files, but cannot serve sessions or take snapshots, and loses
everything when it exits. If enough other members can rebuild it (P54), it is killed. Otherwise it
may hold the last data, so it is left running and an error is logged."""

from __future__ import annotations

from functools import partial
from typing import Final

import structlog

from runtime.common.machine import lookup, timeouts
from runtime.common.machine.directories import ReplicaFiles
from runtime.node.rqlited.monitors.pacing import visit
from runtime.node.rqlited.running import Run
from runtime.node.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 1.0
CONFIRMATIONS: Final = 2
"""How many consecutive checks must find a replica's files missing before the monitor acts. One is
not enough, because files can be missing briefly while they are being replaced."""
STAGGER: Final = 5
"""Each member waits for this many more checks than the member before it, in the order of their peer
ids. So if all lose their files, one replica is rebuilt before the next is killed."""

log = structlog.stdlib.get_logger("rqlited")


class DeletedFilesMonitor:
    def __init__(self, supervisor: Supervisor) -> None:
        self._worklist = supervisor.worklists.create()
        self._checks: dict[int, int] = {}
        """Maps a run's number to the count of consecutive checks that found its files missing."""

    async def run(self) -> None:
        while True:
            await timeouts.sleep_until_poll(timeouts.stretched(INTERVAL_S))
            await self.check()

    async def check(self) -> None:
        earlier, self._checks = self._checks, {}
        await visit(self._worklist.take(), partial(self._check, earlier), at_once=1)

    async def _check(self, earlier: dict[int, int], run: Run) -> None:
        if not run.is_serving or not _missing(run.files):
            return
        self._worklist.keep(run)
        checks = earlier.get(run.spec.run, 0) + 1
        self._checks[run.spec.run] = checks
        if len(run.spec.sources) > 1:
            if checks >= CONFIRMATIONS + STAGGER * _rank(run):
                run.abort("data_missing", f"{run.files.path} was deleted while it ran")
        elif checks == CONFIRMATIONS:
            log.error(
                "files deleted",
                database=run.files.name,
                directory=str(run.files.path),
                because="its process may have the only complete data, until it exits: copy "
                "db.sqlite and db.sqlite-wal from its /proc/PID/fd now, and import them",
            )


def _missing(files: ReplicaFiles) -> bool:
    return not (
        lookup.exists(files.marker)
        and lookup.exists(files.raft_log)
        and lookup.exists(files.database)
    )


def _rank(run: Run) -> int:
    """Return this member's position among the database's members, sorted by peer id and counted
    from 0. All nodes compute the same order."""
    return sum(peer < run.spec.node_id for peer in run.spec.sources)
