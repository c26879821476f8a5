"""Starts every Raft election. Raft's own timers are set to ten years, and never expire.

``TimeoutNow`` (Raft dissertation, §3.10) makes a member campaign at once. It changes when an
election begins, never who may win it, so no rule here protects a write. But it skips Raft's
pre-vote (§9.6), and would depose a live leader. So the nodes hold the pre-vote themselves:

1. A member becomes a candidate when its rqlited knows no leader, or when it *suspects* its leader.
   It sends a request to all members.
2. A member responds to one candidate at a time. It names the leader that it follows, checks that
   leader, and responds again if the check fails. A member that leads does not respond.
3. A response supports the candidate if it names no leader, or one that has responded too. With the
   support of a majority, its own included, the candidate campaigns.
4. A second campaign would end the first. So the candidate keeps notifying the members, and they
   wait until it has won, has given up, or falls silent.

:mod:`protocol.charts.election` has the states. All timeouts grow with the node's own lag, and
double after a failed campaign or a late response, so that slow machines elect a leader too.

A round has a token and a deadline, so an old response never counts. Rounds are repeated until the
member follows a leader that it does not suspect: a few at once, and then at random intervals, as
Raft's timer would do it. Leases rest on this pre-vote (:mod:`protocol.replica.lease`): a member
goes on naming a leader for as long as it has promised that, and so does the leader's own node.

Nothing tells a follower that its leader has gone, because a paused leader is silent too. It checks
its leader when a request is slow or fails, when the leader's node is down, and when that node says
that it does not lead. So that it does say so, each follower's node lists with each heartbeat the
databases in which it follows.

If the nodes cannot exchange messages, but their Raft ports are reachable, no pre-vote succeeds. A
candidate then *deposes* the leader through those ports, waits until all leases have ended, and
campaigns.

One live leader is replaced on purpose: that on an unhealthy node, if the healthy members are a
majority (P78). Below its disk reserve it would reject every write. For this *leadership transfer*
the healthy followers hold pre-votes one after the other, in which the leader is not checked.
A healthy leader can request such a pre-vote, and then responds to it
(:mod:`protocol.replica.handover`).

See ``specs/design/hibernation.md#elections``."""

from __future__ import annotations

from collections import defaultdict

from attrs import evolve

from protocol import limits
from protocol.charts.election import ELECTION
from protocol.cluster import health, liveness, maintenance
from protocol.effects import Campaign, CheckLeader, Depose
from protocol.ids import Peer, derived
from protocol.inputs import CampaignEnded, Deposed, LeaderChanged, LeaderChecked, LeaderSuspected
from protocol.local import overload
from protocol.replica import handover, lease, pause
from protocol.state.node import PeerView
from protocol.state.replica import Replica
from protocol.state.rounds import Election, ElectionBackoff, ElectionRound, Leadership
from protocol.turn import Turn
from protocol.wire.messages import Following, PreVoteRequest, PreVoteResponse, TransferRequest
from protocol.wire.records import enough


def _fire(turn: Turn, replica: Replica, event: str, work: ElectionRound | None = None) -> None:
    """Send an event to the election's state machine, and reset what belonged to the old state.
    ``work`` becomes the current round and sets the timer, and what a leader knew of its followers
    is discarded."""
    election = replica.process.election
    assert election is not None
    election.state = turn.advance(ELECTION, election.state, event)
    election.round = work
    election.leadership = Leadership() if election.state == "leading" else None
    if work is None:
        turn.cancel("election", replica.incarnation)
    else:
        turn.state.timers.set("election", replica.incarnation, work.until)


def _running(replica: Replica) -> Election | None:
    """Return the replica's election state if its rqlited is up and could vote in Raft, or else
    None."""
    election = replica.process.election
    runs = (
        (replica.process.runs or replica.process.state == "snapshotting")
        and election is not None
        and election.state != "starting"
    )
    return election if runs else None


def _timeout(turn: Turn, election: Election, base: int) -> int:
    """Return the timeout ``base`` (µs), lengthened by this node's lag and by the election's
    backoff. It has an upper limit, because leases assume that a pre-vote ends within a known
    time."""
    timeout = overload.stretched(turn.state, base) << election.backoff.doublings
    return min(timeout, base << limits.ELECTION_DOUBLINGS)


