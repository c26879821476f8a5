"""Runs one rqlited process, from preparing its files to reaping it.

- The process starts only once the replica's marker file is durable. It is ready only after a strong
  read has passed, or after its leader has shown that its snapshot lacks no write
  (:func:`_has_every_write`).
- Cancellation kills and reaps the process before it propagates.
- No replica starts on a snapshot that may lack writes. Only a database's sole replica may start on
  one with damaged pages.
- No rqlited starts without its database's TLS identity (:mod:`runtime.node.rqlited.tls`).

Starts are event-driven: rqlited logs on stderr when it knows a leader, and that line triggers the
strong read. Slow polling is the fallback; fast polling would compete with rqlited for the CPU.

An rqlited ends with its node: its stdin is a pipe whose closing makes the kernel kill it. Without
the node to monitor it, it could fail to apply statements on a full disk, and still go on
leading."""

from __future__ import annotations

import itertools
import os
import re
import subprocess
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from typing import Final

import structlog
import trio
from attrs import frozen

from runtime.common.confinement import confined_start
from runtime.common.machine import lookup, priority, processes, threads
from runtime.common.machine.directories import (
    Directories,
    ReplicaFiles,
    make_durable,
    sync_directory,
)
from runtime.common.machine.ports import LOOPBACK
from runtime.common.machine.reserve import DiskReserve, InsufficientSpace
from runtime.common.pages import boltdb, outer
from runtime.common.pages.log_check import LacksWrites
from runtime.common.pages.snapshot_files import (
    incoming_bytes,
    snapshot_bytes,
    snapshot_end,
)
from runtime.node.rqlited import bootstrap, credentials, orphans, raft_log, verification
from runtime.node.rqlited.binary import Binary
from runtime.node.rqlited.confinement import confinement, protect_ports
from runtime.node.rqlited.http import RqliteError, Store
from runtime.node.rqlited.outcomes import DETAIL, Cause, Exit, OriginMissing, Ready, cause_of
from runtime.node.rqlited.preparation import (
    JOIN_WITHIN,
    DataMissing,
    StartSpec,
    Timers,
    arguments,
    environment,
    identify,
    prepare,
)
from runtime.node.rqlited.relay import Relay
from runtime.node.rqlited.relay_server import Route
from runtime.node.rqlited.running import Run
from runtime.node.rqlited.tls import server_name

_POLL: Final = 0.1
"""The minimum pause in seconds between the strong reads that test whether a starting rqlited is
ready, until it has logged a leader. More frequent reads slow the start down: with 20 ms, three
members on a loaded machine took a sixth longer to wake."""
_POLL_AFTER_LINE: Final = 0.002
"""The minimum pause in seconds between those strong reads once rqlited has logged a leader. It is
short because the leader's first entry is about to be committed."""
_LONGEST_POLL: Final = 1.0
_FIRST_ENTRY_TIMEOUT: Final = 0.1
"""The most seconds that the node waits for a new leader's first entry to appear in the log of a
starting follower."""
_POLL_FIRST_ENTRY: Final = 0.005
_READ_TIMEOUT: Final = 10.0
"""The timeout in seconds of one strong read during a start. It is long because rqlited may have to
replay a long log first."""
_PROGRESS_INTERVAL: Final = 0.5
"""Seconds between two checks whether a start has advanced."""
_MAX_LINE_BYTES: Final = 400
_CHUNK: Final = 65536
_LAST_LINES_TIMEOUT: Final = 0.5
"""The most seconds that the node spends on reading the rest of a process's stderr after it has
exited."""
_LEADER: Final = re.compile(r"node (?:\(ID=)?([^\s)]+)\)? is now Leader$")
"""Matches the line that rqlited logs as soon as it learns of a leader, whether that is itself or
another member. The group is the leader's node id."""
_NO_LEADER: Final = "Leader is now unknown"
_OPEN: Final = "node HTTP API available"
"""rqlited logs this line once Raft has started and has a configuration."""
_RESTORE: Final = "initiating node restore"
"""rqlited logs this line before it loads a snapshot: its own at the start, or one that it has
received and stored."""
_RESTORED: Final = "node restored in"
"""rqlited logs this line once it has opened the database file that it has made of that snapshot."""
_JOINED: Final = b"successfully joined cluster"

