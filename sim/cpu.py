"""A machine's processor, which all its processes share.

Each process that has something to do gets the same share of the cores, and at most one core. What a
process has to do, it does in order. So nobody waits for the end of somebody else's work, but
everybody is late in proportion to the load, the steps of the node too.

An rqlited that is awake without any request still needs a little, for its timers and heartbeats. So
many of them can fill a machine by themselves.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from itertools import count
from math import ceil
from typing import Any, Final

from sim import timings
from sim.schedule import Call, Schedule

ROUNDING: Final = 0.001
"""µs. Sums of shares are not exact."""
Work = tuple[float, int, object, Call, tuple[Any, ...]]
"""When it is done, its order, the process that does it, and what is called then."""


class Cpu:
    """``cores``: how many processes can run at one time."""

    def __init__(self, schedule: Schedule, cores: int) -> None:
        self.cores = cores
        self._schedule = schedule
        self._order = count()
        self._served = 0.0
        """For how long each process would have had a core by now if it had always been busy, µs. On
        this scale the end of any work is known at once, whatever comes later."""
        self._used = 0.0
        self._at = 0
        """The time up to which everybody was served."""
        self._work: list[Work] = []
        """A heap."""
        self._busy: dict[object, float] = {}
        """Process with something to do → when it has done everything, on the scale of
        ``_served``."""
        self._databases: set[object] = set()
        """Every rqlited that runs."""
        self._next_check: int | None = None

    def started(self, rqlited: object) -> None:
        """This rqlited runs from now on."""
        self._serve()
        self._databases.add(rqlited)

    def do(self, process: object, needs: int, call: Call, *arguments: object) -> None:
        """Call ``call(*arguments)`` when the process has had a core for ``needs`` µs. What it was
        given earlier comes first."""
        self._serve()
        end = self._busy[process] = max(self._busy.get(process, 0.0), self._served) + needs
        heappush(self._work, (end, next(self._order), process, call, arguments))
        self._plan()

    def ended(self, process: object) -> list[tuple[Call, tuple[Any, ...]]]:
        """The process is gone. Returns what it will never do."""
        self._serve()
        self._databases.discard(process)
        left: list[Work] = []
        if self._busy.pop(process, None) is not None:
            left = sorted(one for one in self._work if one[2] is process)
            self._work = [one for one in self._work if one[2] is not process]
            heapify(self._work)
        self._plan()
        return [(call, arguments) for *_, call, arguments in left]

    def used(self) -> float:
        """For how many µs the cores have worked so far, all together."""
        self._serve()
        return self._used

    @property
    def _share(self) -> float:
        """The part of a core that each busy process has now. An rqlited without requests gets the
        little that it needs, unless even that is more than an equal share."""
        busy, awake = len(self._busy), len(self._databases)
        left = self.cores - awake * timings.IDLE_SHARE
        return min(1.0, max(left / busy, self.cores / (busy + awake)))

    def _serve(self) -> None:
        now = self._schedule.now
        cores = len(self._databases) * timings.IDLE_SHARE
        if self._busy:
            share = self._share
            self._served += (now - self._at) * share
            cores += len(self._busy) * share
        self._used += (now - self._at) * min(cores, self.cores)
        self._at = now

    def _plan(self) -> None:
        """Look again when the next work is done, if nothing else happens until then."""
        if self._work:
            left = max(0.0, self._work[0][0] - self._served)
            at = self._schedule.now + ceil(left / self._share)
            if self._next_check is None or at < self._next_check:
                self._next_check = at
                self._schedule.at(at, self._check, at)

    def _check(self, at: int) -> None:
        if at != self._next_check:
            return  # an earlier look was planned meanwhile
        self._serve()
        while self._work and self._work[0][0] <= self._served + ROUNDING:
            end, _, process, call, arguments = heappop(self._work)
            if self._busy[process] == end:
                del self._busy[process]
            call(*arguments)
        self._next_check = None
        self._plan()
