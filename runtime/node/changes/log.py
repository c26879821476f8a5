"""Reads the batches that took effect from a database's log, on a node that is one of its members.

The log also has batches that were fenced. But every batch names the number of batches before it
(:mod:`runtime.common.sql.batch`), and a writer uses a number only if no earlier writer's batch has
taken it. So **of the batches with one number, the one with the highest fencing token took effect,**
provided that any did. That is known once a higher number follows, or the replica has counted beyond
it.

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
"""A page takes no further batch once its effects have this size. With the largest batch, it still
fits into a response between nodes."""
_BATCH_BYTES: Final = 64
"""What a batch counts besides its effects."""
_CATCH_UP_S: Final = 2.0
_POLL_S: Final = 0.02
_UNREADABLE: Final = (OSError, FilesReplaced, ViewLost, outer.Damaged)
_Reader = Callable[[str, Position], Awaitable[tuple[list[Write], Position]]]
"""See :meth:`runtime.node.history.archiver.Archiver.committed`."""


class Cursor(Struct, frozen=True, array_like=True):
    """A place in the feed of one database. The batch ``number`` comes next, and is in the log after
    the Raft index ``index`` of ``generation``."""

    incarnation: str
    generation: int
    index: int
    number: int


class Committed(Struct, frozen=True, array_like=True):
    """A batch that took effect. ``time`` is in Unix nanoseconds. ``effects`` has an entry for each
    request, which is None if it is unknown."""

    position: str
    time: int
    effects: list[Effect | None]


class Page(Struct, frozen=True):
    batches: list[Committed]
    """Those that have changed nothing are left out."""
    cursor: Cursor
    more: bool = False


class _Logged(NamedTuple):
    """A batch in the log, which may have been fenced."""

    position: Position
    time: int
    fencing_token: int
    effects: list[Effect | None]


class _AtRest(NamedTuple):
    """The number of batches of a hibernating database, at a version of its record. ``through`` is
    a Raft index whose writes are all counted."""

    version: Version
    through: int
    batches: int
    sealed: bool


class Logs:
    """The logs of this node's replicas. Methods raise :class:`Gap` if a cursor cannot be continued,
    another :class:`HistoryError` if this member cannot answer now, and OSError."""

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
        """Return a cursor that follows every acknowledged write. A follower's own state would not
        do, because its cursor could show a reader rows that were deleted before it began."""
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
        """Return the next batches after a cursor, as far as this member has them. For ``size``, see
        :data:`PAGE_BYTES`."""
        generation = record.generation.number
        if cursor.generation > generation:
            raise Unavailable("this node is behind the one that has made the cursor")
        # The count is read first, so that the log certainly reaches it.
        count, has_log = await self._count(record)
        if cursor.generation == generation and count <= cursor.number:
            return Page([], cursor)
        if has_log and cursor.generation == generation:
            with suppress(Gap):
                return await self._read(
                    cursor, generation, count, self._histories.archiver.committed, size
                )
        # A majority first has to confirm all counted batches. Otherwise a batch could be missing
        # only because this member is new, cut off, or slow.
        present = await self._histories.resolve(record.incarnation, wake=False)

        async def read_history(*, bucket: bool) -> Page:
            read = partial(self._histories.writes_after, present=present, bucket=bucket)
            page = await self._read(cursor, generation, count, read, size)
            complete = page.cursor.generation == generation and page.cursor.number >= count
            if not page.more and not complete:
                raise _lacking()
            return page

        try:
            return await read_history(bucket=False)
        except Gap:
            if not self._histories.sources:
                raise
        # The members delete history early when their disks are short, but the bucket keeps it.
        return await read_history(bucket=True)

    async def _read(
        self, cursor: Cursor, generation: int, count: int, read: _Reader, size: int
    ) -> Page:
        """Read on from a cursor, in history or in the replica's log. ``count`` is the number of
        batches that the database was seen to have in ``generation``."""
        at = Position(cursor.generation, cursor.index)
        found = dict[int, _Logged]()
        while True:
            writes, reached = await read(cursor.incarnation, at)
            if reached.generation > generation:
                raise Unavailable("the database has just been repaired, moved or restored")
            if reached == at:
                return _page(cursor, found, max(count, max(found, default=0)), at, size)
            at = reached
            await threads.run(_add, found, writes, at.generation, cursor.number)
            page = _page(cursor, found, max(found, default=0), None, size)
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
                raise Unavailable("this replica does not run")
            try:
                row = (await run.verify()).row
            except RqliteError as error:
                raise Unavailable(f"this replica cannot be read now: {error}") from None
            if row is None or row.head is None:
                raise Unavailable("this replica has missed a write")
            return row.batches, True
        known = self._at_rest.get(key)
        if known is None or known.version != record.version or known.through < through:
            kept = await threads.run(sealed_files.load, files)
            index = 0 if kept is None else await threads.run(snapshot_index, files)
            sealed = kept is not None and kept.seal == record.seal and index >= through
            count = await (_batches(files.database) if sealed else self._count_in_history(record))
            if self._run_of(key) is not None:
                raise Unavailable("this replica is starting")
            known = _AtRest(record.version, index if sealed else through, count, sealed)
            self._at_rest[key] = known
        return known.batches, known.sealed

    async def _count_in_history(self, record: Record) -> int:
        name = f"{record.incarnation}.{randomness.name()}"
        path = self._directories.data_dir / past.DIRECTORY / name
        try:
            await self._histories.materialize_present(record, path, wake=False)
            return await _batches(path)
        except Gap as gap:
            raise Unavailable(str(gap)) from None
        finally:
            path.unlink(missing_ok=True)


async def _batches(*paths: Path) -> int:
    def read() -> int:
        with outer.opened(*paths) as file:
            return file.state.batches

    try:
        return await threads.run(read)
    except _UNREADABLE as error:
        raise Unavailable(f"this replica cannot be read now: {error}") from None


def _add(found: dict[int, _Logged], writes: list[Write], generation: int, first: int) -> None:
    """Add the batches from the number ``first`` on. Of each number, the highest fencing token
    stays."""
    for write in writes:
        batch = commands.batch(write.command)
        if batch is not None and batch.number >= first:
            earlier = found.get(batch.number)
            if earlier is None or batch.fencing_token >= earlier.fencing_token:
                effects = [*map(commands.effect_of, batch.origins)]
                position = Position(generation, write.index)
                found[batch.number] = _Logged(position, write.time, batch.fencing_token, effects)


def _page(
    cursor: Cursor, found: dict[int, _Logged], settled: int, end: Position | None, size: int
) -> Page:
    """Make a page of the batches with numbers below ``settled``. ``end`` is the end of the log, if
    all of it was read. Raises :class:`Gap`."""
    batches: list[Committed] = []
    while cursor.number < settled:
        if size <= 0:
            return Page(batches, cursor, more=True)
        if (logged := found.get(cursor.number)) is None:
            if cursor.number < max(found, default=0):
                raise _lacking()
            break
        position = logged.position
        if any(effect != Effect() for effect in logged.effects):
            batches.append(Committed(str(position), logged.time, logged.effects))
            size -= _BATCH_BYTES + len(msgspec.json.encode(logged.effects))
        cursor = Cursor(cursor.incarnation, position.generation, position.index, cursor.number + 1)
    if end is None:
        return Page(batches, cursor)
    # A batch that is not counted yet has to be read again. If its generation has ended, it was
    # fenced.
    pending = found.get(cursor.number)
    if pending is not None and pending.position.generation == end.generation:
        end = Position(end.generation, pending.position.index - 1)
    return Page(batches, Cursor(cursor.incarnation, end.generation, end.index, cursor.number))


def _lacking() -> Gap:
    return Gap("history no longer has all writes after this cursor")
