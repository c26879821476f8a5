"""Copies this node's Raft logs and snapshots into its histories. Each member does that by itself,
without messages to other nodes, and whether or not the database has a leader.

The engine requests archiving whenever a database hibernates. An awake database is archived before
and after each Raft snapshot, which is the only thing that truncates a log (H2), and in each sweep
of the retention. So archiving adds no work to a write itself. It runs in threads, because hashing,
compression and disk access release the interpreter's lock.

A *link* is an empty segment that records the start of a generation. An *idle* segment is an empty
one that stands for log entries without a write.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import structlog
import trio

from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.wire.records import Generation, LogEnd, Origin, Position
from runtime.common.machine import clock, lookup, threads
from runtime.common.machine.directories import Directories, ReplicaFiles
from runtime.common.machine.reserve import DiskReserve, Reservation
from runtime.common.pages import boltdb
from runtime.common.pages.snapshot_files import snapshot_bytes, snapshot_index
from runtime.node.history import comparison
from runtime.node.history.compaction import CHECKPOINT_ENTRIES, Growth
from runtime.node.history.directory import History, last_entry, log_writes, write_of
from runtime.node.history.errors import Damaged, Gap, HistoryError, ReplayFailed
from runtime.node.history.locks import Locks
from runtime.node.history.segment import HISTORY_ID, Segment, Write
from runtime.node.history.timeline import Step
from runtime.node.rqlited import raft_log
from runtime.node.rqlited.bootstrap import LOWEST_INDEX
from runtime.node.rqlited.http import RqliteError
from runtime.node.rqlited.running import Run

THREADS: Final = 8
"""The size of each of the archiver's two thread pools. One is for short work, and the other for
work that reads or writes a whole database."""
CHECKPOINT_S: Final = 300.0
"""An awake database gets no new checkpoint until the first writes after its last one are this many
seconds old, or ``CHECKPOINT_ENTRIES`` log entries have followed. Otherwise a bulk load would have
the whole file read again and again."""
BEFORE_SNAPSHOT_S: Final = 2.0
"""The maximum number of seconds for which a Raft snapshot waits for the log to be archived. A large
database gets extra time on top of this."""
KEPT_AT_REST: Final = 64
"""The number of already archived entries that stay in the Raft log when a replica hibernates. Few
are enough, because a snapshot is taken at a hibernation only if all members have all entries."""
_DURING_SNAPSHOT_S: Final = 0.25
_STATUS_S: Final = 2.0
_COMMITTED_BYTES: Final = 4 << 20

log = structlog.stdlib.get_logger("history")


class Progress(msgspec.Struct, frozen=True):
    """One member's report on a database: how far its Raft log is known to be committed, and where
    the last write in that log is."""

    generation: int
    committed: int
    """The index up to which the member's history and log are known to be committed."""
    last_write: int | None
    """A Raft index after which the member's log has no write, committed or not. It is None if the
    member has lost its log, or cannot read it."""
    running: bool
    """Whether the member's rqlited is starting or running."""


