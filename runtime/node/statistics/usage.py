"""What this node has seen clients do: their requests, and the wakes that these caused (R62).

Totals begin with the process, as Prometheus expects. The counts of each database are saved, and
survive a restart. They belong to an incarnation, so a name that does not exist takes no memory, and
a name that is created again begins at zero. The same holds for the statistics of statements, which
are not saved.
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
"""For how long a database is reported as over its share, after it last reached its fair share of
one of a worker's resources."""
RECENT_MINUTES: Final = 10
REPEATED_WAKES: Final = 60
"""The status suggests other settings if at least this many wakes of the last ``RECENT_MINUTES``
were of databases that had already been woken in that time. So many wakes take about a tenth of a
core."""
_FIRST_EPOCH: Final = 1
"""The ballot number (epoch) in the record of a new database. A hibernation raises it, so an active
database with this number has never hibernated."""
_FAILED_WAKES: Final = {"wake refused": "no-room", "wake failed": "not-started"}


class Use(msgspec.Struct, array_like=True):
    """The use of one database, as one node has seen it."""

    queries: int = 0
    """The number of requests for this database that clients have sent to this node's gateway."""
    last_used: int = 0
    """The time of the last use in Unix seconds, or 0 if there has been none."""
    wakes: int = 0
    """How often the replica on this node has been woken."""
    hourly: dict[int, int] = msgspec.field(default_factory=dict[int, int])
    """The number of wakes in each recent hour. The keys are hours since 1970."""


class Usage:
    """The usage counters of this node. ``databases`` holds what earlier processes have counted, by
    incarnation. ``wall`` returns the time in Unix seconds."""

    def __init__(self, engine: Node, databases: dict[str, Use], wall: Callable[[], float]) -> None:
        self._engine = engine
        self._wall = wall
        self.databases = databases
        self.statements = Store()
        self._erased: dict[tuple[str, str], float] = {}
        """The monotonic time at which each recently erased database was erased, by application and
        name."""
        self._over_share: dict[tuple[str, str, str], tuple[float, int]] = {}
        """When a database last reached its fair share of a resource, in Unix seconds, and how often
        it has done so. The key is the application, the database's name and the resource."""
        self._most_wakes = Counter[int]()
        """Hours since 1970 → the most wakes that one database had in that hour."""
        for use in databases.values():
            for hour, wakes in use.hourly.items():
                self._most_wakes[hour] = max(self._most_wakes[hour], wakes)
        self._recent_wakes = deque[tuple[float, str]]()
        """The time and the incarnation of each wake of the last ``RECENT_MINUTES``."""
        self.recent = Counter[int]()
        """The number of requests in each recent interval of :data:`STEP` seconds. The key is the
        Unix time divided by :data:`STEP`."""
        self._requests = Counter[tuple[str, int, str]]()
        self._bytes = {"received": 0, "sent": 0}
        self._durations = {what: Histogram() for what in ("request", "create", "wake", "sleep")}
        self._failed_wakes = dict.fromkeys(_FAILED_WAKES.values(), 0)
        self._sleep_began: dict[str, int] = {}
        """For each database that is falling asleep, the time at which its hibernation was
        committed, on the engine's clock. The key is the database's internal name."""

    @property
    def hour(self) -> int:
        return int(self._wall()) // HOUR

    @property
    def step(self) -> int:
        return int(self._wall()) // STEP

    def served(self, report: Served) -> None:
        """Add a gateway worker's report of the requests that it has served to the counters."""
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
        """Return the databases that have reached their fair share of some resource of a worker in
        the last :data:`OVER_SHARE_S` seconds. Those that have done so most often come first."""
        since = self._wall() - OVER_SHARE_S
        self._over_share = {key: last for key, last in self._over_share.items() if last[0] > since}
        pools: dict[tuple[str, str], list[str]] = {}
        for app, name, pool in sorted(self._over_share, key=lambda key: -self._over_share[key][1]):
            pools.setdefault((app, name), []).append(pool)
        return [OverShare(*tenant, sorted(of)) for tenant, of in pools.items()]

    def erase(self, app: str, name: str) -> None:
        """Delete the statement statistics of an erased database. Workers' reports that began before
        now are ignored for this name from here on."""
        self.statements.remove(app, name)
        self._erased[app, name] = time.monotonic()

    def decided(self, decision: Decision) -> None:
        """Update the counts and durations of creations, wakes and hibernations from a decision that
        the engine has logged."""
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
            self._sleep_began[internal] = now
        elif event == "hibernated" and internal in self._sleep_began:
            self._durations["sleep"].observe((now - self._sleep_began.pop(internal)) / 1e6)

    def _woken(self, decision: Decision) -> None:
        """Count the engine's event ``woken`` as a wake. The event also occurs when a replica
        restarts before its database has ever hibernated, and is then ignored. A fork begins in
        hibernation, so its first start does count."""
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
        """Return advice for the status if many recent wakes were of the same databases, and a
        higher ``database.max_databases`` or ``database.hibernation_timeout`` would have avoided
        them. Otherwise return an empty list."""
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
        advice = (
            f"To save their CPU time, set {' and '.join(changes)}. That takes about {memory} MiB "
            "more memory on this node."
        )
        return [Finding("info", "frequent-wakes", summary, advice, databases=len(woken))]

    def forget(self) -> None:
        """Delete the counts of dropped databases, and all other entries that are too old to be
        shown or needed."""
        state = self._engine.state
        oldest = self.step - STEPS
        for incarnation in [key for key in self.databases if key not in state.records]:
            del self.databases[incarnation]
        self.statements.keep(state.records)
        self.over_share()  # This forgets the old entries.
        self._erased = {
            name: at for name, at in self._erased.items() if at > time.monotonic() - HOUR
        }
        for internal in [name for name in self._sleep_began if name not in state.by_name]:
            del self._sleep_began[internal]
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
