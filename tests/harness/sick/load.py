"""The requests of a case. They are those of a libSQL client, which sends no idempotency key and
never retries. Each begins on time, whether or not earlier ones have ended."""

from __future__ import annotations

import heapq
import itertools
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, Literal

import httpx
import trio
from attrs import define, field, frozen

type Verb = Literal["read", "write", "create"]

TENANTS: Final = tuple(f"tenant{number}" for number in range(10))
"""With ten tenants, one of the three nodes leads at least four."""
WARM_UP: Final = 1.5
"""Seconds of load before the fault, in which the gateways connect to the busy tenants' leaders."""
_INTERVAL: Final = 1.0
"""Seconds between two equal requests. More frequent reads would wake a hibernating tenant."""


class RequestFailed(Exception):
    """A request has got an error, or no response."""


@define
class Request:
    """``at`` is in seconds since the fault began. ``role`` describes the tenant."""

    at: float
    verb: Verb
    role: str
    database: str
    seconds: float = 0.0
    error: str = ""
    ended: trio.Event = field(factory=trio.Event)

    @property
    def starts_database(self) -> bool:
        return self.verb != "read" and self.role in ("sleeping", "new")

    def __str__(self) -> str:
        return (
            f"{self.verb} of {self.role} {self.database}, begun at {self.at:+.1f} s, "
            f"took {self.seconds:.1f} s: {self.error or 'succeeded'}"
        )


@frozen
class Roles:
    """``quiet`` tenants are paused and ``sleeping`` ones hibernate, until their only write. The
    ``cold`` one hibernates too, and is only read. The ``new`` ones do not exist yet."""

    busy: Sequence[str]
    quiet: Sequence[str]
    sleeping: Sequence[str]
    cold: str
    new: Sequence[str]

    @classmethod
    def of(cls, tenants: Sequence[str], new: Sequence[str]) -> Roles:
        """``tenants`` begins with those that the sick node leads, so it gets one of each role."""
        first, cold, *others, last = tenants
        return cls((first, last), others[0::2], others[1::2], cold, new)

    def requests(self, grace: float) -> Iterator[Request]:
        """Return all requests in the order of their times, without end."""
        return heapq.merge(
            _repeated(0.0, "write", "busy", self.busy[0]),
            _repeated(0.2, "read", "busy", self.busy[1]),
            _repeated(0.4, "write", "busy", self.busy[1]),
            _repeated(0.6, "read", "busy", self.busy[0]),
            _repeated(0.8, "read", "sleeping", self.cold),
            _once_each(0.1, grace, "write", "quiet", self.quiet),
            _once_each(1.1, grace, "write", "sleeping", self.sleeping),
            _once_each(0.3, grace, "create", "new", self.new),
            key=lambda request: request.at,
        )


def _repeated(offset: float, verb: Verb, role: str, database: str) -> Iterator[Request]:
    for at in itertools.count(offset - WARM_UP, _INTERVAL):
        yield Request(at, verb, role, database)


def _once_each(
    offset: float, grace: float, verb: Verb, role: str, databases: Sequence[str]
) -> Iterator[Request]:
    """One request meets the fresh fault. The other tenants are untouched until no request may fail,
    which exposes a cluster that has to detect the fault anew for each database."""
    *late, early = databases
    yield Request(offset, verb, role, early)
    for number, database in enumerate(late):
        yield Request(grace + offset + 2 * number, verb, role, database)


class Client:
    """Sends requests through the load balancer, and remembers what was acknowledged."""

    def __init__(self, http: httpx.AsyncClient) -> None:
        self.acknowledged = defaultdict[str, set[int]](set)
        self._http = http
        self._rows = itertools.count(1)

    async def send(self, verb: Verb, database: str) -> set[int]:
        """Return the acknowledged rows that a read has missed. Raises :class:`RequestFailed`."""
        if verb == "read":
            expected = set(self.acknowledged[database])
            return expected - await self._execute(database, "SELECT n FROM t")
        row = next(self._rows)
        if verb == "create":
            await self._execute(database, f"CREATE TABLE t AS SELECT {row} AS n")
        else:
            await self._execute(database, f"INSERT INTO t VALUES ({row})")
        self.acknowledged[database].add(row)
        return set()

    async def _execute(self, database: str, sql: str) -> set[int]:
        body = {"requests": [{"type": "execute", "stmt": {"sql": sql}}, {"type": "close"}]}
        try:
            response = await self._http.post(f"/db/{database}/v2/pipeline", json=body)
        except httpx.TransportError as error:
            raise RequestFailed(repr(error)) from error
        if response.is_error:
            raise RequestFailed(f"{response.status_code} {' '.join(response.text.split())}")
        result = response.json()["results"][0]
        if "error" in result:
            raise RequestFailed(result["error"])
        return {int(row[0]["value"]) for row in result["response"]["result"]["rows"]}
