"""Limits for how many databases a worker does expensive work at a time.

A further request for a database that is already being served is cheap, since it joins a batch. One
for a further database is not: a write resumes three rqlited, and a read of a sealed replica takes a
round of messages and a new sandbox. So such a request first waits for a *slot*, which all requests
of its database share. Until then it has cost nothing and changed nothing.

The lag (:mod:`runtime.common.channel.lag`) decides how long a slot stays taken:

- A slot expires when its request has taken longer than the lag explains. So long statements, slow
  disks and dead leaders keep nobody waiting on a machine that has CPU time.
- While the node lags, a slot cools down after its request. That leaves the node time to pause the
  leader before the next one resumes, and leaves time for the reads that need no slot.

See ``specs/design/overload.md#work-in-progress-is-bounded``.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from typing import Final

from attrs import define, frozen

from protocol import limits
from runtime.common.channel.lag import ROUND_TRIPS, Lag
from runtime.common.machine import cores
from runtime.common.requests.calls import Call
from runtime.common.requests.problems import ApiError
from runtime.common.requests.shares import Tenant

WRITES_PER_CORE: Final = 6
SEALED_READS_PER_CORE: Final = 2
"""The numbers of slots. Writes have more, because a busy database that has to wait is paused and
resumed between its writes, which costs more than the writes do."""
TARGET_LAG_S: Final = 0.01
COOLDOWN_LAGS: Final = 20
"""A slot cools down for this many times the amount by which the lag exceeds its target."""
HALVING_LAG_S: Final = 0.05
"""For each such lag, work that yields gets half as many slots."""
POLL_S: Final = 0.02
"""The interval at which a queue is checked, and the least time until a slot expires."""
BURST_S: Final = limits.BURST / limits.SECOND
STANDING_WAIT_S: Final = limits.STANDING_WAIT / limits.SECOND


@define(eq=False)
class Slot:
    """The admission of one database. Times are monotonic seconds."""

    began: float
    ended: float = math.inf
    """When the first of its requests ended."""

    def is_taken(self, now: float, lag: float) -> bool:
        expires = self.began + max(POLL_S, ROUND_TRIPS * lag)
        cooldown = COOLDOWN_LAGS * max(0.0, lag - TARGET_LAG_S)
        return now < min(expires, self.ended + cooldown)


@frozen
class _Waiter:
    tenant: Tenant
    call: Call
    since: float
    deadline: float
    slot: asyncio.Future[Slot]


class Limiter:
    """The slots for one kind of work in one worker. Work that ``yields`` gets fewer slots while the
    node lags, which leaves the CPU time to awake databases and to wakes."""

    def __init__(self, lag: Lag, slots_per_core: int, *, yields: bool = False) -> None:
        self._lag = lag
        self._clock = lag.clock
        self._most = slots_per_core * cores.usable()
        self._yields = yields
        self._slots: dict[Tenant, Slot] = {}
        self._waiters: list[_Waiter] = []
        self._polls = False

    @property
    def _limit(self) -> int:
        halvings = int(self._lag.seconds / HALVING_LAG_S) if self._yields else 0
        return max(1, self._most >> halvings)

    async def acquire(self, call: Call, name: str) -> Slot:
        """Wait until the database has a slot, which the caller has to :meth:`release`.

        Raises:
            ApiError: ``busy``. A burst may wait for half of its remaining time, but a request that
                finds a standing queue of its application only for :data:`STANDING_WAIT_S`.
        """
        tenant = call.app, name
        now = self._clock()
        self._advance(now)
        if tenant in self._slots or len(self._slots) < self._limit:
            return self._slots.setdefault(tenant, Slot(now))
        wait = (call.deadline - now) / 2
        oldest = next((other.since for other in self._waiters if other.tenant[0] == call.app), now)
        if now >= oldest + BURST_S:
            wait = min(wait, STANDING_WAIT_S)
        waiter = _Waiter(tenant, call, now, now + wait, asyncio.get_running_loop().create_future())
        self._waiters.append(waiter)
        if not self._polls:
            self._poll()
        return await waiter.slot

    def release(self, slot: Slot) -> None:
        """Note that a request with this slot has ended."""
        now = self._clock()
        slot.ended = min(slot.ended, now)
        if self._waiters:
            self._advance(now)

    def _advance(self, now: float) -> None:
        """Give the slots that have become free to the next databases."""
        is_slow = any(slot.began + POLL_S <= now < slot.ended for slot in self._slots.values())
        if self._waiters or is_slow:
            self._lag.measure()
        lag = self._lag.seconds
        self._slots = {key: slot for key, slot in self._slots.items() if slot.is_taken(now, lag)}
        while self._waiters and len(self._slots) < self._limit:
            tenant = self._next()
            slot = self._slots[tenant] = Slot(now)
            for waiter in self._waiters:
                if waiter.tenant == tenant and not waiter.slot.done():
                    waiter.slot.set_result(slot)
            self._waiters = [waiter for waiter in self._waiters if not waiter.slot.done()]

    def _next(self) -> Tenant:
        """Choose the application with the fewest slots, and its oldest request. The age counts
        from the request's arrival, so one that has already waited for a wake goes first."""
        of_app = Counter(app for app, _ in self._slots)

        def rank(waiter: _Waiter) -> tuple[int, float]:
            return of_app[waiter.tenant[0]], waiter.call.deadline - waiter.call.timeout_s

        return min(self._waiters, key=rank).tenant

    def _poll(self) -> None:
        now = self._clock()
        self._advance(now)
        for waiter in self._waiters:
            if now >= waiter.deadline and not waiter.slot.done():
                problem = ApiError("busy", "this node is short of CPU time: retry later")
                waiter.slot.set_exception(problem)
        self._waiters = [waiter for waiter in self._waiters if not waiter.slot.done()]
        self._polls = bool(self._waiters)
        if self._polls:
            asyncio.get_running_loop().call_later(POLL_S, self._poll)
