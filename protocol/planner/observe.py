"""Turns what a node knows into the input of :mod:`protocol.planner.plan`.

Every timeout and backoff of a membership change is evaluated here, so the planner needs no clock.
A node is *down* when its heartbeats stop, and *dead* after ``replace_after``, or once an operator
has retired it. A member is *lost* if it is dead for a majority, if its node has been unhealthy for
as long (P78), or if it has had no vote for too long.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from attrs import evolve

from protocol import limits
from protocol.cluster import epochs, health, liveness, maintenance, placement
from protocol.cluster.epochs import voteless
from protocol.ids import Peer
from protocol.inputs import Probed
from protocol.planner import plan
from protocol.planner.plan import Group, Rank
from protocol.state.replica import Replica
from protocol.state.rounds import Backoff, RequestedMove
from protocol.turn import Turn
from protocol.wire.records import Member, Record, enough

# --- the planner's input --------------------------------------------------------------------------


def _group(turn: Turn, record: Record, lost: Collection[Peer]) -> Group:
    leaving = [peer for peer in record.peers if maintenance.is_decommissioning(turn, peer)]
    return Group(record, turn.me, epochs.live(turn, record.peers), lost, leaving)


def awake(turn: Turn, replica: Replica) -> Group:
    """Return the planner's input for an awake database, from what the Raft leader's node knows."""
    record = replica.record
    own = replica.membership
    change = replica.membership.change
    group = evolve(
        _group(turn, record, lost(turn, replica)),
        voters=replica.process.voters,
        voteless=voteless(replica),
        dataless=own.absent,
        candidates=tuple(
            m for m in record.members if not m.raft and _expected(turn, replica, m.peer)
        ),
        request=change and change.request,
        may_recruit=change is not None or not _roomless(turn, replica),
        may_hand_over=not backs_off(turn, own.handover),
    )
    if (moving := move(turn, replica)) is not None:
        group = evolve(group, decommissioning=(moving.source.peer,))
    group = evolve(group, ranks=_ranks(turn, group))
    if change is None or change.offers is None:
        return group
    offers = {peer: offer for peer, offer in change.offers.items() if not record.member(peer)}
    rooms = {peer: offer.room for peer, offer in offers.items() if offer.room}
    if moving is not None:
        rooms = {peer: room for peer, room in rooms.items() if peer == moving.target}
    # A candidate has no Raft port yet, and names one in its join request.
    best = (Member(peer, offers[peer].host, 0) for peer in _best(turn, group, rooms))
    return evolve(group, offers=tuple(best))


def move(turn: Turn, replica: Replica) -> RequestedMove | None:
    """Return the requested move of a replica for balancing that this leader is making, or None. A
    move gives way to every repair: it applies only while all nodes concerned are healthy, and none
    is being decommissioned."""
    record = replica.record
    requested = replica.membership.move
    if requested is None or requested.source not in record.members:
        return None
    nodes = {*record.peers, requested.target}
    expired = turn.now >= requested.at + limits.MOVE_WINDOW and not record.member(requested.target)
    if expired or len(nodes) != record.wanted + 1 or lost(turn, replica):
        return None
    return requested if nodes <= {*hosts(turn)} else None


def asleep(
    turn: Turn, record: Record, absent: Collection[Peer] = (), refused: Collection[Peer] = ()
) -> Group:
    """Return the planner's input for a database whose members change by a reconfiguration, which
    usually means that it hibernates.

    ``absent`` lists the members without a usable replica, and ``refused`` the nodes that could not
    take a copy. No offers are requested: every other host is tried, until it refuses."""
    joined = [member.peer for member in record.joined]
    # An unhealthy member reports that it does not run. Its data may be intact, and needs no copy.
    dataless = [
        peer
        for peer in joined
        if peer in absent and (peer in refused or not health.condition(turn, peer))
    ]
    lost = [
        peer
        for peer in joined
        if dead_for_most(turn, record, peer)
        or health.replaceable(turn, peer, record)
        or (peer in absent and peer in refused)
    ]
    group = evolve(
        _group(turn, record, lost), dataless=dataless, joins=False, moved=bool(moved(turn, record))
    )
    rooms = {peer: 1 for peer in hosts(turn) if peer not in joined and peer not in refused}
    # A new member names its address when it has fetched the data.
    offers = tuple(Member(peer, "", 0) for peer in _best(turn, group, rooms))
    return evolve(group, ranks=_ranks(turn, group), offers=offers)


def _ranks(turn: Turn, group: Group) -> dict[Peer, Rank]:
    """Rank the members by their placement, if one of them may have to leave. Among members that are
    equal in health and in how they share zones, the Raft leader leaves last, because it would have
    to hand over."""
    record = group.record
    ranks = dict[Peer, Rank]()
    if len(record.joined) <= record.wanted and not group.lost and not group.decommissioning:
        return ranks
    joined = [member.peer for member in record.joined]
    for peer in joined:
        rank = placement.rank(turn.state, peer, joined)
        leads = group.joins and peer == turn.me
        ranks[peer] = (rank.avoided, rank.same_zone, not leads, rank.load)
    return ranks


def _best(turn: Turn, group: Group, rooms: Mapping[Peer, int]) -> list[Peer]:
    """Return the best nodes for the group's vacancies. ``rooms`` has the free slots of each node
    that could take a replica."""
    record = group.record
    leaving = {*group.lost, *group.decommissioning}
    stay = [
        member.peer for member in (*record.joined, *group.candidates) if member.peer not in leaving
    ]
    return placement.best(turn.state, record.incarnation, rooms, stay, plan.vacancies(group))


def _expected(turn: Turn, replica: Replica, candidate: Peer) -> bool:
    """Return whether a candidate for membership keeps its place, because it may still send a join
    request. It has ``CANDIDATE_TIMEOUT`` for that, since it sends none while its node copies many
    other databases. A dead, decommissioning or unhealthy node loses its place at once."""
    times = replica.membership.requested_at
    if candidate not in times or not liveness.is_live(turn, candidate):
        times[candidate] = turn.now
    useless = leaves(turn, candidate) or health.condition(turn, candidate)
    return not useless and turn.now < times[candidate] + limits.CANDIDATE_TIMEOUT


def _roomless(turn: Turn, replica: Replica) -> bool:
    """Return whether the search for a new member should wait, because no node had room a short time
    ago, and the available nodes are still the same."""
    backoff = replica.membership.offers
    same = turn.now < backoff.until and backoff.live == outsiders(turn, replica.record)
    return same and not _newly_back(turn, replica)


def _newly_back(turn: Turn, replica: Replica) -> bool:
    """Return whether a member that is due to be replaced has come back since the last search for a
    new node. The backoff of that search then no longer applies, because the member's clients fail
    until it is admitted again."""
    return any(member.peer not in replica.membership.returned for member in returned(turn, replica))


def returned(turn: Turn, replica: Replica) -> list[Member]:
    """Return the members that are due to be replaced and have lost their Raft vote, but whose nodes
    are live and healthy again. Members that have reported that they have no data are left out."""
    back = {*health.healthy(turn, lost(turn, replica))} - replica.membership.absent
    return [
        member for member in replica.record.joined if member.peer in back & {*voteless(replica)}
    ]


# --- nodes ----------------------------------------------------------------------------------------


def note_silence(turn: Turn) -> None:
    """Record the time at which each known node was first found down, and forget it for the nodes
    that are live again."""
    down_since = turn.state.down_since
    for peer in turn.state.known:
        if liveness.is_live(turn, peer):
            down_since.pop(peer, None)
        else:
            down_since.setdefault(peer, turn.now)


def is_dead(turn: Turn, peer: Peer) -> bool:
    """Return whether the node is retired, or has been down for ``replace_after``. A node that was
    stopped on purpose gets the time that it has announced (R68)."""
    state = turn.state
    if peer in state.retired:
        return True
    if liveness.is_live(turn, peer) or maintenance.expected(turn, peer):
        return False
    return 0 < state.config.replace_after <= turn.now - state.down_since.get(peer, turn.now)


def leaves(turn: Turn, peer: Peer) -> bool:
    """Return whether the node is dead or being decommissioned, and so will not be a member of any
    database for long."""
    return is_dead(turn, peer) or maintenance.is_decommissioning(turn, peer)


def available(turn: Turn) -> tuple[Peer, ...]:
    """Return the live nodes, without those that are syncing and so promise nothing (P61)."""
    live = epochs.live(turn, turn.state.known)
    peers = turn.state.peers
    return tuple(peer for peer in live if peer == turn.me or not peers[peer].syncing)


def outsiders(turn: Turn, record: Record) -> tuple[Peer, ...]:
    """Return the nodes that are not listed in this record, and could take a new replica of its
    database."""
    return tuple(peer for peer in hosts(turn) if peer not in record.peers)


def hosts(turn: Turn) -> tuple[Peer, ...]:
    """Return the nodes on which an existing database may get a replica. They are live and healthy,
    and not syncing, on probation or being decommissioned."""
    able = [peer for peer in available(turn) if health.takes_copies(turn, peer)]
    return tuple(peer for peer in able if not maintenance.is_decommissioning(turn, peer))


def backs_off(turn: Turn, backoff: Backoff) -> bool:
    """Return whether the backoff still applies. It ends early if the available nodes have
    changed."""
    return turn.now < backoff.until and backoff.live == available(turn)


def next_backoff(turn: Turn, before: Backoff, least: int) -> Backoff:
    """Return the backoff after a further failure. The pause doubles, but begins again at ``least``
    (µs) if the available nodes have changed, or nothing has failed for a long time."""
    live = available(turn)
    again = before.live == live and turn.now < before.until + limits.REPAIR_REPEAT_MAX
    pause = limits.doubled(before.pause, limits.REPAIR_REPEAT_MAX) if again else least
    return Backoff(turn.now + pause, live, pause)


# --- members --------------------------------------------------------------------------------------


def dead_members(turn: Turn, record: Record) -> tuple[Peer, ...]:
    peers = [member.peer for member in record.joined]
    return tuple(
        other for other in peers if is_dead(turn, other) or health.replaceable(turn, other, record)
    )


def settled(turn: Turn, record: Record) -> bool:
    return plan.settled(_group(turn, record, dead_members(turn, record)))


def lost(turn: Turn, replica: Replica) -> tuple[Peer, ...]:
    """Return the members of an awake database that are to be replaced: they are dead, or have been
    unhealthy or without a Raft vote for too long. Only the Raft leader's node knows who has a
    vote."""
    record = replica.record
    waiting = voteless(replica)
    waited = _waited(turn, replica)
    others = [member.peer for member in record.joined if member.peer != turn.me]
    return tuple(
        peer
        for peer in others
        if dead_for_most(turn, record, peer)
        or health.replaceable(turn, peer, record)
        or (peer in waiting and waited >= _vote_timeout(replica, peer))
    )


def dead_for_most(turn: Turn, record: Record, peer: Peer) -> bool:
    """Return whether ``peer`` is dead for this node, and a quorum of the members cannot reach it.
    Heartbeats report whom their sender reaches, so one broken link causes no replacement (P50)."""
    if not is_dead(turn, peer):
        return False
    others = [other for other in epochs.live(turn, record.peers) if other != turn.me]
    agree = [
        other
        for other in others
        if record.counts(other) and peer not in turn.state.peers[other].reachable
    ]
    return 1 + len(agree) >= record.quorum


def _waited(turn: Turn, replica: Replica) -> int:
    """Return for how long some member has been missing from Raft's configuration (µs), or 0. Only
    the leader's node measures this time, because another node may never see the member regain its
    vote."""
    _note_votes(replica)
    if not voteless(replica) or not replica.process.leader:
        return 0
    replica.membership.partial_since = replica.membership.partial_since or turn.now
    return turn.now - replica.membership.partial_since


def _vote_timeout(replica: Replica, peer: Peer) -> int:
    """Return how long ``peer`` may be without a Raft vote before it is replaced (µs). A member
    without data gets longer, since its node may have many databases to copy first."""
    return limits.COPY_WINDOW if peer in replica.membership.absent else 2 * limits.JOIN_LEASE


def short(turn: Turn, replica: Replica) -> bool:
    """Return whether the database lacks a replica, and one is joining or could be made."""
    record = replica.record
    if _joining(turn, replica):
        return True
    group = _group(turn, record, dead_members(turn, record))
    return plan.vacancies(group) > 0 and any(
        not record.counts(peer) and not leaves(turn, peer)
        for peer in health.healthy(turn, turn.state.known)
    )


def copy_due(turn: Turn, replica: Replica) -> bool:
    """Return whether an unused database stays awake for a repair. On a busy machine the repair may
    take longer than the database's idle time, and would then begin again and again. The extra time
    is limited, because the repair may be impossible."""
    return outvoted(turn, replica) or (holds_for_copy(turn, replica) and short(turn, replica))


def holds_for_copy(turn: Turn, replica: Replica) -> bool:
    """Return whether less than ``COPY_HOLD`` has passed since the database woke, or since a member
    last reported progress. During that time a database with an incomplete copy stays awake, because
    a sleep would discard a half-received snapshot."""
    since = max(replica.process.woken_at, replica.membership.progressed_at)
    return turn.now < since + limits.COPY_HOLD


def _joining(turn: Turn, replica: Replica) -> bool:
    absent = replica.membership.absent
    return bool(absent and health.healthy(turn, absent.intersection(voteless(replica))))


def outvoted(turn: Turn, replica: Replica) -> bool:
    """Return whether this leader keeps the database awake for a live member that has data, but has
    lost its Raft vote and awaits readmission. If the database hibernated now, all nodes would count
    that replica, although it is of no use in a quorum."""
    return replica.process.leader and any(
        _waited(turn, replica) < _vote_timeout(replica, peer) + limits.COPY_HOLD
        for peer in voteless(replica)
        if peer not in replica.membership.absent and liveness.is_live(turn, peer)
    )


def moved(turn: Turn, record: Record) -> list[Peer]:
    """Return the live members whose Raft address is not the one in the record (P79). The member of
    a database with one replica is left out, because nobody connects to it until the database
    grows."""
    state = turn.state
    moved_peers = list[Peer]()
    for member in record.joined if max(record.wanted, len(record.members)) > 1 else ():
        view = state.peers.get(member.peer)
        if member.peer == turn.me:
            present = state.config.host, state.config.raft
        elif view is None or view.syncing or not liveness.is_live(turn, member.peer):
            # Syncing peers are skipped, because a second process under a peer's id is syncing until
            # it stops (P63).
            continue
        else:
            present = view.host, view.raft
        if present not in (("", 0), (member.host, member.raft)):
            moved_peers.append(member.peer)
    return moved_peers


def stranded(turn: Turn, record: Record) -> bool:
    """Return whether the database needs a change of members that its Raft group cannot make: a
    member has a new address, or too few members can run. Only a reconfiguration helps then, even if
    the database is awake."""
    return bool(moved(turn, record)) or cannot_run(turn, record)


def cannot_run(turn: Turn, record: Record) -> bool:
    """Return whether members are to be replaced because they cannot take part in Raft, and the
    others are no quorum. A member that is only short of disk, or gets no forwarded queries, may
    still serve, so it is left running."""
    useless = [
        peer
        for peer in record.peers
        if health.replaceable(turn, peer, record)
        if (condition := health.condition(turn, peer)) and condition.kind != "disk"
        if health.closed_ports(turn, peer) != ("gateway",)
    ]
    left = {*epochs.live(turn, record.peers)}.difference(useless)
    return bool(useless) and not enough(left, record)


# --- what other folders report --------------------------------------------------------------------


def _note_votes(replica: Replica) -> None:
    """Once all members have a Raft vote, forget since when one was without it. The next member that
    loses its vote then gets its whole timeout."""
    if replica.membership.partial_since and not voteless(replica):
        replica.membership.partial_since = 0


def note_absent(turn: Turn, replica: Replica, peer: Peer) -> None:
    replica.membership.absent.add(peer)
    turn.state.troubled.add(replica.incarnation)


def note_progress(turn: Turn, replica: Replica, peer: Peer) -> None:
    """Note that ``peer`` has reported progress with its start or its copy, which extends the
    timeouts after which it would be replaced."""
    own = replica.membership
    own.progressed_at = turn.now
    if peer in own.requested_at:
        own.requested_at[peer] = max(own.requested_at[peer], turn.now + limits.COPY_WINDOW)
    if own.partial_since and peer in voteless(replica):
        own.partial_since = turn.now


def note_present(replica: Replica, peer: Peer) -> None:
    replica.membership.absent.discard(peer)


def note_equal(replica: Replica) -> None:
    """Reset the count of copies that were discarded because they diverged, now that the replicas
    were found equal."""
    replica.membership.copies_set_aside = 0


def note_probe(replica: Replica, probed: Probed) -> None:
    if probed.leader:
        replica.membership.copy_size = probed.size
    _note_votes(replica)
