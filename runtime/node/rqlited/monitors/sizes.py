"""Measures the sizes of databases and applications, and notifies the gateway of those that have
reached their size limit.

A running database is measured only when its WAL has changed, and a hibernating one once. So limits
cost nothing per query, but writes between two checks can exceed them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import filterfalse, islice
from typing import Final

from protocol.state.replica import Replica
from protocol.wire.records import Record
from runtime.common.machine import threads, timeouts
from runtime.common.machine.directories import Directories, ReplicaFiles, WalState
from runtime.common.machine.quota import Full, Quota
from runtime.common.pages import layout, outer
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.node.rqlited.running import Run
from runtime.node.rqlited.supervisor import Supervisor
from runtime.node.rqlited.wal import size

INTERVAL_S: Final = 0.25
MIN_BYTES: Final = 128 << 10
"""The bytes that an empty database takes on disk, including Raft's log. Each database counts as at
least this large, so that many empty ones also reach a limit."""
SLEEPING_BATCH: Final = 500
"""The most hibernating databases that one check measures for the first time. The limit spreads the
work after a start of the node, when no size is known yet."""
MAX_REPORTED: Final = 10_000
"""The most databases, and the most applications, that one message to the gateway lists as having
reached their size limit."""
_SMALL_GROWTH: Final = 256 << 10
"""If a database has grown by at most this many bytes, it is not checked for the staged, uncommitted
parts of a large transaction, because a single such part is larger."""
_UNREADABLE: Final = (OSError, FilesReplaced, ViewLost, outer.Damaged)


class SizeMonitor:
    """Tracks the size of each database and application on this node, and compares it with its
    limit.

    ``replicas`` is the engine's live mapping by incarnation. ``on_full`` is called whenever the set
    of full databases or applications changes. ``origin_size`` estimates the size of a database
    whose generation has not run here, such as a new fork, and returns None for others. It may
    block."""

    def __init__(
        self,
        supervisor: Supervisor,
        directories: Directories,
        replicas: dict[str, Replica],
        databases: Quota,
        applications: Quota,
        on_full: Callable[[Full], None],
        origin_size: Callable[[Record], int | None] = lambda _: None,
    ) -> None:
        self._supervisor = supervisor
        self._directories = directories
        self._replicas = replicas
        self._databases = databases
        self._applications = applications
        self._on_full = on_full
        self._origin_size = origin_size
        self._stale: set[str] = set()
        self._wal_states: dict[str, WalState] = {}
        """The size and modification time of each WAL at the last check, by incarnation."""
        self.sizes: dict[str, int] = {}
        """The size of each database in bytes, by incarnation. The most recently written one comes
        last."""
        self._large: dict[str, int] = {}
        """The entries of ``sizes`` for the databases that have reached their own size limit."""
        self._apps: dict[str, str] = {}
        """The application of each database, by incarnation."""
        self._counts: dict[str, int] = {}
        """The bytes that each database counts towards its application's limit, by incarnation."""
        self._app_bytes = Counter[str]()
        """The total bytes of each application's databases."""
        self.total = 0
        """The sum of ``sizes``."""
        self.full = Full()
        self._worklist = supervisor.worklists.create(self._on_exit)

    async def run(self) -> None:
        while True:
            await self.check()
            await timeouts.sleep_until_poll(INTERVAL_S)

    async def check(self) -> None:
        for run in self._worklist.take():
            self._measure_running(run)
        await self._measure_sleeping()
        databases = _most_recent(self._databases.full(self._large))
        applications = _most_recent(self._applications.full(self._app_bytes))
        full = Full(databases, applications)
        if full != self.full:
            self.full = full
            self._on_full(full)

    def room(self, app: str, without: str = "") -> int | None:
        """Return the bytes that an application may still store, not counting the incarnation
        ``without``. Returns None if the application has no limit."""
        limit = self._applications.limit(app)
        return limit - self._app_bytes[app] + self._counts.get(without, 0) if limit else None

    def changed(self, incarnation: str) -> None:
        """Measure this database again at the next check, because its contents have changed while it
        was not running, or its replica was removed."""
        self._stale.add(incarnation)

    def limit_changed(self, incarnation: str) -> None:
        """Compare a database's known size with its size limit again, because the limit may have
        changed."""
        if incarnation in self.sizes and incarnation in self._replicas:
            self._record(incarnation, self.sizes[incarnation])

    def fits_again(self, incarnation: str) -> bool:
        """Return whether the size limit of this database's application leaves room on this node for
        a second database of the same size, such as a fork."""
        room = self.room(self._apps[incarnation]) if incarnation in self._apps else None
        return room is None or self._counts[incarnation] <= room

    def _on_exit(self, run: Run) -> None:
        if self._wal_states.pop(run.spec.incarnation, None) is not None:
            self.changed(run.spec.incarnation)

    def _is_running(self, key: str) -> bool:
        run = self._supervisor.run_of(key)
        return run is not None and run.process is not None

    def _measure_running(self, run: Run) -> None:
        key = run.spec.incarnation
        if key in self._replicas and (written := run.wal_state) not in (
            None,
            self._wal_states.get(key),
        ):
            try:
                self._record(key, _committed_size(run.files, self.sizes.get(key, 0)))
                self._wal_states[key] = written
            except _UNREADABLE:
                self._worklist.keep(run)

    async def _measure_sleeping(self) -> None:
        for key in self._stale:
            if key not in self._replicas:
                self._forget(key)
        changed = [key for key in self._stale if not self._is_running(key)]
        self._stale.clear()
        if len(self.sizes) < len(self._replicas):
            # New replicas come last, so the search usually ends at once.
            new = (key for key in reversed(self._replicas) if key not in self.sizes)
            missing = islice(new, len(self._replicas) - len(self.sizes))
            changed += islice(filterfalse(self._is_running, missing), SLEEPING_BATCH)
        records = {key: self._replicas[key].record for key in changed if key in self._replicas}
        if not records:
            return
        # One thread measures all of them, because handing it each would double the cost.
        sizes = await threads.run(list, map(self._size_at_rest, records.values()))
        for key, size_bytes in zip(records, sizes, strict=True):
            if key in self._replicas:
                self._record(key, size_bytes)

    def _size_at_rest(self, record: Record) -> int:
        """Return the size in bytes of a replica that is not running. A fork (a copy of another
        database) that has never run counts at the estimated size of what it copies. Otherwise an
        application could exceed its limit by creating many forks first, and then waking them."""
        files = self._directories.replica(record.creation.internal, record.incarnation)
        try:
            estimate = self._origin_size(record)
            return size(files) if estimate is None else estimate
        except OSError:  # The replica has no data yet, or its process was killed.
            return self.sizes.get(record.incarnation, 0)

    def _record(self, key: str, count: int) -> None:
        self._forget(key)
        self.sizes[key] = count
        self.total += count
        if 0 < self._databases.limit(key) <= count:
            self._large[key] = count
        app = self._apps[key] = self._replicas[key].record.creation.app
        self._counts[key] = max(MIN_BYTES, count)
        self._app_bytes[app] += self._counts[key]

    def _forget(self, key: str) -> None:
        if key in self.sizes:
            self.total -= self.sizes.pop(key)
            self._large.pop(key, None)
            self._app_bytes[self._apps.pop(key)] -= self._counts.pop(key)


def _committed_size(files: ReplicaFiles, before: int) -> int:
    """Return the size in bytes of a running replica, without the staged parts of an uncommitted
    transaction, which would make its application appear full while a large transaction is
    replicated. ``before`` is the previous result."""
    size_bytes = size(files)
    if size_bytes > before + _SMALL_GROWTH:
        with outer.opened(files.database, files.wal, files.wal_index) as file:
            if file.has_stages():
                return max(before, layout.pages_in_use(file.page(1)) * layout.PAGE)
    return size_bytes


def _most_recent(full: dict[str, int]) -> dict[str, int]:
    """Return the last :data:`MAX_REPORTED` entries of ``full``. For databases, those are the most
    recently written ones."""
    return full if len(full) <= MAX_REPORTED else dict([*full.items()][-MAX_REPORTED:])
