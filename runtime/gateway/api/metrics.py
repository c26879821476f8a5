"""Counts client requests in one worker, and reports them to the node (R62).

A request counts once, at the gateway that its client used. Reports are deltas, so the node can sum
all workers, and no count is lost when a worker is replaced.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from runtime.gateway.calls import Call
from runtime.gateway.frames import Served
from runtime.histogram import Histogram


class RequestMetrics:
    def __init__(self, worker: int, send: Callable[[Served], None]) -> None:
        self._worker = worker
        self._send = send
        self._clear()

    def _clear(self) -> None:
        self._outcomes = Counter[tuple[str, int, str]]()
        self._databases = Counter[tuple[str, str]]()
        self._durations = Histogram()
        self._received = self._sent = 0

    def count_response(
        self, path: str, status: int, problem: str, seconds: float, sent: int
    ) -> None:
        """``path``: one of ours, or empty, so that no client can make up new series."""
        self._outcomes[path, status, problem] += 1
        self._durations.observe(seconds)
        self._sent += sent

    def count_call(self, call: Call) -> None:
        self._received += len(call.body)
        for database in call.named:
            self._databases[call.app, database] += 1

    def report(self) -> None:
        """A quiet worker sends nothing."""
        if self._outcomes:
            served = Served(
                self._worker,
                tuple((*outcome, count) for outcome, count in self._outcomes.items()),
                tuple((*database, count) for database, count in self._databases.items()),
                tuple(self._durations.counts),
                self._durations.seconds,
                self._received,
                self._sent,
            )
            self._clear()
            self._send(served)
