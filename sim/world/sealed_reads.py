"""Serves reads of hibernating databases from their sealed copies, as a gateway worker does.

A worker reads a copy only while it has the node's permit. When that is revoked, it interrupts all
readers and acknowledges once none is left (P34). If the copy has changed, the query takes the
ordinary path. On a node without a replica, that path leads to a member's copy.

A *sealed copy* is the database file that a replica left when all members stopped at the same Raft
index. The *ordinary path* is that of any other query, and may wake the database.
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
    that its answer no longer counts. ``opens`` is ``directory.opens`` at the start of the read: if
    the two differ later, an rqlited has opened the files meanwhile."""

    permit: SealedCopy
    directory: Directory
    opens: int
    rows: list[int]
    query: Query | None


class SealedReads:
    """The reads of sealed copies in one gateway worker, both those that wait for the node's permit
    and those that are running."""

    def __init__(self, worker: Gateway, machine: Site, hops: Hops) -> None:
        self._worker = worker
        self._machine = machine
        self._hops = hops
        self._schedule = machine.schedule
        self._rng = machine.streams["sealed"]
        self._closed: dict[str, int] = {}
        """A database's id → the sequence number (``SealedCopy.revision``) of the node's last
        message that revoked the permit to read its sealed copy."""
        self._being_checked: dict[Database, list[Query]] = {}
        """For each database, the queries that wait while the node checks whether its sealed copy is
        current."""
        self._awaiting_check: dict[Database, list[Query]] = {}
        """For each database, the queries that arrived after the node's current check of the sealed
        copy had begun. They wait for the next check."""
        self._retrying: list[Query] = []
        self._readers: list[Reader] = []

    def take(self, query: Query) -> None:
        """Handle a read that may use a sealed copy, while no local replica is open for queries. The
        read is forwarded if the worker knows other nodes that serve the database. Otherwise the
        node is asked for a permit to read the local copy."""
        if self._hops.take(query):
            # If no member is reachable, the retry must request a route instead of a sealed copy.
            query.current = True
            return
        self._schedule.after(timings.SEALED_TIMEOUT, self._worker.do, self._check_timed_out, query)
        self._awaiting_check.setdefault(query.database, []).append(query)
        self._request_check(query.database)

    def _request_check(self, database: Database) -> None:
        """Ask the node to check that the copy is current, for all queries that wait for that. Only
        one check per database is in progress at a time."""
        if database in self._awaiting_check and database not in self._being_checked:
            self._being_checked[database] = self._awaiting_check.pop(database)
            self._worker.notify_node(ReadSealed, self._worker.number, *database)

    def _check_timed_out(self, query: Query) -> None:
        """Send a query along the ordinary path if it is still waiting for the node's permit."""
        for waiting in (self._being_checked, self._awaiting_check):
            if query in waiting.get(query.database, ()):
                waiting[query.database].remove(query)
                self._submit_as_ordinary(query)

    def _submit_as_ordinary(self, query: Query) -> None:
        """Give up on the sealed copy, and submit the query again as one that needs an awake
        database."""
        query.current = True
        self._worker.submit(query)

    # Messages from the node.

    def learn(self, permit: SealedCopy) -> None:
        """Handle the node's message that grants, denies or revokes the permit to read a sealed
        copy."""
        database = (permit.app, permit.name)
        if permit.incarnation and not permit.open:
            self._close(permit)  # A revocation is not the response to a check.
            return
        if permit.hops:
            self._hops.learn(database, permit.hops)
        for query in self._being_checked.pop(database, ()):
            if permit.open:
                self._read(query, permit)
            else:
                self._retry(query, permit)
        self._request_check(database)

    def _close(self, permit: SealedCopy) -> None:
        """Handle the revocation of a permit: acknowledge it, interrupt the readers of that copy,
        and retry their queries."""
        self._closed[permit.incarnation] = permit.revision
        readers = [
            reader for reader in self._readers if reader.permit.incarnation == permit.incarnation
        ]
        self._acknowledge(permit.incarnation)
        for reader in readers:
            query, reader.query = reader.query, None
            self._schedule.after(
                between(self._rng, timings.INTERRUPT), self._worker.do, self._end, reader
            )
            if query is not None:
                self._retry(query, permit)

    def _retry(self, query: Query, closed: SealedCopy) -> None:
        """Handle a query whose permit was revoked or denied. If the node says that a retry may
        succeed, the query is retried for a short time. Otherwise it waits for a wake."""
        waited = query.paused
        if closed.retry and waited < timings.SEALED_RETRY[1]:
            self._retrying.append(query)
            pause = max(waited, timings.SEALED_RETRY[0])
            query.paused += pause
            self._schedule.after(pause, self._worker.do, self._submit_retry)
        else:
            self._submit_as_ordinary(query)

    def _submit_retry(self) -> None:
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
        return self._closed.get(permit.incarnation, -1) >= permit.revision and not self.reading(
            permit.incarnation
        )

    # Reading.

    def _read(self, query: Query, permit: SealedCopy) -> None:
        directory = self._machine.disk.sealed_file(permit.incarnation)
        if directory is None or not self._worker.leased:
            self._submit_as_ordinary(query)
            return
        rows = directory.values[: max(0, directory.folded - directory.torn)]
        if directory.retained is not None:
            rows = directory.retained
        reader = Reader(permit, directory, directory.opens, rows, query)
        self._readers.append(reader)
        took = query.lasts or between(self._rng, timings.SEALED_READ)
        self._schedule.after(took, self._worker.do, self._end, reader)

    def _end(self, reader: Reader) -> None:
        """Close a reader that has finished or was interrupted. Its query is answered only if the
        copy is still unchanged, and the worker is still in contact with its node."""
        if reader not in self._readers:
            return
        self._readers.remove(reader)
        incarnation = reader.permit.incarnation
        query = reader.query
        if query is None:
            if not self.reading(incarnation):
                self._acknowledge(incarnation)
        elif reader.directory.opens != reader.opens or not self._worker.leased:
            self._submit_as_ordinary(query)
        else:
            query.sealed = True
            # A real worker reports only after many reads of a sealed copy. The model reports every
            # read.
            self._worker.notify_node(SealedReadServed, incarnation)
            query.incarnation = incarnation
            query.generation = reader.directory.generation
            latency = between(self._rng, timings.TO_GATEWAY)
            self._schedule.after(latency, query.end, "ok", "", reader.rows, len(reader.rows))

    def die(self) -> list[Query]:
        """Forget all queries and readers, because the worker has exited. Returns the queries that
        have had no answer."""
        queues = (
            *self._being_checked.values(),
            *self._awaiting_check.values(),
            self._retrying,
        )
        waiting = [query for queries in queues for query in queries]
        waiting += [reader.query for reader in self._readers if reader.query is not None]
        for queries in (self._being_checked, self._awaiting_check):
            queries.clear()
        self._readers.clear()
        self._retrying = []
        return waiting
