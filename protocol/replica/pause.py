"""Pauses the Raft group of a database that nobody writes to, and resumes it.

An idle Raft group spends nearly all its CPU time on heartbeats. So its members stop their rqlited
with SIGSTOP, as CockroachDB and TiKV quiesce a range. The database stays ``active``, and nothing is
stored or broadcast. Raft is safe under any pause, so no rule here protects a write.

**Pausing.** The leader's node decides. It notifies its workers, stops its rqlited, and sends the
end of its log to the followers. Each follower does the same if its own log ends there. A follower
that is behind or busy refuses, and the leader resumes.

**Reading (P80).** The leader's files may be read if, after the read has arrived, a majority
confirms that it is stopped with the leader's log. Any acknowledged write is in the log of one of
those members, and the leader has applied that log. A default read may use an earlier confirmation,
because a member that confirms also promises to take no part in Raft for a while.

**Resuming.** Whatever needs rqlited causes a ``ResumeNeeded``. By then all of Raft's timers have
expired, and members that continued together would split their votes. So the leader continues first,
and campaigns. Then a bare majority follows, and then the rest.

**Slowness resumes nothing,** or an overloaded node would get ever more load. A request that is not
confirmed is repeated by whoever waits for it. Only a rejection, a need for rqlited, or a leader
that is down ends a pause, and on a strained node a need waits until others have paused.

**Lost messages** are repaired with each heartbeat, by :func:`review`.

See ``specs/design/hibernation.md#pausing``.
"""

from __future__ import annotations

from protocol import limits
from protocol.cluster import liveness
from protocol.effects import Pause, Resume
from protocol.ids import Peer
from protocol.inputs import ProcessPaused, ProcessResumed
from protocol.local import gates
from protocol.replica import overload, process
from protocol.state import rounds
from protocol.state.node import PeerView
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import (
    PauseRequest,
    PauseResponse,
    ReplicaStatusRequest,
    Resumed,
    ResumeOrder,
    ResumeRequest,
)
from protocol.workers import ReadConfirmed, ReadPaused, ResumeNeeded

# --- which databases are paused -------------------------------------------------------------------


def note_write(turn: Turn, replica: Replica) -> None:
    """Note that the replica's log has grown, by a write, a start or a resume."""
    replica.process.written_at = turn.now
    _poll_soon(turn)


def _kept_running(turn: Turn) -> int:
    """Return how many replicas are exempt from pauses. A node that lags exempts none."""
    return 0 if overload.lags(turn.state) else turn.state.config.keep_running


def _poll_soon(turn: Turn) -> None:
    state = turn.state
    if len(state.awake) > state.config.keep_running and not state.timers.is_set("pauses", ""):
        turn.after("pauses", "", limits.PAUSE_POLL)


def on_poll(turn: Turn, _key: str) -> None:
    """Pause the databases that this node leads, except for its most recently written replicas. A
    database with one member is left alone, because it sends no heartbeats."""
    running = [
        replica
        for replica in _awake(turn)
        if replica.process.state == "ready" and len(replica.record.members) > 1
    ]
    running.sort(key=lambda replica: -replica.process.written_at)
    for replica in running[_kept_running(turn) :]:
        _poll_soon(turn)
        if replica.leads and _may_pause(turn, replica) and _is_quiet(turn, replica):
            _begin(turn, replica, rounds.Pause(turn.me, replica.record))
    _advance_campaigns(turn)


def _may_pause(turn: Turn, replica: Replica) -> bool:
    """Return whether no work of this member is about to need its rqlited."""
    return (
        replica.steady
        and replica.record.phase == "active"
        and replica.membership.change is None
        and not replica.membership.joining
        and turn.now >= replica.sleep.requested_until
    )


def _is_quiet(turn: Turn, replica: Replica) -> bool:
    """Return whether the leader's log has rested for long enough. A member that is starting or
    copying needs a running leader, and an election would restart its transfer."""
    rest = limits.PAUSE_AFTER << replica.process.rejections
    return (
        replica.state != "idle"
        and turn.now >= replica.process.written_at + rest
        and turn.now >= replica.membership.progressed_at + 2 * limits.PAUSE_AFTER
    )


