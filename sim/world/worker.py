"""A gateway worker: keeps the gates, and runs or forwards queries as the real one does.

A *gate* admits the queries of one database to its local replica, and the node opens and closes it.
A closed gate admits nothing, and its acknowledgement gives the number of queries still in flight
(P30). All queries that wait for one database share one request. Use is reported at most
once a second (R41). A statement that may have run is never sent again.

Past the gate, a query runs in ``sim.world.sessions`` if the local rqlited leads. Otherwise it
leaves the gate again, and ``sim.world.forwarding`` searches for the leader.
"""

from __future__ import annotations

from typing import Final

from protocol.effects import ExtendWake, Gate, Problem, Route, SealedCopy
from protocol.inputs import (
    DatabaseRequest,
    GateAck,
    LeaderSuspected,
    Used,
    WorkerJoined,
)
from protocol.wire.records import ApiKey
from sim import timings
from sim.rqlite.member import NO_ROWS
from sim.streams import between
from sim.world.forwarding import NOT_LEADING, ForwardedQuery, Hops
from sim.world.gateway import Gateway
from sim.world.leases import Leases
from sim.world.query import Query
from sim.world.sealed_reads import SealedReads
from sim.world.sessions import Result
from sim.world.site import NodeHandle, Site

Database = tuple[str, str]
_LOST_NODE = "stopping: this gateway has lost its node"

QueueKey = tuple[Database, bool]
"""The key of a queue of queries at a closed gate: their database, and whether they were forwarded
by another node's gateway. Forwarded queries wait separately, because they must not be routed
onwards."""
_HANDOVER_BACKOFF: Final = 100_000
"""How long the worker waits, in µs, before it asks the node again to open a gate that is closed for
a handover of the leadership."""

# Every query draws these latencies, so their bounds are precomputed to save the calls of
# ``between``.
_LOOPBACK_MIN: Final = timings.LOOPBACK[0]
_LOOPBACK_SPAN: Final = timings.LOOPBACK[1] - timings.LOOPBACK[0]
_CLIENT_LATENCY_MIN: Final = timings.TO_GATEWAY[0]
_CLIENT_LATENCY_SPAN: Final = timings.TO_GATEWAY[1] - timings.TO_GATEWAY[0]


class WorkerGate:
    """One worker's gate for one database. While the gate is open, it admits queries to the local
    replica, and counts those in flight."""

    __slots__ = (
        "database",
        "handover",
        "http",
        "in_flight",
        "incarnation",
        "open",
        "reported_at",
        "reporting",
        "revision",
        "suspected_at",
        "unreported",
    )

    def __init__(self, incarnation: str, database: Database) -> None:
        self.incarnation = incarnation
        self.database = database
        self.revision = -1
        """The sequence number of the node's latest order for this gate."""
        self.open = False
        self.handover = False
        """Whether the gate is closed because the leadership is being handed over to another
        member."""
        self.http = 0
        """The pid of the database's rqlited, which stands for its HTTP port in the model."""
        self.suspected_at = -timings.SUSPECT_EVERY
        self.in_flight = 0
        self.unreported = 0
        """The number of queries admitted since the worker last sent ``Used`` to the node."""
        self.reported_at = -timings.USED_EVERY
        self.reporting = False
        """Whether the next ``Used`` report to the node is already scheduled, so that another query
        need not schedule one."""


