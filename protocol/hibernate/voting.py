"""How a database falls asleep, up to the commit.

    idle everywhere → promise → proposal → votes
    → strong read on the leader → copies compared → commit

No query may be cut off by a sleep. So a proposal closes the doors of all members. A member votes
only when each of its gateway workers has acknowledged the closed door, and no query is in flight
(P30). The commit needs the votes of a majority. The Raft leader's node and every member that the
coordinator hears have to be among them (P31).
A vote is void once its process has ended (P32). ``seal`` compares the copies between the votes and
the commit; ``stopping`` continues after the commit."""

from __future__ import annotations

from typing import Final

from protocol import limits
from protocol.cluster import epochs, promises, replica_status
from protocol.cluster.promises import holds
from protocol.hibernate import machine, stopping, wake
from protocol.ids import Peer
from protocol.inputs import Probed
from protocol.membership import observe
from protocol.replica import admission, process
from protocol.replica.transitions import fire
from protocol.serve import gates
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound, SleepRound
from protocol.turn import Turn
from protocol.wire.messages import (
    IdleUpdate,
    ReplicaStatusRequest,
    SealRequest,
    SleepAbort,
    SleepProposal,
    SleepVote,
)
from protocol.wire.records import enough

OVERTAKEN: Final = "a newer epoch was promised while the door was closing"
"""Why a member gives up a sleep for which its vote would be void (P32)."""
COPYING: Final = "its copy is being made"
"""Why a member that has just joined refuses a sleep."""

# --- idleness -------------------------------------------------------------------------------------


def on_idle_timer(turn: Turn, replica: Replica) -> None:
    """Perhaps nobody uses the database any more. Its doors do not see requests that go to rqlited
    directly, so ask rqlited for its counters."""
    process.probe(turn, replica, "idle")


def on_idle_sample(turn: Turn, replica: Replica, sample: Probed) -> None:
    """The counters of rqlited have arrived. Decide whether the database is idle, and tell the
    coordinator."""
    foreign = sample.counter != replica.sleep.counter and not replica.sleep.used_since_sample
    replica.sleep.counter = sample.counter if sample.ok else replica.sleep.counter
    replica.sleep.used_since_sample = False
    if not sample.ok:
        turn.after("idle", replica.incarnation, limits.PROBE_RETRY)
        return
    if foreign or gates.busy(replica):
        used(
            turn,
            replica,
            "rqlite counted requests that no door saw" if foreign else "a query is in flight",
        )
    elif _long_unused(turn, replica) and _become_idle(turn, replica):
        seconds = (turn.now - replica.sleep.last_used) / limits.SECOND
        turn.decide(
            "database idle",
            replica,
            "no query came through its door, or to rqlited directly",
            "P30",
            idle_time=seconds,
        )
        _send_idle(turn, replica, True)
    if replica.state in ("active", "replacing"):
        gates.schedule_idle_check(turn, replica)
    elif replica.state == "idle":
        # The timeout is 0 where databases never sleep by themselves. Then an operator wants this
        # sleep (R4).
        timeout = replica.sleeps_after(turn.state.config)
        turn.after("idle", replica.incarnation, gates.idle_interval(timeout) or limits.PROBE_RETRY)
        if replica.sleep.round is None:
            _send_idle(turn, replica, True)


def _become_idle(turn: Turn, replica: Replica) -> bool:
    """A repair that may be impossible must not keep an unused database awake for ever (F68)."""
    if fire(turn, replica, "postpone"):
        turn.decide("replacing postponed", replica, "no client uses the database", "F68")
    return fire(turn, replica, "quiet")


def _long_unused(turn: Turn, replica: Replica) -> bool:
    """Whether nobody has used the database for so long that it may sleep. Where databases never
    sleep by themselves, it may only while somebody wants it to (R4)."""
    wished, timeout = (
        turn.now < replica.sleep.requested_until,
        replica.sleeps_after(turn.state.config),
    )
    if not wished and observe.copy_due(turn, replica):
        return False
    patience = replica.sleep.idle_after if wished else admission.idle_timeout(turn, replica)
    return (wished or timeout > 0) and turn.now - replica.sleep.last_used >= patience


def _send_idle(turn: Turn, replica: Replica, idle: bool) -> None:
    turn.send(
        epochs.coordinator(turn, replica),
        IdleUpdate(replica.incarnation, replica.epochs.promise.epoch, idle),
    )


