"""Serves reads of hibernating databases from their sealed copies, as a gateway worker does.

A worker reads a copy only while it has the node's permit. When that is revoked, it interrupts all
readers and acknowledges once none is left (P34). If the copy has changed, the query takes the
ordinary path. On a node without a replica, that path leads to a member's copy.
"""

from __future__ import annotations

from attrs import define

from protocol.effects import SealedCopy
from protocol.inputs import ReadSealed, SealedAck, SealedReadServed
from sim import timings
from sim.rqlite.disk import Directory
from sim.streams import between
from sim.world.forwarding import Hops
from sim.world.gateway import Gateway
from sim.world.query import Query
from sim.world.site import Site

Database = tuple[str, str]


@define(eq=False)
class Reader:
    """One open connection to a sealed copy. ``query`` is None once the reader was interrupted, so
    that its answer no longer counts. ``opens`` is how often an rqlited had opened the directory
    when the read began, from which the reader detects a change."""

    permit: SealedCopy
    directory: Directory
    opens: int
    rows: list[int]
    query: Query | None


class SealedReads:
    """One worker's permits and readers."""

    def __init__(self, worker: Gateway, machine: Site, hops: Hops) -> None:
        self._worker = worker
        self._machine = machine
        self._hops = hops
        self._schedule = machine.schedule
        self._rng = machine.streams["sealed"]
        self._closed: dict[str, int] = {}
        """Incarnation → the generation under which its copy was closed last."""
        self._proving: dict[Database, list[Query]] = {}
        """Queries that wait while the node checks whether the copy is current."""
        self._later: dict[Database, list[Query]] = {}
        """Queries that arrived after that check began. They wait for the next check."""
        self._retrying: list[Query] = []
        self._readers: list[Reader] = []

    def take(self, query: Query) -> None:
        """Serve a query that accepts a sealed copy, while the gate is closed."""
        if self._hops.take(query):
            # If no member is reachable, the retry must request a route instead of a sealed copy.
            query.current = True
            return
        self._schedule.after(timings.SEALED_TIMEOUT, self._worker.do, self._unproven, query)
        self._later.setdefault(query.database, []).append(query)
        self._prove(query.database)

    def _prove(self, database: Database) -> None:
        """Ask the node to check that the copy is current, for all queries that wait for that. Only
        one check per database is in progress at a time."""
        if database in self._later and database not in self._proving:
            self._proving[database] = self._later.pop(database)
            self._worker.notify_node(ReadSealed, self._worker.number, *database)

    def _unproven(self, query: Query) -> None:
        for waiting in (self._proving, self._later):
            if query in waiting.get(query.database, ()):
                waiting[query.database].remove(query)
                self._ordinary(query)

    def _ordinary(self, query: Query) -> None:
        query.current = True
        self._worker.submit(query)

    # Messages from the node.

    def learn(self, permit: SealedCopy) -> None:
        database = (permit.app, permit.name)
        if permit.incarnation and not permit.open:
            self._close(permit)  # A revocation is not the response to a check.
            return
        if permit.hops:
            self._hops.learn(database, permit.hops)
        for query in self._proving.pop(database, ()):
            if permit.open:
                self._read(query, permit)
            else:
                self._retry(query, permit)
        self._prove(database)

    def _close(self, permit: SealedCopy) -> None:
        self._closed[permit.incarnation] = permit.generation
        inside = [
            reader for reader in self._readers if reader.permit.incarnation == permit.incarnation
        ]
        self._acknowledge(permit.incarnation)
        for reader in inside:
            query, reader.query = reader.query, None
            self._schedule.after(
                between(self._rng, timings.INTERRUPT), self._worker.do, self._end, reader
            )
            if query is not None:
                self._retry(query, permit)

    def _retry(self, query: Query, closed: SealedCopy) -> None:
        """Handle a query whose copy was closed or denied. It is retried for a short time if a
        start is imminent, and otherwise takes the ordinary path."""
        waited = self._schedule.now - query.begun
        if closed.retry and waited < timings.SEALED_RETRY[1]:
            self._retrying.append(query)
            self._schedule.after(max(waited, timings.SEALED_RETRY[0]), self._worker.do, self._again)
        else:
            self._ordinary(query)

    def _again(self) -> None:
        if self._retrying:
            self._worker.submit(self._retrying.pop(0))

    def _acknowledge(self, incarnation: str) -> None:
        ack = (incarnation, self._closed[incarnation], self.reading(incarnation))
        self._worker.notify_node(SealedAck, self._worker.number, *ack)

    def reading(self, incarnation: str) -> int:
        """Return how many connections to this incarnation's copy are open."""
        return sum(reader.permit.incarnation == incarnation for reader in self._readers)

    def closed(self, permit: SealedCopy) -> bool:
        """Return whether the worker has processed this revocation, and no reader is left."""
        return self._closed.get(permit.incarnation, -1) >= permit.generation and not self.reading(
            permit.incarnation
        )

    # Reading.

    def _read(self, query: Query, permit: SealedCopy) -> None:
        directory = self._machine.disk.directory(permit.incarnation)
        if directory is None or not self._worker.leased:
            self._ordinary(query)
            return
        rows = directory.values[: max(0, directory.folded - directory.torn)]
        if directory.retained is not None:
            rows = directory.retained
        reader = Reader(permit, directory, directory.opens, rows, query)
        self._readers.append(reader)
        took = query.lasts or between(self._rng, timings.SEALED_READ)
        self._schedule.after(took, self._worker.do, self._end, reader)

    def _end(self, reader: Reader) -> None:
        """Close a reader that has read everything or was interrupted. Its query is answered only if
        the copy is still unchanged, and the worker has its lease."""
        if reader not in self._readers:
            return
        self._readers.remove(reader)
        incarnation = reader.permit.incarnation
        query = reader.query
        if query is None:
            if not self.reading(incarnation):
                self._acknowledge(incarnation)
        elif reader.directory.opens != reader.opens or not self._worker.leased:
            self._ordinary(query)
        else:
            query.sealed = True
            # A real worker waits for many reads. One read stands for them here.
            self._worker.notify_node(SealedReadServed, incarnation)
            query.incarnation = incarnation
            query.generation = reader.directory.generation
            at = between(self._rng, timings.TO_GATEWAY)
            self._schedule.after(at, query.end, "ok", "", reader.rows, len(reader.rows))

    def die(self) -> list[Query]:
        """Forget all queries and readers, because the worker has exited. Returns the queries that
        have had no answer."""
        queues = (
            *self._proving.values(),
            *self._later.values(),
            self._retrying,
        )
        waiting = [query for queries in queues for query in queries]
        waiting += [reader.query for reader in self._readers if reader.query is not None]
        for queries in (self._proving, self._later):
            queries.clear()
        self._readers.clear()
        self._retrying = []
        return waiting
