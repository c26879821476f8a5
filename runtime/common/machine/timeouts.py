"""Timeouts that do not count the node's own slowness.

Use them where an expiry is taken for the failure of another process, and causes work such as a
kill, a new connection or a full snapshot. On a machine that is short of CPU time, that work would
make more timeouts expire. Never use them for a lease, or for anything else whose safety depends on
real time.

They run on a clock that advances in ticks of the event loop. A tick counts for at most its planned
length, so a time in which the node was stopped does not count, and a response that waits in a
socket is read before its timeout expires. A late tick counts for less, because the node's children
have a lower priority, and are slower still. The delay of the ticks is the *lag* of the node's event
loop, to which the rules of :mod:`protocol.congestion` apply.
"""

from __future__ import annotations

import math
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

import trio

from protocol import congestion
from protocol.limits import MILLISECOND, SECOND

TICK_S: Final = 0.1
"""The planned time between two ticks of the clock, in seconds."""
_LAG_STEP: Final = 25 * MILLISECOND
"""Each 25 ms of lag extends a timeout by its nominal length, so it doubles at 25 ms, and triples at
50 ms."""
MOST_STRETCH: Final = 4
"""Lag extends a timeout to at most this multiple of its nominal length, so that a node that always
lags still notices failures."""
_MOST_LAG: Final = (MOST_STRETCH - 1) * _LAG_STEP
_SAMPLES: Final = 1
"""How many ticks are averaged to get the lag. Only the last one counts, because ticks are already a
tenth of a second apart."""
_BUSY_LAG: Final = 5 * MILLISECOND
"""If the lag is at least this long, :func:`give_way` makes a background loop over all databases
sleep before each step."""
_GIVE_WAY_LAGS: Final = 20
_GIVE_WAY_S: Final = 1.0
""":func:`give_way` sleeps for ``_GIVE_WAY_LAGS`` times the lag, but for at most ``_GIVE_WAY_S``
seconds."""
_IDLE_S: Final = 2.0
"""The task that ticks the clock exits if no timeout is pending, and nobody has read the clock for
this many seconds. The next reading starts it again."""


class _Clock:
    def __init__(self) -> None:
        self.deadlines: dict[trio.CancelScope, float] = {}
        self._uncounted_s = 0.0
        self._next_tick = math.inf
        """When the next tick is due on trio's clock, or infinity while there are no ticks."""
        self._last_reading = 0.0
        self.lag = 0
        """How late the ticks are, in microseconds."""

    @property
    def stretch(self) -> int:
        return congestion.stretch(self.lag, step=_LAG_STEP)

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
            late_s = woken_at - self._next_tick
            delay = round(late_s * SECOND)
            self.lag = congestion.average(self.lag, delay, samples=_SAMPLES, most=_MOST_LAG)
            self._uncounted_s += TICK_S + late_s - TICK_S / self.stretch
            time = woken_at - self._uncounted_s
            for scope, deadline in self.deadlines.items():
                if deadline <= time:
                    scope.cancel()
            is_needed = self.deadlines or time < self._last_reading + _IDLE_S
            self._next_tick = woken_at + TICK_S if is_needed else math.inf
        self.lag = 0


_CLOCK: Final = trio.lowlevel.RunVar[_Clock]("timeouts")


def _clock() -> _Clock:
    try:
        return _CLOCK.get()
    except LookupError:
        _CLOCK.set(_Clock())
        return _CLOCK.get()


def now() -> float:
    """Return the current time in seconds on this module's clock, which omits the node's own delays.
    It is exact only to :data:`TICK_S`, and may go back by less than that. In a node, the
    supervision of the gateway workers keeps the clock ticking."""
    return _clock().read()


def stretched(seconds: float) -> float:
    """Return ``seconds`` multiplied by a factor from 1 to :data:`MOST_STRETCH`, which grows with
    the node's lag. Use it for the wait before a check that is not urgent, since such checks would
    add to the lag."""
    return seconds * _clock().stretch


def next_poll(interval_s: float) -> float:
    """Return the time on trio's clock at which a periodic check with this interval should run next,
    which is 0.5 to 1.5 intervals from now.

    The time is a multiple of the interval, so that the node's periodic checks run at the same
    moments: waking the event loop costs more than most checks do. Use multiples of 0.25 s for the
    interval."""
    return (round(trio.current_time() / interval_s) + 1) * interval_s


async def sleep_until_poll(interval_s: float) -> None:
    """Sleep until :func:`next_poll`."""
    await trio.sleep_until(next_poll(interval_s))


async def give_way() -> None:
    """Sleep briefly if the node lags, so that background work leaves CPU time for clients'
    requests.

    Call this before each step of a loop over all databases, which could otherwise take half of the
    node's time for minutes. The sleep is bounded, so the loop advances even on a node that always
    lags."""
    lag = _clock().lag
    if lag < _BUSY_LAG:
        await trio.lowlevel.checkpoint()
    else:
        await trio.sleep(min(_GIVE_WAY_LAGS * lag / SECOND, _GIVE_WAY_S))


@contextmanager
def move_on_after(seconds: float, *, shield: bool = False) -> Generator[trio.CancelScope]:
    """Cancel the ``with`` block after ``seconds``, as :func:`trio.move_on_after` does, but do not
    count the node's own delays (see :func:`now`)."""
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
