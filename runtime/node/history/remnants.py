"""Removes old rows that linger in a replica outside the tenant's tables, in two places.

Later writes displace both kinds of copies, but an idle database would keep them for ever.

- The Raft log keeps some entries that its snapshot includes, and its free pages have older ones.
  Each member rewrites the log of a hibernating replica, at most once in ``history.keep``. A replica
  that was killed has writes that no snapshot includes, so its database is woken once to take one.
  A large log is rewritten right after the hibernation, because rqlited never shrinks that file.
- The outcome of an idempotency key has the rows that its request returned. It is replicated, so one
  member has the writer delete it. That wakes the database once.

See ``specs/design/history.md#compaction-and-retention``.
"""

from __future__ import annotations

import math
import os
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final

import msgspec
import structlog
import trio
from cachetools import TTLCache

from protocol.inputs import PutToSleep
from protocol.state.replica import Replica
from protocol.wire.records import Record, Version
from runtime.common.machine import clock, lookup, timeouts
from runtime.common.machine.directories import Directories, ReplicaFiles, write_atomic
from runtime.common.pages import boltdb, log_check, outer
from runtime.common.pages.snapshot_files import snapshot_end, snapshot_file
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.common.requests.problems import ApiError
from runtime.common.sql.messages import EXPIRE_KEYS, ExpireKeys
from runtime.common.sql.outcomes import stored
from runtime.node.history.archiver import Archiver
from runtime.node.history.errors import HistoryError
from runtime.node.history.segment import Segment
from runtime.node.rqlited.supervisor import Supervisor
from runtime.node.rqlited.verification import may_be_torn
from runtime.node.services import sweeps
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service

Submit = Callable[[str, str, bytes, float], Awaitable[bytes]]
"""A function that has a gateway worker run a request, and returns the response's body. Its
arguments are the application, the endpoint, the request's body, and a timeout in seconds."""

_POLL_S: Final = 5.0
_SWEEP_S: Final = 3600.0
_WITHOUT_HISTORY_S: Final = 3600.0
"""The retention, in seconds, that this module uses if ``history.keep`` is 0."""
_SMALL_LOG: Final = 256 << 10
_LOG_SHARE: Final = 1 / 4
"""A sealed replica's Raft log is rewritten for its size only if it exceeds both :data:`_SMALL_LOG`
bytes and this fraction of the database file. So a database with a few writes in each wake seldom
pays for a rewrite."""
_EXPIRY_S: Final = 60.0
_KEYS_READ: Final = 1000
"""The maximum number of idempotency keys that one check reads. If it reads that many without
finding rows in their stored results, it assumes that the last one has some, because the unread keys
might."""
_OUTCOME_BYTES: Final = 4096
"""The stored result of an idempotency key is not read if it has more than this many bytes. It is
assumed to contain rows."""
_UNREADABLE: Final = (OSError, FilesReplaced, ViewLost, outer.Damaged, boltdb.Unreadable)

log = structlog.stdlib.get_logger("history")


class _NeedsSnapshot(Exception):
    """A stopped replica's Raft log cannot be emptied yet, because it has writes that its snapshot
    does not include."""


