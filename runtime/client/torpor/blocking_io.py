"""The I/O of the blocking client: sleeping, locks, files and HTTP.

This module is written by hand. It is the counterpart of :mod:`torpor.awaiting_io`, and the
generated modules use it wherever their sources use that one.
"""

from __future__ import annotations

import contextlib
import os
import ssl
import threading
import time
from collections.abc import Generator
from typing import Any

import httpx

from torpor.calls import Call
from torpor.errors import Problem, Refused
from torpor.policy import Answered, Failed, Send
from torpor.wire import failed, is_large, late, options, timeouts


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
    """Blocking code may send a request after any exception, even ``GeneratorExit``."""
    return True


def rollback_scope() -> contextlib.nullcontext[None]:
    """A thread cannot be cancelled, so a rollback needs no protection."""
    return contextlib.nullcontext()


def close_scope() -> contextlib.nullcontext[None]:
    """A thread cannot be cancelled, so the request that frees a cursor needs no protection."""
    return contextlib.nullcontext()


def http_client(tls: ssl.SSLContext | None, *, large: bool = False) -> httpx.Client:
    """Return an httpx client with one connection."""
    transport = httpx.HTTPTransport(**options(tls, 1, large=large))
    return httpx.Client(transport=transport, trust_env=False)


class Transport:
    """A pool of HTTP connections, which is safe across threads and forks.

    Each request has an httpx client to itself. In a shared one, a thread that removes expired
    connections can close the one that another thread has just begun to use."""

    def __init__(self, tls: ssl.SSLContext | None, connections: int) -> None:
        self._tls = tls
        self._connections = connections
        self._permits = threading.Semaphore(connections)
        self._idle: list[httpx.Client] = []
        self._pid = os.getpid()

    def send(self, call: Call[Any], send: Send, headers: httpx.Headers) -> Answered | Failed:
        """Send a call once, to one gateway. A failure of the network is returned, not raised."""
        deadline = time.monotonic() + send.timeout
        headers = httpx.Headers({**headers, **call.headers})
        path, limit = send.peer + call.path, timeouts(send.timeout)
        content = call.upload.pieces() if call.upload else call.body
        try:
            with (
                self._borrowed(send.timeout, large=is_large(call)) as http,
                http.stream(
                    call.method,
                    path,
                    content=content,
                    headers=headers,
                    timeout=limit,
                ) as response,
            ):
                # httpx limits only the time of each read, so a response that arrives slowly has to
                # be checked against the deadline here.
                parts: list[bytes] = []
                for part in response.iter_bytes():
                    parts.append(part)
                    if time.monotonic() > deadline:
                        return late(time.monotonic())
            return Answered(
                time.monotonic(), response.status_code, response.headers, b"".join(parts)
            )
        except httpx.RequestError as error:
            return failed(error, time.monotonic(), deadline)

    def close(self) -> None:
        """Close all connections, and those in use afterwards. A later request opens new ones."""
        idle, self._idle = self._idle, []
        with contextlib.suppress(IndexError):
            while True:
                idle.pop().close()

    @contextlib.contextmanager
    def _borrowed(self, timeout: float, *, large: bool) -> Generator[httpx.Client]:
        if self._pid != os.getpid():
            # On its parent's sockets, a child would read the parent's responses. Closing its
            # copies sends nothing.
            self.close()
            self._permits = threading.Semaphore(self._connections)
            self._pid = os.getpid()
        if not self._permits.acquire(timeout=timeout):
            raise httpx.PoolTimeout("all connections of this client are in use")
        idle = [] if large else self._idle
        try:
            http = idle.pop()
        except IndexError:
            http = http_client(self._tls, large=large)
        try:
            yield http
        finally:
            if idle is self._idle:
                idle.append(http)
            else:
                http.close()
            self._permits.release()
