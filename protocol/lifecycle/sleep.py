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

from protocol import endings, limits
from protocol.cluster import coordination, promises, standing
from protocol.ids import Peer
from protocol.inputs import Probed
from protocol.leaving import STAYING, Leaving
from protocol.lifecycle import admission, doors, process, stopping, vacancy, wake
from protocol.lifecycle.orders import fire, holds
from protocol.rounds import PromiseRound, SleepRound
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.messages import (
    IdleNews,
    SealAsk,
    SleepAbort,
    SleepProposal,
    SleepVote,
    StandingAsk,
)
from protocol.wire.records import enough

OVERTAKEN: Final = "a newer epoch was promised while the door was closing"
"""Why a member gives up a sleep for which its vote would be void (P32)."""
COPYING: Final = "its copy is being made"
"""Why a member that has just joined refuses a sleep."""

# --- idleness -------------------------------------------------------------------------------------


def on_idle_timer(turn: Turn, hosted: Hosted) -> None:
    """Perhaps nobody uses the database any more. Its doors do not see requests that go to rqlited
    directly, so ask rqlited for its counters."""
    process.probe(turn, hosted, "idle")


def on_idle_sample(turn: Turn, hosted: Hosted, sample: Probed) -> None:
    """The counters of rqlited have arrived. Decide whether the database is idle, and tell the
    coordinator."""
    foreign = sample.counter != hosted.counter and not hosted.used_since_sample
    hosted.counter = sample.counter if sample.ok else hosted.counter
    hosted.used_since_sample = False
    if not sample.ok:
        turn.after("idle", hosted.incarnation, limits.PROBE_RETRY)
        return
    if foreign or doors.busy(hosted):
        used(
            turn,
            hosted,
            "rqlite counted requests that no door saw" if foreign else "a query is in flight",
        )
    elif _long_unused(turn, hosted) and fire(turn, hosted, "quiet"):
        seconds = (turn.now - hosted.last_used) / limits.SECOND
        turn.decide(
            "database idle",
            hosted,
            "no query came through its door, or to rqlited directly",
            "P30",
            idle_time=seconds,
        )
        _tell_idle(turn, hosted, True)
    if hosted.state == "active":
        doors.watch(turn, hosted)
    elif hosted.state == "idle":
        # The timeout is 0 where databases never sleep by themselves. Then an operator wants this
        # sleep (R4).
        timeout = hosted.sleeps_after(turn.state.config)
        turn.after("idle", hosted.incarnation, doors.glance(timeout) or limits.PROBE_RETRY)
        if hosted.sleep is None:
            _tell_idle(turn, hosted, True)


def _long_unused(turn: Turn, hosted: Hosted) -> bool:
    """Whether nobody has used the database for so long that it may sleep. Where databases never
    sleep by themselves, it may only while somebody wants it to (R4)."""
    wished, timeout = turn.now < hosted.wished, hosted.sleeps_after(turn.state.config)
    if not wished and vacancy.copy_due(turn, hosted):
        return False
    patience = hosted.idle_after if wished else admission.patience(turn, hosted)
    return (wished or timeout > 0) and turn.now - hosted.last_used >= patience


def _tell_idle(turn: Turn, hosted: Hosted, idle: bool) -> None:
    turn.send(
        coordination.coordinator(turn, hosted),
        IdleNews(hosted.incarnation, hosted.promise.epoch, idle),
    )


def used(turn: Turn, hosted: Hosted, because: str) -> None:
    """The database is in use. If a sleep is being prepared, this member vetoes it (F41)."""
    hosted.last_used = turn.now
    if hosted.following:
        stay(turn, hosted, because)
    if hosted.state == "idle":
        if hosted.closing:
            veto(turn, hosted, because)
        fire(turn, hosted, "used")
        _tell_idle(turn, hosted, False)
        doors.watch(turn, hosted)