class Worker(Gateway):
    """One gateway worker process, which is a child of the node process ``node``."""

    def __init__(self, machine: Site, node: NodeHandle, number: int) -> None:
        super().__init__(number, machine.host, machine.streams["gateway"], node.feed)
        self.machine = machine
        self.node = node
        self.hops = Hops(self, machine)
        self.leases = Leases(self, machine.clock)
        self.sealed = SealedReads(self, machine, self.hops)
        self._after = machine.schedule.after
        self._random = self._rng.random
        self._extended: dict[Database, tuple[int, str]] = {}
        """Database → the time until which its queries keep waiting at the closed gate, and the
        error that they get then. The node extends the wait while a start makes progress, or while
        the database waits for a slot. The error is empty except in the latter case."""
        self._gates: dict[str, WorkerGate] = {}
        self._gates_by_name: dict[Database, WorkerGate] = {}
        self._waiting: dict[QueueKey, list[Query]] = {}
        self._requests: dict[int, QueueKey] = {}
        self._requested: set[QueueKey] = set()
        self._member_requests: dict[int, Database] = {}
        self._low_disk_requests: dict[int, Query] = {}
        """Request id → a write that has found the disk below its reserve, and waits for the node to
        say whether other members can take it (P78)."""
        self._expires_at: int | None = None
        """The time at which the timer for query timeouts fires next, or None. All queries of this
        worker share that one timer."""
        self._in_flight: dict[Query, WorkerGate] = {}
        """Each query in flight → the gate that has admitted it."""
        self._request_count = 0
        took = between(self._rng, timings.WORKER_UP)
        machine.host.after(self, took, took, self.do, self._join)

    def _join(self) -> None:
        self.serving = True
        self.machine.count_accepting()
        self.notify_node(WorkerJoined, self.number)

    # Messages from the node.

    def on_gate(self, order: Gate) -> None:
        """Open or close a gate as the node orders, and acknowledge that. An order is ignored if one
        with a higher ``revision`` has already arrived."""
        gate = self._gates.get(order.incarnation)
        if gate is None:
            gate = self._gates[order.incarnation] = WorkerGate(
                order.incarnation, (order.app, order.name)
            )
        if order.revision < gate.revision:
            return
        gate.revision = order.revision
        gate.open = order.open
        gate.http = order.http
        gate.handover = order.handover
        self.leases.end(gate.incarnation)
        if (sessions := self.machine.sessions.get(gate.http)) is not None:
            sessions.require_barrier()
        self.notify_node(GateAck, self.number, gate.incarnation, gate.revision, gate.in_flight)
        if gate.open:
            self._gates_by_name[gate.database] = gate
            self._admit_waiting(gate.database)

    def is_drained(self, incarnation: str) -> bool:
        gate = self._gates.get(incarnation)
        return gate is not None and gate.handover and not gate.in_flight

    def on_forget(self, incarnation: str) -> None:
        gate = self._gates.get(incarnation)
        if gate is None:
            return
        gate.open = False
        self.leases.end(incarnation)
        if self._gates_by_name.get(gate.database) is gate:
            del self._gates_by_name[gate.database]
        if not gate.in_flight:
            del self._gates[incarnation]

    def on_answer(self, request: int, problem: Problem | None, detail: str) -> None:
        if request in self._low_disk_requests:
            self._replied(self._low_disk_requests.pop(request), "storage-low", NO_ROWS, 0)
            return
        if request in self._member_requests:
            self.hops.learn_members(self._member_requests.pop(request), ())
            return
        key = self._requests.pop(request)
        self._requested.discard(key)
        if problem is None:
            self._admit_waiting(key[0])
            if self._waiting.get(key):
                self._request(key)
        else:
            for query in self._waiting.pop(key, ()):
                self.reject(query, "problem", f"{problem}: {detail}")

    def on_route(self, route: Route) -> None:
        """Handle the node's response that other nodes serve this database, by forwarding the
        queries that wait for it."""
        if route.request in self._low_disk_requests:
            self._replied(self._low_disk_requests.pop(route.request), "not-leading", NO_ROWS, 0)
            return
        if route.request in self._member_requests:
            self.hops.learn_members(self._member_requests.pop(route.request), route.hops)
            return
        key = self._requests.pop(route.request)
        self._requested.discard(key)
        assert not key[1], "the node has sent a route for queries that were already forwarded"
        self.hops.learn(key[0], route.hops)
        for query in self._waiting.pop(key, ()):
            self.hops.take(query)

    def on_trusted(self, fingerprints: tuple[bytes, ...]) -> None:
        self.trusted = fingerprints

    def on_keys(self, keys: tuple[ApiKey, ...]) -> None:
        self.keys |= {key.sha256: not key.revoked for key in keys}

    def on_sealed(self, copy: SealedCopy) -> None:
        self.sealed.learn(copy)

    def on_waking(self, order: ExtendWake) -> None:
        wait = timings.QUERY_TIMEOUT if order.shortage else timings.GATE_TIMEOUT
        error = order.shortage and f"{order.shortage}: {order.detail}"
        self._extended[order.app, order.name] = self._schedule.now + wait, error

    # Queries.

    def submit(self, query: Query) -> None:
        if self.paused:
            self._held.append((self.submit, (query,)))
            return
        gate = self._gates_by_name.get(query.database)
        if not self.leased:
            self.reject(query, "problem", _LOST_NODE)
        elif gate is not None and gate.open:
            self._enter(gate, query)
        elif gate is not None and gate.handover:
            self._wait(query)
        elif not query.current:
            self.sealed.take(query)
        elif not self._may_wait(query):
            self.reject(query, "problem", "not-a-member: its gate is closed")
        elif not self.hops.take(query):
            self._wait(query)

    def _may_wait(self, query: Query) -> bool:
        """Return whether a query may wait at a closed gate. A forwarded query may not, once another
        member has answered ``not-leading``. The database is awake then, and a member whose rqlited
        does not start would hold up the search for the leader."""
        return not (query.forwarded and query.followers)

    def _wait(self, query: Query) -> None:
        """Queue a query at its database's closed gate, and request the database from the node,
        unless a request is pending."""
        key = (query.database, query.forwarded)
        self._waiting.setdefault(key, []).append(query)
        deadline = min(
            query.begun + timings.QUERY_TIMEOUT, self._schedule.now + timings.GATE_TIMEOUT
        )
        self._schedule.at(deadline, self.do, self._wait_timed_out, query)
        if key not in self._requested:
            self._request(key)

    def _request(self, key: QueueKey) -> None:
        request = self._next_request()
        self._requests[request] = key
        self._requested.add(key)
        notice = DatabaseRequest, request, *key[0], key[1]
        gate = self._gates_by_name.get(key[0])
        if gate is not None and gate.handover:
            # During a handover the node responds at once although the gate stays closed. So the
            # worker backs off, as the real one does.
            self.later(_HANDOVER_BACKOFF, self.notify_node, *notice)
        else:
            self.notify_node(*notice)

    def request_members(self, database: Database) -> None:
        request = self._next_request()
        self._member_requests[request] = database
        self.notify_node(DatabaseRequest, request, *database, False, True)

    def _next_request(self) -> int:
        self._request_count += 1
        return self.number << 32 | self._request_count

    def _wait_timed_out(self, query: Query) -> None:
        """Fail a query that is still queued at a closed gate, unless the node has extended the
        wait."""
        waiting = self._waiting.get((query.database, query.forwarded), [])
        extended, error = self._extended.get(query.database, (0, ""))
        until = min(query.begun + timings.QUERY_TIMEOUT, extended)
        if query in waiting and until > self._schedule.now:
            self._schedule.at(until, self.do, self._wait_timed_out, query)
        elif query in waiting:
            waiting.remove(query)
            if error and extended > query.begun:
                self.reject(query, "problem", error)
            else:
                self.reject(query, "timeout", "no gate opened in time")

    def _admit_waiting(self, database: Database) -> None:
        """Admit the queries that wait for this database, if its gate is open."""
        gate = self._gates_by_name.get(database)
        if gate is not None and gate.open and self.leased:
            for key in ((database, False), (database, True)):
                for query in self._waiting.pop(key, ()):
                    self._enter(gate, query)

    def _enter(self, gate: WorkerGate, query: Query) -> None:
        gate.in_flight += 1
        gate.unreported += 1
        if not gate.reporting:
            self._report_soon(gate)
        self._in_flight[query] = gate
        self._after(_LOOPBACK_MIN + int(self._random() * _LOOPBACK_SPAN), self._send, query)

    def _send(self, query: Query) -> None:
        """Pass an admitted query to the sessions of its database's rqlited."""
        if self.paused:
            self._held.append((self._send, (query,)))
            return
        gate = self._in_flight.get(query)
        if gate is None:
            return  # the worker died meanwhile
        query.incarnation = gate.incarnation
        machine = self.machine
        rqlited = machine.processes.get(gate.http)
        if rqlited is None:
            self._replied(query, "refused", NO_ROWS, 0)
            return
        if rqlited.start.incarnation != gate.incarnation or rqlited.stop_reason:
            machine.checks.passes(rqlited, gate.incarnation)
        query.generation = rqlited.start.generation.number
        self.arm_timeout(query)
        short = machine.disk.short and machine.disk.rejects_writes
        if query.value and short and (rqlited.leader or query.stand_in):
            request = self._next_request()
            self._low_disk_requests[request] = query
            self.notify_node(DatabaseRequest, request, *query.database, False, False, False, True)
            return
        machine.sessions[rqlited.pid].run(self, self.leases, self._answered, query)
        if query.at_rqlited and rqlited.replicated:
            self._after(timings.SUSPECT_AFTER, self._suspect, gate, query)

    def _answered(self, query: Query, outcome: Result, rows: list[int], count: int) -> None:
        """Carry a session's answer back to the worker, which takes the time of a loopback
        connection."""
        # Most queries at a follower end this way, so skipping the delay saves many events.
        if outcome == "not-leading":
            self._replied(query, outcome, rows, count)
            return
        self._after(
            _LOOPBACK_MIN + int(self._random() * _LOOPBACK_SPAN),
            self._replied,
            query,
            outcome,
            rows,
            count,
        )

    def arm_timeout(self, query: Query) -> None:
        due = query.begun + timings.QUERY_TIMEOUT
        if self._expires_at is None or due < self._expires_at:
            self._expires_at = due
            self._schedule.at(max(due, self._schedule.now), self.do, self._expire, due)

    def _expire(self, due: int) -> None:
        if due != self._expires_at:
            return  # an earlier timer has replaced this one
        self._expires_at = None
        oldest = self._schedule.now - timings.QUERY_TIMEOUT
        for query in list(self._in_flight):
            if query.begun > oldest:
                self.arm_timeout(query)
            else:
                self._leave(query)
                self.reject(query, "timeout", "rqlited did not answer in time")
        self.hops.expire(oldest)

    def _replied(self, query: Query, outcome: Result, rows: list[int], count: int) -> None:
        """Handle a session's result for a query: respond to the client, search for the leader, or
        retry."""
        if self.paused:
            self._held.append((self._replied, (query, outcome, rows, count)))
            return
        if query not in self._in_flight:
            # The query has timed out, or the worker has died.
            return
        gate = self._in_flight[query]
        self._leave(query)
        if outcome != "ok" and self._schedule.now >= gate.suspected_at + timings.SUSPECT_EVERY:
            self._after(timings.SUSPECT_AFTER, self._suspect, gate, query)
        if outcome == "ok":
            latency = _CLIENT_LATENCY_MIN + int(self._random() * _CLIENT_LATENCY_SPAN)
            self._after(latency, query.end, "ok", "", rows, count)
        elif outcome == "reset" and query.value:
            self.reject(query, "unknown", "rqlited ended under the write")
        elif outcome == "storage-low":
            self.reject(query, "problem", "storage-low: the leader's node takes no writes")
        elif outcome in ("not-leading", "stalled") or query.stand_in:
            follows = outcome != "stalled"
            if isinstance(query, ForwardedQuery) and not (query.relays and follows):
                self.reject(query, "problem", NOT_LEADING if follows else "not-a-member: stalled")
            else:
                self.hops.search(query, follows)
        elif self.retry(query, query.begun + timings.QUERY_TIMEOUT):
            # The query is safe to repeat, and the next try may find another leader.
            pass
        elif outcome == "error":
            self.reject(query, "problem", "rqlited returned an error")
        else:
            self.reject(query, "timeout", "no connection")

    def _suspect(self, gate: WorkerGate, query: Query) -> None:
        """Report to the node that the database's leader may have failed, if this query is still
        unanswered. Each gate reports that at most once in ``SUSPECT_EVERY``."""
        now = self._schedule.now
        if self.alive and not self.paused and query.verdict is None:
            if now < query.begun + timings.ROUND_TRIPS * self.lag():
                self._after(timings.SUSPECT_AFTER, self._suspect, gate, query)
            elif now >= gate.suspected_at + timings.SUSPECT_EVERY:
                gate.suspected_at = now
                self.notify_node(LeaderSuspected, gate.incarnation)

    def _leave(self, query: Query) -> None:
        """Count a query as no longer in flight. If it was the last one at a closed gate, notify the
        node."""
        gate = self._in_flight.pop(query)
        gate.in_flight -= 1
        query.at_rqlited = False
        if gate.in_flight == 0 and not gate.open:
            self.notify_node(GateAck, self.number, gate.incarnation, gate.revision, 0)
            if (
                self._gates_by_name.get(gate.database) is not gate
                and self._gates.get(gate.incarnation) is gate
            ):
                del self._gates[gate.incarnation]
        elif not gate.reporting and not gate.in_flight:
            self._report_soon(gate)

    def _report_soon(self, gate: WorkerGate) -> None:
        gate.reporting = True
        wait = gate.reported_at + timings.USED_EVERY - self._schedule.now
        if wait <= 0:
            self._report(gate)
        else:
            self._schedule.after(wait, self.do, self._report, gate)

    def _report(self, gate: WorkerGate) -> None:
        gate.reporting = False
        gate.reported_at = self._schedule.now
        self.notify_node(Used, self.number, gate.incarnation, gate.unreported, gate.in_flight)
        gate.unreported = 0

    def inside(self, incarnation: str) -> int:
        """Return how many queries this worker has in flight for the incarnation. The checks use
        this, because the number that the worker has last reported to its node may be stale."""
        gate = self._gates.get(incarnation)
        return gate.in_flight if gate is not None else 0

    # Ending.

    def lapse(self) -> None:
        """Stop admitting queries, and reject those that wait at closed gates, because the node has
        sent nothing for ``CHANNEL_LEASE``."""
        self.leased = False
        self.do(self._reject_waiting)

    def _reject_waiting(self) -> None:
        for key in list(self._waiting):
            for query in self._waiting.pop(key):
                self.reject(query, "problem", _LOST_NODE)

    def renew(self) -> None:
        """Admit queries again after :meth:`lapse`, because the node's messages arrive again."""
        self.leased = True

    def pause(self) -> None:
        self.paused = True
        self.machine.count_accepting()

    def resume(self) -> None:
        self.paused = False
        self.machine.count_accepting()
        held, self._held = self._held, []
        for call, arguments in held:
            self.do(call, *arguments)

    def stop(self) -> None:
        """Handle SIGTERM. The worker accepts no new queries, finishes those in flight, and exits
        after the drain time at the latest."""
        self.serving = False
        self.machine.count_accepting()
        self._schedule.after(timings.WORKER_DRAIN, self.die)
        self._stop_when_empty()

    def _stop_when_empty(self) -> None:
        if (self._in_flight or self.hops.busy) and not self.paused:
            self._schedule.after(10_000, self._stop_when_empty)
        elif not self.paused:
            self.die()

    def die(self) -> None:
        """End the worker's process. The outcome of every pending query becomes unknown."""
        if not self.alive:
            return
        self.alive = self.serving = False
        unfinished = (*self._held, *self._host.forget(self))
        unsubmitted = [arguments[0] for call, arguments in unfinished if call == self.submit]
        waiting = [query for queries in self._waiting.values() for query in queries]
        in_flight = list(self._in_flight)
        self._in_flight.clear()
        self._waiting.clear()
        for query in (*unsubmitted, *waiting, *in_flight, *self.hops.die(), *self.sealed.die()):
            query.end("unknown", "the worker died", NO_ROWS, 0)
        for sessions in self.machine.sessions.values():
            if sessions.writer is not None and sessions.writer.worker is self:
                sessions.writer.die()
        self.machine.worker_exited(self.number)
