"""Runs queries on a node's own replica: reads, and the single writer.

A query runs only if the local rqlited leads, or if this member stands in for a leader whose gateway
does not respond (``sim.world.forwarding``). Reads use the local files, so rqlited does not count
them. Writes are computed locally and appended to the log as *batches*. Each batch carries its
writer's *epoch*, which is a fencing token. A writer *takes over* by raising the epoch that the
database stores, after which the batches of earlier writers have no effect.

There are two simplifications. A stand-in waits for a row count instead of a batch count, and a
replica knows whether it has missed a batch, where the real writer checks with another member.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, Literal

from sim import timings
from sim.rqlite.entries import Batch, Entry, StateRow, Takeover
from sim.rqlite.member import NO_ROWS, Outcome
from sim.rqlite.raft import LAG
from sim.rqlite.rqlited import Rqlited
from sim.world.gateway import Gateway
from sim.world.leases import Leases
from sim.world.query import Query

Result = Outcome | Literal["not-leading", "stalled", "storage-low"]
"""How a session ends a query. After ``not-leading``, ``stalled`` and ``storage-low`` the query has
not run. ``stalled`` means that the local rqlited does not respond."""
Respond = Callable[[Query, Result, list[int], int], None]
"""The callback that ends a query in a session. It gets the query, the result, and for a read the
table's rows and how many of them the read saw."""
Call = tuple[Respond, Query]

_POLLS: Final = timings.APPLY_TIMEOUT // LAG
"""How often a member polls its replica for an entry before it gives up."""


class Sessions:
    """Runs the queries of one node's gateway on the files of one rqlited process."""

    def __init__(self, rqlited: Rqlited) -> None:
        self.writer: Writer | None = None
        self._rqlited = rqlited
        self._schedule = rqlited.host.schedule
        self._barrier_passed_at = -1
        """The value of ``rqlited.leaders_logged`` at the leader's last successful strong read, or
        -1. While the two are equal, the leader has not changed, and a read with a lease needs no
        strong read first."""
        self._stalled_at: int | None = None
        """The time from which a frozen rqlited counts as stalled, or None if the last query did not
        find it frozen."""

    def run(self, worker: Gateway, leases: Leases, respond: Respond, query: Query) -> None:
        """Run a query that ``worker`` has admitted through its gate. ``respond`` is called at most
        once, with the result. If it is never called, the worker times the query out."""
        rqlited = self._rqlited
        now = self._schedule.now
        query.at_rqlited = True
        if rqlited.frozen and rqlited.replicated and rqlited.alive:
            if self._stalled_at is None:
                self._stalled_at = now + timings.STALL_TIMEOUT
            if now >= self._stalled_at:
                respond(query, "stalled", NO_ROWS, 0)
            else:
                self._schedule.after(LAG, worker.do, self.run, worker, leases, respond, query)
            return
        self._stalled_at = None
        group = rqlited.group
        leads = rqlited.leader and rqlited.replayed
        if not rqlited.listening or group is None:
            respond(query, "refused", NO_ROWS, 0)
        elif not (leads or query.stand_in):
            respond(query, "not-leading", NO_ROWS, 0)
        elif query.value:
            if self.writer is None or not self.writer.worker.alive:
                self.writer = Writer(worker, rqlited)
            self.writer.write(respond, query)
        elif not leads or self._barrier_passed_at != rqlited.leaders_logged or query.strong:
            self._pass_barrier(respond, query)
        elif leases.covers(query.incarnation):
            self.read_files(respond, query)
        else:
            leases.wait(query.incarnation, partial(self._lease_wait_ended, respond, query))

    def _lease_wait_ended(self, respond: Respond, query: Query, is_covered: bool) -> None:
        if is_covered:
            self.read_files(respond, query)
        else:
            self._pass_barrier(respond, query)

    def _pass_barrier(self, respond: Respond, query: Query) -> None:
        """Make a strong read through rqlited (the *barrier*), and then run the query on the local
        files."""
        rqlited = self._rqlited
        trusted_at = rqlited.leaders_logged if rqlited.leader and rqlited.replayed else -1
        rqlited.read(self._barrier_passed, ((respond, query), trusted_at), strong=True)

    def read_files(self, respond: Respond, query: Query) -> None:
        """Run a read directly on the local files. The caller must know that they are current."""
        query.at_rqlited = False
        self._rqlited.read_files(respond, query, query.lasts)

    def require_barrier(self) -> None:
        """Make the next read begin with a strong read through rqlited, even if it has a lease. The
        worker calls this whenever the database's gate opens or closes."""
        self._barrier_passed_at = -1

    def _barrier_passed(
        self, context: tuple[Call, int], outcome: Outcome, _rows: list[int], count: int
    ) -> None:
        (respond, query), trusted_at = context
        if outcome == "ok":
            self._barrier_passed_at = max(self._barrier_passed_at, trusted_at)
            self._read(respond, query, count, _POLLS)
        else:
            respond(query, outcome, NO_ROWS, 0)

    def _read(self, respond: Respond, query: Query, count: int, polls: int) -> None:
        """Read the local replica once it has the ``count`` rows that the leader had at the strong
        read. The query fails if the replica still lacks them after ``polls`` more polls."""
        rqlited = self._rqlited
        directory = rqlited.directory
        if rqlited.leader or (len(directory.values) >= count and directory.complete):
            self.read_files(respond, query)
        elif polls:
            self._schedule.after(LAG, self._read, respond, query, count, polls - 1)
        else:
            respond(query, "error", NO_ROWS, 0)


