"""One history on one disk: a flat directory of segments. All calls block, and raise OSError.

No segment belongs to two histories: a fork has hard links or copies of what it needs. So retention
looks at one directory, and to erase a history is to delete it.

The caller runs one of ``archive``, ``checkpoint``, ``keep_tail`` and ``prune`` at a time. Readers
take no lock, so a compaction may replace a file between their listing and their read.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import islice
from pathlib import Path
from typing import Final, TypeVar

from protocol.wire.records import Generation, LogEnd, Origin, Position
from runtime.common.machine import clock
from runtime.common.machine.directories import ReplicaFiles, sync_directory, sync_file
from runtime.common.pages import boltdb, outer
from runtime.common.pages.layout import empty_file
from runtime.common.pages.snapshot_files import snapshot_bytes, snapshot_end, snapshot_file
from runtime.node.history import commands, replay
from runtime.node.history import segment as segments
from runtime.node.history.compaction import CHECKPOINT_ENTRIES, is_stale
from runtime.node.history.errors import Damaged, Gap, HistoryError
from runtime.node.history.segment import Pages, Segment, Write
from runtime.node.history.timeline import Plan, Step, Timeline
from runtime.node.rqlited import verification

T = TypeVar("T")

CHAIN: Final = 32
"""The most checkpoints that follow a base in one chain."""
_FEW_WRITES: Final = 1 / 8
"""Writes are few while their bytes are at most this share of the checkpoints that they follow."""
_ENTRY_BYTES: Final = 16 << 10
"""Replaying a log entry takes about as long as a checkpoint needs for so many bytes of a file."""
_SMALL_FILE: Final = 1 << 20
"""The checkpoint of a file below this size takes less time than the start of a replay."""
DAMAGED: Final = ".damaged"
"""Ends the name of a segment that has failed its checksums."""
_ABANDONED_S: Final = 86400.0
"""After this time without a change, a draft or a damaged segment is deleted."""


class _Hole(Exception):
    """The log lacks the entries before this index."""

    def __init__(self, index: int) -> None:
        self.index = index


def write_of(entry: boltdb.Entry) -> Write | None:
    """Return the write in an entry of the Raft log, or None if it has none. An entry of 0.3.0 has
    only the time of its leader's clock."""
    if (command := entry.write()) is None:
        return None
    return Write(entry.index, commands.time_of(command) or entry.time(), command)


def log_writes(files: ReplicaFiles, after: int, through: int) -> Iterator[Write]:
    """The writes of ``(after, through]`` in a replica's log. Raises :class:`Gap` unless it has all
    these entries, and OSError."""
    try:
        yield from _writes(files, after, through)
    except _Hole as hole:
        raise Gap(f"the Raft log lacks the entries before {hole.index}") from None


def _tail(files: ReplicaFiles, after: int, end: LogEnd) -> Iterator[Write]:
    """Yield the log's writes from ``after`` to ``end``. A tail is named by its last term, so this
    raises :class:`Gap` if a later leader has replaced the last entry meanwhile."""
    yield from log_writes(files, after, end.index)
    if [entry.term for entry in _entries(files, end.index, end.index)] != [end.term]:
        raise Gap(f"a leader has replaced entry {end.index} of the Raft log")


def _writes(files: ReplicaFiles, after: int, through: int) -> Iterator[Write]:
    wanted = after + 1
    for entry in _entries(files, wanted, through):
        if entry.index != wanted:
            raise _Hole(entry.index)
        wanted += 1
        if entry.is_erased():
            # Otherwise a history that has lost this write would record that there was none.
            raise _Hole(wanted)
        if (write := write_of(entry)) is not None:
            yield write
    if wanted <= through:
        raise _Hole(through + 1)


def _entries(files: ReplicaFiles, first: int, last: int) -> Iterator[boltdb.Entry]:
    try:
        yield from boltdb.between(files.raft_log, first, last)
    except boltdb.Unreadable as error:
        raise HistoryError(f"the Raft log of {files.name} cannot be read: {error}") from None


def last_entry(files: ReplicaFiles) -> tuple[int, int]:
    """Return the term and index of the end of a stopped replica's log. A damaged log raises
    :class:`HistoryError`, because taking its snapshot for the end would lose writes."""
    try:
        last = [(entry.term, entry.index) for entry in islice(boltdb.backwards(files.raft_log), 1)]
    except FileNotFoundError:
        last = []
    except boltdb.Unreadable as error:
        raise HistoryError(f"the Raft log of {files.name} cannot be read: {error}") from None
    return max([*last, snapshot_end(files)])