class Archiver:
    """Copies the Raft logs and snapshots of this node's replicas into their histories. ``state`` is
    only read, and the nursery ``tasks`` must outlive all callers. ``keep_s`` is the retention of
    history in seconds. Methods raise :class:`HistoryError` and OSError."""

    def __init__(
        self,
        state: NodeState,
        directories: Directories,
        reserve: DiskReserve,
        run_of: Callable[[str], Run | None],
        tasks: trio.Nursery,
        keep_s: float,
    ) -> None:
        self._state = state
        self._directories = directories
        self._reserve = reserve
        self._run_of = run_of
        self._tasks = tasks
        self._keep_s = keep_s
        self._threads = trio.CapacityLimiter(THREADS)
        self._long_threads = trio.CapacityLimiter(THREADS)
        self._held_snapshots: list[str] = []
        """The incarnations whose Raft snapshots must not change, because a checkpoint may be made
        of them. Each is listed once for every task that needs this."""
        self.log_lock: Final = Locks()
        """One lock for each history. It is held while the replica's Raft log is copied into that
        history."""
        self.files_lock: Final = Locks()
        """One lock for each history. Retention holds it while it deletes segments. So does any task
        that adds segments which depend on existing ones, so that those are not deleted
        meanwhile."""
        self.growth: Final = Growth()
        self.on_segment: list[Callable[[str, Segment], None]] = []
        """Callbacks that get a history's id and each segment that this node adds to it."""
        self.on_gap: Callable[[str], None] = lambda _: None
        """Called with the id of a history that may lack segments which other members have."""
        self.on_archived: Callable[[str, Position], None] = lambda _, __: None
        """Called with an incarnation and the position reached, after new writes of an awake
        database were archived around a Raft snapshot, without a request from the engine."""

    def history(self, history: str) -> History:
        """Return this node's history with the id ``history``. Raises ValueError for a malformed id,
        which as a path could lead out of the directory of histories."""
        if not HISTORY_ID.fullmatch(history):
            raise ValueError(f"{history[:64]!r} cannot be the id of a history")
        return History(self._directories.histories / history, self.growth.listed)

    async def thread[T](self, work: Callable[..., T], *arguments: object) -> T:
        """Run short blocking work in a thread. A cancellation waits for the thread, so a lock that
        the caller holds covers all of the work."""
        return await threads.run(work, *arguments, limiter=self._threads)

    async def long_thread[T](self, work: Callable[..., T], *arguments: object) -> T:
        """Like :meth:`thread`, but for work whose duration grows with the size of the database. It
        uses a separate thread pool, so it never delays the archiving that a Raft snapshot waits
        for."""
        return await threads.run(work, *arguments, limiter=self._long_threads)

    def cutoff(self) -> int:
        """Return the oldest time that history must still be able to restore, which is now minus the
        retention, in Unix nanoseconds."""
        return max(0, clock.earliest_ns() - round(self._keep_s * 1e9))

    def announce(self, history: str, *new: Segment | None) -> None:
        """Call the ``on_segment`` callbacks for each of these new segments, except for idle
        ones."""
        for segment in new:
            if segment is not None and segment.kind != "idle":
                for subscriber in self.on_segment:
                    subscriber(history, segment)

    def discard(self, history: History, error: Damaged) -> None:
        """Remove the damaged segment that ``error`` names from the history, and request an intact
        copy from another member."""
        log.error("segment damaged", incarnation=history.id, because=str(error))
        history.discard(error.segment)
        self.on_gap(history.id)

    def files(self, internal: str, incarnation: str, generation: int) -> ReplicaFiles | None:
        """Return the paths of a replica's files, or None unless the replica on this disk belongs to
        this generation."""
        files = self._directories.replica(internal, incarnation)
        return files if self._directories.generation(files) == generation else None

    # Generations.

    def begin(self, internal: str, incarnation: str, generation: Generation) -> Path | None:
        """Record in the history that a new generation has begun, and set aside the stopped replica
        of an older one. Returns the new path of that replica, or None if none was set aside."""
        self._linked(incarnation, self.history(incarnation).begin(generation))
        files = self._directories.replica(internal, incarnation)
        older = (self._directories.generation(files) or generation.number) < generation.number
        if older and self._run_of(incarnation) is None:
            # Do not sync, because this runs on the event loop. That is safe, since a majority of
            # the members has the end of the old log in its history.
            return self._directories.set_aside(files, durable=False)
        return None

    def superseded(self, files: ReplicaFiles, current: int) -> bool:
        """Return whether a replica that was set aside can be deleted: it belongs to a generation
        before ``current``, and history durably has all of its log. This blocks, and returns False
        on an error."""
        history = self.history(files.incarnation)
        with suppress(HistoryError, OSError):
            if not lookup.exists(files.verified):
                # The replica's snapshot was never verified, so it may have rows that history
                # cannot rebuild.
                return False
            if (number := self._directories.generation(files) or current) < current:
                term, index = last_entry(files)
                if history.timeline().holds(Origin(history.id, Position(number, index), term)):
                    history.sync()
                    return True
        return False

    def delete_superseded(self, incarnation: str, current: int) -> None:
        """Delete the set-aside replicas of a database that are older than the generation
        ``current``, and whose contents history has (see :meth:`superseded`). This blocks."""
        for aside in self._directories.aside(incarnation):
            if self.superseded(aside.files, current):
                shutil.rmtree(aside.place, ignore_errors=True)
                self._directories.changed_aside.add(incarnation)

    async def link(self, incarnation: str) -> None:
        """Create the ``link`` segment of the database's current generation if this node's history
        lacks it, as after a crash or on a new member. The link says which contents the generation
        starts with. Nothing is done if this node is not a member."""
        if (replica := self._state.replicas.get(incarnation)) is None:
            return
        generation = replica.record.generation
        history = self.history(incarnation)
        if not generation.evicted or lookup.exists(history.path):
            async with self.log_lock(incarnation):
                self._linked(incarnation, await self.thread(history.begin, generation))

    def _linked(self, incarnation: str, link: Segment | None) -> None:
        self.announce(incarnation, link)
        if link is not None and link.end is not None and link.origin.history:
            # A new member has fetched only the origin and the end, so its history has a gap.
            self.on_gap(incarnation)

    async def log_end(self, internal: str, incarnation: str, generation: int) -> LogEnd | None:
        """Store the rest of a stopped replica's Raft log in its history, and return the log's last
        entry. Returns None if this node has no entry of that generation. This runs the effect
        :class:`protocol.effects.ReadLogEnd`."""
        await self.link(incarnation)
        async with self.log_lock(incarnation):
            if (files := self.files(internal, incarnation, generation)) is None:
                return None
            return await self.thread(self.history(incarnation).keep_tail, files, generation)

    # Writes and checkpoints.

    async def archive(
        self, internal: str, incarnation: str, generation: int, through: int, checkpoint: bool
    ) -> list[Segment]:
        """Copy the writes up to the committed index ``through`` from the replica's Raft log into
        its history, and return the new segments. With ``checkpoint``, also make a checkpoint if one
        is needed. rqlited may be running. This runs the effect
        :class:`protocol.effects.Archive`."""
        await self.link(incarnation)
        history = self.history(incarnation)
        position = Position(generation, through)

        def copy(files: ReplicaFiles | None) -> tuple[list[Segment], bool]:
            if files is None:
                if history.timeline().archived(generation) < through:
                    raise Gap(f"this node has no Raft log that reaches {position}")
                return [], True
            new = history.archive(files, generation, through)
            if any(segment.kind == "checkpoint" for segment in new):
                return new, False
            return new, not new or history.timeline().holds(Origin(incarnation, position))

        async with self.log_lock(incarnation):
            files = self.files(internal, incarnation, generation)
            new, complete = await self.thread(copy, files)
        self.announce(incarnation, *new)
        if not complete:
            self.on_gap(incarnation)
        if files is not None and (checkpoint or not complete):
            await self._checkpoint(files, generation)
        return new

    async def archive_committed(
        self, internal: str, incarnation: str, generation: int, through: int, checkpoint: bool
    ) -> tuple[int, int]:
        """Archive the Raft log up to the index ``through``, or further if the snapshot or the
        history shows that more is committed. Returns the index that was reached, and the index of
        the log's last write. If no write follows the first index, the two are equal."""
        files = self.files(internal, incarnation, generation)
        timeline = await self.thread(self.history(incarnation).timeline)
        through = max(through, timeline.archived(generation), snapshot_index(files) if files else 0)
        await self.archive(internal, incarnation, generation, through, checkpoint)
        if files is None or not files.raft_log_bytes:
            return through, through
        if (last_write := await self.thread(_last_write, files, through)) is None:
            raise HistoryError(f"the Raft log of {files.name} cannot be read")
        return through, last_write

    async def first_write_time(self, replica: Replica, after: Position) -> float | None:
        """Return the time of the database's first change after the position ``after``, in Unix
        seconds, or None if there is none. A change is a write in this node's history or Raft log,
        committed or not, or the start of a generation."""
        history = self.history(replica.incarnation)
        generation = replica.record.generation.number

        def find() -> int | None:
            timeline = history.timeline()
            for segment in timeline.published():
                if segment.history != history.id or segment.position <= after:
                    continue
                first = after.index if segment.generation == after.generation else 0
                if segment.kind in ("writes", "tail"):
                    for write in history.writes(Step(segment, first, segment.through)):
                        return write.time
                elif segment.kind == "link" or (
                    segment.kind == "checkpoint"
                    and not timeline.covers(segment.generation, first, segment.through)
                ):
                    return segment.time
            files = self.files(replica.internal, replica.incarnation, generation)
            if files is None or not files.raft_log_bytes or after.generation > generation:
                return None
            after_index = after.index if after.generation == generation else 0
            entry = next(
                _write_entries(files, max(after_index, timeline.archived(generation))), None
            )
            write = None if entry is None else write_of(entry)
            return None if write is None else write.time

        try:
            time_ns = await self.thread(lambda: history.read(find))
        except boltdb.Unreadable as error:
            raise HistoryError(str(error)) from None
        return None if time_ns is None else time_ns / 1e9

    async def _checkpoint(self, files: ReplicaFiles, generation: int) -> None:
        if self._reserve.spare() < files.file_bytes:
            return  # Skip the checkpoint, because the remaining disk space is needed for writes.
        store = self.history(files.incarnation).checkpoint
        with self._holding_snapshot(files):
            async with self.files_lock(files.incarnation):
                checkpoint = await self.long_thread(store, files, generation, self.cutoff())
                self.announce(files.incarnation, checkpoint)

    @contextmanager
    def _holding_snapshot(self, files: ReplicaFiles) -> Generator[None]:
        self._held_snapshots.append(files.incarnation)
        try:
            yield
        finally:
            self._held_snapshots.remove(files.incarnation)

    def holds_snapshot(self, run: Run) -> bool:
        """Return whether a checkpoint is being made of the replica's snapshot, or is about to be.
        rqlited changes that file in place, so another snapshot would discard the checkpoint."""
        return run.files.incarnation in self._held_snapshots

    async def applied(self, files: ReplicaFiles) -> int:
        """Return the highest Raft index that this member knows to be committed (H1). If rqlited
        does not respond, the index that it last reported is used. The snapshot's index alone could
        be lower, and a reader that was given the higher one would see the database go backwards."""
        if (run := self._run_of(files.incarnation)) is None:
            return snapshot_index(files)
        if run.ready:
            with suppress(RqliteError):
                run.known_committed = await run.applied_index(_STATUS_S)
                return run.known_committed
        return max(snapshot_index(files), run.known_committed)

    async def archive_running(self, incarnations: Iterable[str]) -> None:
        """Archive the Raft log of each of these databases whose rqlited runs on this node. Errors
        are logged. Without this, old writes could outlive the retention: they expire only from
        segments, and a database with few writes may stay awake for months without a snapshot."""
        for incarnation in filter(self._run_of, incarnations):
            if self._reserve.shortage():
                return
            try:
                await self.progress(incarnation, archive=True)
            except (HistoryError, OSError) as error:
                log.warning("log not archived", incarnation=incarnation, because=str(error))

    async def progress(self, incarnation: str, *, archive: bool = False) -> Progress | None:
        """Return how far this node's Raft log of a database is committed, or None if this node is
        not a member. With ``archive``, the committed entries are first copied durably into the
        history."""
        if (replica := self._state.replicas.get(incarnation)) is None:
            return None
        internal = replica.internal
        generation = replica.record.generation
        number = generation.number
        committed = generation.index
        last_write = 0
        if (files := self.files(internal, incarnation, number)) is None:
            await self.link(incarnation)
        else:
            # History may reach further than the snapshot, because a hibernation without a seal
            # takes no snapshot, but archives what was applied.
            earlier = await self.thread(
                lambda: self.history(incarnation).timeline().archived(number)
            )
            committed = max(committed, earlier, await self.applied(files))
            if archive:
                await self.archive(internal, incarnation, number, committed, False)
                # A bookmark may name a position in an idle range, which is not durable by itself.
                await self.thread(self.history(incarnation).sync)
            if files.raft_log_bytes:
                last_write = await self.thread(_last_write, files, committed)
        run = self._run_of(incarnation)
        intact = replica.membership.lost in ("", "unhealthy")
        return Progress(number, committed, last_write if intact else None, run is not None)

    async def committed(self, incarnation: str, after: Position) -> tuple[list[Write], Position]:
        """Return the next few MiB of writes after the position ``after`` that this member knows to
        be committed, and the position from which to continue. If ``after`` is in an earlier
        generation, reading starts at the beginning of the current one. Raises :class:`Gap` if this
        node lacks those writes."""
        if (replica := self._state.replicas.get(incarnation)) is None:
            raise Gap("this node has no replica of the database")
        generation = replica.record.generation
        history = self.history(incarnation)
        number = generation.number
        first = after.index if after.generation == number else generation.index
        if after.generation > number or not (
            files := self.files(replica.internal, incarnation, number)
        ):
            return [], after
        if archived := is_behind_snapshot(files, first):
            through = snapshot_index(files)
            await self.archive(replica.internal, incarnation, number, through, False)
        elif (await self.thread(last_entry, files))[1] <= first:
            # Return early, so that an idle database costs rqlited no request.
            return [], Position(number, first)
        else:
            # The log of a member that has joined begins after the first snapshot.
            first = max(first, LOWEST_INDEX)
            through = max(first, await self.applied(files))

        def read() -> tuple[list[Write], Position]:
            writes = list[Write]()
            size = 0
            source = partial(history.between, number) if archived else partial(log_writes, files)
            for write in source(first, through):
                writes.append(write)
                if (size := size + len(write.command)) >= _COMMITTED_BYTES:
                    return writes, Position(number, write.index)
            return writes, Position(number, through)

        return await self.thread(lambda: history.read(read) if archived else read())

    # Before a start.

    async def archived(self, files: ReplicaFiles) -> int:
        """Return the highest Raft index that history has of this replica's generation."""
        timeline = await self.thread(self.history(files.incarnation).timeline)
        return timeline.archived(self._directories.generation(files) or 0)

    async def compare(self, files: ReplicaFiles) -> None:
        """Check that a stopped replica's snapshot has all writes that its history has, with
        :func:`comparison.compare`, whose errors say what is wrong. If history cannot rebuild the
        snapshot's position, there is nothing to compare, and only a warning is logged."""
        history = self.history(files.incarnation)
        generation = self._directories.generation(files) or 0
        try:
            await self.archive(files.name, history.id, generation, snapshot_index(files), False)
            async with self.files_lock(history.id):
                # The copy has a write-ahead log while writes are replayed into it.
                with Reservation(self._reserve, "background", copies=2) as room:
                    poll = threads.check_cancelled
                    await self.long_thread(
                        comparison.compare, history, files, generation, room, poll
                    )
        except (ReplayFailed, ValueError) as error:
            # History has the writes, so the snapshot must not be accepted unchecked. The next start
            # of the replica tries again.
            raise OSError(f"its snapshot cannot be compared with its history: {error}") from None
        except HistoryError as error:
            log.warning("snapshot not compared", database=files.name, because=str(error))

    # Around each snapshot (H2).

    async def before_snapshot(self, run: Run, kept: int) -> int:
        """Archive the Raft log before a snapshot truncates it, and return how many trailing entries
        the log has to keep. That is ``kept``, or more if archiving is still behind: then it is the
        unarchived entries, and half of ``kept`` as a margin for those that arrive meanwhile. A
        replica that is about to hibernate gets no more entries, and keeps little more than the
        unarchived ones.

        rqlited changes its only snapshot in place. Until that is synced, the history and the rest
        of the log are the only durable copy of the database, whatever ``history.keep`` is."""
        files = run.files
        generation = self._directories.generation(run.files)
        # While free space is below the disk's reserve, nothing is archived, so the log keeps all
        # entries that history lacks. Give that up once half of the reserve is used, because
        # clients' deletes need the rest.
        if generation is None or 2 * self._reserve.free() < self._reserve.wanted:
            return kept
        history = self.history(files.incarnation)

        def has_to_catch_up() -> bool:
            timeline = history.timeline()
            archived = timeline.archived(generation)
            if is_behind_snapshot(files, archived):
                return True
            if not timeline.holds(Origin(history.id, Position(generation, archived))):
                return True
            return raft_log.end_of(files)[1] - archived > kept // 2

        def unarchived_entries() -> int:
            if archived := history.timeline().archived(generation):
                history.sync()  # Links and ranges without writes are not durable by themselves.
            return raft_log.end_of(files)[1] - archived

        if await self.thread(has_to_catch_up):
            self._tasks.start_soon(self._catch_up, run, generation, done := trio.Event())
            with trio.move_on_after(BEFORE_SNAPSHOT_S + run.snapshot_extra_s / 2):
                await done.wait()
        left = await self.thread(unarchived_entries)
        if run.quiet:
            return left + min(kept, KEPT_AT_REST)
        self._tasks.start_soon(self._during_snapshot, run, generation)
        # If entries are large, `kept` is small, because it is chosen for the sake of followers. A
        # database with one replica has no followers, and no other member could fill a gap in its
        # history, so it gets a wider margin.
        margin = kept // 2 if run.spec.replicated else max(kept // 2, raft_log.BATCH)
        return max(kept, left + margin)

    async def _during_snapshot(self, run: Run, generation: int) -> None:
        """Go on archiving while a slow snapshot runs. The log is cut at the end of the snapshot,
        and by then more entries may have arrived than the margin allows for."""
        await trio.sleep(_DURING_SNAPSHOT_S)
        while run.snapshot_lock.locked():
            await self._catch_up(run, generation, trio.Event())
            await trio.sleep(_DURING_SNAPSHOT_S)

    def after_snapshot(self, run: Run) -> None:
        """Start a task that archives the log up to the new Raft snapshot, and makes a checkpoint of
        the snapshot if one is due."""
        generation = self._directories.generation(run.files)
        # Skip a database that is going to sleep. The engine requests its archiving later, when the
        # members have compared their files.
        if generation and not run.quiet and not self._reserve.shortage():
            self._tasks.start_soon(self._after_snapshot, run, generation)

    async def _catch_up(self, run: Run, generation: int, done: trio.Event) -> None:
        try:
            if not self._reserve.shortage():
                applied = (await run.http.store(_STATUS_S)).fsm_index
                await self._archive_awake(run, generation, applied)
        except (RqliteError, HistoryError, OSError) as error:
            log.warning("log not archived", database=run.files.name, because=str(error))
        finally:
            done.set()

    async def _archive_awake(self, run: Run, generation: int, through: int) -> None:
        files = run.files
        new = await self.archive(files.name, files.incarnation, generation, through, False)
        if any(segment.kind != "idle" for segment in new):
            self.on_archived(files.incarnation, Position(generation, through))

    async def _after_snapshot(self, run: Run, generation: int) -> None:
        files = run.files
        history = self.history(run.files.incarnation)
        try:
            with self._holding_snapshot(files):
                position = Position(generation, snapshot_index(files))
                await self._archive_awake(run, generation, position.index)
                if await self.thread(_checkpoint_due, history, files, position, self.cutoff()):
                    await self._checkpoint(files, generation)
        except (HistoryError, OSError) as error:
            log.warning("log not archived", database=files.name, because=str(error))

    async def compact(self, history: History, position: Position, cutoff: int) -> None:
        """Add a checkpoint of ``position`` to a history by replaying its archived writes, without
        using the replica. See :meth:`History.compact`."""
        async with self.files_lock(history.id):
            poll = threads.check_cancelled
            self.announce(
                history.id,
                await self.long_thread(history.compact, position, cutoff, self._reserve, poll),
            )


