"""How a database wakes, or comes back after a crash.

Both bring one rqlited up on the data that is there.

- A wake intent names the sleep that it ends, so a late one cannot end a newer sleep (P40).
- A member that starts spends an epoch and starts at once. The record becomes ``active`` under the
  next promised epoch (P41).
- A member that runs without a quorum calls the others. One that sleeps while the others run starts
  (P33).
- A wake respects ``max_databases`` (F49), and many clients that wait cause only one wake (F51)."""

from __future__ import annotations

from protocol import endings, limits
from protocol.cluster import coordination, directory, promises, standing
from protocol.ids import Peer
from protocol.inputs import InstanceExited
from protocol.lifecycle import admission, indispensable, process, sealed
from protocol.lifecycle.orders import Subject, complain, fire
from protocol.rounds import PromiseRound
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.messages import Dropped, RecordNews, StandingAsk, WakeIntent
from protocol.wire.records import enough

PERMANENT = ("binary_missing", "data_missing", "data_foreign")
"""Causes of failure that another try within the wake's deadline will not mend."""

LATE = "not awake after"
"""How the error of a start that took too long begins."""


def want(turn: Turn, hosted: Hosted) -> None:
    """A client of this node needs a database that sleeps: send the intent to all members. If this
    node has no room for the start, it refuses its client, so the others would wake the database for
    nobody (F158)."""
    if not _refused(turn, hosted):
        turn.broadcast(WakeIntent(hosted.incarnation, hosted.sleep_epoch))


def _refused(turn: Turn, hosted: Hosted) -> bool:
    """Whether this node cannot start the database now. Then its clients are told so."""
    refusal = admission.refusal(turn, hosted.record.birth.app) if hosted.process == "none" else None
    if refusal is None:
        return False
    complain(turn, hosted, *refusal)
    turn.decide("wake refused", hosted, hosted.error, "F49")
    Subject(turn, hosted).refuse_waiters()
    return True


def on_intent(turn: Turn, sender: Peer, message: WakeIntent) -> None:
    hosted = turn.state.hosted.get(message.incarnation)
    if hosted is None:
        if directory.dropped(turn.state, message.incarnation):
            turn.send(sender, Dropped(message.incarnation))
        return
    if hosted.state != "hibernating" or hosted.sleep_epoch != message.epoch:
        turn.decide(
            "wake intent void",
            hosted,
            f"it names the sleep of epoch {message.epoch}",
            "P40",
            requester=sender,
        )
        standing.tell(turn, sender, message.incarnation)
        return
    # A member has looked for room before it asks. If each of the others decided anew, they would
    # start different databases, and few of these would get a quorum (F158).
    if hosted.wanted or (hosted.record.member(sender) is None and _refused(turn, hosted)):
        return
    turn.decide(
        "wakeup request received", hosted, f"a client of {sender} asks", "P41", requester=sender
    )
    hosted.failures, hosted.asked_for = 0, True
    _end_sleep(turn, hosted)


def follow(turn: Turn, hosted: Hosted, because: str) -> None:
    """The sleep that this member is in is over, or was never recorded: start as if an intent for it
    had come (P33)."""
    if not hosted.wanted:
        turn.decide("started after the others", hosted, because, "P33")
        _end_sleep(turn, hosted)


def _end_sleep(turn: Turn, hosted: Hosted) -> None:
    sealed.recover(turn, hosted)  # while its promise still shows that nothing has run since
    # Before its node was restarted, this member may have stopped for a sleep that its record does
    # not name.
    before = hosted.promise.epoch if hosted.resting else 0
    promises.spend(turn, hosted, max(hosted.sleep_epoch, before) + 1)
    # Its epoch is spent, so a report of it can no longer be recorded.
    endings.end_sleep(turn, hosted)
    if not fire(turn, hosted, "wanted"):
        hosted.wanted = True  # after SIGTERM: the start follows the observed exit
        process.hurry(turn, hosted)


def insist(turn: Turn, hosted: Hosted) -> None:
    """This member runs, and has promised an epoch above the sleep in the record, so it does not
    follow that sleep. It calls the others to wake and has the record corrected (P33)."""
    call(turn, hosted, hosted.record.version.epoch)
    if hosted.state in ("active", "idle"):
        _activate_soon(turn, hosted)