class _Listing:
    """The last listing of a directory. Its timeline is reused while the names stay the same."""

    def __init__(self, path: Path) -> None:
        self.lock = threading.Lock()
        """Held while the directory is listed, and while a segment is deleted. A listing is not
        atomic, and could otherwise miss both a merged segment and those that it replaces."""
        self.names: list[str] = []
        self.timeline = Timeline(path.name, ())


_listing_of: Final = lru_cache(256)(_Listing)


class History:
    """The directory ``path``, whose name is the history's id. It is made on demand. ``on_listed``
    is called with that id and the number of segments, in whichever thread lists them."""

    def __init__(
        self, path: Path, on_listed: Callable[[str, int], None] = lambda _, __: None
    ) -> None:
        self.path = path
        self.id = path.name
        self._on_listed = on_listed

    def segments(self) -> list[Segment]:
        return [*self.timeline().segments]

    def timeline(self) -> Timeline:
        """Return what the directory has now. The caller must not change the result."""
        listing = _listing_of(self.path)
        with listing.lock:
            try:
                names = os.listdir(self.path)  # noqa: PTH208
            except FileNotFoundError:
                names = []
            if names != listing.names:
                listing.timeline = Timeline(self.id, segments.parse_all(names))
                listing.names = names
            self._on_listed(self.id, len(listing.timeline.segments))
            return listing.timeline

    def read(self, reader: Callable[[], T]) -> T:
        """Call a function that lists and reads segments. If one of them is replaced in between, the
        function is called again."""
        while True:
            before = self.timeline().segments
            try:
                return reader()
            except FileNotFoundError:
                if self.timeline().segments == before:
                    raise

    def file(self, segment: Segment) -> Path:
        return self.path / segment.name

    def usage(self) -> int:
        """Return the bytes of this history's files. The size of a file with several hard links is
        divided among them."""
        total = 0
        with suppress(FileNotFoundError), os.scandir(self.path) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):
                    if entry.is_file():
                        total += (found := entry.stat()).st_size // max(1, found.st_nlink)
        return total

    def create(self) -> None:
        self.path.mkdir(parents=True, exist_ok=True)

    def sync(self) -> None:
        """Sync this directory and its parent, so that the names of the segments and of the history
        are durable."""
        sync_directory(self.path)
        sync_directory(self.path.parent)

    # From a replica.

    def archive(self, files: ReplicaFiles, generation: int, through: int) -> list[Segment]:
        """Copy the log's writes up to ``through``, which must be committed (H1). rqlited may run.
        Returns the new segments. If the log no longer has all of them, because the leader sent a
        snapshot, that becomes a checkpoint, and a gap is left before it. Raises
        :class:`HistoryError`."""
        timeline = self.timeline()
        archived = timeline.archived(generation)
        if through <= archived:
            return []
        # A trailing idle range is replaced, so wakes without a write add no files.
        idle = [segment for segment in timeline.ranges(generation)[-1:] if segment.kind == "idle"]
        idle = [
            segment
            for segment in idle
            if segment.through == archived and segment not in timeline.published()
        ]
        new = self._copy(files, generation, archived, through, idle[0].after if idle else archived)
        if idle and new[0].after == idle[0].after:
            self.delete(idle)
        return new

    def keep_tail(self, files: ReplicaFiles, generation: int) -> LogEnd | None:
        """The end of a replica's log; None if it has no entry. What is not archived yet becomes a
        provisional tail. Raises :class:`HistoryError`, also if rqlited runs and cuts the log."""
        term, index = last_entry(files)
        if not index:
            return None
        self.archive(files, generation, snapshot_end(files)[1])
        timeline = self.timeline()
        end = LogEnd(generation, term, index)
        origin = Origin(self.id, end.position, term)
        if not timeline.holds(origin):
            after = min(index, timeline.archived(generation))
            if not timeline.holds(Origin(self.id, Position(generation, after))):
                self.checkpoint(files, generation)
                after = min(after, snapshot_end(files)[1])
            if after < index:
                self.create()
                writes = _tail(files, after, end)
                segments.write_entries(self.path, self.id, generation, after, index, writes, term)
        self.sync()
        return end

    def _copy(
        self, files: ReplicaFiles, generation: int, archived: int, through: int, idle_since: int
    ) -> list[Segment]:
        self.create()
        term, snapshot = snapshot_end(files)
        after = archived
        if after < snapshot and [e.term for e in _entries(files, snapshot, snapshot)] != [term]:
            # The leader sent this snapshot. Entries that it has replaced may still be in the log.
            after = snapshot
        new: list[Segment] = []
        while after < through:
            first = idle_since if after == archived else after
            writes = _writes(files, after, through)
            try:
                new.append(
                    segments.write_entries(self.path, self.id, generation, first, through, writes)
                )
                break
            except _Hole as hole:
                if hole.index - 1 > snapshot_end(files)[1]:
                    raise Gap(f"the Raft log lacks the entries before {hole.index}") from None
                after = hole.index - 1
        if after > archived and (checkpoint := self.checkpoint(files, generation)) is not None:
            new.append(checkpoint)
        if not new:
            raise Gap(f"the Raft log lacks the entries after {archived}, and its snapshot changes")
        if not new[0].empty:
            sync_directory(self.path.parent)
        return new

    def checkpoint(self, files: ReplicaFiles, generation: int, cutoff: int = 0) -> Segment | None:
        """Store the replica's newest snapshot. Returns None if no write is new since the last
        checkpoint, if that one :meth:`suffices`, or if rqlited changes the snapshot meanwhile. It
        never reads the live file (P36). A base older than ``cutoff`` (Unix nanoseconds) gets no
        more children, so that deleted rows leave with it. A damaged snapshot is not stored, because
        history is what repairs it. It is marked as suspect, and the result is None. One that may be
        torn is not stored either."""
        if (source := snapshot_file(files)) is None or verification.may_be_torn(files):
            return None
        position = Position(generation, int(source.name.split("-")[1]))
        timeline = self.timeline()
        latest = clock.now_ns()
        with suppress(Gap):
            plan = timeline.plan(Origin(self.id, position))
            own = [step.segment for step in plan.steps if step.segment.history == self.id]
            times = [
                segment.time for segment in own if segment.generation == generation and segment.time
            ]
            if not times or self.suffices(plan, snapshot_bytes(files), cutoff):
                return None
            latest = max(times)

        def state() -> object:
            found = source.stat()
            wal = source.with_name(f"{source.name}-wal")
            if snapshot_file(files) != source or (wal.exists() and wal.stat().st_size):
                raise FileNotFoundError(source)
            return found.st_ino, found.st_size, found.st_mtime_ns

        before = None
        try:
            before = state()
            outer.verify(source)
            return self.store(source, position, latest, cutoff, lambda: state() == before)
        except outer.Damaged:
            with suppress(FileNotFoundError):
                if state() == before:
                    verification.mark(files)
            return None
        except FileNotFoundError:
            return None
        except ValueError as error:
            raise HistoryError(f"the snapshot of {files.name} cannot be used: {error}") from None

    def suffices(self, plan: Plan, file_bytes: int, cutoff: int) -> bool:
        """Return whether a plan has too few writes after its checkpoints to justify another one.

        A checkpoint reads the whole file, which has ``file_bytes`` at the plan's position. So it
        waits for an amount of writes that is proportional to the size, unless it would let segments
        from before ``cutoff`` (Unix nanoseconds) expire."""
        if not plan.chain or is_stale(plan, self.id, cutoff):
            return False
        last = plan.chain[-1]
        # The parent of a checkpoint is always of its own history. So the first one of an import or
        # a fork stores every page again, and waits for enough writes however small the file is.
        if last.history == self.id and file_bytes < _SMALL_FILE:
            return False
        entries = sum(step.through - step.after for step in plan.steps)
        if entries >= max(CHECKPOINT_ENTRIES, file_bytes // _ENTRY_BYTES):
            return False
        try:
            written = self._written(plan)
            stored = sum(self.sizes(plan.chain).values())
            earlier_bytes = segments.file_size(self.file(last), last)
        except (FileNotFoundError, Damaged):
            return False  # A segment is damaged, and a checkpoint takes its place.
        # A small write can drop a large table. Without a checkpoint, :meth:`size` would then be far
        # too high, and a quota could reject a fork.
        if abs(file_bytes - earlier_bytes) > _FEW_WRITES * earlier_bytes:
            return False
        return written <= _FEW_WRITES * stored

    def store(
        self,
        source: Path,
        position: Position,
        latest: int,
        cutoff: int = 0,
        unchanged: Callable[[], bool] = lambda: True,
    ) -> Segment | None:
        """Durably store a SQLite file as the checkpoint of ``position``, whose last write was at
        ``latest``. Returns None if it is not ``unchanged()`` afterwards. Raises ValueError if it is
        no SQLite file."""
        self.create()
        with source.open("rb", 0) as file, segments.draft(self.path) as path:
            pages = segments.hash_pages(file)
            parent, known = self._parent(position, cutoff)
            numbers = pages.changed(known)
            if (
                known is None
                or known.size != pages.size
                or 2 * len(numbers) > len(pages.changed(None))
            ):
                parent = ""
                numbers = pages.changed(None)
            generation, index = position
            segment = Segment(
                self.id, generation, index, index, "checkpoint", latest, id=pages.id, parent=parent
            )
            segments.write_pages(path, segment, file, pages, numbers)
            if not unchanged():
                return None
            segments.publish(path, segment)
        return segment

    def _parent(self, position: Position, cutoff: int) -> tuple[str, Pages | None]:
        timeline = self.timeline()
        earlier = [
            checkpoint for checkpoint in timeline.checkpoints() if checkpoint.position < position
        ]
        if not earlier or (chain := timeline.chain(earlier[-1]))[0].time <= cutoff:
            return "", None
        chain = chain[:1] if len(chain) > CHAIN else chain
        try:
            return chain[-1].id, segments.read_pages(
                (self.file(segment), segment) for segment in chain
            )
        except Damaged as error:
            self.discard(error.segment)
            return "", None

    # Generations.

    def pin(self, generation: Generation) -> None:
        """Keep from retention what this generation would need, until it or a later one begins."""
        self._mark(generation, "pin")

    def begin(self, generation: Generation) -> Segment | None:
        """Link a published generation to its origin, which promotes the tail through its end.
        Returns the link if it is new."""
        link = self._mark(generation, "link")
        # The link is not synced here, because the record can recreate the current link. It has to
        # be on the disk only when the next generation is pinned.
        if link is not None:
            for segment in self.segments():
                if segment.kind == "pin" and segment.generation <= generation.number:
                    self.file(segment).unlink(missing_ok=True)
        return link

    def _mark(self, generation: Generation, kind: segments.Kind) -> Segment | None:
        number = generation.number
        index = generation.index
        origin = generation.origin
        end = generation.end
        for segment in self.segments():
            same = (segment.history, segment.position, segment.origin, segment.end)
            if segment.kind in (kind, "link") and same == (self.id, (number, index), origin, end):
                return None
        mark = Segment(self.id, number, index, index, kind, clock.now_ns(), origin=origin, end=end)
        self.create()
        self.file(mark).touch()
        return mark

    def adopt(self, source: History, wanted: Iterable[Segment]) -> None:
        """Hard-link these segments of another history on this disk. :meth:`sync` makes that
        durable."""
        self.create()
        for segment in wanted:
            if segment.empty:
                self.file(segment).touch()
                continue
            try:
                os.link(source.file(segment), self.file(segment))
            except FileExistsError:
                continue
            except FileNotFoundError:
                raise
            except OSError:
                # The file has too many links, or the file system has no hard links. Copy it
                # instead.
                with segments.draft(self.path) as path:
                    shutil.copyfile(source.file(segment), path)
                    segments.publish(path, segment)

    # Reading.

    def writes(self, step: Step) -> Iterator[Write]:
        """Yield the writes of one step, in ascending order. Raises :class:`Damaged`."""
        segment, after, through = step
        if after < through:
            indexes = range(after + 1, through + 1)
            yield from segments.read_entries(self.file(segment), segment, indexes)

    def first_contents(self, generation: Generation) -> Origin:
        """Return where this history has the contents with which a generation begins. That is its
        origin until the link is written. After that the origin expires like any earlier position,
        even if the generation has never run."""
        start = Origin(self.id, generation.start)
        return start if self.timeline().holds(start) else generation.origin

    def size(self, origin: Origin) -> int:
        """An estimate of the database's bytes, without materializing it: those of its checkpoint,
        and of the compressed writes after that. Raises :class:`Gap` and :class:`Damaged`."""
        plan = self.timeline().plan(origin)
        pages = sum(segments.file_size(self.file(segment), segment) for segment in plan.chain[-1:])
        return pages + self._written(plan)

    def _written(self, plan: Plan) -> int:
        """Estimate the compressed bytes of a plan's writes. A segment may have others as well."""
        sizes = self.sizes(step.segment for step in plan.steps)
        return sum(
            sizes.get(segment, 0) * (through - after) // max(1, segment.through - segment.after)
            for segment, after, through in plan.steps
        )

    def between(self, generation: int, after: int, through: int) -> Iterator[Write]:
        """The writes of ``(after, through]``. Raises :class:`Gap` and :class:`Damaged`."""
        timeline = self.timeline()
        if not timeline.covers(generation, after, through):
            raise Gap(
                f"history lacks writes between {generation}.{after} and {generation}.{through}"
            )
        for step in timeline.steps(generation):
            yield from self.writes(
                Step(step.segment, max(after, step.after), min(through, step.through))
            )

    def materialize(
        self, origin: Origin, path: Path, poll: Callable[[], None] = lambda: None
    ) -> None:
        """Write the outer file at ``origin`` to ``path`` atomically. Its contents are synced, but
        its name is not. Its header says WAL mode. ``poll`` is called often, and may raise to
        cancel. Raises :class:`Gap`, :class:`Damaged` and :class:`ReplayFailed`."""
        plan = self.timeline().plan(origin)
        with tempfile.TemporaryDirectory(dir=path.parent, prefix=f".{path.name}.") as scratch:
            file = Path(scratch, "db.sqlite").absolute()
            with file.open("xb") as into:
                segments.read_pages(
                    ((self.file(segment), segment) for segment in plan.chain), into, poll
                )
            if file.stat().st_size:
                # Set WAL mode in the header, because an imported file may use a rollback journal.
                with file.open("r+b") as into:
                    os.pwrite(into.fileno(), b"\2\2", 18)
            else:
                file.write_bytes(empty_file())
            replay.replay(file, self._commands(plan, poll))
            sync_file(file)
            file.rename(path)

    def _commands(self, plan: Plan, poll: Callable[[], None]) -> Iterator[bytes]:
        for step in plan.steps:
            for write in self.writes(step):
                poll()
                yield write.command

    # Compacting and deleting.

    def sizes(self, wanted: Iterable[Segment]) -> dict[Segment, int]:
        """Return the bytes of each of these segments that has contents."""
        files = {segment: self.file(segment) for segment in wanted if not segment.empty}
        return {segment: file.stat().st_size for segment, file in files.items()}

    def join(self, sources: Sequence[Segment]) -> Segment:
        """Return an intact segment with all writes of the sources of a
        :class:`runtime.node.history.compaction.Merge`. Raises :class:`Damaged`."""
        joined = first = sources[0]

        def writes() -> Iterator[Write]:
            reached = first.after
            for source in sources:
                yield from self.writes(Step(source, reached, source.through))
                reached = source.through

        if len(sources) > 1:
            through = sources[-1].through
            joined = segments.write_entries(
                self.path, first.history, first.generation, first.after, through, writes()
            )
        segments.verify(self.file(joined), joined)
        return joined

    def delete(self, needless: Iterable[Segment]) -> None:
        """Delete these segments, in this order. The directory is synced first, because they may be
        replaced by an idle range, a link or an adopted segment, which are not durable yet."""
        needless = [*needless]
        if needless:
            sync_directory(self.path)
        with _listing_of(self.path).lock:
            for segment in needless:
                self.file(segment).unlink(missing_ok=True)

    def discard(self, name: str) -> None:
        """Take a damaged segment out of the history, so that an intact copy can take its place."""
        with suppress(FileNotFoundError):
            self.path.joinpath(name).rename(self.path / f"{name}{DAMAGED}")

    def prune(self, cutoff: int, bookmarks: Iterable[Position]) -> list[Segment]:
        """Delete what no moment after ``cutoff`` (Unix nanoseconds) and no bookmark needs, and
        return that."""
        needless = self.timeline().needless(cutoff, bookmarks)
        # Delete in reverse order, so that a child goes before its parent.
        self.delete(reversed(needless))
        for ending in (segments.DRAFT, DAMAGED):
            for path in self.path.glob(f"*{ending}"):
                with suppress(FileNotFoundError):
                    if clock.file_age(path.stat().st_ctime) > _ABANDONED_S:
                        path.unlink()
        return needless

    def compact(self, position: Position, cutoff: int, poll: Callable[[], None]) -> Segment | None:
        """Make a checkpoint of ``position`` by replaying its writes. It is a base if the present
        one is older than ``cutoff``. Raises as :meth:`materialize`."""
        origin = Origin(self.id, position)
        needed = self.timeline().plan(origin).segments
        # A link has the time at which this member learned of its generation, which may be long
        # after that generation's last write.
        written = [
            segment
            for segment in needed
            if (segment.history, segment.generation) == (self.id, position.generation)
            and not segment.empty
        ]
        latest = max((segment.time for segment in written or needed), default=0)
        with segments.draft(self.path) as path:
            self.materialize(origin, path, poll)
            return self.store(path, position, latest, cutoff)

    def erase(self) -> None:
        """Durably delete the directory."""
        with suppress(FileNotFoundError):
            shutil.rmtree(self.path)
            sync_directory(self.path.parent)
