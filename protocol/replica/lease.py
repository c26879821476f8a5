"""One lease between two nodes covers the default reads of all databases that one of them leads.

A leader's files have every acknowledged write unless another member has been elected. Raft's timers
never expire, so every election needs the support of a majority of the members' nodes
(:mod:`protocol.replica.election`). A leader's node therefore knows that nobody else leads while a
majority *vouches* for it (P80):

1. A worker that has reads requests a lease. Its node sends a request to a bare majority.
2. The response lists all databases in which its sender follows the requester. For each, the sender
   *promises* to support no other candidate for :data:`protocol.limits.LEASE_PROMISE`.
3. The requester counts the lease from the time of its request, and for a shorter time than the
   promise. So only the rates of the clocks matter, and a late response does no harm.

The leader's own lease is a promise too, because its workers may read under it. That one ends early
once they have all acknowledged that the member no longer leads.

Writes and strong reads go through Raft's log, and do not depend on any of this. Nor does a default
read that gets no lease: it is then run as a strong read.

See ``specs/design/hibernation.md#leases``.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from protocol import limits
from protocol.cluster.liveness import is_live
from protocol.ids import Peer
from protocol.local import gates, overload
from protocol.state.replica import Replica
from protocol.state.rounds import Election
from protocol.turn import Turn
from protocol.wire.messages import LeaseRequest, LeaseResponse
from protocol.workers import LeaseGranted, LeaseWanted

ANYBODY: Final = "?"
"""This value takes the place of a peer id after a restart, when the node no longer knows to whom
it may just have promised a lease, or whose candidacy it may have supported."""

# --- promises -------------------------------------------------------------------------------------


def on_boot(turn: Turn, replica: Replica) -> None:
    """At boot, assume that this member has just promised a lease and supported a candidate. Neither
    is stored, and the node's previous process may have done both."""
    if replica.record.phase == "active" and len(replica.record.members) > 1:
        _promise(replica, ANYBODY, turn.now + limits.LEASE_PROMISE)
        note_support(turn, replica, ANYBODY)


def _promise(replica: Replica, leader: Peer, until: int) -> None:
    process = replica.process
    process.promised_to = leader
    process.promised_until = max(process.promised_until, until)


def promised_to(turn: Turn, replica: Replica) -> Peer:
    """Return the node that may still serve reads under a lease that this member has promised, or an
    empty string. That can be this node itself, or ``ANYBODY`` after a restart."""
    process = replica.process
    if turn.now >= process.promised_until:
        return ""
    if process.promised_to == turn.me and not replica.leads and gates.acknowledged(turn, replica):
        return ""
    return process.promised_to


def revoke(turn: Turn, replica: Replica) -> None:
    """Have the workers give up their lease, because this member no longer leads."""
    if replica.process.promised_to == turn.me and turn.now < replica.process.promised_until:
        gates.refresh(turn, replica)


def note_support(turn: Turn, replica: Replica, candidate: Peer, named: Peer = "") -> None:
    """Note that this member has supported ``candidate``, and so must promise no lease to another
    member while that support can be used. The election may still be under way when this member
    hears from a previous leader again.

    The leader that the response has ``named`` is exempt, because that response counts only if the
    leader has stepped down. Earlier support no longer counts against the candidate. If it wins,
    only a member that has followed it can replace it, and that cancels the member's campaign."""
    until = turn.now + limits.SUPPORT_BINDS + leader_timeout(turn)
    opposed_until = replica.process.opposed_until
    opposed_until.update({peer: until for peer in replica.record.peers if peer != named})
    opposed_until.pop(candidate, None)


def support_usable_until(turn: Turn, requested_at: int) -> int:
    """Return the last time at which a candidate may begin its campaign, if it requested its
    pre-vote at ``requested_at``."""
    return requested_at + limits.SUPPORT_USABLE + leader_timeout(turn)


def leader_timeout(turn: Turn) -> int:
    """Return how long a check of a leader may take (µs): the longest ``leader_timeout`` of any live
    node. If each node used its own, a candidate with a longer one could use support that has
    expired, and one with a shorter one would give up before its supporters had responded."""
    announced = [
        view.leader_timeout for peer, view in turn.state.peers.items() if is_live(turn, peer)
    ]
    return max([turn.state.config.leader_timeout, *announced])