def call(turn: Turn, hosted: Hosted, epoch: int) -> None:
    """This member continues to serve, while the others may be falling asleep in that epoch, or be
    asleep already. Send them the intent to wake."""
    turn.decide("others called", hosted, f"they have slept since epoch {epoch}", "P33")
    for peer in hosted.record.peers:
        if peer != turn.me:
            turn.send(peer, WakeIntent(hosted.incarnation, epoch))


def call_sleeper(turn: Turn, hosted: Hosted, peer: Peer, slept: int) -> None:
    """If ``peer`` sleeps while this member runs and waits for a quorum, wake it (P33)."""
    runs = hosted.state == "waking" and hosted.process in ("starting", "ready")
    if slept and runs and not _in_vain(turn, hosted, slept):
        turn.decide("others called", hosted, f"{peer} has slept since epoch {slept}", "P33")
        turn.send(peer, WakeIntent(hosted.incarnation, slept))


def _in_vain(turn: Turn, hosted: Hosted, slept: int) -> bool:
    """Whether a start has got no quorum before, too few members are heard for one now, and no
    client waits for the end of this sleep. Two members that give up by turns would call each other
    for ever (F350)."""
    recorded = hosted.record.phase == "hibernating" and hosted.record.version.epoch == slept
    return recorded and hosted.hung > 0 and not hosted.waiters and _too_few(turn, hosted)


def _too_few(turn: Turn, hosted: Hosted) -> bool:
    """As soon as enough members are back, they are called. A start that waits for them keeps its
    place, and holds up the repair of its database, for up to hours (F352)."""
    return not enough(coordination.heard(turn, hosted.record.peers), hosted.record)


def on_quorum_patience(turn: Turn, hosted: Hosted) -> None:
    """This member has started, but no strong read passes: the others may be asleep. Ask them how
    they stand, and act on the answers (P33)."""
    turn.after("quorum", hosted.incarnation, limits.QUORUM_PATIENCE)
    # A member without a copy calls nobody, and one that waits for its turn has not started yet.
    runs = hosted.process in ("starting", "ready") and hosted.held is None
    if runs and not hosted.needs_copy:
        for peer in hosted.record.peers:
            if peer != turn.me:
                turn.send(peer, StandingAsk(hosted.incarnation))


def on_deadline(turn: Turn, hosted: Hosted) -> None:
    """A start takes too long. A wake ends in ``active`` or in an error that names the cause (F46).
    A database that crashed is started again and again, but clients that wait get their error now.
    In a birth the coordinator may be gone, so a start that hangs is ended here. Its exit leads to
    the next try."""
    if hosted.state == "creating":
        if hosted.held is not None:
            turn.after("wake", hosted.incarnation, turn.state.config.wake_deadline)
        elif hosted.process == "starting":
            process.stop(turn, hosted)
        return
    if hosted.asks_for_copy:
        _ask_on(turn, hosted)
        return
    if hosted.held is not None and sealed.revoked(hosted):
        complain(turn, hosted, "busy", f"{len(turn.state.held)} {admission.CROWDED}")
    elif _still_due(turn, hosted):
        return
    seconds = turn.state.config.wake_deadline / limits.SECOND
    reason = hosted.error or "rqlited did not answer a strong read"
    detail = reason if reason.startswith(LATE) else f"{LATE} {seconds:g} s: {reason}"
    complain(turn, hosted, hosted.problem if hosted.error else "wake-timeout", detail)
    give_up(turn, hosted)


def _ask_on(turn: Turn, hosted: Hosted) -> None:
    """A member without a copy asks for one as long as the others are awake. If they have not woken,
    it goes back to sleep, so that its repair is begun again later (F349)."""
    if _nobody_woke(turn, hosted) and fire(turn, hosted, "given_up"):
        turn.decide("asleep after the others", hosted, "they have not woken in time", "F349")
    else:
        turn.after("wake", hosted.incarnation, turn.state.config.wake_deadline)


def _nobody_woke(turn: Turn, hosted: Hosted) -> bool:
    """Whether the database still sleeps, and this member can do nothing about that."""
    return hosted.record.phase == "hibernating" and not indispensable.may_start(turn, hosted)


