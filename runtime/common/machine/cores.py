"""Counts the cores that this process may use. In a container they are fewer than the machine's."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

QUOTA: Final = Path("/sys/fs/cgroup/cpu.max")
"""The cgroup file with a container's CPU limit. It has the microseconds of CPU time that are
allowed in each period, or ``max`` for no limit, and then the length of the period."""


def usable(quota: Path = QUOTA) -> int:
    """Return how many cores this process may use: those of its CPU affinity, or fewer if its
    container has a lower CPU quota."""
    cores = len(os.sched_getaffinity(0))
    with suppress(OSError, ValueError):
        allowed, period = map(int, quota.read_text().split())
        return min(cores, math.ceil(allowed / period))
    return cores
