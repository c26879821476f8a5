"""How the Raft leader's node takes in a member that has no copy.

It gets an epoch, removes the member's former voter (P51), has the new list of members stored by a
majority (P6), and orders the member to join (P53). It does so for one member at a time (P52).
:mod:`protocol.membership.join` shows all steps, and has the member's side."""

from __future__ import annotations

from attrs import evolve

from protocol import limits
from protocol.cluster import epochs, promises, replica_status
from protocol.effects import RemoveVoters
from protocol.hibernate import voting
from protocol.ids import Peer
from protocol.inputs import Probed, VotersRemoved
from protocol.membership import machine, observe
from protocol.replica import process
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound, RebuildRound
from protocol.turn import Turn
from protocol.wire.messages import JoinOrder, JoinRequest, MembersStored, RecordUpdate, StoreMembers
from protocol.wire.records import Member, Record, enough


def on_ask(turn: Turn, sender: Peer, message: JoinRequest) -> None:
    """A member has no copy. The Raft leader's node takes in one member at a time. A node that does
    not lead, or is busy, does not answer, since the member will ask again. If the member has tried
    for so long that another node should get its place, it gets no answer either, unless no other
    node has room."""
    replica = turn.state.replicas.get(message.incarnation)
    if (
        replica is None
        or turn.state.syncing
        or replica.record.member(sender) is None
        or message.offer.peer != sender
    ):
        return
    work = replica.membership.rebuilding
    if work is not None and work.order is not None and work.asking == message.asking:
        turn.send(sender, work.order)
        return
    if work is not None and (work.order is None or work.offer.peer != sender):
        return
    if _outdated(replica, message):
        replica_status.send(turn, sender, message.incarnation)
        return
    replica.membership.requested_at[sender] = turn.now
    turn.state.troubled.add(replica.incarnation)
    if sender in observe.lost(turn, replica) and turn.now >= replica.membership.offers.until:
        return
    begin(turn, replica, message.offer, message.asking)


def _outdated(replica: Replica, message: JoinRequest) -> bool:
    """Whether the member was taken in since it asked. It may have a complete copy by now, which
    another join would throw away. If it has none, it asks again with the newer list (F337)."""
    member = replica.record.member(message.offer.peer)
    return member is not None and message.stamp < member.join


def begin(turn: Turn, replica: Replica, offer: Member, asking: str) -> None:
    """Take this member in, if nothing else is under way and this node leads."""
    busy = replica.epochs.round is not None or replica.membership.replacement is not None
    if not replica.steady or busy or replica.record.phase != "active":
        return
    if not observe.too_early(turn, replica, offer):
        replica.membership.rebuilding = RebuildRound(offer, asking)
        turn.after("rebuild", replica.incarnation, limits.REBUILD_WINDOW)
        process.probe(turn, replica, "rebuild")


def on_sample(turn: Turn, replica: Replica, sample: Probed) -> None:
    """Seek an epoch if this node leads. This sample was taken in place of one for idleness, so it
    serves for that too."""
    if replica.membership.rebuilding is not None and replica.membership.rebuilding.record is None:
        if sample.ok and sample.leader and replica.steady and replica.epochs.round is None:
            bearing = observe.bearing(turn, replica, replica.membership.rebuilding.offer)
            epochs.seek_epoch(turn, replica, "rebuild", bearing)
        else:
            machine.end_rebuild(turn, replica)
    if replica.serving and not replica.closing:
        voting.on_idle_sample(turn, replica, sample)


def take_in(turn: Turn, replica: Replica, asked: PromiseRound) -> None:
    """The epoch is promised by members that are a quorum without the one that has no copy. That
    member gets a new node id, with the epoch as its join stamp, which no other attempt ever has. A
    member whose copy was begun keeps its node id.

    First, remove the voters that the new list does not name: the former node id of the member, the
    one whose place it takes, and what earlier tries left behind (P51, P52). The order to remove
    them names each one. So if it arrives late, it cannot remove a voter that has joined since."""
    work = replica.membership.rebuilding
    record = promises.next_record(turn, replica, asked.epoch, "active")
    own = replica.record.member(work.offer.peer) if work is not None else None
    if work is None or own is None or record is None or not replica.steady:
        machine.end_rebuild(turn, replica)
        return
    # A newcomer may have another address by now: the group has no voter at its old one (F341).
    begun = work.offer.join == own.join != 0 and (work.offer == own or not own.raft)
    joining = work.offer if begun else evolve(work.offer, join=asked.epoch)
    work.epoch, work.members = asked.epoch, observe.seated(turn, replica, joining)
    if joining not in work.members:
        turn.decide("newcomer not needed", replica, "nobody is gone any more", "R44", peer=own.peer)
        turn.broadcast(RecordUpdate(record.of(work.members)))
        machine.end_rebuild(turn, replica)
        return
    if not begun and _copies_first(record):
        work.members = record.members
        replica.membership.requested_at[own.peer] = turn.now + limits.COPY_WINDOW
        _remove(turn, replica, work, {own.node_id(replica.incarnation)})
        return
    others = [peer for peer in epochs.live(turn, record.peers) if peer != own.peer]
    changed = record.of(work.members)
    # The only other member is no majority of two. But nothing is promised without it.
    if not enough(others, changed) and len(changed.joined) != 2:
        machine.end_rebuild(turn, replica)  # no majority could store this list now
        return
    leaving = [one for one in record.members if one not in work.members]
    work.leaver = next((one.peer for one in leaving if one.peer != own.peer), "")
    former = {one.node_id(replica.incarnation) for one in leaving}
    _remove(turn, replica, work, former.union(strays_of(replica, work.members)))