class Remnants(Service):
    """Periodically removes old rows from the Raft logs and the idempotency keys of this node's
    replicas. ``keep_s`` is the retention of history, and ``key_ttl_s`` that of idempotency keys,
    both in seconds."""

    def __init__(
        self,
        node: LocalNode,
        directories: Directories,
        supervisor: Supervisor,
        archiver: Archiver,
        submit: Submit,
        *,
        keep_s: float,
        key_ttl_s: float,
    ) -> None:
        self._node = node
        self._directories = directories
        self._supervisor = supervisor
        self._archiver = archiver
        self._submit = submit
        self._keep_s = keep_s or _WITHOUT_HISTORY_S
        self._key_ttl_s = key_ttl_s
        self._postponed: set[str] = set()
        """The incarnations whose Raft logs are checked again at the next poll, because they have
        new writes, or were awake or busy at the last check. Waiting for the next hourly sweep would
        not do, because a client's hourly job may have them awake each time."""
        self._woken = TTLCache[str, None](math.inf, self._keep_s, trio.current_time)
        """The incarnations that were woken within the last ``keep_s`` seconds to take a Raft
        snapshot."""
        self._oldest: dict[str, tuple[Version, float]] = {}
        """For each incarnation, a cache of :func:`_oldest_rows`: the version of the database's
        record at the last call, and the result."""
        archiver.on_segment.append(self._on_segment)

    def _on_segment(self, history: str, segment: Segment) -> None:
        if segment.kind != "link":  # A generation that has just begun has no log.
            self._postponed.add(history)

    async def run(self) -> None:
        state = self._node.state
        due = trio.current_time() + sweeps.first_delay("remnants", len(state.replicas))
        while True:
            await trio.sleep(_POLL_S)
            if state.syncing or not clock.earliest():
                continue
            postponed = self._postponed
            self._postponed = set()
            if trio.current_time() < due:
                await self._sweep(self._compact_log, sorted(postponed))
                continue
            await self._sweep(self._compact_log, state.replicas)
            await self._sweep(self._expire_keys, state.replicas)
            for incarnation in self._oldest.keys() - state.replicas.keys():
                del self._oldest[incarnation]
            due = trio.current_time() + min(_SWEEP_S, self._keep_s / 10)

    async def _sweep(
        self, clean: Callable[[Replica, ReplicaFiles], Awaitable[None]], incarnations: Iterable[str]
    ) -> None:
        replicas = self._node.state.replicas
        for incarnation in [*incarnations]:
            await timeouts.give_way()
            replica = replicas.get(incarnation)
            if replica is None or replica.membership.lost:
                continue
            try:
                await clean(replica, self._directories.replica(replica.internal, incarnation))
            except (*_UNREADABLE, HistoryError, ApiError) as error:
                log.warning("old rows not removed", incarnation=incarnation, because=repr(error))

    # The Raft log.

    async def _compact_log(self, replica: Replica, files: ReplicaFiles) -> None:
        if self._supervisor.run_of(files.incarnation) is not None or replica.awake:
            self._postponed.add(files.incarnation)
        elif replica.state == "hibernating":
            record = replica.record
            if record.phase == "active":  # The seal is recorded after all members have stopped.
                self._postponed.add(files.incarnation)
            compact = partial(
                self._rewrite, files, record.generation.number, sealed=record.seal is not None
            )
            try:
                async with self._archiver.log_lock(files.incarnation):
                    if not await self._supervisor.while_stopped(files.incarnation, compact):
                        self._postponed.add(files.incarnation)
            except _NeedsSnapshot:
                # While a member is down, a hibernation takes no snapshot, so a wake is of no use.
                # A wake that has not helped for another reason is not repeated in each sweep.
                complete = self._node.live().issuperset(replica.record.peers)
                if complete and files.incarnation not in self._woken:
                    await self._wake_once(replica.record)
                    self._woken[files.incarnation] = None
                    log.info("woken for a snapshot", incarnation=files.incarnation)

    def _rewrite(self, files: ReplicaFiles, generation: int, *, sealed: bool) -> None:
        """Rewrite a stopped replica's Raft log without its old entries, if the log is old or large,
        and both the snapshot and history have those entries. This blocks. Raises
        :class:`_NeedsSnapshot` if an old log has writes after the snapshot."""
        if self._directories.generation(files) != generation:
            return
        last = (files.compacted if lookup.exists(files.compacted) else files.marker).stat().st_mtime
        # Any difference between the two times counts as a change of the log. Their order would
        # prove nothing, because the clock may have been wrong.
        changed = files.raft_log.stat().st_mtime
        is_old = changed != last and clock.file_age(min(last, changed)) >= self._keep_s
        is_large = files.raft_log_bytes > max(_SMALL_LOG, files.file_bytes * _LOG_SHARE)
        # Without a seal a member may be behind, and would need the whole database in place of the
        # entries that it lacks.
        if not (is_old or (is_large and sealed)):
            return
        # The entries may go only if both the snapshot and history have them (H2).
        if snapshot_file(files) is None or lookup.exists(files.suspect) or may_be_torn(files):
            return
        term, index = snapshot_end(files)
        if any(entry.write() for entry in boltdb.between(files.raft_log, index + 1, 1 << 62)):
            if is_old:
                raise _NeedsSnapshot
            return
        history = self._archiver.history(files.incarnation)
        if history.timeline().archived(generation) < index:
            self._postponed.add(files.incarnation)
            return
        # Verify the snapshot now, because without the log nothing would show that it lacks a write.
        log_check.verify_snapshot(files)
        if (contents := boltdb.compacted(files.raft_log, term, index)) is not None:
            # Sync the history first. An idle segment is not synced when it is created, and could
            # not be archived again once the log's entries are gone.
            history.sync()
            write_atomic(files.raft_log, contents, private=True)
            files.compacted.touch()
            os.utime(files.compacted, ns=(0, files.raft_log.stat().st_mtime_ns))
            log.info("log compacted", incarnation=files.incarnation)

    # Idempotency keys.

    async def _expire_keys(self, replica: Replica, files: ReplicaFiles) -> None:
        record = replica.record
        if record.phase == "quarantined" or not self._node.coordinates(record.peers):
            return
        if replica.process.state == "starting":
            return  # rqlited is rebuilding the file from its snapshot, so it would look damaged.
        hibernates = record.phase == "hibernating"
        version, oldest = self._oldest.get(record.incarnation, (None, math.inf))
        if version != record.version or not hibernates:
            oldest = await self._archiver.thread(_oldest_rows, files)
            self._oldest[record.incarnation] = record.version, oldest
        # Wait for twice the keys' lifetime, because a database that is in use deletes its expired
        # keys by itself.
        if oldest + 2 * self._key_ttl_s > clock.earliest():
            return
        await (self._wake_once(record) if hibernates else self._submit_expiry(record))
        log.info("idempotency keys expired", incarnation=record.incarnation)

    async def _submit_expiry(self, record: Record) -> None:
        work = msgspec.json.encode(ExpireKeys(record.creation.name))
        await self._submit(record.creation.app, EXPIRE_KEYS, work, _EXPIRY_S)

    async def _wake_once(self, record: Record) -> None:
        """Wake a database to delete its expired keys, and have it hibernate again at once.
        Otherwise a sweep would keep many databases awake together."""
        await self._submit_expiry(record)
        await self._node.operate(lambda number: PutToSleep(0, number, record.incarnation))


def _oldest_rows(files: ReplicaFiles) -> float:
    """Return when the oldest idempotency key whose stored result contains rows was stored, in Unix
    seconds, or infinity if there is none. A stored error counts too, because its message can quote
    a value. This blocks."""
    if not lookup.exists(files.database):
        return math.inf
    logs = (files.wal, files.wal_index) if files.wal_bytes else ()
    with outer.opened(files.database, *logs) as file:
        keys = file.query(
            "SELECT at, iif(length(outcome) <= ?, outcome, NULL) FROM keys ORDER BY at LIMIT ?",
            _OUTCOME_BYTES,
            _KEYS_READ,
        )
    for number, (at, encoded) in enumerate(keys, 1):
        if encoded is None or number == _KEYS_READ:
            return at
        outcome = stored(("", encoded), "")
        if outcome.error is not None or any(result.rows for result in outcome.results):
            return at
    return math.inf
