"""CPU priorities: databases run at a lower priority than the node and its gateway workers.

Those two need little CPU time, but need it promptly. Behind a hundred rqlited processes every
message would be seconds late, no hibernation vote would finish, and overload would persist."""

from __future__ import annotations

import ctypes
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

RQLITED: Final = 5
"""The number of nice levels by which an rqlited normally runs below its node. Under contention,
five levels give a third of the CPU time."""
_MAX_NICE: Final = 19
_SET_TIMER_SLACK: Final = 29  # This is an option of prctl().


def set_timer_slack(seconds: float) -> None:
    """Allow the kernel to end the sleeps and timeouts of this thread, and of processes that it
    starts, up to ``seconds`` late. Wake-ups by I/O or by another thread are not delayed."""
    ctypes.CDLL(None).prctl(_SET_TIMER_SLACK, ctypes.c_ulong(round(seconds * 1e9)))


def lower(pid: int, steps: int) -> None:
    """Lower the CPU priority of the process ``pid``, which must lead its own session, to ``steps``
    nice levels below this process. Does nothing if it has exited."""
    _set_threads(pid, _nice(steps))
    _set_session(pid, _nice(steps))


def lower_each(pid: int, steps: int) -> None:
    """Like :func:`lower`, but do not lower the priority of the Linux session as a whole (its
    autogroup). Use this if the session's processes work for many databases, which would otherwise
    together get only the CPU share of a single rqlited."""
    _set_threads(pid, _nice(steps))


def _nice(steps: int) -> int:
    return min(_MAX_NICE, os.getpriority(os.PRIO_PROCESS, 0) + steps)


def _set_threads(pid: int, nice: int) -> None:
    with suppress(OSError):
        # Address the process group, because PRIO_PROCESS would change only the first thread.
        os.setpriority(os.PRIO_PGRP, pid, nice)


def _set_session(pid: int, nice: int) -> None:
    """Set the nice value of a process's session. With autogroups, Linux divides CPU time by
    session, so only this value counts. Linux lets ordinary users do this only ten times a
    second."""
    with suppress(OSError):
        Path(f"/proc/{pid}/autogroup").write_text(str(nice))
