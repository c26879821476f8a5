"""The state of one rqlited process, with the requests and signals that the node sends to it.

Snapshots run one at a time, and after a failed snapshot the next is a full copy (P36).
:mod:`runtime.node.rqlited.guard` has to prove of each snapshot that it lacks no page. A reaped
process is never signalled, since its pid may have been reused.

A *run* is one life of the process. The replica's *history* is the node's archive of its committed
Raft entries and snapshots, which the *archiver* writes. The *mark* ``unsynced`` is an empty file
that exists while the snapshot may not be completely on the disk. ``witness.json`` records the last
snapshot that was checked and synced (:mod:`runtime.node.rqlited.verification`)."""

from __future__ import annotations

import math
import ssl
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, Protocol

import structlog
import trio
from attrs import Factory, define, evolve, field

from protocol import limits
from runtime.common.machine import lookup, threads, timeouts
from runtime.common.machine.directories import ReplicaFiles, WalState, sync_directory
from runtime.common.pages import outer
from runtime.common.pages.log_check import Anchor, Comparison, LogCheck, Unknown
from runtime.common.pages.snapshot_files import is_unfinished, require_full_snapshot, snapshot_index
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.node.rqlited import raft_log, verification, wal
from runtime.node.rqlited.confinement import name_files
from runtime.node.rqlited.guard import FileGuard
from runtime.node.rqlited.http import RqliteError, RqliteHttp, Store
from runtime.node.rqlited.installs import Installs
from runtime.node.rqlited.outcomes import Cause, Probe, Reached
from runtime.node.rqlited.preparation import StartSpec
from runtime.node.rqlited.usage import Usage

_STDERR_TAIL_LINES: Final = 40
_STATUS_S: Final = 2.0
_SMALL_WAL: Final = 8 << 20
"""If the WAL has at most this many bytes, the node does not check whether a full snapshot would be
cheaper than an incremental one, because either is cheap."""

log = structlog.stdlib.get_logger("rqlited")


class Difference(NamedTuple):
    """How a replica's database file differs from its Raft log: it lacks the effect of the entry
    with the index ``lacks``, although rqlited reports having applied all entries up to
    ``applied``."""

    lacks: int
    applied: int


class Incomparable(RqliteError):
    """A replica's file cannot be compared with its log at present."""


class Archiver(Protocol):
    """The calls that a run makes, at its start and around each snapshot, to the service that
    archives its Raft log in the database's history (H2)."""

    async def archived(self, files: ReplicaFiles) -> int:
        """Return the highest Raft index that this replica's history has. Raises OSError."""
        ...

    async def compare(self, files: ReplicaFiles) -> None:
        """Compare a stopped replica's snapshot with its history, and raise if the snapshot lacks
        writes (:data:`verification.Compare`)."""
        ...

    async def before_snapshot(self, run: Run, kept: int) -> int:
        """Prepare the history for a snapshot, and return how many of the last entries must stay in
        the Raft log after it. ``kept`` is the number that the caller proposes. Raises OSError."""
        ...

    def after_snapshot(self, run: Run) -> None: ...

    def holds_snapshot(self, run: Run) -> bool:
        """Return whether history is copying the replica's present snapshot, or is about to. A new
        snapshot would change that file, so one that is not urgent should wait."""
        ...


def disconnect(stream: trio.SSLStream[trio.SocketStream]) -> None:
    """Close a connection to a Raft port, and free its buffers. The stream is unusable afterwards.

    trio's stream refers to itself. If :mod:`runtime.node.collector` has frozen it meanwhile, no
    collection finds that cycle, and about 40 KB would leak."""
    stream.transport_stream.socket.close()
    vars(stream).clear()