TIMER_SLACK: Final = 0.001
"""Seconds by which rqlited's timers may be late. After each wake-up of a Go program, its monitor
thread polls every 20 µs. With the default slack of 50 µs that takes a quarter of all the CPU time
of a mostly idle rqlited. Raft's shortest timer is 50 ms."""

_SNAPSHOT_AT_START: Final = 4
"""A snapshot is normally due when the WAL has ``long_log`` bytes. If the WAL is this many times as
large once a start has replayed the log, one is taken before the process is reported as ready."""

Spawn = Callable[[Run, "ProcessConfig", ExitStack], Awaitable[trio.abc.ReceiveStream]]
"""The type of :func:`spawn`, which creates the process of a run and returns its stderr."""

log = structlog.stdlib.get_logger("rqlited")


@frozen
class ProcessConfig:
    """The settings and callbacks that are the same for all rqlited processes of a node.
    :class:`runtime.node.rqlited.supervisor.Supervisor` explains the fields."""

    binary: Binary
    directories: Directories
    timers: Timers
    reserve: DiskReserve
    long_log: int
    max_memory: int
    confine: bool
    signs: bool
    secret: Callable[[], bytes]
    on_line: Callable[[str, str], None] | None
    on_leader: Callable[[StartSpec, str], None] | None
    on_usage: Callable[[StartSpec, bool], None] | None
    relay: Relay | None
    replay: verification.Replay | None
    spawn: Spawn


class _NotStarted(Exception):
    """The process must not or cannot be started. ``cause`` is reported in the run's
    :class:`Exit`."""

    def __init__(self, cause: Cause, detail: str) -> None:
        super().__init__(detail)
        self.cause: Cause = cause


async def supervise(
    run: Run,
    config: ProcessConfig,
    from_history: verification.FromHistory | None,
    on_ready: Callable[[Ready], None],
    on_progress: Callable[[], None],
) -> Exit:
    """Start the process, and return once it was reaped. ``on_ready`` is called at most once, and
    ``on_progress`` before that, whenever a long start has advanced. If this is cancelled, it first
    kills and reaps the process."""
    with ExitStack() as stack:
        return await _supervise(run, config, stack, from_history, on_ready, on_progress)


