"""Handles a start of rqlited that is overdue or has failed, at a wake or after a crash.

rqlited copies the whole database from its snapshot at each start. If the deadline interrupted that
copy, the next start would repeat the same work. So the deadline counts from the last progress of
any member, since a member that has finished still needs the others for a quorum. A start that hangs
reports no progress.
"""

from __future__ import annotations

from protocol import limits
from protocol.effects import ExtendWake
from protocol.ids import Peer
from protocol.inputs import ProcessExited, StartProgressed
from protocol.local import overload
from protocol.membership import join
from protocol.planner import observe
from protocol.replica import admission, process
from protocol.replica.transitions import fire, reject_waiters, set_error
from protocol.serve import room, routing, sealed
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import (
    WakeProgress,
    WakeRejected,
)
from protocol.wire.records import enough

PERMANENT = ("binary_missing", "data_missing", "data_foreign", "data_diverged", "origin_missing")
"""The causes of failure that another try within the wake's deadline will not fix."""


def on_deadline(turn: Turn, replica: Replica) -> None:
    """Handle a start that is overdue. A wake ends in ``active``, or in an error that names the
    cause. A crashed database is restarted indefinitely, but its waiting clients get their error
    now."""
    if replica.requests_copy:
        _keep_requesting(turn, replica)
        return
    if _is_delayed_by_lag(turn, replica):
        turn.after("wake", replica.incarnation, limits.QUORUM_POLL)
        turn.act(ExtendWake(replica.record.creation.app, replica.record.creation.name))
        return
    if replica.process.queued is not None and sealed.revoked(replica):
        if admission.lacks_slot(turn.state, replica):
            room.take_waiters(turn, replica, ("max-databases", admission.all_in_use(turn.state)))
        set_error(turn, replica, "busy", overload.CROWDED)
        if replica.record.phase == "active":
            # The start keeps its place in the queue, because the other members cannot hibernate the
            # database until it has run here.
            reject_waiters(turn, replica)
            turn.after("wake", replica.incarnation, turn.state.config.wake_deadline)
            return
    elif _still_due(turn, replica):
        return
    seconds = turn.state.config.wake_deadline / limits.SECOND
    reason = replica.error or "rqlited did not answer a strong read"
    detail = reason if replica.error_is_late else f"not awake after {seconds:g} s: {reason}"
    problem = replica.problem if replica.error else "wake-timeout"
    set_error(turn, replica, problem, detail, cause=replica.error_cause, late=True)
    give_up(turn, replica)


def _is_delayed_by_lag(turn: Turn, replica: Replica) -> bool:
    """Return whether this node's own slowness explains why the start is overdue. Ending it would
    waste its work. Nor could the database then be read from its file while it hibernates, so even a
    read would have to wake it again."""
    began = max(replica.process.woken_at, replica.process.progressed_at)
    timeout = overload.stretched(turn.state, turn.state.config.wake_deadline)
    return overload.lags(turn.state) and turn.now < began + timeout


def await_leader(turn: Turn, replica: Replica) -> None:
    """Extend the deadline of a start that only waits to hear from its leader. The caller has
    learned that another member serves. A leader that could not reach this member for a while tries
    again only after a backoff, which can be longer than the deadline, and which a restart would not
    shorten."""
    election = replica.process.election
    if election is None or not replica.starting or not replica.process.runs:
        return
    if replica.membership.joining:
        # A member that joins has the longer deadline of a copy.
        return
    if election.suspects:
        # This member has campaigned, so the leader had gone. The next one has no backoff yet.
        return
    waits = election.state != "starting" and not election.leader
    if waits and turn.now < replica.process.progressed_at + limits.LEADER_RETRY:
        turn.after("wake", replica.incarnation, turn.state.config.wake_deadline)


def _keep_requesting(turn: Turn, replica: Replica) -> None:
    """Handle the wake deadline of a member that has no data and is requesting a copy. It goes on as
    long as the other members are awake. If they have not woken, it hibernates again, and its repair
    is retried later."""
    if _nobody_woke(turn, replica) and fire(turn, replica, "wake_failed"):
        turn.decide("asleep after the others", replica, "they have not woken in time")
    else:
        turn.after("wake", replica.incarnation, turn.state.config.wake_deadline)


def _nobody_woke(turn: Turn, replica: Replica) -> bool:
    """Return whether the record still says that the database hibernates, and this member has no
    data on which it could start without a leader."""
    return replica.record.phase == "hibernating" and not join.may_start(turn, replica)