def _awake(turn: Turn) -> list[Replica]:
    return [turn.state.replicas[incarnation] for incarnation in sorted(turn.state.awake)]


def _others(turn: Turn, pause: rounds.Pause) -> list[Peer]:
    """Return the other members, beginning with those that have confirmed most recently."""
    others = [peer for peer in pause.record.peers if peer != turn.me]
    return sorted(others, key=lambda peer: -pause.confirmed.get(peer, 0))


# --- stopping the local process -------------------------------------------------------------------


def _begin(turn: Turn, replica: Replica, pause: rounds.Pause) -> None:
    """Notify the workers. One that has a request under way sends ``ResumeNeeded`` before its
    acknowledgement, which ends the pause before it has begun."""
    process.fire(turn, replica, "pause")
    replica.process.pause = pause
    gates.refresh(turn, replica)
    advance(turn, replica)


def _signal(turn: Turn, replica: Replica, pause: rounds.Pause) -> None:
    if pause.needed_at or pause.order or not _may_pause(turn, replica):
        _abandon(turn, replica, pause)
    elif gates.acknowledged(turn, replica):
        pause.signalled = True
        voters = tuple(sorted(map(pause.record.node_id, pause.record.members)))
        turn.act(Pause(replica.incarnation, replica.process.run, voters, pause.end))


def on_paused(turn: Turn, paused: ProcessPaused) -> None:
    replica = turn.state.replicas.get(paused.incarnation)
    if replica is None or (replica.process.run, replica.process.state) != (paused.run, "pausing"):
        return
    pause = replica.process.pause
    assert pause is not None
    if paused.end is None:
        _abandon(turn, replica, pause)
        return
    process.fire(turn, replica, "suspended")
    pause.end, pause.since = paused.end, turn.now
    if pause.leader != turn.me:
        _respond(turn, replica, pause)
    elif not (pause.needed_at or pause.order):
        # From now on the followers need an order to run again, even if this process ends.
        replica.process.maybe_paused = frozenset(_others(turn, pause))
        turn.decide("paused", replica, "nobody writes to it", "P80")
        _request(turn, replica, pause, _others(turn, pause))
    advance(turn, replica)


def _abandon(turn: Turn, replica: Replica, pause: rounds.Pause) -> None:
    """End a pause whose process was never stopped."""
    if pause.leader != turn.me:
        assert pause.end is not None
        turn.send(
            pause.leader, PauseResponse(replica.incarnation, pause.end, pause.asked_at, False)
        )
    _finish(turn, replica)


def _finish(turn: Turn, replica: Replica) -> None:
    """Return to ``ready``. The workers then check the leadership again, with a barrier."""
    process.fire(turn, replica, "resume")
    gates.refresh(turn, replica)
    note_write(turn, replica)


# --- the followers --------------------------------------------------------------------------------


def on_request(turn: Turn, sender: Peer, request: PauseRequest) -> None:
    """Confirm a pause, begin it, or refuse it. A member that has no data does not respond, since
    it needs no leader until it requests a copy. Nor does one whose start is queued, or that has yet
    to learn that the database is awake. A node that returns has many of those, and its rejections
    would resume them all at once on the other members."""
    replica = turn.state.replicas.get(request.incarnation)
    if replica is None or (replica.membership.lost and not replica.process.runs):
        return
    if replica.process.queued is not None or replica.sleep.resting:
        return
    pause = replica.process.pause
    if pause is not None and (pause.leader, pause.end) == (sender, request.end):
        pause.asked_at = max(pause.asked_at, request.at)
        if replica.process.state != "pausing":
            _respond(turn, replica, pause)
    elif pause is None and _follows(replica, sender) and _may_pause(turn, replica):
        _begin(
            turn, replica, rounds.Pause(sender, replica.record, request.end, asked_at=request.at)
        )
    else:
        turn.send(sender, PauseResponse(replica.incarnation, request.end, request.at, False))


def _follows(replica: Replica, leader: Peer) -> bool:
    """Return whether this member follows no other leader. It knows none if it has missed the first
    request, and so has run on while its leader was stopped."""
    election = replica.process.election
    return election is not None and election.leader in (leader, "")


