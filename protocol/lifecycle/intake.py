"""How the Raft leader's node takes in a member that has no copy.

It gets an epoch, removes the member's former voter (P51), has the new list of members stored by a
majority (P6), and orders the member to join (P53). It does so for one member at a time (P52).
:mod:`protocol.lifecycle.rebuild` shows all steps, and has the member's side."""

from __future__ import annotations

from attrs import evolve

from protocol import endings, limits
from protocol.cluster import coordination, promises, standing
from protocol.effects import RemoveVoters
from protocol.ids import Peer
from protocol.inputs import Probed, VotersRemoved
from protocol.lifecycle import (
    process,
    sleep,
    vacancy,
)
from protocol.rounds import PromiseRound, RebuildRound
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.messages import JoinOrder, MembersStored, RebuildAsk, RecordNews, StoreMembers
from protocol.wire.records import Member, Record, enough


def on_ask(turn: Turn, sender: Peer, message: RebuildAsk) -> None:
    """A member has no copy. The Raft leader's node takes in one member at a time. A node that does
    not lead, or is busy, does not answer, since the member will ask again. If the member has tried
    for so long that another node should get its place, it gets no answer either, unless no other
    node has room."""
    hosted = turn.state.hosted.get(message.incarnation)
    if (
        hosted is None
        or turn.state.listening
        or hosted.record.member(sender) is None
        or message.offer.peer != sender
    ):
        return
    work = hosted.rebuilding
    if work is not None and work.order is not None and work.asking == message.asking:
        turn.send(sender, work.order)
        return
    if work is not None and (work.order is None or work.offer.peer != sender):
        return
    if _outdated(hosted, message):
        standing.tell(turn, sender, message.incarnation)
        return
    hosted.repair.asked_at[sender] = turn.now
    turn.state.troubled.add(hosted.incarnation)
    if sender in vacancy.lost(turn, hosted) and turn.now >= hosted.repair.offers.until:
        return
    begin(turn, hosted, message.offer, message.asking)


def _outdated(hosted: Hosted, message: RebuildAsk) -> bool:
    """Whether the member was taken in since it asked. It may have a complete copy by now, which
    another join would throw away. If it has none, it asks again with the newer list (F337)."""
    member = hosted.record.member(message.offer.peer)
    return member is not None and message.stamp < member.join


def begin(turn: Turn, hosted: Hosted, offer: Member, asking: str) -> None:
    """Take this member in, if nothing else is under way and this node leads."""
    busy = hosted.round is not None or hosted.replacement is not None
    if not steady(hosted) or busy or hosted.record.phase != "active":
        return
    if not vacancy.too_early(turn, hosted, offer):
        hosted.rebuilding = RebuildRound(offer, asking)
        turn.after("rebuild", hosted.incarnation, limits.REBUILD_WINDOW)
        process.probe(turn, hosted, "rebuild")


def steady(hosted: Hosted) -> bool:
    """Whether this member serves the database, and no sleep is being prepared."""
    busy = hosted.closing or hosted.following or hosted.sleep is not None
    return hosted.state in ("active", "idle") and hosted.process == "ready" and not busy


def on_sample(turn: Turn, hosted: Hosted, sample: Probed) -> None:
    """Seek an epoch if this node leads. This sample was taken in place of one for idleness, so it
    serves for that too."""
    if hosted.rebuilding is not None and hosted.rebuilding.record is None:
        if sample.ok and sample.leader and steady(hosted) and hosted.round is None:
            bearing = vacancy.bearing(turn, hosted, hosted.rebuilding.offer)
            coordination.seek_epoch(turn, hosted, "rebuild", bearing)
        else:
            endings.end_rebuild(turn, hosted)
    if hosted.state in ("active", "idle") and not hosted.closing:
        sleep.on_idle_sample(turn, hosted, sample)


