"""Verifies the pages of hibernating replicas in the background.

Nobody may read a hibernating database for months. Meanwhile its replicas could decay one after
another, until no intact one is left. So each node reads every page of each hibernating replica once
a day, at a rate that queries do not notice. It reads the snapshot from which the next start begins,
and the sealed file that serves reads until then.

Damage marks the snapshot as suspect, and wakes the database. That start replaces a damaged snapshot
(:mod:`runtime.node.rqlited.verification`), and builds a new database file.

A replica that an earlier release has left has no ``witness.json``, which records that a snapshot
was checked. Reads do not start its rqlited, so the scrub compares it with its history as soon as it
finds the replica, before the writes that the replica may lack expire from the history.

The progress is stored beside each replica, in :attr:`ReplicaFiles.scrubbed`, and the replica that
has waited longest comes first. So neither a wake nor a restart of the node makes a scrub begin
again, and every replica has its turn however often they happen."""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog
import trio

from protocol.state.replica import Replica
from protocol.wire.records import Record
from runtime.common.machine import clock, lookup, threads, timeouts
from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.pages import outer
from runtime.common.pages.snapshot_files import is_unfinished, newest_snapshot
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.node.rqlited import sealed_files, verification
from runtime.node.rqlited.supervisor import Supervisor
from runtime.node.services import sweeps

PERIOD_S: Final = 86400.0
"""The time from the end of a replica's scrub, or from its creation, until the next one is due."""
STEP_PAGES: Final = 256
"""How many pages of each file one step reads. A wake waits for at most one step."""
STEP_PAUSE_S: Final = 0.25
"""The pause after each step, which limits a node to 4 MiB of database per second."""
_POLL_S: Final = 5.0
_POLL_PER_REPLICA_S: Final = 0.5
_LONGEST_POLL_S: Final = 3600.0
"""Between two searches for replicas that are due, the node sleeps for ``_POLL_S`` seconds, plus
``_POLL_PER_REPLICA_S`` for each replica, but at most ``_LONGEST_POLL_S`` more. A search takes up to
a millisecond for each replica."""

log = structlog.stdlib.get_logger("rqlited")


class ScrubMonitor:
    """Scrubs one replica at a time.

    Args:
        replicas: The engine's replicas by incarnation. They are only read.
        wake: Wakes a database, and returns when that has succeeded or failed.
    """

    def __init__(
        self,
        supervisor: Supervisor,
        directories: Directories,
        replicas: Mapping[str, Replica],
        wake: Callable[[Record], Awaitable[object]],
    ) -> None:
        self._supervisor = supervisor
        self._directories = directories
        self._replicas = replicas
        self._wake = wake
        self._failed: set[str] = set()
        """The incarnations whose snapshot has failed the comparison with their history. The scrub
        does not repeat that comparison, and leaves it to the replica's next start."""

    async def run(self) -> None:
        await trio.sleep(sweeps.first_delay("scrub", len(self._replicas)))
        while True:
            await trio.sleep(_POLL_S)
            await self.check()
            await trio.sleep(min(_POLL_PER_REPLICA_S * len(self._replicas), _LONGEST_POLL_S))

    async def check(self) -> None:
        """Scrub each replica that is due, for as long as it hibernates."""
        waiting_since: dict[ReplicaFiles, float] = {}
        for replica in [*self._replicas.values()]:
            await timeouts.give_way()
            if replica.state != "hibernating":
                continue
            files = self._directories.replica(replica.internal, replica.record.incarnation)
            try:
                is_verified, since = await threads.run(_inspect, files, abandon_on_cancel=True)
            except OSError:
                continue  # A replica has no files before its first start.
            if not is_verified and files.incarnation not in self._failed:
                await self._compare(files)
            if since is not None:
                waiting_since[files] = since
        for files in sorted(waiting_since, key=waiting_since.__getitem__):
            try:
                await self._scrub(files)
            except (OSError, FilesReplaced, ViewLost) as error:
                log.warning("replica not scrubbed", database=files.name, because=repr(error))

    async def _compare(self, files: ReplicaFiles) -> None:
        record = None
        try:
            # Only a start can deal with a snapshot that may be torn.
            if (record := self._hibernating(files)) is not None and not lookup.exists(
                files.unsynced
            ):
                await self._supervisor.verify_stopped(files)
                await trio.sleep(STEP_PAUSE_S)
        except (outer.Damaged, verification.Diverged, OSError) as error:
            self._failed.add(files.incarnation)
            if record is not None and files.incarnation in self._replicas:
                await self._repair(files, record, str(error))

    async def _scrub(self, files: ReplicaFiles) -> None:
        page: int | None = await threads.run(_next_page, files)

        def step() -> None:
            nonlocal page
            assert page is not None
            page = _verify(files, page)
            _store_next_page(files, page or 1)

        while page is not None and (record := self._hibernating(files)) is not None:
            try:
                await self._supervisor.while_stopped(files.incarnation, step)
            except outer.Damaged as damage:
                await self._repair(files, record, str(damage))
                page = None
            await trio.sleep(STEP_PAUSE_S)

    def _hibernating(self, files: ReplicaFiles) -> Record | None:
        """Return the database's record if the database is hibernating and its next start will use
        these files, and otherwise None."""
        replica = self._replicas.get(files.incarnation)
        if replica is None or replica.state != "hibernating" or replica.membership.lost:
            return None
        if self._supervisor.run_of(files.incarnation) is not None:
            return None
        if self._directories.generation(files) != replica.record.generation.number:
            return None
        return replica.record

    async def _repair(self, files: ReplicaFiles, record: Record, because: str) -> None:
        log.error("replica damaged", database=files.name, because=because, action="restart")
        self._supervisor.note_damage(files.incarnation)
        verification.mark(files)
        # A wake goes by name, and the name of a quarantined database belongs to another one.
        if record.phase != "quarantined":
            await self._wake(record)
        # The scrub ends even if the repair has failed, or it would keep the database awake for
        # ever. The mark stays for the next start, and the next scrub tries again.
        await threads.run(_store_next_page, files, 1)