def _respond(turn: Turn, replica: Replica, pause: rounds.Pause) -> None:
    """Respond to the leader's last request. A member that is waiting to resume refuses, because
    each further promise would put that off."""
    assert pause.end is not None
    stays = replica.process.state == "paused" and not pause.order
    if stays:
        replica.process.promised_until = turn.now + limits.PAUSE_PROMISE
        replica.process.maybe_paused = frozenset()
    turn.send(pause.leader, PauseResponse(replica.incarnation, pause.end, pause.asked_at, stays))


def promised(turn: Turn, replica: Replica) -> bool:
    """Return whether no rqlited of this replica may be continued or started yet (P80)."""
    return turn.now < replica.process.promised_until


def on_boot(turn: Turn, replica: Replica) -> None:
    """Keep the promise that the node's previous process may have made a moment ago."""
    if replica.record.phase == "active" and len(replica.record.members) > 1:
        replica.process.promised_until = turn.now + limits.PAUSE_PROMISE


# --- the leader's confirmations -------------------------------------------------------------------


def _request(turn: Turn, replica: Replica, pause: rounds.Pause, peers: list[Peer]) -> None:
    assert pause.end is not None
    pause.asked_at = turn.now
    for peer in peers:
        turn.send(peer, PauseRequest(replica.incarnation, pause.end, turn.now))


def _confirm(turn: Turn, replica: Replica, pause: rounds.Pause, since: int) -> None:
    """Request confirmations that are not older than ``since``, unless that has just been done. A
    bare majority is enough, but if the last request is still open, all members get the next one."""
    others = _others(turn, pause)
    unanswered = _confirmed_at(pause) < pause.asked_at
    if unanswered and turn.now >= pause.asked_at + limits.PAUSE_RETRY:
        _request(turn, replica, pause, others)
    elif pause.asked_at < since:
        _request(turn, replica, pause, others if unanswered else others[: pause.record.quorum - 1])


def _confirmed_at(pause: rounds.Pause) -> int:
    """Return the latest time after which a majority, the leader included, was paused, or 0."""
    times, needed = sorted(pause.confirmed.values(), reverse=True), pause.record.quorum - 1
    return times[needed - 1] if len(times) >= needed else 0


def on_response(turn: Turn, sender: Peer, response: PauseResponse) -> None:
    """Count a confirmation, or resume after a rejection. A response names the time of its request,
    so a late one counts for that time, and no request ever has to time out."""
    replica = turn.state.replicas.get(response.incarnation)
    if replica is None:
        return
    pause = replica.process.pause
    if not replica.process.suspended:
        if response.paused:
            _release(turn, replica, sender)
        return
    assert pause is not None
    ours = (pause.leader, pause.end) == (turn.me, response.end)
    if not (ours and pause.since <= response.at <= turn.now and pause.record.counts(sender)):
        return
    if response.paused:
        pause.confirmed[sender] = max(pause.confirmed.get(sender, 0), response.at)
        if len(pause.confirmed) == len(pause.record.members) - 1:
            replica.process.rejections = 0
    elif not pause.refused_at:
        pause.refused_at = turn.now
        replica.process.rejections = min(replica.process.rejections + 1, limits.PAUSE_REJECTIONS)
        _need(turn, replica, pause)
    advance(turn, replica)


def on_member_active(turn: Turn, replica: Replica) -> None:
    """Send the request to all members, because one of them may be running or starting, or may
    suspect this leader. That member then pauses or refuses, and the others keep their leader."""
    pause = replica.process.pause
    if pause is not None and (pause.leader, replica.process.state) == (turn.me, "paused"):
        _request(turn, replica, pause, _others(turn, pause))


def check_leader(turn: Turn, replica: Replica) -> None:
    """As a paused follower, have the leader's node show that it is reachable, which its rqlited
    cannot. A candidate that is cut off from that node would otherwise depose it."""
    pause = replica.process.pause
    if pause is not None and pause.leader != turn.me:
        turn.send(pause.leader, ReplicaStatusRequest(replica.incarnation))


# --- reads ----------------------------------------------------------------------------------------


