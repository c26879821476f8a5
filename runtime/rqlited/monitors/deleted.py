"""Finds an rqlited whose files were deleted while it runs.

Such a process must not continue as if nothing had happened (F120). It keeps the files that it has
open. But no session can read them, it can take no snapshot, and it loses everything when it ends.

If enough other members can make its copy anew (P54), the process is ended so that they do. If not,
it may hold the last copy. So it is left alone, and the log asks an operator to act."""

from __future__ import annotations

from typing import Final

import structlog
import trio

from runtime.machine.directories import ReplicaFiles
from runtime.rqlited.running import Run
from runtime.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 1.0
CONFIRMATIONS: Final = 2
"""How many looks in a row must find its files gone. An import replaces them, which takes a
moment."""
STAGGER: Final = 5
"""If several members have lost their files, each next one waits so many looks longer. So the first
copy can be made anew before the next process ends."""

log = structlog.stdlib.get_logger("rqlited")


class DeletedFilesMonitor:
    """Watches all processes of a supervisor."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._checks: dict[int, int] = {}
        """Run → how many looks in a row found its files gone."""

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            await trio.sleep(INTERVAL_S)
            self.check()

    def check(self) -> None:
        """Look once at all processes."""
        damaged = [run for run in self._supervisor.running() if run.ready and _missing(run.files)]
        self._checks = {run.spec.run: self._checks.get(run.spec.run, 0) + 1 for run in damaged}
        for run in damaged:
            checks = self._checks[run.spec.run]
            if len(run.spec.sources) > 1:
                if checks >= CONFIRMATIONS + STAGGER * _rank(run):
                    run.abort("data_missing", f"{run.files.path} was deleted while it ran")
            elif checks == CONFIRMATIONS:
                log.error(
                    "files deleted",
                    database=run.files.name,
                    directory=str(run.files.path),
                    because="its process may have the only whole copy, until it ends: copy "
                    "db.sqlite and db.sqlite-wal from its /proc/PID/fd now, and import them",
                    invariant="F120",
                )


def _missing(files: ReplicaFiles) -> bool:
    return not (files.marker.exists() and files.raft_log.exists() and files.database.exists())


def _rank(run: Run) -> int:
    """The member's place in an order that is the same on all nodes."""
    return sum(peer < run.spec.node_id for peer in run.spec.sources)
