"""Deletes data that an application no longer uses, once it has expired or takes too much space.

That is the histories of its dropped databases, and its replicas that were set aside. Both are kept
for days (R8), so repeatedly filling and dropping databases could fill the disk. Together
they get the same limit as the application's live databases; beyond that, the oldest is deleted
early. So dropping all databases at once can be undone, and neither later writes nor other
applications evict anything.

While the disk is short, a replica that has moved to another node goes at once. Otherwise no move
would make room, and an unhealthy node would give up every replica instead of a few.

A *leftover* is a replica that was set aside, or the history of a dropped database.
"""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Set
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog
import trio
from attrs import define, field, frozen

from protocol.ids import DatabaseName, InvalidName
from protocol.report import views
from runtime.common.machine import clock, lookup, threads, timeouts
from runtime.common.machine.directories import Aside, Directories
from runtime.common.machine.reserve import DiskReserve
from runtime.node.history.errors import HistoryError
from runtime.node.history.handlers.dropped import Dropped
from runtime.node.history.service import Histories
from runtime.node.rqlited import wal
from runtime.node.rqlited.monitors.sizes import MIN_BYTES
from runtime.node.services.local_node import LocalNode
from runtime.node.services.service import Service

FILES: Final = 4
"""Towards its application's limit, a leftover counts with the size of its database, or with the
size of all its files divided by this number if that is more. The files usually take twice the
database's size."""
_ASIDE_S: Final = 86400.0
"""A replica that was set aside expires after this many seconds, or after ``history.keep`` if that
is longer."""
_POLL_S: Final = 2.0
_AGAIN_S: Final = 60.0
"""Seconds between two sweeps of all leftovers. Within this time a new limit takes effect,
and expired leftovers are deleted."""

log = structlog.stdlib.get_logger("history")


@frozen
class Kept:
    """A leftover on this node's disk: the history of a dropped database, or a replica that was set
    aside."""

    app: str
    incarnation: str
    since: float
    """When the database was dropped, or the replica was set aside, in Unix seconds."""
    size: int
    """The size of the database, in bytes."""
    files: int
    """The total size of the leftover's files on the disk, in bytes."""
    aside: Aside | None = None
    """The replica that was set aside, or None for a dropped database."""