def _new_round(turn: Turn, election: Election, candidate: Peer, token: int) -> ElectionRound:
    until = turn.now + _timeout(turn, election, limits.PRE_VOTE_WINDOW)
    return ElectionRound(candidate, token, turn.now, until)


def _new_token(turn: Turn) -> int:
    turn.state.probes += 1
    return turn.state.probes


def _jitter(turn: Turn, replica: Replica) -> int:
    """Return a time below ``ELECTION_RETRY`` that differs between members and between calls."""
    return int(derived(replica.incarnation.encode(), turn.me, turn.now), 16) % limits.ELECTION_RETRY


def _retry_delay(turn: Turn, replica: Replica) -> int:
    return limits.ELECTION_RETRY + _jitter(turn, replica)


# --- what rqlited reports -------------------------------------------------------------------------


def on_leader(turn: Turn, changed: LeaderChanged) -> None:
    replica = turn.state.replicas.get(changed.incarnation)
    if (
        replica is None
        or replica.process.run != changed.run
        or (election := replica.process.election) is None
    ):
        return
    started = election.state == "starting"
    early_round = election.round
    replica.process.voters_current = False
    lease.revoke(turn, replica)
    if started:
        _fire(turn, replica, "started")
    elif election.state == "following":
        _fire(turn, replica, "doubt")
    elif election.state == "leading":
        _fire(turn, replica, "step_down")

    election.leader = changed.leader.partition(".")[0]
    if election.leader:
        election.since = turn.now
        election.leaders_seen += 1
        _accept_leader(turn, replica, election)
        if election.invited_until:
            election.invited_until = 0
            # Announce the node's new number of leaders at once. With the old number, the other
            # nodes would hand over too many leaders to it.
            turn.broadcasts.append(liveness.heartbeat(turn))
        turn.cancel("transfer", replica.incarnation)
        _schedule_transfer(turn, replica)
    elif started:
        _on_started(turn, replica, election, early_round)
    elif election.state == "waiting":
        # An election may be under way, so wait before a pre-vote.
        window = _timeout(turn, election, limits.PRE_VOTE_WINDOW)
        turn.after("election", replica.incarnation, window)


def _accept_leader(turn: Turn, replica: Replica, election: Election) -> None:
    election.suspects = False
    election.backoff = ElectionBackoff()
    _fire(turn, replica, "win" if election.leader == turn.me else "follow")


def _on_started(
    turn: Turn, replica: Replica, election: Election, early_round: ElectionRound | None
) -> None:
    """Take the first step towards a leader, now that rqlited is up and knows none. Support
    ``early_round``, a pre-vote that another member began during the start, if it is still open.
    Otherwise begin a pre-vote."""
    if election.joins:
        # A member that joins usually has a leader, and only does not know it yet.
        election.backoff.next_round_at = turn.now + _retry_delay(turn, replica)
    if early_round is None or turn.now >= early_round.until:
        _continue(turn, replica, election)
    else:
        work = _new_round(turn, election, early_round.candidate, early_round.token)
        _fire(turn, replica, "support", work)
        _respond(turn, replica, work, "")


# --- noticing that a leader has gone --------------------------------------------------------------


def on_suspected(turn: Turn, suspected: LeaderSuspected) -> None:
    if (replica := turn.state.replicas.get(suspected.incarnation)) is not None:
        suspect(turn, replica)


def suspect(turn: Turn, replica: Replica) -> None:
    """Check whether the database still has a working leader, because a request is slow or has
    failed. A leader checks its followers, and a follower holds a pre-vote, which checks the
    leader."""
    election = _running(replica)
    if election is None or _was_just_checked(turn, election.leader):
        return
    if election.state == "leading":
        pause.check_followers(turn, replica)
    elif election.state == "following" and _has_slot(turn, election):
        _request_votes(turn, replica, election)
    elif election.state == "following":
        _suspect_soon(turn, replica, election)


def _was_just_checked(turn: Turn, leader: Peer) -> bool:
    """Return whether to skip the check of a leader, because some database's leader on the same node
    was checked a moment ago.

    Checks are skipped only while this node lags. All requests are slow then, and a check for each
    would add to the load. Even a failed check counts, because on a starved machine all of them may
    fail. The skipping ends when the other node's messages stop, so it hardly delays the failovers
    from a node that has died."""
    state = turn.state
    since = state.leader_checked_at.get(leader, 0)
    if leader != turn.me:
        since = min(since, state.last_message_at.get(leader, 0))
    return turn.now < since + overload.stretched(state, limits.CHECK_LASTS) - limits.CHECK_LASTS


