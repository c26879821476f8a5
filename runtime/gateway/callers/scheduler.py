"""Schedules one worker fairly among applications, so that none delays the others.

Requests begin at once, unless the worker is saturated: one iteration of its event loop takes more
than a millisecond. Then each application that sends a request gets a queue, until that is empty:

- Only a few of its requests begin in each iteration. So iterations are short again, and a quiet
  application passes the queue. The worker never idles while a request waits.
- A queue that empties within a few seconds was a burst, and all its requests are served.
- In a queue that lasts longer, requests that have waited for half a second are rejected, at a
  limited rate. A rejection costs half as much as a read, so without a limit the worker would do
  little else (``specs/design/overload.md#fairness-in-a-worker``).

A worker may also be prompt while the databases behind it are not. Each request that waits for them
keeps a database running, and is retried. So while the node is strained, an application may have
only a few requests in flight, and the others are rejected at once
(``specs/design/overload.md#short-of-cpu-time``).

While the CPU is saturated and other applications are active, an application's import files are
checked one at a time, for a tenth of the time. Even alone, it never gets all slots for requests in
flight, and its large requests get only a few milliseconds of each iteration.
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

from runtime.requests.calls import Call
from runtime.requests.problems import ApiError
from runtime.requests.rates import Rates

ALONE_AFTER_S: Final = 2.0
"""An application is alone when no other has sent a request for this long."""
SATURATED_S: Final = 0.001
"""The worker is saturated when a callback has waited this long for the event loop."""
PER_ITERATION: Final = 4
"""The number of requests that an application with a queue may begin in each loop iteration."""
STANDING_S: Final = 3.0
"""A queue rejects nothing until it has existed for this long. Some clients never retry, so a burst
must be served, and only its duration tells it from an overload."""
QUEUE_TIMEOUT_S: Final = 0.5
"""How long a request may wait in a standing queue."""
REJECTIONS: Final = 1_000
"""The maximum number of requests that the queues reject in a second of CPU time. So many rejections
take a tenth of that second."""
ITERATION_S: Final = 0.02
"""The maximum time that one loop iteration counts towards QUEUE_TIMEOUT_S. A longer iteration means
that the worker was stopped or delayed, and not that the application sends too much."""
STRAINED_LIMIT: Final = 32
"""The most requests that one application may have in flight while the node is strained."""
HEAVY: Final = 0.1
"""The fraction of time that one kind of heavy work of an application may take."""
BURST_S: Final = 0.5
"""The seconds of heavy work that an application can save up as credit. No single job is charged
more than this, and no pause between large requests is longer."""
SMALL: Final = 1_024
"""A body of up to this many bytes takes less than a millisecond to process, whatever it contains. A
request with a longer body is called large."""
STEPS_S: Final = 0.005
"""When an application's large requests have used this many seconds of a loop iteration, the others
wait for a later iteration."""
BODIES: Final = 512 << 20
"""The most bytes that the large requests of one application may have together."""
_ACCOUNTS: Final = 10_000
ANONYMOUS: Final = ""
"""All requests without a key count as this application, so their queue delays no other request."""

Work = Literal["file"]


@define
class _Queue:
    """The requests of one application on a saturated worker."""

    standing_at: float
    """The queue time from which this queue rejects requests."""
    begun: int = 0
    """The number of requests that have begun in this loop iteration."""
    waiting: deque[tuple[float, asyncio.Future[None]]] = Factory(
        deque[tuple[float, asyncio.Future[None]]]
    )
    """The waiting requests, each with its deadline in the scheduler's queue time."""
    in_transaction: deque[asyncio.Future[None]] = Factory(deque[asyncio.Future[None]])
    rejections: float = 0.0
    """The number of requests that this queue may reject now. A fraction carries over to the next
    iteration."""

    def __bool__(self) -> bool:
        return bool(self.waiting or self.in_transaction)

    def advance(self, queue_time: float, rejections: float) -> None:
        """Let the next requests begin, and reject some that have waited too long."""
        self.begun = 0
        while self and self.begun < PER_ITERATION:
            first = self.in_transaction
            waiter = first.popleft() if first else self.waiting.popleft()[1]
            if not waiter.cancelled():
                self.begun += 1
                waiter.set_result(None)
        if queue_time < self.standing_at:
            return
        self.rejections = self.rejections % 1 + rejections
        while self.rejections >= 1 and self.waiting and self.waiting[0][0] < queue_time:
            if not (waiter := self.waiting.popleft()[1]).cancelled():
                self.rejections -= 1
                waiter.set_exception(ApiError("busy", "this gateway is overloaded: retry later"))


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
    """Decides when the requests of each application run on one worker.

    Args:
        limit: The maximum number of requests in flight for each application.
        cpu_short: Returns whether the machine's CPU is saturated.
        clock: Returns the time in seconds. uvloop's own clock would not do, because it stands still
            during an iteration.
        cpu_clock: Returns the CPU time of the loop's thread, in seconds.
    """

    def __init__(
        self,
        limit: int,
        cpu_short: Callable[[], bool],
        clock: Callable[[], float] = time.monotonic,
        cpu_clock: Callable[[], float] = time.thread_time,
    ) -> None:
        self._cpu_short = cpu_short
        self._clock, self._cpu_clock = clock, cpu_clock
        self._limit = limit
        self.strained = False
        """Whether the node has last reported that it is strained."""
        self._loop = asyncio.get_running_loop()
        self._in_flight: dict[str, int] = {}
        self._held = Counter[str]()
        self._last = ANONYMOUS
        """The application of the latest request."""
        self._last_at = self._other_at = -math.inf
        """When the latest request arrived, and when the latest request of any other application
        arrived."""
        self._probing = False
        """Whether :meth:`_next_iteration` waits for the event loop."""
        self._probed_at = -math.inf
        """When :meth:`_next_iteration` was last scheduled."""
        self._queue_time = 0.0
        """The queue time: a clock that runs only while there are queues, and advances by at most
        ITERATION_S in each iteration."""
        self._cpu_time = cpu_clock()
        """The CPU clock when the queues last advanced."""
        self._queues: dict[str, _Queue] = {}
        self._steps: dict[str, _Steps] = {}
        self._heavy: dict[tuple[str, Work], _Heavy] = {}
        self._accounts = Rates[tuple[str, Work]](HEAVY, BURST_S, _ACCOUNTS)

    def _alone(self, app: str) -> bool:
        other_at = self._other_at if app == self._last else self._last_at
        return self._clock() - other_at > ALONE_AFTER_S

    def admit(self, app: str, in_transaction: bool = False) -> asyncio.Future[None] | None:
        """Return None if a request may begin now, and otherwise a future. The caller must await
        the future before any work, even an error response. It may raise :class:`ApiError`
        (``busy``).

        Set ``in_transaction`` if the request continues an open transaction, which may hold a write
        lock. Such a request goes before the application's other requests, and is never rejected.
        """
        now = self._clock()
        if app != ANONYMOUS:
            if app != self._last:
                self._last, self._other_at = app, self._last_at
            self._last_at = now
        if app not in self._queues:
            if now < self._probed_at + SATURATED_S:
                return None
            if not self._probing:
                self._probe(now)
                return None
            self._queues[app] = _Queue(self._queue_time + STANDING_S)
        queue = self._queues[app]
        if queue.begun < PER_ITERATION:
            queue.begun += 1
            return None
        waiter = self._loop.create_future()
        if in_transaction:
            queue.in_transaction.append(waiter)
        else:
            queue.waiting.append((self._queue_time + QUEUE_TIMEOUT_S, waiter))
        return waiter

    def _probe(self, now: float) -> None:
        self._probing, self._probed_at = True, now
        self._loop.call_soon(self._next_iteration)

    def _next_iteration(self) -> None:
        self._probing = False
        self._queues = {app: queue for app, queue in self._queues.items() if queue}
        if self._queues:
            now, cpu_time = self._clock(), self._cpu_clock()
            self._queue_time += min(now - self._probed_at, ITERATION_S)
            rejections = min(cpu_time - self._cpu_time, ITERATION_S) * REJECTIONS
            self._cpu_time = cpu_time
            for queue in self._queues.values():
                queue.advance(self._queue_time, rejections / len(self._queues))
            self._probe(now)

    async def yield_if_large(self, app: str, given: bytes | str) -> None:
        """Yield to other applications if ``given`` is large and this application has used its share
        of the loop iteration. Call this before each step whose time grows with the size of
        ``given``."""
        if len(given) <= SMALL:
            return
        steps = self._steps.get(app)
        if steps is None:
            self._steps[app] = _Steps(self._clock())
            self._loop.call_soon(self._stepped, app)
        elif self._clock() > steps.began + STEPS_S:
            steps.waiting.append(self._loop.create_future())
            await steps.waiting[-1]

    def _stepped(self, app: str) -> None:
        """Schedule the application's next large request. If this step was long and other
        applications are active, they first get the loop for as long as the step took, up to
        BURST_S."""
        took = self._clock() - self._steps[app].began
        pauses = took > STEPS_S and not self._alone(app)
        self._loop.call_later(min(took, BURST_S) if pauses else 0, self._next_step, app)

    def _next_step(self, app: str) -> None:
        steps = self._steps[app]
        while steps.waiting and steps.waiting[0].done():
            steps.waiting.popleft()
        if not steps.waiting:
            del self._steps[app]
            return
        steps.began = self._clock()
        steps.waiting.popleft().set_result(None)
        self._loop.call_soon(self._stepped, app)

    def enter(self, app: str, continues: bool = False) -> None:
        """Count a request as in flight until :meth:`leave`. Raises :class:`ApiError` (``busy``) if
        the application has reached its limit. A strained node does not reject a request that
        ``continues`` a transaction or the work of another gateway, since that would waste it."""
        count = self._in_flight.get(app, 0)
        if self.strained and count >= STRAINED_LIMIT and not continues and app != ANONYMOUS:
            raise ApiError("busy", "this node is short of CPU time: retry later")
        # Requests without a key have no limit here, because their connections are shed anyway.
        if count >= self._limit and app != ANONYMOUS:
            raise ApiError(
                "busy", f"this application has {count} requests in flight here: send fewer"
            )
        self._in_flight[app] = count + 1

    def hold(self, app: str, size: int) -> None:
        """Count ``size`` more bytes of a request's body until :meth:`leave`. Raises
        :class:`ApiError` (``busy``) if the application's bodies would exceed BODIES."""
        if self._held[app] + size > BODIES:
            raise ApiError("busy", f"this application's requests here have {BODIES} bytes already")
        self._held[app] += size

    def release(self, app: str, held: int) -> None:
        """Stop counting ``held`` bytes that :meth:`hold` has counted."""
        if held:
            self._held -= Counter({app: held})

    def leave(self, app: str, held: int = 0) -> None:
        self.release(app, held)
        if count := self._in_flight.pop(app) - 1:
            self._in_flight[app] = count

    @asynccontextmanager
    async def heavy(self, call: Call, work: Work) -> AsyncGenerator[None]:
        """Wait until this call may do heavy work. Raises :class:`ApiError` (``busy``)."""
        if self._alone(call.app) or not self._cpu_short():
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
    """Limits long requests, such as exports, to ``limit`` slots. The same number of further slots
    is reserved for applications that hold none."""

    limit: int
    _taken: Counter[str] = Factory(Counter[str])

    def take(self, app: str) -> bool:
        """Take a slot, and return whether one was free for this application."""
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
