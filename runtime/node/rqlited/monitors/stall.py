"""Kills an rqlited that somebody else has stopped, for example with SIGSTOP or a debugger.

Other members serve its clients, but the database is a replica short and cannot hibernate. Killing
is safe, since all acknowledged writes are on disk.

A process is *stalled* if one of its threads stays stopped, without running in between. A process
that the node has paused is not stalled. Nor is one that waits for its disk, which
:mod:`runtime.node.gray_failures` watches."""

from __future__ import annotations

from typing import Final

import structlog
import trio
from attrs import frozen

from runtime.common.machine import processes, timeouts
from runtime.common.machine.processes import StoppedThread
from runtime.node.rqlited.monitors.pacing import visit
from runtime.node.rqlited.running import Run
from runtime.node.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 2.5
REPORT_AFTER_S: Final = 5.0
KILL_AFTER_S: Final = 10.0

log = structlog.stdlib.get_logger("rqlited")


@frozen
class Stall:
    """An rqlited that has had a stopped thread for ``seconds``, although the node has not paused
    it."""

    pid: int
    seconds: float
    killed: bool
    """Whether the process has been killed, but has not exited yet."""


class StallMonitor:
    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._worklist = supervisor.worklists.create()
        self._stopped_since: dict[tuple[Run, StoppedThread], float] = {}
        """When each stopped thread of a run was first seen in that state, on trio's clock."""

    async def run(self) -> None:
        while True:
            await self.check()
            await timeouts.sleep_until_poll(timeouts.stretched(INTERVAL_S))

    def found(self) -> dict[str, Stall]:
        """Return the stalled processes, by incarnation."""
        now = trio.current_time()
        runs = set(self._supervisor.running())
        return {
            run.spec.incarnation: Stall(run.process.pid, now - since, run.killed)
            for run, since in self._stall_starts().items()
            if now - since >= REPORT_AFTER_S and run.process is not None and run in runs
        }

    async def check(self) -> None:
        now = trio.current_time()
        stopped_since: dict[tuple[Run, StoppedThread], float] = {}

        async def find_stopped_threads(run: Run) -> None:
            if run.ready and run.process is not None and not run.paused:
                for thread in processes.stopped_threads(run.process.pid):
                    stopped_since[run, thread] = self._stopped_since.get((run, thread), now)

        await visit(self._worklist.take(), find_stopped_threads, at_once=1)
        self._stopped_since = stopped_since
        for run, since in self._stall_starts().items():
            if now - since >= KILL_AFTER_S and not run.killed:
                because = f"it stalled for {now - since:.0f} s"
                log.warning("rqlited stalled", database=run.files.name, because=because)
                run.abort("crashed", because)

    def _stall_starts(self) -> dict[Run, float]:
        """Return the earliest time, on trio's clock, since which each stalled run has had a stopped
        thread."""
        starts: dict[Run, float] = {}
        for (run, _thread), since in self._stopped_since.items():
            starts[run] = min(since, starts.get(run, since))
        return starts