def used(turn: Turn, replica: Replica, because: str) -> None:
    """The database is in use. If a sleep is being prepared, this member vetoes it (F41)."""
    replica.sleep.last_used = turn.now
    if replica.following:
        stay(turn, replica, because)
    if replica.state == "idle":
        if replica.closing:
            veto(turn, replica, because)
        fire(turn, replica, "used")
        _send_idle(turn, replica, False)
        gates.schedule_idle_check(turn, replica)


def on_query(turn: Turn, replica: Replica) -> None:
    replica.sleep.used_since_sample = True
    used(turn, replica, "a query passed the door")


def on_idle_update(turn: Turn, sender: Peer, message: IdleUpdate) -> None:
    """As the coordinator: ask for an epoch once all members that this node hears are idle. A member
    that is heard but sends no news may have lost its copy. So this node asks it how it stands, once
    for each of its own idle samples."""
    replica = turn.state.replicas.get(message.incarnation)
    if replica is None or replica.record.member(sender) is None or replica.membership.lost:
        replica_status.send(turn, sender, message.incarnation)
        return
    observe.note_present(replica, sender)
    (replica.sleep.idle.add if message.idle else replica.sleep.idle.discard)(sender)
    if replica.state != "idle" or replica.sleep.round is not None:
        return
    silent = set(epochs.live(turn, epochs.present(replica))) - replica.sleep.idle
    if not silent:
        epochs.request_epoch(turn, replica, "sleep")
    elif sender == turn.me:
        for peer in sorted(silent):
            turn.send(peer, ReplicaStatusRequest(message.incarnation))


def on_absent(turn: Turn, replica: Replica, peer: Peer) -> None:
    """``peer`` has nothing of this database. Go on without it: it may have been the coordinator, or
    the only member that this one was waiting for."""
    if peer not in replica.membership.absent:
        observe.note_absent(turn, replica, peer)
        turn.decide(
            "member absent",
            replica,
            f"{peer} has nothing of it, and starts nothing",
            "P54",
            peer=peer,
        )
        if replica.state == "idle" and replica.sleep.round is None:
            _send_idle(turn, replica, True)


# --- proposal and votes ---------------------------------------------------------------------------


def propose(turn: Turn, replica: Replica, asked: PromiseRound) -> None:
    """A majority has promised the epoch: propose the sleep to every member."""
    epoch = asked.epoch
    if replica.state != "idle":
        promises.fence(turn, replica, epoch)
        return
    replica.sleep.round = SleepRound(epoch)
    turn.after("votes", replica.incarnation, limits.VOTE_WINDOW)
    for peer in replica.record.peers:
        turn.send(peer, SleepProposal(replica.incarnation, epoch))


def on_proposal(turn: Turn, sender: Peer, message: SleepProposal) -> None:
    replica = turn.state.replicas.get(message.incarnation)
    copying = (
        replica is not None
        and replica.membership.joining != 0
        and replica.process.state in ("starting", "ready")
    )
    if replica is not None and copying and turn.now < replica.process.woken_at + limits.COPY_HOLD:
        _refuse(turn, replica, sender, message.epoch, COPYING)
        return
    if replica is None or replica.membership.lost:
        # This member has no copy, so nobody uses one here and nothing will start. Its answer counts
        # neither as a veto nor as a vote (P54).
        if message.incarnation in turn.state.records and not turn.state.syncing:
            turn.send(sender, SleepVote(message.incarnation, message.epoch, False, absent=True))
        return
    if not holds(replica, message.epoch, sender):
        _refuse(turn, replica, sender, message.epoch, "another epoch is promised")
        return
    # The proposal came late: the record already says how that round ended (P33).
    if message.epoch <= replica.record.version.epoch:
        _refuse(turn, replica, sender, message.epoch, "that epoch is over")
        return
    if replica.state != "idle" or replica.process.state != "ready":
        promises.fence(turn, replica, message.epoch)
        _refuse(turn, replica, sender, message.epoch, f"{replica.state} here")
        if replica.state == "hibernating" and replica.sleep_epoch < message.epoch:
            wake.follow(turn, replica, f"{sender} runs it in epoch {message.epoch}")
        return
    machine.begin(turn, replica, "propose", message.epoch)
    turn.cancel("idle", replica.incarnation)
    turn.after("drain", replica.incarnation, limits.DRAIN_WINDOW)
    gates.close(turn, replica)
    consider_vote(turn, replica)


def _refuse(turn: Turn, replica: Replica, to: Peer, epoch: int, because: str) -> None:
    vote = SleepVote(
        replica.incarnation, epoch, False, reason=because, status=replica_status.of(replica)
    )
    turn.send(to, vote)


