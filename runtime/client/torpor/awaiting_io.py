"""How the asynchronous client waits: sleeping, locks, cancellation, files and sockets.

:mod:`torpor.blocking_io` has the same names for the blocking client, without the prefix ``Async``.
Whatever differs between the two clients by more than ``async`` and ``await`` belongs in these two
modules, because the rest of the blocking client is generated from the asynchronous one.
"""

from __future__ import annotations

import contextlib
import errno
import socket
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, Final

import anyio
import anyio.to_thread

ROLLBACK_TIMEOUT_S: Final = 1.0
"""Seconds to wait for the rollback when an exception leaves a transaction."""


class AsyncSessionLock:
    """Makes the tasks that share a session take turns."""

    def __init__(self) -> None:
        self._lock = anyio.Lock()

    async def run[T](self, function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """Call ``function`` when no other task's call is running, and return its result."""
        async with self._lock:
            return await function(*arguments)


async def sleep(seconds: float) -> None:
    await anyio.sleep(seconds)


def can_clean_up(kind: type[BaseException] | None) -> bool:
    """Whether a block that ends with this kind of exception may still send a request.

    A coroutine that is being closed gets ``GeneratorExit``, and must not await anything more.
    """
    return kind is not GeneratorExit


def rollback_scope() -> anyio.CancelScope:
    """Return a scope in which a rollback can run for a short time, even if its task has been
    cancelled. Without the rollback, the server would hold the transaction for 30 s."""
    return anyio.move_on_after(ROLLBACK_TIMEOUT_S, shield=True)


def close_scope() -> anyio.CancelScope:
    """Return a scope in which the request that frees a cursor can finish, even if its task has been
    cancelled. The scope needs no timeout, because that request has its own."""
    return anyio.CancelScope(shield=True)


class AsyncPermits:
    """A semaphore."""

    def __init__(self, count: int) -> None:
        self._semaphore = anyio.Semaphore(count, fast_acquire=True)

    async def acquire(self, held: list[None], seconds: float) -> None:
        """Take a permit, and add it to ``held``, unless none becomes free within ``seconds``."""
        if self._semaphore.value:  # A permit is free, so save the cost of starting a timer.
            held.append(await self._semaphore.acquire())
            return
        with anyio.move_on_after(seconds):
            held.append(await self._semaphore.acquire())

    def release(self) -> None:
        self._semaphore.release()


async def resolve(host: str, port: int, seconds: float) -> Sequence[tuple[Any, ...]]:
    """Return the TCP addresses of a host, as ``socket.getaddrinfo`` does. Raises OSError."""
    # A host name is resolved in a worker thread, and the program may keep all worker threads busy.
    # So parse an IP address directly, without waiting for a thread.
    with contextlib.suppress(socket.gaierror):
        return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    with anyio.move_on_after(seconds):
        return await anyio.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    raise TimeoutError(errno.ETIMEDOUT, "the host name was not resolved in time")


async def wait_for(sock: socket.socket, seconds: float, *, writing: bool) -> bool:
    """Return whether a socket becomes readable, or writable, within this time."""
    with anyio.move_on_after(seconds):
        await (anyio.wait_writable(sock) if writing else anyio.wait_readable(sock))
        return True
    return False


async def next_piece(pieces: Iterator[bytes]) -> bytes:
    """Read the next piece of a file in a thread. Returns empty bytes after the last one."""
    return await anyio.to_thread.run_sync(next, pieces, b"")