def _may_vouch(turn: Turn, replica: Replica, election: Election) -> bool:
    """Return whether this member may promise a lease to its leader, which may be itself. It may not
    while it checks that leader, so that its last promise has ended by the time that the check
    fails. Nor may it while its support for another candidate lasts."""
    is_opposed = turn.now < replica.process.opposed_until.get(election.leader, 0)
    return replica.process.runs and election.state in ("following", "leading") and not is_opposed


def _name(replica: Replica) -> str:
    """Return the text that identifies a database in a ``LeaseResponse``. It includes the version of
    the list of members, so that a majority is counted only among members that agree on that list
    and its generation."""
    stamp = replica.record.stamp
    return f"{replica.incarnation} {stamp.generation} {stamp.epoch} {stamp.sequence}"


def led_by(turn: Turn, leader: Peer) -> Iterator[tuple[Replica, Election]]:
    """Yield the awake local replicas whose Raft leader is on the node ``leader``, each with its
    election state."""
    for incarnation in sorted(turn.state.awake):
        replica = turn.state.replicas[incarnation]
        election = replica.process.election
        if election is not None and election.leader == leader:
            yield replica, election


def on_request(turn: Turn, sender: Peer, request: LeaseRequest) -> None:
    names: list[str] = []
    for replica, election in led_by(turn, sender):
        if _may_vouch(turn, replica, election):
            _promise(replica, sender, turn.now + limits.LEASE_PROMISE)
            names.append(_name(replica))
    for start in range(0, len(names), limits.LEADERS_PAGE):
        page = tuple(names[start : start + limits.LEADERS_PAGE])
        turn.send(sender, LeaseResponse(request.at, page))


# --- the leader's node ----------------------------------------------------------------------------


def _vouched(election: Election) -> dict[Peer, int]:
    assert election.leadership is not None
    return election.leadership.vouched


def on_wanted(turn: Turn, wanted: LeaseWanted) -> None:
    """Handle a worker's request for a read lease, by requesting one from a bare majority of the
    members. Those that have granted one most recently are preferred. If the worker has to repeat
    its request, all members are asked."""
    replica = turn.state.replicas.get(wanted.incarnation)
    if replica is None or (election := replica.process.election) is None or not replica.leads:
        return
    record = replica.record
    requested = turn.state.leases_requested
    if record.quorum == 1:
        _grant(turn, [(replica, election)])
        return
    others = [member.peer for member in record.joined if member.peer != turn.me]
    others.sort(key=lambda peer: (peer in turn.state.degraded, -_vouched(election).get(peer, 0)))
    shared = overload.stretched(turn.state, limits.LEASE_SHARED)
    for peer in others if wanted.again else others[: record.quorum - 1]:
        requested_at = requested.get(peer, 0)
        # Reads of many databases share one request.
        if requested_at < election.since or turn.now >= requested_at + shared:
            requested[peer] = turn.now
            turn.send(peer, LeaseRequest(turn.now))


def on_response(turn: Turn, sender: Peer, response: LeaseResponse) -> None:
    names = set(response.databases)
    vouched: list[tuple[Replica, Election]] = []
    for replica, election in led_by(turn, turn.me):
        # A response to an older request may be about an earlier term of this member.
        if _name(replica) in names and election.since <= response.at <= turn.now:
            _vouched(election)[sender] = max(_vouched(election).get(sender, 0), response.at)
            vouched.append((replica, election))
    _grant(turn, vouched)


def _vouched_at(turn: Turn, replica: Replica, election: Election) -> int:
    """Return the time from which this leader's lease counts: the latest time such that a majority,
    this node included, has granted a request sent then or later. Return 0 if there is none."""
    record = replica.record
    times = [at for peer, at in _vouched(election).items() if record.counts(peer)]
    times = sorted([turn.now, *times], reverse=True)
    return times[record.quorum - 1] if len(times) >= record.quorum else 0


def _grant(turn: Turn, led: list[tuple[Replica, Election]]) -> None:
    """Grant the workers a read lease for each of the ``led`` databases for which a majority
    vouches. A database whose gate is closed gets none, so that a worker's acknowledgement of the
    closed gate shows that it has no lease."""
    granted = defaultdict[int, list[str]](list)
    for replica, election in led:
        at = _vouched_at(turn, replica, election)
        if at and replica.gate.open and _may_vouch(turn, replica, election):
            _promise(replica, turn.me, at + limits.LEASE_PROMISE)
            granted[at + limits.READ_LEASE].append(replica.incarnation)
    for until, incarnations in granted.items():
        turn.act(LeaseGranted(until, tuple(incarnations)))
