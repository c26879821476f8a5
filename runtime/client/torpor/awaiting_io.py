"""The I/O of the asynchronous client: sleeping, locks, cancellation, files and HTTP.

:mod:`torpor.blocking_io` has the same names for the blocking client, without the prefix ``Async``.
Whatever differs between the two clients by more than ``async`` and ``await`` belongs in these two
modules, because the rest of the blocking client is generated from the asynchronous one.
"""

from __future__ import annotations

import ssl
import time
from typing import Any, Final, Self

import anyio
import anyio.to_thread
import httpx

from torpor.calls import Call
from torpor.policy import Answered, Failed, Send
from torpor.upload import Upload
from torpor.wire import failed, is_large, late, options, timeouts

ROLLBACK_TIMEOUT_S: Final = 1.0
"""Seconds to wait for the rollback when an exception leaves a transaction."""
_GRACE_S: Final = 0.5
"""Our timeout expires this many seconds after httpx's own timeouts. Those should come first,
because they show whether anything was sent."""

AsyncTransactionLock = anyio.Lock
"""Lets one step of a transaction run at a time. A second task waits until the first has ended."""


async def sleep(seconds: float) -> None:
    await anyio.sleep(seconds)


def can_clean_up(kind: type[BaseException] | None) -> bool:
    """Whether a block that ends with this kind of exception may still send a request.

    A coroutine that is being closed gets ``GeneratorExit``, and must not await anything more.
    """
    return kind is not GeneratorExit


def rollback_scope() -> anyio.CancelScope:
    """Let a rollback run for a short time, even if its task has been cancelled. Otherwise the
    server would hold the transaction for 30 s."""
    return anyio.move_on_after(ROLLBACK_TIMEOUT_S, shield=True)


def close_scope() -> anyio.CancelScope:
    """Let the request that frees a cursor finish, even if its task has been cancelled. That request
    has a timeout of its own."""
    return anyio.CancelScope(shield=True)


class _Body(httpx.AsyncByteStream):
    """The body of a request, without an asynchronous generator. When a connection ends early, httpx
    leaves its own generator unfinished."""

    def __init__(self, octets: bytes) -> None:
        self._octets = octets
        self._left: list[bytes] = []

    def __aiter__(self) -> Self:
        self._left = [self._octets] if self._octets else []
        return self

    async def __anext__(self) -> bytes:
        if not self._left:
            raise StopAsyncIteration
        return self._left.pop()


class _File(httpx.AsyncByteStream):
    """The body of a request that uploads a file, which is read in a thread. Like :class:`_Body`, it
    avoids an asynchronous generator."""

    def __init__(self, upload: Upload) -> None:
        self._pieces = upload.pieces()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        if piece := await anyio.to_thread.run_sync(next, self._pieces, b""):
            return piece
        raise StopAsyncIteration


class AsyncTransport:
    """The HTTP connections of one client. They are opened when a request needs them."""

    def __init__(self, tls: ssl.SSLContext | None, connections: int) -> None:
        self._tls = tls
        self._connections = connections
        self._http: dict[bool, httpx.AsyncClient] = {}
        """One client for large requests, and one for the others."""

    async def send(self, call: Call[Any], send: Send, headers: httpx.Headers) -> Answered | Failed:
        """Send a call once, to one gateway. A failure of the network is returned, not raised."""
        deadline = time.monotonic() + send.timeout
        http = self._opened(large=is_large(call))
        headers = httpx.Headers({**headers, **call.headers})
        path, limit = send.peer + call.path, timeouts(send.timeout)
        request = http.build_request(
            call.method, path, content=call.body, headers=headers, timeout=limit
        )
        request.stream = _Body(call.body) if call.upload is None else _File(call.upload)
        try:
            with anyio.fail_after(send.timeout + _GRACE_S):
                response = await http.send(request)
            return Answered(
                time.monotonic(), response.status_code, response.headers, response.content
            )
        except httpx.RequestError as error:
            return failed(error, time.monotonic(), deadline)
        except TimeoutError:
            return late(time.monotonic())

    async def aclose(self) -> None:
        """Close all connections. A later request opens new ones."""
        opened, self._http = self._http, {}
        for http in opened.values():
            await http.aclose()

    def _opened(self, *, large: bool) -> httpx.AsyncClient:
        if large not in self._http:
            transport = httpx.AsyncHTTPTransport(
                **options(self._tls, self._connections, large=large)
            )
            self._http[large] = httpx.AsyncClient(transport=transport, trust_env=False)
        return self._http[large]
