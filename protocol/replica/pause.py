"""Pauses the Raft group of a database that nobody uses, and checks a leader's followers (P81).

An idle Raft group spends nearly all its CPU time on the leader's empty ``AppendEntries``. So the
leader's node stops its rqlited with SIGSTOP, which silences the followers too. Raft's timers never
expire (:mod:`protocol.replica.election`), so a resume is only a SIGCONT. The runtime sends it by
itself as soon as anybody needs the process, and reports that afterwards. Nothing is stored or sent
to other nodes, and no read or write depends on whether a process is paused.

A paused leader replicates nothing, and a leader without timers never notices that it is cut off. So
its node *checks the followers* through their Raft ports: with each pause, when a query is slow, and
with each heartbeat while the leader is in use. The result decides between three things:

- The leader steps down if no majority responds, or if a voter has a later term. That ends the
  writes that wait in it. This is etcd's ``CheckQuorum``.
- The leader runs while a follower that responds lacks entries.
- Otherwise it may be paused. A follower that has not responded, or was degraded, is checked again
  with each heartbeat of its node.

See ``specs/design/hibernation.md#pausing``.
"""

from __future__ import annotations

from protocol import limits
from protocol.cluster import epochs
from protocol.effects import CheckFollowers, Pause, Resume, StepDown
from protocol.ids import Peer
from protocol.inputs import FollowersChecked, FollowerState, UsageChanged
from protocol.local import gates, overload
from protocol.state.replica import Replica
from protocol.state.rounds import FollowerCheck, Leadership
from protocol.turn import Turn
from protocol.wire.records import enough


def on_usage(turn: Turn, usage: UsageChanged) -> None:
    replica = turn.state.replicas.get(usage.incarnation)
    if replica is None or replica.process.run != usage.run or replica.process.state == "none":
        return
    if usage.in_use:
        gates.resume_idle_checks(turn, replica)
    replica.process.paused_at = 0
    replica.process.unused_since = 0 if usage.in_use else turn.now
    _pause_if_unused(turn, replica)


def on_timer(turn: Turn, replica: Replica) -> None:
    """Check the followers again if one of them was behind, and otherwise try again to pause the
    replica."""
    leadership = _leadership(replica)
    if leadership is not None and _is_behind(turn, leadership.followers):
        check_followers(turn, replica)
    else:
        _pause_if_unused(turn, replica)


def _pause_if_unused(turn: Turn, replica: Replica) -> None:
    """Pause the replica if nobody uses it, or try again later if that is not possible now. A
    database with one member is never paused, because its idle Raft group sends no messages
    anyway."""
    process = replica.process
    if process.paused or not process.unused_since or len(replica.record.members) == 1:
        return
    if not _may_pause(replica):
        turn.after("pause", replica.incarnation, limits.PAUSE_RETRY)
        return
    # The pause does not wait for the check. Running leaders take CPU time from the node that checks
    # them, so once there were enough of them, none would ever be paused.
    leadership = _leadership(replica)
    if leadership is None or not _is_behind(turn, leadership.followers):
        _pause(turn, replica)
    check_followers(turn, replica)


def _may_pause(replica: Replica) -> bool:
    """Return whether the replica may be paused: it serves, and no sleep, change of members or copy
    is under way. The check of the followers would not notice the copy of a candidate for
    membership, which has no Raft address yet, and a pause would interrupt it."""
    record = replica.record
    membership = replica.membership
    copies = len(record.joined) < len(record.members) or membership.joining
    return replica.steady and membership.change is None and not copies


def _pause(turn: Turn, replica: Replica) -> None:
    replica.process.paused_at = turn.now
    turn.act(Pause(replica.incarnation, replica.process.run, stops=replica.leads))


def resume(turn: Turn, replica: Replica) -> None:
    """Resume the replica if it is paused, because another member needs Raft messages from its
    leader. It is paused again once it is unused."""
    if replica.process.paused:
        turn.act(Resume(replica.incarnation, replica.process.run))


# --- checking the followers -----------------------------------------------------------------------


def _leadership(replica: Replica) -> Leadership | None:
    """Return what this member knows of its followers, or None unless its rqlited leads."""
    election = replica.process.election
    return election.leadership if election is not None and replica.process.runs else None


