"""Lets the databases of an application that computes all the time step behind those of others.

The kernel shares the processor between processes or threads, and knows no applications. So six
reads without end would get six shares, and the lookup of a neighbour would wait for its one (F278).

Who has stepped back still gets all the time that nobody else wants. If that is too little, it comes
forward again, so it never starves. An application that is alone on its node is left as it is.

Fifty databases have fifty shares too, even if they only exchange heartbeats, and their node has
one. So while it is choked, all step back. Otherwise it could never put them to sleep (F284)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Final

import trio

from runtime.machine import priority, processes
from runtime.rqlited.running import Run
from runtime.rqlited.supervisor import Supervisor

INTERVAL_S: Final = 1.0
IDLE_CORES: Final = 0.03
"""Cores that a database may use without any query. Such ones do not count."""
HEAVY_CORES: Final = 0.25
"""Cores from which on an application steps back."""
LIGHT_CORES: Final = 0.1
"""Cores below which it comes forward again."""
OVERLOAD_HOLD_S: Final = 20.0
"""For so long after its node was choked, all stay behind: that may be why it no longer is."""


class CpuShareMonitor:
    """Watches all processes of a supervisor. ``app_of``: the application of an incarnation.
    ``overloaded``: whether the node is too late to begin anything."""

    def __init__(
        self, supervisor: Supervisor, app_of: Callable[[str], str], overloaded: Callable[[], bool]
    ) -> None:
        self._overloaded = overloaded
        self._lowered_until = 0.0
        self._supervisor = supervisor
        self._app_of = app_of
        self._used: dict[Run, float] = {}
        self._at = 0.0
        self._steps: dict[Run, int] = {}

    async def run(self) -> None:
        """Watch until cancelled."""
        while True:
            await trio.sleep(INTERVAL_S)
            await self.check()

    async def check(self) -> None:
        """Look once at all processes."""
        apps = {
            run: self._app_of(run.spec.incarnation)
            for run in self._supervisor.running()
            if run.ready
        }
        if self._overloaded():
            self._lowered_until = trio.current_time() + OVERLOAD_HOLD_S
        lowered, several = trio.current_time() < self._lowered_until, len({*apps.values()}) > 1
        cores = self._cores(list(apps) if several or lowered else [])
        self._steps = {run: self._steps.get(run, priority.RQLITED) for run in apps}
        lower_all = lowered and sum(cores.values()) > HEAVY_CORES
        wanted = dict.fromkeys(apps, priority.OVERLOADED if lower_all else priority.RQLITED)
        if several:
            wanted |= dict.fromkeys(self._heavy(apps, cores), priority.HEAVY)
        for run, steps in wanted.items():
            if steps != self._steps[run] and await _adjusted(run, steps):
                self._steps[run] = steps

    def _heavy(self, apps: dict[Run, str], cores: dict[Run, float]) -> Iterator[Run]:
        busy = defaultdict[str, list[Run]](list)
        for run, used in cores.items():
            if used > IDLE_CORES:
                busy[apps[run]].append(run)
        for runs in busy.values():
            behind = any(self._steps[run] == priority.HEAVY for run in runs)
            if sum(cores[run] for run in runs) > (LIGHT_CORES if behind else HEAVY_CORES):
                yield from runs

    def _cores(self, runs: list[Run]) -> dict[Run, float]:
        """What each has used since the last look."""
        before, since = self._used, self._at
        self._used = {run: processes.cpu_seconds(run.process.pid) for run in runs if run.process}
        self._at = trio.current_time()
        return {
            run: (used - before[run]) / (self._at - since)
            for run, used in self._used.items()
            if run in before
        }


async def _adjusted(run: Run, steps: int) -> bool:
    """False: it is tried again at the next look."""
    for _ in range(2):
        if (
            run.process
            and run.process.returncode is None
            and priority.adjust(run.process.pid, steps)
        ):
            return True
        await trio.sleep(priority.PAUSE_S)
    return False