class Writer:
    """The one writer of a database on a node. It lives in the worker that needed it first, and has
    at most one entry in flight. Writes that arrive meanwhile form the next batch."""

    def __init__(self, worker: Gateway, rqlited: Rqlited) -> None:
        self.worker = worker
        self._rqlited = rqlited
        self._schedule = rqlited.host.schedule
        self._last_state: StateRow | None = None
        """The database's state row (epoch and number of batches) after this writer's last entry.
        This is None if the writer has to take over, by raising the epoch, before its next batch."""
        self._queue: list[Call] = []
        self._running: list[Call] = []
        self._busy = False

    def write(self, respond: Respond, query: Query) -> None:
        self._queue.append((respond, query))
        if not self._busy:
            self._busy = True
            self.worker.do(self._next)

    def _next(self, polls: int = _POLLS) -> None:
        """Take the next step for the queued writes: take over as the database's writer, wait for
        the local replica to catch up, or send the writes as one batch."""
        oldest = self._schedule.now - timings.QUERY_TIMEOUT
        self._queue = [call for call in self._queue if call[1].begun > oldest]
        last_state = self._last_state
        directory = self._rqlited.directory
        if not self._queue:
            self._busy = False
        elif last_state is None or directory.state.epoch > last_state.epoch:
            self._send(Takeover(), self._taken_over)
        elif self._copy_shows(last_state):
            self._running, self._queue = self._queue, []
            rows = tuple(query.value for _, query in self._running)
            batch = Batch(rows, epoch=last_state.epoch, base=directory.state.batches)
            if lasts := sum(query.lasts for _, query in self._running):
                self._rqlited.read_files(self._responded, (self._computed, batch), lasts)
            else:
                self._computed(batch, "ok")
        elif polls:
            self._schedule.after(LAG, self.worker.do, self._next, polls - 1)
        else:
            self.reject("error")

    def _copy_shows(self, own: StateRow) -> bool:
        """Return whether the local replica has applied this writer's last entry. A follower lags,
        and writes computed from its data would overwrite newer rows."""
        directory = self._rqlited.directory
        return directory.state == own and directory.complete

    def _taken_over(self, takeover: Takeover, outcome: Outcome) -> None:
        if outcome == "ok":
            self._last_state = takeover.result
            self._next()
        else:
            # Only the takeover was sent. So even if its outcome is unknown (``reset``), the writes
            # have certainly not run.
            self.reject("error" if outcome == "reset" else outcome)

    def _computed(self, batch: Batch, outcome: Outcome) -> None:
        if outcome == "ok":
            self._send(batch, self._committed)
        else:
            self._finish("refused")

    def _committed(self, batch: Batch, outcome: Outcome) -> None:
        if outcome == "reset":
            self._resolve(batch, self._schedule.now + timings.LEADER_TIMEOUT)
        elif outcome != "ok":
            self._finish(outcome)
        elif batch.fenced(batch.result):
            self._last_state = None
            self._running, self._queue = [], self._running + self._queue
            self._next()
        else:
            self._last_state = batch.result
            self._finish("ok")

    def _resolve(self, batch: Batch, deadline: int) -> None:
        """Find out whether a batch with an unknown outcome was applied. The batch is never sent
        again. Instead a takeover ends its epoch, so that it cannot be applied later, and the
        resulting state row shows what happened. The next epoch may be another writer's, so this
        writer takes over again before its next batch."""
        self._last_state = None
        if self._schedule.now >= deadline - timings.LEADER_TIMEOUT + timings.DIVERT_AFTER:
            queued, self._queue = self._queue, []
            for respond, query in queued:
                respond(query, "not-leading", NO_ROWS, 0)

        def resolved(takeover: Takeover, outcome: Outcome) -> None:
            state = takeover.result
            if outcome == "ok" and state.epoch == batch.epoch + 1:
                self._finish("ok" if state.began > batch.base else "error")
            elif outcome in ("ok", "refused") or self._schedule.now >= deadline:
                self._finish("reset")
            else:
                self._schedule.after(LAG, self.worker.do, self._resolve, batch, deadline)

        self._send(Takeover(where=batch.epoch), resolved)

    def _send[E: Entry](self, entry: E, then: Callable[[E, Outcome], None]) -> None:
        self._rqlited.append(self._responded, (then, entry), entry)

    def _responded(
        self,
        context: tuple[Callable[..., None], Entry],
        outcome: Outcome,
        _rows: list[int],
        _n: int,
    ) -> None:
        self.worker.do(*context, outcome)

    def reject(self, outcome: Outcome) -> None:
        """Fail all running and queued writes, because this member cannot write now. None of them
        has had any effect."""
        self._last_state = None
        self._running, self._queue = self._running + self._queue, []
        self._finish(outcome)

    def _finish(self, outcome: Outcome) -> None:
        running, self._running = self._running, []
        for respond, query in running:
            respond(query, outcome, NO_ROWS, 0)
        self._next()

    def die(self) -> None:
        """End all writes with an unknown outcome, because the writer's worker has exited."""
        for respond, query in (*self._running, *self._queue):
            respond(query, "reset", NO_ROWS, 0)
        self._running = []
        self._queue = []
