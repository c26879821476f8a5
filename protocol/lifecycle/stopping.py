"""How a sleep goes on from its commit to its record.

- A member stops only for the epoch that this very process voted for. If a wake comes after SIGTERM,
  it starts again once the exit is observed (P32).
- If a sleep stays incomplete, or nobody recorded it, its members start again. A member that
  continues to serve calls the others back (P33).
- A sleep is sealed only when all members stopped cleanly at one index (P34).

``sleep`` has what comes before the commit."""

from __future__ import annotations

from protocol import endings, limits
from protocol.cluster import coordination, promises, standing
from protocol.ids import Peer
from protocol.inputs import InstanceExited, Snapshotted
from protocol.leaving import Leaving
from protocol.lifecycle import doors, process, sealed, wake
from protocol.lifecycle.orders import fire
from protocol.rounds import PromiseRound
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.messages import RecordNews, SleepCommit, SleepReport, StandingAsk, WakeIntent
from protocol.wire.records import Seal, enough


def commit(turn: Turn, hosted: Hosted, index: int, conflict: bool = False) -> None:
    assert hosted.sleep is not None
    hosted.sleep.committed = True
    hosted.sleep.index = index
    turn.cancel("votes", hosted.incarnation)
    turn.after("stops", hosted.incarnation, _stops_window(turn, hosted))
    for peer in hosted.record.peers:
        turn.send(peer, SleepCommit(hosted.incarnation, hosted.sleep.epoch, index, conflict))


def _note_comparison(turn: Turn, hosted: Hosted, message: SleepCommit) -> None:
    """A difference is forgotten only when the copies are found alike (F268)."""
    if message.index >= 0:
        hosted.replayed, hosted.copies_set_aside, hosted.conflict = False, 0, ""
    elif message.conflict:
        hosted.conflict = "found"
    elif hosted.thorough and not hosted.conflict:
        hosted.conflict = "suspected"
        because = "their bytes differ, and their rows could not be compared"
        turn.decide("copies may differ", hosted, because, "F268")
    hosted.thorough = False


def on_commit(turn: Turn, sender: Peer, message: SleepCommit) -> None:
    """Stop only for the epoch that this very process voted for, and only while that is still its
    highest promise (P32)."""
    hosted = turn.state.hosted.get(message.incarnation)
    if hosted is None or hosted.lost:
        standing.tell(turn, sender, message.incarnation)
        return
    hosted.compared = message.index >= 0
    if hosted.process == "ready" and fire(turn, hosted, "commit", message.epoch):
        hosted.leaving = Leaving("stopping", message.epoch)
        _note_comparison(turn, hosted, message)
        because = (
            "every member voted for it"
            if message.index >= 0
            else "every member that is heard voted for it"
        )
        turn.decide("falling asleep", hosted, because, "P31", epoch=message.epoch)
        turn.after("doubt", hosted.incarnation, _stops_window(turn, hosted) + limits.DOUBT)
    else:
        turn.decide(
            "commit ignored",
            hosted,
            "this process did not vote for it, or has promised a newer epoch",
            "P32",
        )
        standing.tell(turn, sender, message.incarnation)
        _serve_on(turn, hosted, message.epoch)


def _serve_on(turn: Turn, hosted: Hosted, epoch: int) -> None:
    """A client came after this member's vote and before the commit, so this member does not stop.
    The others obey the commit, and without them nobody can serve that client: call them back
    (F113)."""
    if hosted.state in ("active", "idle") and hosted.process == "ready":
        wake.call(turn, hosted, epoch)


def _stops_window(turn: Turn, hosted: Hosted) -> int:
    """How long a member may take from the commit to its exit."""
    snapshot = limits.SNAPSHOT_WINDOW + hosted.size // limits.SLOWEST_COPY
    return snapshot + turn.state.config.stop_timeout + limits.STOP_MARGIN


def on_snapshot(turn: Turn, hosted: Hosted, taken: Snapshotted) -> None:
    """The snapshot has folded the WAL into the database file, or has failed. Send SIGTERM in both
    cases, unless the stop was cancelled meanwhile (P32)."""
    if hosted.process == "snapshotting" and hosted.state == "hibernating":
        hosted.folded = taken.applied if taken.ok else -1
        process.stop(turn, hosted)


def on_exit(turn: Turn, hosted: Hosted, exited: InstanceExited) -> None:
    """The process is gone. Free its ports, report the stop to the coordinator, and start again if a
    wake came meanwhile."""
    process.free_port(turn, hosted)
    hosted.slept_at = turn.now
    doors.forget(turn, hosted)
    if hosted.stopping and not hosted.wanted:
        clean = exited.cause == "stopped" and exited.wal_empty and hosted.folded >= 0
        sealed.keep(turn, hosted, clean)
        coordinator = hosted.promise.holder or coordination.coordinator(turn, hosted)
        turn.send(
            coordinator, SleepReport(hosted.incarnation, hosted.stopping, clean, hosted.folded)
        )
    if hosted.wanted:
        hosted.wanted = False
        turn.decide(
            "started again", hosted, "a wake came after SIGTERM, the exit is observed now", "P32"
        )
        fire(turn, hosted, "wanted")


