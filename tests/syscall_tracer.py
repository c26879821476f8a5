"""The program behind :mod:`tests.syscalls`. It fails one system call of other processes, or freezes
them until SIGTERM.

    python syscall_tracer.py fail PROGRAM PATTERN NTH ERRNO UNIT PID...
    python syscall_tracer.py freeze PID...

It traces the processes, and those that they start. It counts the writes, syncs and renames of
processes whose executable's name begins with PROGRAM; :func:`tests.syscalls.failing` explains the
other arguments. It prints a line once it is attached, and one for each counted call. It exits after
the NTH has failed, or at SIGTERM.

strace cannot do this, because it counts for each thread and each system call, and matches only
whole paths. See ptrace(2). The numbers are those of x86-64."""

from __future__ import annotations

import ctypes
import os
import re
import signal
import struct
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

POKEUSER, CONT, SYSCALL = 6, 7, 24
SEIZE, INTERRUPT, LISTEN, GET_SYSCALL_INFO = 0x4206, 0x4207, 0x4208, 0x420E
OPTIONS = 0x1F
"""TRACESYSGOOD, and the events of fork, vfork, clone and exec."""
EVENT_STOP = 128
SYSCALL_STOP = signal.SIGTRAP | 0x80
ENTRY = 1
ALL_THREADS = 0x40000000
RAX, ORIG_RAX = 80, 120
GETPID = 39
INFO = struct.Struct("B23xQQQ")
"""From ptrace_syscall_info: the kind of stop, the call's number, and two arguments."""

BY_DESCRIPTOR = {
    1: ("write", 0),
    18: ("pwrite64", 0),
    20: ("writev", 0),
    74: ("fsync", 0),
    75: ("fdatasync", 0),
    77: ("ftruncate", 0),
}
BY_PATH = {82: ("rename", 0), 264: ("renameat", 1), 316: ("renameat2", 1)}
"""Both tables give a call's name, and the place of the argument that names its file."""

ptrace = ctypes.CDLL(None, use_errno=True).ptrace
ptrace.argtypes = [ctypes.c_long] * 4
info = ctypes.create_string_buffer(INFO.size)


def attach(pid: int) -> bool:
    """Attach to all threads of a process. Returns False if it has ended, or has a tracer."""
    tried, attached = set[int](), False
    with suppress(FileNotFoundError):
        while threads := {int(task.name) for task in Path(f"/proc/{pid}/task").iterdir()} - tried:
            for thread in threads:
                attached |= ptrace(SEIZE, thread, 0, OPTIONS) == 0
                ptrace(INTERRUPT, thread, 0, 0)
            tried |= threads
    return attached


def runs(thread: int, program: str) -> bool:
    with suppress(OSError):
        return Path(f"/proc/{thread}/exe").readlink().name.startswith(program)
    return False


def entered_call(thread: int) -> tuple[str, str] | None:
    """Return the name and the file of the write, sync or rename that a thread is about to make."""
    if ptrace(GET_SYSCALL_INFO, thread, INFO.size, ctypes.addressof(info)) < 0:
        return None
    kind, number, *arguments = INFO.unpack(info)
    with suppress(OSError):
        if kind == ENTRY and number in BY_DESCRIPTOR:
            name, place = BY_DESCRIPTOR[number]
            return name, str(Path(f"/proc/{thread}/fd/{arguments[place]}").readlink())
        if kind == ENTRY and number in BY_PATH:
            name, place = BY_PATH[number]
            with Path(f"/proc/{thread}/mem").open("rb", 0) as memory:
                path = os.pread(memory.fileno(), 4096, arguments[place])
            return name, os.fsdecode(path.partition(b"\0")[0])
    return None


def fail(thread: int, errno: int) -> None:
    """Run a harmless call in place of the one that a thread has entered, and change its result."""
    ptrace(POKEUSER, thread, ORIG_RAX, GETPID)
    ptrace(SYSCALL, thread, 0, 0)
    # The other threads stay stopped. The kernel lets all go on when this process exits.
    while os.waitid(os.P_PID, thread, os.WSTOPPED | os.WNOHANG | ALL_THREADS) is None:
        signal.sigtimedwait({signal.SIGCHLD}, 0.01)
    ptrace(POKEUSER, thread, RAX, -errno)


def trace(program: str, pattern: str, nth: int, errno: int, unit: str) -> None:
    count = 0
    previous = None
    while True:
        thread, status = os.waitpid(-1, os.WNOHANG | ALL_THREADS)
        if not thread and signal.sigwait({signal.SIGCHLD, signal.SIGTERM}) == signal.SIGTERM:
            return
        if not os.WIFSTOPPED(status):
            continue
        number, event = os.WSTOPSIG(status), status >> 16
        if number == SYSCALL_STOP:
            call = entered_call(thread)
            if call and call != previous and re.search(pattern, " ".join(call)):
                previous = call if unit == "series" else None
                print(*call, flush=True)
                count += 1
                if count == nth:
                    fail(thread, errno)
                    return
            ptrace(SYSCALL, thread, 0, 0)
        elif event == EVENT_STOP and number != signal.SIGTRAP:
            ptrace(LISTEN, thread, 0, 0)  # The process has got SIGSTOP, and has to stay stopped.
        else:
            ptrace(SYSCALL if runs(thread, program) else CONT, thread, 0, 0 if event else number)


def hold() -> None:
    """Leave all threads stopped. Those that are killed are reaped, or their process's parent would
    not learn of its end."""
    while True:
        thread, _ = os.waitpid(-1, os.WNOHANG | ALL_THREADS)
        if not thread and signal.sigwait({signal.SIGCHLD, signal.SIGTERM}) == signal.SIGTERM:
            return


def attach_all(pids: Iterable[str]) -> None:
    attached = [pid for pid in pids if attach(int(pid))]
    print("attached" if attached else os.strerror(ctypes.get_errno()), flush=True)


def main(command: str, *arguments: str) -> None:
    assert os.uname().machine == "x86_64" or command == "freeze"
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD, signal.SIGTERM})
    with suppress(ChildProcessError):  # All traced processes have ended.
        if command == "freeze":
            attach_all(arguments)
            hold()
        else:
            program, pattern, nth, errno, unit, *pids = arguments
            attach_all(pids)
            trace(program, pattern, int(nth), int(errno), unit)


if __name__ == "__main__":
    main(*sys.argv[1:])
