"""Finds writes in a history: by their statements and the rows that they changed, by their time, or
by their position."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final, Protocol, TypeVar

import trio
from attrs import frozen

from protocol import limits
from protocol.wire.records import Origin, Position
from runtime.common.sql.messages import Effect
from runtime.node.history import commands
from runtime.node.history.directory import History
from runtime.node.history.errors import Expired, Gap, NotCreated, Unavailable
from runtime.node.history.segment import Segment, Write
from runtime.node.history.timeline import Step, Timeline, ended
from runtime.node.history.transfer import Transfer

SEARCH_S: Final = 5.0
"""After this time a search returns what it has found, with a cursor."""
_READ_BYTES: Final = 4 << 20
_FIRST_PIECE: Final = 1 << 10
"""The number of log entries that a search decodes first."""
_LARGEST_PIECE: Final = 1 << 15
"""The most log entries that a search decodes at one time."""
_SET_BACK_NS: Final = 5 * 10**9
"""A write whose time is so much before that of an earlier write shows that a clock was set back."""

T = TypeVar("T")


class Readable(Protocol):
    """Segments that can be planned and read, as by a :class:`Transfer`."""

    def timeline(self, history: str) -> Timeline: ...

    async def read(self, segment: Segment, reader: Callable[[History], T], /) -> T | None: ...


@frozen
class Part:
    """One request of a write, or one transaction of a session."""

    request: str
    key: str
    """The id of the API key."""
    statements: tuple[str, ...]
    """The beginning of each text, without arguments."""
    effect: Effect | None = None
    """None if it is unknown."""


@frozen
class Entry:
    """One write. Requests that the gateway has grouped share it."""

    position: Position
    time: int
    """Unix nanoseconds, by the cluster's time."""
    parts: tuple[Part, ...]
    number: int = 0
    """How many batches the database had before this one."""

    @property
    def statements(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(text for part in self.parts for text in part.statements))

    @property
    def requests(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(part.request for part in self.parts if part.request))

    @property
    def keys(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(part.key for part in self.parts if part.key))


@frozen
class Filter:
    """Which requests to find, and what to return of them."""

    grep: str = ""
    """A text that occurs in one of its statements, in any case."""
    table: str = ""
    """A table in which it has changed rows, in any case."""
    min_rows: int = 0
    """It has changed at least so many rows, in ``table`` or else in all tables together."""
    rows: bool = False
    """Keep :attr:`Effect.rows`, which may be large."""

    def matches(self, part: Part) -> bool:
        grep = self.grep.casefold()
        table = self.table.casefold()
        if grep and not any(grep in text.casefold() for text in part.statements):
            return False
        tables = part.effect.tables if part.effect is not None else {}
        rows = sum(
            counts.total for name, counts in tables.items() if table in ("", name.casefold())
        )
        return rows >= max(self.min_rows, 1 if table else 0)


@frozen
class Page:
    entries: tuple[Entry, ...]
    """The newest first."""
    cursor: Position | None
    """The ``before`` argument for the next page, or None if this is the last page."""
    gaps: tuple[str, ...] = ()
    """The ranges among these entries that history lacks."""


class _Vanished(Exception):
    """A segment cannot be read any more. The search begins again without it."""


async def entries(
    transfer: Transfer, history: str, wanted: Filter, before: Position | None, limit: int
) -> Page:
    """The writes before a position, each with only its requests that match."""
    deadline = trio.current_time() + SEARCH_S
    while True:
        try:
            return await _entries(transfer, history, wanted, before, limit, deadline)
        except _Vanished:
            continue


async def _entries(
    transfer: Transfer,
    history: str,
    wanted: Filter,
    before: Position | None,
    limit: int,
    deadline: float,
) -> Page:
    timeline = transfer.timeline(history)
    found: list[Entry] = []
    gaps: list[str] = []
    for generation in reversed(timeline.generations()):
        above = None
        steps = timeline.steps(generation)
        tokens: dict[int, int] = {}
        if 0 < max((step.segment.time for step in steps), default=0) < transfer.cutoff():
            # A bookmark keeps these writes, and those that followed may have expired.
            above = timeline.end(generation) or timeline.archived(generation)
        for segment, after, last in reversed(steps):
            if before is not None and Position(generation, after + 1) >= before:
                above = after
                continue
            if above not in (None, last):
                gaps.append(f"{generation}.{last + 1} to {generation}.{above}")
            above = after
            limited = before is not None and before.generation == generation
            step = Step(segment, after, min(last, before.index - 1) if before and limited else last)
            for piece in _pieces(step):
                left = limit - len(found)
                read = partial(_matches, step=piece, wanted=wanted, limit=left, tokens=tokens)
                if (more := await transfer.read(segment, read)) is None:
                    raise _Vanished
                found += more
                if len(found) >= limit:
                    return Page(tuple(found), found[-1].position, tuple(gaps))
                if trio.current_time() > deadline:
                    return Page(tuple(found), Position(generation, piece.after + 1), tuple(gaps))
        link = timeline.link(generation)
        if link is not None and (before is None or link.position < before):
            found += [entry for entry in _restore(link) if wanted.matches(entry.parts[0])]
            if len(found) >= limit:
                return Page(tuple(found), link.position, tuple(gaps))
    return Page(tuple(found), None, tuple(gaps))


