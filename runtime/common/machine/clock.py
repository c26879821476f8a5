"""The clocks of a process. No other module of the runtime reads the wall clock.

=====================  ===========================================================================
:func:`now`            The cluster's time, for whatever is recorded or shown.
:func:`earliest`       The time with which to decide that something has expired, and is deleted.
:func:`latest`         The time from which to count how long something is kept.
:func:`wall`           This machine's own clock, for programs that are no part of a node.
:func:`microseconds`   The time since the machine was started, which nobody can set.
:func:`monotonic`      The time for deadlines, which stands still while the machine is suspended.
=====================  ===========================================================================

The first three are equal once the node has agreed on the time with the others
(:mod:`runtime.node.services.cluster_time`). They then advance with :func:`microseconds`, so they
ignore a jump of the wall clock. In a process that belongs to no node, they are the wall clock.

See ``specs/design/cluster.md#time``.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final, NamedTuple


class Estimate(NamedTuple):
    """A node's estimate of the cluster's time. It is expressed as the time at which the machine
    booted, so it is valid in all processes of the machine, however late they receive it."""

    agreed: bool = True
    """Whether a majority of the nodes' clocks has confirmed the time."""
    boot: int = 0
    """When this machine booted, in Unix nanoseconds. If the time is ``agreed``, this is by the
    cluster's time, and otherwise by the node clock that is furthest ahead. 0 means that the
    machine's wall clock is used instead."""
    awaited: bool = False
    """Whether writes should wait until the cluster's time is agreed. That is so only just after the
    node has started."""


def _uptime_ns() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)


class Clock:
    """The clocks of one machine. ``wall_ns`` and ``uptime_ns`` return nanoseconds."""

    def __init__(
        self,
        wall_ns: Callable[[], int] = time.time_ns,
        uptime_ns: Callable[[], int] = _uptime_ns,
    ) -> None:
        self.wall_ns: Final = wall_ns
        self.uptime_ns: Final = uptime_ns
        self.estimate = Estimate()

    def now_ns(self) -> int:
        agreed, boot, _ = self.estimate
        return boot + self.uptime_ns() if agreed and boot else self.wall_ns()

    def earliest_ns(self) -> int:
        return self.now_ns() if self.estimate.agreed else 0

    def latest_ns(self) -> int:
        return max(self.now_ns(), self.estimate.boot + self.uptime_ns())


_OF_THE_PROCESS: Final = Clock()
CURRENT: Final = ContextVar("clock", default=_OF_THE_PROCESS)
"""The :class:`Clock` that the functions of this module read. To run several nodes in one process,
set this variable in the first task of each node."""


def microseconds() -> int:
    """Return the microseconds since this machine booted, including the time in which it was
    suspended. The value is the same in all processes."""
    return CURRENT.get().uptime_ns() // 1_000


monotonic: Callable[[], float] = time.monotonic
"""Returns the seconds in which timeouts and deadlines are measured. A worker's event loop has the
same clock. A request reads it many times, so it does not go through :data:`CURRENT`. It is the same
for all nodes of a process, and a simulation replaces it for all of them."""


def suspended() -> float:
    """Return for how many seconds this machine has been suspended since it booted. The result may
    be slightly too low."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic()


def wall_ns() -> int:
    """Return this machine's wall clock, in Unix nanoseconds. It may be wrong."""
    return CURRENT.get().wall_ns()


def wall() -> float:
    """Return :func:`wall_ns` in seconds."""
    return wall_ns() / 1e9


def estimate() -> Estimate:
    """Return what this process knows of the cluster's time."""
    return CURRENT.get().estimate


def now_ns() -> int:
    """Return the cluster's time in Unix nanoseconds, or the wall clock until one is agreed."""
    return CURRENT.get().now_ns()


def now() -> float:
    """Return :func:`now_ns` in seconds."""
    return now_ns() / 1e9


def earliest_ns() -> int:
    """Return a lower bound on the present time, in Unix nanoseconds, for deciding what has expired.
    It is the cluster's time once that is agreed, and 0 before, so that one machine's wrong clock
    makes nothing expire."""
    return CURRENT.get().earliest_ns()


def earliest() -> float:
    """Return :func:`earliest_ns` in seconds."""
    return earliest_ns() / 1e9


def latest() -> float:
    """Return the cluster's time in Unix seconds. Until that is agreed, return the time of the node
    clock that is furthest ahead, because data with too early a timestamp would expire as soon as
    the true time is known."""
    return CURRENT.get().latest_ns() / 1e9


def file_age(changed: float) -> float:
    """Return a lower bound on the age, in seconds, of a file whose ``st_mtime`` or ``st_ctime`` is
    ``changed``. The kernel dates files by the wall clock, so the cluster's time alone would make a
    new file look old if that clock is behind."""
    return min(earliest(), wall()) - changed
