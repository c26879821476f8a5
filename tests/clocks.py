"""Gives a test's nodes wrong wall clocks, without touching the machine's clock.

    with wall_clocks() as clocks:
        clocks.set(node, 30 * DAY)

Go ignores ``LD_PRELOAD``, and time namespaces do not cover the wall clock. So this module changes
each process's private copy of the vDSO: its functions make the system call, and add an offset. That
needs Linux on x86-64, and no root. The times that the kernel gives to files are not shifted.
"""

from __future__ import annotations

import ctypes
import os
import platform
import struct
import threading
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, Final

from runtime.cli.spawned.node import command
from tests.fork_server import fork
from tests.launcher import Node

DAY: Final = 86400

_POLL_INTERVAL: Final = 0.02
_PROGRAMS: Final = ("-raft-addr", "runtime.gateway.worker")
"""Words in the command lines of the children that are shifted with their node."""
_SLOT: Final = 32
"""Bytes for each replacement, in the padding at the end of the vDSO."""
_REPLACEMENTS: Final = {
    # The machine code before and after the 8 bytes of `mov rcx, offset`.
    # syscall 228; if the clock is CLOCK_REALTIME: add [rsi], rcx
    "__vdso_clock_gettime": ("b8e4000000 0f05 85ff 750d 48b9", "48010e c3"),
    # syscall 96; if rdi is not NULL: add [rdi], rcx
    "__vdso_gettimeofday": ("b860000000 0f05 4885ff 740d 48b9", "48010f c3"),
    # syscall 201; add rax, rcx; if rdi is not NULL: mov [rdi], rax
    "__vdso_time": ("b8c9000000 0f05 48b9", "4801c8 4885ff 7403 488907 c3"),
}


def _vdso(pid: int) -> tuple[int, int]:
    for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
        if line.endswith("[vdso]"):
            start, end = line.split()[0].split("-")
            return int(start, 16), int(end, 16)
    raise ProcessLookupError(pid)


@cache
def _entry(function: str) -> int:
    """Return the offset of a function in the vDSO, which is the same in all processes."""
    assert platform.machine() == "x86_64", "shifting a clock needs x86-64"
    address = ctypes.cast(ctypes.CDLL("linux-vdso.so.1")[function], ctypes.c_void_p).value
    return address - _vdso(os.getpid())[0]


def shift(pid: int, seconds: int) -> None:
    """Let the wall clock of one process be ``seconds`` ahead of the machine's, until its next exec.
    Raises ``OSError`` if the process has ended."""
    with Path(f"/proc/{pid}/mem").open("r+b", buffering=0) as memory:
        start, end = _vdso(pid)
        for number, (function, (before, after)) in enumerate(_REPLACEMENTS.items(), 1):
            slot = end - number * _SLOT
            entry = start + _entry(function)
            code = bytes.fromhex(before) + struct.pack("<q", seconds) + bytes.fromhex(after)
            jump = b"\xe9" + struct.pack("<i", slot - (entry + 5))
            os.pwrite(memory.fileno(), code, slot)
            os.pwrite(memory.fileno(), jump, entry)


class WallClocks:
    """The wall clocks of nodes, with those of their gateway workers and rqlited processes. A process
    that starts later is shifted within about 20 ms."""

    def __init__(self) -> None:
        self._offsets: dict[Node, int] = {}
        self._starting: dict[Node, int] = {}
        """The pid of each node in :meth:`start`, which the node itself has only once it serves."""
        self._shifted: dict[tuple[int, str], int] = {}
        """The offset of each process, by its pid and command line."""
        self._lock = threading.Lock()

    def set(self, node: Node, seconds: int) -> None:
        """From now on the node is ``seconds`` ahead, or behind if that is negative. 0 corrects it."""
        self._offsets[node] = seconds
        self.apply()

    async def start(self, node: Node, *arguments: str) -> None:
        """Start a node whose clock is wrong from the beginning. After a plain ``node.start()``, it
        is shifted only once it serves."""

        async def shifted(
            arguments: Sequence[str], environment: Mapping[str, str], stderr: int | None
        ) -> Any:
            if node.inside:
                process = await command(arguments, environment, stderr, inside=node.inside)
            else:
                process = await fork(arguments, environment, stderr)
            self._starting[node] = process.pid
            self.apply()
            return process

        try:
            await node.start(*arguments, start=shifted)
        finally:
            self._starting.pop(node, None)

    def correct(self) -> None:
        """Give all nodes the machine's time again."""
        self._offsets = dict.fromkeys(self._offsets, 0)
        self.apply()

    def apply(self) -> None:
        """Shift the processes that do not have their node's offset yet."""
        with self._lock:
            for node, seconds in [*self._offsets.items()]:
                pid = self._starting.get(node) or (node.pid if node.gateway else None)
                for process in _processes(pid) if pid else ():
                    if self._shifted.get(process, 0) != seconds:
                        with suppress(OSError):  # The process has just ended.
                            shift(process[0], seconds)
                            self._shifted[process] = seconds


def _processes(node: int) -> list[tuple[int, str]]:
    """Return the pid and the command line of a node, its workers and its rqlited processes."""
    pids = [node]
    with suppress(OSError):
        for children in Path(f"/proc/{node}/task").glob("*/children"):
            with suppress(OSError):
                pids += map(int, children.read_text().split())
    processes: list[tuple[int, str]] = []
    for pid in pids:
        with suppress(OSError):
            line = Path(f"/proc/{pid}/cmdline").read_text()
            if pid == node or any(program in line for program in _PROGRAMS):
                processes.append((pid, line))
    return processes


@contextmanager
def wall_clocks() -> Generator[WallClocks]:
    """Yield the clocks of the test's nodes, and correct them afterwards."""
    clocks = WallClocks()
    ended = threading.Event()

    def shift_new_processes() -> None:
        while not ended.wait(_POLL_INTERVAL):
            clocks.apply()

    thread = threading.Thread(target=shift_new_processes)
    thread.start()
    try:
        yield clocks
    finally:
        ended.set()
        thread.join()
        clocks.correct()
