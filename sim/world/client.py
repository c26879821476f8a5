"""The clients of one database on one machine.

Like the real client, they retry a query that was never sent, on the same node or the next. A query
that may have run is never repeated.
"""

from __future__ import annotations

from typing import Final

from protocol.ids import DatabaseName
from sim import timings
from sim.rqlite.member import NO_ROWS
from sim.streams import between
from sim.world.answers import Answers
from sim.world.environment import Environment
from sim.world.machine import Machine
from sim.world.query import Query

SLOW_QUERY: Final = 100_000
"""A query that takes at least this many µs is listed in a scenario's output."""
_LATENCY_MIN: Final = timings.TO_GATEWAY[0]
_LATENCY_SPAN: Final = timings.TO_GATEWAY[1] - timings.TO_GATEWAY[0]


class Client:
    """Sends queries to one database, and reports their answers to ``history``. ``cluster`` lists
    the machines whose gateways the clients may try."""

    def __init__(
        self,
        world: Environment,
        machine: Machine,
        cluster: list[Machine],
        app: str,
        name: str,
        history: Answers,
    ) -> None:
        self.machine = machine
        self.gateway = machine
        """The machine to which the clients send their queries. At first it is their own machine.
        When no gateway listens there, they move on to the next machine of the cluster."""
        self.database = (app, name)
        self.internal = DatabaseName(app, name).internal
        self.history = history
        self._world = world
        self._cluster = cluster
        self._schedule = world.schedule
        self._after = world.schedule.after
        self._rng = world.streams["clients"]
        self._random = self._rng.random
        self._trace_line = world.trace.note

    def send(
        self,
        writes: bool,
        strong: bool = False,
        lasts: int = 0,
        cold: bool = False,
    ) -> Query:
        """Send one query through the gateway. See :class:`Query` for the arguments."""
        query = self._new_query(writes, strong, lasts, cold and not writes)
        self._after(_LATENCY_MIN + int(self._random() * _LATENCY_SPAN), self._connect, query)
        return query

    def _new_query(self, writes: bool, strong: bool, lasts: int, cold: bool = False) -> Query:
        world = self._world
        world.queries += 1
        value = 0
        history = self.history
        if writes:
            value = world.values = world.values + 1
            history.sent.add(value)
        now = self._schedule.now
        history.begun.append(now)
        return Query(self, world.queries, value, strong, lasts, now, cold)

    def _connect(self, query: Query) -> None:
        """Hand the query to a worker of the current gateway. If no worker accepts connections, try
        again later, until the query times out."""
        workers = self.gateway.accepting
        if not workers:
            if query.begun + timings.CLIENT_TIMEOUT < self._schedule.now:
                self._next_gateway()
            if self._schedule.now + timings.CLIENT_RETRY > query.begun + timings.QUERY_TIMEOUT:
                query.end("timeout", "no gateway listens", NO_ROWS, 0)
            else:
                self._schedule.after(timings.CLIENT_RETRY, self._connect, query)
        elif len(workers) == 1:
            workers[0].receive(query)
        else:
            workers[between(self._rng, (0, len(workers) - 1))].receive(query)

    def _next_gateway(self) -> None:
        cluster = self._cluster
        self.gateway = cluster[(cluster.index(self.gateway) + 1) % len(cluster)]

    def ended(self, query: Query, rows: list[int], count: int) -> None:
        """Record the end of a query, and check its answer against all earlier answers. A query that
        failed or was slow is also added to the story, which is the run's readable log."""
        now = self._schedule.now
        verdict = query.verdict
        self._trace_line(f"{query.number} ? {now} {verdict} {count}")
        history = self.history
        waited = now - query.begun
        if verdict == "ok":
            history.answered += 1
            history.waits.append((query.begun, waited))
            source = query.incarnation, query.generation
            if waited > history.slowest:
                history.slowest = waited
            if query.value:
                history.acknowledge(query.value, now, source, query.begun)
            elif query.sealed:
                history.saw_sealed(rows, query.begun, source)
                history.saw_newest(len(rows), query.begun, now, source)
                history.slowest_sealed_read = max(history.slowest_sealed_read, waited)
            else:
                ended = now if query.strong else None
                history.saw(rows, count, query.begun, ended, source)
            if waited < SLOW_QUERY:
                return
        else:
            history.failed.append((now, query))
        kind = "a write" if query.value else "a read"
        event = f"{kind} was answered" if verdict == "ok" else f"{kind} got: {verdict}"
        self._world.noticed(self.machine.name, self.internal, event, query.detail, waited)
