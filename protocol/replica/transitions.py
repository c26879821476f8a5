"""The link between the chart and the engine.

It gives the facts that the chart's guards read, and carries out the chart's orders. An order never
fires the chart again, so one event is one transition."""

from __future__ import annotations

from protocol import limits
from protocol.effects import Problem, Snapshot
from protocol.replica import endings, process
from protocol.serve import gates
from protocol.state.leaving import STAYING
from protocol.state.node import Replica
from protocol.turn import Turn
from protocol.wire.records import voters
from protocol.wire.rows import EpochPromise


class Subject:
    """One database in one turn: implements ``Facts`` of ``protocol.charts.lifecycle``. ``epoch`` is
    that of the event, if it has one."""

    __slots__ = ("epoch", "replica", "turn")

    def __init__(self, turn: Turn, replica: Replica, epoch: int = 0) -> None:
        self.turn = turn
        self.replica = replica
        self.epoch = epoch

    # Facts.

    @property
    def voters_match(self) -> bool:
        record = self.replica.record
        return self.replica.voters == voters(record.incarnation, record.members)

    @property
    def strong_read_passed(self) -> bool:
        return self.replica.process == "ready"

    @property
    def nothing_in_flight(self) -> bool:
        return not gates.busy(self.replica)

    @property
    def vote_is_highest_promise(self) -> bool:
        return 0 < self.replica.vote == self.epoch == self.replica.promise.epoch

    @property
    def nothing_newer_promised(self) -> bool:
        return self.replica.promise.epoch <= self.replica.record.version.epoch

    @property
    def asleep_by_record(self) -> bool:
        return self.replica.record.phase == "hibernating"

    @property
    def exit_observed(self) -> bool:
        return self.replica.process == "none"

    @property
    def still_running(self) -> bool:
        return self.replica.process in ("ready", "snapshotting")

    # Orders.

    def open_gate(self) -> None:
        """If no client asked for the start, it does not count as a use: a member that has got its
        copy would otherwise keep a database awake that nobody uses (F176)."""
        replica = self.replica
        asked = replica.requested or replica.waiters
        unused = 0 if asked else replica.sleeps_after(self.turn.state.config)
        replica.last_used = max(replica.last_used, self.turn.now - unused)
        replica.used_since_sample = True
        replica.error, replica.requested, replica.wished = "", False, 0
        gates.swing(self.turn, replica, True)
        gates.watch(self.turn, replica)

    def close_gate(self) -> None:
        self.turn.cancel("idle", self.replica.incarnation)
        self.turn.cancel("drain", self.replica.incarnation)
        self.replica.leaving = STAYING
        endings.end_sleep(self.turn, self.replica)
        gates.swing(self.turn, self.replica, False)

    def answer_waiters(self) -> None:
        for request in self.replica.waiters:
            self.turn.answer(request)
        self.replica.waiters.clear()

    def refuse_waiters(self) -> None:
        for request in self.replica.waiters:
            self.turn.answer(request, self.replica.problem, self.replica.error)
        self.replica.waiters.clear()

    def snapshot_then_stop(self) -> None:
        """A snapshot makes the result of each statement on this copy final. So none is taken of a
        copy that was not compared with the others: its log may have to repair it after the next
        wake (P38)."""
        self.replica.folded = -1
        self.replica.doubt = ""
        self.replica.wished = 0  # if it is woken at once, it needs a place like any other
        self.turn.cancel("drain", self.replica.incarnation)
        self.turn.cancel("idle", self.replica.incarnation)
        if self.replica.compared:
            self.turn.state.turn_to(self.replica, process="snapshotting")
            self.turn.act(Snapshot(self.replica.incarnation, self.replica.run))
        else:
            process.stop(self.turn, self.replica)

    def start_again(self) -> None:
        if self.replica.failures > 1:
            process.again_later(self.turn, self.replica)
        else:
            process.fence_and_begin(self.turn, self.replica)
        self.set_deadlines()

    def read_again(self) -> None:
        """The stop was cancelled before SIGTERM. The process continues, and serves once a strong
        read has passed again. After a sleep that read waits for a moment: the processes of the
        other members may be ending, and would still answer it, but not the write after it."""
        self.set_deadlines()
        self.turn.state.turn_to(self.replica, process="ready")
        if self.replica.state == "hibernating" and len(self.replica.record.members) > 1:
            self.turn.after("reprobe", self.replica.incarnation, limits.REPROBE)
        else:
            process.probe(self.turn, self.replica, "serve")

    def stop_now(self) -> None:
        self.replica.wanted = False
        self.turn.cancel("wake", self.replica.incarnation)
        self.turn.cancel("backoff", self.replica.incarnation)
        process.stop(self.turn, self.replica)
        process.free_port(self.turn, self.replica)

    def discard(self) -> None:
        gates.forget(self.turn, self.replica)
        self.replica.discard = True

    def set_deadlines(self) -> None:
        """A start begins, or goes on. Limit how long it may take."""
        self.replica.leaving, self.replica.resting = STAYING, False
        self.replica.woken_at = self.turn.now
        self.turn.cancel("doubt", self.replica.incarnation)
        self.turn.after("wake", self.replica.incarnation, self.turn.state.config.wake_deadline)
        self.turn.after("quorum", self.replica.incarnation, limits.QUORUM_POLL)


def fire(turn: Turn, replica: Replica, event: str, epoch: int = 0) -> bool:
    """Send one event to the database's chart. Returns whether a transition was taken."""
    target = turn.chart.fire(replica.state, event, Subject(turn, replica, epoch))
    if target is None:
        return False
    endings.leave(turn, replica, target)
    turn.state.turn_to(replica, state=target)
    if replica.discard and replica.process == "none":
        process.bury(turn, replica)
    return True


def holds(replica: Replica, epoch: int, holder: str) -> bool:
    """Whether this member's highest promise is ``epoch``, given to ``holder``."""
    return replica.promise == EpochPromise(replica.incarnation, epoch, holder)


def complain(turn: Turn, replica: Replica, problem: Problem, detail: str) -> None:
    """Keep the reason of a failure, for the clients that wait and for ``status``."""
    replica.problem = problem
    replica.error = detail[: limits.DETAIL]
    turn.state.troubled.add(replica.incarnation)
