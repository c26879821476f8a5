"""Finds an rqlited whose files were deleted while it runs.

Such a process must not continue as if nothing had happened (F120). It keeps the files that it has
open. But no session can read them, it can take no snapshot, and it loses everything when it ends.

If enough other members can make its copy anew (P54), the process is ended so that they do. If not,
it may hold the last copy. So it is left alone, and the log asks an operator to act."""

from __future__ import annotations

from typing import Final

import structlog
import trio

from runtime.machine.directories import Instance
from runtime.rqlited.running import Run
from runtime.rqlited.supervisor import Supervisor

LOOK_S: Final = 1.0
LOOKS: Final = 2
"""How many looks in a row must find its files gone. An import replaces them, which takes a
moment."""
TURN: Final = 5
"""If several members have lost their files, each next one waits so many looks longer. So the first
copy can be made anew before the next process ends."""

log = structlog.stdlib.get_logger("rqlited")


class DeletedWatch:
    """Watches all processes of a supervisor."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._looks: dict[int, int] = {}
        """Run → how many looks in a row found its files gone."""

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            await trio.sleep(LOOK_S)
            self.look()

    def look(self) -> None:
        """Look once at all processes."""
        odd = [run for run in self._supervisor.running() if run.ready and _gone(run.place)]
        self._looks = {run.spec.run: self._looks.get(run.spec.run, 0) + 1 for run in odd}
        for run in odd:
            looks = self._looks[run.spec.run]
            if len(run.spec.sources) > 1:
                if looks >= LOOKS + TURN * _rank(run):
                    run.give_up("data_missing", f"{run.place.path} was deleted while it ran")
            elif looks == LOOKS:
                log.error(
                    "files deleted",
                    database=run.place.name,
                    directory=str(run.place.path),
                    because="its process may have the only whole copy, until it ends: copy "
                    "db.sqlite and db.sqlite-wal from its /proc/PID/fd now, and import them",
                    invariant="F120",
                )


def _gone(place: Instance) -> bool:
    return not (place.marker.exists() and place.raft_log.exists() and place.database.exists())


def _rank(run: Run) -> int:
    """The member's place in an order that is the same on all nodes."""
    return sum(peer < run.spec.node_id for peer in run.spec.sources)