def consider_vote(turn: Turn, replica: Replica) -> None:
    """Once the door is closed and drained, read rqlite's counters one last time before the vote."""
    if replica.following:
        _consider_stop(turn, replica)
    elif (
        replica.closing
        and not replica.vote
        and replica.process.state == "ready"
        and gates.drained(turn, replica)
    ):
        process.probe(turn, replica, "vote")


def on_vote_sample(turn: Turn, replica: Replica, sample: Probed) -> None:
    if not gates.drained(turn, replica):
        return
    if replica.epochs.promise.epoch != replica.closing:
        _reopen(turn, replica, OVERTAKEN)
    elif not sample.ok:
        veto(turn, replica, f"its counters could not be read: {sample.detail}")
    elif sample.counter != replica.sleep.counter:
        replica.sleep.counter = sample.counter
        used(turn, replica, "a query passed while the door was closing")
    else:
        machine.fire(turn, replica, "vote")
        replica.sleep.voted_at = turn.now
        turn.after("drain", replica.incarnation, limits.VOTE_WINDOW)
        vote = SleepVote(replica.incarnation, replica.vote, True, leader=sample.leader)
        turn.send(replica.epochs.promise.holder, vote)


def veto(turn: Turn, replica: Replica, because: str) -> None:
    """Reopen the door and spend the epoch, so that a late commit of it cannot stop this member any
    more (P3, P32, F52). This is no use of the database. So the next try comes soon, and not only
    after a whole timeout (F176)."""
    epoch, holder = replica.closing, replica.epochs.promise.holder
    machine.reset(turn, replica)
    promises.fence(turn, replica, epoch)
    gates.open(turn, replica)
    gates.schedule_idle_check(turn, replica)
    turn.decide("sleep vetoed", replica, because, "P31", epoch=epoch)
    _refuse(turn, replica, holder or turn.me, epoch, because)


def _reopen(turn: Turn, replica: Replica, because: str) -> None:
    """Veto the sleep although no client has come. The database counts as idle again only after the
    next look at it."""
    veto(turn, replica, because)
    fire(turn, replica, "used")


def on_drain_deadline(turn: Turn, replica: Replica) -> None:
    because = "queries were still in flight when the drain ended"
    if replica.following:
        stay(turn, replica, because)
    elif replica.epochs.promise.epoch != replica.closing:
        _reopen(turn, replica, OVERTAKEN)
    else:
        _reopen(turn, replica, "no commit came in time" if replica.vote else because)


def on_vote(turn: Turn, sender: Peer, message: SleepVote) -> None:
    replica = turn.state.replicas.get(message.incarnation)
    if (
        replica is None
        or replica.sleep.round is None
        or replica.sleep.round.epoch != message.epoch
        or replica.sleep.round.committed
    ):
        return
    if replica.record.member(sender) is None:
        return
    if message.absent:
        replica.sleep.round.absent.add(sender)
    elif message.granted:
        replica.sleep.round.votes[sender] = message.leader
    else:
        abort(turn, replica, f"{sender}: {message.reason}")
        return
    _consider_commit(turn, replica)


def _consider_commit(turn: Turn, replica: Replica) -> None:
    """Ask for the seal when the votes are enough (P31): a majority has voted, the Raft leader's
    node among them, and every member that this node hears has voted or has nothing of the database.
    A strong read proves that the leader still leads. If all members have voted, its index becomes
    the seal's (P34)."""
    sleep = replica.sleep.round
    assert sleep is not None
    heard = set(epochs.live(turn, replica.record.peers))
    leaders = sorted(peer for peer, leads in sleep.votes.items() if leads)
    decided = enough(sleep.votes, replica.record) and leaders
    if not sleep.sealing and decided and sleep.votes.keys() | sleep.absent >= heard:
        sleep.sealing = True
        turn.send(leaders[0], SealRequest(replica.incarnation, sleep.epoch, -1))


def on_votes_deadline(turn: Turn, replica: Replica) -> None:
    """The votes that P31 needs did not come in time. But if this node no longer hears the member
    whose vote was missing, the other votes are enough now."""
    assert replica.sleep.round is not None
    if replica.sleep.round.index >= 0:
        commit(turn, replica, -1)  # all have voted, but not all have applied what the leader has
        return
    if not replica.sleep.round.sealing:
        _consider_commit(turn, replica)
        if replica.sleep.round.sealing:
            turn.after("votes", replica.incarnation, limits.SEAL_WINDOW)
            return
    abort(turn, replica, "not enough votes in time")


