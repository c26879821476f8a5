"""The I/O of the blocking client: sleeping, locks, files and HTTP.

This module is written by hand. It is the counterpart of :mod:`torpor.awaiting_io`, and the
generated modules use it wherever their sources use that one.
"""

from __future__ import annotations

import contextlib
import threading
import time
from typing import Any

import httpx

from torpor.calls import Call
from torpor.errors import Problem, Refused
from torpor.policy import Answered, Failed, Send
from torpor.wire import Wire, failed, late, timeouts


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


class Transport:
    """The HTTP connections of one client. They are opened when a request needs them, and threads
    can share them."""

    def __init__(self, wire: Wire) -> None:
        self._wire = wire
        self._opening = threading.Lock()
        self._http: httpx.Client | None = None

    def send(self, call: Call[Any], send: Send) -> Answered | Failed:
        """Send a call once, to one gateway. A failure of the network is returned, not raised."""
        deadline = time.monotonic() + send.timeout
        path, limit = send.peer + call.path, timeouts(send.timeout)
        http, content = self._opened(), call.upload.pieces() if call.upload else call.body
        try:
            with http.stream(
                call.method, path, content=content, headers=call.headers, timeout=limit
            ) as response:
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
            return failed(error, time.monotonic())

    def close(self) -> None:
        """Close all connections. A later request opens new ones."""
        with self._opening:
            opened, self._http = self._http, None
        if opened is not None:
            opened.close()

    def _opened(self) -> httpx.Client:
        with self._opening:
            if self._http is None:
                self._http = httpx.Client(**self._wire.options())
            return self._http
