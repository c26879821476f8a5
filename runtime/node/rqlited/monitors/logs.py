"""Takes snapshots of awake databases, to keep their WAL and Raft log short.

A snapshot waits for readers of older states, and blocks writes meanwhile. rqlited would take one
even during a long read, so its own trigger is disabled, and this monitor picks a moment without a
long read (P36).

A leader also takes a snapshot if a follower cannot continue from the previous snapshot
(:mod:`runtime.node.rqlited.installs`).

A large transaction is replicated in parts, called *stages*, before its commit. A snapshot waits for
that commit, because it would write the stages three more times, although the commit deletes them.

While rqlited applies a large transaction, that counts as a long read. So the log may grow as large
as the transaction."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import structlog
import trio

from runtime.common.machine import threads, timeouts
from runtime.common.machine.directories import ReplicaFiles
from runtime.common.pages import outer
from runtime.common.pages.snapshot_files import snapshot_index
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.node.rqlited import raft_log
from runtime.node.rqlited.monitors.pacing import visit
from runtime.node.rqlited.running import Run
from runtime.node.rqlited.supervisor import Supervisor
from runtime.node.rqlited.wal import Readers, readers

INTERVAL_S: Final = 5.0
LONG_ENTRIES: Final = 8_192
"""A snapshot is due after this many log entries. Strong reads add entries too, although they write
nothing."""
TOO_LONG: Final = 16
"""When the WAL or the Raft log is this many times the size at which a snapshot is due, the snapshot
no longer waits for clients that read an old state, or for a staged transaction's commit. It must
not wait for ever, because a start reads all entries since the last snapshot into memory."""
READER_WAIT_S: Final = 4.0
"""The most seconds that each check waits for a moment at which no long read transaction would make
the snapshot fail."""
SNAPSHOT_S: Final = 8.0
_POLL_S: Final = 0.02
_BEING_SENT: Final = "MRSW conflict"
"""Part of rqlited's error if it cannot take a snapshot because it is sending one."""

log = structlog.stdlib.get_logger("rqlited")


class LogMonitor:
    """Requests a snapshot of each awake replica whose WAL or Raft log has grown long.
    ``unpinned(path)`` waits until no session reads an old state of that database file, and returns
    False if it timed out."""

    def __init__(
        self,
        supervisor: Supervisor,
        unpinned: Callable[[str], Awaitable[bool]] | None = None,
    ) -> None:
        self._supervisor = supervisor
        self._unpinned = unpinned
        self._uses_when_short: dict[Run, int] = {}
        """Each run's ``Usage.uses`` when it was last found to need no snapshot. A paused run is not
        checked again while that count stays the same."""
        self._worklist = supervisor.worklists.create(
            lambda run: self._uses_when_short.pop(run, None)
        )

    async def run(self) -> None:
        while True:
            await timeouts.sleep_until_poll(INTERVAL_S)
            await self.check()

    async def check(self) -> None:
        await visit(self._worklist.take(), self._check)

    async def _check(self, run: Run) -> None:
        if run.paused and self._uses_when_short.get(run) == run.usage.uses:
            return
        self._worklist.keep(run)
        if run.is_serving and not run.snapshot_lock.locked():
            await self._shorten(run)

    async def _shorten(self, run: Run) -> None:
        files = run.files
        long_log = self._supervisor.config.long_log
        size = run.unsnapshotted_bytes
        follower_is_stuck = run.installs.repeats
        if size < long_log and not follower_is_stuck and not _has_many_entries(files):
            self._uses_when_short[run] = run.usage.uses
            return
        if (
            size < TOO_LONG * long_log
            and not follower_is_stuck
            and await threads.run(_has_stages, files)
        ):
            return
        # Wait while history copies the present snapshot. Copying a large database takes longer than
        # a busy one needs to fill its log, so new snapshots would interrupt every copy. Only a
        # follower that is stuck cannot wait.
        if not follower_is_stuck and run.archiver is not None and run.archiver.holds_snapshot(run):
            return
        if await _wait_for_short_readers(files):
            # Sessions hold no lock, so they cannot make the snapshot fail. But a session that reads
            # an old state would lose it, so wait for such sessions unless the log is very long.
            if self._unpinned is not None and size < TOO_LONG * long_log:
                if not await self._unpinned(str(files.database)):
                    return
            result = await self._supervisor.snapshot(files.incarnation, SNAPSHOT_S)
            deadline = trio.current_time() + INTERVAL_S
            # Retry quickly, because rqlited takes no snapshot while it sends one, and it is sending
            # most of the time to a follower that is stuck.
            while (
                follower_is_stuck and _BEING_SENT in result.error and trio.current_time() < deadline
            ):
                await trio.sleep(_POLL_S)
                result = await self._supervisor.snapshot(files.incarnation, SNAPSHOT_S)
            if not result.ok:
                log.warning("snapshot failed", database=files.name, because=result.error)
        elif size >= TOO_LONG * long_log and run.guard.has_foreign_reader():
            # Restart rqlited, or its logs would grow for as long as the other program keeps its
            # transaction open. After the restart, that program reads a deleted file.
            run.end_touched("another program has kept a read transaction open for too long")


def _has_stages(files: ReplicaFiles) -> bool:
    try:
        with outer.opened(files.database, files.wal, files.wal_index) as file:
            return file.has_stages()
    except OSError, FilesReplaced, ViewLost, outer.Damaged:
        return False  # The snapshot has its own checks.


def _has_many_entries(files: ReplicaFiles) -> bool:
    try:
        return raft_log.end_of(files)[1] - snapshot_index(files) >= LONG_ENTRIES
    except OSError:
        return False  # A snapshot would fail too.


async def _wait_for_short_readers(files: ReplicaFiles) -> bool:
    """Wait until the database has no read transaction, or only ones that began after this call.
    Returns whether that has happened within :data:`READER_WAIT_S`. While nothing is written, new
    readers cannot be told from old ones, but then no snapshot is urgent either."""
    first: Readers | None = None
    with trio.move_on_after(READER_WAIT_S):
        while True:
            try:
                now = readers(files)
            except OSError:
                return False  # rqlited is ending, or has only just started.
            first = first or now
            written = now.newest != first.newest
            if now.oldest is None or (written and now.oldest >= first.newest):
                return True
            await trio.sleep(_POLL_S)
    return False
