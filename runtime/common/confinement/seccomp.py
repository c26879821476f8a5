"""Limits which system calls a process may make, with a seccomp allow-list.

Landlock says which files a process may open, but has no say in sockets, signals, forks, or the
modes of files. An allow-list denies those, and whatever a later kernel adds. See ``man 2 seccomp``.

A denied call fails with EPERM. It does not end the process, because the C library and Python try
calls that they can do without, and which ones depends on their versions.
"""

from __future__ import annotations

import errno
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from typing import Final, NamedTuple

import seccompy

from runtime.common.confinement import unconfined


class Only(NamedTuple):
    """A system call that is allowed only if its argument at the index ``argument`` equals
    ``value``."""

    name: str
    argument: int
    """The position of the argument, from 0."""
    value: int


Call = str | Only
"""A system call, by its name in ``man 2 syscalls``."""

COMPUTE: Final[frozenset[Call]] = frozenset(
    {
        # Memory.
        *("brk", "madvise", "mmap", "mprotect", "mremap", "munmap"),
        # Descriptors that the process already has.
        *("close", "fstat", "lseek", "read", "recvfrom", "recvmsg", "sendto", "write"),
        # From version 2.33 to 2.38, the C library's fstat() makes this call. It also accepts a
        # path, so the process can learn the size and the times of a file whose name it knows.
        "newfstatat",
        # Clocks, locks and randomness.
        *("clock_gettime", "clock_nanosleep", "futex", "getrandom", "gettimeofday"),
        # The process itself.
        *("exit", "exit_group", "getpid", "gettid", "restart_syscall"),
        *("rt_sigaction", "rt_sigprocmask", "rt_sigreturn"),
    }
)
"""The system calls that a Python process with one thread needs in order to compute, and to use the
descriptors that it already has. They are not enough to import a module."""

_NOT_ON_AARCH64: Final = frozenset(
    {"access", "dup2", "epoll_wait", "lstat", "open", "poll", "readlink", "stat", "unlink"}
)
"""Older system calls that x86-64 has, and aarch64 lacks. An allow-list may name them together with
their successors, and they are skipped on aarch64."""


def _probe() -> bool:
    with suppress(OSError):  # A container's own filter may deny seccomp().
        return seccompy.supported()
    return False


# The library's first call runs ldconfig, which a process under Landlock could not do any more.
_AVAILABLE: Final = not unconfined.CHOSEN and _probe()


def available() -> bool:
    """Whether the kernel has seccomp filters, the machine is x86-64 or aarch64, and the user has
    not chosen to run unconfined."""
    return _AVAILABLE


def restrict(allowed: Iterable[Call]) -> None:
    """Deny all other system calls to this process and its threads, for ever. Call it after
    :func:`runtime.common.confinement.landlock.restrict`, and only if :func:`available`.

    Raises OSError, or ValueError for a name that is no system call."""
    compiled(frozenset(allowed)).load()


@cache
def compiled(allowed: frozenset[Call]) -> seccompy.Filter:
    """Return the compiled seccomp filter that allows only these calls. The result is cached, so a
    fork server calls this in advance to save its children the work."""
    rules = seccompy.Filter(seccompy.Action.ERRNO | errno.EPERM, flags=seccompy.FilterFlag.TSYNC)
    for call in allowed:
        if isinstance(call, Only):
            rules.allow(call.name, args={call.argument: call.value})
        elif seccompy.arch() != "aarch64" or call not in _NOT_ON_AARCH64:
            rules.allow(call)
    assert rules.program  # Reading this property compiles the program.
    return rules