def on_idle_news(turn: Turn, sender: Peer, message: IdleNews) -> None:
    """As the coordinator: ask for an epoch once all members that this node hears are idle. A member
    that is heard but sends no news may have lost its copy. So this node asks it how it stands, once
    for each of its own idle samples."""
    hosted = turn.state.hosted.get(message.incarnation)
    if hosted is None or hosted.record.member(sender) is None or hosted.lost:
        standing.tell(turn, sender, message.incarnation)
        return
    hosted.absent.discard(sender)
    (hosted.idle.add if message.idle else hosted.idle.discard)(sender)
    if hosted.state != "idle" or hosted.sleep is not None:
        return
    silent = set(coordination.heard(turn, coordination.present(hosted))) - hosted.idle
    if not silent:
        coordination.seek_epoch(turn, hosted, "sleep")
    elif sender == turn.me:
        for peer in sorted(silent):
            turn.send(peer, StandingAsk(message.incarnation))


def on_absent(turn: Turn, hosted: Hosted, peer: Peer) -> None:
    """``peer`` has nothing of this database. Go on without it: it may have been the coordinator, or
    the only member that this one was waiting for."""
    if peer not in hosted.absent:
        hosted.absent.add(peer)
        turn.state.troubled.add(hosted.incarnation)
        turn.decide(
            "member absent",
            hosted,
            f"{peer} has nothing of it, and starts nothing",
            "P54",
            peer=peer,
        )
        if hosted.state == "idle" and hosted.sleep is None:
            _tell_idle(turn, hosted, True)


# --- proposal and votes ---------------------------------------------------------------------------


def propose(turn: Turn, hosted: Hosted, asked: PromiseRound) -> None:
    """A majority has promised the epoch: propose the sleep to every member."""
    epoch = asked.epoch
    if hosted.state != "idle":
        promises.spend(turn, hosted, epoch)
        return
    hosted.sleep = SleepRound(epoch)
    turn.after("votes", hosted.incarnation, limits.VOTE_WINDOW)
    for peer in hosted.record.peers:
        turn.send(peer, SleepProposal(hosted.incarnation, epoch))


def on_proposal(turn: Turn, sender: Peer, message: SleepProposal) -> None:
    hosted = turn.state.hosted.get(message.incarnation)
    copying = hosted is not None and hosted.joining != 0 and hosted.process in ("starting", "ready")
    if hosted is not None and copying and turn.now < hosted.woken_at + limits.COPY_HOLD:
        _refuse(turn, hosted, sender, message.epoch, COPYING)
        return
    if hosted is None or hosted.lost:
        # This member has no copy, so nobody uses one here and nothing will start. Its answer counts
        # neither as a veto nor as a vote (P54).
        if message.incarnation in turn.state.records and not turn.state.listening:
            turn.send(sender, SleepVote(message.incarnation, message.epoch, False, absent=True))
        return
    if not holds(hosted, message.epoch, sender):
        _refuse(turn, hosted, sender, message.epoch, "another epoch is promised")
        return
    # The proposal came late: the record already says how that round ended (P33).
    if message.epoch <= hosted.record.version.epoch:
        _refuse(turn, hosted, sender, message.epoch, "that epoch is over")
        return
    if hosted.state != "idle" or hosted.process != "ready":
        promises.spend(turn, hosted, message.epoch)
        _refuse(turn, hosted, sender, message.epoch, f"{hosted.state} here")
        if hosted.state == "hibernating" and hosted.sleep_epoch < message.epoch:
            wake.follow(turn, hosted, f"{sender} runs it in epoch {message.epoch}")
        return
    hosted.leaving = Leaving("closing", message.epoch)
    turn.cancel("idle", hosted.incarnation)
    turn.after("drain", hosted.incarnation, limits.DRAIN_WINDOW)
    doors.swing(turn, hosted, False)
    consider_vote(turn, hosted)


def _refuse(turn: Turn, hosted: Hosted, to: Peer, epoch: int, because: str) -> None:
    vote = SleepVote(hosted.incarnation, epoch, False, reason=because, standing=standing.of(hosted))
    turn.send(to, vote)


def consider_vote(turn: Turn, hosted: Hosted) -> None:
    """Once the door is closed and drained, read rqlite's counters one last time before the vote."""
    if hosted.following:
        _consider_stop(turn, hosted)
    elif (
        hosted.closing
        and not hosted.vote
        and hosted.process == "ready"
        and doors.drained(turn, hosted)
    ):
        process.probe(turn, hosted, "vote")