def review(turn: Turn) -> None:
    """Look for leaders that are gone although no request has failed, because a database without a
    leader can neither be repaired nor hibernate. With each heartbeat, this suspects the leaders on
    nodes that are down, and asks the live nodes whether they still lead."""
    followed = defaultdict[Peer, list[str]](list)
    for incarnation in sorted(turn.state.awake):
        replica = turn.state.replicas[incarnation]
        election = _running(replica)
        if election is None or election.leader in ("", turn.me):
            continue
        if liveness.is_live(turn, election.leader):
            followed[election.leader].append(incarnation)
        else:
            _suspect_soon(turn, replica, election)
    for leader, incarnations in followed.items():
        _send_following(turn, leader, incarnations)


def _send_following(turn: Turn, leader: Peer, incarnations: list[str]) -> None:
    for start in range(0, len(incarnations), limits.LEADERS_PAGE):
        turn.send(leader, Following(tuple(incarnations[start : start + limits.LEADERS_PAGE])))


def _suspect_soon(turn: Turn, replica: Replica, election: Election) -> None:
    """Mark the leader as suspected, and hold a pre-vote after a random delay, so that the pre-votes
    of many databases are spread out."""
    election.suspects = True
    if election.state == "following":
        _fire(turn, replica, "doubt")
        turn.after("election", replica.incarnation, _jitter(turn, replica))


def on_following(turn: Turn, sender: Peer, following: Following) -> None:
    """Check the list of databases in which ``sender`` takes this node for the leader, and notify it
    of each that this node does not lead."""
    for incarnation in following.incarnations:
        replica = turn.state.replicas.get(incarnation)
        election = _running(replica) if replica is not None else None
        if election is None or election.state != "leading":
            turn.send(sender, PreVoteResponse(incarnation, 0, votes=False))


def step_aside(turn: Turn, replica: Replica) -> None:
    """Notify the other members that this one does not lead. They may still follow its previous run,
    or support its campaign, and would otherwise wait for a timeout."""
    _send_to_others(turn, replica, PreVoteResponse(replica.incarnation, 0, votes=False))


def on_heartbeat(turn: Turn, sender: Peer, before: PeerView | None) -> None:
    """If the sender has restarted, ask it whether it still leads the databases in which this node
    follows it. Also schedule any takeovers from unhealthy leaders, since each heartbeat may change
    which nodes are healthy."""
    view = turn.state.peers.get(sender)
    if before is not None and view is not None and view.process != before.process:
        followed = [replica.incarnation for replica, _ in lease.led_by(turn, sender)]
        _send_following(turn, sender, followed)
    schedule_transfers(turn)


# --- from one round to the next -------------------------------------------------------------------


def on_timeout(turn: Turn, replica: Replica) -> None:
    if (election := _running(replica)) is None:
        return
    work = election.round
    if work is None:
        _continue(turn, replica, election)
    elif election.state == "deposing":
        because = "a majority has no leader, and their nodes do not respond to pre-votes"
        _campaign(turn, replica, election, because)
    elif election.state == "campaigning" and turn.now < work.until:
        _send_notice(turn, replica, election)
    else:
        _end_round(turn, replica, election, work)


def _end_round(turn: Turn, replica: Replica, election: Election, work: ElectionRound) -> None:
    """End a pre-vote or campaign that has brought no new leader, whether it was this member's or
    another's. Adjust the backoff, and go on to the next step."""
    backoff = election.backoff
    if election.state == "pre_voting":
        answered = backoff.needs_longer or enough(work.responses, replica.record)
        backoff.unanswered_rounds = 0 if answered else backoff.unanswered_rounds + 1
    elif election.state == "campaigning":
        # Leave the next round to the others, one of which may have a longer log.
        backoff.unanswered_rounds = 0
        backoff.next_round_at = turn.now + _retry_delay(turn, replica)
        step_aside(turn, replica)
    elif backoff.needs_longer and backoff.doublings > 1:
        # The lowest id wins a tie, so two members that cannot win could take turns for ever.
        backoff.next_round_at = max(backoff.next_round_at, turn.now + _jitter(turn, replica))
    if backoff.needs_longer:
        backoff.needs_longer = False
        backoff.doublings = min(backoff.doublings + 1, limits.ELECTION_DOUBLINGS)
    _fire(turn, replica, "end_round")
    _continue(turn, replica, election)


