"""The part of an rqlited process that its Raft group uses: pending requests, log order and timers.

It is a base class so that ``raft`` need not import ``rqlited``. Events that fall due during a pause
run in order when the process resumes, and never after its exit.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, Final, Literal

from protocol.effects import Start
from protocol.inputs import Cause
from sim import timings
from sim.rqlite.disk import Directory
from sim.rqlite.host import Host
from sim.streams import between

Outcome = Literal["ok", "refused", "reset", "error"]
"""How a request has ended. ``refused`` means that nothing was sent. ``reset`` means that the
process ended meanwhile, so a write may have happened. ``error`` means that rqlited answered that
nothing has happened."""
Reply = Callable[[Any, Outcome, list[int], int], None]
"""The callback of a request. It gets the caller's context and the outcome. For a read it also gets
the table's rows, as an append-only list, and how many of them the read saw."""

NO_ROWS: Final[list[int]] = []

# Every write draws this latency, so its bounds are precomputed to save a call of ``between``.
_WRITE_MIN: Final = timings.WRITE[0]
_WRITE_SPAN: Final = timings.WRITE[1] - timings.WRITE[0]


class Member(ABC):
    directory: Directory
    """The directory that this process has open."""

    def __init__(self, host: Host, start: Start) -> None:
        self.host = host
        self.start = start
        self.pid = host.spawn()
        if host.cpu is not None:
            host.cpu.started(self)
        self.address = f"{host.address}:{host.port}"
        self.alive = True
        self.replayed = False
        """Whether the process has replayed its log. Until then, a weak read sees only the last
        snapshot."""
        self.leader = False
        """Whether the process believes that it is the leader. Another one may have been elected
        meanwhile."""
        self.known_leader: str | None = None
        """The node id of the leader that this process has logged last. It is empty if the process
        knows no leader, and None before the first report."""
        self.on_leader: Callable[[Member], None] = lambda _member: None
        self.candidate = False
        """Whether this member has stood for election, and has known no leader since."""
        self.replicated = False
        """Whether the group has more than one member, counting non-voters."""
        self.frozen = False
        """Whether a fault has frozen the process. Reads of its files then hang too."""
        self.stopped = False
        """Whether its node has stopped the process with SIGSTOP (P81)."""
        self.paused = False
        """Whether the process is frozen or stopped."""
        self.unused = False
        """Whether the node has reported to its engine that this process is not in use, so that it
        may be paused."""
        self.used_at = 0
        self.resumed_at = 0
        self.on_needed: Callable[[], None] = lambda: None
        """A callback that is called when the process is used while it is marked as ``unused``."""
        self.on_replicated: Callable[[], None] = lambda: None
        """A callback that is called when a second member joins this process's group."""
        self.leaders_seen = 0
        """How often ``known_leader`` has changed to a leader. Changes to no leader do not count."""
        self.leaders_logged = 0
        """How often ``known_leader`` has changed."""
        self.stop_reason = ""
        """Why the process was sent SIGTERM, or empty if it was not. Only the checks interpret the
        text."""
        self.pending: dict[int, tuple[Reply, Any]] = {}
        """The number of each unanswered request → its callback, and the context for that
        callback."""
        self.reading_until = 0
        """The time at which the last of the reads that are running on this process ends."""
        self._schedule = host.schedule
        self._random = host.rng.random
        self._committed_at = 0
        self.flushed_at = 0
        """The time until which Raft's main thread waits for the disk, and handles no request."""
        self._held: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        """The calls that fell due while the process was paused. They run when it resumes."""

    def log_leader(self, node_id: str) -> None:
        """Record the leader that this process knows now, and report it if it has changed. An empty
        ``node_id`` stands for no leader."""
        if node_id:
            self.candidate = False
        if self.alive and node_id != self.known_leader:
            self.known_leader = node_id
            self.leaders_logged += 1
            self.leaders_seen += bool(node_id)
            self.use()
            self.on_leader(self)

    def use(self) -> None:
        """Record that the process is being used now. If its node has paused it, this makes the node
        resume it."""
        self.used_at = self._schedule.now
        if self.unused:
            self.on_needed()

    @abstractmethod
    def raise_term(self) -> None:
        """Become a follower without a leader, in the next term."""

    @abstractmethod
    def follow(self) -> None:
        """Report the group's current leader, which may be this process, and replay the log if that
        has not begun yet. The group calls this when the leader contacts this member."""

    @abstractmethod
    def end(self, code: int | None, cause: Cause, detail: str) -> None:
        """End the process with this exit code, cause and detail."""

    # Requests that another process answers.

    def answer_after(self, bounds: timings.Range, number: int, outcome: Outcome) -> None:
        """Answer request ``number`` after a random time within ``bounds``."""
        self.work(bounds, self._answer, number, outcome, NO_ROWS, 0)

    def answer_later(
        self, number: int, outcome: Outcome, rows: list[int] = NO_ROWS, count: int = 0
    ) -> None:
        """Answer request ``number`` now, or when this paused process resumes."""
        if not self.alive:
            return
        if self.paused:
            self._held.append((self._answer, (number, outcome, rows, count)))
        else:
            self._answer(number, outcome, rows, count)

    def _answer(self, number: int, outcome: Outcome, rows: list[int], count: int) -> None:
        pending = self.pending.pop(number, None)
        if pending is not None:
            pending[0](pending[1], outcome, rows, count)
            if self.stop_reason:
                self._drain()

    @abstractmethod
    def _drain(self) -> None:
        """Exit if no request is pending. This is called after each answer once the process has got
        SIGTERM."""

    # The log.

    def hold_writes(self, took: int) -> None:
        """Make sure that no new log entry commits within the next ``took`` µs."""
        self._committed_at = max(self._committed_at, self._schedule.now + took)

    def in_order(self, lasts: int, done: Callable[..., None], *arguments: object) -> None:
        """Call ``done(*arguments)`` when a new log entry has committed, whose statement takes
        ``lasts`` µs. The log is one queue, so an entry commits only after those before it."""
        took = lasts + (_WRITE_MIN + int(self._random() * _WRITE_SPAN)) * self.host.disk.slowness
        # The leader stores an entry before it sends it to the followers, which store it too.
        took += (2 if self.replicated else 1) * timings.LOG_FLUSHES * self.host.flush
        now = self._schedule.now
        begins = max(now, self.host.hung_until)
        at = self._committed_at = max(self._committed_at + 1, begins + took)
        self.host.after(self, at - now, timings.REQUEST_WORK, done, *arguments)

    # Flushes.

    def flush(self, count: int) -> None:
        """Begin ``count`` flushes of the disk, one after the other and after those that are under
        way. ``flushed_at`` becomes the time at which the last one ends."""
        begins = max(self.flushed_at, self._schedule.now, self.host.hung_until)
        self.flushed_at = begins + count * self.host.flush

    def after_flushes(self, call: Callable[..., None], *arguments: object) -> None:
        """Call ``call(*arguments)`` when the flushes that are under way have ended."""
        self.not_before(self.flushed_at, call, *arguments)

    # Time.

    def not_before(self, time: int, call: Callable[..., None], *arguments: object) -> None:
        """Call ``call(*arguments)`` at ``time`` (µs), or at once if that time is not in the
        future."""
        if time > self._schedule.now:
            self._schedule.at(time, self._happen, call, arguments)
        else:
            call(*arguments)

    def after(self, bounds: timings.Range, call: Callable[..., object], *arguments: object) -> None:
        """Wait for a random time within ``bounds``, and then call ``call(*arguments)``."""
        delay = between(self.host.rng, bounds) * self.host.disk.slowness
        self.host.after(self, delay, timings.TIMER_WORK, self._happen, call, arguments)

    def work(self, bounds: timings.Range, call: Callable[..., None], *arguments: object) -> None:
        """Use the CPU for a random time within ``bounds``, and then call ``call(*arguments)``."""
        delay = between(self.host.rng, bounds) * self.host.disk.slowness
        self.host.after(self, delay, delay, self._happen, call, arguments)

    def _later(self, call: Callable[..., None], *arguments: object) -> None:
        self.host.schedule.after(1, self._happen, call, arguments)

    def _happen(self, call: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        """Call ``call(*arguments)`` now, or when the process resumes if it is paused. The call is
        dropped if the process has exited."""
        if self.alive:
            if self.paused:
                self._held.append((call, arguments))
            else:
                call(*arguments)