def on_vote_sample(turn: Turn, hosted: Hosted, sample: Probed) -> None:
    if not doors.drained(turn, hosted):
        return
    if hosted.promise.epoch != hosted.closing:
        _reopen(turn, hosted, OVERTAKEN)
    elif not sample.ok:
        veto(turn, hosted, f"its counters could not be read: {sample.detail}")
    elif sample.counter != hosted.counter:
        hosted.counter = sample.counter
        used(turn, hosted, "a query passed while the door was closing")
    else:
        hosted.leaving, hosted.voted_at = Leaving("voted", hosted.closing), turn.now
        turn.after("drain", hosted.incarnation, limits.VOTE_WINDOW)
        vote = SleepVote(hosted.incarnation, hosted.vote, True, leader=sample.leader)
        turn.send(hosted.promise.holder, vote)


def veto(turn: Turn, hosted: Hosted, because: str) -> None:
    """Reopen the door and spend the epoch, so that a late commit of it cannot stop this member any
    more (P3, P32, F52). This is no use of the database. So the next try comes soon, and not only
    after a whole timeout (F176)."""
    epoch, holder = hosted.closing, hosted.promise.holder
    hosted.leaving = STAYING
    turn.cancel("drain", hosted.incarnation)
    promises.spend(turn, hosted, epoch)
    doors.swing(turn, hosted, True)
    doors.watch(turn, hosted)
    turn.decide("sleep vetoed", hosted, because, "P31", epoch=epoch)
    _refuse(turn, hosted, holder or turn.me, epoch, because)


def _reopen(turn: Turn, hosted: Hosted, because: str) -> None:
    """Veto the sleep although no client has come. The database counts as idle again only after the
    next look at it."""
    veto(turn, hosted, because)
    fire(turn, hosted, "used")


def on_drain_deadline(turn: Turn, hosted: Hosted) -> None:
    because = "queries were still in flight when the drain ended"
    if hosted.following:
        stay(turn, hosted, because)
    elif hosted.promise.epoch != hosted.closing:
        _reopen(turn, hosted, OVERTAKEN)
    else:
        _reopen(turn, hosted, "no commit came in time" if hosted.vote else because)


def on_vote(turn: Turn, sender: Peer, message: SleepVote) -> None:
    hosted = turn.state.hosted.get(message.incarnation)
    if (
        hosted is None
        or hosted.sleep is None
        or hosted.sleep.epoch != message.epoch
        or hosted.sleep.committed
    ):
        return
    if hosted.record.member(sender) is None:
        return
    if message.absent:
        hosted.sleep.absent.add(sender)
    elif message.granted:
        hosted.sleep.votes[sender] = message.leader
    else:
        abort(turn, hosted, f"{sender}: {message.reason}")
        return
    _consider_commit(turn, hosted)


def _consider_commit(turn: Turn, hosted: Hosted) -> None:
    """Ask for the seal when the votes are enough (P31): a majority has voted, the Raft leader's
    node among them, and every member that this node hears has voted or has nothing of the database.
    A strong read proves that the leader still leads. If all members have voted, its index becomes
    the seal's (P34)."""
    sleep = hosted.sleep
    assert sleep is not None
    heard = set(coordination.heard(turn, hosted.record.peers))
    leaders = sorted(peer for peer, leads in sleep.votes.items() if leads)
    decided = enough(sleep.votes, hosted.record) and leaders
    if not sleep.sealing and decided and sleep.votes.keys() | sleep.absent >= heard:
        sleep.sealing = True
        turn.send(leaders[0], SealAsk(hosted.incarnation, sleep.epoch, -1))


def on_votes_deadline(turn: Turn, hosted: Hosted) -> None:
    """The votes that P31 needs did not come in time. But if this node no longer hears the member
    whose vote was missing, the other votes are enough now."""
    assert hosted.sleep is not None
    if hosted.sleep.index >= 0:
        commit(turn, hosted, -1)  # all have voted, but not all have applied what the leader has
        return
    if not hosted.sleep.sealing:
        _consider_commit(turn, hosted)
        if hosted.sleep.sealing:
            turn.after("votes", hosted.incarnation, limits.SEAL_WINDOW)
            return
    abort(turn, hosted, "not enough votes in time")


