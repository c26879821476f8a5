"""What this node has seen clients do: their requests, and the wakes that these caused (R62).

Totals begin with the process, as Prometheus expects. The counts of each database outlive it. They
belong to an incarnation, so a name that does not exist takes no memory, and a name that is created
again begins at zero. The same holds for the statistics of statements, which are not saved.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable
from typing import Any, Final

import attrs
import msgspec

from protocol import limits
from protocol.cluster import directory
from protocol.effects import Decision
from protocol.node import Node
from protocol.replica import admission
from protocol.report.advice import Finding
from runtime.common.channel.frames import Served
from runtime.common.channel.histogram import Histogram
from runtime.common.operations.statistics import OverShare
from runtime.node.statistics.store import Store

HOUR: Final = 3600
HOURS: Final = 24
"""The wakes of a database are remembered for this many hours."""
STEP: Final = 10
STEPS: Final = 90
"""Recent requests are counted in ``STEPS`` intervals of ``STEP`` seconds each."""
OVER_SHARE_S: Final = 60
"""A database is named for this long after it has reached its share of a pool."""
RECENT_MINUTES: Final = 10
REPEATED_WAKES: Final = 60
"""The status suggests other settings if so many wakes of the last ``RECENT_MINUTES`` were not the
first of their database in that time. Such wakes take about a tenth of a core."""
_FIRST_EPOCH: Final = 1
"""The epoch of a database until its first sleep."""
_FAILED_WAKES: Final = {"wake refused": "no-room", "wake failed": "not-started"}


class Use(msgspec.Struct, array_like=True):
    """The use of one database, as one node has seen it."""

    queries: int = 0
    """Requests that clients sent to the gateway of this node."""
    last_used: int = 0
    """The time of the last use in Unix seconds, or 0 if there has been none."""
    wakes: int = 0
    """How often the replica on this node has been woken."""
    hourly: dict[int, int] = msgspec.field(default_factory=dict[int, int])
    """Hours since 1970 → the wakes in that hour."""


class Usage:
    """The usage counters of this node. ``databases`` holds what earlier processes have counted, by
    incarnation. ``wall`` returns the time in Unix seconds."""

    def __init__(self, engine: Node, databases: dict[str, Use], wall: Callable[[], float]) -> None:
        self._engine = engine
        self._wall = wall
        self.databases = databases
        self.statements = Store()
        self._erased: dict[tuple[str, str], float] = {}
        """Application and name → when it was erased, by the machine's monotonic clock."""
        self._over_share: dict[tuple[str, str, str], tuple[float, int]] = {}
        """Application, name and pool → when the share was last reached, in Unix seconds, and how
        often."""
        self._most_wakes = Counter[int]()
        """Hours since 1970 → the most wakes that one database had in that hour."""
        for use in databases.values():
            for hour, wakes in use.hourly.items():
                self._most_wakes[hour] = max(self._most_wakes[hour], wakes)
        self._recent_wakes = deque[tuple[float, str]]()
        """The time and the incarnation of each wake of the last ``RECENT_MINUTES``."""
        self.recent = Counter[int]()
        """Steps since 1970 → the requests in that step."""
        self._requests = Counter[tuple[str, int, str]]()
        self._bytes = {"received": 0, "sent": 0}
        self._durations = {what: Histogram() for what in ("request", "create", "wake", "sleep")}
        self._failed_wakes = dict.fromkeys(_FAILED_WAKES.values(), 0)
        self._falling: dict[str, int] = {}
        """Internal name → when it began to fall asleep, on the engine's clock."""

    @property
    def hour(self) -> int:
        return int(self._wall()) // HOUR

    @property
    def step(self) -> int:
        return int(self._wall()) // STEP

    def served(self, report: Served) -> None:
        """Add the report of a gateway worker."""
        for path, status, problem, count in report.outcomes:
            self._requests[path, status, problem] += count
            self.recent[self.step] += count
        self._durations["request"].add(report.durations, report.seconds)
        self._bytes["received"] += report.received
        self._bytes["sent"] += report.sent
        for app, name, count in report.databases:
            if (incarnation := self._engine.incarnation(app, name)) is not None:
                use = self.databases.setdefault(incarnation, Use())
                use.queries += count
                use.last_used = int(self._wall())
        for tallies in report.statements:
            # A worker reports by name, and a new database may already have the name of an erased
            # one. So a report that began before the erasure is ignored.
            erased = self._erased.get((tallies.app, tallies.name), 0.0) > report.since
            if not erased and (incarnation := self._engine.incarnation(tallies.app, tallies.name)):
                self.statements.add(tallies, incarnation)
        for app, name, pool, count in report.over_share:
            if self._engine.incarnation(app, name) is not None:
                _, before = self._over_share.get((app, name, pool), (0, 0))
                self._over_share[app, name, pool] = self._wall(), before + count

    def over_share(self) -> list[OverShare]:
        """Return the databases that have lately reached their share of a pool. Those that have done
        so most often come first."""
        since = self._wall() - OVER_SHARE_S
        self._over_share = {key: last for key, last in self._over_share.items() if last[0] > since}
        pools: dict[tuple[str, str], list[str]] = {}
        for app, name, pool in sorted(self._over_share, key=lambda key: -self._over_share[key][1]):
            pools.setdefault((app, name), []).append(pool)
        return [OverShare(*tenant, sorted(of)) for tenant, of in pools.items()]

    def erase(self, app: str, name: str) -> None:
        """Forget the statements of this name, also those that a worker has not reported yet."""
        self.statements.remove(app, name)
        self._erased[app, name] = time.monotonic()

    def decided(self, decision: Decision) -> None:
        """Count a decision of the engine."""
        event = decision.event
        internal = decision.database
        now = self._engine.now
        if event == "new database serves":
            self._durations["create"].observe(_seconds(decision, "creation_ms"))
        elif event == "woken":
            self._woken(decision)
        elif event in _FAILED_WAKES:
            self._failed_wakes[_FAILED_WAKES[event]] += 1
        elif event == "sleep committed":
            self._falling[internal] = now
        elif event == "hibernated" and internal in self._falling:
            self._durations["sleep"].observe((now - self._falling.pop(internal)) / 1e6)

    def _woken(self, decision: Decision) -> None:
        """Count a wake. A member that restarts before a new database has ever slept is *woken* too,
        but that is no wake. A fork begins asleep, so its first start is one."""
        record = directory.chosen(self._engine.state, decision.database)
        if record is None or (record.version.epoch, record.phase) == (_FIRST_EPOCH, "active"):
            return
        self._durations["wake"].observe(_seconds(decision, "wakeup_ms"))
        use = self.databases.setdefault(record.incarnation, Use())
        hour = self.hour
        use.wakes += 1
        use.hourly = {at: count for at, count in use.hourly.items() if at > hour - HOURS}
        use.hourly[hour] = use.hourly.get(hour, 0) + 1
        self._most_wakes[hour] = max(self._most_wakes[hour], use.hourly[hour])
        self._recent_wakes.append((self._wall(), record.incarnation))
        self._forget_old_wakes()

    def _forget_old_wakes(self) -> None:
        oldest = self._wall() - 60 * RECENT_MINUTES
        while self._recent_wakes and self._recent_wakes[0][0] < oldest:
            self._recent_wakes.popleft()

    def needless_wakes(self) -> list[Finding]:
        """Return a finding if more slots or a longer timeout would have saved many recent wakes."""
        self._forget_old_wakes()
        state = self._engine.state
        woken = {incarnation for _, incarnation in self._recent_wakes}
        repeated = len(self._recent_wakes) - len(woken)
        in_use = len(woken | state.awake)
        changes: list[str] = []
        if in_use > state.config.max_databases - admission.spare_slots(state):
            changes.append(f"database.max_databases to at least {admission.slots_for(in_use)}")
        if 0 < state.config.hibernation_timeout < 60 * RECENT_MINUTES * limits.SECOND:
            changes.append(f"database.hibernation_timeout to {RECENT_MINUTES}m")
        if repeated < REPEATED_WAKES or not changes:
            return []
        summary = (
            f"{repeated} of the {len(self._recent_wakes)} wakes of the last {RECENT_MINUTES} "
            "minutes were of databases that had been woken before in that time"
        )
        memory = (in_use - len(state.awake)) * limits.SLOT_MEMORY >> 20
        then = (
            f"To save their CPU time, set {' and '.join(changes)}. That takes about {memory} MiB "
            "more memory on this node."
        )
        return [Finding("info", "frequent-wakes", summary, then, databases=len(woken))]

    def forget(self) -> None:
        """Forget databases that were dropped, and steps that are no longer shown."""
        state = self._engine.state
        oldest = self.step - STEPS
        for incarnation in self.databases.keys() - state.records.keys():
            del self.databases[incarnation]
        self.statements.keep(state.records)
        self.over_share()  # This forgets the old entries.
        self._erased = {
            name: at for name, at in self._erased.items() if at > time.monotonic() - HOUR
        }
        for internal in [name for name in self._falling if name not in state.by_name]:
            del self._falling[internal]
        self.recent = Counter({at: count for at, count in self.recent.items() if at >= oldest})

    def totals(self) -> dict[str, Any]:
        """Return the totals that the metrics show. Their size does not grow with the number of
        databases."""
        wakes = self._most_wakes[self.hour], self._most_wakes[self.hour - 1]
        return {
            "requests": [[*outcome, count] for outcome, count in self._requests.items()],
            "request_bytes": self._bytes["received"],
            "response_bytes": self._bytes["sent"],
            "durations": {
                what: attrs.asdict(histogram) for what, histogram in self._durations.items()
            },
            "wakes_failed": self._failed_wakes,
            "database_hourly_wakes_max": max(wakes),
        }


def _seconds(decision: Decision, field: str) -> float:
    return float(dict(decision.fields)[field]) / 1000
