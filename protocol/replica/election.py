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

See ``specs/design/hibernation.md#elections``."""

from __future__ import annotations

from collections import defaultdict

from protocol import limits
from protocol.cluster import health, liveness, maintenance
from protocol.effects import Campaign, CheckLeader, Depose
from protocol.ids import Peer, derived
from protocol.inputs import Deposed, LeaderChanged, LeaderChecked, LeaderSuspected
from protocol.replica import admission, lease, overload, pause
from protocol.state.node import PeerView
from protocol.state.replica import Replica
from protocol.state.rounds import Election
from protocol.turn import Turn
from protocol.wire.messages import Following, PreVoteRequest, PreVoteResponse
from protocol.wire.records import enough


def on_leader(turn: Turn, changed: LeaderChanged) -> None:
    replica = turn.state.replicas.get(changed.incarnation)
    if (
        replica is None
        or replica.process.run != changed.run
        or (election := replica.process.election) is None
    ):
        return
    started, leader = not election.raft_running, changed.leader.partition(".")[0]
    if started:
        # Raft begins to run as soon as the snapshot is restored.
        admission.note_restored(turn, replica)
    lease.revoke(turn, replica)
    if leader:
        replica.process.election = Election(
            raft_running=True, leader=leader, leads=leader == turn.me, since=turn.now
        )
        turn.cancel("election", replica.incarnation)
        turn.cancel("transfer", replica.incarnation)
        _schedule_transfer(turn, replica)
        return
    election.raft_running, election.leader, election.leads = True, "", False
    if started and election.joins:
        # A member that joins usually has a leader, and only does not know it yet.
        election.next_round_at = turn.now + _retry_delay(turn, replica)
    if started and election.candidate:
        _respond(turn, replica, election, "")
    elif started:
        _continue(turn, replica, election)
    elif not election.candidate:
        # An election may be under way, so wait before a pre-vote.
        turn.after("election", replica.incarnation, limits.PRE_VOTE_WINDOW)


def _running(replica: Replica) -> Election | None:
    """Return the state of the election if this member could vote now, or else None."""
    election = replica.process.election
    runs = (
        (replica.process.runs or replica.process.state == "snapshotting")
        and election is not None
        and election.raft_running
    )
    return election if runs else None


# --- noticing that a leader has gone --------------------------------------------------------------


def on_suspected(turn: Turn, suspected: LeaderSuspected) -> None:
    if (replica := turn.state.replicas.get(suspected.incarnation)) is not None:
        suspect(turn, replica)


def suspect(turn: Turn, replica: Replica) -> None:
    """Check the leader, because a request is slow or has failed. A strained node rarely does so,
    because all its requests are slow, and the checks add to its load."""
    if (election := _running(replica)) is None:
        return
    due = turn.now >= max(election.since, election.suspected_at) + limits.STRAINED_CHECK
    if not due and overload.strained(turn.state):
        return
    election.suspected_at = turn.now
    if election.leads:
        pause.check_followers(turn, replica)
    elif election.leader and not (election.candidate or election.suspects):
        _request_votes(turn, replica, election)


def review(turn: Turn) -> None:
    """Find the leaders that have gone although no request has failed. Without one, a database could
    neither be repaired nor hibernate. This runs with each heartbeat."""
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
    """Hold a pre-vote after a random time, so that those of many databases are spread out."""
    election.suspects = True
    if not turn.state.timers.is_set("election", replica.incarnation):
        turn.after("election", replica.incarnation, _jitter(turn, replica))


def on_following(turn: Turn, sender: Peer, following: Following) -> None:
    """Notify a follower of the databases that this node does not lead."""
    for incarnation in following.incarnations:
        replica = turn.state.replicas.get(incarnation)
        election = _running(replica) if replica is not None else None
        if election is None or not election.leads:
            turn.send(sender, PreVoteResponse(incarnation, 0, votes=False))


def step_aside(turn: Turn, replica: Replica) -> None:
    """Notify the other members that this one does not lead. They may still follow its previous run,
    and would otherwise wait for a request to fail."""
    for member in replica.record.joined:
        if member.peer != turn.me:
            turn.send(member.peer, PreVoteResponse(replica.incarnation, 0, votes=False))


