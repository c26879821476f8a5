"""Models a machine's CPU, so that overload delays everything, including the node's own steps.

This is generalized processor sharing: each busy process gets an equal share of the cores, at most
one core, and runs its work in order. An idle rqlited also uses a little for timers and heartbeats,
so enough awake databases saturate a machine without any queries. A paused one uses nothing.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from itertools import count
from math import ceil
from typing import Any, Final

from sim import timings
from sim.schedule import Call, Schedule

ROUNDING: Final = 0.001
"""The tolerance, in µs, within which work counts as finished. It is needed because sums of
floating-point shares are not exact."""
Work = tuple[float, int, object, Call, tuple[Any, ...]]
"""A piece of work: its virtual finish time, sequence number, process, callback and arguments."""


class Cpu:
    def __init__(self, schedule: Schedule, cores: int) -> None:
        self.cores = cores
        self._schedule = schedule
        self._order = count()
        self._served = 0.0
        """The virtual time, which is the CPU time in µs that an always busy process would have
        received. A finish time on this scale does not change when other work arrives."""
        self._used = 0.0
        self._at = 0
        """The simulated time in µs up to which ``_served`` and ``_used`` have been advanced."""
        self._work: list[Work] = []
        """The unfinished work, as a heap with the earliest finish time first."""
        self._busy: dict[object, float] = {}
        """Maps each busy process to the virtual time at which it finishes all its work."""
        self._databases: set[object] = set()
        """The running rqlited processes."""
        self._next_check: int | None = None

    def started(self, rqlited: object) -> None:
        """Record that this rqlited is running, so that from now on it uses a small share of a core
        even without requests."""
        self._account()
        self._databases.add(rqlited)

    def stopped(self, rqlited: object) -> None:
        """Record that this rqlited is not running, so that it uses no CPU time until
        :meth:`started` is called for it again."""
        self._account()
        self._databases.discard(rqlited)
        self._schedule_check()

    def do(self, process: object, needs: int, call: Call, *arguments: object) -> None:
        """Queue work that takes ``needs`` µs of CPU time in ``process``, behind that process's
        earlier work. ``call(*arguments)`` is called when the work is finished."""
        self._account()
        end = self._busy[process] = max(self._busy.get(process, 0.0), self._served) + needs
        heappush(self._work, (end, next(self._order), process, call, arguments))
        self._schedule_check()

    def ended(self, process: object) -> list[tuple[Call, tuple[Any, ...]]]:
        """Remove a process that has exited. Returns the callbacks of its unfinished work, with
        their arguments, in the order in which they would have run."""
        self._account()
        self._databases.discard(process)
        unfinished: list[Work] = []
        if self._busy.pop(process, None) is not None:
            unfinished = sorted(job for job in self._work if job[2] is process)
            self._work = [job for job in self._work if job[2] is not process]
            heapify(self._work)
        self._schedule_check()
        return [(call, arguments) for *_, call, arguments in unfinished]

    def used(self) -> float:
        """Return the CPU time that all cores together have used so far, in µs."""
        self._account()
        return self._used

    @property
    def _share(self) -> float:
        """The fraction of a core that each busy process gets, after the idle load of rqlited."""
        busy = len(self._busy)
        awake = len(self._databases)
        left = self.cores - awake * timings.IDLE_SHARE
        return min(1.0, max(left / busy, self.cores / (busy + awake)))

    def _account(self) -> None:
        """Advance ``_served`` and ``_used`` to the present simulated time."""
        now = self._schedule.now
        cores = len(self._databases) * timings.IDLE_SHARE
        if self._busy:
            share = self._share
            self._served += (now - self._at) * share
            cores += len(self._busy) * share
        self._used += (now - self._at) * min(cores, self.cores)
        self._at = now

    def _schedule_check(self) -> None:
        """Schedule a check for when the next piece of work would finish."""
        if self._work:
            left = max(0.0, self._work[0][0] - self._served)
            at = self._schedule.now + ceil(left / self._share)
            if self._next_check is None or at < self._next_check:
                self._next_check = at
                self._schedule.at(at, self._check, at)

    def _check(self, at: int) -> None:
        if at != self._next_check:
            # This check is obsolete: a check for an earlier time has replaced it.
            return
        self._account()
        while self._work and self._work[0][0] <= self._served + ROUNDING:
            end, _, process, call, arguments = heappop(self._work)
            if self._busy[process] == end:
                del self._busy[process]
            call(*arguments)
        self._next_check = None
        self._schedule_check()
