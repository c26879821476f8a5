"""Schedules one worker fairly among applications, so that none delays the others (F276).

An application that is alone has the whole worker. While others are active:

- It starts only a few requests each tick (a millisecond, or one loop iteration if that is longer).
  The rest wait in order, and other applications' requests pass them.
- If the CPU is saturated, its import files are checked one at a time, for a tenth of the time.

Even alone, it never gets all slots for requests in flight (F277), and its large requests get only a
few milliseconds of each loop iteration (F281).
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import Counter, deque
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import asynccontextmanager, contextmanager
from typing import Final, Literal

from attrs import Factory, define

from runtime.gateway.calls import Call
from runtime.gateway.problems import ApiError
from runtime.rates import Rates

ALONE_AFTER_S: Final = 2.0
"""An application is alone when no other has sent a request for this long."""
TICK_S: Final = 0.001
PER_TICK: Final = 2
"""Requests of one application that start each tick. They take about half of it."""
HEAVY: Final = 0.1
"""The fraction of time that one kind of heavy work of an application may take."""
BURST_S: Final = 0.5
"""The credit that can be saved up. No single job is charged more."""
SMALL: Final = 1_024
"""A body of this many bytes takes less than a millisecond, whatever is in it."""
STEPS_S: Final = 0.005
"""After this much of a loop iteration, an application's large requests wait for the next."""
BODIES: Final = 512 << 20
"""The most bytes that the large requests of one application may have together."""
_ACCOUNTS: Final = 10_000
ANONYMOUS: Final = ""
"""The application of all requests without a key. They yield to others, never the reverse."""

Work = Literal["file"]


@define
class _Queue:
    """The requests of one application in the current tick."""

    begun: int = 0
    waiting: deque[asyncio.Future[None]] = Factory(deque[asyncio.Future[None]])


@define
class _Steps:
    """The large requests of one application."""

    began: float
    """When the first of them resumed in this loop iteration."""
    waiting: deque[asyncio.Future[None]] = Factory(deque[asyncio.Future[None]])


@define
class _Heavy:
    """One kind of heavy work of one application."""

    lock: asyncio.Lock = Factory(asyncio.Lock)
    users: int = 0


