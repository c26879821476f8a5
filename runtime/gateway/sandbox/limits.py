"""The limits of a sandbox process, enforced by the kernel.

Its CPU time and memory are bounded. It cannot open an existing file or start a program, and it
writes only to temporary files without a name.
"""

from __future__ import annotations

import ctypes
import math
import os
import resource
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from runtime.gateway.sql.messages import Limits
from runtime.machine import landlock
from runtime.machine.landlock import Confinement

_FILES: Final = 3
_TEMPORARY_FILES: Final = 16
_DEATH_SIGNAL: Final = 1  # prctl


def confine(limits: Limits, given: int) -> None:
    """Confine a process that runs SQL, for ever. Call it when everything is imported. Only the
    three standard files stay open. ``given``: how many files another process may give it at one
    time."""
    scratch = ((Path(limits.scratch), landlock.UNNAMED),) if limits.scratch else ()
    confine_to(scratch, limits.memory_bytes)
    if limits.scratch_bytes or not scratch:
        _limit(resource.RLIMIT_FSIZE, limits.scratch_bytes if scratch else 0)
    os.closerange(_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[0])
    _limit(resource.RLIMIT_NOFILE, _FILES + given + _TEMPORARY_FILES)


def confine_to(files: tuple[tuple[Path, int], ...], memory: int) -> None:
    """Confine a process to these paths, with their rights in Landlock. ``memory``: the bytes that
    it may take in addition to what it has."""
    with suppress(OSError):  # if the machine runs out of memory, this process goes first
        Path("/proc/self/oom_score_adj").write_text("1000")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    _limit(resource.RLIMIT_AS, _address_space() + memory)
    if landlock.abi() >= landlock.LEAST:
        landlock.restrict(Confinement(files))


def end_with(parent: int) -> None:
    """The kernel shall end this process when its parent ends, whose pid is ``parent``. The parent
    must have a single thread, since the end of the thread counts."""
    ctypes.CDLL(None).prctl(_DEATH_SIGNAL, ctypes.c_ulong(signal.SIGKILL))
    if os.getppid() != parent:  # it has ended before that call
        os._exit(1)


def allow_seconds(seconds: int) -> None:
    """Allow this much more CPU time. Beyond it the kernel ends the process (SIGXCPU)."""
    _soft, hard = resource.getrlimit(resource.RLIMIT_CPU)
    resource.setrlimit(resource.RLIMIT_CPU, (math.ceil(time.process_time()) + seconds, hard))


def _address_space() -> int:
    pages = int(Path("/proc/self/statm").read_text("ascii").split()[0])
    return pages * os.sysconf("SC_PAGE_SIZE")


def _limit(kind: int, limit: int) -> None:
    _soft, hard = resource.getrlimit(kind)
    if hard != resource.RLIM_INFINITY:
        limit = min(limit, hard)
    resource.setrlimit(kind, (limit, limit))