def check_followers(turn: Turn, replica: Replica) -> None:
    """If this member leads, have the runtime check through their Raft ports whether its followers
    are reachable and have caught up. Only one check runs at a time."""
    leadership = _leadership(replica)
    if leadership is None or leadership.follower_check is not None:
        return
    followers = [member for member in replica.record.joined if member.peer != turn.me]
    if not followers:
        return
    turn.state.probes += 1
    peers = tuple(member.peer for member in followers)
    timeout = overload.stretched(turn.state, limits.RAFT_PORT_TIMEOUT)
    leadership.follower_check = FollowerCheck(turn.state.probes, turn.now, timeout, peers)
    addresses = tuple(member.address for member in followers)
    run = replica.process.run
    turn.act(CheckFollowers(replica.incarnation, run, turn.state.probes, addresses, timeout))


def on_followers_checked(turn: Turn, checked: FollowersChecked) -> None:
    replica = turn.state.replicas.get(checked.incarnation)
    if replica is None or (leadership := _leadership(replica)) is None:
        return
    check = leadership.follower_check
    if check is None or check.token != checked.token:
        return
    leadership.follower_check = None
    leadership.followers = dict(zip(check.peers, checked.states, strict=True))
    unused_since = replica.process.unused_since
    timeout = overload.stretched(turn.state, limits.RAFT_PORT_TIMEOUT)
    because = _why_deposed(replica, leadership.followers)
    if not because:
        turn.state.leader_checked_at[turn.me] = turn.now
    if because and check.timeout < timeout:
        # This node has become slower during the check, and may itself have missed the responses.
        check_followers(turn, replica)
    elif because:
        turn.decide("leader steps down", replica, because, "P81")
        turn.act(StepDown(replica.incarnation, replica.process.run, timeout))
        # Check an unused leader again later, in case it has failed to step down.
        turn.after("pause", replica.incarnation, limits.PAUSE_RETRY)
    elif _is_behind(turn, leadership.followers):
        resume(turn, replica)
        turn.after("pause", replica.incarnation, limits.PAUSE_RETRY)
    elif 0 < unused_since <= check.began and _may_pause(replica):
        if not replica.process.paused:
            _pause(turn, replica)
    elif replica.process.paused and check.began < unused_since:
        # The log may have grown since this check began.
        check_followers(turn, replica)
    else:
        _pause_if_unused(turn, replica)


def _is_behind(turn: Turn, followers: dict[Peer, FollowerState]) -> bool:
    """Return whether a follower lacks entries or has a later term, so that the leader must not stay
    paused. A running leader learns of a voter's later term through Raft. Degraded followers do not
    count, because they may never catch up, and would keep all their leaders running (P82)."""
    states = [state for peer, state in followers.items() if peer not in turn.state.degraded]
    return "behind" in states or "later term" in states


def _is_voter(replica: Replica, peer: Peer) -> bool:
    """Return whether ``peer`` is known to be a voter in Raft's configuration. Only a voter's later
    term makes the leader step down: a removed member raises its term with each campaign, and would
    depose the only leader that can repair it."""
    return replica.process.voters_current and peer not in epochs.voteless(replica)


def _why_deposed(replica: Replica, followers: dict[Peer, FollowerState]) -> str:
    """Return why this member cannot go on leading, or an empty string."""
    if any(state == "later term" and _is_voter(replica, peer) for peer, state in followers.items()):
        return "another member has begun a later term"
    # A member that has joined during the check counts as reachable.
    reachable = [peer for peer in replica.record.peers if followers.get(peer) != "unreachable"]
    return "" if enough(reachable, replica.record) else "no majority responds at its Raft ports"


def on_heartbeat(turn: Turn, sender: Peer) -> None:
    """Schedule a new check of the followers for each local leader whose follower on ``sender`` was
    not up to date at the last check. The checks are spread out, because each takes new connections,
    and may resume its leader."""
    if sender in turn.state.degraded:
        return
    delay = 0
    for incarnation in sorted(turn.state.awake):
        replica = turn.state.replicas[incarnation]
        leadership = _leadership(replica)
        if leadership is not None and leadership.followers.get(sender, "current") != "current":
            if not turn.state.timers.is_set("followers", incarnation):
                turn.after("followers", incarnation, delay)
            delay += limits.RECHECK_INTERVAL


def review(turn: Turn) -> None:
    """With each heartbeat, check the followers of each local leader that is in use. A leader that
    has lost its majority may hold a request that another member has forwarded, and no worker of
    this node would report that request as slow."""
    for incarnation in sorted(turn.state.awake):
        replica = turn.state.replicas[incarnation]
        if not replica.process.unused_since:
            check_followers(turn, replica)