def _pieces(step: Step) -> Iterator[Step]:
    """Divide a step's writes into growing pieces, the newest first. A merged segment may have the
    writes of hours, and most searches need only the last few."""
    segment, after, through = step
    size = _FIRST_PIECE
    while through > after and not segment.empty:
        yield Step(segment, max(after, through - size), through)
        through -= size
        size = min(2 * size, _LARGEST_PIECE)


def _restore(link: Segment) -> Iterator[Entry]:
    """Yield an entry for a link that stands for a restore or an import. A generation that does not
    continue the one before it changes the rows, as a write does."""
    if _changes_rows(link):
        own = link.origin.history == link.history
        what = f"restored to {link.origin.position}" if own else "replaced by an import"
        yield Entry(link.position, link.time, (Part("", "", (f"-- {what}",)),))


def _changes_rows(link: Segment) -> bool:
    return (end := ended(link)) is not None and end[:2] != link.origin[:2]


def _matches(
    history: History, step: Step, wanted: Filter, limit: int, tokens: dict[int, int]
) -> list[Entry]:
    """Return the last matching writes of a step, the newest first. ``tokens`` has the highest
    fencing token of each batch number that the search has seen, and is updated."""
    found = deque[tuple[int, int, Entry]](maxlen=limit)
    for write in history.writes(step):
        if (batch := commands.batch(write.command)) is None:
            continue
        tokens[batch.number] = max(batch.fencing_token, tokens.get(batch.number, 0))
        parts = [_part(origin, wanted) for origin in batch.origins]
        if parts := tuple(filter(wanted.matches, parts)):
            position = Position(step.segment.generation, write.index)
            entry = Entry(position, write.time, parts, batch.number)
            found.append((batch.number, batch.fencing_token, entry))
    # A batch was fenced if a later writer has used its number (:mod:`runtime.node.changes.log`).
    return [entry for number, token, entry in reversed(found) if token == tokens[number]]


def _part(origin: dict[str, Any], wanted: Filter) -> Part:
    if (effect := commands.effect_of(origin)) is not None and not wanted.rows:
        effect.rows = ""
    request, key = (str(origin.get(name) or "") for name in ("request", "key"))
    return Part(request, key, tuple(_texts(origin)), effect)


def _texts(origin: dict[str, Any]) -> list[str]:
    return origin["sql"] if "sql" in origin else [f"-- {origin.get('endpoint', 'a write')}"]


async def writes_after(
    transfer: Transfer, history: str, after: Position
) -> tuple[list[Write], Position]:
    """Return the next writes that history has after a position, up to a few MiB, and the position
    that they reach. At the end of history, that is ``after`` itself. Ranges that have expired are
    skipped, and a generation is followed by one that has the same contents. Raises :class:`Gap` at
    a restore or an import, and :class:`Unavailable` if a member might have a missing range."""
    timeline = transfer.timeline(history)
    generation = after.generation
    for segment, first, last in timeline.steps(generation):
        if last <= after.index:
            continue
        if first > after.index and transfer.errors:
            raise Unavailable(f"a member has not responded: {transfer.errors[0]}")
        if segment.empty:
            after = Position(generation, last)
            continue
        step = Step(segment, max(first, after.index), last)
        if (found := await transfer.read(segment, partial(_first_writes, step=step))) is None:
            return await writes_after(transfer, history, after)
        return found[0], Position(generation, found[1])
    for link in filter(None, map(timeline.link, timeline.generations())):
        if link.end is not None and link.end.generation == generation:
            if _changes_rows(link) or after.index > link.end.index:
                raise Gap("the database was restored, recovered or replaced by an import")
            return [], link.position
        if _repeats(link, after, timeline):
            return [], link.position
    if transfer.errors:
        raise Unavailable(f"a member has not responded: {transfer.errors[0]}")
    return [], after


def _repeats(link: Segment, start: Position, timeline: Timeline) -> bool:
    """Whether a link has replaced the generation that begins at ``start`` before that ever ran. An
    eviction does so, and copies its origin, its index and the end of the generation before it
    (:func:`protocol.reconfigure.successor.choose`)."""
    before = 0 if link.end is None else link.end.generation
    if not before < start.generation < link.generation or start.index != link.through:
        return False
    if (replaced := timeline.link(start.generation)) is not None:
        return (replaced.origin, replaced.end) == (link.origin, link.end)
    # That link has expired. Only a recovery also skips generations, which may have other rows.
    return link.generation - before < limits.RECOVERY_GAP


def _first_writes(history: History, step: Step) -> tuple[list[Write], int]:
    found = list[Write]()
    size = 0
    for write in history.writes(step):
        found.append(write)
        if (size := size + len(write.command)) >= _READ_BYTES:
            return found, write.index
    return found, step.through


