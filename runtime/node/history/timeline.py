"""Decides from file names alone which segments a position needs, and which are needless.

It is pure, so the same code plans over a directory, the listings of several members, or a bucket.
Segments may overlap: a position has one content, whoever archived it (H1).

A position is its newest complete checkpoint, then the writes after it. Without such a checkpoint it
is the origin of its generation, which is planned in the same way, then the writes.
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
"""A history and one of its generations."""


class Step(NamedTuple):
    """The writes of ``(after, through]``, which ``segment`` has among others."""

    segment: Segment
    after: int
    through: int


@frozen
class Plan:
    """How to materialize a position."""

    chain: tuple[Segment, ...] = ()
    """The checkpoints to apply, with the base first. If there are none, the plan begins with the
    empty database."""
    steps: tuple[Step, ...] = ()
    links: tuple[Segment, ...] = ()
    """The links that lead from the checkpoint's generation to the position's, or that promote a
    tail."""

    @property
    def segments(self) -> list[Segment]:
        """Exactly the files that are needed."""
        steps = (step.segment for step in self.steps)
        return [*dict.fromkeys((*self.chain, *steps, *self.links))]


def ended(link: Segment) -> Origin | None:
    """The end of the generation before a link or pin, as an origin."""
    return None if link.end is None else Origin(link.history, link.end.position, link.end.term)


def _named(tail: Segment) -> Origin:
    return Origin(tail.history, tail.position, tail.term)


def _order(segment: Segment) -> tuple[Position, bool, int, str]:
    """Of several checkpoints of one position, a plan takes the last. That has to be the base, or
    the chain that it was made to replace would never expire."""
    is_base = segment.kind == "checkpoint" and not segment.parent
    return segment.position, is_base, segment.time, segment.name


class Timeline:
    """What these segments hold of ``history``. They may include those of the histories that it was
    forked from."""

    def __init__(self, history: str, segments: Iterable[Segment]) -> None:
        self.history = history
        self.segments = sorted(set(segments), key=_order)
        self._links: dict[_Key, Segment] = {}
        self._ranges = defaultdict[_Key, list[Segment]](list)
        """The committed ranges of each generation, in ascending order of ``through``."""
        self._tails = defaultdict[Origin, list[Segment]](list)
        self._checkpoints = defaultdict[_Key, list[Segment]](list)
        """The checkpoints of each generation whose chain is complete, in ascending order."""
        self._parents: dict[Segment, Segment | None] = {}
        self._promoted: dict[Origin, Segment] = {}
        """The positions that links name, each with such a link."""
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
                self._tails[_named(segment)].append(segment)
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
        return segment.kind == "tail" and _named(segment) in self._promoted

    # What there is.

    def generations(self) -> list[int]:
        """Return the generations of this history of which any segment is here, in ascending
        order."""
        keys = (*self._links, *self._ranges, *self._checkpoints)
        return sorted({number for history, number in keys if history == self.history})

    def link(self, generation: int) -> Segment | None:
        return self._links.get((self.history, generation))

    def ranges(self, generation: int) -> list[Segment]:
        """The committed writes and idle ranges of a generation, by their ends."""
        return self._ranges.get((self.history, generation), [])

    def archived(self, generation: int) -> int:
        """The highest index of this generation up to which the log needs no archiving any more. 0
        if nothing of it is here. There may be gaps below."""
        key = self.history, generation
        last = (*self._ranges.get(key, ())[-1:], *self._checkpoints.get(key, ())[-1:])
        return max(
            (segment.through for segment in (*last, self._links.get(key)) if segment), default=0
        )

    def end(self, generation: int) -> int | None:
        """The index at which a generation ended; None if no successor is known."""
        for (history, _), link in self._links.items():
            if history == self.history and link.end and link.end.generation == generation:
                return link.end.index
        return None

    def head(self) -> Position | None:
        """The newest position that can be materialized."""
        return next(filter(self._has, reversed(self._edges())), None)

    def oldest(self) -> Position | None:
        """The oldest position that can be materialized. The empty database always can, so it counts
        only with the writes after it."""
        edges = self._edges()
        link = self.link(1)
        if link is not None and not link.origin.history and len(edges) > 1:
            edges = edges if self.covers(1, link.through, link.through + 1) else edges[1:]
        return next(filter(self._has, edges), None)

    def _edges(self) -> list[Position]:
        own = (
            segment
            for segment in self.segments
            if segment.history == self.history and segment.kind != "pin"
        )
        return sorted({segment.position for segment in own})

    def _has(self, position: Position) -> bool:
        return self.holds(Origin(self.history, position))

    def checkpoints(self) -> list[Segment]:
        """The complete checkpoints of this history, in ascending order."""
        return [checkpoint for checkpoint in self._parents if checkpoint.history == self.history]

    def chain(self, checkpoint: Segment) -> tuple[Segment, ...]:
        """A complete checkpoint and its ancestors, the base first."""
        found = [checkpoint]
        while (parent := self._parents[found[-1]]) is not None:
            found.append(parent)
        return tuple(reversed(found))

    def steps(self, generation: int) -> list[Step]:
        """All writes of a generation that are here, once each and in ascending order. A gap shows
        as a step that does not begin where the one before it ends."""
        ranges = self.ranges(generation)
        end = self.end(generation)
        found: list[Step] = []
        index = self.archived(generation) if end is None else end
        while index:
            index, steps = _reach(ranges, index, 0)
            found += steps
            index = max(
                (segment.through for segment in ranges if segment.through < index), default=0
            )
        return found[::-1]

    def covers(self, generation: int, after: int, through: int) -> bool:
        """Whether all writes of ``(after, through]`` are here."""
        if through <= after:
            return True
        spans = self._spans.get((self.history, generation), [])
        earlier = bisect_right(spans, after, key=lambda span: span[0])
        return earlier > 0 and spans[earlier - 1][1] >= through

    @cached_property
    def _spans(self) -> dict[_Key, list[tuple[int, int]]]:
        """The longest ranges ``(after, through]`` without a gap, in ascending order."""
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
        return isinstance(self._plan(origin), Plan)

    def plan(self, origin: Origin) -> Plan:
        """Return the plan that materializes exactly ``origin``. If a segment is missing, this
        raises :class:`Gap` or a subclass, and never plans an earlier position instead (H3)."""
        found = self._plan(origin)
        if isinstance(found, Plan):
            return found
        raise self._explain(origin, found)

    def _plan(self, origin: Origin) -> Plan | Origin:
        """The plan, or the newest position on its way that is missing."""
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
            found = list[Step]()
            if floor < index and (tails := self._tails.get(origin)):
                low = max(floor, (tail := min(tails, key=lambda segment: segment.after)).after)
                found.append(Step(tail, low, index))
            low, more = _reach(self._ranges.get(key, []), low, floor)
            steps += (*found, *more)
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
            self._promoted[_named(segment)] for segment, *_ in steps if self._is_promoted(segment)
        ]
        return Plan(chain, tuple(reversed(steps)), tuple(links))

    def _with_same_origin(self, link: Segment) -> Plan | None:
        """Return the plan of an earlier generation's start, if that has this link's origin and a
        checkpoint. An eviction copies the origin of a generation that has never run. If that has
        slept for longer than the retention, only this checkpoint still has those contents."""
        for key, earlier in reversed(self._links.items()):
            same = (earlier.history, earlier.origin) == (link.history, link.origin)
            if same and earlier.generation < link.generation:
                for checkpoint in reversed(self._checkpoints.get(key, ())):
                    if checkpoint.through == earlier.through:
                        return Plan(self.chain(checkpoint), links=(earlier,))
        return None

    def _explain(self, origin: Origin, missing: Origin) -> Gap:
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
        lacks = f"the writes from {number}.{max(before) + 1} to" if before else "all up to"
        return Gap(f"{position} cannot be restored: history lacks {lacks} {missing.position}")

    # What to upload, and what to delete.

    def published(self) -> list[Segment]:
        """Return the segments that count as history. That excludes pins, tails that no link names,
        and idle ranges that nothing follows, so a wake without a write adds nothing."""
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

    def needless(self, cutoff: int, bookmarks: Iterable[Position]) -> list[Segment]:
        """The segments that are older than ``cutoff`` (Unix nanoseconds), and that no later moment,
        no bookmark and no pending reconfiguration needs (H8)."""
        head = self.head()
        # Without a head, the segments here may be half of a transfer, so all of them stay.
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
        # A link also says where the generation before it ended, and promotes its tail.
        first = min(
            (segment.generation for segment in needed if segment.history == self.history), default=0
        )
        tails = {_named(segment) for segment in needed if segment.term}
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
        """The positions on which these segments build."""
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
        """Return the checkpoints that lie within these ranges. A merged range outlives their times,
        and the writes after it build on them once it has expired."""
        covers = Timeline(self.history, ranges).covers
        return [
            checkpoint
            for checkpoint in self.checkpoints()
            if covers(checkpoint.generation, checkpoint.through - 1, checkpoint.through)
        ]


def _reach(ranges: list[Segment], index: int, floor: int) -> tuple[int, list[Step]]:
    """How far down from ``index`` these ranges reach without a gap, at most to ``floor``; and the
    steps, the newest first. ``ranges`` are in ascending order of their ends."""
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
