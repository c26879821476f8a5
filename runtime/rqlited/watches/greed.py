"""Lets the databases of an application that computes all the time step behind those of others.

The kernel shares the processor between processes or threads, and knows no applications. So six
reads without end would get six shares, and the lookup of a neighbour would wait for its one (F278).

Who has stepped back still gets all the time that nobody else wants. If that is too little, it comes
forward again, so it never starves. An application that is alone on its node is left as it is."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Final

import trio

from runtime.machine import priority, processes
from runtime.rqlited.running import Run
from runtime.rqlited.supervisor import Supervisor

LOOK_S: Final = 1.0
IDLE: Final = 0.03
"""Cores that a database may use without any query. Such ones do not count."""
GREEDY: Final = 0.25
"""Cores from which on an application steps back."""
MODEST: Final = 0.1
"""Cores below which it comes forward again."""


class GreedWatch:
    """Watches all processes of a supervisor. ``app_of``: the application of an incarnation."""

    def __init__(self, supervisor: Supervisor, app_of: Callable[[str], str]) -> None:
        self._supervisor = supervisor
        self._app_of = app_of
        self._used: dict[Run, float] = {}
        self._at = 0.0
        self._behind: set[Run] = set()

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            await trio.sleep(LOOK_S)
            await self.look()

    async def look(self) -> None:
        """Look once at all processes."""
        apps = {
            run: self._app_of(run.spec.incarnation)
            for run in self._supervisor.running()
            if run.ready
        }
        busy = defaultdict[str, dict[Run, float]](dict)
        for run, cores in self._cores(list(apps) if len({*apps.values()}) > 1 else []).items():
            if cores > IDLE:
                busy[apps[run]][run] = cores
        behind = {
            run
            for runs in busy.values()
            if sum(runs.values()) > (GREEDY if self._behind.isdisjoint(runs) else MODEST)
            for run in runs
        }
        changed, self._behind = behind ^ self._behind, behind
        for run in changed:
            if run.process is not None and run.process.returncode is None:
                steps = priority.GREEDY if run in behind else priority.RQLITED
                if not priority.move(run.process.pid, steps):
                    self._behind ^= {run}  # again at the next look
                await trio.sleep(priority.PAUSE_S)

    def _cores(self, runs: list[Run]) -> dict[Run, float]:
        """What each has used since the last look."""
        before, since = self._used, self._at
        self._used = {run: processes.computed(run.process.pid) for run in runs if run.process}
        self._at = trio.current_time()
        return {
            run: (used - before[run]) / (self._at - since)
            for run, used in self._used.items()
            if run in before
        }