@define(eq=False)
class Run:
    """The state of one rqlited process, from the preparation of its start until its exit."""

    spec: StartSpec
    http: RqliteHttp
    files: ReplicaFiles
    archiver: Archiver | None = None
    on_touch: Callable[[str], None] = lambda _because: None
    """A callback that gets a description of what another program has done to the replica's files,
    each time that the node notices such an access."""
    largest_incremental: int = field(kw_only=True)
    """The size in bytes of the largest WAL that gets an incremental snapshot, which rqlited builds
    in memory. A larger WAL gets a full snapshot."""
    began: float = field(factory=trio.current_time)
    preparing: trio.CancelScope = field(factory=trio.CancelScope)
    """The cancel scope of the work before the process is spawned. :meth:`terminate` and
    :meth:`kill` cancel it, because there is no process yet that could get a signal."""
    process: trio.Process | None = None
    secret: bytes = field(default=b"", repr=False)
    """The cluster secret from which the process's TLS identity was derived. It is empty until that
    has been done."""
    name_files: list[tuple[str, int]] = Factory(name_files)
    tls_context: ssl.SSLContext | None = None
    """The cached TLS context for the node's connections to this database's Raft ports, or None
    before the first connection."""
    ready: bool = False
    quiet: bool = False
    """Whether queries to the database are blocked because it is about to hibernate. A strong read
    must be avoided then: it would add a log entry, so the members would not stop at the agreed
    index, and their files could not be read during the hibernation."""
    progressed: float = -math.inf
    """When the start of the process was last seen to make progress, on trio's clock."""
    leader: str | None = None
    """The node id of the leader that rqlited has logged last. It is empty if rqlited knows no
    leader, and None if Raft has not started yet."""
    memory_limit: int = 0
    """The memory limit of the process in bytes, or 0 if none has been set yet."""
    terminated: bool = False
    killed: bool = False
    abort_reason: tuple[Cause, str] | None = None
    """The cause and the detail that the exit will report, if the node has killed the process with
    :meth:`abort`."""
    kill_at: float = math.inf
    """When SIGKILL follows the SIGTERM, on the clock of :func:`timeouts.now`. It is infinite until
    :meth:`terminate` is called."""
    kill_timer: trio.CancelScope = field(factory=trio.CancelScope)
    """The wait for ``kill_at``, which is cancelled when that changes."""
    leader_logged: trio.Event = field(factory=trio.Event)
    joined: trio.Event = field(factory=trio.Event)
    stderr_tail: deque[str] = field(factory=lambda: deque[str](maxlen=_STDERR_TAIL_LINES))
    probe_lock: trio.Lock = field(factory=trio.Lock)
    """Serializes the calls of :meth:`probe`, so that a later one never reports a lower applied
    index than an earlier one."""
    snapshot_lock: trio.Lock = field(factory=trio.Lock)
    """Held during a snapshot, and by whoever needs the files to stay as they are."""
    sync_failure: verification.SyncFailed | None = None
    """The error of a failed sync of the snapshot. Every later sync raises it again, so that none
    removes the mark ``unsynced`` from a snapshot that may have lost pages."""
    unsynced: bool = False
    """Whether this run has created the file ``unsynced``, which marks a snapshot that may not be on
    the disk yet. :meth:`sync_snapshot` has to remove it."""
    known_committed: int = 0
    """The applied index that rqlited has last reported to the archiver, or 0. When rqlited does not
    respond, the archiver uses this as a lower bound of the committed index, so that it never
    reports a lower index to the history's readers than it has before in this run."""
    archived: int = 0
    """The highest Raft index that the replica's history had when this run began. While the Raft log
    ends before that index, it lacks committed entries, and the member must not campaign.
    :meth:`is_behind_history` resets this to 0 once the log has reached the index."""
    sleep_index: int = 0
    """The index of the snapshot from which the process started, if its log had no later entry, as
    after a hibernation. Such a follower may become ready without a strong read. Otherwise it is
    0."""
    log_check: LogCheck = Factory(lambda self: LogCheck(self.files), takes_self=True)
    guard: FileGuard = Factory(lambda self: FileGuard(self.files), takes_self=True)
    damaged: bool = False
    """Whether :meth:`end_damaged` has ended the run."""
    difference: Difference | None = None
    """How the database file differed from the Raft log, if the node has killed the process for that
    reason."""
    settles_through: int = 0
    """If this is not 0, the node replays the log up to this index without rqlited before the start,
    to learn which state it really produces (:func:`verification.settle`). It is set when the
    database file has differed from the log again after a restart."""
    raft_bytes_at_snapshot: int = 0
    """The size in bytes that the Raft log had after the last snapshot, or when the process became
    ready if there has been none since."""
    installs: Installs = field(factory=Installs)
    leaders_seen: int = 0
    """How many times this process has learned of a leader, and the node has reported that to the
    engine."""
    has_campaigned: bool = False
    connections: dict[str, trio.SSLStream[trio.SocketStream]] = field(
        factory=dict[str, trio.SSLStream[trio.SocketStream]]
    )
    """The node's idle connections to the Raft ports of this leader's followers, by address."""

    @property
    def usage(self) -> Usage:
        return self.http.usage

    @property
    def is_serving(self) -> bool:
        """Whether the process is ready and still running, and the node has not signalled it to
        exit."""
        is_alive = self.process is not None and self.process.returncode is None
        return self.ready and is_alive and not (self.terminated or self.killed)

    @property
    def paused(self) -> bool:
        """Whether the engine has paused the replica, and nobody has needed it since."""
        return self.http.usage.paused

    @property
    def wal_state(self) -> WalState | None:
        """The size and modification time of the write-ahead log, or None if it is missing. During a
        pause the value is cached until somebody touches the replica's files
        (:mod:`runtime.node.rqlited.worklists`)."""
        usage = self.http.usage
        if not usage.paused:
            return self.files.wal_state
        usage.wal_state = usage.wal_state or self.files.wal_state
        return usage.wal_state

    def has_applied_log(self) -> bool:
        """Return whether a quick comparison shows that the database file has the effect of every
        entry in the Raft log. Watching the WAL would not be enough, because an entry that fails may
        leave it unchanged."""
        comparison = self.log_check.compare_quickly()
        return comparison is not None and comparison.lacks is None

    def is_behind_history(self) -> bool:
        """Return whether the Raft log lacks entries that the replica's history has, and that are
        therefore committed. Such a member may follow, but must not campaign: it could win only
        among members that have lost those entries too."""
        if self.archived and raft_log.end_of(self.files)[1] >= self.archived:
            self.archived = 0  # The log has caught up, and need not be read again.
        return self.archived > 0

    def keep_connection(self, address: str, stream: trio.SSLStream[trio.SocketStream]) -> None:
        """Keep this connection to a follower for reuse. It is closed instead if this member is not
        the leader, or already has a connection to that address."""
        if self.leader == self.spec.node_id and address not in self.connections:
            self.connections[address] = stream
        else:
            disconnect(stream)

    def close_connections(self) -> None:
        while self.connections:
            disconnect(self.connections.popitem()[1])

    async def probe(self, *, strong: bool, within: float) -> Probe:
        """Return rqlited's applied index and Raft state, after a strong read if ``strong`` is set.
        A failure, or no result within ``within`` seconds, is reported in the :class:`Probe`."""
        deadline = timeouts.now() + within
        try:
            with timeouts.fail_after(within):
                await self.probe_lock.acquire()
            try:
                if strong:
                    await self.http.strong_read(_seconds_left(deadline))
                # Use the cached status for a paused process. Only a request would show that the
                # process responds, but it would also end the pause.
                cached = self._cached_status() if self.paused and not self.quiet else None
                store = cached or await self.http.store(_seconds_left(deadline))
                await self.sync_received()
            finally:
                self.probe_lock.release()
        except trio.TooSlowError:
            return Probe(ok=False, error=f"an earlier probe has not ended in {within:g} s")
        except (RqliteError, OSError) as error:
            return Probe(ok=False, error=str(error))
        raft_state = store.fsm_index, store.leads, store.voters
        return Probe(True, *raft_state, "", self.files.bytes_to_copy, self.files.file_bytes)

    def _cached_status(self) -> Store | None:
        """Return rqlited's last status, updated from the last comparison of the database file with
        the log, without sending a request. Returns None if the leader or the members may have
        changed since.

        The comparison has shown whether the members have changed since the last status, and which
        writes are applied. It cannot show whether a strong read after those writes is applied, so a
        hibernation, which needs the exact index, cannot use this. The whole log is compared before
        a pause."""
        store = self.http.last_store
        if store is None or store.leader_id != self.leader:
            return None
        if store.fsm_index < self.log_check.configured:
            return None
        return evolve(store, fsm_index=max(store.fsm_index, self.log_check.applied))

    async def applied_index(self, within: float) -> int:
        """Return the index of the last applied entry. The process is asked only if the last entry
        of its log is not known to be applied. Raises :class:`RqliteError`."""
        with suppress(OSError):
            store = self._cached_status()
            if store is not None and store.fsm_index == raft_log.end_of(self.files)[1]:
                return store.fsm_index
        return (await self.http.store(within)).fsm_index

    async def verify(self, within: float = _STATUS_S) -> Comparison:
        """Check that the database file has the effect of every log entry that rqlited has applied
        so far. If it does not, kill the process, so that its next start replays the log
        (``specs/design/writes.md#the-log-decides``).

        Returns the comparison, whose ``row`` is never None. Raises :class:`RqliteError` if the file
        must not be used now. ``within`` is the timeout in seconds of a request to rqlited."""
        compare = partial(threads.run, self.log_check.compare, abandon_on_cancel=True)
        try:
            self.guard.check()
            comparison = await compare()
            if comparison.lacks is None:
                return comparison
            applied = (await self.http.store(within)).fsm_index
            comparison = await compare()
        except outer.Touched as touch:
            self.end_touched(str(touch))
            raise RqliteError(str(touch)) from None
        except (Unknown, OSError) as error:
            raise Incomparable(str(error)) from error
        except outer.Damaged as error:
            raise RqliteError(str(error)) from error
        if comparison.lacks is not None and comparison.differs(applied):
            because = f"its file differs from its log at entry {comparison.lacks} or later"
            if not self.killed:
                self.difference = Difference(comparison.lacks, applied)
                self.end_damaged("crashed", because)
            raise RqliteError(because)
        if comparison.row is None:
            raise RqliteError("it is still applying its log, or a snapshot")
        return comparison

    def end_damaged(self, cause: Cause, because: str) -> None:
        """Kill the process of a damaged replica, and have its snapshot verified before the next
        start. With the cause ``data_damaged``, the other members rebuild the replica."""
        action = "rebuild" if cause == "data_damaged" else "restart"
        log.error("replica damaged", database=self.files.name, because=because, action=action)
        self.damaged = True
        verification.mark(self.files)
        self.abort(cause, f"its replica is damaged: {because}")

    def watch_files(self) -> bool:
        """Lock and check rqlited's current files, and kill the process for a restart if another
        program has changed them. Returns True if the files are in place, and no other program has
        opened them since the last call."""
        try:
            self.guard.check()
        except outer.Touched as touch:
            self.end_touched(str(touch))
            return False
        except OSError:
            return False
        if was_opened := self.guard.was_opened():
            self.on_touch("another program has opened its file")
        return not was_opened

    def distrust_written_snapshot(self) -> bool:
        """If another program has written to the snapshot, delete ``witness.json``, so that the next
        start compares the snapshot with history. Returns whether there was such a write. Raises
        OSError."""
        if was_written := verification.was_written_since_verified(self.files):
            self.on_touch("another program has written to its snapshot")
            self.files.verified.unlink()
        return was_written

    def end_touched(self, because: str) -> None:
        """Kill the process, because another program has changed its files. Its next start builds
        new ones from the snapshot and the log. If it could not start again (:attr:`can_restart`),
        the change is only reported, and the process keeps running."""
        # A snapshot that is in progress may lack pages. Leave the file ``unsynced`` in place after
        # the exit, so that the next start replaces that snapshot.
        self.unsynced = False
        self.on_touch(because)
        if not self.killed and self.can_restart:
            log.error("replica restarted", database=self.files.name, because=because)
            self.abort("crashed", because)

    @property
    def can_restart(self) -> bool:
        """Whether the files exist from which a start rebuilds the database: the Raft log, a
        snapshot, and the marker that names the directory's database and Raft node id. If they do
        not, the running process may have the last copy of the data
        (:mod:`runtime.node.rqlited.monitors.deleted`)."""
        files = self.files
        return (
            lookup.exists(files.marker)
            and lookup.exists(files.raft_log)
            and snapshot_index(files) > 0
        )

    async def snapshot(self, within: float) -> Reached:
        """Make rqlited take a snapshot, which checkpoints the WAL into the database file. Then
        verify and sync the snapshot, and return the applied index.

        If the result is ``ok``, the database file has all entries up to that index (P34). A large
        database gets more than ``within`` seconds: after a timeout the next snapshot copies all of
        it (P36), and would time out as well."""
        within += self.snapshot_extra_s
        deadline = timeouts.now() + within
        try:
            with timeouts.fail_after(within):
                await self.snapshot_lock.acquire()
        except trio.TooSlowError:
            return Reached(ok=False, error=f"an earlier snapshot has not ended in {within:g} s")
        next_must_be_full = False
        try:
            kept = await _entries_to_keep(self.files)
            if self.archiver is not None:
                # A failure of history must not prevent the snapshot, and so never stops a write.
                with suppress(OSError):
                    kept = await self.archiver.before_snapshot(self, kept)
            # Check the file against the log first, because the snapshot would make the loss of an
            # entry permanent.
            await self.verify(_seconds_left(deadline))
            self.watch_files()
            if self.distrust_written_snapshot():
                # An incremental snapshot would keep the other program's write.
                self._require_full_snapshot()
            may_choose_full = _SMALL_WAL < self.files.wal_bytes <= self.largest_incremental
            if may_choose_full and await threads.run(_is_rewritten, self.files):
                self._require_full_snapshot()
            self.unsynced = True
            await threads.run(self._store_evidence)
            next_must_be_full = True
            self.bound_snapshot_memory()
            self.guard.allow_checkpoints()
            await self.http.snapshot(kept, _seconds_left(deadline))
            if is_unfinished(self.files):
                because = "rqlited has failed to checkpoint its snapshot"
                self.end_damaged("crashed", because)
                raise RqliteError(because)
            # Remove the mark ``unsynced`` only after this proof. If the node crashes before, the
            # mark makes the next start replace the unproved snapshot.
            await self.guard.prove_snapshot()
            next_must_be_full = False
            synced = await self.sync_snapshot()
            applied = await self.applied_index(_seconds_left(deadline))
            # An entry may have failed since the first check. Then nothing may use this snapshot.
            await self.verify(_seconds_left(deadline))
            await threads.run(verification.mark_verified, self.files, synced)
        except outer.Touched as touch:
            self.end_touched(str(touch))
            return Reached(ok=False, error=str(touch))
        except (RqliteError, OSError, outer.Damaged, FilesReplaced, ViewLost) as error:
            return Reached(ok=False, error=str(error) or "its files have changed meanwhile")
        finally:
            if next_must_be_full:
                self._require_full_snapshot()
            self.snapshot_lock.release()
        self.raft_bytes_at_snapshot = self.files.raft_log_bytes
        self.installs = Installs()
        if self.archiver is not None:
            with suppress(OSError):
                self.archiver.after_snapshot(self)
        return Reached(True, applied)

    def bound_snapshot_memory(self) -> None:
        """Make the snapshot that is under way a full one, if the WAL is too large to be held in
        memory. This has to be repeated until the snapshot ends: rqlited first finishes the entries
        that it is applying, and one of those may write gigabytes."""
        if self.unsynced and self.files.wal_bytes > self.largest_incremental:
            self._require_full_snapshot()

    def _store_evidence(self) -> None:
        """Durably store the mark ``unsynced`` and the result of the last comparison with the log.
        From them a later start can tell if the coming snapshot was torn by a power cut, or lacks an
        entry."""
        self.files.unsynced.touch()
        self.log_check.store()  # This syncs the directory, and so makes the mark durable too.

    async def sync_snapshot(self) -> Anchor | None:
        """Sync the newest snapshot to the disk, remove the mark ``unsynced``, and return the
        snapshot's position (:func:`verification.sync`). The caller holds :attr:`snapshot_lock`, and
        rqlited has finished the snapshot or has exited. Raises OSError."""
        snapshot = await self._sync()
        if self.unsynced:
            self.files.unsynced.unlink(missing_ok=True)
            self.unsynced = False
        return snapshot

    async def sync_received(self) -> None:
        """Sync a snapshot that a leader may have sent. The engine must not learn the applied index
        before that, because it then removes the member that this one replaces. Raises OSError."""
        if lookup.exists(self.files.suspect) and not verification.is_verified(self.files):
            await self._sync()
            # rqlited creates the log and the folder of snapshots without syncing their names.
            await threads.run(sync_directory, self.files.rqlite)

    async def _sync(self) -> Anchor | None:
        if self.sync_failure is not None:
            raise self.sync_failure
        try:
            return await threads.run(verification.sync, self.files)
        except verification.SyncFailed as error:
            self.sync_failure = error
            self.end_damaged("crashed", str(error))
            raise

    @property
    def snapshot_extra_s(self) -> float:
        """Seconds by which a snapshot may take longer because of the size of the database."""
        return self.files.file_bytes / limits.SLOWEST_COPY / limits.SECOND

    @property
    def unsnapshotted_bytes(self) -> int:
        """The size of SQLite's WAL, or the growth of the Raft log since the last snapshot if that
        is larger, in bytes. Statements that change nothing, or that SQLite rejects, make only the
        Raft log grow."""
        return max(self.files.wal_bytes, self.files.raft_log_bytes - self.raft_bytes_at_snapshot)

    def _require_full_snapshot(self) -> None:
        try:
            require_full_snapshot(self.files)
        except OSError as error:
            # An incremental snapshot could now lose rows. Kill the process, so that it takes none,
            # and the log keeps all the rows.
            self.abort("disk", f"its next snapshot cannot be made full: {error.strerror}")

    def signal(self) -> None:
        """Send SIGKILL if :meth:`kill` has been called, or else SIGTERM if :meth:`terminate` has.
        Does nothing if the process has not been spawned yet."""
        # trio's Process does not signal a process that was reaped, so a recycled pid gets no
        # signal.
        if self.process is not None and self.killed:
            self.process.kill()
        elif self.process is not None and self.terminated:
            self.usage.use()  # A stopped process cannot handle the signal.
            self.process.terminate()

    def terminate(self, kill_after: float) -> None:
        """Send SIGTERM now, and SIGKILL ``kill_after`` seconds later. A second call cannot put off
        the earlier deadline."""
        self.kill_at = min(self.kill_at, timeouts.now() + kill_after)
        self.kill_timer.cancel()
        self.preparing.cancel()
        if not self.terminated:
            self.terminated = True
            self.signal()

    def kill(self) -> None:
        """Send SIGKILL now."""
        self.killed = True
        self.preparing.cancel()
        self.signal()

    def abort(self, cause: Cause, detail: str) -> None:
        """Kill the process on the node's own initiative. Its exit reports ``cause`` and
        ``detail``."""
        self.abort_reason = self.abort_reason or (cause, detail)
        self.kill()

    async def kill_at_deadline(self) -> None:
        """Wait until the deadline that :meth:`terminate` sets has passed, and then send SIGKILL."""
        while (left := self.kill_at - timeouts.now()) > 0:
            with trio.move_on_after(max(left, timeouts.TICK_S)) as self.kill_timer:
                await trio.sleep_forever()
        self.kill()


def _is_rewritten(files: ReplicaFiles) -> bool:
    """Return whether the WAL has more pages than the database, as after a change of its largest
    table. A full snapshot then takes less space than an incremental one, which also writes its
    pages twice. Raises OSError."""
    return wal.changed_bytes(files) > wal.size(files)


async def _entries_to_keep(files: ReplicaFiles) -> int:
    if files.raft_log_bytes <= raft_log.LARGE_BATCH:
        return raft_log.KEPT
    return await threads.run(raft_log.entries_to_keep, files, abandon_on_cancel=True)


def _seconds_left(deadline: float) -> float:
    left = deadline - timeouts.now()
    return max(0.001, left) if math.isfinite(left) else 60.0