def is_behind_snapshot(files: ReplicaFiles, index: int) -> bool:
    """Return whether the replica's Raft snapshot may include writes after ``index``. Those must not
    be read from the log, which may be truncated there, or have stale entries that the leader has
    replaced (H1). The initial snapshot of a new database includes no writes."""
    return max(index, LOWEST_INDEX) < snapshot_index(files)


def _checkpoint_due(history: History, files: ReplicaFiles, position: Position, cutoff: int) -> bool:
    """Return whether a checkpoint should be made of an awake replica's Raft snapshot, which is at
    ``position``."""
    try:
        plan = history.timeline().plan(Origin(history.id, position))
    except Gap:
        return True
    own = [step for step in plan.steps if step.segment.history == history.id and step.segment.time]
    has_waited = bool(own) and (
        sum(step.through - step.after for step in own) >= CHECKPOINT_ENTRIES
        or own[0].segment.time < clock.now_ns() - CHECKPOINT_S * 1e9
    )
    return has_waited and not history.suffices(plan, snapshot_bytes(files), cutoff)


def _write_entries(files: ReplicaFiles, after: int) -> Iterator[boltdb.Entry]:
    """Yield the entries of the Raft log after the index ``after`` that are writes, committed or
    not."""
    for entry in boltdb.between(files.raft_log, after + 1, 1 << 62):
        if entry.write() is not None:
            yield entry


def _last_write(files: ReplicaFiles, after: int) -> int | None:
    """Return the index of the last write in the Raft log, or ``after`` if no write follows that
    index. Returns None if the log cannot be read."""
    try:
        return max((entry.index for entry in _write_entries(files, after)), default=after)
    except OSError, boltdb.Unreadable:
        return None
