"""Decides from file names alone which segments are needed to rebuild a database at a position, and
which can be deleted.

It is pure, so the same code plans over a directory, the listings of several members, or a bucket.
Segments may overlap: a position has one content, whoever archived it (H1).

A position is built from the newest complete checkpoint at or before it, by replaying the writes in
between. If its generation has no such checkpoint, the replay starts from the generation's origin,
which is planned in the same way. A checkpoint is *complete* if all that it builds on are present.

A *link* is an empty segment that records the start of a generation. A *pin* is like a link, but for
a generation that is only proposed. An *idle* segment is an empty one that stands for log entries
without a write. A *tail* has the last writes of a stopped log, which count as committed only once a
link names their end.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cached_property
from typing import NamedTuple

from attrs import frozen

from protocol.wire.records import Origin, Position
from runtime.node.history.errors import Expired, Gap, NotYet
from runtime.node.history.segment import Segment

_Key = tuple[str, int]
"""The id of a history, and the number of one of its generations."""


class Step(NamedTuple):
    """An instruction to read the writes with the Raft indexes ``(after, through]`` from
    ``segment``, which may cover a wider range."""

    segment: Segment
    after: int
    through: int


@frozen
class Plan:
    """The recipe for rebuilding a database at one position: apply the checkpoints in ``chain``, and
    then replay the writes in ``steps``."""

    chain: tuple[Segment, ...] = ()
    """The checkpoints to apply in order: a full one, and then incremental ones. If there are none,
    the plan begins with the empty database."""
    steps: tuple[Step, ...] = ()
    links: tuple[Segment, ...] = ()
    """The ``link`` segments that the plan relies on. They connect each generation on the way to its
    origin, or show that a ``tail`` segment in ``steps`` counts as committed."""

    @property
    def segments(self) -> list[Segment]:
        """All segments that the plan needs, each once."""
        steps = (step.segment for step in self.steps)
        return [*dict.fromkeys((*self.chain, *steps, *self.links))]


class Detachment(NamedTuple):
    """A plan to *detach* a history from its sources: to keep nothing of them but the contents with
    which its own generations begin."""

    origins: list[Origin]
    """The origins that need a full checkpoint first."""
    kept: list[Segment]
    """The full checkpoints that the other origins have already."""
    replaced: list[Segment]
    """The segments to delete once all of these checkpoints are durable and verified."""


def ended(link: Segment) -> Origin | None:
    """Return the last position of the generation before the one that this link or pin starts,
    together with its Raft term. Returns None if there was no earlier generation."""
    return None if link.end is None else Origin(link.history, link.end.position, link.end.term)


def _end_of_tail(tail: Segment) -> Origin:
    return Origin(tail.history, tail.position, tail.term)


def _order(segment: Segment) -> tuple[Position, bool, int, str]:
    """Return the key by which segments are sorted, mainly their position. Among checkpoints of one
    position the full one sorts last, so that plans use it. Otherwise the old checkpoints that it
    was made to replace would never expire."""
    is_base = segment.kind == "checkpoint" and not segment.parent
    return segment.position, is_base, segment.time, segment.name


class Timeline:
    """An index of a set of segments, which shows what they can restore of the history with the id
    ``history``. The set may include segments of the histories from which that one was forked."""

    def __init__(self, history: str, segments: Iterable[Segment]) -> None:
        self.history = history
        self.segments = sorted(set(segments), key=_order)
        self._links: dict[_Key, Segment] = {}
        self._ranges = defaultdict[_Key, list[Segment]](list)
        """For each generation, the segments that cover ranges of committed log entries, in
        ascending order of ``through``."""
        self._tails = defaultdict[Origin, list[Segment]](list)
        self._checkpoints = defaultdict[_Key, list[Segment]](list)
        """For each generation, the checkpoints whose ancestors are all present, in ascending
        order."""
        self._parents: dict[Segment, Segment | None] = {}
        self._promoted: dict[Origin, Segment] = {}
        """Maps each position that a link names, as its origin or as the previous generation's end,
        to that link. A ``tail`` segment that ends at such a position counts as committed."""
        by_id: dict[tuple[str, str], Segment] = {}
        for segment in self.segments:
            # Each member has its own link for a generation, and the earliest comes first.
            if segment.kind == "link":
                self._links.setdefault((segment.history, segment.generation), segment)
                self._promoted |= dict.fromkeys(
                    filter(None, (segment.origin, ended(segment))), segment
                )
        for segment in self.segments:
            key = segment.history, segment.generation
            if segment.kind == "tail":
                self._tails[_end_of_tail(segment)].append(segment)
            if segment.kind == "checkpoint":
                parent = by_id.get((segment.history, segment.parent))
                if parent is not None or not segment.parent:
                    self._parents[segment] = parent
                    self._checkpoints[key].append(segment)
                    if parent is None or (segment.history, segment.id) not in by_id:
                        by_id[segment.history, segment.id] = segment
            elif segment.kind in ("writes", "idle") or self._is_promoted(segment):
                self._ranges[key].append(segment)

    def _is_promoted(self, segment: Segment) -> bool:
        return segment.kind == "tail" and _end_of_tail(segment) in self._promoted

    # What there is.

    def generations(self) -> list[int]:
        """Return the numbers of this history's generations that have a link, a checkpoint or
        committed log entries among the segments, in ascending order."""
        keys = (*self._links, *self._ranges, *self._checkpoints)
        return sorted({number for history, number in keys if history == self.history})

    def link(self, generation: int) -> Segment | None:
        return self._links.get((self.history, generation))

    def ranges(self, generation: int) -> list[Segment]:
        """Return the segments that cover committed log entries of a generation, with or without
        writes, in ascending order of their last index."""
        return self._ranges.get((self.history, generation), [])

    def archived(self, generation: int) -> int:
        """Return the highest committed Raft index that the segments reach in this generation, or 0
        if it has none. Archiving continues after that index, although there may be gaps below
        it."""
        key = self.history, generation
        last = (*self._ranges.get(key, ())[-1:], *self._checkpoints.get(key, ())[-1:])
        return max(
            (segment.through for segment in (*last, self._links.get(key)) if segment), default=0
        )

    def end(self, generation: int) -> int | None:
        """Return the last Raft index of a generation that has ended, or None if no link of a later
        generation names its end."""
        for (history, _), link in self._links.items():
            if history == self.history and link.end and link.end.generation == generation:
                return link.end.index
        return None

    def head(self) -> Position | None:
        """Return the newest position at which the segments can rebuild the database, or None if
        there is no such position."""
        return next(filter(self._has, reversed(self._edges())), None)

    def oldest(self) -> Position | None:
        """Return the oldest position at which the segments can rebuild the database, or None. The
        initial empty database can always be rebuilt, so it counts only if the log entry after it is
        still here, or if nothing follows it."""
        edges = self._edges()
        link = self.link(1)
        if link is not None and not link.origin.history and len(edges) > 1:
            edges = edges if self.covers(1, link.through, link.through + 1) else edges[1:]
        return next(filter(self._has, edges), None)

    def _edges(self) -> list[Position]:
        """Return the positions at which this history's segments end, other than pins, in ascending
        order."""
        own = (
            segment
            for segment in self.segments
            if segment.history == self.history and segment.kind != "pin"
        )
        return sorted({segment.position for segment in own})

    def _has(self, position: Position) -> bool:
        return self.holds(Origin(self.history, position))

    def checkpoints(self) -> list[Segment]:
        """Return this history's checkpoints whose ancestors are all present, in ascending order."""
        return [checkpoint for checkpoint in self._parents if checkpoint.history == self.history]

    def chain(self, checkpoint: Segment) -> tuple[Segment, ...]:
        """Return the checkpoints that must be applied to restore ``checkpoint``: a full one first,
        then the incremental ones, and ``checkpoint`` itself last."""
        newest_first = [checkpoint]
        while (parent := self._parents[newest_first[-1]]) is not None:
            newest_first.append(parent)
        return tuple(reversed(newest_first))

    def steps(self, generation: int) -> list[Step]:
        """Return steps that read each available write of a generation exactly once, in ascending
        order. Where writes are missing, a step does not begin at the end of the step before it."""
        ranges = self.ranges(generation)
        end = self.end(generation)
        newest_first: list[Step] = []
        index = self.archived(generation) if end is None else end
        while index:
            index, steps = _reach(ranges, index, 0)
            newest_first += steps
            index = max(
                (segment.through for segment in ranges if segment.through < index), default=0
            )
        return newest_first[::-1]

    def covers(self, generation: int, after: int, through: int) -> bool:
        """Return whether the segments cover the Raft indexes ``(after, through]`` of a generation
        without a gap."""
        if through <= after:
            return True
        spans = self._spans.get((self.history, generation), [])
        earlier = bisect_right(spans, after, key=lambda span: span[0])
        return earlier > 0 and spans[earlier - 1][1] >= through

    @cached_property
    def _spans(self) -> dict[_Key, list[tuple[int, int]]]:
        """For each generation, the maximal index ranges ``(after, through]`` that its segments
        cover without a gap, in ascending order."""
        joined: dict[_Key, list[tuple[int, int]]] = {}
        for key, ranges in self._ranges.items():
            spans = joined[key] = []
            for segment in ranges:
                after = segment.after
                while spans and spans[-1][1] >= after:
                    after = min(after, spans.pop()[0])
                spans.append((after, segment.through))
        return joined

    # Plans.

    def holds(self, origin: Origin) -> bool:
        """Return whether the segments are enough to rebuild the database at ``origin``."""
        return isinstance(self._plan(origin), Plan)

    def plan(self, origin: Origin) -> Plan:
        """Return the plan that materializes exactly ``origin``. If a segment is missing, this
        raises :class:`Gap` or a subclass, and never plans an earlier position instead (H3)."""
        plan_or_missing = self._plan(origin)
        if isinstance(plan_or_missing, Plan):
            return plan_or_missing
        raise self._explain(origin, plan_or_missing)

    def _plan(self, origin: Origin) -> Plan | Origin:
        """Return the plan for ``origin``. If segments are missing, return instead the position at
        which the search backwards from ``origin`` has met a gap."""
        steps: list[Step] = []
        links: list[Segment] = []
        chain: tuple[Segment, ...] = ()
        while origin.history:
            key = (origin.history, origin.position.generation)
            index = origin.position.index
            link = self._links.get(key)
            starts = [
                checkpoint
                for checkpoint in self._checkpoints.get(key, ())
                if checkpoint.through <= index
            ]
            floor = starts[-1].through if starts else link.through if link else 0
            low = index
            tail_steps = list[Step]()
            if floor < index and (tails := self._tails.get(origin)):
                low = max(floor, (tail := min(tails, key=lambda segment: segment.after)).after)
                tail_steps.append(Step(tail, low, index))
            low, range_steps = _reach(self._ranges.get(key, []), low, floor)
            steps += (*tail_steps, *range_steps)
            if low != floor or not (starts or link) or link in links:
                return Origin(origin.history, Position(key[1], low))
            if starts:
                chain = self.chain(starts[-1])
                break
            assert link is not None
            links.append(link)
            if (equal := self._with_same_origin(link)) is not None:
                chain = equal.chain
                links += equal.links
                break
            origin = link.origin
        links += [
            self._promoted[_end_of_tail(segment)]
            for segment, *_ in steps
            if self._is_promoted(segment)
        ]
        return Plan(chain, tuple(reversed(steps)), tuple(links))

    def _with_same_origin(self, link: Segment) -> Plan | None:
        """Return a plan for the start of an earlier generation that has the same origin as ``link``
        and a checkpoint at its start, or None. Such a pair arises when a generation that has never
        run is evicted to the bucket. If the shared origin has expired by then, only this checkpoint
        still has its contents."""
        for key, earlier in reversed(self._links.items()):
            same = (earlier.history, earlier.origin) == (link.history, link.origin)
            if same and earlier.generation < link.generation:
                for checkpoint in reversed(self._checkpoints.get(key, ())):
                    if checkpoint.through == earlier.through:
                        return Plan(self.chain(checkpoint), links=(earlier,))
        return None

    def _explain(self, origin: Origin, missing: Origin) -> Gap:
        """Return the error that tells the user why ``origin`` cannot be rebuilt. ``missing`` is the
        position at which planning has met a gap."""
        position = origin.position
        whole = self if origin.history == self.history else Timeline(origin.history, self.segments)
        edges = whole._edges()
        generation, index = position
        if not edges:
            return Gap(f"there is no history with the position {position}")
        if (end := whole.end(generation)) is not None and index > end:
            return NotYet(f"there is no position {position}: its generation ended at index {end}")
        if position > edges[-1]:
            return NotYet(f"there is no position {position} yet: the newest is {edges[-1]}")
        if (link := whole.link(generation)) is not None and index < link.through:
            return Gap(f"there is no position {position}: its generation began at {link.position}")
        if (oldest := whole.oldest()) is not None and position < oldest:
            return Expired(f"{position} is no longer kept: history begins at {oldest}")
        number, low = missing.position
        known = (segment for segment in self.segments if segment.history == missing.history)
        before = [
            segment.through
            for segment in known
            if segment.generation == number and segment.through < low
        ]
        lacks = f"the writes from {number}.{max(before) + 1} to" if before else "everything up to"
        return Gap(f"{position} cannot be restored: history lacks {lacks} {missing.position}")

    # What to upload, and what to delete.

    def published(self) -> list[Segment]:
        """Return the segments that are a lasting part of the history, and so may be uploaded or
        merged. That excludes pins, tails that no link has confirmed, and idle ranges at the end of
        a generation, so a wake without a write adds nothing."""
        last = defaultdict[_Key, int](int)
        for segment in self.segments:
            if segment.kind in ("writes", "checkpoint"):
                last[segment.history, segment.generation] = segment.through
        for origin in self._promoted:
            key = origin.history, origin.position.generation
            last[key] = max(last[key], origin.position.index)
        return [
            segment
            for segment in self.segments
            if segment.kind in ("writes", "checkpoint", "link")
            or self._is_promoted(segment)
            or (
                segment.kind == "idle" and segment.after < last[segment.history, segment.generation]
            )
        ]

    def detachment(self) -> Detachment:
        """Plan how to reduce the segments that this history has of others to one full checkpoint of
        each origin. An origin that cannot be rebuilt, as after its expiry, gets none."""
        named = {segment.origin for segment in self.segments if segment.history == self.history}
        origins = sorted(origin for origin in named if origin.history not in ("", self.history))
        places = {(origin.history, origin.position) for origin in origins}
        inherited = [segment for segment in self.segments if segment.history != self.history]
        # All full checkpoints of an origin stay, so two nodes never each delete the other's.
        kept = [
            segment
            for segment in inherited
            if segment.kind == "checkpoint" and not segment.parent
            if (segment.history, segment.position) in places
        ]
        reduced = Timeline(self.history, kept)
        lacking = [origin for origin in origins if self.holds(origin) and not reduced.holds(origin)]
        return Detachment(lacking, kept, [segment for segment in inherited if segment not in kept])

    def needless(self, cutoff: int, bookmarks: Iterable[Position]) -> list[Segment]:
        """Return the segments that can be deleted: those older than ``cutoff`` (Unix nanoseconds)
        that are not needed to restore a later moment, a bookmark, or a proposed generation (H8)."""
        head = self.head()
        # If no position can be rebuilt, a transfer may still be bringing the rest, so all segments
        # stay.
        if head is None:
            return []
        current = self.generations()[-1]
        needed = {
            segment for segment in self.segments if self._is_wanted(segment, cutoff, head, current)
        }
        needed.update(self._checkpoints_within(needed))
        for segment in [*needed]:
            if segment in self._parents:
                needed.update(self.chain(segment))
        positions = (Origin(self.history, position) for position in (head, *bookmarks))
        for origin in {*positions, *self._starts(needed)}:
            with suppress(Gap):
                needed.update(self.plan(origin).segments)
        # Keep the links of all generations that are still needed, because a link also says where
        # the generation before it ended, and confirms that generation's tail.
        first = min(
            (segment.generation for segment in needed if segment.history == self.history), default=0
        )
        tails = {_end_of_tail(segment) for segment in needed if segment.term}
        lowest = defaultdict[_Key, int](lambda: 1 << 64)
        for segment in needed:
            if segment.time > cutoff:
                key = segment.history, segment.generation
                lowest[key] = min(lowest[key], segment.after)

        def stays(segment: Segment) -> bool:
            if segment.kind == "link":
                own = segment.history == self.history and segment.generation >= first
                return own or bool(tails & {segment.origin, ended(segment)})
            return (
                segment.kind == "idle"
                and segment.through > lowest[segment.history, segment.generation]
            )

        return [
            segment
            for segment in self.segments
            if not (segment in needed or segment.time > cutoff or stays(segment))
        ]

    def _is_wanted(self, segment: Segment, cutoff: int, head: Position, current: int) -> bool:
        """Return whether retention keeps a segment for its own sake, and not only because another
        one builds on it. ``current`` is the number of the newest generation."""
        if segment.history != self.history:
            return False
        if segment.kind == "pin":
            return segment.generation > current or segment.position > head
        if segment.kind == "tail" and not self._is_promoted(segment):
            return segment.generation >= current and segment.through >= self.archived(
                segment.generation
            )
        return segment.time > cutoff or segment.position > head

    def _starts(self, wanted: Iterable[Segment]) -> Iterator[Origin]:
        """Yield the positions that must stay restorable for these segments to be usable: the start
        of each unbroken run of log entries, and the positions that links and pins name."""
        reached = dict[int, int]()
        for segment in sorted(wanted, key=lambda segment: (segment.generation, segment.after)):
            if segment.kind in ("link", "pin"):
                yield from filter(None, (segment.origin, ended(segment)))
            elif segment.kind != "checkpoint":
                if segment.after > reached.get(segment.generation, -1):
                    yield Origin(segment.history, Position(segment.generation, segment.after))
                if segment.kind != "tail":
                    reached[segment.generation] = max(
                        segment.through, reached.get(segment.generation, 0)
                    )

    def _checkpoints_within(self, ranges: Iterable[Segment]) -> list[Segment]:
        """Return the checkpoints whose positions lie within the index ranges of these segments.
        Retention keeps them even if they are old: a merged segment expires only with its newest
        write, and after that the later writes have to be replayed from such a checkpoint."""
        covers = Timeline(self.history, ranges).covers
        return [
            checkpoint
            for checkpoint in self.checkpoints()
            if covers(checkpoint.generation, checkpoint.through - 1, checkpoint.through)
        ]


def _reach(ranges: list[Segment], index: int, floor: int) -> tuple[int, list[Step]]:
    """Follow the segments ``ranges`` backwards from the Raft index ``index``, until a gap or
    ``floor``. Return the index that was reached, and the steps that read the covered entries,
    newest first. ``ranges`` must be in ascending order of ``through``."""
    steps: list[Step] = []
    best = None
    at = len(ranges)
    while index > floor:
        while at and ranges[at - 1].through >= index:
            at -= 1
            if best is None or ranges[at].after <= best.after:
                best = ranges[at]
        if best is None or best.after >= index:
            break
        steps.append(Step(best, max(floor, best.after), index))
        index = steps[-1].after
    return index, steps