def _continue(turn: Turn, replica: Replica, election: Election) -> None:
    """Take the next step of a member that is between two rounds: follow its leader if it does not
    suspect it, wait for the backoff, or begin a pre-vote."""
    if election.leader and not election.suspects:
        _fire(turn, replica, "follow")
    elif turn.now < election.backoff.next_round_at:
        turn.state.timers.set("election", replica.incarnation, election.backoff.next_round_at)
    elif not _has_slot(turn, election):
        delay = limits.PRE_VOTE_WINDOW + _jitter(turn, replica)
        turn.after("election", replica.incarnation, delay)
    else:
        unanswered = election.backoff.unanswered_rounds
        if unanswered >= overload.stretched(turn.state, limits.UNANSWERED_ROUNDS):
            _depose(turn, replica, election)
        _request_votes(turn, replica, election)


def _has_slot(turn: Turn, election: Election) -> bool:
    """Return whether this node may begin another round.

    When a node stops, all its databases need a leader at once. On a node that lags, their rounds
    would delay each other's responses beyond the deadline, so they take turns. The first election
    of a run does not wait, because its start has already been admitted."""
    if not overload.lags(turn.state) or not election.leaders_seen:
        return True
    elections = (_running(turn.state.replicas[awake]) for awake in turn.state.awake)
    states = [other.state for other in elections if other is not None and other.leaders_seen]
    return states.count("pre_voting") + states.count("campaigning") < limits.ELECTIONS_AT_ONCE


# --- as a candidate -------------------------------------------------------------------------------


def _request_votes(turn: Turn, replica: Replica, election: Election) -> None:
    backoff = election.backoff
    if election.state == "waiting":
        backoff.rounds += 1
    if backoff.rounds >= limits.PRE_VOTE_ROUNDS:
        backoff.next_round_at = turn.now + _retry_delay(turn, replica)
    if _yields(turn, replica, election):
        if election.state == "waiting":
            turn.after("election", replica.incarnation, limits.PRE_VOTE_WINDOW)
        if not election.leader:
            step_aside(turn, replica)
        return
    work = _new_round(turn, election, turn.me, _new_token(turn))
    _send_to_others(turn, replica, PreVoteRequest(replica.incarnation, work.token, election.leader))
    _take_part(turn, replica, election, work)


def _send_to_others(
    turn: Turn, replica: Replica, message: PreVoteRequest | PreVoteResponse
) -> None:
    for member in replica.record.joined:
        if member.peer != turn.me:
            turn.send(member.peer, message)


def _yields(turn: Turn, replica: Replica, election: Election) -> bool:
    """Return whether this member skips its turn as a candidate, because its node should lead only
    if no other can (R68, P78). It skips only a few rounds, since its log may be the only one that
    can win."""
    if not maintenance.yields(turn) or len(replica.record.joined) == 1:
        return False
    others_can_elect = _others_can_elect(turn, replica)
    return election.backoff.rounds < (limits.YIELDED_ROUNDS if others_can_elect else 3)


def _others_can_elect(turn: Turn, replica: Replica) -> bool:
    """Return whether the other members that are fit to lead are a majority, and at least one of
    them is not being decommissioned. They may need several rounds to elect a leader, because a
    candidate with a shorter log loses."""
    others = health.fit_to_lead(turn, [peer for peer in replica.record.peers if peer != turn.me])
    stays = any(not maintenance.is_decommissioning(turn, peer) for peer in others)
    return stays and enough(others, replica.record)


def on_response(turn: Turn, sender: Peer, response: PreVoteResponse) -> None:
    replica = turn.state.replicas.get(response.incarnation)
    if replica is None or (election := _running(replica)) is None:
        return
    work = election.round
    if work is not None and election.state == "pre_voting" and _is_current(work, response):
        election.round = evolve(work, responses={**work.responses, sender: response})
        supporters = _supporters(election.round)
        if turn.me in supporters and enough(supporters, replica.record):
            _campaign(turn, replica, election, *_reason(turn, replica, election))
        return
    if response.token and election.state not in ("following", "leading"):
        # The response has arrived after its round had ended, so the timeouts are too short.
        election.backoff.needs_longer = True
    if work is None and sender == election.leader != turn.me:
        # This member's leader has stepped down. Its node repeats that with each heartbeat, so the
        # backoff still applies.
        _suspect_soon(turn, replica, election)
        _continue(turn, replica, election)
    elif work is not None and sender == work.candidate and not (response.token or work.token):
        # The candidate has given up its campaign.
        _end_round(turn, replica, election, work)


