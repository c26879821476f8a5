"""Measures the lag of a gateway worker and its node, as the time of a round trip on their channel.

Both event loops take part in that round trip, and neither a disk nor another machine does. So the
lag grows only when one of the two is short of CPU time. It is measured only while a request waits,
so a worker that keeps up sends nothing. :mod:`protocol.congestion` has the arithmetic.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from protocol import congestion
from protocol.limits import MILLISECOND, SECOND
from runtime.common.channel.frames import Echo

ROUND_TRIPS: Final = 50
"""A request that is delayed only by a shortage of CPU time is assumed to take at most this many
times the lag."""
_MOST: Final = 300 * MILLISECOND
"""The lag is capped at this many microseconds, so that every timeout that grows with the lag still
expires eventually."""
_INTERVAL: Final = 20 * MILLISECOND
"""The least time from the end of one round trip to the beginning of the next."""
_SAMPLES: Final = 4
"""The lag is the average of about this many round trips."""


class Lag:
    """Measures the lag of one gateway worker, which is the average time in which its node returns
    an ``Echo`` frame. ``send`` queues a frame for the node, and ``clock`` returns monotonic
    seconds."""

    def __init__(self, send: Callable[[Echo], None], clock: Callable[[], float]) -> None:
        self._send = send
        self.clock = clock
        self._average = 0
        self._returned_at = -_INTERVAL
        self._sent_at: int | None = None
        """When the outstanding ``Echo`` was sent, or None if there is none. Like ``_average`` and
        ``_returned_at``, it is in microseconds."""

    def _now(self) -> int:
        return round(self.clock() * SECOND)

    @property
    def microseconds(self) -> int:
        """The current lag in microseconds. It decays towards 0 while no round trip is being
        measured."""
        if self._sent_at is None:
            return congestion.faded(self._average, self._now() - self._returned_at)
        # If the outstanding round trip has already taken longer than the average, count it now.
        # Waiting for its end would slow down a burst of requests too late.
        return max(self._average, self._with_sample(self._now() - self._sent_at))

    @property
    def seconds(self) -> float:
        return self.microseconds / SECOND

    def _with_sample(self, round_trip: int) -> int:
        return congestion.average(self._average, round_trip, samples=_SAMPLES, most=_MOST)

    def measure(self) -> None:
        """Send an ``Echo`` to the node to measure a round trip, unless one is outstanding or has
        just returned."""
        now = self._now()
        if self._sent_at is None and now >= self._returned_at + _INTERVAL:
            self._average = self.microseconds
            self._sent_at = now
            self._send(Echo())

    def on_echo(self) -> None:
        """Handle the ``Echo`` that the node has returned, and add the time of its round trip to the
        average."""
        assert self._sent_at is not None
        self._returned_at = self._now()
        self._average = self._with_sample(self._returned_at - self._sent_at)
        self._sent_at = None

    def stretched(self, timeout: float) -> float:
        """Return ``timeout`` (in seconds), or ``ROUND_TRIPS`` times the current lag if that is
        longer. Call this repeatedly during a wait, because each call also renews the
        measurement."""
        self.measure()
        return max(timeout, ROUND_TRIPS * self.seconds)