def _still_due(turn: Turn, hosted: Hosted) -> bool:
    """Whether a start that has passed its deadline gets more time. Perhaps it does not hang:
    rqlited applies its log before it answers, and a log of slow statements takes as long at the
    next start. So after a start that was ended, the next one gets twice the time. Otherwise none
    would ever finish (F114). Clients that wait get an error at each deadline."""
    hosted.overdue += 1
    if hosted.process != "starting":
        return False
    if hosted.overdue >= 1 << hosted.hung:
        hosted.hung, hosted.overdue = min(hosted.hung + 1, limits.HUNG), 0
        return False
    complain(
        turn,
        hosted,
        "wake-timeout",
        "too few members run, or it has a long log to apply, or hangs: each start gets more time",
    )
    Subject(turn, hosted).refuse_waiters()
    turn.after("wake", hosted.incarnation, turn.state.config.wake_deadline)
    return True


def give_up(turn: Turn, hosted: Hosted) -> None:
    turn.decide("wake failed", hosted, hosted.error, "F46")
    if not fire(turn, hosted, "given_up"):
        Subject(turn, hosted).refuse_waiters()
        turn.after("wake", hosted.incarnation, turn.state.config.wake_deadline)
        # This also ends a start that hangs; its exit leads to the next try.
        process.stop(turn, hosted)
        if hosted.process == "none" and not turn.state.timers.is_set("backoff", hosted.incarnation):
            # It was still waiting for ports, so no exit will come.
            process.again_later(turn, hosted)


def on_ready(turn: Turn, hosted: Hosted) -> None:
    """A strong read passed: serve. Then the coordinator writes the record under the next promised
    epoch (P41)."""
    began = hosted.woken_at or turn.now  # a member that had lost its store has seen no wake
    took = (turn.now - began) // limits.MILLISECOND
    if not fire(turn, hosted, "served"):
        return
    turn.decide(
        "woken", hosted, "a strong read passed", "P41", wakeup_ms=took, http_port=hosted.http
    )
    if hosted.record.phase != "active":
        _activate_soon(turn, hosted)


def _activate_soon(turn: Turn, hosted: Hosted) -> None:
    """The lowest awake member writes at once that the database is awake. Each next one writes it
    only if those before it did not (P2)."""
    rank = coordination.rank(turn, hosted)
    turn.after("activate", hosted.incarnation, rank * limits.ACTIVATE_PATIENCE)
    if rank == 0:
        on_activate(turn, hosted)


def on_activate(turn: Turn, hosted: Hosted) -> None:
    """The record does not say yet that this database is awake. Ask for an epoch in which this node
    may write it (P41). If that fails, each member waits for another time before its next try, by
    its rank. Two members that ask at the same moment each promise the epoch to themselves first,
    and with equal waits they would do so for ever (P2)."""
    if hosted.record.phase == "active":
        return
    turn.after("activate", hosted.incarnation, _again(turn, hosted))
    coordination.seek_epoch(turn, hosted, "wake")


def _again(turn: Turn, hosted: Hosted) -> int:
    wait = 2 * coordination.patience(hosted)
    return wait + coordination.rank(turn, hosted) * limits.ACTIVATE_PATIENCE


def write_active(turn: Turn, hosted: Hosted, asked: PromiseRound) -> None:
    record = promises.next_record(turn, hosted, asked.epoch, "active")
    if record is not None and hosted.state in ("active", "idle"):
        turn.broadcast(RecordNews(record))


def on_exit(turn: Turn, hosted: Hosted, exited: InstanceExited, asked: bool) -> None:
    """A start failed, or the process ended soon after it. Try again until the deadline, with longer
    and longer pauses, or report at once why another try is useless.

    ``asked``: this node ended the start itself, because it hung. That does not count as a failure,
    so the next start has no such pause. Otherwise two members that need each other's votes could
    take turns for ever: one would pause whenever the other one runs."""
    if asked and hosted.copied:
        process.begin(turn, hosted)
        return
    if asked:
        hosted.failures, hosted.error = 0, ""
        turn.decide(
            "started again", hosted, "it got no quorum in time, and its exit is observed", "F46"
        )
        process.again_later(turn, hosted)
        return
    complain(
        turn,
        hosted,
        "instance-failed",
        f"{exited.cause}: {exited.detail}" if exited.detail else exited.cause,
    )
    hosted.failures += 1
    turn.decide("instance failed", hosted, hosted.error, "F46", attempt=hosted.failures)
    if exited.cause in PERMANENT and hosted.record.phase == "hibernating":
        give_up(turn, hosted)
    else:
        process.again_later(turn, hosted)
