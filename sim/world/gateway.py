"""The process of a gateway worker: its channel to the node, pauses and retries.

This is the base class of ``sim.world.worker``, so that the worker's parts can call back into it.
The channel is FIFO in each direction. Whatever arrives during a pause is handled on resume. For
each local replica the worker has a *gate*, which the node opens and closes to admit queries.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from random import Random
from typing import Any, Final

from sim import timings
from sim.rqlite.host import Host
from sim.rqlite.member import NO_ROWS
from sim.streams import between
from sim.world.query import Query, Verdict

_FIRST_BACKOFF: Final = 20_000
"""The first delay, in µs, before a query that has not run is retried. It doubles with each retry,
as in the real gateway. Meanwhile the gate may change, or rqlited may elect a leader."""
_LONGEST_BACKOFF: Final = 250_000
"""The longest delay before a query is retried, in µs."""


class Gateway(ABC):
    """The process of one gateway worker. ``feed`` is the function that gives an input to the
    worker's node."""

    def __init__(self, number: int, host: Host, rng: Random, feed: Callable[..., None]) -> None:
        self.number = number
        self.alive = True
        self.serving = False
        self.paused = False
        self.leased = True
        """Whether the worker has had a message from its node within the last ``CHANNEL_LEASE``. If
        not, it admits no query, because the node could not close an open gate."""
        self.lag: Callable[[], int] = lambda: 0
        """A function that returns how long an iteration of the node's event loop takes, in µs. It
        returns 0 unless the scenario sets ``full_costs``."""
        self.keys: dict[bytes, bool] = {}
        """SHA-256 of each API key that the worker knows → whether the key is still valid."""
        self.trusted: tuple[bytes, ...] = ()
        """The fingerprints of the gateways from which this worker accepts forwarded queries."""
        self._host = host
        self._schedule = host.schedule
        self._rng = rng
        self._feed = feed
        self._last_arrival = 0
        """The time at which the newest message to the node arrives. No later message arrives
        earlier."""
        self._held: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        """The calls that fell due while the worker was paused. They run when it resumes."""

    def notify_node(self, kind: type, *fields: object) -> None:
        """Send the node's engine an input of the class ``kind``, with these fields."""
        at = self._last_arrival = max(
            self._last_arrival, self._schedule.now + between(self._rng, timings.CHANNEL)
        )
        self._schedule.at(at, self._feed, kind, *fields)

    def deliver(self, call: Callable[..., None], at: int, *arguments: object) -> None:
        """Deliver a message from the node, by calling one of the worker's methods at the time
        ``at``."""
        self._schedule.at(at, self.do, call, *arguments)

    def later(self, delay: int, call: Callable[..., None], *arguments: object) -> None:
        """Call ``call(*arguments)`` in this process after ``delay`` µs."""
        self._schedule.after(delay, self.do, call, *arguments)

    def receive(self, query: Query) -> None:
        """Accept a request from a client or from another gateway."""
        self._host.run(self, timings.QUERY_WORK, self.submit, query)

    def do(self, call: Callable[..., None], *arguments: object) -> None:
        """Call ``call(*arguments)`` in this worker's process, once it has had the CPU time. The
        call waits while the worker is paused, and is dropped if the worker has exited."""
        self._host.run(self, timings.WORKER_WORK, self._do, call, *arguments)

    def _do(self, call: Callable[..., None], *arguments: object) -> None:
        if self.paused:
            self._held.append((call, arguments))
        elif self.alive:
            call(*arguments)

    @abstractmethod
    def submit(self, query: Query) -> None:
        """Admit, queue, forward or reject a query that has just arrived or is being retried."""

    @abstractmethod
    def arm_timeout(self, query: Query) -> None:
        """Make sure that the worker's timer fires by this query's deadline, so that the query ends
        even if its answer never comes (R37)."""

    @abstractmethod
    def request_members(self, database: tuple[str, str]) -> None:
        """Ask the node which other members a database has, so that queries which the local replica
        cannot run can be forwarded to their gateways."""

    @abstractmethod
    def is_drained(self, incarnation: str) -> bool:
        """Return whether this worker has closed the database's gate for a handover of the
        leadership, and has no query in flight for it."""

    def retry(self, query: Query, deadline: int) -> bool:
        """Submit a query again after a backoff. Returns False, and submits nothing, if the backoff
        would last until ``deadline`` or the query's own timeout."""
        backoff = min(_FIRST_BACKOFF << min(query.tries, 8), _LONGEST_BACKOFF)
        query.tries += 1
        if self._schedule.now + backoff >= min(deadline, query.begun + timings.QUERY_TIMEOUT):
            return False
        self._schedule.after(backoff, self._retry, query)
        return True

    def _retry(self, query: Query) -> None:
        if self.alive:
            self.submit(query)
        else:
            query.end("unknown", "the worker died", NO_ROWS, 0)

    def reject(self, query: Query, verdict: Verdict, detail: str) -> None:
        """Send the client an error, which says either that its query has not run or that the
        outcome is unknown."""
        self._schedule.after(
            between(self._rng, timings.TO_GATEWAY), query.end, verdict, detail, NO_ROWS, 0
        )