class Scheduler:
    """``limit``: requests in flight for each application. ``cpu_short``: whether the machine's CPU
    is saturated."""

    def __init__(self, limit: int, cpu_short: Callable[[], bool]) -> None:
        self._cpu_short = cpu_short
        self._limit = limit
        self._loop = asyncio.get_running_loop()
        self._in_flight: dict[str, int] = {}
        self._held = Counter[str]()
        self._last = ANONYMOUS
        """The application of the latest request."""
        self._last_at = self._other_at = -math.inf
        """When that request came, and when the latest one of any other application did."""
        self._queues: dict[str, _Queue] = {}
        self._steps: dict[str, _Steps] = {}
        self._heavy: dict[tuple[str, Work], _Heavy] = {}
        self._accounts = Rates[tuple[str, Work]](HEAVY, BURST_S, _ACCOUNTS)

    def _alone(self, app: str, now: float) -> bool:
        return now - (self._other_at if app == self._last else self._last_at) > ALONE_AFTER_S

    def admit(self, app: str) -> asyncio.Future[None] | None:
        """A future that the request must await before any work, even an error; None if it may
        start."""
        now = self._loop.time()
        if app != ANONYMOUS:
            if app != self._last:
                self._last, self._other_at = app, self._last_at
            self._last_at = now
        if self._alone(app, now):
            return None
        if not self._queues:
            self._loop.call_later(TICK_S, self._tick)
        queue = self._queues.setdefault(app, _Queue())
        if queue.begun < PER_TICK:
            queue.begun += 1
            return None
        queue.waiting.append(self._loop.create_future())
        return queue.waiting[-1]

    def _tick(self) -> None:
        self._queues = {app: queue for app, queue in self._queues.items() if queue.waiting}
        for queue in self._queues.values():
            queue.begun = 0
            while queue.waiting and queue.begun < PER_TICK:
                if not (waiter := queue.waiting.popleft()).done():
                    waiter.set_result(None)
                    queue.begun += 1
        if self._queues:
            self._loop.call_later(TICK_S, self._tick)

    async def yield_if_large(self, app: str, given: bytes | str) -> None:
        """Call before each step whose time grows with the size of ``given``."""
        if len(given) <= SMALL:
            return
        steps = self._steps.get(app)
        if steps is None:
            self._steps[app] = _Steps(time.monotonic())
            self._loop.call_soon(self._stepped, app)
        elif time.monotonic() > steps.began + STEPS_S:
            steps.waiting.append(self._loop.create_future())
            await steps.waiting[-1]

    def _stepped(self, app: str) -> None:
        """If other applications are active, they get the loop for as long as this one had it."""
        took = time.monotonic() - self._steps[app].began
        pauses = took > STEPS_S and not self._alone(app, self._loop.time())
        self._loop.call_later(min(took, BURST_S) if pauses else 0, self._next_step, app)

    def _next_step(self, app: str) -> None:
        steps = self._steps[app]
        while steps.waiting and steps.waiting[0].done():
            steps.waiting.popleft()
        if not steps.waiting:
            del self._steps[app]
            return
        steps.began = time.monotonic()
        steps.waiting.popleft().set_result(None)
        self._loop.call_soon(self._stepped, app)

    def enter(self, app: str) -> None:
        """Count a request in, until :meth:`leave`. Raises :class:`ApiError`."""
        count = self._in_flight.get(app, 0)
        if count >= self._limit and app != ANONYMOUS:  # their connections are shed anyway
            raise ApiError(
                "busy", f"this application has {count} requests in flight here: send fewer"
            )
        self._in_flight[app] = count + 1

    def hold(self, app: str, size: int) -> None:
        """Count more bytes of a request's body, until :meth:`leave`. Raises :class:`ApiError`."""
        if self._held[app] + size > BODIES:
            raise ApiError("busy", f"this application's requests here have {BODIES} bytes already")
        self._held[app] += size

    def release(self, app: str, held: int) -> None:
        """These bytes no longer count."""
        if held:
            self._held -= Counter({app: held})

    def leave(self, app: str, held: int = 0) -> None:
        self.release(app, held)
        if count := self._in_flight.pop(app) - 1:
            self._in_flight[app] = count

    @asynccontextmanager
    async def heavy(self, call: Call, work: Work) -> AsyncGenerator[None]:
        """Wait until this call may do heavy work. Raises :class:`ApiError` (``busy``)."""
        if self._alone(call.app, self._loop.time()) or not self._cpu_short():
            yield
            return
        key = (call.app, work)
        heavy = self._heavy.setdefault(key, _Heavy())
        heavy.users += 1
        try:
            async with asyncio.timeout_at(call.deadline):
                await heavy.lock.acquire()
        except BaseException as error:
            self._left(key)
            if isinstance(error, TimeoutError):
                raise ApiError("busy", f"too many {work}s of this application wait") from None
            raise
        began = self._loop.time()
        try:
            yield
        finally:
            now = self._loop.time()
            cooldown = self._accounts.owed(key, now, min(now - began, BURST_S))
            self._loop.call_later(cooldown if self._cpu_short() else 0, self._cooled_down, key)

    def _cooled_down(self, key: tuple[str, Work]) -> None:
        self._heavy[key].lock.release()
        self._left(key)

    def _left(self, key: tuple[str, Work]) -> None:
        self._heavy[key].users -= 1
        if not self._heavy[key].users:
            del self._heavy[key]


@define
class Slots:
    """``limit`` slots for long requests, such as exports. As many again are reserved for
    applications that hold none (F277)."""

    limit: int
    _taken: Counter[str] = Factory(Counter[str])

    def take(self, app: str) -> bool:
        """False: no slot is free for this application."""
        if self._taken.total() >= self.limit * (1 if app in self._taken else 2):
            return False
        self._taken[app] += 1
        return True

    def release(self, app: str) -> None:
        self._taken -= Counter([app])

    @contextmanager
    def held(self, app: str, what: str) -> Generator[None]:
        """Hold a slot for one ``what``, such as an import. Raises :class:`ApiError` (``busy``)."""
        if not self.take(app):
            raise ApiError("busy", f"too many {what}s are running: retry later")
        try:
            yield
        finally:
            self.release(app)
