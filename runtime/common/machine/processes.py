"""Identifies processes safely, signals them, and measures what they use.

A process is identified by its pid *and* its start time. A zombie does not count as alive, and a
recycled pid does not match. So a signal never reaches a process of somebody else.

The start time is the kernel's own tick count (``/proc/<pid>/stat`` field 22) together with the id
of the boot. This is an exact integer, and setting the clock does not change it, as it would a
wall-clock time."""

from __future__ import annotations

import contextlib
import fcntl
import os
import resource
import signal
import stat
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import Final

import psutil
import trio
from attrs import frozen

_KILL_S: Final = 5.0
_EXIT_POLL_S: Final = 0.005
"""The seconds between two checks of whether killed processes have exited. They are not our
children, so their exit can only be detected by polling."""


@frozen
class Identity:
    """Identifies one process, even if its pid is reused later. ``started`` consists of the id of
    the machine's boot and the process's start time."""

    pid: int
    started: str


@frozen
class Resources:
    """The memory and CPU time that a process uses."""

    rss: int
    """Resident memory in bytes."""
    cpu: float
    """The seconds of CPU time that the process has used since it started."""


@frozen
class StoppedThread:
    """A sample of a thread that a signal or a debugger has stopped. Two samples are equal only if
    the thread has not run in between."""

    thread: int
    number: int
    """The thread's count of context switches."""


def kill_at_eof(reading: int, pid: int) -> None:
    """Have the kernel send SIGKILL to ``pid`` when the last write end of a pipe is closed.
    ``reading`` is the read end, which that process must hold open. If only this process has the
    write end, the other ends with it, however that dies. ``PR_SET_PDEATHSIG`` would follow the
    thread that has spawned it, and needs code between fork and exec."""
    with contextlib.suppress(ProcessLookupError):  # The process may have ended already.
        fcntl.fcntl(reading, fcntl.F_SETOWN, pid)
    fcntl.fcntl(reading, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(reading, fcntl.F_SETFL, os.O_ASYNC)


def prefer_oom_kill(pid: int) -> None:
    """Arrange that a shortage of memory kills the process ``pid``, in preference to the node, and
    does not just fail one of its allocations. A statement that failed on only one replica would
    make the replicas diverge (P37)."""
    with contextlib.suppress(OSError):
        for limit in (resource.RLIMIT_AS, resource.RLIMIT_DATA):
            _soft, hard = resource.prlimit(pid, limit)
            resource.prlimit(pid, limit, (hard, hard))
        Path(f"/proc/{pid}/oom_score_adj").write_text("500")


@cache
def _boot() -> str:
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return f"{psutil.boot_time():.0f}"


def identity(pid: int) -> Identity | None:
    """The identity of a living process. Returns None if there is none, or only its zombie."""
    if pid <= 0:
        return None
    try:
        # The command's name stands in brackets and may itself contain brackets and blanks:
        # count from the last bracket.
        stat = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return None
    if stat[0] in (b"Z", b"X", b"x"):
        return None
    return Identity(pid, f"{_boot()}:{int(stat[19])}")


def alive(who: Identity) -> bool:
    """Return whether this process is still running. Another process with the same pid does not
    count."""
    return identity(who.pid) == who


def command(pid: int) -> tuple[str, ...]:
    """Return the command line of a process. It is empty if the process has exited, is a zombie, or
    is not visible to this user."""
    try:
        return tuple(psutil.Process(pid).cmdline())
    except psutil.Error:
        return ()


def find(argv0: str) -> tuple[tuple[Identity, tuple[str, ...]], ...]:
    """All living processes that were started as ``argv0`` and that this user can see, each with its
    argument vector."""
    matches: list[tuple[Identity, tuple[str, ...]]] = []
    for pid in psutil.pids():
        argv = command(pid)
        if argv and argv[0] == argv0 and (who := identity(pid)) is not None:
            matches.append((who, argv))
    return tuple(matches)


def send(who: Identity, number: signal.Signals) -> bool:
    """Send a signal, unless the process has exited or its pid belongs to another one by now.
    Returns whether it was sent."""
    if not alive(who):
        return False
    try:
        os.kill(who.pid, number)
    except ProcessLookupError, PermissionError:
        return False
    return True


def resources(pid: int) -> Resources | None:
    """Return the memory and CPU time that a process uses, or None if it has exited."""
    try:
        process = psutil.Process(pid)
        with process.oneshot():
            times = process.cpu_times()
            return Resources(process.memory_info().rss, times.user + times.system)
    except psutil.Error:
        return None


def stopped_threads(pid: int) -> frozenset[StoppedThread]:
    """Return the threads that are stopped by a signal or a debugger."""
    stopped: set[StoppedThread] = set()
    with contextlib.suppress(OSError):  # The process or one of its threads may have just ended.
        for thread in Path(f"/proc/{pid}/task").iterdir():
            state = thread.joinpath("stat").read_bytes().rpartition(b")")[2].split()[0]
            if state in (b"T", b"t"):
                lines = thread.joinpath("status").read_text().splitlines()
                switches = [int(line.split()[1]) for line in lines if "ctxt_switches" in line]
                stopped.add(StoppedThread(int(thread.name), sum(switches)))
    return frozenset(stopped)


async def kill_all(targets: Iterable[Identity]) -> tuple[Identity, ...]:
    """Send SIGKILL to processes that are not our children, and wait for them to exit. Return those
    that are still alive after :data:`_KILL_S` seconds, as on a hung disk. The caller must not use
    the directories of those."""
    remaining = tuple(targets)
    for who in remaining:
        send(who, signal.SIGKILL)
    deadline = trio.current_time() + _KILL_S
    remaining = tuple(who for who in remaining if alive(who))
    while remaining and trio.current_time() < deadline:
        await trio.sleep(_EXIT_POLL_S)
        remaining = tuple(who for who in remaining if alive(who))
    return remaining


def anonymous_bytes(pid: int) -> int:
    """Return the resident memory of a process without its mapped files, or 0 if it has exited."""
    try:
        _, resident, mapped, *_ = Path(f"/proc/{pid}/statm").read_bytes().split()
    except OSError, ValueError:
        return 0
    return (int(resident) - int(mapped)) * os.sysconf("SC_PAGE_SIZE")


def written_file_bytes(pid: int) -> int:
    """Return the disk space of the files that a process has open for writing, or 0 if it has
    exited."""
    total = 0
    with contextlib.suppress(OSError), os.scandir(f"/proc/{pid}/fd") as links:
        for link in links:
            with contextlib.suppress(OSError):  # The process may close the file meanwhile.
                # The permissions of the link show the mode in which the file was opened.
                if link.stat(follow_symlinks=False).st_mode & stat.S_IWUSR:
                    total += link.stat().st_blocks * 512
    return total