def abort(turn: Turn, hosted: Hosted, because: str, odd: tuple[Peer, ...] = ()) -> None:
    """Give up the sleep. ``odd`` names the members whose copies differ from the others (P38)."""
    assert hosted.sleep is not None
    epoch = hosted.sleep.epoch
    endings.end_sleep(turn, hosted)
    for peer in hosted.record.peers:
        turn.send(peer, SleepAbort(hosted.incarnation, epoch, because, odd))


def on_abort(turn: Turn, sender: Peer, message: SleepAbort) -> None:
    hosted = turn.state.hosted.get(message.incarnation)
    if (
        hosted is not None
        and hosted.closing == message.epoch
        and holds(hosted, message.epoch, sender)
    ):
        if turn.me in message.odd:
            outvoted = len(message.odd) < hosted.record.quorum
            process.apply_again(turn, hosted, message.reason, outvoted=outvoted)
            return
        if message.odd:
            # The copy that differs may have to be made anew, for which the others stay awake.
            hosted.last_used = turn.now
        _reopen(turn, hosted, message.reason)
    elif hosted is None or message.epoch < hosted.promise.epoch:
        standing.tell(turn, sender, message.incarnation)
        if hosted is not None and _overtaken(hosted, message.epoch):
            _reopen(turn, hosted, OVERTAKEN)


def _overtaken(hosted: Hosted, epoch: int) -> bool:
    """Whether the door is still closed for the sleep of this epoch, though a newer one is promised.
    If the member waited for its deadline, it would hold up the next sleep for so long (F323)."""
    return 0 < hosted.closing == epoch < hosted.promise.epoch


# --- a sleep that was recorded without this member's vote -----------------------------------------


def follow(turn: Turn, hosted: Hosted) -> None:
    """The record says that the others sleep. Close the door, wait until no query is in flight, then
    stop (P33). So no query is cut off here either (P30). If the process is ending already, what
    comes next follows from its exit."""
    if hosted.process != "ready":
        return
    if hosted.following != hosted.record.version.epoch:
        # If this member was about to vote on another proposal, that one is over.
        hosted.leaving = Leaving("following", hosted.record.version.epoch)
        turn.cancel("idle", hosted.incarnation)
        turn.after("drain", hosted.incarnation, limits.DRAIN_WINDOW)
        doors.swing(turn, hosted, False)
    _consider_stop(turn, hosted)


def _consider_stop(turn: Turn, hosted: Hosted) -> None:
    if not doors.drained(turn, hosted):
        return
    epoch, hosted.compared = hosted.following, False
    if fire(turn, hosted, "slept"):
        hosted.leaving = Leaving("stopping", epoch)
        turn.decide(
            "asleep after the others", hosted, f"they have slept since epoch {epoch}", "P33"
        )
    else:
        stay(turn, hosted, "a newer epoch was promised meanwhile")


def stay(turn: Turn, hosted: Hosted, because: str) -> None:
    """A client still needs this member, so it does not follow the others into their sleep. It
    spends the next epoch and calls the others to wake (P33, P41)."""
    epoch, hosted.leaving = hosted.following, STAYING
    turn.cancel("drain", hosted.incarnation)
    promises.spend(turn, hosted, epoch + 1)
    doors.swing(turn, hosted, True)
    doors.watch(turn, hosted)
    turn.decide("does not follow", hosted, because, "P33", epoch=epoch)
    if hosted.record.phase == "hibernating":
        wake.insist(turn, hosted)


# --- the commit -----------------------------------------------------------------------------------


def commit(turn: Turn, hosted: Hosted, index: int, *, conflict: bool = False) -> None:
    """Commit the sleep, unless this node has promised a newer epoch since. In that case its own
    vote is void, and nobody could record the sleep (P5, P32)."""
    assert hosted.sleep is not None
    if holds(hosted, hosted.sleep.epoch, turn.me):
        stopping.commit(turn, hosted, index, conflict)
    else:
        abort(turn, hosted, "a newer epoch is promised")
