"""Kills an rqlited that is frozen, or whose disk hangs.

Other members serve its clients, but the database is a replica short and cannot hibernate.
A leader with a hung disk is worse: it still sends heartbeats, so no election happens and no
write completes. Killing is safe, since all acknowledged writes are on disk.

A stall is a thread that stays in one and the same stop or disk wait. A long statement is runnable
instead, and a slow disk causes many separate waits. As long as a strong read passes, the process is
only reported. A process that the node has paused is not stalled."""

from __future__ import annotations

from typing import Final

import structlog
import trio
from attrs import frozen

from runtime.machine import processes
from runtime.machine.processes import BlockedThread
from runtime.rqlited.http import RqliteError
from runtime.rqlited.monitors.pacing import visit
from runtime.rqlited.running import Run
from runtime.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 2.5
REPORT_AFTER_S: Final = 5.0
KILL_AFTER_S: Final = 10.0
"""After this long in one wait, the process must pass a strong read or is killed."""
REQUEST_TIMEOUT_S: Final = 3.0

log = structlog.stdlib.get_logger("rqlited")


@frozen
class Stall:
    """A process with a blocked thread."""

    pid: int
    seconds: float
    killed: bool
    """Whether the process has been killed, but has not exited yet."""


class StallMonitor:
    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._waits: dict[tuple[Run, BlockedThread], float] = {}
        """When each wait was first seen."""

    async def run(self) -> None:
        while True:
            await self.check()
            await trio.sleep(INTERVAL_S)

    def found(self) -> dict[str, Stall]:
        """Return the stalled processes, by incarnation."""
        now, runs = trio.current_time(), set(self._supervisor.running())
        return {
            run.spec.incarnation: Stall(run.process.pid, now - since, run.killed)
            for run, since in self._since().items()
            if now - since >= REPORT_AFTER_S and run.process is not None and run in runs
        }

    async def check(self) -> None:
        now = trio.current_time()
        waits: dict[tuple[Run, BlockedThread], float] = {}

        async def find_waits(run: Run) -> None:
            if run.ready and run.process is not None and not run.paused:
                for wait in processes.blocked_threads(run.process.pid):
                    waits[run, wait] = self._waits.get((run, wait), now)

        await visit(self._supervisor.running(), find_waits, at_once=1)
        self._waits = waits
        # These requests are not paced, because a disk that hangs stalls all processes together.
        async with trio.open_nursery() as nursery:
            for run, since in self._since().items():
                if now - since >= KILL_AFTER_S and not run.killed:
                    nursery.start_soon(self._kill_if_unresponsive, run, now - since)

    def _since(self) -> dict[Run, float]:
        """Return when each stall began."""
        found: dict[Run, float] = {}
        for (run, _wait), since in self._waits.items():
            found[run] = min(since, found.get(run, since))
        return found

    async def _kill_if_unresponsive(self, run: Run, seconds: float) -> None:
        try:
            await run.http.strong_read(REQUEST_TIMEOUT_S)
        except RqliteError as error:
            because = f"it stalled for {seconds:.0f} s, or its disk did not answer"
            log.warning(
                "rqlited stalled",
                database=run.files.name,
                because=f"{because}; {error}",
            )
            run.abort("crashed", because)