def on_heartbeat(turn: Turn, sender: Peer, before: PeerView | None) -> None:
    """Handle the restart of a leader's node, and schedule the leadership transfers that are due.
    With any heartbeat, a leader's node may have become unhealthy, or a majority healthy again."""
    view = turn.state.peers.get(sender)
    if before is not None and view is not None and view.process != before.process:
        followed = [replica.incarnation for replica, _ in lease.led_by(turn, sender)]
        _send_following(turn, sender, followed)
    if turn.state.unhealthy:
        for incarnation in sorted(turn.state.awake):
            _schedule_transfer(turn, turn.state.replicas[incarnation])


# --- as a candidate -------------------------------------------------------------------------------


def on_timeout(turn: Turn, replica: Replica) -> None:
    """End the current round, whoever its candidate is."""
    election = replica.process.election
    assert election is not None
    if election.candidate == turn.me:
        answered = enough(election.responses, replica.record)
        election.unanswered_rounds = 0 if answered else election.unanswered_rounds + 1
    election.candidate, election.campaigned, election.check = "", False, 0
    if _running(replica) and (election.suspects or not election.leader):
        _continue(turn, replica, election)


def _continue(turn: Turn, replica: Replica, election: Election) -> None:
    """Take the next step towards a leader, or set the timer for it."""
    if turn.now < election.next_round_at:
        turn.state.timers.set("election", replica.incarnation, election.next_round_at)
    elif election.has_deposed:
        election.has_deposed = False
        election.candidate, election.responses = turn.me, {}
        turn.after("election", replica.incarnation, limits.PRE_VOTE_WINDOW)
        _campaign(turn, replica, election, "a majority has no leader, and their nodes are silent")
    else:
        if election.unanswered_rounds >= limits.UNANSWERED_ROUNDS:
            _depose(turn, replica)
        _request_votes(turn, replica, election)


def _jitter(turn: Turn, replica: Replica) -> int:
    """Return a time below ``ELECTION_RETRY`` that differs between members and between calls."""
    return int(derived(replica.incarnation.encode(), turn.me, turn.now), 16) % limits.ELECTION_RETRY


def _retry_delay(turn: Turn, replica: Replica) -> int:
    return limits.ELECTION_RETRY + _jitter(turn, replica)


def _is_requested(turn: Turn, election: Election) -> bool:
    """Return whether a client's request may be waiting for this database's leader."""
    return election.suspected_at > 0 and turn.now < election.suspected_at + limits.STRAINED_CHECK


def _has_to_wait(turn: Turn, election: Election) -> bool:
    """Return whether this node lags, and already holds as many rounds as it may.

    When a node stops, all its databases need a leader at once. Their rounds would delay each
    other's responses beyond the deadline, and their repetitions would keep it so. So they take
    turns, except for those that clients are waiting for."""
    if not overload.lags(turn.state) or _is_requested(turn, election):
        return False
    elections = (turn.state.replicas[awake].process.election for awake in turn.state.awake)
    rounds = sum(other is not None and other.candidate == turn.me for other in elections)
    return rounds >= overload.start_slots(turn.state)


def _request_votes(turn: Turn, replica: Replica, election: Election) -> None:
    if _has_to_wait(turn, election):
        turn.after("election", replica.incarnation, _retry_delay(turn, replica))
        return
    if election.suspects or not election.leader:
        election.rounds += 1
    if election.rounds >= limits.PRE_VOTE_ROUNDS:
        election.next_round_at = turn.now + _retry_delay(turn, replica)
    turn.after("election", replica.incarnation, limits.PRE_VOTE_WINDOW)
    if _yields(turn, replica, election):
        if not election.leader:
            step_aside(turn, replica)
        return
    turn.state.probes += 1
    election.responses = {}
    request = PreVoteRequest(replica.incarnation, turn.state.probes, election.leader)
    for member in replica.record.joined:
        turn.send(member.peer, request)


def _yields(turn: Turn, replica: Replica, election: Election) -> bool:
    """Return whether this member lets a round pass, because it should lead only if no other member
    can (R68, P78). It does not do so for ever, since its log may be the only one that can win."""
    if not maintenance.yields(turn) or len(replica.record.joined) == 1:
        return False
    others_can_elect = _others_can_elect(turn, replica)
    return election.rounds < (limits.YIELDED_ROUNDS if others_can_elect else 3)


def _others_can_elect(turn: Turn, replica: Replica) -> bool:
    """Return whether the other healthy members are a majority, and one of them is going to stay.
    They may need several rounds, because a candidate with a shorter log loses."""
    others = health.healthy(turn, [peer for peer in replica.record.peers if peer != turn.me])
    stays = any(not maintenance.is_decommissioning(turn, peer) for peer in others)
    return stays and enough(others, replica.record)


