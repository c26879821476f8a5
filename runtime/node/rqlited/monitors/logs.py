"""Takes snapshots of awake databases, to keep their WAL and Raft log short.

A snapshot waits for readers of older states, and blocks writes meanwhile. rqlited would take one
even during a long read, so its own trigger is disabled, and this monitor picks a moment without one
(P36).

A leader also takes one if a follower cannot continue from the last one.

A snapshot also waits for the commit of a staged transaction. It would write the stages three more
times, although the commit deletes them.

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
"""When the log reaches this multiple of ``long_log``, the snapshot no longer waits for sessions
that read an old state, or for the commit of a staged transaction. A start reads all entries since
the last snapshot into memory."""
READER_WAIT_S: Final = 4.0
"""How long each check waits for a moment without a long read."""
SNAPSHOT_S: Final = 8.0
_POLL_S: Final = 0.02
_BEING_SENT: Final = "MRSW conflict"

log = structlog.stdlib.get_logger("rqlited")


class LogMonitor:
    """``unpinned(path)`` waits until no session reads an old state of that database file, and
    returns False if it timed out."""

    def __init__(
        self,
        supervisor: Supervisor,
        unpinned: Callable[[str], Awaitable[bool]] | None = None,
    ) -> None:
        self._supervisor = supervisor
        self._unpinned = unpinned
        self._short_at: dict[Run, int] = {}
        """The count of each run's uses when it was last found to need no snapshot."""
        self._worklist = supervisor.worklists.create(lambda run: self._short_at.pop(run, None))

    async def run(self) -> None:
        while True:
            await timeouts.sleep_until_poll(INTERVAL_S)
            await self.check()

    async def check(self) -> None:
        await visit(self._worklist.take(), self._check)

    async def _check(self, run: Run) -> None:
        if run.paused and self._short_at.get(run) == run.usage.uses:
            return
        self._worklist.keep(run)
        if run.is_serving and not run.snapshot_lock.locked():
            await self._shorten(run)

    async def _shorten(self, run: Run) -> None:
        files = run.files
        long = self._supervisor.config.long_log
        size = run.unsnapshotted_bytes
        needed = run.installs.repeats
        if size < long and not needed and not _has_many_entries(files):
            self._short_at[run] = run.usage.uses
            return
        if size < TOO_LONG * long and not needed and await threads.run(_has_stages, files):
            return
        # A checkpoint of a large database takes longer than a busy one needs to fill its log, so it
        # would never finish. Only a follower that is stuck cannot wait for it.
        if not needed and run.archiver is not None and run.archiver.holds_snapshot(run):
            return
        if await _wait_for_short_readers(files):
            # Sessions hold no lock, so the snapshot cannot fail because of them. They lose their
            # state, which they accept only when the log is very long.
            if self._unpinned is not None and size < TOO_LONG * long:
                if not await self._unpinned(str(files.database)):
                    return
            taken = await self._supervisor.snapshot(files.incarnation, SNAPSHOT_S)
            deadline = trio.current_time() + INTERVAL_S
            # Retry quickly, because rqlited takes no snapshot while it sends one, and with a
            # follower in this loop it is sending most of the time.
            while needed and _BEING_SENT in taken.error and trio.current_time() < deadline:
                await trio.sleep(_POLL_S)
                taken = await self._supervisor.snapshot(files.incarnation, SNAPSHOT_S)
            if not taken.ok:
                log.warning("snapshot failed", database=files.name, because=taken.error)
        elif size >= TOO_LONG * long and run.guard.has_foreign_reader():
            # The logs would grow for as long as that program likes. After a restart it reads a
            # deleted file.
            run.end_touched("another program has kept a read transaction open for too long")


def _has_stages(files: ReplicaFiles) -> bool:
    try:
        with outer.opened(files.database, files.wal, files.wal_index) as file:
            return file.has_stages()
    except (OSError, FilesReplaced, ViewLost, outer.Damaged):
        return False  # The snapshot has its own checks.


def _has_many_entries(files: ReplicaFiles) -> bool:
    try:
        return raft_log.end_of(files)[1] - snapshot_index(files) >= LONG_ENTRIES
    except OSError:
        return False  # A snapshot would fail too.


async def _wait_for_short_readers(files: ReplicaFiles) -> bool:
    """Wait until nobody reads, or until all present readers have begun after this check did. While
    nothing is written the second case cannot be recognised, but then there is no hurry either."""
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
