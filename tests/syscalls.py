"""Makes one real system call of a running process fail, or freezes a process. This needs x86-64, and
the permission to trace the process."""

from __future__ import annotations

import ctypes
import errno
import os
import re
import subprocess
import sys
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from pathlib import Path
from typing import Final, Literal

import psutil
from attrs import Factory, define

from tests import syscall_tracer

Program = Literal["rqlited", "python"]

WAL: Final = r"^pwrite64 .*/db\.sqlite-wal$"
"""The calls with which rqlited applies an entry of its log."""


def below(directory: Path) -> str:
    """Return the pattern of all calls on files in a directory. It leaves out that rqlited syncs its
    database whenever its status is read, because those calls come at any time and serve nothing.
    So do those of the node's disk probe, whose file has no name."""
    probe = rf"\w+ {re.escape(str(directory))}/#"
    return rf"^(?!{probe}|fsync .*/rqlite/db\.sqlite(-wal)?$)\w+ {re.escape(str(directory))}/"


_PIDFD_OPEN: Final = 434
_PIDFD_GETFD: Final = 438


@contextmanager
def descriptor_of(pid: int, path: Path) -> Generator[int]:
    """Duplicate the descriptor with which a process can write this file. The two share their
    locks."""
    files = psutil.Process(pid).open_files()
    (number,) = (file.fd for file in files if file.path == str(path) and file.mode != "r")
    syscall = ctypes.CDLL(None).syscall
    process = syscall(_PIDFD_OPEN, pid, 0)
    descriptor = syscall(_PIDFD_GETFD, process, number, 0)
    os.close(process)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


class NotAttached(Exception):
    """The processes have ended, are traced already, or may not be traced."""


@define
class Trace:
    """``calls`` has the name and the file of each counted call, once the block has ended."""

    nth: int
    _tracer: subprocess.Popen[str]
    calls: list[str] = Factory(list[str])

    @property
    def ended(self) -> bool:
        """Whether the call has failed by now, or all processes have exited."""
        return self._tracer.poll() is not None

    @property
    def failed(self) -> str:
        """The call that has failed, or an empty string if there were too few calls."""
        return self.calls[-1] if len(self.calls) == self.nth else ""


@contextmanager
def failing(
    pids: Iterable[int],
    calls: str = WAL,
    *,
    nth: int = 1,
    error: int = errno.EIO,
    program: Program = "rqlited",
    unit: Literal["call", "series"] = "call",
) -> Generator[Trace]:
    """Fail the ``nth`` write, sync or rename during the block, counted over all threads.

    Args:
        pids: The processes to trace. Those that they start meanwhile are traced too.
        calls: A regular expression for the calls that count, which look like ``fsync /a/file``.
        error: The ``errno`` that the call returns.
        program: Only the calls of this program count.
        unit: With ``series``, only the first of consecutive equal calls on one file counts.

    Raises:
        NotAttached: None of the processes can be traced.
    """
    with _tracer("fail", program, calls, nth, error, unit, *pids) as tracer:
        assert tracer.stdout is not None
        trace = Trace(nth, tracer)
        try:
            yield trace
        finally:
            tracer.terminate()
            trace.calls = tracer.stdout.read().splitlines()


@contextmanager
def frozen(pids: Iterable[int]) -> Generator[None]:
    """Stop all threads of these processes during the block. Only SIGKILL has an effect meanwhile.

    SIGSTOP cannot freeze a leader's rqlited, because its node pauses it with the same signal, and
    sends SIGCONT at the next use. Raises :class:`NotAttached`."""
    with _tracer("freeze", *pids):
        yield


@contextmanager
def _tracer(*arguments: object) -> Generator[subprocess.Popen[str]]:
    command = [sys.executable, "-IS", syscall_tracer.__file__, *map(str, arguments)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as tracer:
        assert tracer.stdout is not None
        try:
            if (line := tracer.stdout.readline().strip()) != "attached":
                raise NotAttached(line)
            yield tracer
        finally:
            tracer.terminate()