def abort(turn: Turn, replica: Replica, because: str, odd: tuple[Peer, ...] = ()) -> None:
    """Give up the sleep. ``odd`` names the members whose copies differ from the others (P38)."""
    assert replica.sleep.round is not None
    epoch = replica.sleep.round.epoch
    machine.end_round(turn, replica)
    for peer in replica.record.peers:
        turn.send(peer, SleepAbort(replica.incarnation, epoch, because, odd))


def on_abort(turn: Turn, sender: Peer, message: SleepAbort) -> None:
    replica = turn.state.replicas.get(message.incarnation)
    if (
        replica is not None
        and replica.closing == message.epoch
        and holds(replica, message.epoch, sender)
    ):
        if turn.me in message.odd:
            outvoted = len(message.odd) < replica.record.quorum
            replay_log(turn, replica, message.reason, outvoted=outvoted)
            return
        if message.odd:
            # The copy that differs may have to be made anew, for which the others stay awake.
            replica.sleep.last_used = turn.now
        _reopen(turn, replica, message.reason)
    elif replica is None or message.epoch < replica.epochs.promise.epoch:
        replica_status.send(turn, sender, message.incarnation)
        if replica is not None and _overtaken(replica, message.epoch):
            _reopen(turn, replica, OVERTAKEN)


def _overtaken(replica: Replica, epoch: int) -> bool:
    """Whether the door is still closed for the sleep of this epoch, though a newer one is promised.
    If the member waited for its deadline, it would hold up the next sleep for so long (F323)."""
    return 0 < replica.closing == epoch < replica.epochs.promise.epoch


# --- a sleep that was recorded without this member's vote -----------------------------------------


def follow(turn: Turn, replica: Replica) -> None:
    """The record says that the others sleep. Close the door, wait until no query is in flight, then
    stop (P33). So no query is cut off here either (P30). If the process is ending already, what
    comes next follows from its exit."""
    if replica.process.state != "ready":
        return
    if replica.following != replica.record.version.epoch:
        # If this member was about to vote on another proposal, that one is over.
        machine.begin(turn, replica, "follow", replica.record.version.epoch)
        turn.cancel("idle", replica.incarnation)
        turn.after("drain", replica.incarnation, limits.DRAIN_WINDOW)
        gates.close(turn, replica)
    _consider_stop(turn, replica)


def _consider_stop(turn: Turn, replica: Replica) -> None:
    if not gates.drained(turn, replica):
        return
    epoch, replica.sleep.compared = replica.following, False
    if fire(turn, replica, "followed"):
        machine.fire(turn, replica, "stop")
        turn.decide(
            "asleep after the others", replica, f"they have slept since epoch {epoch}", "P33"
        )
    else:
        stay(turn, replica, "a newer epoch was promised meanwhile")


def stay(turn: Turn, replica: Replica, because: str) -> None:
    """A client still needs this member, so it does not follow the others into their sleep. It
    spends the next epoch and calls the others to wake (P33, P41)."""
    epoch = replica.following
    machine.reset(turn, replica)
    promises.fence(turn, replica, epoch + 1)
    gates.open(turn, replica)
    gates.schedule_idle_check(turn, replica)
    turn.decide("sleep not followed", replica, because, "P33", epoch=epoch)
    if replica.record.phase == "hibernating":
        wake.insist(turn, replica)


# --- the commit -----------------------------------------------------------------------------------


def commit(turn: Turn, replica: Replica, index: int, *, conflict: bool = False) -> None:
    """Commit the sleep, unless this node has promised a newer epoch since. In that case its own
    vote is void, and nobody could record the sleep (P5, P32)."""
    assert replica.sleep.round is not None
    if holds(replica, replica.sleep.round.epoch, turn.me):
        stopping.commit(turn, replica, index, conflict)
    else:
        abort(turn, replica, "a newer epoch is promised")


def replay_log(turn: Turn, replica: Replica, because: str, *, outvoted: bool) -> None:
    """This copy differs from those of the others (P38). Its log still has all that was acknowledged
    since the last snapshot. So the process ends without a new snapshot, and the next start applies
    the log again; the door stays closed until then.

    If the copy has done that before, the fault is older than its log, and its data is set aside,
    since the others have the right data. That needs ``outvoted``: the others are a majority, and
    alike. Without such a majority any copy may be the right one, and none is set aside."""
    replica.sleep.diverged = replica.sleep.replayed and outvoted
    if not replica.sleep.diverged:
        turn.decide("log replayed", replica, because, "P38")
    epoch = replica.closing
    machine.reset(turn, replica)
    promises.fence(turn, replica, epoch)
    replica.sleep.replayed = True
    process.stop(turn, replica)
