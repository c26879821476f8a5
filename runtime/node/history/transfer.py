"""Brings segments into one directory from wherever they are.

Members cut their segments at different indexes, so a file often has one holder only. If that fails,
or its copy is damaged, the position is planned again without it. The places are listed again first,
because a compaction may have replaced the file.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from itertools import filterfalse
from typing import Final, TypeVar

import structlog
import trio

from protocol.wire.records import Origin
from runtime.node.history import segment as segments
from runtime.node.history.archiver import Archiver
from runtime.node.history.directory import History
from runtime.node.history.errors import Damaged, Gap, HistoryError, Unavailable
from runtime.node.history.peers import Source
from runtime.node.history.segment import Segment
from runtime.node.history.timeline import Timeline

T = TypeVar("T")

_DOWNLOADS: Final = 4
_RELISTS: Final = 5

_Place = tuple[Source, str]
"""A source, and the id of one of its histories."""

log = structlog.stdlib.get_logger("history")


async def run_for_each(
    items: Iterable[T], work: Callable[[T], Awaitable[bool | None]]
) -> list[HistoryError | OSError]:
    """Run ``work`` for all items at once, until one returns True. Returns the errors."""
    errors: list[HistoryError | OSError] = []

    async def run_item(item: T) -> None:
        try:
            if await work(item):
                nursery.cancel_scope.cancel()
        except (HistoryError, OSError) as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for item in items:
            nursery.start_soon(run_item, item)
    return errors


class Transfer:
    """Tracks, for one operation, which segments each listed place has, and fetches them into the
    history ``into``."""

    def __init__(self, archiver: Archiver, into: History) -> None:
        self._archiver = archiver
        self.into = into
        self._here: set[Segment] = set()
        self._local: dict[Segment, History] = {}
        self._remote = defaultdict[Segment, list[_Place]](list)
        self._directories: Sequence[History] = ()
        self._places: list[_Place] = []
        """The places that have responded to a listing."""
        self._failures: dict[tuple[_Place, Segment], HistoryError] = {}
        self._relists = 0
        self._downloads = trio.CapacityLimiter(_DOWNLOADS)
        self.errors: list[HistoryError | OSError] = []
        """Why a place was not listed, or a segment not received."""
        self.lost = False
        """Whether a segment that was listed could not be fetched."""

    async def list_local(self, *histories: History) -> None:
        """Take note of what is in ``into``, and in these other directories of this node."""

        def listed() -> list[tuple[History, list[Segment]]]:
            return [(history, history.segments()) for history in (self.into, *histories)]

        self._directories = histories
        (_, here), *others = await self._archiver.thread(listed)
        self._here = set(here)
        self._local = {segment: history for history, found in others for segment in found}

    async def list_remote(
        self, places: Sequence[_Place], enough: Callable[[], bool] = lambda: False
    ) -> None:
        """List these histories of these sources, all at once, until ``enough()``."""

        async def list_place(place: _Place) -> bool:
            listed = set(await place[0].segments(place[1]))
            self._places.append(place)
            for segment in listed:
                if (place, segment) not in self._failures:
                    self._remote[segment].append(place)
            # The failure to fetch a segment is no error if that has been replaced.
            for failed_at, segment in [*self._failures]:
                if failed_at == place and segment not in listed:
                    self.errors.remove(self._failures.pop((place, segment)))
            return enough()

        self.errors.extend(await run_for_each(places, list_place))

    async def _list_again(self) -> None:
        """Repeat all listings after a segment could not be read."""
        self._relists += 1
        if self._relists > _RELISTS:
            self.errors.append(Unavailable("the history changes too fast to be read"))
            return
        places = [*dict.fromkeys(self._places)]
        self._places.clear()
        self._remote.clear()
        await self.list_remote(places)
        await self.list_local(*self._directories)

    def cutoff(self) -> int:
        """See :meth:`Archiver.cutoff`."""
        return self._archiver.cutoff()

    def timeline(self, history: str) -> Timeline:
        """Return what all listed places have. Other places' copies of writes that are on this disk
        are left out, so that no plan downloads them."""
        near = Timeline(history, (*self._here, *self._local))

        def is_near(segment: Segment) -> bool:
            is_range = segment.history == history and segment.kind in ("writes", "idle")
            return is_range and near.covers(segment.generation, segment.after, segment.through)

        return Timeline(history, (*near.segments, *filterfalse(is_near, self._remote)))

    def holds(self, origin: Origin) -> bool:
        return self.timeline(origin.history).holds(origin)

    def explain(self, gap: Gap) -> HistoryError:
        """Return the error to raise for a gap. A gap is certain only if every place has responded.
        Otherwise the error is :class:`Unavailable`, or a gap that also names a damaged segment."""
        for error in self.errors:
            if isinstance(error, Damaged):
                return Gap(f"{gap}; {error}")
        return Unavailable(f"{gap}; {self.errors[0]}") if self.errors else gap

    async def obtain(self, origin: Origin) -> None:
        """Store all that ``origin`` needs. Raises :class:`HistoryError` and OSError."""
        while True:
            try:
                missing = self._missing(origin)
            except Gap as gap:
                raise self.explain(gap) from None
            if await self.store(missing):
                return

    def _missing(self, origin: Origin) -> list[Segment]:
        near = {*self._here, *self._local}
        # Prefer a plan with a local checkpoint, because a few more writes are less to copy than the
        # checkpoints of another member.
        writes = [segment for segment in self._remote if segment.kind != "checkpoint"]
        choices = [self._here, near]
        if any(segment.kind == "checkpoint" for segment in near):
            choices.append({*near, *writes})
        timelines = (Timeline(origin.history, choice) for choice in choices)
        best = next((timeline for timeline in timelines if timeline.holds(origin)), None)
        plan = (best or self.timeline(origin.history)).plan(origin)
        return [segment for segment in plan.segments if segment not in self._here]

    async def store(self, wanted: Iterable[Segment]) -> bool:
        """Fetch these segments into ``into``. Returns False if one of them could not be fetched,
        and then forgets that one. Raises OSError if this node's disk fails."""
        wanted = [segment for segment in wanted if segment not in self._here]

        def adopt() -> None:
            self.into.create()
            for segment in wanted:
                if segment.empty or segment in self._local:
                    try:
                        self.into.adopt(self._local.get(segment, self.into), [segment])
                        self._here.add(segment)
                    except FileNotFoundError:  # The segment has just expired, or was merged.
                        del self._local[segment]

        if wanted:
            await self._archiver.thread(adopt)
        if errors := await run_for_each(
            [segment for segment in wanted if segment not in self._here], self._download
        ):
            raise errors[0]
        complete = self._here.issuperset(wanted)
        if not complete:
            self.lost = True
            await self._list_again()
        return complete

    async def _download(self, segment: Segment) -> None:
        async with self._downloads:
            for source, history in self._remote.pop(segment, []):
                with segments.draft(self.into.path) as path:
                    try:
                        await source.download(history, segment, path)
                        await self._archiver.long_thread(segments.verify, path, segment)
                    except HistoryError as error:
                        log.warning("segment not fetched", segment=segment.name, because=str(error))
                        self.errors.append(error)
                        self._failures[(source, history), segment] = error
                        continue
                    await self._archiver.thread(segments.publish, path, segment)
                self._here.add(segment)
                return

    async def read(self, segment: Segment, reader: Callable[[History], T]) -> T | None:
        """Run ``reader`` in a thread on a directory that has this segment, and return its result.
        Returns None, and forgets the segment, if no intact copy can be fetched."""
        local = self._local.get(segment)
        if local is None and not await self.store([segment]):
            return None
        history = local or self.into
        try:
            return await self._archiver.long_thread(reader, history)
        except (Damaged, FileNotFoundError) as error:
            if isinstance(error, Damaged):
                self._archiver.discard(history, error)
                self.errors.append(error)
            self._local.pop(segment, None)
            self._here.discard(segment)
            await self._list_again()
            return None
