"""How a member leaves a database that has more members than it should have.

An operator takes its machine out of service (R68), or wants fewer replicas (R9). All other members
have their copies by then, so the database loses nothing.

    the Raft leader's node   gets an epoch → removes the voter → has the list of members without it
                             stored by a majority
    the member that leaves   learns the new list, and sets its copy aside (P53)

If the leader itself has to leave, another member has to lead first, since no leader can take away
its own vote."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import epochs, maintenance, placement, promises
from protocol.effects import RemoveVoters
from protocol.ids import Peer
from protocol.inputs import VotersRemoved
from protocol.membership import machine, observe
from protocol.replica import process
from protocol.serve import gates
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound, ReplacementRound
from protocol.turn import Turn
from protocol.wire.messages import MembersStored, RecordUpdate, StoreMembers
from protocol.wire.records import Member, Record, enough


def leaver(turn: Turn, record: Record, lost: tuple[Peer, ...]) -> Peer:
    """Who leaves next, or nobody. A lost member leaves first, then one that is out of service, then
    the one with the worst rank, then the last one of the list. Within a zone this node comes last,
    since it may lead."""
    if len(record.joined) <= record.wanted:
        return ""

    joined = [one.peer for one in record.joined]

    def leaves(peer: Peer) -> tuple[bool, bool, int, bool, placement.Rank]:
        rank = placement.rank(turn.state, peer, joined)
        return (
            peer in lost,
            maintenance.is_decommissioning(turn, peer),
            rank.same_zone,
            peer != turn.me,
            rank,
        )

    first = max(reversed(joined), key=leaves)
    heard = epochs.live(turn, record.peers)
    others = [peer for peer in heard if peer != first]
    return first if enough(others, record.of(_without(record, first))) else ""


def _without(record: Record, leaving: Peer) -> tuple[Member, ...]:
    """The members without this one. The last one gets its place, so all others keep theirs
    (P42)."""
    place = record.peers.index(leaving)
    others = [one for one in record.members if one.peer != leaving]
    if place < len(others):
        others.insert(place, others.pop())
    return tuple(others)


def of(turn: Turn, replica: Replica) -> Peer:
    """Who should leave now, as the Raft leader's node sees it. Nobody does before all others have
    their copies. The one that leaves is not waited for: an earlier try may have taken its vote
    already, and then it serves nobody until a list leaves it out (F292)."""
    lost = observe.lost(turn, replica)
    leaving = leaver(turn, replica.record, lost)
    return "" if _copying(replica, (*lost, leaving)) else leaving


def _copying(replica: Replica, leaving: tuple[Peer, ...]) -> bool:
    """Whether another member has no vote yet, or has not reported that its copy is complete."""
    staying = {one.peer for one in replica.record.joined}.difference(leaving)
    return not staying.isdisjoint([*epochs.voteless(replica), *replica.membership.absent])


def begin(turn: Turn, replica: Replica, leaving: Peer) -> None:
    """Ask the others for an epoch, and whether they can go on without this member: if one of them
    cannot serve, clients would wait (F153)."""
    replica.membership.replacement = ReplacementRound(deciding=True, leaver=leaving)
    turn.after("replace", replica.incarnation, limits.REBUILD_WINDOW)
    left = replica.record.of(_without(replica.record, leaving))
    epochs.seek_epoch(turn, replica, "replace", left)


def remove(turn: Turn, replica: Replica, work: ReplacementRound, asked: PromiseRound) -> None:
    """The epoch is promised, and the others can go on without this member."""
    if work.leaver == turn.me:
        machine.end_replacement(turn, replica)
        _give_up_lead(turn, replica)
        return
    member = replica.record.member(work.leaver)
    if member is None:
        machine.end_replacement(turn, replica)
        return
    voters = (member.node_id(replica.incarnation),)
    turn.act(RemoveVoters(replica.incarnation, replica.process.run, asked.epoch, voters))


def _give_up_lead(turn: Turn, replica: Replica) -> None:
    """An rqlited cannot be told to step down: it is started again, and then leaves the lead to
    others."""
    if replica.steady:
        turn.decide("lead given up", replica, "this node will not be a member for long", "R68")
        gates.swing(turn, replica, False)
        process.stop(turn, replica)


def on_removed(turn: Turn, replica: Replica, removed: VotersRemoved) -> None:
    """The group has every acknowledged write without this member. Only now does a list leave it out
    (P53). If the removal failed, the next look tries it again."""
    work = replica.membership.replacement
    record = promises.next_record(turn, replica, removed.epoch, "active")
    if work is None or record is None or not removed.ok or record.member(work.leaver) is None:
        machine.end_replacement(turn, replica)
        return
    work.record = record.of(_without(record, work.leaver))
    for peer in work.record.peers:
        turn.send(peer, StoreMembers(work.record))


def on_members_stored(turn: Turn, sender: Peer, message: MembersStored) -> None:
    """Once a majority of those that stay has stored the new list, it counts (P6)."""
    replica = turn.state.replicas.get(message.incarnation)
    work = replica.membership.replacement if replica is not None else None
    if replica is None or work is None or work.record is None or not message.stored:
        return
    if work.record.version.epoch != message.epoch:
        return
    work.stored.add(sender)
    if enough(work.stored, work.record):
        turn.broadcast(RecordUpdate(work.record))
        because = f"{len(work.record.joined)} others have their copies"
        turn.decide("member left", replica, because, "P53", peer=work.leaver, epoch=message.epoch)
        machine.end_replacement(turn, replica)
