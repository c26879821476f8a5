"""Counts the cores that this process may use. In a container they are fewer than the machine's."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

QUOTA: Final = Path("/sys/fs/cgroup/cpu.max")
"""The CPU limit of a container: microseconds and their period, or ``max`` for no limit."""


def usable(quota: Path = QUOTA) -> int:
    """Return the number of cores by the process's affinity and its container's quota."""
    cores = len(os.sched_getaffinity(0))
    with suppress(OSError, ValueError):
        allowed, period = map(int, quota.read_text().split())
        return min(cores, math.ceil(allowed / period))
    return cores