def _is_current(work: ElectionRound, response: PreVoteResponse) -> bool:
    return work.token == response.token


def _supporters(work: ElectionRound) -> set[Peer]:
    """Return the members that support the round's candidate. Their rqlited runs, and they name no
    leader, or one that has responded too and so no longer leads."""
    responses = work.responses
    return {
        peer
        for peer, response in responses.items()
        if response.votes and (not response.leader or response.leader in responses)
    }


def _reason(turn: Turn, replica: Replica, election: Election) -> tuple[str, str]:
    """Return why this member campaigns, for the log, and the number of the protocol rule that
    applies, if any."""
    if _successors(turn, replica) and election.leader in turn.state.degraded:
        return f"its leader on {election.leader} is degraded", "P82"
    if _successors(turn, replica):
        return f"its leader on {election.leader} is unhealthy", "P78"
    if turn.now < election.invited_until:
        return f"its leader on {election.leader} hands over", ""
    if election.leader:
        return f"the leader on {election.leader} has ended, or a majority cannot reach it", ""
    return "a majority knows no leader", ""


def _campaign(
    turn: Turn, replica: Replica, election: Election, because: str, rule: str = ""
) -> None:
    """Make this member's rqlited campaign."""
    work = election.round
    assert work is not None
    until = turn.now + _timeout(turn, election, limits.CAMPAIGN_TIMEOUT)
    _fire(turn, replica, "campaign", evolve(work, until=until, check=0))
    election.suspects = True
    election.backoff.needs_longer = True
    lease.note_support(turn, replica, turn.me)
    turn.decide("election started", replica, because, rule)

    delay = _timeout(turn, election, limits.CAMPAIGN_DELAY)
    deadline = min(turn.now + delay, lease.support_usable_until(turn, work.began))
    others = _supporters(work) - {turn.me}
    addresses = tuple(member.address for member in replica.record.joined if member.peer in others)
    run = replica.process.run
    turn.act(
        Campaign(replica.incarnation, run, work.token, deadline, election.leaders_seen, addresses)
    )
    _send_notice(turn, replica, election)


def _send_notice(turn: Turn, replica: Replica, election: Election) -> None:
    """Notify the other members that this member is still campaigning, and set the timer for the
    next notice. The interval does not grow with this node's lag, because the timeouts of the other
    members do not."""
    _send_to_others(turn, replica, PreVoteRequest(replica.incarnation, 0, election.leader))
    turn.after("election", replica.incarnation, limits.CAMPAIGN_NOTICE)


def on_campaign_ended(turn: Turn, ended: CampaignEnded) -> None:
    replica = turn.state.replicas.get(ended.incarnation)
    if replica is None or (election := _running(replica)) is None:
        return
    work = election.round
    if work is not None and election.state == "campaigning" and work.token == ended.token:
        _end_round(turn, replica, election, work)


def _depose(turn: Turn, replica: Replica, election: Election) -> None:
    """Have the runtime end the current term through the members' Raft ports, because their nodes do
    not respond to pre-votes. That takes several handshakes, so the count of unanswered rounds
    restarts at 1, which delays the next such attempt."""
    election.backoff.unanswered_rounds = 1
    record = replica.record
    addresses = tuple(member.address for member in record.joined if member.peer != turn.me)
    timeout = _timeout(turn, election, limits.RAFT_PORT_TIMEOUT)
    turn.act(
        Depose(replica.incarnation, replica.process.run, addresses, record.quorum - 1, timeout)
    )


def on_deposed(turn: Turn, deposed: Deposed) -> None:
    """Schedule a campaign, now that the old term has been ended through the Raft ports. It waits
    until the members' lease promises to the old leader have expired. Their nodes need a moment to
    notice that they have no leader, so the wait is twice as long as a promise."""
    replica = turn.state.replicas.get(deposed.incarnation)
    if replica is None or replica.process.run != deposed.run:
        return
    election = _running(replica)
    if election is None or election.state not in ("waiting", "pre_voting", "supporting"):
        return
    if election.backoff.unanswered_rounds:
        until = turn.now + 2 * limits.LEASE_PROMISE
        work = ElectionRound(turn.me, _new_token(turn), turn.now, until)
        _fire(turn, replica, "end_round")
        _fire(turn, replica, "depose", work)


