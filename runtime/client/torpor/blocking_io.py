"""How the blocking client waits: sleeping, locks, files and sockets.

This module is written by hand. It is the counterpart of :mod:`torpor.awaiting_io`, and the
generated modules use it wherever their sources use that one.
"""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any

from torpor.errors import Problem, Refused
from torpor.sockets import poll

Permits = threading.Semaphore
wait_for = poll


class TransactionLock:
    """Lets one step of a transaction run at a time. A second caller gets ``Refused``.

    Waiting for the lock could deadlock, because greenlets of one thread use transactions too.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()

    def __enter__(self) -> None:
        if not self._lock.acquire(blocking=False):
            raise Refused(Problem("in-use", "this transaction is busy with another statement"))

    def __exit__(self, *_exception: object) -> None:
        self._lock.release()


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