def over_limit(
    kept: Iterable[Kept], limit: Callable[[str], int], living: Set[str], needed: Set[str]
) -> Iterator[Kept]:
    """Yield the leftovers to delete so that each application stays within its limit. Newer
    leftovers are kept in preference to older ones, and each application keeps at least one.

    Args:
        limit: Returns the bytes that an application may keep, or 0 for no limit.
        living: The incarnations whose leftovers are deleted before all others. Those are existing
            databases, and dropped forks that had a time to live.
        needed: The incarnations whose leftovers must not be deleted.
    """
    held = Counter[str]()
    for leftover in sorted(
        kept, key=lambda leftover: (leftover.incarnation in living, -leftover.since)
    ):
        first = leftover.app not in held
        held[leftover.app] += max(MIN_BYTES, leftover.size, leftover.files // FILES)
        if (
            not first
            and 0 < limit(leftover.app) < held[leftover.app]
            and leftover.incarnation not in needed
        ):
            yield leftover


@define
class Leftovers(Service):
    """Deletes the histories of dropped databases, and replicas that were set aside. ``keep_s`` is
    their retention in seconds. ``limit(app)`` returns the bytes of them that an application may
    keep, or 0 for no limit."""

    node: LocalNode
    directories: Directories
    histories: Histories
    dropped: Dropped
    keep_s: float
    limit: Callable[[str], int]
    reserve: DiskReserve
    _aside: dict[Path, Kept] = field(factory=dict[Path, Kept], init=False)
    _files: dict[str, int] = field(factory=dict[str, int], init=False)
    _is_scanned: bool = field(default=False, init=False)

    async def run(self) -> None:
        """Sweep whenever the leftovers change or the disk is short, and otherwise once a minute,
        until cancelled."""
        dropped_changes = -1
        due = 0.0
        while True:
            await timeouts.sleep_until_poll(_POLL_S)
            is_due = trio.current_time() >= due
            has_changed = self.directories.changed_aside or self.dropped.changes != dropped_changes
            relief = bool(self._aside) and self.reserve.spare() < self.reserve.wanted
            if self.node.state.syncing or not (is_due or has_changed or relief):
                continue
            dropped_changes = self.dropped.changes
            try:
                await self._sweep(checks_all=is_due)
            except (OSError, HistoryError) as error:
                # Leftovers that are not deleted only take disk space.
                log.warning("leftovers not deleted", because=str(error))
            if is_due:
                due = trio.current_time() + _AGAIN_S

    async def _scan(self, *, checks_all: bool) -> set[str]:
        """Update the list of the replicas that were set aside, and return the incarnations whose
        replicas were listed: those that have changed or, with ``checks_all``, that have any. Only
        the first scan searches all histories. Otherwise each move of a replica would cost in
        proportion to the number of databases."""
        changed = self.directories.changed_aside
        listed = {changed.pop() for _ in range(len(changed))}
        if checks_all:
            listed |= {kept.incarnation for kept in self._aside.values()}
        patterns = sorted(listed) if self._is_scanned else ["*"]
        self._is_scanned = False  # If this scan fails, the next one has to find what it has missed.
        found = await threads.run(
            lambda: [aside for pattern in patterns for aside in self.directories.aside(pattern)]
        )
        known = self._aside
        self._aside = {
            place: kept for place, kept in known.items() if kept.incarnation not in listed
        }
        for aside in found:
            self._aside[aside.place] = known.get(aside.place) or await threads.run(_measure, aside)
        self._is_scanned = True
        return {aside.files.incarnation for aside in found}

    async def _sweep(self, *, checks_all: bool) -> None:
        """Delete the leftovers that are not needed. Unless ``checks_all`` is set, only new replicas
        are compared with their history."""
        notes = dict(self.dropped.notes)
        records = self.node.state.records
        listed = await self._scan(checks_all=checks_all)
        self._files = {
            key: self._files.get(key) or await threads.run(self.histories.history(key).usage)
            for key, note in notes.items()
            if note.archived
        }
        kept = [*self._aside.values()] + [
            Kept(note.app, key, note.time, note.size, self._files.get(key, 0))
            for key, note in notes.items()
            if key not in records
        ]
        needless = list[Kept]()
        now = clock.earliest()
        needed = views.scarce(self.node.state, self.node.clock())
        short = self.reserve.spare() < self.reserve.wanted
        for leftover in kept:
            keep_s = self.keep_s if leftover.aside is None else max(self.keep_s, _ASIDE_S)
            moved = short and views.replicated_elsewhere(
                self.node.state, self.node.clock(), leftover.incarnation
            )
            if leftover.incarnation not in needed and (
                moved
                or leftover.since + keep_s <= now
                or (leftover.incarnation in listed and await self._superseded(leftover))
            ):
                needless.append(leftover)
        deleted_first = records.keys() | {key for key, note in notes.items() if note.expires}
        for leftover in (
            *needless,
            *over_limit({*kept} - {*needless}, self.limit, deleted_first, needed),
        ):
            try:
                await self._delete(leftover)
            except OSError as error:
                log.warning(
                    "leftover not deleted", incarnation=leftover.incarnation, because=str(error)
                )

    async def _superseded(self, kept: Kept) -> bool:
        """Return whether a replica that was set aside can be deleted early, because it belongs to
        an earlier generation, and history has all of its contents. Without this check, each restore
        would leave a whole copy of the database behind."""
        record = self.node.state.records.get(kept.incarnation)
        archiver = self.histories.archiver
        if record is None or kept.aside is None:
            return False
        return await archiver.thread(
            archiver.superseded, kept.aside.files, record.generation.number
        )

    async def _delete(self, kept: Kept) -> None:
        if kept.aside is not None:
            with suppress(FileNotFoundError):
                await threads.run(shutil.rmtree, kept.aside.place)
            del self._aside[kept.aside.place]
            with suppress(OSError):  # Remove the parent directory too, if this was its last entry.
                kept.aside.place.parent.rmdir()
        elif (note := self.dropped.notes.get(kept.incarnation)) is not None:
            await self.dropped.delete(note.internal, note.incarnation)
            log.info("dropped database deleted", database=note.internal)


def _measure(aside: Aside) -> Kept:
    app = ""
    size = 0
    files = 0
    with suppress(InvalidName):
        app = DatabaseName.of_internal(aside.files.name).app
    # The size cannot be read if the replica never had rows, or if its process was killed.
    with suppress(OSError):
        files = sum(
            file.stat().st_size for file in lookup.below(aside.place) if lookup.is_file(file)
        )
        size = wal.size(aside.files)
    return Kept(app, aside.files.incarnation, aside.since, size, files, aside)
