"""Chooses the coordinator of an operation, and obtains an epoch for it, as in Paxos's first phase.

The coordinator is computed each time and never stored (R46): the lowest eligible peer id tries
first (P2). It requests the epoch after the highest that members reported, and acts once a majority
has promised it. A member that knows a newer list of members rejects the request (P1). Each response
carries its sender's status (P4).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from protocol import limits
from protocol.cluster import drop_quorum, liveness, replica_status
from protocol.ids import Peer
from protocol.local import promises
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire.messages import PromiseRequest, PromiseResponse, Purpose
from protocol.wire.records import Record, enough

REPAIR: Final = ("rebuild", "replace")
"""The purposes for which the Raft leader's node requests an epoch. If another member has requested
the same epoch, the leader's node takes the next one at once while the other member waits, so that
they do not collide again."""


def live(turn: Turn, peers: Iterable[Peer]) -> tuple[Peer, ...]:
    """Return the live nodes among ``peers``, sorted. This node is always live."""
    return tuple(sorted([peer for peer in peers if liveness.is_live(turn, peer)]))


def candidates(turn: Turn, peers: Iterable[Peer]) -> tuple[Peer, ...]:
    """Return those of ``peers`` that may coordinate an operation, in the order in which they try
    (P2). They are the ones that pass :func:`liveness.eligible` and are not degraded or, if there
    are none, all live ones."""
    live_peers = live(turn, peers)
    return tuple(peer for peer in live_peers if _should_coordinate(turn, peer)) or live_peers


def _should_coordinate(turn: Turn, peer: Peer) -> bool:
    return peer not in turn.state.degraded and liveness.eligible(turn, peer)


def present(replica: Replica) -> tuple[Peer, ...]:
    """Return the database's joined members, without those that have reported that they have no
    replica. Such a member never coordinates, so the others must not wait for it to do so."""
    return tuple(
        member.peer
        for member in replica.record.joined
        if member.peer not in replica.membership.absent
    )


def coordinator(turn: Turn, replica: Replica) -> Peer:
    """Return the member that should coordinate this database's operations, or this node if no
    member is live. It is the first of :func:`candidates`, found without building that list, because
    every idle check calls this function."""
    live_members = live(turn, present(replica))
    return next(
        (peer for peer in live_members if _should_coordinate(turn, peer)),
        next(iter(live_members), turn.me),
    )


def rank(turn: Turn, replica: Replica) -> int:
    """Return this node's place among the database's possible coordinators, where 0 is the first.
    Callers delay their attempt in proportion to it, so that the members do not all try at once."""
    ranked = candidates(turn, present(replica))
    return ranked.index(turn.me) if turn.me in ranked else len(ranked)


def timeout(replica: Replica, usual: int = limits.PROMISE_WINDOW) -> int:
    """Return how long a coordinator waits for the members' promises (µs). The time doubles whenever
    live members respond too late. Otherwise, on a slow network, every response would be for an
    abandoned epoch, and the retries would slow the network further."""
    return usual << min(replica.epochs.late_answers, limits.PROMISE_DOUBLES)


def request_epoch(
    turn: Turn,
    replica: Replica,
    purpose: Purpose,
    left: Record | None = None,
    *,
    again: bool = False,
) -> None:
    """Request the next epoch from every member, unless a round is in progress. ``left`` and
    ``again`` are as in :class:`protocol.state.rounds.PromiseRound`."""
    if replica.epochs.round is not None:
        return
    if replica.ended:
        purpose = "reconfigure"
    epoch = max(replica.epochs.promise.epoch, replica.epochs.reported) + 1
    replica.epochs.round = PromiseRound(epoch, purpose, left, again)
    # Only these timeouts grow with the node's lag. Rounds for other purposes have to end within the
    # deadline of an operator or of a joining member.
    set_timer = turn.timeout if purpose in ("sleep", "wake", "rest") else turn.after
    set_timer("promise", replica.incarnation, timeout(replica))
    request = PromiseRequest(
        replica.incarnation, replica.epochs.round.epoch, purpose, replica.record.stamp
    )
    for peer in replica.record.peers:
        turn.send(peer, request)


def on_promise_request(turn: Turn, sender: Peer, message: PromiseRequest) -> None:
    """Promise the requested epoch if possible, and respond. Only members may hold epochs (P8). A
    syncing node promises nothing (P61), nor does a node without a replica (P54)."""
    replica = turn.state.replicas.get(message.incarnation)
    if turn.state.syncing:
        return
    if replica is None:
        abstain(turn, sender, message)
        return
    if replica.record.member(sender) is None:
        replica_status.send(turn, sender, message.incarnation)
        return
    current = message.stamp >= replica.record.stamp and _admits(replica, message)
    granted = current and promises.promise(turn, replica, message.epoch, sender)
    turn.send(
        sender,
        PromiseResponse(message.incarnation, message.epoch, granted, replica_status.of(replica)),
    )


def _admits(replica: Replica, request: PromiseRequest) -> bool:
    """Return whether this member's generation allows it to grant the request. It grants none from a
    later generation, since a promise counts for one generation only.

    In a fenced generation it grants an epoch only for a reconfiguration. The successor may be
    serving already, perhaps on other members, so the old members must neither drop the database nor
    change its members (P66)."""
    if request.stamp.generation > replica.record.generation.number:
        return False
    return request.purpose == "reconfigure" or not (replica.ended and replica.record.fenced)


def abstain(turn: Turn, sender: Peer, message: PromiseRequest) -> None:
    """Respond that this node abstains because it has lost its store, so that the other members go
    on without it (P54)."""
    own = replica_status.known(turn, message.incarnation)
    if own is None:
        replica_status.send(turn, sender, message.incarnation)
    else:
        answer = PromiseResponse(message.incarnation, message.epoch, False, own, abstains=True)
        turn.send(sender, answer)


def on_promise_response(
    turn: Turn,
    sender: Peer,
    message: PromiseResponse,
    won: dict[Purpose, Callable[[Turn, Replica, PromiseRound], None]],
    lost: dict[Purpose, Callable[[Turn, Replica], None]],
) -> None:
    """Count a member's response to this node's request for an epoch. Once a majority has promised
    the epoch, call the function in ``won`` for the request's purpose. If the epoch cannot be won,
    or was superseded meanwhile, call the one in ``lost`` (P5)."""
    replica = turn.state.replicas.get(message.incarnation)
    if replica is None or not replica.record.counts(sender):
        return
    ballot = replica.epochs.round
    if ballot is None or ballot.epoch != message.epoch:
        return
    if message.abstains:
        ballot.abstaining[sender] = message.status
    else:
        (ballot.granted if message.granted else ballot.rejected).add(sender)
        ballot.statuses[sender] = message.status
    may_proceed = _others_serve(replica, ballot) and drop_quorum.outcome_known(
        turn, replica, ballot
    )
    if enough(ballot.granted, replica.record) and may_proceed:
        promises.end_round(turn, replica)
        replica.epochs.late_answers = 0
        if promises.next_version(turn, replica, ballot.epoch) is not None:
            if drop_quorum.prepared(replica, ballot) and ballot.purpose != "drop":
                _give_up(turn, replica, ballot, lost)
                won["drop"](turn, replica, ballot)
            else:
                won[ballot.purpose](turn, replica, ballot)
        else:
            _lose(turn, replica, ballot, lost)
    elif _lost(turn, replica, ballot):
        promises.end_round(turn, replica)
        members = len(replica.record.joined)
        highest = replica.epochs.reported
        because = (
            f"{len(ballot.granted)} of {members} members promised it, and the highest reported "
            f"epoch is {highest}"
        )
        turn.decide("epoch lost", replica, because, "P1", epoch=ballot.epoch)
        if ballot.purpose in REPAIR and not ballot.again:
            promises.fence(turn, replica, ballot.epoch)
            request_epoch(turn, replica, ballot.purpose, ballot.left, again=True)
        else:
            _lose(turn, replica, ballot, lost)


def _lost(turn: Turn, replica: Replica, ballot: PromiseRound) -> bool:
    """Return whether the request for this epoch has failed, so that waiting for more responses is
    useless. That includes a rejection while all missing members are down: two members that request
    the same epoch reject each other, and would otherwise wait for the dead third one each time."""
    members = {member.peer for member in replica.record.joined}
    missing = members - ballot.statuses.keys()
    too_many_rejections = len(ballot.rejected) > len(members) - replica.record.quorum
    return too_many_rejections or not missing or (bool(ballot.rejected) and not live(turn, missing))


def _others_serve(replica: Replica, ballot: PromiseRound) -> bool:
    """Return whether enough ready members have promised the epoch to make the change for which it
    was requested. Only a repair needs that: it changes Raft's configuration, which takes a Raft
    quorum without the member that is being repaired (P51), and without a member that leaves."""
    if ballot.purpose not in REPAIR or len(replica.record.joined) == 1:
        return True
    # The member that is being repaired is not ready, because it has no process or no data.
    ready = {peer for peer in ballot.granted if ballot.statuses[peer].ready}
    # A member that was removed from Raft's configuration still reports that it is ready, until the
    # record omits it.
    if ballot.left is not None:
        ready.difference_update(voteless(replica))
    return enough(ready, ballot.left or replica.record)


def voteless(replica: Replica) -> list[Peer]:
    """Return the joined members that are not voters in the Raft configuration."""
    voters = replica.process.voters
    record = replica.record
    return [member.peer for member in record.joined if record.node_id(member) not in voters]


def _lose(
    turn: Turn,
    replica: Replica,
    ballot: PromiseRound,
    lost: dict[Purpose, Callable[[Turn, Replica], None]],
) -> None:
    """Give up an epoch that this node has failed to win, and the operation that needed it. The node
    has promised the epoch to itself, so it fences it, which keeps it from ever being used (P3)."""
    promises.fence(turn, replica, ballot.epoch)
    _give_up(turn, replica, ballot, lost)


def _give_up(
    turn: Turn,
    replica: Replica,
    ballot: PromiseRound,
    lost: dict[Purpose, Callable[[Turn, Replica], None]],
) -> None:
    """Abandon the operation for which the epoch was requested."""
    if ballot.purpose in lost:
        lost[ballot.purpose](turn, replica)


def on_promise_deadline(
    turn: Turn, replica: Replica, lost: dict[Purpose, Callable[[Turn, Replica], None]]
) -> None:
    ballot, replica.epochs.round = replica.epochs.round, None
    assert ballot is not None
    replica.epochs.late_answers += enough(live(turn, replica.record.peers), replica.record)
    because = "no majority answered in time"
    turn.decide("epoch not granted", replica, because, "P2", epoch=ballot.epoch)
    _lose(turn, replica, ballot, lost)


def note_reported(replica: Replica, promised: int) -> None:
    """Remember the epoch that a member has reported as promised, so that this node's next request
    is for a higher one."""
    replica.epochs.reported = max(replica.epochs.reported, promised)
