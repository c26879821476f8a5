"""Finds writes in a history: by the text of their statements, or by their time."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final, Protocol, TypeVar

import trio
from attrs import frozen

from protocol.wire.records import Origin, Position
from runtime.history import commands
from runtime.history.directory import History
from runtime.history.errors import Expired, Gap, NotCreated
from runtime.history.segment import Segment
from runtime.history.timeline import Step, Timeline, ended
from runtime.history.transfer import Transfer

SEARCH_S: Final = 5.0
"""After this time a search returns what it has found, with a cursor."""

T = TypeVar("T")


class Readable(Protocol):
    """Segments that can be planned and read, as by a :class:`Transfer`."""

    def timeline(self, history: str) -> Timeline: ...

    async def read(self, segment: Segment, reader: Callable[[History], T], /) -> T | None: ...


@frozen
class Entry:
    """One write. Requests that the gateway has grouped share it."""

    position: Position
    time: int
    """Unix nanoseconds, by the leader's clock."""
    statements: tuple[str, ...]
    """The beginning of each text, without arguments."""
    requests: tuple[str, ...] = ()
    keys: tuple[str, ...] = ()
    """The ids of the API keys."""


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
    transfer: Transfer, history: str, grep: str, before: Position | None, limit: int
) -> Page:
    """The writes before a position in whose statements ``grep`` occurs, in any case."""
    deadline = trio.current_time() + SEARCH_S
    while True:
        try:
            return await _entries(transfer, history, grep.casefold(), before, limit, deadline)
        except _Vanished:
            continue


async def _entries(
    transfer: Transfer,
    history: str,
    grep: str,
    before: Position | None,
    limit: int,
    deadline: float,
) -> Page:
    timeline = transfer.timeline(history)
    found: list[Entry] = []
    gaps: list[str] = []
    for generation in reversed(timeline.generations()):
        above, steps = None, timeline.steps(generation)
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
            if not segment.empty:
                read = partial(_matches, step=step, grep=grep, limit=limit - len(found))
                if (more := await transfer.read(segment, read)) is None:
                    raise _Vanished
                found += more
            if len(found) >= limit:
                return Page(tuple(found), found[-1].position, tuple(gaps))
            if trio.current_time() > deadline:
                return Page(tuple(found), Position(generation, after + 1), tuple(gaps))
        link = timeline.link(generation)
        if link is not None and (before is None or link.position < before):
            found += [entry for entry in _restore(link) if _has(entry, grep)]
            if len(found) >= limit:
                return Page(tuple(found), link.position, tuple(gaps))
    return Page(tuple(found), None, tuple(gaps))


def _restore(link: Segment) -> Iterator[Entry]:
    """Yield an entry for a link that stands for a restore or an import. A generation that does not
    continue the one before it changes the rows, as a write does."""
    if (end := ended(link)) is not None and end[:2] != link.origin[:2]:
        own = link.origin.history == link.history
        what = f"restored to {link.origin.position}" if own else "replaced by an import"
        yield Entry(link.position, link.time, (f"-- {what}",))


def _has(entry: Entry, grep: str) -> bool:
    return not grep or any(grep in text.casefold() for text in entry.statements)


def _matches(history: History, step: Step, grep: str, limit: int) -> list[Entry]:
    found = deque[Entry](maxlen=limit)
    for write in history.writes(step):
        if origins := commands.origins(write.command):
            position = Position(step.segment.generation, write.index)
            texts = tuple(dict.fromkeys(text for origin in origins for text in _texts(origin)))
            requests, keys = (
                tuple(dict.fromkeys(str(origin[name]) for origin in origins if origin.get(name)))
                for name in ("request", "key")
            )
            if _has(entry := Entry(position, write.time, texts, requests, keys), grep):
                found.append(entry)
    return [*reversed(found)]


def _texts(origin: dict[str, Any]) -> list[str]:
    return origin["sql"] if "sql" in origin else [f"-- {origin.get('endpoint', 'a write')}"]


async def at_time(transfer: Readable, history: str, time: int) -> tuple[Position, bool]:
    """The position of the last write before the first one that is later than ``time``, so a clock
    that goes back does no harm. Also whether a later write or generation was seen. Raises
    :class:`Gap` if history cannot tell."""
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
    end, steps = timeline.end(generation), timeline.steps(generation)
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
    doubt, later = link is None, False
    for step in sorted(steps, key=lambda step: step[1:]):
        segment = step.segment
        if step.after > reached:
            # There is a gap before this step, and the requested time may be in it.
            known, doubt = None, doubt or known is not None
        elif step.through <= reached:
            continue
        reached = step.through
        if 0 < segment.time <= time:
            known = step.through
        elif segment.kind in ("writes", "tail"):
            if (
                seen := await transfer.read(segment, partial(_until, step=step, time=time))
            ) is None:
                raise _Vanished
            known, later = seen[0] or known, seen[1]
            if later:
                break
    if known is None and doubt:
        oldest = timeline.oldest()
        if oldest is None or link is None or oldest > link.position:
            raise _expired(timeline, time)
        raise Gap(f"history lacks the writes around {_shown(time)}")
    return known, later


def _until(history: History, step: Step, time: int) -> tuple[int, bool]:
    """Return the index of the last write before the first one that is later than ``time``, or 0 if
    there is none, and whether there is such a later write."""
    last, later = 0, False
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
