"""Deletes the history that is older than ``history.keep``, or for which there is no room, and
compacts the rest (:mod:`runtime.node.history.compaction`).

History never stops a write. If the disk gets short, or an application's histories hold more than
its databases may, the largest histories lose their oldest parts early, and the status says so.
Bookmarks and the present state always stay.

A *bookmark* is a position that a user has named, and that must stay restorable.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

import structlog
import trio

from protocol.cluster import directory
from protocol.report.advice import Finding
from protocol.state.node import NodeState
from protocol.wire.records import Position
from runtime.common.machine import clock, lookup, timeouts
from runtime.common.machine.directories import Directories
from runtime.common.machine.reserve import DiskReserve, InsufficientSpace
from runtime.node.history import compaction
from runtime.node.history.archiver import Archiver
from runtime.node.history.directory import History
from runtime.node.history.errors import Damaged, HistoryError
from runtime.node.history.segment import HISTORY_ID, Segment
from runtime.node.services.service import Service

STAGED: Final = "staged-"
"""The prefix of the id of a temporary history that holds an uploaded file during its import."""
OTHERS: Final = ("dropped.json", "aside")
"""Retention never deletes a history's whole directory if that contains one of these names, because
it may have the last copy of a dropped database or of a set-aside replica.
:mod:`runtime.node.history.leftovers` deletes those."""
POLL_S: Final = 5.0
_SWEEP_S: Final = 3600.0
_UNCLAIMED_S: Final = 86400.0
"""The seconds for which a history that no database uses is kept: that of an unfinished import, or
one that was fetched for a creation that has not happened."""
_SMALL: Final = 256 << 10
"""A history below this size in bytes does not count towards its application's limit, and is never
shortened to make room."""

log = structlog.stdlib.get_logger("history")


class Retention(Service):
    """Deletes expired segments from this node's histories, shortens them when space runs out, and
    compacts them. ``limit(app)`` returns the bytes that the histories of an application may take,
    or 0 for no limit."""

    def __init__(
        self,
        state: NodeState,
        directories: Directories,
        archiver: Archiver,
        reserve: DiskReserve,
        keep_s: float,
        limit: Callable[[str], int],
    ) -> None:
        self._state = state
        self._directories = directories
        self._archiver = archiver
        self._reserve = reserve
        self._keep_s = keep_s
        self._limit = limit
        self._changed: set[str] = set()
        self._usage: dict[str, int] = {}
        """The size in bytes of each history that has at least :data:`_SMALL` bytes."""
        self._at_minimum: set[str] = set()
        """The histories that cannot be shortened any further until they change."""
        self._shortened: dict[str, tuple[int, str]] = {}
        """For each history that was shortened to make room: the time before which it was deleted,
        in Unix nanoseconds, and the reason."""
        archiver.on_segment.append(lambda history, _: self._changed.add(history))

    def ids(self) -> list[str]:
        try:
            names = os.listdir(self._directories.histories)  # noqa: PTH208
        except FileNotFoundError:
            return []
        return sorted(filter(HISTORY_ID.fullmatch, names))

    def cutoff(self, history: str) -> int:
        """Return the oldest time that this history still keeps, in Unix nanoseconds. That is later
        than ``history.keep`` implies if the history was shortened to make room."""
        return max(self._archiver.cutoff(), self._shortened.get(history, (0, ""))[0])

    def bookmarks(self, history: str) -> list[Position]:
        record = self._state.records.get(history)
        return [] if record is None else [*record.bookmarked.values()]

    def window(self, history: str) -> compaction.Window:
        """Return the time span and the bookmarks that a history should keep according to
        ``history.keep``, ignoring any shortening for lack of space."""
        keep = round(self._keep_s * 1e9)
        return compaction.Window(self._archiver.cutoff(), keep, self.bookmarks(history))

    def problems(self) -> list[Finding]:
        cutoff = self._archiver.cutoff()
        counts = defaultdict[str, int](int)
        self._shortened = {
            history: shortening
            for history, shortening in self._shortened.items()
            if shortening[0] > cutoff and history in self._state.replicas
        }
        for _, because in self._shortened.values():
            counts[because] += 1
        return [
            Finding(
                "warning",
                "history-shortened",
                f"History is shorter than history.keep, because {because}",
                "The oldest positions of the largest histories were deleted early.",
                databases=count,
            )
            for because, count in counts.items()
        ]

    async def run(self) -> None:
        """Delete expired history, make room when it is short, and compact, until cancelled."""
        async with trio.open_nursery() as nursery:
            # Each job has its own task, because a long sweep or compaction must not delay making
            # room.
            nursery.start_soon(self._repeat, self.sweep, min(_SWEEP_S, self._keep_s / 10 or 60.0))
            nursery.start_soon(self._repeat, self.make_room, POLL_S)
            nursery.start_soon(self._repeat, self.compact, POLL_S)

    async def _repeat(self, job: Callable[[], Awaitable[None]], period_s: float) -> None:
        due = 0.0
        while True:
            await trio.sleep(POLL_S)
            # A syncing node may not know the newest bookmarks yet.
            if self._state.syncing or trio.current_time() < due:
                continue
            due = trio.current_time() + period_s
            try:
                await job()
            except OSError as error:
                # History that is not pruned only takes disk space, which is no reason to end the
                # node.
                log.warning("history not pruned", because=str(error))

    async def sweep(self) -> None:
        """Apply the retention to every history of this node."""
        await self._archiver.archive_running([*self._state.replicas])
        for history in map(self._archiver.history, await self._archiver.thread(self.ids)):
            await timeouts.give_way()
            if history.id in self._state.replicas:
                await self._prune(history, self._archiver.cutoff())
            else:
                await self._delete_if_orphaned(history)

    async def compact(self) -> None:
        """Compact the histories that have grown by many files. Errors are logged, and the next
        attempt follows when the history has grown again."""
        archiver = self._archiver
        for history in map(archiver.history, archiver.growth.due()):
            if history.id not in self._state.replicas:
                archiver.growth.forget(history.id)
                continue
            try:
                await self._compact(history)
            except (HistoryError, OSError) as error:
                log.warning("history not compacted", incarnation=history.id, because=str(error))
            with suppress(OSError):
                archiver.growth.compacted(history.id, len(await archiver.thread(history.segments)))
            self._changed.add(history.id)

    async def _compact(self, history: History) -> None:
        archiver = self._archiver
        window = self.window(history.id)

        def plan() -> list[compaction.Merge]:
            timeline = history.timeline()
            return compaction.merges(timeline, history.sizes(timeline.segments), window)

        def run(merge: compaction.Merge, spare: int) -> None:
            if sum(history.sizes(merge.sources).values()) > spare:
                raise HistoryError("this node has too little free disk space")
            history.join(merge.sources)
            history.delete(merge.replaced)

        def thin() -> None:
            history.delete(compaction.surplus_checkpoints(history.timeline(), window))

        while merges := await archiver.thread(lambda: history.read(plan)):
            for merge in merges:
                async with archiver.files_lock(history.id):
                    try:
                        await archiver.long_thread(run, merge, self._reserve.spare())
                    except FileNotFoundError:
                        break  # A segment has expired since the plan was made.
                    except Damaged as error:
                        archiver.discard(history, error)
                        if error.segment not in {source.name for source in merge.sources}:
                            raise  # The disk has damaged the new segment.
        # Delete checkpoints only after the merges, which read and verify the writes. Otherwise a
        # checkpoint could be deleted although the writes that replace it are damaged.
        async with archiver.files_lock(history.id):
            await archiver.thread(thin)

    async def _delete_if_orphaned(self, history: History) -> None:
        """Delete the history of a database of which this node is not a member, once it has been
        unchanged for long enough: a day for an unfinished import or creation, and otherwise
        ``history.keep`` but at least a day."""
        state = self._state
        archiver = self._archiver
        # If this node has neither a record of the database nor knows of its drop, it may have lost
        # its store. The history is then kept.
        known = history.id in state.records
        with suppress(ValueError):
            known = known or directory.dropped(state, history.id)

        def expired() -> bool:
            if any(lookup.exists(history.path.joinpath(name)) for name in OTHERS):
                return False
            own = [segment for segment in history.segments() if segment.history == history.id]
            # Also use the time of the newest segment, because the directory's modification time is
            # too early if this machine's clock was behind.
            newest = max((segment.time for segment in own), default=0) / 1e9
            age = min(clock.file_age(history.path.stat().st_mtime), clock.earliest() - newest)
            if history.id.startswith(STAGED) or all(segment.kind == "pin" for segment in own):
                return age > _UNCLAIMED_S
            return known and age > max(self._keep_s, _UNCLAIMED_S)

        async with archiver.files_lock(history.id):
            with suppress(FileNotFoundError):
                if await archiver.thread(expired) and history.id not in state.replicas:
                    await archiver.thread(history.erase)

    async def _prune(self, history: History, cutoff: int) -> list[Segment]:
        """Delete and return the segments of a history that have expired at ``cutoff`` (Unix
        nanoseconds). If the newest position depends on expired segments, make a checkpoint of it
        and prune again."""
        archiver = self._archiver

        def prune() -> tuple[list[Segment], Position | None, int]:
            deleted = history.prune(cutoff, bookmarks)
            return deleted, compaction.stale_head(history.timeline(), cutoff), history.usage()

        deleted: list[Segment] = []
        for again in (True, False):
            async with archiver.files_lock(history.id):
                bookmarks = self.bookmarks(history.id)
                more, head, usage = await archiver.thread(prune)
            deleted += more
            self._record_usage(history.id, usage)
            if not again or head is None:
                break
            try:
                await archiver.compact(history, head, cutoff)
            except InsufficientSpace:
                break
            except (HistoryError, OSError) as error:
                if isinstance(error, Damaged):
                    archiver.discard(history, error)
                log.warning("history not compacted", incarnation=history.id, because=str(error))
                break
        return deleted

    def _record_usage(self, history: str, usage: int) -> None:
        if usage != self._usage.pop(history, None):
            self._at_minimum.discard(history)
        if usage >= _SMALL:
            self._usage[history] = usage

    async def make_room(self) -> None:
        """Shorten the largest histories while the disk or their application has too little room."""
        replicas, changed, self._changed = self._state.replicas, self._changed, set()
        if measured := [*map(self._archiver.history, sorted(changed))]:
            usages = await self._archiver.thread(list[int], map(History.usage, measured))
            for history, usage in zip(measured, usages, strict=True):
                self._record_usage(history.id, usage)
        self._usage = {
            history: size for history, size in self._usage.items() if history in replicas
        }
        self._at_minimum &= self._usage.keys()
        apps = defaultdict[str, list[str]](list)
        for history in self._usage:
            apps[replicas[history].record.creation.app].append(history)
        for app, histories in apps.items():
            if limit := self._limit(app):

                def exceeded(histories: list[str] = histories, limit: int = limit) -> bool:
                    return sum(self._usage.get(incarnation, 0) for incarnation in histories) > limit

                await self._shorten(histories, exceeded, f"{app} holds as much as its limit allows")
        # Begin when the free space falls to twice the reserve, which is before writes are rejected.
        await self._shorten(
            [*self._usage],
            lambda: self._reserve.spare() < self._reserve.wanted,
            "the disk is nearly full",
        )

    async def _shorten(
        self, histories: Iterable[str], needed: Callable[[], bool], because: str
    ) -> None:
        """While ``needed()`` is true, delete the older half of the largest of these histories.
        ``because`` is the reason that the status shows."""
        left = {*histories}
        while (left := (left & self._usage.keys()) - self._at_minimum) and needed():
            history = self._archiver.history(max(left, key=self._usage.__getitem__))
            floor = self.cutoff(history.id)
            segments = await self._archiver.thread(history.segments)
            times = sorted(segment.time for segment in segments if segment.time > floor)
            cutoff = times[(len(times) - 1) // 2] if times else floor
            before = self._shortened.get(history.id)
            self._shortened[history.id] = cutoff, because
            if await self._prune(history, cutoff):
                log.warning("history shortened", incarnation=history.id, because=because)
            elif not times:
                self._at_minimum.add(history.id)
                if before is None:
                    self._shortened.pop(history.id, None)
