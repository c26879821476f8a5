"""The state of one rqlited process, with the requests and signals that the node sends to it.

Snapshots run one at a time, and a failed one is followed by a full one (P36). Each needs the proof
of :mod:`runtime.node.rqlited.guard` that it lacks no page. A reaped process is never signalled,
since its pid may have been reused."""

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
from runtime.common.machine import threads, timeouts
from runtime.common.machine.directories import ReplicaFiles, WalState, sync_directory
from runtime.common.pages import outer
from runtime.common.pages.log_check import Anchor, Comparison, LogCheck, Unknown
from runtime.common.pages.snapshot_files import is_unfinished, require_full_snapshot, snapshot_index
from runtime.common.pages.wal_view import FilesReplaced, ViewLost
from runtime.node.rqlited import raft_log, verification, wal
from runtime.node.rqlited.guard import FileGuard
from runtime.node.rqlited.http import RqliteError, RqliteHttp, Store
from runtime.node.rqlited.installs import Installs
from runtime.node.rqlited.outcomes import Cause, Probe, Reached
from runtime.node.rqlited.preparation import StartSpec
from runtime.node.rqlited.usage import Usage

_LINES: Final = 40
_STATUS_S: Final = 2.0
_SMALL_WAL: Final = 8 << 20
"""The snapshot of a WAL of up to this many bytes is cheap, whichever kind it is."""

log = structlog.stdlib.get_logger("rqlited")


class Difference(NamedTuple):
    """A file lacks the log entry with the index ``lacks``, although rqlited has reached the index
    ``applied``."""

    lacks: int
    applied: int


class Incomparable(RqliteError):
    """A replica's file cannot be compared with its log at present."""


class Archiver(Protocol):
    """History's part in each start, and in each snapshot (H2)."""

    async def archived(self, files: ReplicaFiles) -> int:
        """Return the highest Raft index that this replica's history has. Raises OSError."""
        ...

    async def compare(self, files: ReplicaFiles) -> None:
        """See :data:`verification.Compare`."""
        ...

    async def before_snapshot(self, run: Run, kept: int) -> int:
        """Return how many log entries the snapshot has to keep, in place of the proposed ``kept``.
        Raises OSError."""
        ...

    def after_snapshot(self, run: Run) -> None: ...

    def holds_snapshot(self, run: Run) -> bool:
        """Return whether a snapshot that can wait should, because history reads the last one."""
        ...


def disconnect(stream: trio.SSLStream[trio.SocketStream]) -> None:
    """Close a connection to a Raft port, and free its buffers. The stream is unusable afterwards.

    trio's stream refers to itself. If :mod:`runtime.node.collector` has frozen it meanwhile, no
    collection finds that cycle, and about 40 KB would leak."""
    stream.transport_stream.socket.close()
    vars(stream).clear()


