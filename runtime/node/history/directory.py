"""Stores the history of one database on this node's disk, as a flat directory of segment files. All
calls block, and may raise OSError.

No segment belongs to two histories: a fork has hard links or copies of what it needs. So retention
looks at one directory, and to erase a history is to delete it.

The caller runs one of ``archive``, ``checkpoint``, ``keep_tail`` and ``prune`` at a time. Readers
take no lock, so a compaction may replace a file between their listing and their read.

A checkpoint's *chain* is a full checkpoint and the incremental ones that lead from there to it. A
*link* is an empty segment that records the start of a generation. A *pin* is like a link, but for a
generation that is only proposed. An *idle* segment is an empty one that stands for log entries
without a write. A *tail* has the last writes of a stopped log, which count as committed only once a
link names their end. A *plan* lists the segments that rebuild one position.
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
from typing import Final

from protocol.wire.records import Generation, LogEnd, Origin, Position
from runtime.common.machine import clock, lookup
from runtime.common.machine.directories import ReplicaFiles, sync_directory, sync_file
from runtime.common.machine.reserve import DiskReserve, Reservation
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

CHAIN: Final = 32
"""The maximum number of incremental checkpoints that are stacked on one full checkpoint."""
_FEW_WRITES: Final = 1 / 8
"""A new checkpoint is due once the writes since the last one exceed this fraction of the bytes of
that checkpoint's chain, or the database's size has changed by more than this fraction.
:meth:`History.suffices` has further reasons for one."""
_ENTRY_BYTES: Final = 16 << 10
"""Replaying one log entry takes about as long as checkpointing this many bytes of a database."""
_SMALL_FILE: Final = 1 << 20
"""For a database below this size in bytes, making a checkpoint is faster than starting the process
that replays writes."""
DAMAGED: Final = ".damaged"
"""The suffix that is added to the file name of a segment that was found to be corrupt."""
_ABANDONED_S: Final = 86400.0
"""An unfinished or damaged segment file is deleted when it has not changed for this many
seconds."""


class _Hole(Exception):
    """The Raft log has a gap: one or more entries just before ``index`` are missing or erased."""

    def __init__(self, index: int) -> None:
        self.index = index


def write_of(entry: boltdb.Entry) -> Write | None:
    """Return the write in an entry of the Raft log, or None if the entry is not a write. The
    write's time is the cluster's time in its command. Torpor 0.3.0 recorded none, so the time at
    which the leader appended the entry is used instead."""
    if (command := entry.write()) is None:
        return None
    return Write(entry.index, commands.time_of(command) or entry.time(), command)


def log_writes(files: ReplicaFiles, after: int, through: int) -> Iterator[Write]:
    """Yield the writes among the entries ``(after, through]`` of a replica's Raft log. Raises
    :class:`Gap` if the log lacks any of these entries, and OSError."""
    try:
        yield from _writes(files, after, through)
    except _Hole as hole:
        raise Gap(f"the Raft log lacks the entries before {hole.index}") from None


def _tail(files: ReplicaFiles, after: int, end: LogEnd) -> Iterator[Write]:
    """Yield the writes in the Raft log after the index ``after``, up to and including ``end``. The
    resulting segment is named after the term of ``end``, so this raises :class:`Gap` if a later
    leader has replaced that entry meanwhile."""
    yield from log_writes(files, after, end.index)
    if [entry.term for entry in _entries(files, end.index, end.index)] != [end.term]:
        raise Gap(f"a leader has replaced entry {end.index} of the Raft log")


def _writes(files: ReplicaFiles, after: int, through: int) -> Iterator[Write]:
    next_index = after + 1
    for entry in _entries(files, next_index, through):
        if entry.index != next_index:
            raise _Hole(entry.index)
        next_index += 1
        if entry.is_erased():
            # Otherwise a history that has lost this write would record that there was none.
            raise _Hole(next_index)
        if (write := write_of(entry)) is not None:
            yield write
    if next_index <= through:
        raise _Hole(through + 1)


def _entries(files: ReplicaFiles, first: int, last: int) -> Iterator[boltdb.Entry]:
    try:
        yield from boltdb.between(files.raft_log, first, last)
    except boltdb.Unreadable as error:
        raise HistoryError(f"the Raft log of {files.name} cannot be read: {error}") from None


def last_entry(files: ReplicaFiles) -> tuple[int, int]:
    """Return the term and index of the last entry of a stopped replica's Raft log, or those of its
    snapshot if that is newer. A damaged log raises :class:`HistoryError`, because falling back to
    the snapshot would lose writes."""
    try:
        last = [(entry.term, entry.index) for entry in islice(boltdb.backwards(files.raft_log), 1)]
    except FileNotFoundError:
        last = []
    except boltdb.Unreadable as error:
        raise HistoryError(f"the Raft log of {files.name} cannot be read: {error}") from None
    return max([*last, snapshot_end(files)])


class _Listing:
    """Caches the file names of one history directory, and the :class:`Timeline` built from them.
    The timeline is rebuilt only when the names change."""

    def __init__(self, path: Path) -> None:
        self.lock = threading.Lock()
        """Held while the directory is listed, and while a segment is deleted. A listing is not
        atomic, and could otherwise miss both a merged segment and those that it replaces."""
        self.names: list[str] = []
        self.timeline = Timeline(path.name, ())


_listing_of: Final = lru_cache(256)(_Listing)


class History:
    """The history of one database on this disk. It is stored in the directory ``path``, which is
    named after the history's id and is created when first needed. After each listing of the
    directory, ``on_listed`` is called in the listing thread with that id and the number of
    segments."""

    def __init__(
        self, path: Path, on_listed: Callable[[str, int], None] = lambda _, __: None
    ) -> None:
        self.path = path
        self.id = path.name
        self._on_listed = on_listed

    def segments(self) -> list[Segment]:
        return [*self.timeline().segments]

    def timeline(self) -> Timeline:
        """List the directory, and return the timeline of its segments. The result is cached and
        shared, so the caller must not change it."""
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

    def read[T](self, reader: Callable[[], T]) -> T:
        """Call ``reader``, which lists and reads segments, and return its result. If it raises
        FileNotFoundError and the set of segments has changed meanwhile, as after a compaction, it
        is called again."""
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
                        total += (stat := entry.stat()).st_size // max(1, stat.st_nlink)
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
        """Copy the writes that are not archived yet from a replica's Raft log into this history, up
        to the index ``through``, which must be committed (H1). Returns the new segments. rqlited
        may be running meanwhile. If the log lacks some of the entries, because the leader has sent
        a snapshot instead, that snapshot is stored as a checkpoint, and the history has a gap
        before it. Raises :class:`HistoryError`."""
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
        """Store all of a replica's Raft log in this history, and return the log's last entry, or
        None if it is empty. Entries that may not be committed go into a provisional ``tail``
        segment. Raises :class:`HistoryError`, also if a running rqlited truncates the log
        meanwhile."""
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
        """Store the replica's newest Raft snapshot as a checkpoint, and return the new segment.

        The live database file is never read (P36). A full checkpoint that is older than ``cutoff``
        (Unix nanoseconds) is not built on any more, so that it can expire with its deleted rows.

        Nothing is stored, and the result is None, in these cases:

        - There is no new write since the last checkpoint, or that one still :meth:`suffices`.
        - rqlited changes the snapshot while it is being read.
        - The snapshot is damaged, or a power cut may have left it half written. History has to stay
          intact, because it is what repairs snapshots. A damaged one is also marked as suspect.
        """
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
            stat = source.stat()
            wal = source.with_name(f"{source.name}-wal")
            if snapshot_file(files) != source or (lookup.exists(wal) and wal.stat().st_size):
                raise FileNotFoundError(source)
            return stat.st_ino, stat.st_size, stat.st_mtime_ns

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
        """Return whether the checkpoints in ``plan`` are recent enough that no new one is needed.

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
        except FileNotFoundError, Damaged:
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
        """Durably store the SQLite file ``source`` as the checkpoint of ``position``, and return
        the new segment. ``latest`` is the time of its last write, in Unix nanoseconds. If
        ``unchanged()`` is false after the file was read, nothing is stored and the result is None.
        Raises ValueError if ``source`` is not a SQLite file."""
        self.create()
        with source.open("rb", 0) as file, segments.draft(self.path) as path:
            pages = segments.hash_pages(file)
            parent, parent_pages = self._parent(position, cutoff)
            numbers = pages.changed(parent_pages)
            if (
                parent_pages is None
                or parent_pages.size != pages.size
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
        """Return the id and the page hashes of the checkpoint on which a new one at ``position``
        should build, or ``("", None)`` if the new one has to store all pages."""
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
        """Create a ``pin`` segment for a proposed generation. It stops retention from deleting the
        segments that the generation would start from, until this or a later generation begins."""
        self._create_marker(generation, "pin")

    def begin(self, generation: Generation) -> Segment | None:
        """Record that a generation has begun, by creating the ``link`` segment that names its
        origin. The link also makes the previous generation's provisional tail count as committed.
        Returns the link, or None if it existed already."""
        link = self._create_marker(generation, "link")
        # The link is not synced here, because the current link can be recreated from the database's
        # record. It has to be on the disk only when the next generation is pinned.
        if link is not None:
            for segment in self.segments():
                if segment.kind == "pin" and segment.generation <= generation.number:
                    self.file(segment).unlink(missing_ok=True)
        return link

    def _create_marker(self, generation: Generation, kind: segments.Kind) -> Segment | None:
        """Create the empty ``link`` or ``pin`` segment of a generation, and return it. Returns None
        if the generation already has a link, or a segment of this kind."""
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
        """Add the segments ``wanted`` of the history ``source`` to this one, as hard links, or as
        copies if linking fails. Call :meth:`sync` afterwards to make them durable."""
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
        """Yield the writes of ``step.segment`` that lie in the step's range of Raft indexes, in
        ascending order. Raises :class:`Damaged`."""
        segment, after, through = step
        if after < through:
            indexes = range(after + 1, through + 1)
            yield from segments.read_entries(self.file(segment), segment, indexes)

    def first_contents(self, generation: Generation) -> Origin:
        """Return the position from which to build a generation's initial contents: the generation's
        own first position if this history can build that, and otherwise its origin. Once the
        generation's link is written, the origin may expire, even if the generation has never
        run."""
        start = Origin(self.id, generation.start)
        return start if self.timeline().holds(start) else generation.origin

    def size(self, origin: Origin) -> int:
        """Estimate the size in bytes of the database at ``origin``, without building it. The
        estimate is its size at the last checkpoint plus the compressed size of the later writes.
        Raises :class:`Gap` and :class:`Damaged`."""
        plan = self.timeline().plan(origin)
        pages = sum(segments.file_size(self.file(segment), segment) for segment in plan.chain[-1:])
        return pages + self._written(plan)

    def has_exact_size(self, origin: Origin) -> bool:
        """Return whether :meth:`size` is exact, because no write follows the last checkpoint.
        Raises :class:`Gap`."""
        return not self._written(self.timeline().plan(origin))

    def _written(self, plan: Plan) -> int:
        """Estimate the compressed size in bytes of the writes that a plan replays. A segment of
        which the plan needs only a part counts in proportion."""
        sizes = self.sizes(step.segment for step in plan.steps)
        return sum(
            sizes.get(segment, 0) * (through - after) // max(1, segment.through - segment.after)
            for segment, after, through in plan.steps
        )

    def between(self, generation: int, after: int, through: int) -> Iterator[Write]:
        """Yield the archived writes of a generation that have the Raft indexes
        ``(after, through]``. Raises :class:`Gap` if any are missing, and :class:`Damaged`."""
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
        self, origin: Origin, path: Path, room: Reservation, poll: Callable[[], None] = lambda: None
    ) -> None:
        """Build the SQLite file that rqlited had at ``origin`` (the outer file), in WAL mode, and
        atomically put it at ``path``. The file is synced, but its directory is not. ``poll`` is
        called often, and may raise to cancel. Raises :class:`Gap`, :class:`Damaged` and
        :class:`ReplayFailed`.

        The file's space is first claimed in ``room``, which afterwards holds that of its further
        copies. If the disk lacks it, this raises :class:`InsufficientSpace`, and leaves no file."""
        plan = self.timeline().plan(origin)
        estimate = self.size(origin)
        room.claim(estimate)
        with tempfile.TemporaryDirectory(dir=path.parent, prefix=f".{path.name}.") as scratch:
            file = Path(scratch, "db.sqlite").absolute()

            def on_progress() -> None:
                # The estimate is far too low if the writes compress well, so the claim grows with
                # the file. A sparse file's size does not show how much of it has been written.
                poll()
                written = 512 * file.stat().st_blocks
                room.claim(max(estimate, written), written)

            with file.open("xb") as into:
                segments.read_pages(
                    ((self.file(segment), segment) for segment in plan.chain), into, on_progress
                )
            if file.stat().st_size:
                # Set WAL mode in the header, because an imported file may use a rollback journal.
                with file.open("r+b") as into:
                    os.pwrite(into.fileno(), b"\2\2", 18)
            else:
                file.write_bytes(empty_file())
            replay.replay(file, self._commands(plan, on_progress))
            size = file.stat().st_size
            room.claim(size, written=size)
            sync_file(file)
            file.rename(path)

    def _commands(self, plan: Plan, poll: Callable[[], None]) -> Iterator[bytes]:
        for step in plan.steps:
            for write in self.writes(step):
                poll()
                yield write.command

    # Compacting and deleting.

    def sizes(self, wanted: Iterable[Segment]) -> dict[Segment, int]:
        """Return the file size in bytes of each of these segments. Segments of the kinds that are
        always empty are left out."""
        files = {segment: self.file(segment) for segment in wanted if not segment.empty}
        return {segment: file.stat().st_size for segment, file in files.items()}

    def join(self, sources: Sequence[Segment]) -> Segment:
        """Merge consecutive segments of writes into one new segment, verify its file, and return
        it. A single source is only verified and returned. The sources are not deleted. Raises
        :class:`Damaged`."""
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
        """Delete these segments, in this order. The directory is synced first, so that a crash
        cannot lose their replacements: idle segments, links and hard links are not synced when they
        are created."""
        needless = [*needless]
        if needless:
            sync_directory(self.path)
        with _listing_of(self.path).lock:
            for segment in needless:
                self.file(segment).unlink(missing_ok=True)

    def discard(self, name: str) -> None:
        """Rename the damaged segment file ``name`` so that listings ignore it, and an intact copy
        can take its place."""
        with suppress(FileNotFoundError):
            self.path.joinpath(name).rename(self.path / f"{name}{DAMAGED}")

    def prune(self, cutoff: int, bookmarks: Iterable[Position]) -> list[Segment]:
        """Delete and return the segments that are not needed to restore any moment after ``cutoff``
        (Unix nanoseconds) or any bookmark. Old unfinished and damaged files are deleted too."""
        needless = self.timeline().needless(cutoff, bookmarks)
        # Delete the newest first, so that no checkpoint is left without the one that it builds on.
        self.delete(reversed(needless))
        for ending in (segments.DRAFT, DAMAGED):
            for path in lookup.matching(self.path, f"*{ending}"):
                with suppress(FileNotFoundError):
                    if clock.file_age(path.stat().st_ctime) > _ABANDONED_S:
                        path.unlink()
        return needless

    def compact(
        self, position: Position, cutoff: int, reserve: DiskReserve, poll: Callable[[], None]
    ) -> Segment | None:
        """Build the database at ``position`` from this history, and store it as a new checkpoint.
        That is a full checkpoint if the previous full one is older than ``cutoff`` (Unix
        nanoseconds). Raises the same errors as :meth:`materialize`."""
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
        # The checkpoint is a second copy of the file.
        with (
            segments.draft(self.path) as path,
            Reservation(reserve, "background", copies=2) as room,
        ):
            self.materialize(origin, path, room, poll)
            return self.store(path, position, latest, cutoff)

    def store_origin(
        self, origin: Origin, reserve: DiskReserve, poll: Callable[[], None]
    ) -> Segment:
        """Build ``origin``, which is a position of another history, and durably store it as a full
        checkpoint. That is named after the other history, so records, links and pins still find
        their origin. Raises the same errors as :meth:`materialize`."""
        latest = max(segment.time for segment in self.timeline().plan(origin).segments)
        generation, index = origin.position
        with (
            segments.draft(self.path) as built,
            segments.draft(self.path) as path,
            Reservation(reserve, "background", copies=2) as room,
        ):
            self.materialize(origin, built, room, poll)
            with built.open("rb", 0) as file:
                pages = segments.hash_pages(file)
                checkpoint = Segment(
                    origin.history, generation, index, index, "checkpoint", latest, id=pages.id
                )
                segments.write_pages(path, checkpoint, file, pages, pages.changed(None))
            segments.publish(path, checkpoint)
        return checkpoint

    def detach(self, reserve: DiskReserve, poll: Callable[[], None]) -> None:
        """Replace the segments of other histories by a checkpoint of each origin, and delete their
        damaged files. Raises the same errors as :meth:`materialize`."""
        origins, kept, replaced = self.timeline().detachment()
        new = [self.store_origin(origin, reserve, poll) for origin in origins]
        if replaced:
            for checkpoint in (*kept, *new):
                segments.verify(self.file(checkpoint), checkpoint)
            self.delete(replaced)
        for path in lookup.matching(self.path, f"*{DAMAGED}"):
            if not path.name.startswith(f"{self.id}."):
                path.unlink()
        sync_directory(self.path)

    def erase(self) -> None:
        """Durably delete the directory."""
        with suppress(FileNotFoundError):
            shutil.rmtree(self.path)
            sync_directory(self.path.parent)
