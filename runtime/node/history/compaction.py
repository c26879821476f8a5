"""Decides which segments to merge and which checkpoints to drop, so that a history has a bounded
number of files however long it is (H9).

The retention window is divided into :data:`PERIODS` periods. What remains of a past period is one
segment with all its writes, and one checkpoint. Every position can still be restored.

Like :mod:`runtime.node.history.timeline`, this module is pure, and serves both a directory and a
bucket.

A *full* checkpoint has all pages, and any other only those that differ from its parent. A
*bookmark* is a position that a user has named, and that must stay restorable.

See ``specs/design/history.md#compaction-and-retention``.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import pairwise
from typing import Final, NamedTuple

from protocol.wire.records import Origin, Position
from runtime.common.machine import clock
from runtime.node.history.errors import Gap
from runtime.node.history.segment import Segment
from runtime.node.history.timeline import Plan, Timeline

PERIODS: Final = 16
"""The number of periods into which the retention window is divided. Only segments of the same
period are merged. A merged segment expires with its newest write, so its older writes are kept for
up to one period too long."""
GROWTH: Final = 32
"""A history is compacted whenever it has grown by this many files."""
CHECKPOINT_ENTRIES: Final = 50_000
"""The number of log entries whose replay takes long enough to justify a checkpoint."""
_NEWEST: Final = 4
"""Compaction leaves alone this many of the newest segments of writes, and of the newest
checkpoints, because uploads, new checkpoints and most readers are using them."""
_MOST_SOURCES: Final = 256
"""The maximum number of segments in one merge. A merge holds the history's lock, so a larger one
would keep other tasks waiting."""
_MERGED_BYTES: Final = 16 << 20
"""The maximum number of bytes that one merge reads. For a large history, the limit is the fraction
:data:`_MERGED_SHARE` of its writes instead."""
_MERGED_SHARE: Final = 1 / 32
_EXPIRES_SOON_NS: Final = 3600 * 10**9


class Window(NamedTuple):
    """The retention rules of one history. It must be able to restore every moment after ``cutoff``
    (Unix nanoseconds), and every position in ``bookmarks``. ``keep`` is the setting
    ``history.keep``, in nanoseconds."""

    cutoff: int
    keep: int
    bookmarks: Collection[Position]

    def period(self, segment: Segment) -> int:
        """Return the number of the time period in which a segment's newest write falls. Each period
        is ``keep / PERIODS`` long."""
        return segment.time // max(1, self.keep // PERIODS)


class Merge(NamedTuple):
    """A plan to replace several segments of one generation by a single segment with the same
    writes."""

    sources: list[Segment]
    """The segments to read, in ascending order. Each touches or overlaps the one before it. If
    there is only one, it stays as the result of the merge, and only has to be verified."""
    duplicates: list[Segment]
    """Segments whose index range lies within that of a source, so that they can be deleted without
    being read."""

    @property
    def replaced(self) -> list[Segment]:
        """The segments to delete once the merged segment is durable."""
        return self.duplicates + (self.sources if len(self.sources) > 1 else [])


class Growth:
    """Tracks which histories have gained enough files to need a compaction. It learns their numbers
    of files from listings that are made anyway, so an unused history costs nothing. Any thread may
    call it."""

    def __init__(self) -> None:
        self._fewest: dict[str, int] = {}
        """The fewest files that each history has had since its last compaction."""
        self._due: set[str] = set()

    def listed(self, history: str, files: int) -> None:
        """Record that a listing of a history has found this many files, and mark the history as due
        for a compaction if it has grown by :data:`GROWTH` files."""
        fewest = self._fewest.get(history, 0)
        if files < fewest:
            self._fewest[history] = files
        elif files >= fewest + GROWTH:
            self._due.add(history)

    def compacted(self, history: str, files: int) -> None:
        """Record that a compaction has left this many files, whether it has succeeded or not."""
        self._fewest[history] = files
        self._due.discard(history)

    def forget(self, history: str) -> None:
        self._fewest.pop(history, None)
        self._due.discard(history)

    def due(self) -> list[str]:
        return sorted(self._due)


# Writes.


def merges(timeline: Timeline, sizes: Mapping[Segment, int], window: Window) -> list[Merge]:
    """Plan the next merges of a history, of which no two share a segment. Each reduces the number
    of files. The caller runs them, and calls this again until it returns none. ``sizes`` has the
    size of each segment in bytes, and may omit empty segments."""
    generations = defaultdict[tuple[str, int], list[Segment]](list)
    for segment in timeline.published():
        if segment.kind in ("writes", "idle"):
            generations[segment.history, segment.generation].append(segment)
    total = sum(size for segment, size in sizes.items() if segment.kind == "writes")
    most_bytes = max(_MERGED_BYTES, round(total * _MERGED_SHARE))
    planned: list[Merge] = []
    for (history, generation), ranges in generations.items():
        own = history == timeline.history
        end = timeline.end(generation) if own else None
        # After a recovery, the bucket may have writes beyond the end, which are no part of history.
        within = _widest(segment for segment in ranges if end is None or segment.through <= end)
        groups = _groups([*within], sizes, most_bytes, window, growing=own and end is None)
        for sources in groups:
            duplicates = [segment for source in sources for segment in within[source]]
            planned.append(Merge(sources, duplicates))
    return [merge for merge in planned if merge.replaced]


def _widest(ranges: Iterable[Segment]) -> dict[Segment, list[Segment]]:
    """Map each segment whose index range lies within no other to the segments whose ranges lie
    within its own, in ascending order. Ties are broken in the same way on every node, so two nodes
    never each delete the copy that the other one keeps."""

    def order(segment: Segment) -> tuple[int, int, bool, int]:
        return segment.after, -segment.through, segment.empty, segment.time

    within: dict[Segment, list[Segment]] = {}
    last = None
    for segment in sorted(ranges, key=order):
        if last is None or segment.through > last.through:
            last = segment
            within[last] = []
        elif segment.empty or not last.empty:
            within[last].append(segment)
    return within


def _groups(
    ranges: list[Segment],
    sizes: Mapping[Segment, int],
    most_bytes: int,
    window: Window,
    *,
    growing: bool,
) -> Iterator[list[Segment]]:
    """Divide the ranges of a generation into the groups that become one segment each. ``growing``
    says that the generation may get more writes."""
    newest = ranges[-_NEWEST:] if growing else []
    group: list[Segment] = []
    periods: set[int] = set()
    size = 0
    for segment in ranges[: len(ranges) - len(newest)]:
        period = set[int]() if segment.empty else {window.period(segment)}
        full = len(group) == _MOST_SOURCES or size + sizes.get(segment, 0) > most_bytes
        if group and (full or len(periods | period) > 1 or _separate(group[-1], segment, window)):
            yield group
            group = []
            periods = set[int]()
            size = 0
        group.append(segment)
        periods |= period
        size += sizes.get(segment, 0)
    # The last group will be merged again. A large segment joins it only when as many bytes have
    # followed, so each write is copied a logarithmic number of times, as in an LSM tree.
    while growing and group and 2 * sizes.get(group[0], 0) > size:
        size -= sizes[group[0]]
        yield [group.pop(0)]
    yield group
    yield from ([segment] for segment in newest)


def _separate(earlier: Segment, later: Segment, window: Window) -> bool:
    """Return whether two consecutive segments must not be merged. That is so if writes are missing
    between them (H3), or if a bookmark points into the earlier one, and would keep the merged file
    for ever."""
    start = Position(earlier.generation, earlier.after)
    bookmarked = any(start < position <= earlier.position for position in window.bookmarks)
    return bookmarked or earlier.through < later.after


# Checkpoints.


def surplus_checkpoints(timeline: Timeline, window: Window) -> list[Segment]:
    """Return the checkpoints that can be deleted, newest first, so that none is deleted before one
    that builds on it. Each can be rebuilt from an earlier checkpoint and the writes in between."""
    checkpoints = timeline.checkpoints()
    kept = {*checkpoints[-_NEWEST:], *_irreplaceable(timeline, window), *_spaced(timeline, window)}
    for position in window.bookmarks:
        with suppress(Gap):
            kept.update(timeline.plan(Origin(timeline.history, position)).chain)
    needed = {segment for checkpoint in kept for segment in timeline.chain(checkpoint)}
    return [checkpoint for checkpoint in reversed(checkpoints) if checkpoint not in needed]


def _irreplaceable(timeline: Timeline, window: Window) -> Iterator[Segment]:
    """Yield the checkpoints that cannot be rebuilt from the previous checkpoint and the writes in
    between. That includes those whose preceding writes expire soon: another node may be deleting
    these writes from the bucket right now, because it has seen the checkpoint there (H8)."""
    soon = window.cutoff + min(_EXPIRES_SOON_NS, window.keep // PERIODS)
    checkpoints = timeline.checkpoints()
    # Without the cluster's time, this node cannot tell which writes expire soon.
    yield from checkpoints[:1] if clock.estimate().agreed else checkpoints
    for earlier, later in pairwise(checkpoints):
        same_generation = earlier.generation == later.generation
        covered = timeline.covers(later.generation, earlier.through, later.through)
        if later.time <= soon or not (same_generation and covered):
            yield later


def _spaced(timeline: Timeline, window: Window) -> Iterator[Segment]:
    """Yield the checkpoints to keep so that they are spread over time: one in each period, which
    lets the writes before it expire, and a full one if the period has any. A busy database keeps
    more, so that a restore replays about half as many log entries as it goes back. Only full
    checkpoints and their direct children are chosen, because a deeper one would keep all its
    ancestors."""
    shallow = [segment for segment in timeline.checkpoints() if len(timeline.chain(segment)) <= 2]
    periods: set[int] = set()
    periods_with_base: set[int] = set()
    last_kept = 0
    for checkpoint, following in pairwise(shallow):
        period = window.period(checkpoint)
        age = timeline.archived(checkpoint.generation) - following.through
        far = following.through - last_kept > max(CHECKPOINT_ENTRIES, age // 2)
        if far or period not in (periods if checkpoint.parent else periods_with_base):
            yield checkpoint
            last_kept = checkpoint.through
            periods.add(period)
            if not checkpoint.parent:
                periods_with_base.add(period)
    yield from shallow[-1:]


def stale_head(timeline: Timeline, cutoff: int) -> Position | None:
    """Return the newest restorable position if it depends on segments from before ``cutoff`` (Unix
    nanoseconds), and so needs a new checkpoint. Otherwise return None. Without that checkpoint, the
    old segments could keep deleted rows for ever: a hibernating database makes no checkpoints, and
    one with few writes may make none for months."""
    if (head := timeline.head()) is None:
        return None
    plan = timeline.plan(Origin(timeline.history, head))
    return head if is_stale(plan, timeline.history, cutoff) else None


def is_stale(plan: Plan, history: str, cutoff: int) -> bool:
    """Return whether this plan for rebuilding a database needs segments from before ``cutoff``
    (Unix nanoseconds), which a new checkpoint would let expire. Segments that a fork has inherited
    count too. ``history`` names the database's own history, which tells the two kinds apart."""
    needed = [segment for segment in plan.segments if not segment.empty]
    if [segment.kind for segment in needed] in ([], ["checkpoint"]):
        return False
    expired = [segment for segment in needed if segment.time <= cutoff]
    # A young fork keeps sharing the checkpoints of its source, however old these are. It needs its
    # own once any other segment has expired, or if it has no newer segment at all.
    shared = all(segment.kind == "checkpoint" and segment.history != history for segment in expired)
    return not shared or expired == needed
