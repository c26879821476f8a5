"""The load generator of the benchmarks.

It runs in a process of its own (:func:`generate`). Requests are encoded in advance, and responses
are handled in callbacks, so a request costs the generator little more than its two system calls.
An unexpected response ends the measurement, so that a failure is never timed as a success.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import math
import resource
import statistics
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final, cast
from urllib.parse import urlsplit

import anyio.to_process
import httptools
import uvloop
from attrs import Factory, define, evolve, frozen

from tests.bench.figures import BenchFailed

ROWS: Final = 1_000
NUMBER: Final = "<number>"
"""In a body and in its expected response, this stands for a number from 1 to :data:`ROWS`."""
_TIMEOUT_S: Final = 60.0
"""How long the last responses may take."""
_TICK_S: Final = 0.001


@frozen
class Target:
    """The request that a load sends, and its URL. ``headers`` are complete lines. A response must
    contain ``expected``."""

    url: str
    body: str
    headers: str
    expected: str

    def exchanges(self) -> Iterator[tuple[bytes, bytes]]:
        """An endless series of requests, each with the bytes that its response must contain."""
        url = urlsplit(self.url)
        path = f"{url.path}?{url.query}".removesuffix("?")
        head = f"POST {path} HTTP/1.1\r\nHost: {url.netloc}\r\n{self.headers}"
        head += "User-Agent: bench\r\nAccept: */*\r\nContent-Type: application/json\r\n"
        encoded: list[tuple[bytes, bytes]] = []
        for number in map(str, range(1, ROWS + 1)):
            body = self.body.replace(NUMBER, number)
            request = f"{head}Content-Length: {len(body)}\r\n\r\n{body}"
            encoded.append((request.encode(), self.expected.replace(NUMBER, number).encode()))
        return itertools.cycle(encoded)


@define
class Result:
    """The measurements of one run of the load generator."""

    latencies: list[float] = Factory(list[float])
    """Milliseconds for each request that was served."""
    rejected: int = 0
    """Requests that got ``busy`` with ``Retry-After``."""
    unsent: int = 0
    """Requests of an open loop that found no free connection."""
    seconds: float = 0.0
    """How long the load lasted."""
    rate: float = 0.0
    """Requests that were served each second."""
    cpu_share: float = 0.0
    """The part of one core that the generator took. Near 1, the generator was the limit."""

    @property
    def median(self) -> float:
        return statistics.median(self.latencies)

    @property
    def p99(self) -> float:
        return sorted(self.latencies)[math.ceil(0.99 * len(self.latencies)) - 1]


class _Connection(asyncio.Protocol):
    """A connection that has one request in flight at a time."""

    def __init__(self, pool: _Pool) -> None:
        self._pool = pool
        self._parts: list[bytes] = []
        self.on_body = self._parts.append
        self._parser = httptools.HttpResponseParser(self)
        self._expected = self._received = b""
        self._sent_at = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._pool.fail(f"the server closed a connection ({exc})")

    def send(self, request: bytes, expected: bytes) -> None:
        self._expected, self._sent_at = expected, time.perf_counter()
        self.transport.write(request)

    def data_received(self, data: bytes) -> None:
        self._received = data
        self._parser.feed_data(data)

    def on_message_complete(self) -> None:
        pool, status, body = self._pool, self._parser.get_status_code(), b"".join(self._parts)
        self._parts.clear()
        if status == 200 and self._expected in body and b'"error"' not in body:
            pool.result.latencies.append((time.perf_counter() - self._sent_at) * 1e3)
        elif pool.may_reject and b"busy" in body and b"retry-after" in self._received.lower():
            pool.result.rejected += 1
        else:
            pool.fail(f"HTTP {status} {body[:300].decode(errors='replace')}")
        pool.release(self)


class _Pool:
    """The connections to one target. ``may_reject``: whether ``busy`` is an expected response."""

    def __init__(self, target: Target, *, may_reject: bool = False) -> None:
        self.may_reject = may_reject
        self.result = Result()
        self._target, self._exchanges = target, target.exchanges()
        self._connections: list[_Connection] = []
        self._idle = deque[_Connection]()
        self._repeat_until = 0.0
        self._all_idle = asyncio.Event()
        self._failure = ""

    async def connect(self, count: int) -> None:
        """Open connections, and start the measurement."""
        loop, url = asyncio.get_running_loop(), urlsplit(self._target.url)
        host, port = url.netloc.split(":")
        for _ in range(count):
            opened = await loop.create_connection(lambda: _Connection(self), host, int(port))
            self._connections.append(opened[1])
        self._idle.extend(self._connections)
        self.began, self._cpu_before = time.perf_counter(), time.process_time()

    def send(self, count: int, *, repeat_until: float = 0.0) -> None:
        """Send requests on idle connections. Before ``repeat_until``, a time of ``perf_counter``,
        each response is followed by another request."""
        self._repeat_until = repeat_until
        sendable = min(count, len(self._idle))
        self.result.unsent += count - sendable
        for _ in range(sendable):
            self._idle.pop().send(*next(self._exchanges))

    def release(self, connection: _Connection) -> None:
        if time.perf_counter() < self._repeat_until:
            connection.send(*next(self._exchanges))
            return
        self._idle.append(connection)
        if len(self._idle) == len(self._connections):
            self._all_idle.set()

    def fail(self, reason: str) -> None:
        self._failure = self._failure or reason
        self._all_idle.set()

    async def wait(self) -> None:
        """Wait for all responses. Raises :class:`BenchFailed`."""
        if len(self._idle) < len(self._connections) and not self._failure:
            self._all_idle.clear()
            within = max(0.0, self._repeat_until - time.perf_counter()) + _TIMEOUT_S
            timer = asyncio.get_running_loop().call_later(within, self.fail, "no response")
            await self._all_idle.wait()
            timer.cancel()
        if self._failure:
            raise BenchFailed(f"{self._target.url}: {self._failure}")

    async def finish(self) -> Result:
        """Wait for all responses, and close the connections. Raises :class:`BenchFailed`."""
        await self.wait()
        self.result.seconds = time.perf_counter() - self.began
        self.result.rate = len(self.result.latencies) / self.result.seconds
        self.result.cpu_share = (time.process_time() - self._cpu_before) / self.result.seconds
        for connection in self._connections:
            connection.transport.close()
        return self.result


async def closed_loop(target: Target, clients: int, seconds: float) -> Result:
    """Each client sends its next request when it has a response. With 0 seconds, each sends one."""
    pool = _Pool(target)
    await pool.connect(clients)
    pool.send(clients, repeat_until=pool.began + seconds)
    return await pool.finish()


async def open_loop(
    target: Target, rate: float, connections: int, seconds: float, may_reject: bool
) -> Result:
    """Send ``rate`` requests a second, however slow the responses are."""
    pool = _Pool(target, may_reject=may_reject)
    await pool.connect(connections)
    sent = 0
    while (elapsed := time.perf_counter() - pool.began) < seconds:
        due = math.ceil(elapsed * rate)
        pool.send(due - sent)
        sent = due
        await asyncio.sleep(max(_TICK_S, sent / rate - elapsed))
    # What is served after the load has ended does not count, because the server then has it easier.
    served = len(pool.result.latencies)
    return evolve(await pool.finish(), rate=served / elapsed, seconds=elapsed)


async def generate[T](load: Callable[..., Awaitable[T]], *arguments: Any) -> T:
    """Run one of the functions above in another process. Raises :class:`BenchFailed`."""
    return await anyio.to_process.run_sync(_run, load, *arguments, cancellable=True)


def _run(load: Callable[..., Any], *arguments: Any) -> Any:
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    gc.collect()
    gc.disable()  # A collection during the measurement would count as the server's latency.
    return uvloop.run(load(*arguments))