# --- as a member that responds --------------------------------------------------------------------


def on_request(turn: Turn, sender: Peer, request: PreVoteRequest) -> None:
    replica = turn.state.replicas.get(request.incarnation)
    if replica is None or not replica.record.counts(sender):
        return
    election = _running(replica)
    if not request.token:
        _on_notice(turn, replica, sender)
    elif election is None:
        _on_early_request(turn, replica, sender, request)
    elif election.state == "leading":
        handover.on_pre_vote(turn, replica, sender, request)
        if not request.leader:
            pause.resume(turn, replica)
    elif _is_just_elected(turn, election) and election.leader not in (sender, request.leader):
        # The sender has started late, or has yet to learn of the election.
        pass
    elif election.round is not None and election.state == "pre_voting" and turn.me < sender:
        # Of two concurrent candidates, the one with the lower id goes on. Send this member's
        # request again, since the sender may have missed it before it was woken.
        token = election.round.token
        turn.send(sender, PreVoteRequest(replica.incarnation, token, election.leader))
    elif _is_free_for(election, sender, request):
        _take_part(turn, replica, election, _new_round(turn, election, sender, request.token))


def _is_just_elected(turn: Turn, election: Election) -> bool:
    return bool(election.leader) and turn.now < election.since + limits.ELECTION_RETRY


def _is_free_for(election: Election, sender: Peer, request: PreVoteRequest) -> bool:
    """Return whether this member may take part in the sender's pre-vote. It may if it is in no
    round, in its own pre-vote, or in an earlier round of the sender. If it supports another
    candidate, it may switch only to a lower id, and only while it still checks its leader."""
    work = election.round
    if work is None or election.state == "pre_voting" or (work.check and sender < work.candidate):
        return True
    return work.candidate == sender and work.token != request.token


def _on_notice(turn: Turn, replica: Replica, candidate: Peer) -> None:
    """Handle the notice that ``candidate`` is campaigning. This member leaves any pre-vote in which
    it takes part, and waits for that campaign, because a second campaign would end it."""
    election = _running(replica)
    if election is not None and election.state in ("waiting", "pre_voting", "supporting"):
        election.backoff.needs_longer = True
        _fire(turn, replica, "support", _new_round(turn, election, candidate, 0))


def _take_part(turn: Turn, replica: Replica, election: Election, work: ElectionRound) -> None:
    """Enter a round, which may be this member's own, and respond to its candidate."""
    leader = replica.record.member(election.leader)
    if leader is None:
        _respond(turn, replica, work, "")
    elif work.candidate in _successors(turn, replica):
        # Renew no lease promise to the unhealthy leader, even if the response still has to name it
        # because of an earlier one.
        lease.note_support(turn, replica, work.candidate)
        _respond(turn, replica, work, "")
    elif work.candidate == turn.me and turn.now < election.invited_until:
        # The leader is going to respond itself. A check would find it alive, and end the round.
        _respond(turn, replica, work, leader.peer)
    elif leader.peer == work.candidate:
        # The candidate no longer leads. If it cannot win, this member has to be the next one.
        election.suspects = election.suspects or not _is_just_elected(turn, election)
        _respond(turn, replica, work, leader.peer)
    else:
        _respond(turn, replica, work, leader.peer)
        timeout = overload.stretched(turn.state, lease.leader_timeout(turn))
        work = evolve(work, check=_new_token(turn), until=work.until + timeout)
        run = replica.process.run
        turn.act(CheckLeader(replica.incarnation, run, work.check, leader.address, timeout))
        turn.state.leader_checked_at[leader.peer] = turn.now
    if election.state == "following":
        _fire(turn, replica, "doubt")
    _fire(turn, replica, "pre_vote" if work.candidate == turn.me else "support", work)


def _respond(turn: Turn, replica: Replica, work: ElectionRound, leader: Peer) -> None:
    """Respond to a round's candidate, and name the ``leader`` that this member follows, or none if
    that is empty.

    While a lease promise lasts, the response still names the node that has it. If that may be this
    node itself, no response is sent, because any response says that its sender serves no reads."""
    promised_to = lease.promised_to(turn, replica)
    if promised_to in (turn.me, lease.ANYBODY):
        return
    named = leader or promised_to
    if work.candidate != turn.me:
        lease.note_support(turn, replica, work.candidate, named)
    turn.send(work.candidate, PreVoteResponse(replica.incarnation, work.token, True, named))