def on_sleep_report(turn: Turn, sender: Peer, message: SleepReport) -> None:
    hosted = turn.state.hosted.get(message.incarnation)
    if hosted is None or hosted.sleep is None or hosted.sleep.epoch != message.epoch:
        if hosted is None or hosted.promise.epoch > message.epoch:
            standing.tell(turn, sender, message.incarnation)
        return
    if hosted.record.member(sender) is None:
        return
    hosted.sleep.reports[sender] = message
    if hosted.sleep.reports.keys() >= hosted.sleep.votes.keys():
        _conclude(turn, hosted)  # a member that did not vote has nothing to stop, or is not heard


def on_stops_deadline(turn: Turn, hosted: Hosted) -> None:
    """If fewer than a majority have stopped, those that did start again (P33)."""
    assert hosted.sleep is not None
    if enough(hosted.sleep.reports, hosted.record):
        _conclude(turn, hosted)
    else:
        turn.decide("sleep incomplete", hosted, "fewer than a majority reported their stop", "P33")
        epoch, hosted.sleep = hosted.sleep.epoch, None
        turn.broadcast(WakeIntent(hosted.incarnation, epoch))


def on_doubt(turn: Turn, hosted: Hosted) -> None:
    """This member stopped on a commit, but no record says that the database sleeps: the coordinator
    died, or gave the sleep up. Ask the other members how they stand, and follow one that knows
    more. If none does, start, since waking is always safe (P33)."""
    if not unrecorded(hosted):
        return
    alone = len(hosted.record.joined) == 1
    certain = hosted.sleep is None and (alone or hosted.doubt == "shared")
    if certain and not hosted.resting:
        wake.follow(turn, hosted, "the sleep was recorded by nobody")
        return
    rank = coordination.rank(turn, hosted)
    turn.after("doubt", hosted.incarnation, limits.DOUBT + rank * limits.ACTIVATE_PATIENCE)
    if certain:
        coordination.seek_epoch(turn, hosted, "rest")
        return
    hosted.doubt = hosted.doubt or "asked"
    for peer in hosted.record.peers:
        if peer != turn.me:
            turn.send(peer, StandingAsk(hosted.incarnation))


def on_listened(turn: Turn) -> None:
    """This node hears the others now: which of the databases that were awake here are still
    awake?"""
    for hosted in tuple(turn.state.hosted.values()):
        if hosted.resting:
            on_doubt(turn, hosted)


def record_rest(turn: Turn, hosted: Hosted, asked: PromiseRound) -> None:
    """Its members came back from a restart, and a majority has promised an epoch. If none of them
    runs it, record that it sleeps. Nothing is known of the copies, so there is no seal (F130)."""
    runs = any(asked.standings[peer].state in standing.RUNNING for peer in asked.granted)
    record = promises.next_record(turn, hosted, asked.epoch, "hibernating")
    if runs or record is None or not unrecorded(hosted):
        return
    because = "its nodes were started anew, and nobody has asked for it since"
    turn.decide("left asleep", hosted, because, "F130", epoch=asked.epoch)
    turn.broadcast(RecordNews(record))


def unrecorded(hosted: Hosted) -> bool:
    """This member stopped on a commit, but no record says that the database sleeps since then."""
    asleep = hosted.state == "hibernating" and hosted.stopping != 0
    return asleep and not (
        hosted.record.phase == "hibernating" and hosted.record.version.epoch >= hosted.stopping
    )


def _conclude(turn: Turn, hosted: Hosted) -> None:
    assert hosted.sleep is not None
    ended = hosted.sleep
    endings.end_sleep(turn, hosted)
    reports = ended.reports.values()
    sealed = (
        len(reports) == len(hosted.record.members)
        and ended.index >= 0
        and all(report.clean and report.applied == ended.index for report in reports)
    )
    record = promises.next_record(
        turn, hosted, ended.epoch, "hibernating", Seal(ended.epoch, ended.index) if sealed else None
    )
    if record is None:
        turn.decide(
            "sleep not recorded", hosted, "its epoch was spent meanwhile", "P5", epoch=ended.epoch
        )
        return
    because = (
        f"all stopped cleanly at index {ended.index}"
        if sealed
        else "not all stopped cleanly: not sealed"
    )
    turn.decide("hibernated", hosted, because, "P34", epoch=ended.epoch, raft_port=hosted.raft)
    if sealed:
        turn.decide("sleep sealed", hosted, because, "P34", epoch=ended.epoch, index=ended.index)
    turn.broadcast(RecordNews(record))
