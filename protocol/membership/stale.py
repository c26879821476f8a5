"""Protects the rows of a node's replicas when its data directory was rolled back (P71).

Raft assumes that a voter never forgets an entry. One that has, and a member that was away, are a
majority without writes that were acknowledged. They would elect a leader, which then cuts these
writes off the log of the third member. So:

1. When a peer notices the rollback (:mod:`protocol.cluster.rollback`), the node's replicas are
   *stale*. They count as lost, and are rebuilt (P54). Their files stay until then.
2. A replica that has followed a leader, or voted, before that was noticed is not stale: it holds
   the new writes. The members that this node has not heard since its start are *suspects*, which
   may hold a second past. Each keeps its past aside for the operator, reports it, and is rebuilt.
3. The new leader may reach a suspect first, and cut its log. So a member copies the tail of its log
   into history whenever the others may go on without it: at its node's start, and when cut off.

Two members need no rule: each has every acknowledged write. An only member has no remedy,
and is reported."""

from __future__ import annotations

from collections.abc import Collection

from protocol import limits
from protocol.cluster import rollback
from protocol.effects import KeepAside, KeepTail
from protocol.ids import Peer
from protocol.local import gates, hibernation
from protocol.membership import join
from protocol.replica import process
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import KeepAsideOrder
from protocol.wire.records import enough
from protocol.wire.rows import RolledBack


def on_rollback(turn: Turn, unaware: Collection[Peer], witness: Peer | None = None) -> None:
    """Handle the replicas of a store that was rolled back, since they may be as old as the store.
    ``witness`` is the peer that has noticed the rollback. The peers in ``unaware`` have been in
    contact with this process, and have not noticed it."""
    for replica in tuple(turn.state.replicas.values()):
        record = replica.record
        if record.only(turn.me):
            turn.state.put_back.add(replica.incarnation)
            because = "its only replica is in a rolled-back directory"
            turn.decide("writes may be missing", replica, because, "P71")
        if len(record.joined) < 3 or not record.counts(turn.me):
            continue
        if replica.membership.lost == "missing" and not replica.membership.joining:
            # The replica has no log, and is already waiting for a copy.
            continue
        leader = _leader(turn, replica)
        heard = {peer for peer in (turn.me, leader, *unaware) if peer != witness}
        followed = (leader or replica.process.ready_at) and leader != witness
        if not followed or replica.membership.lost or not enough(heard, record):
            _distrust(turn, replica)
        elif suspects := tuple(member for member in record.joined if member.peer not in heard):
            row = RolledBack(replica.incarnation, record.version.generation, suspects)
            join.set_rolled_back(turn, replica, row)
            because = (
                "it was served from a rolled-back directory, without "
                f"{', '.join(suspect.peer for suspect in suspects)}"
            )
            turn.decide("writes may be missing", replica, because, "P71")
    notify_suspects(turn)


def _leader(turn: Turn, replica: Replica) -> Peer:
    """Return the member that this one follows, or the candidate that may have its vote by now. Such
    a candidate can win after this member has stopped, and its term then outranks the log of the
    third member."""
    election = replica.process.election
    if election is None or not election.raft_running:
        return ""
    if election.leader or election.campaigned:
        return election.leader or turn.me
    return "" if election.candidate == turn.me else election.candidate


def _distrust(turn: Turn, replica: Replica) -> None:
    turn.decide("replica stale", replica, "its log may lack entries that it has confirmed", "P71")
    join.forget_copy(turn, replica)
    join.set_rolled_back(turn, replica, RolledBack(replica.incarnation))
    _stop_using(turn, replica)


def _stop_using(turn: Turn, replica: Replica) -> None:
    join.set_lost(turn, replica, "stale")
    if replica.process.state != "none" and replica.state != "hibernating":
        hibernation.reset(turn, replica)
        if replica.gate.open:
            gates.close(turn, replica)
        if replica.process.state != "requesting":
            process.start_over(turn, replica)
        elif replica.state == "waking":
            process.stop(turn, replica)
            process.retry_later(turn, replica)


def notify_suspects(turn: Turn, _key: str = "") -> None:
    """Send each suspect the order to keep its past aside. The order is repeated until the record
    shows that the suspect was rebuilt or replaced."""
    for incarnation in sorted(turn.state.troubled):
        replica = turn.state.replicas[incarnation]
        row = replica.membership.rolled_back
        if row is None or not row.suspects:
            continue
        record = replica.record
        left = [suspect for suspect in row.suspects if suspect in record.members]
        if not left or record.version.generation != row.generation:
            join.set_rolled_back(turn, replica, None)
            continue
        for member in left:
            turn.send(member.peer, KeepAsideOrder(incarnation, row.generation, member.join))
        turn.after("suspects", "", limits.SYNC_TIMEOUT)


def keep_tail(turn: Turn, replica: Replica) -> None:
    """Keep the log's tail, unless a seal shows that all members have it."""
    record = replica.record
    if len(record.joined) > 2 and record.seal is None and not replica.membership.lost:
        turn.act(KeepTail(replica.internal, replica.incarnation, record.generation.number))


def keep_tails(turn: Turn) -> None:
    """Keep the tail of each replica that has just been cut off from its quorum. This runs with each
    heartbeat."""
    state, silent = turn.state, rollback.silent(turn)
    for incarnation in sorted(state.awake) if silent or state.cut_off else ():
        replica = state.replicas[incarnation]
        if enough({*replica.record.peers} - silent, replica.record):
            state.cut_off.discard(incarnation)
        elif incarnation not in state.cut_off:
            state.cut_off.add(incarnation)
            keep_tail(turn, replica)
    state.cut_off.intersection_update(state.awake)


def on_order(turn: Turn, sender: Peer, order: KeepAsideOrder) -> None:
    """Keep this member's past aside and have the member rebuilt, because it is a suspect. Its log
    cannot be compared by term and index, since both pasts may have used the same ones. A repeated
    order has no effect, because the member is then lost, or has another join stamp."""
    replica = turn.state.replicas.get(order.incarnation)
    own = replica.record.member(turn.me) if replica is not None else None
    if replica is None or own is None or not replica.record.counts(sender):
        return
    if (replica.record.version.generation, own.join) != (order.generation, order.join):
        return
    if replica.membership.lost in ("missing", "stale") or replica.discard:
        return
    because = f"{sender} was rolled back, and has served the database without this member"
    turn.decide("writes kept aside", replica, because, "P71")
    join.set_rolled_back(
        turn, replica, RolledBack(replica.incarnation, order.generation, keep=True)
    )
    _stop_using(turn, replica)
    keep_aside(turn, replica)


def keep_aside(turn: Turn, replica: Replica) -> None:
    """Keep a suspect's past, once its rqlited has exited. The effect is idempotent, and is repeated
    after a restart of the node until the rebuild begins."""
    row = replica.membership.rolled_back
    if row is not None and row.keep and replica.process.state in ("none", "requesting"):
        turn.act(KeepAside(replica.internal, replica.incarnation, row.generation))
