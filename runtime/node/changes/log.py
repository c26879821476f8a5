"""Reads the batches that took effect from a database's log, on a node that is one of its members.

The log also has batches that were fenced. But every batch names the number of batches before it
(:mod:`runtime.common.sql.batch`), and a writer uses a number only if no earlier writer's batch has
taken it. So **of the batches with one number, the one with the highest fencing token took effect,**
provided that any did. That one did is known once a batch with a higher number follows, or the
replica's batch count has passed that number.

Numbers have no gaps either. So a cursor is the next number, and a write that history no longer has
cannot be skipped unnoticed. The position in a cursor only says where to begin reading.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import trio
from msgspec import Struct

from protocol.wire.records import Position, Record, Version
from runtime.common.machine import randomness, threads
from runtime.common.machine.directories import Directories
from runtime.common.pages import outer
from runtime.common.pages.snapshot_files import snapshot_index
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.common.sql.messages import Effect
from runtime.node.history import commands
from runtime.node.history.errors import Gap, Unavailable
from runtime.node.history.handlers import past
from runtime.node.history.segment import Write
from runtime.node.history.service import Histories
from runtime.node.rqlited import sealed_files
from runtime.node.rqlited.http import RqliteError
from runtime.node.rqlited.running import Run

PAGE_BYTES: Final = 128 << 10
"""A page of the feed ends once the changed rows of its batches have this many bytes. Even if its
last batch has the maximum size, the page still fits into a response between nodes."""
_BATCH_BYTES: Final = 64
"""The bytes that each batch adds to the size of a page, in addition to its changed rows."""
_CATCH_UP_S: Final = 2.0
_POLL_S: Final = 0.02
_UNREADABLE: Final = (OSError, FilesReplaced, ViewLost, outer.Damaged)
_Reader = Callable[[str, Position], Awaitable[tuple[list[Write], Position]]]
"""The type of a function that takes an incarnation and a log position, and returns the next
committed writes with the position that it has reached. An example is
:meth:`runtime.node.history.archiver.Archiver.committed`."""


class Cursor(Struct, frozen=True, array_like=True):
    """A place in the change feed of one database. ``number`` is the number of the next batch to
    deliver. The search for it begins after the Raft index ``index``, in the log of the Raft group's
    ``generation``."""

    incarnation: str
    generation: int
    index: int
    number: int


class Committed(Struct, frozen=True, array_like=True):
    """A batch of writes that took effect. ``time`` is in Unix nanoseconds. ``effects`` has the
    changed rows of each of its requests, or None for a request whose changes are unknown."""

    position: str
    time: int
    effects: list[Effect | None]


class Page(Struct, frozen=True):
    batches: list[Committed]
    """The committed batches, in order. Batches that have changed nothing are left out."""
    cursor: Cursor
    more: bool = False


class _Logged(NamedTuple):
    """A batch as it appears in the Raft log. It may have had no effect, if a writer with a higher
    fencing token had taken over."""

    position: Position
    time: int
    fencing_token: int
    effects: list[Effect | None]


class _AtRest(NamedTuple):
    """The cached batch count of a hibernating database, which is valid while its record has this
    ``version``. It includes all writes up to the Raft index ``through``. ``sealed`` says that it
    was read from the sealed replica, and not from history."""

    version: Version
    through: int
    batches: int
    sealed: bool


class Logs:
    """Reads committed batches from the Raft logs and histories of this node's replicas. Methods
    raise :class:`Gap` if writes after a cursor are no longer available, another
    :class:`HistoryError` if this member cannot answer now, and OSError."""

    def __init__(
        self,
        directories: Directories,
        histories: Histories,
        run_of: Callable[[str], Run | None],
    ) -> None:
        self._directories = directories
        self._histories = histories
        self._run_of = run_of
        self._at_rest: dict[str, _AtRest] = {}

    def forget(self, incarnation: str) -> None:
        self._at_rest.pop(incarnation, None)

    async def present(self, record: Record) -> Page:
        """Return an empty page whose cursor lies after every acknowledged write. A follower first
        has to catch up with its leader, because an earlier cursor could show a reader rows that
        were deleted before it began to follow."""
        key = record.incarnation
        position = await self._histories.resolve(key, wake=False)
        with trio.move_on_after(_CATCH_UP_S):
            # The count comes from the file, so only what rqlited has applied matters. This
            # member's history may be further, because it fetches segments from the others.
            while (run := self._run_of(key)) is not None and run.ready:
                applied = await self._histories.archiver.applied(run.files)
                if Position(run.spec.generation, applied) >= position:
                    break
                await trio.sleep(_POLL_S)
            count, _ = await self._count(record, through=position.index)
            if position.generation == record.generation.number:
                return Page([], Cursor(key, position.generation, position.index, count))
        raise Unavailable("this replica is behind its leader")

    async def after(self, record: Record, cursor: Cursor, size: int = PAGE_BYTES) -> Page:
        """Return a page with the next batches after ``cursor``, as far as this member has them. The
        page ends once their changed rows have ``size`` bytes."""
        generation = record.generation.number
        if cursor.generation > generation:
            raise Unavailable("this node is behind the node that has issued the cursor")
        # The count is read first, so that the batches that it counts are in the log.
        count, has_log = await self._count(record)
        if cursor.generation == generation and count <= cursor.number:
            return Page([], cursor)
        if has_log and cursor.generation == generation:
            # The log may have been truncated, or end early because rqlited has stopped since the
            # count. History has the batches then.
            with suppress(Gap):
                return await self._read(
                    cursor, generation, count, self._histories.archiver.committed, size
                )
        # A majority first has to confirm all counted batches. Otherwise a batch could be missing
        # only because this member is new, cut off, or slow.
        present = await self._histories.resolve(record.incarnation, wake=False)

        async def read_history(*, bucket: bool) -> Page:
            read = partial(self._histories.writes_after, present=present, bucket=bucket)
            return await self._read(cursor, generation, count, read, size)

        try:
            return await read_history(bucket=False)
        except Gap:
            if not self._histories.sources:
                raise
        # The members delete history early when their disks are short, but the bucket keeps it.
        return await read_history(bucket=True)

    async def _read(
        self, cursor: Cursor, generation: int, count: int, read_writes: _Reader, size: int
    ) -> Page:
        """Return the page of batches after ``cursor``. ``read_writes`` fetches the writes, from the
        history or from the replica's Raft log. ``count`` is the number of batches that the database
        was seen to have in ``generation``. Raises :class:`Gap` if the writes end before that, so a
        page without ``more`` has all counted batches, whatever its source."""
        position = Position(cursor.generation, cursor.index)
        by_number = dict[int, _Logged]()
        while True:
            writes, reached = await read_writes(cursor.incarnation, position)
            if reached.generation > generation:
                raise Unavailable("the database has just been repaired, moved or restored")
            if reached == position:
                settled = max(count, max(by_number, default=0))
                page = _page(cursor, by_number, settled, position, size)
                is_complete = page.cursor.generation == generation and page.cursor.number >= count
                if not page.more and not is_complete:
                    raise _missing_writes_error()
                return page
            position = reached
            await threads.run(_add, by_number, writes, position.generation, cursor.number)
            page = _page(cursor, by_number, max(by_number, default=0), None, size)
            if page.more:
                return page

    async def _count(self, record: Record, *, through: int = 0) -> tuple[int, bool]:
        """Return how many batches the database has, and whether this replica's log has them. If it
        hibernates, the count includes the writes up to the index ``through``, even if the other
        members have woken without this one."""
        key = record.incarnation
        run = self._run_of(record.incarnation)
        files = self._directories.replica(record.creation.internal, key)
        if record.phase != "hibernating" or run is not None:
            if run is None or not run.ready or run.spec.generation != record.generation.number:
                raise Unavailable("this replica is not running")
            try:
                row = (await run.verify()).row
            except RqliteError as error:
                raise Unavailable(f"this replica cannot be read now: {error}") from None
            if row is None or row.head is None:
                raise Unavailable("this replica has missed a write")
            return row.batches, True
        cached = self._at_rest.get(key)
        if cached is None or cached.version != record.version or cached.through < through:
            sealed_file = await threads.run(sealed_files.load, files)
            if sealed_file is not None and sealed_file.generation:
                sealed_file = None  # An origin file has no log beside it.
            index = 0 if sealed_file is None else await threads.run(snapshot_index, files)
            sealed = (
                sealed_file is not None and sealed_file.seal == record.seal and index >= through
            )
            count = await (
                _count_in_file(files.database) if sealed else self._count_in_history(record)
            )
            if self._run_of(key) is not None:
                raise Unavailable("this replica is starting")
            cached = _AtRest(record.version, index if sealed else through, count, sealed)
            self._at_rest[key] = cached
        return cached.batches, cached.sealed

    async def _count_in_history(self, record: Record) -> int:
        name = f"{record.incarnation}.{randomness.name()}"
        path = self._directories.data_dir / past.DIRECTORY / name
        try:
            await self._histories.materialize_present(record, path, wake=False)
            return await _count_in_file(path)
        except Gap as gap:
            raise Unavailable(str(gap)) from None
        finally:
            path.unlink(missing_ok=True)


async def _count_in_file(*paths: Path) -> int:
    def read_count() -> int:
        with outer.opened(*paths) as file:
            return file.state.batches

    try:
        return await threads.run(read_count)
    except _UNREADABLE as error:
        raise Unavailable(f"this replica cannot be read now: {error}") from None


def _add(by_number: dict[int, _Logged], writes: list[Write], generation: int, first: int) -> None:
    """Add the batches among ``writes`` whose numbers are at least ``first`` to ``by_number``. Of
    several batches with the same number, the one with the highest fencing token is kept."""
    for write in writes:
        batch = commands.batch(write.command)
        if batch is not None and batch.number >= first:
            earlier = by_number.get(batch.number)
            if earlier is None or batch.fencing_token >= earlier.fencing_token:
                effects = [*map(commands.effect_of, batch.descriptions)]
                position = Position(generation, write.index)
                by_number[batch.number] = _Logged(
                    position, write.time, batch.fencing_token, effects
                )


def _page(
    cursor: Cursor, by_number: dict[int, _Logged], settled: int, end: Position | None, size: int
) -> Page:
    """Return a page of about ``size`` bytes at most, with the batches from ``cursor`` on whose
    numbers are below ``settled``. Those are known to have taken effect. ``end`` is the position of
    the log's end if all of it was read, and otherwise None. Raises :class:`Gap` if a batch is
    missing."""
    batches: list[Committed] = []
    while cursor.number < settled:
        if size <= 0:
            return Page(batches, cursor, more=True)
        if (logged := by_number.get(cursor.number)) is None:
            if cursor.number < max(by_number, default=0):
                raise _missing_writes_error()
            break
        position = logged.position
        if any(effect != Effect() for effect in logged.effects):
            batches.append(Committed(str(position), logged.time, logged.effects))
            size -= _BATCH_BYTES + len(msgspec.json.encode(logged.effects))
        cursor = Cursor(cursor.incarnation, position.generation, position.index, cursor.number + 1)
    if end is None:
        return Page(batches, cursor)
    # The next page has to read a batch again if it is not yet known to have taken effect, so the
    # cursor stays before it. But if its generation has ended, the batch was fenced.
    pending = by_number.get(cursor.number)
    if pending is not None and pending.position.generation == end.generation:
        end = Position(end.generation, pending.position.index - 1)
    return Page(batches, Cursor(cursor.incarnation, end.generation, end.index, cursor.number))


def _missing_writes_error() -> Gap:
    return Gap("history no longer has all writes after this cursor")
