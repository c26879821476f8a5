"""Timeouts that do not count the node's own slowness.

Use them where an expiry blames another process and causes work: a kill, a new connection, a full
snapshot. On a machine that is short of CPU time, that work would make more timeouts expire. Never
use them for a lease, or for anything else whose safety depends on real time.

They run on a clock that advances in ticks of the event loop. A tick counts for at most its planned
length, so a time in which the node was stopped does not count, and a response that waits in a
socket is read before its timeout expires. A late tick counts for less, because the node's children
have a lower priority, and are slower still (Lifeguard, Dadgar and others 2018).
"""

from __future__ import annotations

import math
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

import trio

TICK_S: Final = 0.1
_LATE_S: Final = 0.025
"""A tick that is n times this late counts for 1 / (n + 1) of its length."""
MOST_STRETCH: Final = 4
"""The bound on that divisor, so that a node that always lags still notices failures."""
_BUSY_S: Final = 0.005
_GIVE_WAY_LAGS: Final = 20
_GIVE_WAY_S: Final = 1.0
"""While ticks are at least :data:`_BUSY_S` late, a sweep pauses before each step: for this many
times their delay, and at most for this long."""
_IDLE_S: Final = 2.0
"""The ticks end if no timeout is pending, and nobody has read the clock for this long."""


class _Clock:
    def __init__(self) -> None:
        self.deadlines: dict[trio.CancelScope, float] = {}
        self._uncounted_s = 0.0
        self._next_tick = math.inf
        """When the next tick is due on trio's clock, or infinity while there are no ticks."""
        self._last_reading = 0.0
        self.late_s = 0.0
        """By how much the last tick was late."""

    @property
    def stretch(self) -> float:
        return min(1 + self.late_s // _LATE_S, MOST_STRETCH)

    def read(self) -> float:
        if self._next_tick == math.inf:
            self._next_tick = trio.current_time() + TICK_S
            trio.lowlevel.spawn_system_task(self._tick)
        self._last_reading = min(trio.current_time(), self._next_tick) - self._uncounted_s
        return self._last_reading

    async def _tick(self) -> None:
        while self._next_tick < math.inf:
            await trio.sleep_until(self._next_tick)
            woken_at = trio.current_time()
            self.late_s = woken_at - self._next_tick
            self._uncounted_s += TICK_S + self.late_s - TICK_S / self.stretch
            time = woken_at - self._uncounted_s
            for scope, deadline in self.deadlines.items():
                if deadline <= time:
                    scope.cancel()
            is_needed = self.deadlines or time < self._last_reading + _IDLE_S
            self._next_tick = woken_at + TICK_S if is_needed else math.inf
        self.late_s = 0.0


_CLOCK: Final = trio.lowlevel.RunVar[_Clock]("timeouts")


def _clock() -> _Clock:
    try:
        return _CLOCK.get()
    except LookupError:
        _CLOCK.set(_Clock())
        return _CLOCK.get()


def now() -> float:
    """Return the time of these timeouts in seconds. It is exact only to :data:`TICK_S`, and may go
    back by less than that. In a node, the supervision of the workers keeps the clock ticking."""
    return _clock().read()


def stretched(seconds: float) -> float:
    """Return this time, or up to :data:`MOST_STRETCH` times as much on a node that lags. Use it for
    the wait before a check that is not urgent, since such checks would add to the lag."""
    return seconds * _clock().stretch


def next_poll(interval_s: float) -> float:
    """Return when a poll with this interval is next due on trio's clock, which is in 0.5 to 1.5
    intervals. It is a multiple of the interval, so that the polls of a node fall together: waking
    the event loop costs more than most of them do. Use multiples of 0.25 s."""
    return (round(trio.current_time() / interval_s) + 1) * interval_s


async def sleep_until_poll(interval_s: float) -> None:
    """Sleep until :func:`next_poll`."""
    await trio.sleep_until(next_poll(interval_s))


async def give_way() -> None:
    """Let clients go first. Call this before each step of a sweep over all databases, which can
    take half of the node's time for minutes. It still advances on a node that always lags."""
    if (late_s := _clock().late_s) < _BUSY_S:
        await trio.lowlevel.checkpoint()
    else:
        await trio.sleep(min(_GIVE_WAY_LAGS * late_s, _GIVE_WAY_S))


@contextmanager
def move_on_after(seconds: float, *, shield: bool = False) -> Generator[trio.CancelScope]:
    """Like :func:`trio.move_on_after`, on the clock of :func:`now`."""
    clock = _clock()
    with trio.CancelScope(shield=shield) as scope:
        clock.deadlines[scope] = clock.read() + seconds
        try:
            yield scope
        finally:
            del clock.deadlines[scope]


@contextmanager
def fail_after(seconds: float, *, shield: bool = False) -> Generator[None]:
    """Like :func:`move_on_after`, but an expiry raises :class:`trio.TooSlowError`."""
    with move_on_after(seconds, shield=shield) as scope:
        yield
    if scope.cancelled_caught:
        raise trio.TooSlowError