def on_response(turn: Turn, sender: Peer, response: PreVoteResponse) -> None:
    replica = turn.state.replicas.get(response.incarnation)
    if replica is None or (election := _running(replica)) is None or election.campaigned:
        return
    if not _is_current(turn, election, response):
        if sender == election.leader and not election.candidate:
            # This member's leader has stepped down. Its node repeats that with each heartbeat, so
            # the backoff still applies.
            election.suspects = True
            _continue(turn, replica, election)
        return
    election.responses[sender] = response
    if _has_majority(turn, replica, election):
        if _successors(turn, replica):
            because = f"its leader on {election.leader} is unhealthy"
            _campaign(turn, replica, election, because, "P78")
        elif election.leader:
            because = f"the leader on {election.leader} has ended, or a majority cannot reach it"
            _campaign(turn, replica, election, because)
        else:
            _campaign(turn, replica, election, "a majority knows no leader")


def _is_current(turn: Turn, election: Election, response: PreVoteResponse) -> bool:
    return (election.candidate, election.token) == (turn.me, response.token)


def _has_majority(turn: Turn, replica: Replica, election: Election) -> bool:
    responses = election.responses
    supporters = {
        peer
        for peer, response in responses.items()
        if response.votes and (not response.leader or response.leader in responses)
    }
    return turn.me in supporters and enough(supporters, replica.record)


def _campaign(
    turn: Turn, replica: Replica, election: Election, because: str, rule: str = ""
) -> None:
    """Make this member's rqlited campaign. The round keeps its deadline. So if this member loses,
    its round ends before those of its supporters, and it is free to respond when one of them
    becomes a candidate. Its own next campaign comes later each time, because on slow disks the
    campaigns of the members could otherwise keep ending each other."""
    election.campaigned, election.suspects = True, True
    backoff = _retry_delay(turn, replica) << min(election.campaigns, limits.CAMPAIGN_DOUBLINGS)
    election.campaigns += 1
    election.next_round_at = turn.now + backoff
    lease.note_support(turn, replica, turn.me)
    turn.decide("election started", replica, because, rule)
    deadline = turn.now + limits.CAMPAIGN_DELAY
    turn.act(Campaign(replica.incarnation, replica.process.run, deadline, election.leader))


def _depose(turn: Turn, replica: Replica) -> None:
    record = replica.record
    addresses = tuple(member.address for member in record.joined if member.peer != turn.me)
    turn.act(Depose(replica.incarnation, replica.process.run, addresses, record.quorum - 1))


def on_deposed(turn: Turn, deposed: Deposed) -> None:
    """Campaign once the promises have ended that the members may have made until now. Their nodes
    need a moment to notice that they have no leader, so the wait is longer than a promise."""
    replica = turn.state.replicas.get(deposed.incarnation)
    if replica is None or replica.process.run != deposed.run:
        return
    election = _running(replica)
    if election is not None and election.unanswered_rounds:
        election.has_deposed, election.unanswered_rounds = True, 0
        election.next_round_at = turn.now + 2 * limits.LEASE_PROMISE
        if not election.candidate:
            _continue(turn, replica, election)


# --- as a member that responds --------------------------------------------------------------------


def on_request(turn: Turn, sender: Peer, request: PreVoteRequest) -> None:
    replica = turn.state.replicas.get(request.incarnation)
    if replica is None or not replica.record.counts(sender):
        return
    if (election := _running(replica)) is None:
        _on_early_request(turn, replica, sender, request)
        return
    if election.leads:
        if not request.leader:
            pause.resume(turn, replica)
        return
    just_elected = election.leader and turn.now < election.since + limits.ELECTION_RETRY
    if just_elected and election.leader not in (sender, request.leader):
        # The sender has started late, or has yet to learn of the election.
        return
    if election.candidate == turn.me and not election.campaigned:
        if turn.me < sender:
            # The sender has to yield. Send it this member's request again, since it may have missed
            # the request before it was woken.
            turn.send(sender, PreVoteRequest(replica.incarnation, election.token, election.leader))
            return
    elif election.candidate and (election.candidate != sender or election.token == request.token):
        return
    election.candidate, election.token, election.check = sender, request.token, 0
    window = limits.PRE_VOTE_WINDOW
    leader = replica.record.member(election.leader)
    if leader is None:
        _respond(turn, replica, election, "")
    elif sender in _successors(turn, replica):
        lease.note_support(turn, replica, sender)
        _respond(turn, replica, election, "")
    elif leader.peer == sender:
        # The sender no longer leads. If it cannot win, this member has to be the next candidate.
        election.suspects = election.suspects or not just_elected
        _respond(turn, replica, election, sender)
    else:
        _respond(turn, replica, election, leader.peer)
        turn.state.probes += 1
        election.check = turn.state.probes
        timeout = turn.state.config.leader_timeout
        who = replica.incarnation, replica.process.run
        turn.act(CheckLeader(*who, election.check, leader.address, timeout))
        window += timeout
    turn.after("election", replica.incarnation, window)