def _still_due(turn: Turn, replica: Replica) -> bool:
    """Return whether an overdue start gets more time, instead of being ended. Waiting clients get
    an error either way.

    rqlited replays its log before it responds, and slow statements take equally long at every
    start. So each start that times out doubles the time for the next, or none might ever finish."""
    replica.process.overdue += 1
    if replica.process.state != "starting":
        return False
    if replica.process.overdue >= 1 << replica.process.hung:
        replica.process.hung = min(replica.process.hung + 1, limits.MAX_TIMEOUT_DOUBLINGS)
        replica.process.overdue = 0
        return False
    set_error(
        turn,
        replica,
        "wake-timeout",
        "rqlited is still starting: too few members run, or it has a long log to apply, or hangs; "
        "each start gets more time",
    )
    reject_waiters(turn, replica)
    turn.after("wake", replica.incarnation, turn.state.config.wake_deadline)
    return True


def give_up(turn: Turn, replica: Replica) -> None:
    turn.decide("wake failed", replica, replica.error)
    if not fire(turn, replica, "wake_failed"):
        reject_waiters(turn, replica)
        turn.after("wake", replica.incarnation, turn.state.config.wake_deadline)
        # This also ends a start that hangs; its exit leads to the next try.
        process.stop(turn, replica)
        if replica.process.state == "none" and not turn.state.timers.is_set(
            "backoff", replica.incarnation
        ):
            # The start was still queued, so no exit will come.
            process.retry_later(turn, replica)


def on_exit(turn: Turn, replica: Replica, exited: ProcessExited, stopped: bool) -> None:
    """Handle a start that has failed. Retry with a backoff, unless the cause is permanent and the
    record says that the database hibernates, in which case the wake fails at once. ``stopped``
    means that this node has ended a hung start. That does not raise the backoff, because two
    members that need each other's votes could then alternate for ever, one pausing whenever the
    other runs."""
    if stopped and replica.membership.copied:
        process.begin(turn, replica)
        return
    if stopped:
        replica.process.failures = 0
        replica.clear_error()
        turn.decide("started again", replica, "it got no quorum in time, and its exit is observed")
        process.retry_later(turn, replica)
        return
    set_error(
        turn,
        replica,
        "storage-low" if exited.cause == "no_room" else "instance-failed",
        f"{exited.cause}: {exited.detail}" if exited.detail else exited.cause,
        cause=exited.cause,
    )
    replica.process.failures += 1
    turn.decide("rqlited failed", replica, replica.error, attempt=replica.process.failures)
    if exited.cause == "no_room":
        turn.broadcast(WakeRejected(replica.incarnation))
    if exited.cause in PERMANENT and replica.record.phase == "hibernating":
        give_up(turn, replica)
        return
    if exited.cause in PERMANENT and replica.process.created_at:
        # The database stays, and its next start may succeed.
        reject_waiters(turn, replica)
    process.retry_later(turn, replica)


def on_rejected(turn: Turn, sender: Peer, message: WakeRejected) -> None:
    """End a wake for which too few members have room. Otherwise its clients would get a timeout
    that hides the cause, and this node would keep requesting builds that cannot succeed."""
    record = turn.state.records.get(message.incarnation)
    if record is None or record.phase != "hibernating":
        return
    detail = f"too few members' disks have room for {record.creation.label}: make room"
    if (seeking := turn.state.seeking.get(message.incarnation)) is not None:
        seeking.rejected_by.add(sender)
        if not enough({*record.peers} - seeking.rejected_by, record):
            for request in routing.end_wait(turn, message.incarnation):
                turn.answer(request, "storage-low", detail)
    replica = turn.state.replicas.get(message.incarnation)
    if replica is not None and replica.starting:
        replica.process.rejected_by.add(sender)
        if not enough({*record.peers} - replica.process.rejected_by, record):
            set_error(turn, replica, "storage-low", detail)
            give_up(turn, replica)


def on_progressed(turn: Turn, progressed: StartProgressed) -> None:
    replica = turn.state.replicas.get(progressed.incarnation)
    if replica is not None and replica.process.run == progressed.run and replica.starting:
        turn.broadcast(WakeProgress(replica.incarnation))


def on_progress(turn: Turn, sender: Peer, message: WakeProgress) -> None:
    state = turn.state
    incarnation = message.incarnation
    record = state.records.get(incarnation)
    if record is None or record.member(sender) is None:
        return
    replica = state.replicas.get(incarnation)
    seeking = state.seeking.get(incarnation)
    waking = replica is not None and replica.starting
    if replica is not None:
        observe.note_progress(turn, replica, sender)
    if replica is not None and waking:
        process.note_progress(turn, replica)
        copies = replica.membership.joining and replica.process.runs
        turn.after(
            "wake", incarnation, limits.COPY_WINDOW if copies else state.config.wake_deadline
        )
    if seeking is not None:
        seeking.deadline = turn.now + state.config.wake_deadline
    if waking or seeking is not None:
        turn.act(ExtendWake(record.creation.app, record.creation.name))
