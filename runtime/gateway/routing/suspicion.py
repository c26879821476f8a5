"""Reports a database's leader to the node when a call is slow, or finds no leader.

The node then has the leader checked, and starts an election if it is dead
(``specs/design/hibernation.md#elections``). A check takes several TLS handshakes. With a fixed time
for "slow", a machine that is merely busy would check all its leaders all the time, and become
busier. So the threshold follows the duration of recent successful calls, and grows when the node
lags.

The first call after a wake is always slow, since it starts a sandbox and a writer. But the start of
rqlited has just shown that there is a leader, so it counts as a check: a report is deferred, and is
sent only if the call is still waiting then.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from protocol.workers import LeaderSuspected
from runtime.common.channel.lag import Lag
from runtime.gateway.database.gates import Permit

SUSPECT_AFTER_S: Final = 0.1
"""A call counts as slow after this time, or after twice the duration of the slowest recent
successful call if that is longer."""
SUSPECT_BY_S: Final = 1.0
"""A call always counts as slow after this time, however slow recent calls were, unless the node
lags."""
SUSPECT_EVERY_S: Final = 0.5
"""The minimum interval between two reports of one database's leader as suspect. No report is sent
for this long after its rqlited has started either."""
_RECENT_S: Final = 10.0
_POLL_S: Final = 0.05


class Suspicion:
    """Watches the calls of one worker, and asks the node to check a database's leader when a call
    is slow. ``send`` queues a frame for the node."""

    def __init__(self, send: Callable[[LeaderSuspected], None], lag: Lag) -> None:
        self._lag = lag
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._reported: dict[str, float] = {}
        """The loop time at which each database's leader was last reported as suspect, by
        incarnation."""
        self._started: dict[str, tuple[int, float]] = {}
        """For each incarnation, the number of its current rqlited process, and the loop time at
        which that process first admitted queries."""
        self._began: dict[Permit, float] = {}
        """The calls in flight, each with the loop time at which it began."""
        self._watched: dict[Permit, float] = {}
        """The calls in flight for which the leader has not been reported yet, each with the loop
        time at which it began. The oldest is first."""
        self._timer_is_set = False
        self._slowest_s = 0.0
        """The duration in seconds of the slowest recent successful call."""
        self._slowest_until = 0.0
        """The loop time until which the call behind ``_slowest_s`` counts as recent."""

    def opened(self, incarnation: str, run: int) -> None:
        """Record when the rqlited process with the number ``run`` began to admit queries. Later
        calls for the same process are ignored, because its gate also reopens for reasons that do
        not prove that there is a leader."""
        if incarnation not in self._started or self._started[incarnation][0] != run:
            self._started[incarnation] = run, self._loop.time()

    def watch(self, permit: Permit) -> None:
        """Begin to time the call that holds ``permit``. If it turns out to be slow, its database's
        leader is reported to the node. All calls share one timer."""
        self._began[permit] = self._watched[permit] = self._loop.time()
        if not self._timer_is_set:
            self._timer_is_set = True
            self._loop.call_later(SUSPECT_AFTER_S, self._report_slow_calls)

    def end(self, permit: Permit, *, served: bool) -> None:
        """Stop watching a call. ``served`` says whether a member has answered it."""
        self._watched.pop(permit, None)
        now = self._loop.time()
        seconds = now - self._began.pop(permit, now)
        if served and (seconds >= self._slowest_s or now >= self._slowest_until):
            self._slowest_s = seconds
            self._slowest_until = now + _RECENT_S

    def _report_slow_calls(self) -> None:
        now = self._loop.time()
        slow_s = SUSPECT_AFTER_S
        if now < self._slowest_until:
            slow_s = min(max(slow_s, 2 * self._slowest_s), SUSPECT_BY_S)
        for permit, began in [*self._watched.items()]:
            if began + SUSPECT_AFTER_S <= now:
                slow_s = self._lag.stretched(slow_s)
            if began + slow_s > now:
                break
            self.report(permit.incarnation)
            # A report from before this call does not count, because the leader may have died since.
            if self._reported.get(permit.incarnation, -math.inf) >= began:
                del self._watched[permit]
        self._timer_is_set = bool(self._watched)
        if self._timer_is_set:
            self._loop.call_later(_POLL_S, self._report_slow_calls)

    def report(self, incarnation: str) -> None:
        """Ask the node to check this database's leader, unless it was asked, or the local rqlited
        has started, within the last :data:`SUSPECT_EVERY_S`."""
        now = self._loop.time()
        _, started_at = self._started.get(incarnation, (0, -math.inf))
        if now >= max(started_at, self._reported.get(incarnation, -math.inf)) + SUSPECT_EVERY_S:
            self._reported[incarnation] = now
            self._send(LeaderSuspected(0, incarnation))

    def forget(self, incarnation: str) -> None:
        self._reported.pop(incarnation, None)
        self._started.pop(incarnation, None)
