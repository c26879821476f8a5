"""Shares one worker among applications, so that none waits behind the work of another (F276).

An application that is alone has the whole worker. While others ask too, these rules hold:

- It begins only a few requests in each millisecond, or in each turn of the loop if that takes
  longer. The rest wait in their order, and the requests of others pass them.
- If the machine has no processor to spare, its files are checked one at a time, and for a tenth of
  the time. Its ordinary queries do not wait.

Alone or not, it never has all the room for requests under way (F277). And in one turn of the loop,
its large requests are worked on only for a moment, however many there are (F281).
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import Counter, deque
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from typing import Final, Literal

from attrs import Factory, define

from runtime.gateway.calls import Call
from runtime.gateway.problems import Refusal
from runtime.rates import Rates

COMPANY_S: Final = 2.0
"""An application is alone when no other one has asked for so long."""
BEAT_S: Final = 0.001
AT_A_BEAT: Final = 2
"""So many requests of one application begin at each beat. They take about half of it."""
HEAVY: Final = 0.1
"""The part of the time in which one kind of heavy work of an application may be under way."""
BURST_S: Final = 0.5
"""So much of it can be saved up. No single piece counts for more."""
SMALL: Final = 1_024
"""A body of so many bytes takes less than a millisecond, whatever is in it."""
STEPS_S: Final = 0.005
"""After so much of a turn, no further step of an application's large requests begins in it."""
BODIES: Final = 512 << 20
"""The most bytes that the large requests of one application may have together."""
_ACCOUNTS: Final = 10_000
STRANGERS: Final = ""
"""In place of an application: all who have no key. They give way, and nobody gives way to them."""

Work = Literal["file"]


@define
class _Line:
    """The requests of one application at the present beat."""

    begun: int = 0
    waiting: deque[asyncio.Future[None]] = Factory(deque[asyncio.Future[None]])


@define
class _Steps:
    """The large requests of one application."""

    began: float
    """When the first of them went on in this turn."""
    waiting: deque[asyncio.Future[None]] = Factory(deque[asyncio.Future[None]])


@define
class _Heavy:
    """One kind of heavy work of one application."""

    lock: asyncio.Lock = Factory(asyncio.Lock)
    users: int = 0


class Shares:
    """``most``: how many requests one application may have under way. ``short``: whether the
    machine has too little of the processor."""

    def __init__(self, most: int, short: Callable[[], bool]) -> None:
        self._short = short
        self._most = most
        self._loop = asyncio.get_running_loop()
        self._under_way: dict[str, int] = {}
        self._held = Counter[str]()
        self._last = STRANGERS
        """The application that has asked last."""
        self._last_at = self._other_at = -math.inf
        """When it has asked, and when any other one has."""
        self._lines: dict[str, _Line] = {}
        self._steps: dict[str, _Steps] = {}
        self._heavy: dict[tuple[str, Work], _Heavy] = {}
        self._accounts = Rates[tuple[str, Work]](HEAVY, BURST_S, _ACCOUNTS)

    def _alone(self, app: str, now: float) -> bool:
        return now - (self._other_at if app == self._last else self._last_at) > COMPANY_S

    def turn(self, app: str) -> asyncio.Future[None] | None:
        """What a request has to wait for before anything is done for it, even a refusal."""
        now = self._loop.time()
        if app != STRANGERS:
            if app != self._last:
                self._last, self._other_at = app, self._last_at
            self._last_at = now
        if self._alone(app, now):
            return None
        if not self._lines:
            self._loop.call_later(BEAT_S, self._beat)
        line = self._lines.setdefault(app, _Line())
        if line.begun < AT_A_BEAT:
            line.begun += 1
            return None
        line.waiting.append(self._loop.create_future())
        return line.waiting[-1]

    def _beat(self) -> None:
        self._lines = {app: line for app, line in self._lines.items() if line.waiting}
        for line in self._lines.values():
            line.begun = 0
            while line.waiting and line.begun < AT_A_BEAT:
                if not (turn := line.waiting.popleft()).done():
                    turn.set_result(None)
                    line.begun += 1
        if self._lines:
            self._loop.call_later(BEAT_S, self._beat)

    async def give_way(self, app: str, given: bytes) -> None:
        """Comes before each step that takes as long as these bytes of a request are many."""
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
        """In company, the others get the loop for as long as this application has had it."""
        took = time.monotonic() - self._steps[app].began
        rests = took > STEPS_S and not self._alone(app, self._loop.time())
        self._loop.call_later(min(took, BURST_S) if rests else 0, self._next_step, app)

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
        """Count a request in, until :meth:`leave`. Raises :class:`Refusal`."""
        count = self._under_way.get(app, 0)
        if count >= self._most and app != STRANGERS:  # their connections make room anyway
            raise Refusal("busy", f"this application has {count} requests under way here")
        self._under_way[app] = count + 1

    def hold(self, app: str, size: int) -> None:
        """Count more bytes of a request's body, until :meth:`leave`. Raises :class:`Refusal`."""
        if self._held[app] + size > BODIES:
            raise Refusal("busy", f"this application's requests here have {BODIES} bytes already")
        self._held[app] += size

    def leave(self, app: str, held: int = 0) -> None:
        if held:
            self._held -= Counter({app: held})
        if count := self._under_way.pop(app) - 1:
            self._under_way[app] = count

    @asynccontextmanager
    async def heavy(self, call: Call, work: Work) -> AsyncGenerator[None]:
        """Do heavy work for this call, when its turn has come. Raises :class:`Refusal`."""
        if self._alone(call.app, self._loop.time()) or not self._short():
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
                raise Refusal("busy", f"too many {work}s of this application wait") from None
            raise
        began = self._loop.time()
        try:
            yield
        finally:
            now = self._loop.time()
            rest = self._accounts.owed(key, now, min(now - began, BURST_S))
            self._loop.call_later(rest if self._short() else 0, self._rested, key)

    def _rested(self, key: tuple[str, Work]) -> None:
        self._heavy[key].lock.release()
        self._left(key)

    def _left(self, key: tuple[str, Work]) -> None:
        self._heavy[key].users -= 1
        if not self._heavy[key].users:
            del self._heavy[key]


@define
class Places:
    """Room for ``most`` long requests, such as exports. As many places again are kept for
    applications that have none (F277)."""

    most: int
    _taken: Counter[str] = Factory(Counter[str])

    def take(self, app: str) -> bool:
        """False: there is no place for this application now."""
        if self._taken.total() >= self.most * (1 if app in self._taken else 2):
            return False
        self._taken[app] += 1
        return True

    def give_back(self, app: str) -> None:
        self._taken -= Counter([app])
