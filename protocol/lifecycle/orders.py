"""The link between the chart and the engine.

It gives the facts that the chart's guards read, and carries out the chart's orders. An order never
fires the chart again, so one event is one transition."""

from __future__ import annotations

from protocol import endings, limits
from protocol.effects import Problem, Snapshot
from protocol.leaving import STAYING
from protocol.lifecycle import doors, process
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.records import voters
from protocol.wire.rows import EpochPromise


class Subject:
    """One database in one turn: implements ``Facts`` of ``protocol.chart``. ``epoch`` is that of
    the event, if it has one."""

    __slots__ = ("epoch", "hosted", "turn")

    def __init__(self, turn: Turn, hosted: Hosted, epoch: int = 0) -> None:
        self.turn = turn
        self.hosted = hosted
        self.epoch = epoch

    # Facts.

    @property
    def voters_match(self) -> bool:
        record = self.hosted.record
        return self.hosted.voters == voters(record.incarnation, record.members)

    @property
    def strong_read_passed(self) -> bool:
        return self.hosted.process == "ready"

    @property
    def nothing_in_flight(self) -> bool:
        return not doors.busy(self.hosted)

    @property
    def vote_is_highest_promise(self) -> bool:
        return 0 < self.hosted.vote == self.epoch == self.hosted.promise.epoch

    @property
    def nothing_newer_promised(self) -> bool:
        return self.hosted.promise.epoch <= self.hosted.record.version.epoch

    @property
    def asleep_by_record(self) -> bool:
        return self.hosted.record.phase == "hibernating"

    @property
    def exit_observed(self) -> bool:
        return self.hosted.process == "none"

    @property
    def still_running(self) -> bool:
        return self.hosted.process in ("ready", "snapshotting")

    # Orders.

    def open_door(self) -> None:
        """If no client asked for the start, it does not count as a use: a member that has got its
        copy would otherwise keep a database awake that nobody uses (F176)."""
        hosted = self.hosted
        asked = hosted.asked_for or hosted.waiters
        unused = 0 if asked else hosted.sleeps_after(self.turn.state.config)
        hosted.last_used = max(hosted.last_used, self.turn.now - unused)
        hosted.used_since_sample = True
        hosted.error, hosted.asked_for, hosted.wished = "", False, 0
        doors.swing(self.turn, hosted, True)
        doors.watch(self.turn, hosted)

    def close_door(self) -> None:
        self.turn.cancel("idle", self.hosted.incarnation)
        self.turn.cancel("drain", self.hosted.incarnation)
        self.hosted.leaving = STAYING
        endings.end_sleep(self.turn, self.hosted)
        doors.swing(self.turn, self.hosted, False)

    def answer_waiters(self) -> None:
        for request in self.hosted.waiters:
            self.turn.answer(request)
        self.hosted.waiters.clear()

    def refuse_waiters(self) -> None:
        for request in self.hosted.waiters:
            self.turn.answer(request, self.hosted.problem, self.hosted.error)
        self.hosted.waiters.clear()

    def snapshot_then_stop(self) -> None:
        """A snapshot makes the result of each statement on this copy final. So none is taken of a
        copy that was not compared with the others: its log may have to repair it after the next
        wake (P38)."""
        self.hosted.folded = -1
        self.hosted.doubt = ""
        self.hosted.wished = 0  # if it is woken at once, it needs a place like any other
        self.turn.cancel("drain", self.hosted.incarnation)
        self.turn.cancel("idle", self.hosted.incarnation)
        if self.hosted.compared:
            self.turn.state.turn_to(self.hosted, process="snapshotting")
            self.turn.act(Snapshot(self.hosted.incarnation, self.hosted.run))
        else:
            process.stop(self.turn, self.hosted)

    def start_again(self) -> None:
        if self.hosted.failures > 1:
            process.again_later(self.turn, self.hosted)
        else:
            process.spend_and_begin(self.turn, self.hosted)
        self.set_deadlines()

    def read_again(self) -> None:
        """The stop was cancelled before SIGTERM. The process continues, and serves once a strong
        read has passed again. After a sleep that read waits for a moment: the processes of the
        other members may be ending, and would still answer it, but not the write after it."""
        self.set_deadlines()
        self.turn.state.turn_to(self.hosted, process="ready")
        if self.hosted.state == "hibernating" and len(self.hosted.record.members) > 1:
            self.turn.after("reprobe", self.hosted.incarnation, limits.REPROBE)
        else:
            process.probe(self.turn, self.hosted, "serve")

    def stop_now(self) -> None:
        self.hosted.wanted = False
        self.turn.cancel("wake", self.hosted.incarnation)
        self.turn.cancel("backoff", self.hosted.incarnation)
        process.stop(self.turn, self.hosted)
        process.free_port(self.turn, self.hosted)

    def discard(self) -> None:
        doors.forget(self.turn, self.hosted)
        self.hosted.discard = True

    def set_deadlines(self) -> None:
        """A start begins, or goes on. Limit how long it may take."""
        self.hosted.leaving, self.hosted.resting = STAYING, False
        self.hosted.woken_at = self.turn.now
        self.turn.cancel("doubt", self.hosted.incarnation)
        self.turn.after("wake", self.hosted.incarnation, self.turn.state.config.wake_deadline)
        self.turn.after("quorum", self.hosted.incarnation, limits.QUORUM_PATIENCE)


def fire(turn: Turn, hosted: Hosted, event: str, epoch: int = 0) -> bool:
    """Send one event to the database's chart. Returns whether a transition was taken."""
    target = turn.chart.fire(hosted.state, event, Subject(turn, hosted, epoch))
    if target is None:
        return False
    endings.leave(turn, hosted, target)
    turn.state.turn_to(hosted, state=target)
    if hosted.discard and hosted.process == "none":
        process.bury(turn, hosted)
    return True


def holds(hosted: Hosted, epoch: int, holder: str) -> bool:
    """Whether this member's highest promise is ``epoch``, given to ``holder``."""
    return hosted.promise == EpochPromise(hosted.incarnation, epoch, holder)


def complain(turn: Turn, hosted: Hosted, problem: Problem, detail: str) -> None:
    """Keep the reason of a failure, for the clients that wait and for ``status``."""
    hosted.problem = problem
    hosted.error = detail[: limits.DETAIL]
    turn.state.troubled.add(hosted.incarnation)
