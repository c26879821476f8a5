"""Who gets the processor first where there is too little of it.

Nodes agree on everything through their own process, and all clients pass through the workers of the
gateway. Both need little time, but need it at once. If they waited their turn behind each of a
hundred rqlited, every message would be seconds late. Then no vote would come in time, nothing could
fall asleep, and the overload would last (F175). So the databases step back behind them."""

from __future__ import annotations

import ctypes
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

RQLITED: Final = 5
"""Steps on the system's scale of nice values. A process that is five steps behind another one gets
a third of its time where both want it all."""
OVERLOADED: Final = 13
"""For all databases of a node that is choked."""
HEAVY: Final = 15
"""For the databases of an application that computes all the time."""
PAUSE_S: Final = 0.11
"""Linux lets ordinary users change the value of a session only ten times a second."""
_MAX_NICE: Final = 19
_SET_TIMER_SLACK: Final = 29  # prctl


def set_timer_slack(seconds: float) -> None:
    """Let the kernel end sleeps and timeouts of this thread, and of processes that it starts, so
    much later. Wake-ups by I/O or by another thread are not delayed. Does nothing outside Linux."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_SET_TIMER_SLACK, ctypes.c_ulong(round(seconds * 1e9)))


def lower(pid: int, steps: int) -> None:
    """Put a process, which leads a session of its own, so many steps behind this one. Does nothing
    if it has ended already."""
    _set_threads(pid, _nice(steps))
    _set_session(pid, _nice(steps))


def adjust(pid: int, steps: int) -> bool:
    """The same, but only as far as the system allows the way back to :data:`RQLITED`. False: it has
    to be tried again."""
    if _can_raise_priority():
        _set_threads(pid, _nice(steps))
    return _set_session(pid, _nice(steps))


@cache
def _can_raise_priority() -> bool:
    """Whether a thread may come forward again. This depends on limits and capabilities, so a thread
    that is not needed for anything else tries it. Only Linux has a value for each thread."""

    def there_and_back() -> None:
        for nice in (_MAX_NICE, _nice(RQLITED)):
            os.setpriority(os.PRIO_PROCESS, 0, nice)

    with ThreadPoolExecutor(1) as thread:
        return sys.platform == "linux" and thread.submit(there_and_back).exception() is None


def _nice(steps: int) -> int:
    return min(_MAX_NICE, os.getpriority(os.PRIO_PROCESS, 0) + steps)


def _set_threads(pid: int, nice: int) -> None:
    with suppress(OSError):
        os.setpriority(os.PRIO_PGRP, pid, nice)  # of a process alone, it would be its first thread


def _set_session(pid: int, nice: int) -> bool:
    """Where Linux shares the processor between sessions first, only their own value counts."""
    try:
        Path(f"/proc/{pid}/autogroup").write_text(str(nice))
    except OSError as error:
        return not isinstance(error, BlockingIOError)
    return True
