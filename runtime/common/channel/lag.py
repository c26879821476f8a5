"""Measures how slow a worker and its node are, as the time of a round trip on their channel.

Both event loops take part in that round trip, and neither a disk nor another machine does. So the
*lag* grows only when one of the two is short of CPU time. It is measured only while a request
waits, so a worker that keeps up sends nothing (``specs/design/overload.md#lag``).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from protocol import limits
from runtime.common.channel.frames import Echo

MOST_S: Final = 0.3
"""A round trip counts for at most this much, so that every timeout expires in the end."""
ROUND_TRIPS: Final = 50
"""A request that only waits for CPU time takes up to this many times the lag."""
_HALF_LIFE_S: Final = limits.LAG_HALF_LIFE / limits.SECOND
_INTERVAL_S: Final = 0.02
"""The least time from the end of one round trip to the beginning of the next."""
_SAMPLES: Final = 4
"""The lag is the average of about this many round trips."""


class Lag:
    """``send`` queues a frame for the node, and ``clock`` returns monotonic seconds."""

    def __init__(self, send: Callable[[Echo], None], clock: Callable[[], float]) -> None:
        self._send = send
        self.clock = clock
        self._average = 0.0
        self._returned_at = -math.inf
        self._sent_at: float | None = None

    @property
    def seconds(self) -> float:
        """The current estimate. It fades while nothing is measured."""
        return self._estimate(self.clock())

    def _estimate(self, now: float) -> float:
        if self._sent_at is None:
            return self._average * 0.5 ** ((now - self._returned_at) / _HALF_LIFE_S)
        # A round trip that is overdue counts at once, because a burst must be slowed down early.
        return max(self._average, self._with_sample(now - self._sent_at))

    def _with_sample(self, seconds: float) -> float:
        return self._average + (min(seconds, MOST_S) - self._average) / _SAMPLES

    def measure(self) -> None:
        """Begin a round trip, unless one is under way or has just ended."""
        now = self.clock()
        if self._sent_at is None and now >= self._returned_at + _INTERVAL_S:
            self._average = self._estimate(now)
            self._sent_at = now
            self._send(Echo())

    def on_echo(self) -> None:
        """End the round trip, because the node has returned the frame."""
        assert self._sent_at is not None
        self._returned_at = self.clock()
        self._average = self._with_sample(self._returned_at - self._sent_at)
        self._sent_at = None

    def stretched(self, timeout: float) -> float:
        """Return this timeout, or the longer time that the lag can explain. Call this repeatedly
        during a wait, because each call also renews the measurement."""
        self.measure()
        return max(timeout, ROUND_TRIPS * self.seconds)