def on_read(turn: Turn, read: ReadPaused) -> None:
    """Have a read confirmed. If this member is no paused leader, the worker gets no response, since
    the gate that says so is on its way."""
    replica = turn.state.replicas.get(read.incarnation)
    pause = replica.process.pause if replica is not None else None
    if replica is None or pause is None or pause.leader != turn.me:
        return
    waiting = pause.reads.get((read.worker, read.strong))
    if waiting is None or waiting.token != read.token:
        since = turn.now if read.strong else turn.now - limits.PAUSE_LEASE
        waiting = pause.reads[read.worker, read.strong] = rounds.PausedRead(read.token, since)
    if replica.process.state == "paused" and not pause.order:
        # Renew the lease when half of it is over, so that a busy reader never waits.
        renewal = waiting.since if read.strong else waiting.since + limits.PAUSE_LEASE // 2
        if _confirmed_at(pause) < max(renewal, pause.since):
            _confirm(turn, replica, pause, renewal)
        _release_reads(turn, replica, pause)


def _release_reads(turn: Turn, replica: Replica, pause: rounds.Pause) -> None:
    confirmed_at = _confirmed_at(pause)
    for (worker, strong), read in sorted(pause.reads.items()):
        if confirmed_at and confirmed_at >= read.since:
            del pause.reads[worker, strong]
            turn.act(ReadConfirmed(worker, replica.incarnation, read.token))


# --- resuming -------------------------------------------------------------------------------------


def on_needed(turn: Turn, needed: ResumeNeeded) -> None:
    replica = turn.state.replicas.get(needed.incarnation)
    if replica is None or not replica.process.suspended:
        return
    pause = replica.process.pause
    assert pause is not None
    if pause.leader != turn.me:
        turn.send(pause.leader, ResumeRequest(replica.incarnation))
    _need(turn, replica, pause)
    advance(turn, replica)


def on_resume_request(turn: Turn, sender: Peer, request: ResumeRequest) -> None:
    replica = turn.state.replicas.get(request.incarnation)
    if replica is None:
        turn.send(sender, ResumeOrder(request.incarnation, turn.now))
        return
    pause = replica.process.pause
    if pause is not None and replica.process.suspended and pause.leader == turn.me:
        _need(turn, replica, pause)
        advance(turn, replica)
    else:
        _release(turn, replica, sender)


def _release(turn: Turn, replica: Replica, peer: Peer) -> None:
    """Resume a member that has missed the end of its pause. During a campaign it has to wait for
    its turn, or the members that continue together could split their votes."""
    if replica.process.state == "resuming":
        replica.process.maybe_paused |= {peer}
    else:
        turn.send(peer, ResumeOrder(replica.incarnation, turn.now))


def _need(turn: Turn, replica: Replica, pause: rounds.Pause) -> None:
    """Note that rqlited is needed. A leader campaigns only if a majority is still paused, because
    it would otherwise depose the leader that the others have elected."""
    pause.needed_at = pause.needed_at or turn.now
    leads = (pause.leader, replica.process.state) == (turn.me, "paused")
    if leads and not _is_short(turn, pause) and not _has_majority(pause):
        _confirm(turn, replica, pause, pause.needed_at)


def _is_short(turn: Turn, pause: rounds.Pause) -> bool:
    return turn.now < pause.since + limits.SHORT_PAUSE


def _has_majority(pause: rounds.Pause) -> bool:
    return _confirmed_at(pause) >= max(pause.since, pause.needed_at - limits.PAUSE_LEASE)


def take_over(turn: Turn, replica: Replica) -> None:
    """Campaign as a paused follower, because this member has won a pre-vote."""
    pause = replica.process.pause
    assert pause is not None
    pause.order = "campaign"
    replica.process.maybe_paused = frozenset(_others(turn, pause))
    advance(turn, replica)


def on_support(turn: Turn, replica: Replica, candidate: Peer) -> None:
    """Notify a candidate that this supporter is paused. A candidate that runs cannot know that, and
    responds with an order. The time 0 is before any pause, so this confirms nothing."""
    pause = replica.process.pause
    if pause is not None and pause.end is not None and candidate != turn.me:
        turn.send(candidate, PauseResponse(replica.incarnation, pause.end, 0, True))


