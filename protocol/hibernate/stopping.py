"""The end of a hibernation: the members stop rqlited, and the coordinator records the sleep.

- A member stops only for the epoch that this very process voted for. If a wake arrives after
  SIGTERM, it restarts once the exit is observed (P32).
- If a sleep stays incomplete or unrecorded, its members restart. A member that continues to serve
  wakes the others (P33).
- A sleep is sealed only if all members have stopped cleanly at the same index (P34).

Each sleep runs under an epoch. The coordinator *commits* the sleep when the members have voted for
it, and *records* it in the database's record when they have stopped. A seal in that record
certifies that the replicas are identical.
"""

from __future__ import annotations

from protocol import limits
from protocol.cluster import epochs, replica_status
from protocol.hibernate import wake
from protocol.ids import Peer
from protocol.inputs import ProcessExited, Snapshotted
from protocol.local import gates, hibernation, promises
from protocol.planner import observe
from protocol.replica import archive, process
from protocol.replica.transitions import fire
from protocol.serve import sealed
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire.messages import (
    RecordUpdate,
    ReplicaStatusRequest,
    SleepCommit,
    SleepReport,
    WakeIntent,
)
from protocol.wire.records import Seal, enough


def commit(turn: Turn, replica: Replica, index: int, conflict: bool = False) -> None:
    """Notify all members that they must stop. ``index`` is the Raft index of the seal, or -1 if the
    sleep is not sealed. ``conflict`` says that the replicas differ, and that no majority of them
    agrees."""
    assert replica.sleep.round is not None
    replica.sleep.round.committed = True
    replica.sleep.round.index = index
    turn.cancel("votes", replica.incarnation)
    turn.timeout("stops", replica.incarnation, _stops_window(turn, replica))
    for peer in replica.record.peers:
        turn.send(
            peer, SleepCommit(replica.incarnation, replica.sleep.round.epoch, index, conflict)
        )


def _note_comparison(replica: Replica, message: SleepCommit) -> None:
    """Remember from a sleep's commit whether the replicas were found equal, or in conflict. A
    commit without a comparison changes nothing, so an earlier difference is not forgotten."""
    if message.index >= 0:
        replica.sleep.replayed = False
        replica.sleep.conflict = False
        observe.note_equal(replica)
    elif message.conflict:
        replica.sleep.conflict = True


def on_commit(turn: Turn, sender: Peer, message: SleepCommit) -> None:
    """Stop rqlited, but only if this very process voted for the epoch and the member has promised
    no higher epoch since (P32)."""
    replica = turn.state.replicas.get(message.incarnation)
    if replica is None or replica.membership.lost:
        replica_status.send(turn, sender, message.incarnation)
        return
    replica.sleep.compared = message.index >= 0
    if replica.process.ready and fire(turn, replica, "commit", message.epoch):
        hibernation.fire(turn, replica, "stop")
        _note_comparison(replica, message)
        because = f"every {'member' if message.index >= 0 else 'live member'} voted for it"
        turn.decide("sleep committed", replica, because, "P31", epoch=message.epoch)
        turn.timeout("doubt", replica.incarnation, _stops_window(turn, replica) + limits.DOUBT)
    else:
        turn.decide(
            "commit ignored",
            replica,
            "this process did not vote for it, or has promised a newer epoch",
            "P32",
        )
        replica_status.send(turn, sender, message.incarnation)
        _serve_on(turn, replica, message.epoch)


def _serve_on(turn: Turn, replica: Replica, epoch: int) -> None:
    """Wake the other members if this one goes on serving although their sleep was committed, as
    when a client has arrived since its vote. They are stopping, and it needs them for a quorum."""
    if replica.serving and replica.process.ready:
        wake.call(turn, replica, epoch)


def _stops_window(turn: Turn, replica: Replica) -> int:
    """Return how long a member may take from the commit to the exit of its rqlited, in µs."""
    snapshot = limits.SNAPSHOT_WINDOW + replica.process.size // limits.SLOWEST_COPY
    return snapshot + turn.state.config.stop_timeout + limits.STOP_MARGIN


def on_snapshot(turn: Turn, replica: Replica, taken: Snapshotted) -> None:
    """Stop rqlited after the snapshot that precedes a sleep, whether or not the snapshot has
    succeeded. Do nothing if a wake has cancelled the stop meanwhile (P32)."""
    if replica.process.state == "snapshotting" and replica.state == "hibernating":
        replica.sleep.snapshot_index = taken.applied if taken.ok else -1
        process.stop(turn, replica)


def _is_clean(replica: Replica, exited: ProcessExited) -> bool:
    """Return whether rqlited has left all its data in the database file: its snapshot succeeded,
    and the WAL is empty. A kill after the snapshot is as good as a normal exit. A former leader may
    need one, because it can hang for ever in hashicorp/raft's shutdown."""
    ended = exited.cause in ("stopped", "killed")
    return ended and exited.wal_empty and replica.sleep.snapshot_index >= 0


def on_exit(turn: Turn, replica: Replica, exited: ProcessExited) -> None:
    """Handle the exit of rqlited in a hibernating replica. Report the stop to the sleep's
    coordinator, or start again if a wake has arrived meanwhile."""
    gates.forget(turn, replica)
    if replica.stopping and not replica.sleep.wake_pending:
        clean = _is_clean(replica, exited)
        sealed.keep(turn, replica, clean)
        archive.on_stopped(turn, replica, clean)
        coordinator = replica.epochs.promise.holder or epochs.coordinator(turn, replica)
        turn.send(
            coordinator,
            SleepReport(replica.incarnation, replica.stopping, clean, replica.sleep.snapshot_index),
        )
    if replica.sleep.wake_pending:
        replica.sleep.wake_pending = False
        turn.decide(
            "started again", replica, "a wake came after SIGTERM, the exit is observed now", "P32"
        )
        fire(turn, replica, "wake")


