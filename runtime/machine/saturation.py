"""Whether the machine has any processor to spare."""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from attrs import define

MIN_IDLE_CORES: Final = 0.1
"""A machine is short if less than this part of one core was idle."""
SAMPLE_INTERVAL_S: Final = 0.5
HOLD_S: Final = 2.0
"""It counts as short for so long afterwards, since those who held back may be why it is not."""


def idle_seconds() -> float:
    """For how long all cores together have had nothing to do, or waited for a disk."""
    with Path("/proc/stat").open("rb") as stat:
        return sum(map(int, stat.readline().split()[4:6])) / os.sysconf("SC_CLK_TCK")


@define
class CpuSaturation:
    """It looks only when it is asked."""

    clock: Callable[[], float]
    idle: Callable[[], float] = idle_seconds
    _last: tuple[float, float] | None = None
    """When it has looked, and what it has seen."""
    _until: float = -math.inf

    def saturated(self) -> bool:
        now = self.clock()
        if self._last is None or now - self._last[0] >= SAMPLE_INTERVAL_S:
            try:
                idle = self.idle()
            except OSError:
                return False
            if self._last is not None and idle - self._last[1] < MIN_IDLE_CORES * (
                now - self._last[0]
            ):
                self._until = now + HOLD_S
            self._last = now, idle
        return now < self._until