def on_resume_order(turn: Turn, sender: Peer, order: ResumeOrder) -> None:
    replica = turn.state.replicas.get(order.incarnation)
    if replica is None or not replica.process.suspended:
        turn.send(sender, Resumed(order.incarnation))
        return
    pause = replica.process.pause
    assert pause is not None
    if _ends_promise(pause, sender, order):
        replica.process.promised_until = 0
    pause.order = pause.order or "continue"
    advance(turn, replica)


def _ends_promise(pause: rounds.Pause, sender: Peer, order: ResumeOrder) -> bool:
    """Return whether an order shows that the leader serves no more reads from this pause. An order
    that is older than the last request belongs to an earlier pause."""
    return sender == pause.leader and order.at >= pause.asked_at


def on_member_resumed(turn: Turn, sender: Peer, resumed: Resumed) -> None:
    replica = turn.state.replicas.get(resumed.incarnation)
    if replica is not None and not replica.process.suspended:
        replica.process.maybe_paused -= {sender}


def advance(turn: Turn, replica: Replica) -> None:
    """Take the next step of a pause, if it is due. This may be called at any time."""
    pause = replica.process.pause
    if pause is None:
        return
    if replica.process.state == "pausing" and not pause.signalled:
        _signal(turn, replica, pause)
    if replica.process.state != "paused":
        return
    if pause.leader == turn.me and not pause.order:
        _release_reads(turn, replica, pause)
        _decide(turn, replica, pause)
    if pause.order and promised(turn, replica):
        turn.state.timers.set("resume", replica.incarnation, replica.process.promised_until)
    elif pause.order == "continue":
        turn.act(Resume(replica.incarnation, replica.process.run, campaign=False))
        _finish(turn, replica)
        resume_others(turn, replica)
    elif pause.order == "campaign" and _campaigns(turn) < turn.state.config.starts:
        process.fire(turn, replica, "campaign")
        pause.since = turn.now
        turn.act(Resume(replica.incarnation, replica.process.run, campaign=True))
        turn.after("resume", replica.incarnation, limits.RESUME_STEP)


def _decide(turn: Turn, replica: Replica, pause: rounds.Pause) -> None:
    """Choose how a leader resumes, if it has to. After a rejection it waits only a moment for a
    majority, because the member that has refused may be the only one that is left."""
    if not pause.needed_at:
        return
    give_up_at = pause.refused_at + limits.PAUSE_PROMISE
    if _is_short(turn, pause):
        pause.order = "continue"
    elif _has_majority(pause):
        # On a strained node the need waits, and reads are confirmed meanwhile.
        if not overload.strained(turn.state, replica.record.creation.app):
            pause.order = "campaign"
    elif pause.refused_at and turn.now >= give_up_at:
        pause.order = "continue"
    elif pause.refused_at:
        turn.state.timers.set("resume", replica.incarnation, give_up_at)
    if pause.order:
        because = "a member has refused the pause" if pause.refused_at else "its rqlited is needed"
        turn.decide("resumed", replica, because, "P80")


def _campaigns(turn: Turn) -> int:
    """Return how many elections of resumes are under way on this node. They are limited as starts
    are, because too many at once would all time out."""
    replicas = turn.state.replicas
    return sum(replicas[key].process.state == "resuming" for key in turn.state.awake)


def on_resumed(turn: Turn, resumed: ProcessResumed) -> None:
    """Resume a bare majority, now that the requests for their votes wait for them. Those members
    are too few to elect one another."""
    replica = turn.state.replicas.get(resumed.incarnation)
    if replica is None or (replica.process.run, replica.process.state) != (resumed.run, "resuming"):
        return
    pause = replica.process.pause
    assert pause is not None
    # If this member takes over, the old leader is the least likely to respond.
    others = sorted(_others(turn, pause), key=lambda peer: peer == pause.leader)
    pause.ordered = frozenset(others[: pause.record.quorum - 1])
    for peer in sorted(pause.ordered):
        turn.send(peer, ResumeOrder(replica.incarnation, turn.now))