def on_sleep_report(turn: Turn, sender: Peer, message: SleepReport) -> None:
    replica = turn.state.replicas.get(message.incarnation)
    if replica is None or replica.sleep.round is None or replica.sleep.round.epoch != message.epoch:
        if replica is None or replica.epochs.promise.epoch > message.epoch:
            replica_status.send(turn, sender, message.incarnation)
        return
    if replica.record.member(sender) is None:
        return
    replica.sleep.round.reports[sender] = message
    if replica.sleep.round.reports.keys() >= replica.sleep.round.votes.keys():
        # The members that did not vote are not waited for: they have nothing to stop, or are down.
        _conclude(turn, replica)


def on_stops_deadline(turn: Turn, replica: Replica) -> None:
    """As the coordinator, stop waiting for the members to report that they have stopped. Record the
    sleep if a majority has reported, and otherwise wake the database again (P33)."""
    assert replica.sleep.round is not None
    if enough(replica.sleep.round.reports, replica.record):
        _conclude(turn, replica)
    else:
        turn.decide("sleep incomplete", replica, "fewer than a majority reported their stop", "P33")
        epoch, replica.sleep.round = replica.sleep.round.epoch, None
        turn.broadcast(WakeIntent(replica.incarnation, epoch))


def on_doubt(turn: Turn, replica: Replica) -> None:
    """Handle a sleep that no record confirms, although this member has stopped on its commit. The
    coordinator must have died or given up. The member requests the status of the others, and
    follows any of them that knows more. If none does, the member starts, because waking is always
    safe (P33)."""
    if not unrecorded(replica):
        return
    alone = len(replica.record.joined) == 1
    certain = replica.sleep.round is None and (alone or replica.sleep.doubt == "shared")
    if certain and not replica.sleep.resting:
        wake.follow(turn, replica, "the sleep was recorded by nobody")
        return
    rank = epochs.rank(turn, replica)
    turn.timeout("doubt", replica.incarnation, limits.DOUBT + rank * limits.RANK_DELAY)
    if certain:
        epochs.request_epoch(turn, replica, "rest")
        return
    replica.sleep.doubt = replica.sleep.doubt or "queried"
    for peer in replica.record.peers:
        if peer != turn.me:
            turn.send(peer, ReplicaStatusRequest(replica.incarnation))


def on_synced(turn: Turn) -> None:
    """Find out which of the databases that were awake before the restart are still awake."""
    for replica in tuple(turn.state.replicas.values()):
        if replica.sleep.resting:
            on_doubt(turn, replica)


def record_rest(turn: Turn, replica: Replica, ballot: PromiseRound) -> None:
    """After a restart of its nodes, record that a database which was awake now hibernates, unless
    one of the members that have promised this epoch runs it. The replicas were not compared, so
    there is no seal."""
    runs = any(ballot.statuses[peer].state in replica_status.RUNNING for peer in ballot.granted)
    record = promises.next_record(turn, replica, ballot.epoch, "hibernating")
    if runs or record is None or not unrecorded(replica):
        return
    because = "its nodes were restarted, and no client has requested it since"
    turn.decide("left asleep", replica, because, epoch=ballot.epoch)
    turn.broadcast(RecordUpdate(record))


def share_doubt(replica: Replica) -> None:
    """Note that another member has no record of this member's sleep either. That counts only after
    this member has queried the others (see :func:`on_doubt`)."""
    replica.sleep.doubt = "shared" if replica.sleep.doubt else ""


def unrecorded(replica: Replica) -> bool:
    """Return whether this member has stopped for a sleep, but its record does not say that the
    database hibernates, in that epoch or a later one."""
    asleep = replica.state == "hibernating" and replica.stopping != 0
    return asleep and not (
        replica.record.phase == "hibernating" and replica.record.version.epoch >= replica.stopping
    )


def _conclude(turn: Turn, replica: Replica) -> None:
    """As the coordinator, record that the database hibernates. The sleep is sealed if all members
    have stopped cleanly at the index at which they were compared (P34)."""
    assert replica.sleep.round is not None
    ended = replica.sleep.round
    hibernation.end_round(turn, replica)
    reports = ended.reports.values()
    sealed = (
        len(reports) == len(replica.record.members)
        and ended.index >= 0
        and all(report.clean and report.applied == ended.index for report in reports)
    )
    record = promises.next_record(
        turn,
        replica,
        ended.epoch,
        "hibernating",
        Seal(ended.epoch, ended.index) if sealed else None,
    )
    if record is None:
        turn.decide(
            "sleep not recorded", replica, "its epoch was fenced meanwhile", "P5", epoch=ended.epoch
        )
        return
    because = (
        f"all stopped cleanly at index {ended.index}"
        if sealed
        else "not all stopped cleanly: not sealed"
    )
    turn.decide("hibernated", replica, because, "P34", epoch=ended.epoch)
    if sealed:
        turn.decide("sleep sealed", replica, because, "P34", epoch=ended.epoch, index=ended.index)
    turn.broadcast(RecordUpdate(record))
