"""The queries that have passed the gate of a paused replica (P80).

A worker sends nothing to a paused rqlited. A read at the leader waits until the node has confirmed
the pause, and then uses the files. A write or a stand-in requests a resume, and waits for the gate
to change. A follower runs no other query, so the gateway searches for the leader.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from attrs import Factory, define

from protocol.inputs import ReadPaused, ResumeNeeded
from sim import timings
from sim.schedule import Schedule
from sim.world.gateway import Gateway
from sim.world.query import Query


@define(eq=False)
class Confirmation:
    """A request for a confirmation, and the reads that may use its response."""

    token: int
    strong: bool
    sent_at: int
    reads: list[Query] = Factory(list[Query])


@define(eq=False)
class PausedGate:
    """The waiting queries of one worker, from one change of a gate to the next."""

    worker: Gateway
    schedule: Schedule
    incarnation: str
    leads: bool
    tokens: Iterator[int]
    read_files: Callable[[Query], None]
    not_leading: Callable[[Query], None]
    _waiting: dict[Query, bool] = Factory(dict[Query, bool])
    """Each waiting query, and whether it needs a resume."""
    _requested: dict[bool, Confirmation] = Factory(dict[bool, Confirmation])
    """The open request for strong reads, and that for default reads."""
    _leased_until: int = -1
    _resuming: bool = False

    def take(self, query: Query) -> None:
        needs_rqlited = bool(query.value) or query.stand_in
        if not (self.leads or query.stand_in):
            self.not_leading(query)
        elif not (needs_rqlited or query.strong) and self.schedule.now <= self._leased_until:
            self.read_files(query)
        else:
            self._waiting[query] = needs_rqlited
            self.schedule.after(timings.PAUSED_TIMEOUT, self.worker.do, self._expire, query)
            if not needs_rqlited:
                self._read(query)
            elif not self._resuming:
                self._request_resume(timings.PAUSED_RETRY)

    def _read(self, query: Query) -> None:
        """Let a read share the open request if the response will be recent enough for it. Otherwise
        the read waits for the next request."""
        request = self._requested.get(query.strong)
        if request is None:
            self._request(query.strong)
        elif not query.strong and self.schedule.now <= request.sent_at + timings.WORKER_LEASE:
            request.reads.append(query)

    def _request(self, strong: bool) -> None:
        reads = [
            query
            for query, needs_rqlited in self._waiting.items()
            if not needs_rqlited and query.strong == strong
        ]
        if reads:
            request = Confirmation(next(self.tokens), strong, self.schedule.now, reads)
            self._requested[strong] = request
            self._send(request, timings.PAUSED_RETRY)

    def _send(self, request: Confirmation, backoff: int) -> None:
        if self._requested.get(request.strong) is request:
            fields = self.worker.number, self.incarnation, request.token, request.strong
            self.worker.notify_node(ReadPaused, *fields)
            self.schedule.after(backoff, self.worker.do, self._send, request, 2 * backoff)

    def on_confirmed(self, token: int) -> None:
        for request in [it for it in self._requested.values() if it.token == token]:
            if not request.strong:
                self._leased_until = request.sent_at + timings.WORKER_LEASE
            for query in request.reads:
                del self._waiting[query]
                self.read_files(query)
            self._replace(request)

    def _replace(self, request: Confirmation) -> None:
        del self._requested[request.strong]
        self._request(request.strong)

    def _request_resume(self, backoff: int) -> None:
        self._resuming = any(self._waiting.values())
        if self._resuming:
            self.worker.notify_node(ResumeNeeded, self.incarnation)
            self.schedule.after(backoff, self.worker.do, self._request_resume, 2 * backoff)

    def _expire(self, query: Query) -> None:
        if self._waiting.pop(query, None) is None:
            return
        request = self._requested.get(query.strong)
        if request is not None and query in request.reads:
            request.reads.remove(query)
            if not request.reads:
                self._replace(request)
        self.not_leading(query)

    def end(self) -> list[Query]:
        """Stop all requests, because the gate has changed. Returns the queries that still wait."""
        waiting = list(self._waiting)
        self._waiting.clear()
        self._requested.clear()
        return waiting