async def write_directory(
    run: Run,
    config: ProcessConfig,
    materialize: bootstrap.Materialize | None,
    on_progress: Callable[[], None],
) -> Exit:
    """Write the directory of a new Raft group's member, without starting a process, and return the
    outcome as an exit.

    A request to stop the run interrupts only the wait for the initial contents (the origin).
    ``on_progress`` is called repeatedly while large contents are fetched and written."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_monitor_progress, run, on_progress, partial(_last_change, run, config))
        ended = await _write_directory(run, config, materialize, nursery)
        nursery.cancel_scope.cancel()
    return ended


def _last_change(run: Run, config: ProcessConfig) -> int:
    """Return the latest modification time, in Unix nanoseconds, of anything in the replica's
    directory, its archive of past writes, or the files that are built for it in advance. A change
    of this time shows that a long preparation is making progress. Raises OSError."""
    history = config.directories.histories / run.spec.incarnation
    directories = run.files.path, history, config.directories.prebuilt(run.spec.incarnation)
    files = (path for directory in directories for path in lookup.below(directory))
    return max((path.stat().st_mtime_ns for path in files), default=0)


async def _write_directory(
    run: Run, config: ProcessConfig, materialize: bootstrap.Materialize | None, tasks: trio.Nursery
) -> Exit:
    cause: Cause = "killed"
    detail = ""
    try:
        # A fork or a repaired replica cannot be read before its bootstrap, so a database that needs
        # the disk's reserve may bootstrap during a shortage. Its size is unknown, so it may use
        # only half of the reserve.
        reserve = config.reserve
        shortage = reserve.shortage()
        may_use_reserve = (
            reserve.is_needed_by(run.spec.incarnation) and 2 * reserve.free() >= reserve.wanted
        )
        if shortage and not may_use_reserve:
            is_first_start = materialize is not None and run.spec.generation == 1
            cause = "no_room" if is_first_start else "disk"
            detail = shortage
        elif others := orphans.running(run.files):
            cause = "crashed"
            detail = f"refused: process {others[0].pid} runs on this directory"
        else:
            with run.preparing, reserve.guard(tasks, 0.5) if shortage else nullcontext():
                await bootstrap.write(config.directories, run.spec, materialize)
                cause = "bootstrapped"
    except OriginMissing as error:
        cause = "origin_missing"
        detail = str(error)
    except OSError as error:
        cause = "no_room" if isinstance(error, InsufficientSpace) else "disk"
        detail = _describe(error)
        await threads.run(bootstrap.delete_unfinished, run.files)
    return Exit(run.spec.run, None, cause, detail[:DETAIL], wal_empty=False)


async def _supervise(
    run: Run,
    config: ProcessConfig,
    stack: ExitStack,
    from_history: verification.FromHistory | None,
    on_ready: Callable[[Ready], None],
    on_progress: Callable[[], None],
) -> Exit:
    try:
        await _prepare(run, config)
        if not verification.is_trusted(run.files):
            await _repair_snapshot(run, from_history, on_progress)
        if run.settles_through and config.replay is not None:
            await _settle(run, config, config.replay, on_progress)
        _set_up_access(run, config, stack)
        own_snapshot = snapshot_end(run.files)
        run.sleep_index = _sleep_index(run, own_snapshot)
        try:
            stderr = await config.spawn(run, config, stack)
        except OSError as error:
            orphans.erase(run.files)
            missing = f"{config.binary.path}: {error.strerror}"
            raise _NotStarted("binary_missing", missing) from error
    except _NotStarted as error:
        return Exit(run.spec.run, None, error.cause, str(error)[:DETAIL], wal_empty=False)
    assert run.process is not None
    run.guard.pid = run.process.pid
    try:
        _record_pid(run, config)
        run.signal()  # A stop may have come before there was a process to signal.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run.kill_at_deadline)
            if run.spec.join:
                nursery.start_soon(_enforce_join_timeout, run)
            nursery.start_soon(_await_ready, run, config, on_ready)
            nursery.start_soon(
                _monitor_progress, run, on_progress, partial(_bytes_written, run.files)
            )
            drained = trio.Event()
            nursery.start_soon(_read_stderr, run, stderr, config, own_snapshot, drained)
            await run.process.wait()
            with trio.move_on_after(_LAST_LINES_TIMEOUT):
                await drained.wait()
            nursery.cancel_scope.cancel()
    finally:
        with trio.CancelScope(shield=True):
            if run.process.returncode is None:
                run.killed = True
                run.process.kill()
            await run.process.wait()
            run.guard.close()
            await stderr.aclose()
            if run.unsynced:
                # rqlited has exited during a snapshot, but the machine has not lost power, so that
                # snapshot is not torn. Sync it, and remove the mark ``unsynced``.
                with suppress(OSError):
                    async with run.snapshot_lock:
                        await run.sync_snapshot()
                        await threads.run(sync_directory, run.files.path)
        orphans.erase(run.files)
    ended = _exit(run, run.process.returncode)
    if run.abort_reason and ended.cause == "disk" and run.spec.replicated:
        await threads.run(run.files.drop_database)
    return ended


def _exit(run: Run, code: int | None) -> Exit:
    assert code is not None
    cause, detail = run.abort_reason or cause_of(
        code, tuple(run.stderr_tail), terminated=run.terminated, killed=run.killed
    )
    return Exit(run.spec.run, code, cause, detail[:DETAIL], run.files.wal_empty)


# --- before there is a process --------------------------------------------------------------------


async def _prepare(run: Run, config: ProcessConfig) -> None:
    """Check and prepare the replica's directory for a start. Raises _NotStarted if rqlited must not
    start on it."""
    spec = run.spec
    files = run.files
    try:
        if shortage := _disk_error(run, config.reserve):
            raise _NotStarted("disk", shortage)
        if others := orphans.running(files):
            raise _NotStarted(
                "crashed", f"refused: process {others[0].pid} already runs on this directory"
            )
        prepare(config.directories, spec)
        run.distrust_written_snapshot()
        if spec.mode == "join":
            await threads.run(make_durable, files)
        elif run.archiver is not None:
            run.archived = await run.archiver.archived(files)
        if run.is_behind_history():
            because = f"its Raft log ends before {spec.generation}.{run.archived} of its history"
            if not spec.replicated:
                raise _NotStarted("data_diverged", because)
            log.warning("replica cannot lead yet", database=files.name, because=because)
    except DataMissing as error:
        raise _NotStarted(error.cause, str(error)) from error
    except OSError as error:
        raise _NotStarted("disk", _describe(error)) from error


def _disk_error(run: Run, reserve: DiskReserve) -> str:
    """Return why the disk has no room for this start, or an empty string. Raises OSError."""
    if run.spec.mode != "restart":
        return reserve.shortage()
    if not (run.spec.replicated and reserve.shortage()):
        return ""
    # rqlited deletes the database file before it copies its snapshot, so most starts take no space.
    size = snapshot_bytes(run.files)
    return reserve.restart_error(run.spec.incarnation, max(0, size - run.files.file_bytes))


async def _repair_snapshot(
    run: Run,
    from_history: verification.FromHistory | None,
    on_progress: Callable[[], None],
) -> None:
    """Complete an unfinished snapshot, verify a suspect one, and replace it if it is damaged. A
    request to stop the run interrupts this work. Raises _NotStarted if the process must not
    start."""
    failure: _NotStarted | None = None
    compare = None if run.archiver is None else run.archiver.compare
    async with trio.open_nursery() as nursery:
        # A verification changes no file, and would only begin again if its start timed out. So it
        # counts as progress for as long as it runs.
        nursery.start_soon(_monitor_progress, run, on_progress, itertools.count(1).__next__)
        try:
            with run.preparing:
                await verification.repair(run.files, from_history, compare)
        except verification.Diverged as divergence:
            failure = _NotStarted("data_diverged", str(divergence))
        except outer.Damaged as damage:
            if run.spec.replicated or isinstance(damage, LacksWrites):
                failure = _NotStarted("data_damaged", f"its snapshot is damaged: {damage}")
            else:
                # A database's only replica cannot spread its damage to other members, so it starts,
                # and serves the pages that are intact.
                with suppress(OSError):
                    run.files.suspect.unlink()
        except OSError as error:
            failure = _NotStarted("disk", _describe(error))
        nursery.cancel_scope.cancel()
    if failure is not None:
        # Delete the seal, or the node would serve reads from this replica's file again after its
        # next restart.
        with suppress(OSError):
            run.files.seal.unlink()
        raise failure


async def _settle(
    run: Run, config: ProcessConfig, replay: verification.Replay, on_progress: Callable[[], None]
) -> None:
    """Replay the Raft log without rqlited, to learn which state it really produces
    (:func:`verification.settle`). A failure is only logged, because the database file is compared
    with its log after the start in any case."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_monitor_progress, run, on_progress, partial(_last_change, run, config))
        try:
            settle = partial(verification.settle, run.files, run.settles_through, replay)
            await threads.run(settle)
        except OSError as error:
            log.warning("log not replayed", database=run.files.name, because=str(error))
        nursery.cancel_scope.cancel()


