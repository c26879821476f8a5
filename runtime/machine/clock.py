"""The clock that measures the age of a sealed replica.

It keeps running while the machine is suspended, is the same in all processes, and cannot be set, so
a stale replica never appears fresh."""

from __future__ import annotations

import time
from typing import Final

_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""The clock that includes the time of a suspend. A system without it (macOS) uses its monotonic
clock, which is the nearest equivalent."""


def microseconds() -> int:
    """Time since this machine was started, including the time in which it was suspended."""
    return time.clock_gettime_ns(_CLOCK) // 1_000


def suspended() -> int:
    """For how many µs the machine was suspended. The engine's clock does not count this time."""
    return microseconds() - time.monotonic_ns() // 1_000


def wall_ns() -> int:
    """Return this machine's wall clock, in Unix nanoseconds. It may be wrong."""
    return time.time_ns()


def wall() -> float:
    """Return :func:`wall_ns` in seconds."""
    return wall_ns() / 1e9


def now_ns() -> int:
    """Return the time that a node and its workers record and compare, in Unix nanoseconds."""
    return wall_ns()


def now() -> float:
    """Return :func:`now_ns` in seconds."""
    return now_ns() / 1e9