def _respond(turn: Turn, replica: Replica, election: Election, leader: Peer) -> None:
    """Respond to the current candidate. A member that has given up its leader still names the node
    to which it has made a promise. If that is its own node, it does not respond, because any
    response says that its sender serves no reads."""
    promised_to = lease.promised_to(turn, replica)
    if promised_to in (turn.me, lease.ANYBODY):
        return
    named = leader or promised_to
    if not named and election.candidate != turn.me:
        lease.note_support(turn, replica, election.candidate)
    turn.send(election.candidate, PreVoteResponse(replica.incarnation, election.token, True, named))


def _on_early_request(turn: Turn, replica: Replica, sender: Peer, request: PreVoteRequest) -> None:
    """Handle a pre-vote while this member's rqlited is not up. The response shows that this node is
    reachable, and that it does not lead. If rqlited is starting, another follows once it is up."""
    if lease.promised_to(turn, replica) not in (turn.me, lease.ANYBODY):
        turn.send(sender, PreVoteResponse(request.incarnation, request.token, votes=False))
    election = replica.process.election
    if (
        election is not None
        and not election.raft_running
        and sender <= (election.candidate or sender)
    ):
        election.candidate, election.token = sender, request.token
        turn.after("election", replica.incarnation, limits.PRE_VOTE_WINDOW)
        if _joins_without_a_vote(replica, election):
            _respond(turn, replica, election, "")


def _joins_without_a_vote(replica: Replica, election: Election) -> bool:
    """Return whether the record's majority needs this member, although Raft's does not yet. That
    is so while it joins an odd number of voters. Its rqlited is not up before a leader has admitted
    it, so it has to support a pre-vote at once, or the two would wait for each other."""
    return election.joins and replica.process.runs and len(replica.record.joined) % 2 == 0


def on_checked(turn: Turn, checked: LeaderChecked) -> None:
    replica = turn.state.replicas.get(checked.incarnation)
    if replica is None or (election := _running(replica)) is None:
        return
    if election.check != checked.token or not election.candidate:
        return
    election.check = 0
    if not checked.leads:
        election.suspects = True
        _respond(turn, replica, election, "")
    elif election.leader and not election.campaigned:
        election.suspects, election.has_deposed, election.candidate = False, False, ""
        election.rounds = election.unanswered_rounds = election.next_round_at = 0
        turn.cancel("election", replica.incarnation)


# --- leadership transfer --------------------------------------------------------------------------


def _successors(turn: Turn, replica: Replica) -> list[Peer]:
    """Return the members that may take over from an unhealthy leader, in the order in which they
    try. The list is empty if the leader should stay. A hash spreads a node's databases over the
    other nodes."""
    election, record = _running(replica), replica.record
    if election is None or not health.condition(turn, election.leader):
        return []
    healthy = health.healthy(turn, [member.peer for member in record.joined])
    healthy.sort(key=lambda peer: derived(record.incarnation.encode(), peer))
    healthy.sort(key=lambda peer: maintenance.is_decommissioning(turn, peer))
    return healthy if enough(healthy, record) else []


def _schedule_transfer(turn: Turn, replica: Replica) -> None:
    successors = _successors(turn, replica)
    if turn.me in successors and not turn.state.timers.is_set("transfer", replica.incarnation):
        turn.after("transfer", replica.incarnation, successors.index(turn.me) * limits.RANK_DELAY)


def on_transfer(turn: Turn, replica: Replica) -> None:
    """Hold a pre-vote, because it is this member's turn to take over. It fails while a lease lasts,
    but the members renew none after it, so the next turn succeeds. A member that does not serve
    misses its turn, since it may lack entries, and would depose the leader only to lose."""
    successors, election = _successors(turn, replica), replica.process.election
    if election is None or turn.me not in successors:
        return
    turn.after("transfer", replica.incarnation, len(successors) * limits.RANK_DELAY)
    if replica.steady and not election.candidate:
        _request_votes(turn, replica, election)