def _sleep_index(run: Run, own_snapshot: tuple[int, int]) -> int:
    """Return the index of the member's snapshot if its log ends exactly there, as after a
    hibernation. Return 0 if it does not, or if the member needs a strong read anyway before it is
    ready. ``own_snapshot`` is the snapshot's term and index."""
    _, index = own_snapshot
    # A member that still has the snapshot from its bootstrap may serve only after a strong read
    # (P13).
    has_served = index > max(run.spec.index, bootstrap.LOWEST_INDEX)
    if not has_served or not run.spec.replicated or run.spec.join or run.is_behind_history():
        return 0
    return index if raft_log.end_of(run.files) == own_snapshot else 0


def _set_up_access(run: Run, config: ProcessConfig, stack: ExitStack) -> None:
    """Write the files with rqlited's TLS identity and password, and have the relay forward Raft
    connections to it until ``stack`` is closed. Raises _NotStarted if the process must not
    start."""
    spec = run.spec
    files = run.files
    try:
        run.secret = config.secret()
        identify(files, spec, run.secret)
        run.http.password = credentials.admit(files)
        run.http.port_key = run.http.password if config.signs else ""
        if run.preparing.cancel_called:
            raise _NotStarted("killed", "before it was started")
        if config.relay is not None and spec.accepts:
            route = Route(spec.raft_port, files.tls.read_text("ascii"), run.http.port_key)
            name = server_name(spec.incarnation)
            stack.enter_context(config.relay.route(name, route, run.usage))
        orphans.record(files, spec.run, str(config.binary.path), None)
    except OSError as error:
        raise _NotStarted("disk", _describe(error)) from error