def _copies_first(record: Record) -> bool:
    """Whether a newcomer gets its vote only when its copy is complete. It does if it will be the
    second member: with a vote, nothing could be written without it, and if it failed, never again
    (F185). Until then the list of members stays as it is."""
    return len(record.joined) == 1


def _remove(turn: Turn, replica: Replica, work: RebuildRound, voters: set[str]) -> None:
    turn.act(
        RemoveVoters(replica.incarnation, replica.process.run, work.epoch, tuple(sorted(voters)))
    )


def on_removed(turn: Turn, replica: Replica, removed: VotersRemoved) -> None:
    """The group has everything without the voters that were removed. Only now does a list leave
    them out, and only now may the member join: if both were voters, one more failure could end the
    group for good (P51, P53)."""
    work = replica.membership.rebuilding
    if work is None or work.epoch != removed.epoch or work.record is not None:
        return
    work.applied = removed.applied
    if removed.ok and work.members == replica.record.members:
        work.record = replica.record
        _order(turn, replica, work)
        return
    record = promises.next_record(turn, replica, removed.epoch, "active")
    if not removed.ok or record is None:
        because = removed.detail or "a newer epoch is promised"
        turn.decide("member not taken in", replica, because, "P51", epoch=removed.epoch)
        machine.end_rebuild(turn, replica)
        return
    work.record = record.of(work.members)
    for peer in work.record.peers:
        turn.send(peer, StoreMembers(work.record))


def on_members_stored(turn: Turn, sender: Peer, message: MembersStored) -> None:
    """Once a majority of the members has stored the new list, it counts (P6). The one that joins
    has no say in this, unless the number of members is even (see ``rollback``). Of two members,
    the other one is enough: no epoch is promised without it."""
    replica = turn.state.replicas.get(message.incarnation)
    work = replica.membership.rebuilding if replica is not None else None
    if replica is None or work is None or work.record is None or work.order is not None:
        return
    if (
        work.record.version.epoch != message.epoch
        or not work.record.counts(sender)
        or (sender == work.offer.peer and len(work.record.joined) % 2)
        or not message.stored
    ):
        return
    work.stored.add(sender)
    if enough(work.stored, work.record) or len(work.record.joined) == 2:
        turn.broadcast(RecordUpdate(work.record))
        name, because = "member taken in anew", f"{work.offer.peer} has no copy"
        if work.leaver:
            name, because = "member replaced", f"in place of {work.leaver}"
        turn.decide(name, replica, because, "P54", peer=work.offer.peer, epoch=message.epoch)
        _order(turn, replica, work)


def _order(turn: Turn, replica: Replica, work: RebuildRound) -> None:
    assert work.record is not None
    work.order = JoinOrder(work.record, work.asking, work.applied, replica.membership.copy_size)
    turn.after("rebuild", replica.incarnation, limits.JOIN_LEASE)
    turn.send(work.offer.peer, work.order)


def on_joined(turn: Turn, replica: Replica, sender: Peer, promised: int) -> None:
    """This member has its copy. If it is the one that was ordered to join, the next change of the
    members need not wait for the end of that order's lease (P52)."""
    if replica.record.counts(sender):
        replica.membership.requested_at.pop(sender, None)
    work = replica.membership.rebuilding
    if work is not None and work.order is not None and work.offer.peer == sender:
        if promised >= work.epoch:
            machine.end_rebuild(turn, replica)


def strays_of(replica: Replica, members: tuple[Member, ...]) -> tuple[str, ...]:
    """The voters of the Raft configuration that are none of these members."""
    named = {member.node_id(replica.incarnation) for member in members}
    return tuple(voter for voter in replica.process.voters if voter not in named)
