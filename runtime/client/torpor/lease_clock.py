"""The clock by which the leases of the page cache end."""

from __future__ import annotations

import functools
import sys
import time
from collections.abc import Callable


def _steady_clock() -> Callable[[], float]:
    """Return the system's clock that nobody sets, and that goes on while the machine sleeps."""
    if sys.platform == "linux":
        return functools.partial(time.clock_gettime, time.CLOCK_BOOTTIME)
    if sys.platform == "darwin":
        return functools.partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    return time.perf_counter


class LeaseClock:
    """Advances as fast as the steady clock or the wall clock, whichever is faster.

    A serverless platform may freeze a process together with its steady clock, and afterwards
    correct only the wall clock. A lease has to end then, but must not grow if the wall clock is set
    back."""

    def __init__(self) -> None:
        self._steady = _steady_clock()
        self._last = (time.time() - self._steady(), 0.0)  # noqa: TID251 (only its steps count)
        """The wall clock's last lead over the steady one, and the sum of that lead's increases.
        They are one value, so that threads need no lock."""

    def now(self) -> float:
        """Return seconds since an arbitrary time."""
        last_lead, missed = self._last
        steady = self._steady()
        lead = time.time() - steady  # noqa: TID251
        if lead > last_lead:
            missed += lead - last_lead
        self._last = (lead, missed)
        return steady + missed