async def spawn(run: Run, config: ProcessConfig, stack: ExitStack) -> trio.abc.ReceiveStream:
    """Create ``run.process``, which is killed when ``stack`` ends. Returns its stderr. Raises
    OSError."""
    spec = run.spec
    files = run.files
    binary = config.binary
    join_within = JOIN_WITHIN - (trio.current_time() - run.began)
    stdin, lifeline = os.pipe()
    stack.callback(os.close, lifeline)
    try:
        stderr_reader, stderr_writer = os.pipe()
    except OSError:
        os.close(stdin)
        raise
    try:
        # Shield the spawn, because a cancellation could otherwise leave a process that this code
        # never learns of.
        with trio.CancelScope(shield=True):
            run.process = process = await confined_start.open_process(
                confinement(binary, files, spec) if config.confine else None,
                arguments(binary, spec, config.timers, files.rqlite, files, join_within),
                timer_slack=TIMER_SLACK,
                prepare=partial(protect_ports, spec, run.http.port_key),
                stdin=stdin,
                stdout=subprocess.DEVNULL,
                stderr=stderr_writer,
                env=environment(files.temporary, config.max_memory),
                # Ctrl-C reaches only the node, which then stops its children in order.
                start_new_session=True,
            )
            processes.kill_at_eof(stdin, process.pid)
            processes.prefer_oom_kill(process.pid)
            priority.lower(process.pid, priority.RQLITED)
    except BaseException:
        os.close(stderr_reader)
        raise
    finally:
        os.close(stderr_writer)
        os.close(stdin)
    return trio.lowlevel.FdStream(stderr_reader)


def _record_pid(run: Run, config: ProcessConfig) -> None:
    """Record the pid and start time of rqlited in ``run.json``, so that the node can kill the
    process if it is still there after the node's own restart."""
    assert run.process is not None
    try:
        identity = processes.identity(run.process.pid)
        if identity is not None:  # A process has no identity if it has ended already.
            orphans.record(run.files, run.spec.run, str(config.binary.path), identity)
    except OSError as error:
        run.abort("disk", _describe(error))


def _describe(error: OSError) -> str:
    return f"{error.strerror}: {error.filename}" if error.filename else str(error)


