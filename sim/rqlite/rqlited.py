"""A model of one rqlited 8.26.7 process, as seen from outside.

What was measured to be late, lost or left unfinished in the real one is so here too. The model
covers start latency, bind, elections, log replay, weak and strong reads, group commit, request
counters, snapshots, signals, missing files, and full or slow disks. SQL is one table of unique
numbers, which is enough to detect a lost write. With several voters, :mod:`sim.rqlite.raft` holds
the log and the leadership.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from protocol.effects import Start
from protocol.inputs import Cause
from sim import timings
from sim.rqlite.disk import Directory
from sim.rqlite.entries import Entry
from sim.rqlite.host import Host
from sim.rqlite.member import NO_ROWS, Member, Outcome, Reply
from sim.rqlite.raft import Group, Groups, forward, join
from sim.streams import between
from sim.violation import Violation

# Every read draws this latency, so its bounds are precomputed to save a call of ``between``.
_READ_MIN: Final = timings.WEAK_READ[0]
_READ_SPAN: Final = timings.WEAK_READ[1] - timings.WEAK_READ[0]


def bootstrap(groups: Groups, host: Host, start: Start) -> tuple[Cause, str]:
    """Write the Raft directory from which a member first starts. Returns the cause and the detail
    to report in ``ProcessExited``. The cause is ``bootstrapped`` on success."""
    disk = host.disk
    existing = host.disk.directory(start.incarnation)
    if existing is not None and existing.pid:
        raise Violation("one-process", f"{start.internal} is bootstrapped under pid {existing.pid}")
    if existing is not None and existing.raft and existing.marker == start.node_id:
        return "bootstrapped", ""
    if not host.has_room(start):
        return "disk", "no space left on device"
    if (rows := disk.origin_rows(start.incarnation, start.generation)) is None:
        return "origin_missing", f"history lacks {start.generation.origin}"
    disk.move_to_trash(start.incarnation)
    directory = disk.make(start.internal, start.incarnation)
    directory.bootstrap(start.generation, rows)
    directory.marker = start.node_id
    directory.raft = True
    directory.group = groups.bootstrap(start).number
    return "bootstrapped", ""


class Rqlited(Member):
    """One rqlited process, which begins to start as soon as this object is created.

    Args:
        ready: Called once its supervisor has seen a strong read succeed.
        on_exit: Called exactly once with (process, exit code, cause, detail), even if it never
            starts.
    """

    def __init__(
        self,
        groups: Groups,
        host: Host,
        start: Start,
        ready: Callable[[Rqlited], None],
        on_exit: Callable[[Rqlited, int | None, Cause, str], None],
    ) -> None:
        super().__init__(host, start)
        self.groups = groups
        self.began = host.schedule.now
        self.group: Group | None = None
        self.listening = False
        self.restoring = True
        """Whether the process has yet to restore its snapshot. Until then it takes no part in
        Raft."""
        self.hangs = False
        """Whether a fault makes this start hang, so that the process never listens."""
        self.restores_until = 0
        """The time until which the fault ``slow: start`` keeps this process restoring its snapshot,
        or 0 without that fault."""
        self._file_reads: set[int] = set()
        """The keys of ``pending`` that belong to the gateway's direct reads of the files, and not
        to HTTP requests."""
        self._snapshots = 0
        """The number of snapshots in progress."""
        self._request_count = 0
        self.has_campaigned = False
        self._ready = ready
        self._on_exit = on_exit
        self._exiting = False
        self._following = False
        self.directory = self._open(host)

    # Starting.

    def _open(self, host: Host) -> Directory:
        """Open the database's directory and begin the start, or schedule the exit if the start
        cannot succeed. Returns the directory."""
        start = self.start
        existing = host.disk.directory(start.incarnation)
        if not host.binary:
            self._later(self.end, None, "binary_missing", "no rqlited can be executed")
        elif start.mode == "restart" and (existing is None or not self._may_restart(existing)):
            # Without its data, rqlited would bootstrap an empty database that acknowledges writes
            # (P54).
            self._later(self.end, None, "data_missing", "marker or Raft state is not there")
        elif not host.has_room(start) and (start.sources or start.mode != "restart"):
            self._later(self.end, None, "disk", "no space left on device")
        else:
            if (
                existing is not None
                and not existing.pid
                and (not existing.raft or existing.marker != start.node_id)
            ):
                # The directory is left over from a start that never had any data.
                host.disk.move_to_trash(start.incarnation)
            directory = host.disk.make(start.internal, start.incarnation)
            if directory.pid:
                raise Violation(
                    "one-process",
                    f"pids {directory.pid} and {self.pid} are both on {start.internal}'s directory",
                )
            directory.pid = self.pid
            directory.opens += 1
            directory.generation = start.generation.number
            directory.ledger = self.groups.ledger(start.incarnation, directory.generation)
            directory.replay()
            if start.mode != "restart":
                directory.marker = start.node_id
            self._begin(host)
            return directory
        return existing or Directory(start.internal, start.incarnation)

    def _may_restart(self, directory: Directory) -> bool:
        """Return whether the node lets rqlited restart on this directory. The directory must have
        this member's marker and its Raft state (P54)."""
        start = self.start
        blank = directory.group is None and not start.join and not start.incomplete
        return directory.raft and directory.marker == start.node_id and not blank

    def _begin(self, host: Host) -> None:
        fault = host.take_start_fault(self.start.internal)
        if fault is not None and fault.kind == "hang":
            self.hangs = True
            return
        if fault is not None and fault.kind == "fail":
            self._later(self.end, 1, fault.cause, "injected by the scenario")
            return
        if fault is not None and fault.kind == "slow":
            self.restores_until = self._schedule.now + fault.lasts
            self.after((fault.lasts, fault.lasts), self._bind)
            return
        soonest, latest = timings.PROCESS_UP
        extra = host.start_lag + (timings.START_WORK if host.full_costs else 0)
        self.flush(timings.START_FLUSHES)
        self.work((soonest + extra, latest + extra), self.after_flushes, self._bind)

    def _bind(self) -> None:
        self.restoring = False
        self.listening = True
        groups = self.groups
        directory = self.directory
        start = self.start
        groups.bound[self.address, start.incarnation] = self
        directory.raft = True
        if directory.group is None and not start.join:
            # The log is blank and there is nobody to join, so the process waits for ever.
            return
        self.group = group = groups.of(directory)
        moved = group is not None and group.voters.get(start.node_id) != self.address
        if group is None or (moved and start.join):
            join(groups, self, 1)
        elif group.replicated:
            group.up(self)
            self.log_leader("")
        else:
            # The only voter of a group may have moved, so it takes its current address.
            group.voters[start.node_id] = self.address
            group.running[start.node_id] = self
            self.log_leader("")

    def timeout_now(self, *, transfer: bool = False) -> None:
        """Handle Raft's ``TimeoutNow`` by starting an election, unless this member is a candidate
        already. Without ``transfer``, it is a violation if that would depose a stable leader.
        ``transfer`` is true if the leader's node is unhealthy, for example, or hands its leadership
        over."""
        if self.group is None or not self.listening or self.candidate:
            return
        if self.replicated:
            if not transfer:
                self.group.check_timeout_now(self)
            self.group.adopt_term(self, self.group.term_of(self) + 1)
            self.group.voted_in[self.start.node_id] = self.group.term_of(self)
            self.candidate = True
            self.after(timings.ELECTION, self.after_flushes, self.group.timeout_now, self)
        else:
            self.flush(timings.LOG_FLUSHES + timings.VOTE_FLUSHES)
            self.after(timings.ELECTION, self.after_flushes, self._elected)

    def raise_term(self) -> None:
        if self.group is not None and self.listening and self.replicated:
            self.group.adopt_term(self, self.group.term_of(self) + 1)
            self.group.disturbed()

    def step_down(self) -> None:
        """Raise the term, but only if this member still leads."""
        if self.leader:
            self.raise_term()

    def follow(self) -> None:
        group = self.groups.of(self.directory)
        if group is not None and group.leader is not None:
            self.log_leader(group.leader.start.node_id)
        if not self._following:
            self._following = True
            self.group = self.groups.of(self.directory)  # the group may have admitted it just now
            self.work(timings.REPLAY, self._replay_done)

    def _elected(self) -> None:
        """Become the leader of a group in which this process is the only member."""
        if self.leader or self.replicated:
            return
        self.log_leader(self.start.node_id)
        self.leader = True
        assert self.group is not None
        self.group.leader = self
        self.group.term += 1
        self.groups.on_elected(self)
        self.directory.term = self.group.term
        self.directory.uncommitted = ()
        self.directory.index = max(self.directory.index, self.directory.last) + 1
        self.work(timings.REPLAY, self._replay_done)

    def _replay_done(self) -> None:
        self.replayed = True
        self.after(timings.READY_POLL, self._poll_readiness)

    def _poll_readiness(self) -> None:
        if not self.listening or self.stop_reason:
            return
        if self.replicated:
            self.read(self._first_read, None, strong=True)
            return
        self.directory.index += 1
        self._ready(self)

    def _first_read(
        self, _context: object, outcome: Outcome, _rows: list[int], _count: int
    ) -> None:
        if outcome == "ok" and not self.stop_reason:
            self._ready(self)
        elif self.listening:
            self.after(timings.JOIN_SLOWLY, self._poll_readiness)

    @property
    def voters(self) -> tuple[str, ...]:
        """The node ids of the voters in the Raft configuration, sorted."""
        return tuple(sorted(self.group.voters)) if self.group is not None else ()

    @property
    def applied(self) -> int:
        """The applied index of this process's own replica."""
        return (
            self.group.applied(self)
            if self.replicated and self.group is not None
            else self.directory.index
        )

    # Requests. Each is answered exactly once, whatever happens to the process.

    def read(
        self,
        reply: Reply,
        context: object,
        strong: bool = False,
        lasts: int = 0,
    ) -> None:
        """Read the table, and call ``reply`` with ``context`` and the result. A ``strong`` read
        goes through the log. The statement takes ``lasts`` µs."""
        if not self.listening:
            reply(context, "refused", NO_ROWS, 0)
            return
        number = self._request_count = self._request_count + 1
        self.pending[number] = (reply, context)
        if self.replicated:
            self._forward(number, strong, lasts, None)
        elif not self.leader:
            self.work(timings.WEAK_READ, self._fail, number)
        elif strong:
            self.in_order(lasts, self._strong_done, number)
        else:
            self._read_here(number, lasts)

    def _forward(self, number: int, ordered: bool, lasts: int, entry: Entry | None) -> None:
        self.use()
        self._happen(forward, (self.group, self, number, ordered, lasts, entry))

    def read_files(self, reply: Reply, context: object, lasts: int = 0) -> None:
        """Read this process's files for ``lasts`` µs, as a session of the gateway does. Such a read
        is not an HTTP request, but a snapshot has to wait for it. The read fails if the process
        ends."""
        if not self.listening:
            reply(context, "refused", NO_ROWS, 0)
            return
        number = self._request_count = self._request_count + 1
        self.pending[number] = (reply, context)
        self._file_reads.add(number)
        self._read_here(number, lasts)

    def _read_here(self, number: int, lasts: int) -> None:
        delay = lasts or _READ_MIN + int(self._random() * _READ_SPAN)
        self.reading_until = max(self.reading_until, self._schedule.now + lasts)
        self.host.after(self, delay, timings.REQUEST_WORK, self._weak_done, number)

    def append(self, reply: Reply, context: object, entry: Entry) -> None:
        """Append an entry to the log. The answer comes once the entry is synced and applied."""
        if not self.listening:
            reply(context, "refused", NO_ROWS, 0)
            return
        number = self._request_count = self._request_count + 1
        self.pending[number] = (reply, context)
        if self.replicated:
            self._forward(number, True, 0, entry)
            return
        if not self.leader or self.host.disk.full:
            self.work(timings.WEAK_READ, self._fail, number)
            return
        self.directory.unsynced.append(entry)
        self.in_order(0, self._write_done, number)

    def status(self, reply: Reply, context: object) -> None:
        """Request the process's own status, which needs no leader. ``reply`` is called with
        ``context`` and the outcome, but without rows."""
        if not self.listening:
            reply(context, "refused", NO_ROWS, 0)
            return
        number = self._request_count = self._request_count + 1
        self.pending[number] = (reply, context)
        self.use()
        self.work(timings.WEAK_READ, self._answer, number, "ok", NO_ROWS, 0)

    def _weak_done(self, number: int) -> None:
        if self.frozen:
            self._held.append((self._weak_done, (number,)))
            return
        self._file_reads.discard(number)
        pending = self.pending.pop(number, None)
        if pending is not None:
            values = self.directory.values
            pending[0](
                pending[1], "ok", values, len(values) if self.replayed else self.directory.snapshot
            )
            if self.stop_reason:
                self._drain()

    def _strong_done(self, number: int) -> None:
        if self.paused:
            self._held.append((self._strong_done, (number,)))
            return
        pending = self.pending.pop(number, None)
        if pending is not None:
            directory = self.directory
            directory.index += 1
            pending[0](pending[1], "ok", directory.values, len(directory.values))
            if self.stop_reason:
                self._drain()

    def _write_done(self, number: int) -> None:
        if self.paused:
            self._held.append((self._write_done, (number,)))
            return
        pending = self.pending.pop(number, None)
        if pending is not None:
            directory = self.directory
            directory.index += 1
            directory.commit(directory.unsynced.pop(0), directory.index)
            pending[0](pending[1], "ok", NO_ROWS, 0)
            if self.stop_reason:
                self._drain()

    def _fail(self, number: int) -> None:
        pending = self.pending.pop(number, None)
        if pending is not None:
            pending[0](pending[1], "error", NO_ROWS, 0)
            if self.stop_reason:
                self._drain()

    def snapshot(self, taken: Callable[[bool, int], None]) -> None:
        """Handle ``POST /snapshot``. Calls ``taken`` with its success and the applied index.

        The snapshot waits a limited time for running reads, and blocks writes meanwhile. A failed
        snapshot may have moved rows out of the WAL, which the next one then lacks (P36).
        """
        self.use()
        if not (self.listening and (self.leader or (self.replicated and self.replayed))):
            taken(False, 0)
            return
        reading = self.reading_until - self.host.schedule.now
        took = max(between(self.host.rng, timings.SNAPSHOT), min(reading, timings.BUSY))
        self.hold_writes(took)
        self._snapshots += 1
        self.work((took, took), self._snapshot_done, taken)

    def _snapshot_done(self, on_done: Callable[[bool, int], None]) -> None:
        directory = self.directory
        self._snapshots -= 1
        if self.host.disk.full or self.reading_until > self.host.schedule.now:
            directory.moved = len(directory.values)
            on_done(False, self.applied)
            return
        self.host.disk.take_snapshot(directory, self.applied)
        on_done(True, self.applied)

    # Pauses by the node (:class:`protocol.effects.Pause`).

    def is_needed(self) -> bool:
        """Return whether the process is in use, and so must not be paused. It is while it has a
        request or a snapshot in progress, for ``LINGER`` after its last use, and while a leader
        sends it heartbeats."""
        if self._schedule.now < self.used_at + timings.LINGER or self._snapshots:
            return True
        if self.pending.keys() - self._file_reads:
            return True
        return self.group is not None and self.group.replicates_to(self)

    def rest(self, *, stops: bool) -> None:
        """Execute the engine's ``Pause``, unless the process is in use again. The process then uses
        no CPU time while idle. With ``stops`` it also gets SIGSTOP."""
        if not self.unused:
            return
        if self.host.cpu is not None:
            self.host.cpu.stopped(self)
        if stops:
            self.stopped = self.paused = True

    def proceed(self) -> None:
        """End the pause that :meth:`rest` has begun, if any, as SIGCONT from the node does."""
        if self.host.cpu is not None:
            self.host.cpu.started(self)
        if self.stopped:
            self.stopped = False
            self.resumed_at = self._schedule.now
            self._continue()

    # Ending.

    def terminate(self, why: str) -> None:
        """Handle SIGTERM. The process answers its pending requests, without a deadline, and then
        exits. A second signal does nothing."""
        if not self.alive or self.stop_reason:
            return
        self.use()
        self.stop_reason = why
        self.listening = False
        self._drain()

    def _drain(self) -> None:
        if not self.pending and not self._exiting:
            self._exiting = True
            self.work(timings.EXIT, self._exit)

    def _exit(self) -> None:
        directory = self.directory
        if not directory.dirty or self.host.rng.random() < 0.5:
            directory.folded = len(directory.values)
        self.end(0, "stopped", "")

    def kill(self, cause: Cause = "killed") -> None:
        """End the process at once, as SIGKILL or a crash of its own does."""
        if self.alive:
            self.end(-9, cause, "signal 9")

    def pause(self) -> None:
        """Freeze the process for the fault ``pause: rqlited``, until :meth:`resume` is called."""
        self.frozen = True
        self.paused = True
        if self.group is not None:
            self.group.disturbed()

    def resume(self) -> None:
        """End the freeze that :meth:`pause` has begun. If the node has also stopped the process, it
        stays stopped."""
        self.frozen = False
        self._continue()

    def _continue(self) -> None:
        """Let the events that were due during the pause happen now, in their order. If the process
        is still frozen or stopped, only the reads of its files may go on."""
        self.paused = self.frozen or self.stopped
        held, self._held = self._held, []
        for call, arguments in held:
            if self.paused and call != self._weak_done:
                self._held.append((call, arguments))
            elif self.alive:
                call(*arguments)
        if self.group is not None:
            self.group.disturbed()

    def end(self, code: int | None, cause: Cause, detail: str) -> None:
        self.alive = self.listening = self.leader = False
        if self.groups.bound.get(where := (self.address, self.start.incarnation)) is self:
            del self.groups.bound[where]
        if self.group is not None:
            self.group.exited(self)
        if self.directory.pid == self.pid:
            self.directory.crash(self.host.rng)
        pending, self.pending = self.pending, {}
        for reply, context in pending.values():
            reply(context, "reset", NO_ROWS, 0)
        for call, arguments in self.host.forget(self):
            # Run the unfinished calls anyway, because another member may wait for this one's
            # answer.
            call(*arguments)
        self._on_exit(self, code, cause, detail)