def on_leader(turn: Turn, replica: Replica) -> None:
    """End a resume, because rqlited has logged a leader. A stopped process logs nothing, so if it
    counts as paused, somebody else has continued it, and it must confirm nothing more."""
    pause = replica.process.pause
    if pause is not None and replica.process.state == "resuming":
        _end_campaign(turn, replica, pause)
    elif pause is not None:
        _leave(turn, replica, pause)
    else:
        _poll_soon(turn)


def on_timer(turn: Turn, replica: Replica) -> None:
    """Go on after a promise has ended, or repeat the orders of a campaign. A start that has waited
    for the promise needs nothing here, because starts are admitted after every step."""
    pause = replica.process.pause
    if pause is None:
        return
    waited = turn.now - pause.since
    if replica.process.state != "resuming":
        advance(turn, replica)
    elif waited < limits.RESUME_TIMEOUT:
        resume_others(turn, replica)
        turn.after("resume", replica.incarnation, min(waited, limits.RESUME_TIMEOUT - waited))
    else:
        _end_campaign(turn, replica, pause)


def _end_campaign(turn: Turn, replica: Replica, pause: rounds.Pause) -> None:
    _finish(turn, replica)
    for peer in sorted(replica.process.maybe_paused - pause.ordered):
        turn.send(peer, ResumeOrder(replica.incarnation, turn.now))
    _advance_campaigns(turn)


def _advance_campaigns(turn: Turn) -> None:
    """Begin the campaigns that have waited for their turn, the oldest need first."""
    waiting = [
        (pause.needed_at, replica.incarnation)
        for replica in _awake(turn)
        if (pause := replica.process.pause) is not None and (pause.order or pause.needed_at)
    ]
    for _, incarnation in sorted(waiting):
        advance(turn, turn.state.replicas[incarnation])


def _leave(turn: Turn, replica: Replica, pause: rounds.Pause) -> None:
    """Continue without an order. The other members may not learn of that in any other way."""
    replica.process.maybe_paused = frozenset(_others(turn, pause))
    pause.order = pause.order or "continue"
    advance(turn, replica)


def resume_others(turn: Turn, replica: Replica) -> None:
    """Order the members that may still be paused to continue, unless this member is paused, or
    has yet to request its votes. The others would elect one of themselves meanwhile."""
    pause = replica.process.pause
    if pause is None or pause.ordered:
        for peer in sorted(replica.process.maybe_paused.intersection(replica.record.peers)):
            turn.send(peer, ResumeOrder(replica.incarnation, turn.now))


# --- repairs --------------------------------------------------------------------------------------


def review(turn: Turn) -> None:
    """Repair what lost messages and failed nodes have left. This runs with each heartbeat, and
    sends nothing for a database whose members have all confirmed its pause."""
    for replica in _awake(turn):
        pause = replica.process.pause
        if pause is None or replica.process.state != "paused":
            resume_others(turn, replica)
        elif not liveness.is_live(turn, pause.leader) or _members_changed(replica, pause):
            # Without a leader, the database could neither be repaired nor hibernate.
            _leave(turn, replica, pause)
        elif pause.leader == turn.me:
            _request_missing(turn, replica, pause)
    _advance_campaigns(turn)
    _poll_soon(turn)


def _members_changed(replica: Replica, pause: rounds.Pause) -> bool:
    return pause.record.stamp != replica.record.stamp


def _request_missing(turn: Turn, replica: Replica, pause: rounds.Pause) -> None:
    """Repeat the request to the live members that have not confirmed it, and so may run alone."""
    missing = [peer for peer in _others(turn, pause) if peer not in pause.confirmed]
    if missing := [peer for peer in missing if liveness.is_live(turn, peer)]:
        _request(turn, replica, pause, missing)


def on_heartbeat(turn: Turn, sender: Peer, before: PeerView | None) -> None:
    """Handle the restart of another node, which has forgotten its part in all pauses."""
    view = turn.state.peers.get(sender)
    if before is None or view is None or view.process == before.process:
        return
    for replica in _awake(turn):
        pause = replica.process.pause
        if pause is not None and pause.leader == sender:
            _leave(turn, replica, pause)
        elif pause is not None:
            pause.confirmed.pop(sender, None)