async def at_time(transfer: Readable, history: str, time: int) -> tuple[Position, bool]:
    """The position of the last write before the first one that is later than ``time``. Also whether
    a later write or generation was seen. Raises :class:`Gap` if history cannot tell."""
    while True:
        timeline = transfer.timeline(history)
        try:
            generations = timeline.generations()
            for generation in reversed(generations):
                index, later = await _in_generation(transfer, timeline, generation, time)
                if index is not None:
                    return Position(generation, index), later or generation != generations[-1]
        except _Vanished:
            continue
        if generations[:1] == [1] and timeline.link(1) is not None:
            raise NotCreated(f"the database did not exist at {_shown(time)}")
        raise _expired(timeline, time)


async def _in_generation(
    transfer: Readable, timeline: Timeline, generation: int, time: int
) -> tuple[int | None, bool]:
    """Return the index that this generation had reached at ``time``, or None if it began later, and
    whether a later write was seen. Raises :class:`Gap` if history cannot tell."""
    link = timeline.link(generation)
    end = timeline.end(generation)
    steps = timeline.steps(generation)
    checkpoints = [
        checkpoint for checkpoint in timeline.checkpoints() if checkpoint.generation == generation
    ]
    steps += [
        Step(checkpoint, checkpoint.through, checkpoint.through) for checkpoint in checkpoints
    ]
    # Add an empty step at the end, so that a gap before the end is noticed.
    if link is not None and end is not None:
        steps.append(Step(Segment(link.history, generation, end, end, "idle"), end, end))
    reached = link.through if link else 0
    known = reached if link is not None and link.time <= time else None
    doubt = link is None
    later = False
    steps.sort(key=lambda step: step[1:])
    for place, step in enumerate(steps):
        segment = step.segment
        if step.after > reached:
            # There is a gap before this step, and the requested time may be in it.
            known, doubt = None, doubt or known is not None
        elif step.through <= reached and not (doubt and known is None):
            # A checkpoint within an idle range counts only if nothing else has ended the doubt.
            continue
        reached = max(reached, step.through)
        if 0 < segment.time <= time:
            known = step.through
        elif segment.kind in ("writes", "tail"):
            if (
                seen := await transfer.read(segment, partial(_until, step=step, time=time))
            ) is None:
                raise _Vanished
            known, later = seen[0] or known, seen[1]
            if later:
                await _check_order(transfer, steps[place:], time)
                known = _restorable(timeline, step, known, time)
                break
    if known is None and doubt:
        oldest = timeline.oldest()
        if oldest is None or link is None or oldest > link.position:
            raise _expired(timeline, time)
        raise Gap(f"history lacks the writes around {_shown(time)}")
    return known, later


def _restorable(timeline: Timeline, step: Step, index: int | None, time: int) -> int | None:
    """Return ``index``, or else that of a checkpoint with the same rows. Members make checkpoints
    at different places, so the oldest one may lie within the step that passes ``time``."""
    generation = step.segment.generation
    if index is None or not timeline.holds(Origin(timeline.history, Position(generation, index))):
        for checkpoint in timeline.checkpoints():
            within = max(step.after, index or 0) <= checkpoint.through < step.through
            if checkpoint.generation == generation and within and checkpoint.time <= time:
                return checkpoint.through
    return index


async def _check_order(transfer: Readable, steps: list[Step], time: int) -> None:
    """Raise :class:`Gap` if the writes' times pass ``time`` in the first step, and then return to
    before it. A cluster of one node follows its clock, as 0.3.0 did, and nothing shows which of the
    two times was wrong. Beside the first segment, this reads only those whose names show a jump."""
    peak = 0
    for step in steps:
        segment = step.segment
        if segment.kind not in ("writes", "tail"):
            continue
        if not peak or segment.time < peak - _SET_BACK_NS:
            read = partial(_set_back, step=step, time=time, peak=peak)
            if index := await transfer.read(segment, read):
                raise Gap(
                    f"the clock was set back before {segment.generation}.{index}, so "
                    f"{_shown(time)} may mean several states: give a position from the history"
                )
        peak = segment.time


def _set_back(history: History, step: Step, time: int, peak: int) -> int:
    """Return the index of the first write that is not later than ``time``, although an earlier
    write is, or else 0. ``peak`` is the latest time in the step before."""
    for write in history.writes(step):
        if write.time <= time < peak and write.time < peak - _SET_BACK_NS:
            return write.index
        peak = max(peak, write.time)
    return 0


def _until(history: History, step: Step, time: int) -> tuple[int, bool]:
    """Return the index of the last write before the first one that is later than ``time``, or 0 if
    there is none, and whether there is such a later write."""
    last = 0
    later = False
    for write in history.writes(step):
        later = later or write.time > time
        last = last if later else write.index
    return last, later


def _expired(timeline: Timeline, time: int) -> Gap:
    if (oldest := timeline.oldest()) is None:
        return Gap("the database has no history yet")
    since = max(
        segment.time for segment in timeline.plan(Origin(timeline.history, oldest)).segments
    )
    return Expired(f"{_shown(time)} is no longer kept: history begins at {oldest}, {_shown(since)}")


def _shown(time: int) -> str:
    return f"{datetime.fromtimestamp(time // 10**9, UTC):%Y-%m-%dT%H:%M:%SZ}"