def take_in(turn: Turn, hosted: Hosted, asked: PromiseRound) -> None:
    """The epoch is promised by members that are a quorum without the one that has no copy. That
    member gets a new node id, with the epoch as its join stamp, which no other attempt ever has. A
    member whose copy was begun keeps its node id.

    First, remove the voters that the new list does not name: the former node id of the member, the
    one whose place it takes, and what earlier tries left behind (P51, P52). The order to remove
    them names each one. So if it arrives late, it cannot remove a voter that has joined since."""
    work = hosted.rebuilding
    record = promises.next_record(turn, hosted, asked.epoch, "active")
    own = hosted.record.member(work.offer.peer) if work is not None else None
    if work is None or own is None or record is None or not steady(hosted):
        endings.end_rebuild(turn, hosted)
        return
    # A newcomer may have another address by now: the group has no voter at its old one (F341).
    begun = work.offer.join == own.join != 0 and (work.offer == own or not own.raft)
    joining = work.offer if begun else evolve(work.offer, join=asked.epoch)
    work.epoch, work.members = asked.epoch, vacancy.seated(turn, hosted, joining)
    if joining not in work.members:
        turn.decide("newcomer not needed", hosted, "nobody is gone any more", "R44", peer=own.peer)
        turn.broadcast(RecordNews(record.of(work.members)))
        endings.end_rebuild(turn, hosted)
        return
    if not begun and _copies_first(record):
        work.members = record.members
        hosted.repair.asked_at[own.peer] = turn.now + limits.COPY_WINDOW
        _remove(turn, hosted, work, {own.node_id(hosted.incarnation)})
        return
    others = [peer for peer in coordination.heard(turn, record.peers) if peer != own.peer]
    changed = record.of(work.members)
    # The only other member is no majority of two. But nothing is promised without it.
    if not enough(others, changed) and len(changed.joined) != 2:
        endings.end_rebuild(turn, hosted)  # no majority could store this list now
        return
    leaving = [one for one in record.members if one not in work.members]
    work.leaver = next((one.peer for one in leaving if one.peer != own.peer), "")
    former = {one.node_id(hosted.incarnation) for one in leaving}
    _remove(turn, hosted, work, former.union(strays_of(hosted, work.members)))


def _copies_first(record: Record) -> bool:
    """Whether a newcomer gets its vote only when its copy is complete. It does if it will be the
    second member: with a vote, nothing could be written without it, and if it failed, never again
    (F185). Until then the list of members stays as it is."""
    return len(record.joined) == 1


def _remove(turn: Turn, hosted: Hosted, work: RebuildRound, voters: set[str]) -> None:
    turn.act(RemoveVoters(hosted.incarnation, hosted.run, work.epoch, tuple(sorted(voters))))


def on_removed(turn: Turn, hosted: Hosted, removed: VotersRemoved) -> None:
    """The group has everything without the voters that were removed. Only now does a list leave
    them out, and only now may the member join: if both were voters, one more failure could end the
    group for good (P51, P53)."""
    work = hosted.rebuilding
    if work is None or work.epoch != removed.epoch or work.record is not None:
        return
    work.applied = removed.applied
    if removed.ok and work.members == hosted.record.members:
        work.record = hosted.record
        _order(turn, hosted, work)
        return
    record = promises.next_record(turn, hosted, removed.epoch, "active")
    if not removed.ok or record is None:
        because = removed.detail or "a newer epoch is promised"
        turn.decide("member not taken in", hosted, because, "P51", epoch=removed.epoch)
        endings.end_rebuild(turn, hosted)
        return
    work.record = record.of(work.members)
    for peer in work.record.peers:
        turn.send(peer, StoreMembers(work.record))


def on_members_stored(turn: Turn, sender: Peer, message: MembersStored) -> None:
    """Once a majority of the members has stored the new list, it counts (P6). The one that joins
    has no say in this, unless the number of members is even (see ``rollback``). Of two members,
    the other one is enough: no epoch is promised without it."""
    hosted = turn.state.hosted.get(message.incarnation)
    work = hosted.rebuilding if hosted is not None else None
    if hosted is None or work is None or work.record is None or work.order is not None:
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
        turn.broadcast(RecordNews(work.record))
        name, because = "member taken in anew", f"{work.offer.peer} has no copy"
        if work.leaver:
            name, because = "member replaced", f"in place of {work.leaver}"
        turn.decide(name, hosted, because, "P54", peer=work.offer.peer, epoch=message.epoch)
        _order(turn, hosted, work)


def _order(turn: Turn, hosted: Hosted, work: RebuildRound) -> None:
    assert work.record is not None
    work.order = JoinOrder(work.record, work.asking, work.applied, hosted.repair.size)
    turn.after("rebuild", hosted.incarnation, limits.JOIN_LEASE)
    turn.send(work.offer.peer, work.order)


def on_joined(turn: Turn, hosted: Hosted, sender: Peer, promised: int) -> None:
    """This member has its copy. If it is the one that was ordered to join, the next change of the
    members need not wait for the end of that order's lease (P52)."""
    if hosted.record.counts(sender):
        hosted.repair.asked_at.pop(sender, None)
    work = hosted.rebuilding
    if work is not None and work.order is not None and work.offer.peer == sender:
        if promised >= work.epoch:
            endings.end_rebuild(turn, hosted)


def strays_of(hosted: Hosted, members: tuple[Member, ...]) -> tuple[str, ...]:
    """The voters of the Raft configuration that are none of these members."""
    named = {member.node_id(hosted.incarnation) for member in members}
    return tuple(voter for voter in hosted.voters if voter not in named)
