"""Finds an rqlited that stands still, or whose disk hangs, and ends it.

The other members answer its clients (F160). But its database lacks a copy, and cannot fall asleep
(F161). If only its disk hangs and it leads, this is worse: it still tells the others that it leads,
so they elect nobody, and no write of any client is answered (F163). So the process is killed. All
that it has acknowledged is on the disk, and at its next start it applies its log.

Such a process is recognised by its threads. One of them was stopped or waits for a disk, and has
been in this same wait all the time. A thread that carries out a long statement runs, or waits for
the processor. One that writes much to a slow disk goes on from one wait to the next. In the end a
strong read decides: as long as one passes, the process is only named, and goes on."""

from __future__ import annotations

from typing import Final

import structlog
import trio
from attrs import frozen

from runtime.machine import processes
from runtime.machine.processes import BlockedThread
from runtime.rqlited.http import RqliteError
from runtime.rqlited.running import Run
from runtime.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 2.5
REPORT_AFTER_S: Final = 5.0
KILL_AFTER_S: Final = 10.0
"""Seconds in one wait until the process has to answer a strong read, or ends."""
REQUEST_TIMEOUT_S: Final = 3.0

log = structlog.stdlib.get_logger("rqlited")


@frozen
class Stall:
    """A process of which a part stands still."""

    pid: int
    seconds: float
    killed: bool
    """It was killed, and has not ended yet."""


class StallMonitor:
    """Watches all processes of a supervisor."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._waits: dict[tuple[Run, BlockedThread], float] = {}
        """When each wait was first seen."""

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            await self.check()
            await trio.sleep(INTERVAL_S)

    def found(self) -> dict[str, Stall]:
        """The processes that stand still, by incarnation."""
        now, runs = trio.current_time(), set(self._supervisor.running())
        return {
            run.spec.incarnation: Stall(run.process.pid, now - since, run.killed)
            for run, since in self._since().items()
            if now - since >= REPORT_AFTER_S and run.process is not None and run in runs
        }

    async def check(self) -> None:
        """Look once at all processes."""
        now = trio.current_time()
        self._waits = {
            (run, wait): self._waits.get((run, wait), now)
            for run in self._supervisor.running()
            if run.ready and run.process is not None
            for wait in processes.blocked_threads(run.process.pid)
        }
        async with trio.open_nursery() as nursery:
            for run, since in self._since().items():
                if now - since >= KILL_AFTER_S and not run.killed:
                    nursery.start_soon(self._kill_if_unresponsive, run, now - since)

    def _since(self) -> dict[Run, float]:
        """Since when each process has stood still."""
        found: dict[Run, float] = {}
        for (run, _wait), since in self._waits.items():
            found[run] = min(since, found.get(run, since))
        return found

    async def _kill_if_unresponsive(self, run: Run, seconds: float) -> None:
        try:
            await run.strong_read(REQUEST_TIMEOUT_S)
        except RqliteError as error:
            because = f"it stood still for {seconds:.0f} s, or its disk did not answer"
            log.warning(
                "rqlited stands still",
                database=run.files.name,
                because=f"{because}; {error}",
                invariant="F161",
            )
            run.abort("crashed", because)
