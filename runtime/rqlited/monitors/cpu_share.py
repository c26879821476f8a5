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

LOOK_S: Final = 1.0
IDLE: Final = 0.03
"""Cores that a database may use without any query. Such ones do not count."""
GREEDY: Final = 0.25
"""Cores from which on an application steps back."""
MODEST: Final = 0.1
"""Cores below which it comes forward again."""
CROWDED_S: Final = 20.0
"""For so long after its node was choked, all stay behind: that may be why it no longer is."""


class CpuShareMonitor:
    """Watches all processes of a supervisor. ``app_of``: the application of an incarnation.
    ``choked``: whether the node is too late to begin anything."""

    def __init__(
        self, supervisor: Supervisor, app_of: Callable[[str], str], choked: Callable[[], bool]
    ) -> None:
        self._choked = choked
        self._crowded_until = 0.0
        self._supervisor = supervisor
        self._app_of = app_of
        self._used: dict[Run, float] = {}
        self._at = 0.0
        self._steps: dict[Run, int] = {}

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
        if self._choked():
            self._crowded_until = trio.current_time() + CROWDED_S
        crowded, several = trio.current_time() < self._crowded_until, len({*apps.values()}) > 1
        cores = self._cores(list(apps) if several or crowded else [])
        self._steps = {run: self._steps.get(run, priority.RQLITED) for run in apps}
        all_back = crowded and sum(cores.values()) > GREEDY
        wanted = dict.fromkeys(apps, priority.CROWDED if all_back else priority.RQLITED)
        if several:
            wanted |= dict.fromkeys(self._greedy(apps, cores), priority.GREEDY)
        for run, steps in wanted.items():
            if steps != self._steps[run] and await _moved(run, steps):
                self._steps[run] = steps

    def _greedy(self, apps: dict[Run, str], cores: dict[Run, float]) -> Iterator[Run]:
        busy = defaultdict[str, list[Run]](list)
        for run, used in cores.items():
            if used > IDLE:
                busy[apps[run]].append(run)
        for runs in busy.values():
            behind = any(self._steps[run] == priority.GREEDY for run in runs)
            if sum(cores[run] for run in runs) > (MODEST if behind else GREEDY):
                yield from runs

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


async def _moved(run: Run, steps: int) -> bool:
    """False: it is tried again at the next look."""
    for _ in range(2):
        if run.process and run.process.returncode is None and priority.move(run.process.pid, steps):
            return True
        await trio.sleep(priority.PAUSE_S)
    return False