def _on_early_request(turn: Turn, replica: Replica, sender: Peer, request: PreVoteRequest) -> None:
    """Handle a pre-vote while this member's rqlited is not up. The response gives no support, but
    shows that this node is reachable and does not lead. If rqlited is starting, a second response
    follows once it is up."""
    if lease.promised_to(turn, replica) not in (turn.me, lease.ANYBODY):
        turn.send(sender, PreVoteResponse(request.incarnation, request.token, votes=False))
    election = replica.process.election
    if election is None or election.state != "starting":
        return
    work = election.round
    if work is None or turn.now >= work.until or sender <= work.candidate:
        election.round = _new_round(turn, election, sender, request.token)
        if _joins_without_a_vote(replica, election):
            _respond(turn, replica, election.round, "")


def _joins_without_a_vote(replica: Replica, election: Election) -> bool:
    """Return whether this member is joining, and already counts for the record's majority although
    Raft does not count it yet. That is so while it joins an odd number of voters. Its rqlited is
    not up before a leader has admitted it, so it has to support a pre-vote at once, or no leader
    might ever be elected."""
    return election.joins and replica.process.runs and len(replica.record.joined) % 2 == 0


def on_checked(turn: Turn, checked: LeaderChecked) -> None:
    replica = turn.state.replicas.get(checked.incarnation)
    if replica is None or (election := _running(replica)) is None:
        return
    work = election.round
    if work is None or work.check != checked.token:
        if not checked.leads and not _is_just_elected(turn, election):
            # The check has failed after its round had ended, so the timeouts are too short.
            election.backoff.needs_longer = True
        return
    election.round = evolve(work, check=0)
    if not checked.leads:
        election.suspects = True
        _respond(turn, replica, work, "")
    elif election.leader:
        _accept_leader(turn, replica, election)


# --- leadership transfer --------------------------------------------------------------------------


def _successors(turn: Turn, replica: Replica) -> list[Peer]:
    """Return the members that may take over from an unhealthy or degraded leader, in the order in
    which they try. The list is empty if the leader should stay. A hash spreads a node's databases
    over the other nodes."""
    election = _running(replica)
    record = replica.record
    if election is None or health.should_lead(turn, election.leader):
        return []
    healthy = health.fit_to_lead(turn, [member.peer for member in record.joined])
    healthy.sort(key=lambda peer: derived(record.incarnation.encode(), peer))
    healthy.sort(key=lambda peer: maintenance.is_decommissioning(turn, peer))
    return healthy if enough(healthy, record) else []


def schedule_transfers(turn: Turn) -> None:
    if turn.state.unhealthy or turn.state.degraded:
        for incarnation in sorted(turn.state.awake):
            _schedule_transfer(turn, turn.state.replicas[incarnation])


def _schedule_transfer(turn: Turn, replica: Replica) -> None:
    successors = _successors(turn, replica)
    if turn.me in successors and not turn.state.timers.is_set("transfer", replica.incarnation):
        turn.after("transfer", replica.incarnation, successors.index(turn.me) * limits.RANK_DELAY)


def on_transfer(turn: Turn, replica: Replica) -> None:
    """Hold a pre-vote, because it is this member's turn to take over from an unhealthy or degraded
    leader.

    The pre-vote fails while that leader's lease lasts, but the members then stop renewing it, so
    the next one succeeds. A member that does not serve misses its turn, since it may lack entries,
    and would depose the leader only to lose."""
    successors = _successors(turn, replica)
    election = replica.process.election
    if election is None or turn.me not in successors:
        return
    turn.after("transfer", replica.incarnation, len(successors) * limits.RANK_DELAY)
    if replica.steady and election.round is None and _has_slot(turn, election):
        _request_votes(turn, replica, election)


def on_transfer_request(turn: Turn, sender: Peer, request: TransferRequest) -> None:
    """Hold a pre-vote, because the leader wants to hand over to this member."""
    replica = turn.state.replicas.get(request.incarnation)
    if replica is None or (election := _running(replica)) is None or election.leader != sender:
        return
    may_lead = health.takes_copies(turn, turn.me) and not turn.state.stopping
    if may_lead and replica.steady:
        election.invited_until = turn.now + limits.PRE_VOTE_WINDOW
        if election.state == "following":
            _request_votes(turn, replica, election)