# --- its stderr -----------------------------------------------------------------------------------


async def _read_stderr(
    run: Run,
    stderr: trio.abc.ReceiveStream,
    config: ProcessConfig,
    own_snapshot: tuple[int, int],
    drained: trio.Event,
) -> None:
    """Read rqlited's stderr to its end, act on the lines about leaders, joins and snapshots, and
    then set ``drained``. If nobody read the pipe, rqlited would block as soon as it is full.
    ``own_snapshot`` is the term and index of the snapshot with which the process has started."""

    def on_line(line: bytes) -> None:
        text = line[:_MAX_LINE_BYTES].decode(errors="replace").rstrip()
        run.stderr_tail.append(text)
        sends_snapshot = run.installs.note(text)
        if sends_snapshot or (_RESTORE in text and snapshot_end(run.files) != own_snapshot):
            verification.mark(run.files)
        if _RESTORED in text:
            run.watch_files()
        leader = run.leader
        if leader_match := _LEADER.search(text):
            leader = leader_match[1]
            run.leader_logged.set()
        elif text.endswith(_NO_LEADER) or (leader is None and _OPEN in text):
            leader = ""
        if leader_match or _JOINED in line:
            run.joined.set()
        if config.on_line is not None:
            config.on_line(run.spec.incarnation, text)
        if leader is not None and (leader_match or leader != run.leader):
            _note_leader(run, config, leader)

    rest = b""
    while chunk := await stderr.receive_some(_CHUNK):
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            on_line(line)
        rest = rest[-_CHUNK:]
    if rest:
        on_line(rest)
    drained.set()


def _note_leader(run: Run, config: ProcessConfig, leader: str) -> None:
    run.leader = leader
    if leader:
        run.leaders_seen += 1
    run.usage.use()
    run.close_connections()
    if config.on_leader is not None:
        config.on_leader(run.spec, leader)


# --- until it is ready ----------------------------------------------------------------------------


async def _await_ready(run: Run, config: ProcessConfig, on_ready: Callable[[Ready], None]) -> None:
    """Wait until rqlited is ready to serve, and call ``on_ready``. From then on, report to
    ``config.on_usage`` whenever the process becomes used or unused."""
    assert run.process is not None
    spec = run.spec
    files = run.files
    shortest_pause = _POLL
    waiting_since = trio.current_time()
    with trio.move_on_after(_POLL):
        await run.leader_logged.wait()
    while (state := await _ready_state(run)) is None:
        # Back off, because the reads take CPU time from a start that is slow already.
        pause = max(shortest_pause, (trio.current_time() - waiting_since) / 2)
        with trio.move_on_after(min(pause, _LONGEST_POLL)):
            await run.leader_logged.wait()
        if run.leader_logged.is_set():
            run.leader_logged = trio.Event()
            shortest_pause = _POLL_AFTER_LINE
            waiting_since = trio.current_time()
    store, batches = state
    run.watch_files()
    # Lower the priority of all threads again. The first attempt misses a thread that is just being
    # created, and Go creates several in the moment after the spawn.
    priority.lower_each(run.process.pid, priority.RQLITED)
    if store.leader_id and not run.leader:
        # rqlited does not log a leader that it learns of in the very moment in which Raft starts.
        _note_leader(run, config, store.leader_id)
    if files.wal_bytes >= _SNAPSHOT_AT_START * config.long_log:
        # Take the snapshot now, while no client is reading yet. A snapshot has to wait for readers,
        # so later it may be delayed for a long time.
        await run.snapshot(_READ_TIMEOUT)
    run.raft_bytes_at_snapshot = files.raft_log_bytes
    run.ready = True
    url = credentials.url(f"{LOOPBACK}:{spec.http_port}", run.http.password, signed=config.signs)
    on_ready(Ready(url, store.fsm_index, store.voters, store.leads, run.process.pid, batches))
    if config.on_usage is not None:
        await run.usage.track(run.has_applied_log, partial(config.on_usage, spec))