def _inspect(files: ReplicaFiles) -> tuple[bool, float | None]:
    """Return whether the replica has a ``witness.json``, and the Unix time of its last scrub step,
    or of its creation if there was none. The time is None unless a scrub is due or unfinished.
    Raises OSError."""
    last = (files.scrubbed if lookup.exists(files.scrubbed) else files.marker).stat().st_mtime
    # The kernel dates files by the wall clock. If that was once years ahead, the scrub must not
    # wait for those years.
    is_due = abs(clock.wall() - last) >= PERIOD_S or _next_page(files) > 1
    return lookup.exists(files.verified), last if is_due else None


def _verify(files: ReplicaFiles, first: int) -> int | None:
    """Verify the checksums of :data:`STEP_PAGES` pages from the number ``first`` on, in the
    snapshot and in the sealed file. Return the number of the next page, or None if there is none.
    Raises the errors of :func:`outer.opened`."""
    end = first + STEP_PAGES
    last = 0
    for path in _complete_files(files):
        try:
            with outer.opened(path) as file:
                last = max(last, file.page_count)
                for number in range(first, min(end, file.page_count + 1)):
                    file.page(number)
        except OSError as error:
            if error.errno == errno.EIO:
                raise outer.Damaged(f"the disk cannot read its file {path.name}") from error
            raise
    return end if end <= last else None


def _complete_files(files: ReplicaFiles) -> list[Path]:
    """Return the files of a stopped replica that must have all their pages. A crash may leave
    incomplete ones, which is no damage, because the next start completes or replaces them."""
    paths: list[Path] = []
    snapshot = newest_snapshot(files)
    if snapshot is not None and not is_unfinished(files):
        paths.append(snapshot[0])
    if sealed_files.load(files) is not None:
        paths.append(files.database)
    return paths


def _next_page(files: ReplicaFiles) -> int:
    try:
        return max(1, int(files.scrubbed.read_text()))
    except OSError, ValueError:
        return 1


def _store_next_page(files: ReplicaFiles, page: int) -> None:
    # If the disk is full or this write is lost, some pages are only verified twice.
    with suppress(OSError):
        files.scrubbed.write_text(str(page))