@define(eq=False)
class Run:
    """One run of an rqlited, whose process is starting or running."""

    spec: StartSpec
    http: RqliteHttp
    files: ReplicaFiles
    archiver: Archiver | None = None
    on_touch: Callable[[str], None] = lambda _because: None
    """Gets what another program has done to the files, each time that this is noticed."""
    largest_incremental: int = field(kw_only=True)
    """See :func:`runtime.common.pages.snapshot_files.largest_incremental`."""
    began: float = field(factory=trio.current_time)
    preparing: trio.CancelScope = field(factory=trio.CancelScope)
    """A stop cancels this scope while there is no process yet that could get a signal."""
    process: trio.Process | None = None
    secret: bytes = field(default=b"", repr=False)
    """The cluster secret that its TLS identity follows from, once it has one."""
    tls_context: ssl.SSLContext | None = None
    """The context for the node's connections to the members, once it has made one."""
    ready: bool = False
    quiet: bool = False
    """Whether the database's gate is closed for a hibernation. A strong read now would add an entry
    to the log, and the database would get no seal."""
    progressed: float = -math.inf
    """When its start was last seen to make progress."""
    leader: str | None = None
    """The node id of the leader that rqlited has logged last. It is empty if rqlited knows no
    leader, and None if Raft has not started yet."""
    memory_limit: int = 0
    """The memory limit of the process in bytes, or 0 if none has been set yet."""
    terminated: bool = False
    killed: bool = False
    abort_reason: tuple[Cause, str] | None = None
    """Why this node ended the run by itself."""
    kill_at: float = math.inf
    """When SIGKILL is due, by :func:`timeouts.now`."""
    kill_timer: trio.CancelScope = field(factory=trio.CancelScope)
    """The wait for ``kill_at``, which is cancelled when that changes."""
    leader_logged: trio.Event = field(factory=trio.Event)
    joined: trio.Event = field(factory=trio.Event)
    stderr_tail: deque[str] = field(factory=lambda: deque[str](maxlen=_LINES))
    probe_lock: trio.Lock = field(factory=trio.Lock)
    """Serializes probes, so that their index never goes back."""
    snapshot_lock: trio.Lock = field(factory=trio.Lock)
    """Held during a snapshot, and by whoever needs the files to stay as they are."""
    sync_failure: verification.SyncFailed | None = None
    """A sync that has failed. Each later one fails alike, so that none removes the mark."""
    unsynced: bool = False
    """Whether this run has set the mark ``unsynced``, which :meth:`sync_snapshot` has to remove."""
    known_committed: int = 0
    """The applied index that rqlited has last reported to the archiver. A reader of the history may
    have been given that position."""
    archived: int = 0
    """The highest index that its history had at the start, or 0 once its log has reached that."""
    sleep_index: int = 0
    """The index of its snapshot if it has started as a hibernation leaves a member, with no later
    entry in its log. Otherwise it is 0."""
    log_check: LogCheck = Factory(lambda self: LogCheck(self.files), takes_self=True)
    guard: FileGuard = Factory(lambda self: FileGuard(self.files), takes_self=True)
    damaged: bool = False
    """Whether :meth:`end_damaged` has ended the run."""
    difference: Difference | None = None
    """It is set if the node has ended the run because its file differed from its log."""
    settles_through: int = 0
    """The index up to which the log is replayed before the start (:func:`verification.settle`), or
    0 for no replay."""
    raft_bytes_at_snapshot: int = 0
    """Bytes of Raft's log at the last snapshot, or when the process was ready."""
    installs: Installs = field(factory=Installs)
    leaders_seen: int = 0
    """How often a leader has been reported to the engine."""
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
        """Whether the process is ready, and has neither ended nor been told to."""
        is_alive = self.process is not None and self.process.returncode is None
        return self.ready and is_alive and not (self.terminated or self.killed)

    @property
    def paused(self) -> bool:
        """Whether the engine has paused the replica, and nobody has needed it since."""
        return self.http.usage.paused

    @property
    def wal_state(self) -> WalState | None:
        """The state of the write-ahead log. During a pause it is read again only after somebody has
        touched the replica's files (:mod:`runtime.node.rqlited.worklists`)."""
        usage = self.http.usage
        if not usage.paused:
            return self.files.wal_state
        usage.wal_state = usage.wal_state or self.files.wal_state
        return usage.wal_state

    def has_applied_log(self) -> bool:
        """Return whether the file is known to have every entry of the log. An entry that fails may
        leave the write-ahead log unchanged, so the state of that does not show it."""
        comparison = self.log_check.compare_quickly()
        return comparison is not None and comparison.lacks is None

    def is_behind_history(self) -> bool:
        """Return whether the log lacks entries that history has, and that are therefore committed.
        Such a member may follow, but it could win an election only among others that have lost
        those entries too."""
        if self.archived and raft_log.end_of(self.files)[1] >= self.archived:
            self.archived = 0  # The log has caught up, and need not be read again.
        return self.archived > 0

    def keep_connection(self, address: str, stream: trio.SSLStream[trio.SocketStream]) -> None:
        """Add to :attr:`connections`, unless this member has stopped leading meanwhile."""
        if self.leader == self.spec.node_id and address not in self.connections:
            self.connections[address] = stream
        else:
            disconnect(stream)

    def close_connections(self) -> None:
        while self.connections:
            disconnect(self.connections.popitem()[1])

    async def probe(self, *, strong: bool, within: float) -> Probe:
        """Read the status, optionally after a strong read."""
        deadline = timeouts.now() + within
        try:
            with timeouts.fail_after(within):
                await self.probe_lock.acquire()
            try:
                if strong:
                    await self.http.strong_read(_left(deadline))
                # Only a request shows that the process responds, but it would end a pause.
                known = self._known_store() if self.paused and not self.quiet else None
                store = known or await self.http.store(_left(deadline))
                await self.sync_received()
            finally:
                self.probe_lock.release()
        except trio.TooSlowError:
            return Probe(ok=False, error=f"an earlier probe still waits after {within:g} s")
        except (RqliteError, OSError) as error:
            return Probe(ok=False, error=str(error))
        seen = store.fsm_index, store.leads, store.voters
        return Probe(True, *seen, "", self.files.bytes_to_copy, self.files.file_bytes)

    def _known_store(self) -> Store | None:
        """Return the status as of the last comparison with the log, or None if it is unknown.

        The comparison has shown whether the members have changed since the last status, and which
        writes are applied. It cannot show whether a strong read after them is, and a hibernation
        needs that index. The whole log is compared before a pause."""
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
            store = self._known_store()
            if store is not None and store.fsm_index == raft_log.end_of(self.files)[1]:
                return store.fsm_index
        return (await self.http.store(within)).fsm_index

    async def verify(self, within: float = _STATUS_S) -> Comparison:
        """Make sure that the file has every entry that rqlited has applied so far. If it does not,
        kill the process, so that its next start replays the log
        (``specs/design/writes.md#the-log-decides``).

        Returns a comparison that has a row. Raises :class:`RqliteError` if the file must not be
        used now. ``within`` is the timeout in seconds of a request to rqlited."""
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
        """Guard the files that rqlited has now, and restart it if another program has changed them.
        Returns whether they are in place and nobody else has opened them since the last call."""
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
        """Delete the witness if another program has written to the snapshot, so that a start
        compares that with history. Returns whether it has. Raises OSError."""
        if was_written := verification.was_written_since_witness(self.files):
            self.on_touch("another program has written to its snapshot")
            self.files.witness.unlink()
        return was_written

    def end_touched(self, because: str) -> None:
        """Kill the process, because another program has changed its files. Its next start builds
        new ones from the snapshot and the log."""
        # A snapshot that is under way may lack pages. It keeps its mark, and so it is replaced.
        self.unsynced = False
        self.on_touch(because)
        if not self.killed and self.can_restart:
            log.error("replica restarted", database=self.files.name, because=because)
            self.abort("crashed", because)

    @property
    def can_restart(self) -> bool:
        """Whether the files exist from which a start builds the database. Otherwise the process may
        have the last data (:mod:`runtime.node.rqlited.monitors.deleted`)."""
        files = self.files
        return files.marker.exists() and files.raft_log.exists() and snapshot_index(files) > 0

    async def snapshot(self, within: float) -> Reached:
        """Fold the WAL into the database file, and read the applied index. A large database gets
        more than ``within`` seconds: after a timeout the next snapshot copies all of it (P36), and
        would time out as well. If the result is ``ok``, the WAL is folded up to its index (P34)."""
        within += self.snapshot_extra_s
        deadline = timeouts.now() + within
        try:
            with timeouts.fail_after(within):
                await self.snapshot_lock.acquire()
        except trio.TooSlowError:
            return Reached(ok=False, error=f"an earlier snapshot still goes on after {within:g} s")
        in_doubt = False
        try:
            kept = await _kept(self.files)
            if self.archiver is not None:
                # A failure of history must not prevent the snapshot, and so never stops a write.
                with suppress(OSError):
                    kept = await self.archiver.before_snapshot(self, kept)
            # A snapshot would make a missed entry permanent.
            await self.verify(_left(deadline))
            self.watch_files()
            if self.distrust_written_snapshot():
                self._require_full_snapshot()  # An incremental one would keep that write.
            has_choice = _SMALL_WAL < self.files.wal_bytes <= self.largest_incremental
            if has_choice and await threads.run(_is_rewritten, self.files):
                self._require_full_snapshot()
            self.unsynced = True
            await threads.run(self._store_evidence)
            in_doubt = True
            self.bound_snapshot_memory()
            self.guard.allow_checkpoints()
            await self.http.snapshot(kept, _left(deadline))
            if is_unfinished(self.files):
                because = "rqlited has failed to checkpoint its snapshot"
                self.end_damaged("crashed", because)
                raise RqliteError(because)
            # The mark ``unsynced`` must outlast this proof, so that a crash cannot skip it.
            await self.guard.prove_snapshot()
            in_doubt = False
            synced = await self.sync_snapshot()
            applied = await self.applied_index(_left(deadline))
            # An entry may have failed since the first check. Then nothing may use this snapshot.
            await self.verify(_left(deadline))
            await threads.run(verification.store_witness, self.files, synced)
        except outer.Touched as touch:
            self.end_touched(str(touch))
            return Reached(ok=False, error=str(touch))
        except (RqliteError, OSError, outer.Damaged, FilesReplaced, ViewLost) as error:
            return Reached(ok=False, error=str(error) or "its files have changed meanwhile")
        finally:
            if in_doubt:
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
        """Store what exposes the next snapshot if it is torn, or has missed an entry."""
        self.files.unsynced.touch()
        self.log_check.store()  # This syncs the directory, and so makes the mark durable too.

    async def sync_snapshot(self) -> Anchor | None:
        """Run :func:`verification.sync`, and remove the mark ``unsynced``. The caller holds
        :attr:`snapshot_lock`, and rqlited has finished the snapshot or has ended. Raises
        OSError."""
        snapshot = await self._sync()
        if self.unsynced:
            self.files.unsynced.unlink(missing_ok=True)
            self.unsynced = False
        return snapshot

    async def sync_received(self) -> None:
        """Sync a snapshot that a leader may have sent. The engine must not learn the applied index
        before that, because it then removes the member that this one replaces. Raises OSError."""
        if self.files.suspect.exists() and not verification.has_witness(self.files):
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
        """Bytes of log since the last snapshot: of SQLite's, or of Raft's if that has grown by
        more. Statements that change nothing, or that SQLite rejects, are in Raft's alone."""
        return max(self.files.wal_bytes, self.files.raft_log_bytes - self.raft_bytes_at_snapshot)

    def _require_full_snapshot(self) -> None:
        try:
            require_full_snapshot(self.files)
        except OSError as error:
            # Without the mark the next snapshot could lose rows. If no other snapshot follows, the
            # log still has them all.
            self.abort("disk", f"its next snapshot cannot be made full: {error.strerror}")

    def signal(self) -> None:
        """Send the signal that was decided on, if there is a process yet."""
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
        """Send SIGKILL once the time after SIGTERM is over."""
        while (left := self.kill_at - timeouts.now()) > 0:
            with trio.move_on_after(max(left, timeouts.TICK_S)) as self.kill_timer:
                await trio.sleep_forever()
        self.kill()


def _is_rewritten(files: ReplicaFiles) -> bool:
    """Return whether the WAL has more pages than the database, as after a change of its largest
    table. A full snapshot then takes less space than an incremental one, which also writes its
    pages twice. Raises OSError."""
    return wal.changed_bytes(files) > wal.size(files)


async def _kept(files: ReplicaFiles) -> int:
    if files.raft_log_bytes <= raft_log.LARGE_BATCH:
        return raft_log.KEPT
    return await threads.run(raft_log.entries_to_keep, files, abandon_on_cancel=True)


def _left(deadline: float) -> float:
    left = deadline - timeouts.now()
    return max(0.001, left) if math.isfinite(left) else 60.0
