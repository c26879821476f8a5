"""The requests of many tenants: their schedule, their open loop, and the arithmetic on the results.

Unlike the loads of :mod:`tests.bench.load`, this one counts a failure and goes on. Each request has
a connection to itself, so a slow response never delays another request."""

from __future__ import annotations

import asyncio
import itertools
import json
import math
import random
import statistics
import time
from collections import defaultdict
from collections.abc import Sequence
from typing import Final
from urllib.parse import urlsplit

import httptools
from attrs import frozen

from tests.bench.clones import name_of_clone

GATEWAYS: Final = 3
EXPONENT: Final = 1.2
"""Of the Zipf distribution: the tenant of rank n gets requests in proportion to n ** -1.2."""
WRITES: Final = 0.1
_SEED: Final = 1
_TIMEOUT_S: Final = 35.0
"""A gateway responds within its ``query_timeout``, which is 30 s."""
_REUSED_S: Final = 5.0
"""A connection that was idle for longer is not used again, because its gateway may be closing it."""


@frozen
class Request:
    """``at`` is in seconds from the beginning. ``row`` is the id that a write inserts, and 0 for a
    read."""

    at: float
    tenant: int
    gateway: int
    row: int = 0


@frozen
class Response:
    """``ms`` counts from the scheduled time, and ``late_ms`` of them passed before the request was
    sent. ``failure`` is the type of the error, or empty."""

    request: Request
    ms: float
    failure: str = ""
    late_ms: float = 0.0


def zipf_schedule(tenants: int, phases: Sequence[tuple[float, float]]) -> list[Request]:
    """Return Poisson arrivals, which are the same in every run. Each phase is a number of requests
    a second, and the seconds for which it lasts."""
    chance, requests, began = random.Random(_SEED), list[Request](), 0.0
    ranks = range(1, tenants + 1)
    weights = list(itertools.accumulate(rank**-EXPONENT for rank in ranks))
    for rate, seconds in phases:
        at = began
        while (at := at + chance.expovariate(rate)) < began + seconds:
            (tenant,) = chance.choices(ranks, cum_weights=weights)
            row = len(requests) + 1 if chance.random() < WRITES else 0
            requests.append(Request(at, tenant, chance.randrange(GATEWAYS), row))
        began += seconds
    return requests


def between(responses: Sequence[Response], start: float, end: float) -> list[Response]:
    """Return the responses to the requests that were scheduled in this interval."""
    return [response for response in responses if start <= response.request.at < end]


def percentile(values: Sequence[float], share: float) -> float:
    """Return the smallest value that is at least as large as this share of the values."""
    return sorted(values)[math.ceil(share * len(values)) - 1]


def recovery(before: Sequence[Response], after: Sequence[Response], ended: float) -> int:
    """Return the whole seconds from the end of an overload, at ``ended``, until all further seconds
    are normal.

    A second is normal if none of its requests has failed, their median latency is at most three
    times that of ``before``, and none took more than twice as long as the slowest of ``before``.
    One second is always allowed for the slowest, because any write may have to wait for a wake."""
    served = [response.ms for response in before if not response.failure]
    median, slowest = 3 * statistics.median(served), max(2 * max(served), 1000)
    by_second = defaultdict[int, list[Response]](list)
    for response in after:
        by_second[math.floor(response.request.at - ended)].append(response)
    abnormal = [
        second
        for second, responses in by_second.items()
        if any(response.failure or response.ms > slowest for response in responses)
        or statistics.median(response.ms for response in responses) > median
    ]
    return max(abnormal, default=-1) + 1


async def send_all(
    urls: Sequence[str], authorization: str, requests: Sequence[Request], begins: float
) -> list[Response]:
    """Send each request at its time after ``begins``, which is a time of ``time.monotonic``.
    ``authorization`` is a header line. Run this with :func:`tests.bench.load.generate`."""
    gateways = [_Gateway(url, authorization) for url in urls]
    sent: list[asyncio.Task[Response]] = []
    for request in requests:
        due = begins + request.at
        await asyncio.sleep(max(0.0, due - time.monotonic()))
        sent.append(asyncio.create_task(gateways[request.gateway].send(request, due)))
    return await asyncio.gather(*sent)


class _Connection:
    """Has one request in flight at a time."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self.writer = reader, writer
        self._parts: list[bytes] = []
        self.on_body = self._parts.append
        self._parser = httptools.HttpResponseParser(self)
        self._complete = self._keeps_alive = False
        self._used_at = 0.0

    @property
    def reusable(self) -> bool:
        return self._keeps_alive and time.monotonic() < self._used_at + _REUSED_S

    def on_message_complete(self) -> None:
        self._complete, self._keeps_alive = True, self._parser.should_keep_alive()

    async def exchange(self, request: bytes) -> str:
        """Return the type of the error in the response, or nothing. Raises OSError."""
        self._parts.clear()
        self._complete = self._keeps_alive = False
        self.writer.write(request)
        while not self._complete:
            if not (data := await self._reader.read(1 << 16)):
                raise ConnectionResetError
            self._parser.feed_data(data)
        self._used_at = time.monotonic()
        if self._parser.get_status_code() == 200:
            return ""
        return json.loads(b"".join(self._parts))["type"].rpartition(":")[2]


class _Gateway:
    """The connections to one gateway."""

    def __init__(self, url: str, authorization: str) -> None:
        self._url, self._authorization = urlsplit(url), authorization
        self._idle: list[_Connection] = []

    async def send(self, request: Request, due: float) -> Response:
        late = time.monotonic() - due
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                connection = await self._connection()
                failure = await connection.exchange(self._encoded(request))
            self._idle.append(connection)
        except TimeoutError:
            failure = "no-response"
        except OSError:
            failure = "connection-failed"
        return Response(request, 1e3 * (time.monotonic() - due), failure, 1e3 * late)

    async def _connection(self) -> _Connection:
        while self._idle:
            if (connection := self._idle.pop()).reusable:
                return connection
            connection.writer.close()
        return _Connection(*await asyncio.open_connection(self._url.hostname, self._url.port))

    def _encoded(self, request: Request) -> bytes:
        what, sql, arguments = "query", "SELECT * FROM bench ORDER BY id DESC LIMIT 1", list[int]()
        if request.row:
            what, sql, arguments = "exec", "INSERT INTO bench VALUES (?, 'x')", [request.row]
        body = json.dumps(
            {"database": name_of_clone(request.tenant), "sql": sql, "args": arguments}
        )
        return (
            f"POST /v1/database/{what} HTTP/1.1\r\nHost: {self._url.netloc}\r\n"
            f"{self._authorization}Content-Type: application/json\r\n"
            f"Content-Length: {len(body)}\r\n\r\n{body}"
        ).encode()