async def _ready_state(run: Run) -> tuple[Store, int] | None:
    """If the member is ready, return its view of its Raft group and the number of write batches
    that the leader has applied (0 if no read was needed). Otherwise return None. It is ready when a
    strong read has passed, or if it needs none. A joining member must also appear in the Raft
    configuration with its address, because it may lead its group before that is the case."""
    if run.leader is None:
        return None  # Raft has not started, so the read would fail.
    try:
        batches = 0 if await _has_every_write(run) else await run.http.strong_read(_READ_TIMEOUT)
        store = await run.http.store(_READ_TIMEOUT)
        await run.sync_received()
    except RqliteError, OSError:
        return None
    addresses = store.addresses if run.spec.votes else store.copying
    has_joined = not run.spec.join or addresses.get(run.spec.node_id) == run.spec.raft_address
    return (store, batches) if has_joined else None


async def _has_every_write(run: Run) -> bool:
    """Return whether this is a follower whose leader has shown that nothing was written since the
    hibernation. A strong read would only establish that again, at the price of a connection through
    the leader's relay, and of an entry in each member's log.

    The log had ended at the snapshot, so the leader has sent all later entries during this run. It
    sends up to :data:`raft_log.BATCH` at once. If there are fewer, its log has no others."""
    if not run.sleep_index or run.leader in ("", run.spec.node_id):
        return False
    first = run.sleep_index + 1
    entries: list[boltdb.Entry] = []

    def read_new_entries() -> list[boltdb.Entry]:
        return [*boltdb.between(run.files.raft_log, first, first + raft_log.BATCH - 1)]

    # rqlited logs its leader before it stores the entries of that leader's request.
    with trio.move_on_after(_FIRST_ENTRY_TIMEOUT), suppress(boltdb.Unreadable):
        while not (entries := await threads.run(read_new_entries, abandon_on_cancel=True)):  # noqa: ASYNC110
            await trio.sleep(_POLL_FIRST_ENTRY)
    if not 0 < len(entries) < raft_log.BATCH or entries[0].index != first:
        return False
    return not any(map(_changes_replica, entries))


def _changes_replica(entry: boltdb.Entry) -> bool:
    """Return whether this log entry is a write, a write that has been erased, or a change of the
    Raft configuration."""
    return entry.write() is not None or entry.is_erased() or entry.is_configuration()


def _bytes_written(files: ReplicaFiles) -> int:
    """Return a byte count that keeps changing while a start makes progress. Raises OSError."""
    return files.restored_bytes + incoming_bytes(files)


async def _monitor_progress(
    run: Run, on_progress: Callable[[], None], measure: Callable[[], int]
) -> None:
    """Call ``on_progress`` whenever ``measure()`` changes, until the run is ready. rqlited logs
    nothing while it receives or restores a snapshot, or applies its log, so the growth of its files
    is the only sign of progress."""
    before = 0
    while True:
        await trio.sleep(_PROGRESS_INTERVAL)
        if run.ready:
            return
        with suppress(OSError):
            written = measure()
            if written != before:
                before = written
                run.progressed = trio.current_time()
                on_progress()


async def _enforce_join_timeout(run: Run) -> None:
    """Kill the process if it has not joined its Raft group within ``JOIN_WITHIN`` seconds (P52).

    rqlited limits only the number of its attempts, and one attempt at an unresponsive peer takes
    half a minute. A member that has data joins only after it has restored its snapshot, so the time
    counts from the last progress of its start."""
    while (deadline := max(run.began, run.progressed) + JOIN_WITHIN) > trio.current_time():
        with trio.move_on_at(deadline):
            await run.joined.wait()
            return
    run.abort(
        "crashed", f"not joined within {JOIN_WITHIN:g} s: {' | '.join(list(run.stderr_tail)[-2:])}"
    )
