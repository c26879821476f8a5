"""Counts client requests in one worker, and reports them to the node (R62).

A request counts once, at the gateway that its client used. Reports are deltas, so the node can sum
all workers, and no count is lost when a worker is replaced.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Final

from runtime.common.channel.frames import Served
from runtime.common.channel.histogram import Histogram
from runtime.common.channel.tally import NO_STATEMENT, DatabaseTallies, Tally
from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.requests.calls import Call
from runtime.common.requests.rates import Rates
from runtime.common.requests.shares import Tenant
from runtime.common.sql.messages import Statement
from runtime.common.sql.normalization import UNKNOWN, normalized
from runtime.common.sql.sets import SYSTEM_APP
from runtime.gateway.log import Log

STATEMENTS_OF_DATABASE: Final = 64
"""The maximum number of distinct statements of one database in one report. Requests with further
statements count only towards their database."""
TALLIES: Final = 500
"""A report is sent to the node early once it has this many tallies (one for each distinct statement
of each database). That bounds the worker's memory and the size of the frame."""
NORMALIZING: Final = 0.05
"""The fraction of a worker's time that may be spent on normalizing one application's SQL for the
statistics, and also the allowed burst in seconds. Beyond that, the application's requests are
counted only by database, and not by statement."""
_CACHED_S: Final = 20e-6
"""A normalization that takes at most this long is taken for a cache hit, and is not charged to the
application's :data:`NORMALIZING` budget."""
_APPLICATIONS: Final = 10_000


class RequestMetrics:
    def __init__(self, config: WorkerConfig, send: Callable[[Served], None], log: Log) -> None:
        self._worker = config.worker
        self._slow_s = config.slow_query_s or float("inf")
        self._send = send
        self._log = log
        self._budgets = Rates[str](NORMALIZING, NORMALIZING, _APPLICATIONS)
        self._spent_until: dict[str, float] = {}
        self._clear()

    def _clear(self) -> None:
        self._outcomes = Counter[tuple[str, int, str]]()
        self._databases = Counter[tuple[str, str]]()
        self._over_share = Counter[tuple[str, str, str]]()
        self._durations = Histogram()
        self._received = self._sent = 0
        self._statements = defaultdict[tuple[str, str], dict[str, Tally]](dict)
        self._tallies = 0
        self._since = time.monotonic()

    def count_response(
        self, path: str, status: int, problem: str, seconds: float | None, sent: int
    ) -> None:
        """Count one response. ``path`` must be one of the gateway's own paths, or empty, so that no
        client can create new time series. ``seconds`` is the latency, or None for a long poll,
        whose waiting is intended. ``sent`` is the size of the body in bytes."""
        self._outcomes[path, status, problem] += 1
        if seconds is not None:
            self._durations.observe(seconds)
        self._sent += sent

    def count_call(self, call: Call) -> None:
        self._received += len(call.body)
        for database in call.named:
            self._databases[call.caller.app, database] += 1

    def over_share(self, tenant: Tenant, pool: str) -> None:
        """Count one occasion on which a tenant has reached its fair share of the resource pool
        named ``pool``."""
        self._over_share[*tenant, pool] += 1

    def record(
        self, call: Call, database: str, statements: list[Statement], seconds: float, error: str
    ) -> None:
        """Count one SQL request by its statements, and log it if it was slow.

        ``error``: a problem type, or empty if every statement has succeeded. It must not be empty
        if one has failed or was skipped, even if the response reports that with the status 200:
        the words of a text that SQLite has not accepted may be values.
        """
        app = call.caller.app
        began = time.monotonic()
        form = UNKNOWN
        if began >= self._spent_until.get(app, 0.0):
            form = normalized(statements)
            if (took := time.monotonic() - began) > _CACHED_S:
                self._spent_until[app] = began + self._budgets.owed(app, began, took)
        if seconds >= self._slow_s:
            self._log.slow_query(call.request_id, f"{app}/{database}", form, seconds, error)
        # An application's visitors can choose the names of missing databases, so those get no
        # tallies.
        if app == SYSTEM_APP or error == "no-such-database":
            return
        tallies = self._statements[app, database]
        fits = form.id in tallies or len(tallies) < STATEMENTS_OF_DATABASE
        if (tally := tallies.get(key := form.id if fits else NO_STATEMENT)) is None:
            tally = tallies[key] = Tally(form.shape)
            self._tallies += 1
        tally.requests += 1
        tally.seconds += seconds
        tally.max_seconds = max(tally.max_seconds, seconds)
        if error:
            tally.errors += 1
        else:
            tally.text = form.text
        if self._tallies >= TALLIES:
            self.report()

    def report(self) -> None:
        """Send the counts since the last report to the node, and reset them. A worker that has
        served nothing sends nothing."""
        if self._outcomes or self._statements or self._over_share:
            served = Served(
                self._worker,
                tuple((*outcome, count) for outcome, count in self._outcomes.items()),
                tuple((*database, count) for database, count in self._databases.items()),
                tuple(self._durations.counts),
                self._durations.seconds,
                self._received,
                self._sent,
                tuple(DatabaseTallies(*key, by_id) for key, by_id in self._statements.items()),
                self._since,
                tuple((*holder, count) for holder, count in self._over_share.items()),
            )
            self._send(served)
        now = time.monotonic()
        self._spent_until = {app: until for app, until in self._spent_until.items() if until > now}
        self._clear()
