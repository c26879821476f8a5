"""How the blocking client waits: sleeping, locks, files and sockets.

This module is written by hand. It is the counterpart of :mod:`torpor.awaiting_io`, and the
generated modules use it wherever their sources use that one.
"""

from __future__ import annotations

import contextlib
import functools
import operator
import os
import queue
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from torpor.errors import Problem, Refused
from torpor.sockets import poll

wait_for = poll


class Permits:
    """A semaphore that survives an exception from a signal handler.

    Python runs a handler when a function begins, when a call returns, and when a loop repeats. That
    can leave the lock inside ``threading.Semaphore`` held for ever. Here a permit is taken, and is
    returned, by one call that runs no Python code.
    """

    def __init__(self, count: int) -> None:
        self._free = queue.SimpleQueue[None]()
        self.release = functools.partial(self._free.put, None)
        for _ in range(count):
            self.release()

    def acquire(self, held: list[None], seconds: float) -> None:
        """Take a permit, and add it to ``held``, unless none becomes free within ``seconds``. A
        return value would be lost if an exception came just after the permit was taken."""
        take = functools.partial(self._free.get, timeout=max(seconds, 0))
        with contextlib.suppress(queue.Empty):
            held.extend(map(operator.call, [take]))


def call_locked[T](lock: threading.RLock, function: Callable[[], T]) -> T:
    """Call ``function`` while holding ``lock``, and return its result.

    A ``with`` statement would not do. On Python 3.14, an exception from a signal handler can come
    just after its ``__enter__``, and leave the lock held (python/cpython#148874)."""
    held: list[bool] = []
    try:
        held.extend(map(operator.call, [lock.acquire]))  # The reason is given in Permits.acquire.
        return function()
    finally:
        if held:
            lock.release()


class SessionLock:
    """Makes the threads that share a session take turns."""

    def __init__(self) -> None:
        self._locks: dict[int, threading.RLock] = {}
        """The lock of each process. A forked child must not wait for its parent's, because the
        thread that held that at the fork does not exist in the child."""
        self._calls: dict[int, Any] = {}
        """The latest call of each process, as a generator. The interpreter knows whether a
        generator is running, while an exception could leave a flag of ours set for ever."""

    def run[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Call ``function`` when no other thread's call is running, and return its result.

        Raises :class:`Refused` if a call of this same thread is running, because waiting would
        never end. A signal handler or another greenlet can be such a caller."""
        pid = os.getpid()

        def call() -> T:
            if pid in self._calls and self._calls[pid].gi_running:
                raise Refused(Problem("in-use", "this connection is busy with another statement"))
            self._calls[pid] = (function(*arguments) for _ in range(1))
            (result,) = self._calls[pid]
            return result

        return call_locked(self._locks.setdefault(pid, threading.RLock()), call)


def sleep(seconds: float) -> None:
    time.sleep(seconds)


def can_clean_up(_kind: type[BaseException] | None) -> bool:
    """Whether a ``with`` block that ends with this exception may still send a request. This is
    always true for blocking code, even after ``GeneratorExit``."""
    return True


def rollback_scope() -> contextlib.nullcontext[None]:
    """Return a context that does nothing. The asynchronous client shields a rollback from
    cancellation here, but a thread cannot be cancelled."""
    return contextlib.nullcontext()


def close_scope() -> contextlib.nullcontext[None]:
    """Return a context that does nothing. The asynchronous client shields the request that frees a
    cursor from cancellation here, but a thread cannot be cancelled."""
    return contextlib.nullcontext()


def resolve(host: str, port: int, _seconds: float) -> Sequence[tuple[Any, ...]]:
    """Return the TCP addresses of a host. Only the resolver's own timeout applies, because a
    thread cannot be interrupted. Raises OSError."""
    return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)


def next_piece(pieces: Iterator[bytes]) -> bytes:
    """Read the next piece of a file. Returns empty bytes after the last one."""
    return next(pieces, b"")
