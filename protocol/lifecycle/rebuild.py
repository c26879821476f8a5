"""How a member that has lost its copy gets a new one from the others.

Its disk was lost, or the copy was set aside because it differed (P38). Such a member never starts
by itself: it joins the Raft group again, under a new node id (P54). Before that, its former node id
has left the Raft configuration (P51), and a majority of the members has stored the new one (P6). It
joins only under a promised epoch (P53). Members join one at a time, within a limited time, and
voters that no record names are removed (P52).

    the member              asks the others again and again while the database is awake:
                            I have no copy, and this Raft address
    the Raft leader's node  gets an epoch → removes the former node id → has the members with the
                            new one stored by a majority → orders the member to join
    the member              joins with an empty directory → has applied what the leader had → serves

If a message is lost, late or repeated, the member asks again, and the next try begins with what is
stored. If the copy was begun, the member keeps its node id: it may have voted under this id, and
may hold entries that others lack. Until the copy is complete, the member counts as one without
data: the others serve its clients, and a sleep waits for it only for a short time. If they need its
vote, see :mod:`protocol.lifecycle.indispensable`.

If the database has only one member, the second one copies without a vote first, and is not in the
list of those that have a say. Then it stops, and asks again, with the copy that it has (F185)."""

from __future__ import annotations

from attrs import evolve

from protocol import endings, limits
from protocol.cluster import coordination, promises, rollback, standing
from protocol.effects import RemoveVoters, Trash
from protocol.ids import Peer
from protocol.inputs import InstanceExited, Probed, VotersRemoved
from protocol.leaving import STAYING
from protocol.lifecycle import (
    admission,
    doors,
    indispensable,
    offers,
    process,
    sleep,
    vacancy,
    wake,
)
from protocol.rounds import PromiseRound, RebuildRound, Vain
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.messages import JoinOrder, MembersStored, RebuildAsk, RecordNews, StoreMembers
from protocol.wire.records import Member, Record, enough
from protocol.wire.rows import EpochPromise, Joining

FOREIGN = "data_foreign"
"""Cause of an exit: this member can serve nothing until an operator has acted, so the others go on
without it (F110)."""

# --- as the member without a copy -----------------------------------------------------------------


def adopt(turn: Turn, record: Record) -> None:
    """The record names this node as a member of a database that is awake, but its store knows
    nothing of it: the member is new, or the earlier store was lost, with all promises in it. It
    promises only once every other member has reported what it had promised, or once it has joined
    (P62)."""
    own, incarnation = record.member(turn.me), record.incarnation
    if own is None or turn.state.listening or incarnation in turn.state.hosted:
        return
    if turn.state.draining and not own.raft:
        return  # another node will be named in its place
    if record.phase == "hibernating" and len(record.members) > 1:
        turn.state.uncopied.setdefault(incarnation, Vain(turn.now + vacancy.pause(turn)))
    if record.phase != "active" or len(record.members) < 2:
        return
    promise = EpochPromise(incarnation, record.version.epoch, promises.NOBODY)
    hosted = Hosted(record, "waking", promise, offers.next_ticket(turn), raft=own.raft)
    hosted.lost = "" if own.raft else "missing"  # a new member never had a copy
    turn.state.host(hosted)
    turn.state.by_ticket[hosted.ticket] = incarnation
    turn.write(f"promise/{incarnation}", promise)
    rollback.forget(turn, hosted)
    turn.after("wake", incarnation, turn.state.config.wake_deadline)
    turn.after("quorum", incarnation, limits.QUORUM_PATIENCE)
    if own.raft:
        because = "the record names this node, but its store was lost"
        turn.decide("member again", hosted, because, "P54")
    else:
        turn.decide(
            "new member", hosted, "the record names this node, which has no copy yet", "R44"
        )
    process.write_ports(turn, hosted)
    process.begin(turn, hosted)


def on_listened(turn: Turn) -> None:
    for record in tuple(turn.state.records.values()):
        adopt(turn, record)


def on_ports(turn: Turn, hosted: Hosted, http: int, raft: int) -> None:
    """This member has its ports. It can only start when the others take it in, so ask them."""
    hosted.http, hosted.raft, hosted.asks = http, raft, 0
    hosted.repair.size = 0  # the database may have shrunk since the last order
    _ask(turn, hosted)


def _asking(turn: Turn, hosted: Hosted) -> str:
    return f"{turn.state.process}.{hosted.reserving}"


def _ask(turn: Turn, hosted: Hosted) -> None:
    """Ask every other member, since this node cannot know which one leads. Do not ask while this
    node makes as many copies as it may. Do not ask for a while, either, after several copies in a
    row had to be set aside: whatever made them differ is probably still there. Nor while
    the disk has no room for what the last order named."""
    pause = min(limits.REBUILD_REPEAT << min(hosted.asks, 16), limits.REBUILD_REPEAT_MAX)
    turn.after("rebuild", hosted.incarnation, pause)
    resume = hosted.set_aside_at + limits.SET_ASIDE_PAUSE
    pauses = hosted.copies_set_aside > 1 and turn.now < resume
    if pauses or too_large(turn, hosted) or _copies(turn) + _asked(turn, hosted) >= limits.REBUILDS:
        return
    hosted.asks += 1
    _send_ask(turn, hosted)


def too_large(turn: Turn, hosted: Hosted) -> bool:
    """Whether this member waits for room on its disk. A copy that was begun goes on (F329)."""
    return not hosted.joining and not admission.fits(turn.state, hosted.repair.size)


def _send_ask(turn: Turn, hosted: Hosted) -> None:
    hosted.repair.asked_at[turn.me] = turn.now
    own = hosted.record.member(turn.me)
    begun = hosted.joining if hosted.copied or (own is not None and own.raft) else 0
    offer = Member(turn.me, turn.state.config.host, hosted.raft, begun)
    for peer in hosted.record.peers:
        if peer != turn.me:
            turn.send(peer, RebuildAsk(hosted.incarnation, _asking(turn, hosted), offer))


def _copies(turn: Turn) -> int:
    """How many copies are being made on this node."""
    state = turn.state
    return sum(state.hosted[one].process in ("starting", "ready") for one in state.lacking)


def _asked(turn: Turn, hosted: Hosted) -> int:
    """For how many other databases this node has just asked. Before it is ordered to join, another
    member may lose its vote for it. So it asks only for as many as it can copy at once (P51)."""
    since = turn.now - limits.PROMISE_WINDOW
    return sum(
        one is not hosted and one.asks_for_copy and one.repair.asked_at.get(turn.me, 0) > since
        for one in [turn.state.hosted[incarnation] for incarnation in turn.state.lacking]
    )


def on_order(turn: Turn, _sender: Peer, message: JoinOrder) -> None:
    """Join, if the order answers this member's latest request and agrees with the newest record
    that it knows (P53)."""
    hosted = turn.state.hosted.get(message.record.incarnation)
    if hosted is not None and indispensable.waits(turn, hosted):
        process.start_over(turn, hosted)
    if hosted is None or not hosted.asks_for_copy or turn.state.listening:
        return
    own = hosted.record.member(turn.me)
    if (
        message.asking != _asking(turn, hosted)
        or own is None
        or own != message.record.member(turn.me)
    ):
        return
    hosted.repair.size = message.size
    if _copies(turn) >= limits.REBUILDS or too_large(turn, hosted):
        return  # the order will be repeated
    incarnation, anew = hosted.incarnation, own.join != hosted.joining
    turn.cancel("rebuild", incarnation)
    if anew:
        hosted.joining = own.join
        turn.write(f"joining/{incarnation}", Joining(incarnation, own.join))
    if anew and own.raft:
        promises.spend(turn, hosted, hosted.record.version.epoch)
        rollback.rejoined(turn, hosted)
    elif own.raft:
        turn.after("recall", "", 0)  # it may have a say only now (P62)
    hosted.copied = False
    process.settled(turn, hosted)
    process.write_ports(turn, hosted)
    hosted.awaited, hosted.woken_at = message.index, turn.now
    turn.after("wake", incarnation, limits.COPY_WINDOW)
    because = "its former node id has left the Raft group"
    if not anew:
        because = "its copy was begun before, and goes on"
    elif not own.raft:
        because = "it gets a vote when its copy is complete"
    turn.decide("copy begun", hosted, because, "P54", join=own.join)
    mode = "join" if anew else "restart"
    process.launch(turn, hosted, mode, join=process.others(turn, hosted))


def complete(turn: Turn, hosted: Hosted, applied: int) -> bool:
    """Whether this member may serve, after a strong read. If its copy is new, it may not before it
    has applied everything that the leader had. Until then, look again after a moment (P54)."""
    process.end_asking(turn, hosted)
    if hosted.joining and applied < hosted.awaited:
        turn.after("reprobe", hosted.incarnation, limits.REPROBE)
        return False
    own = hosted.record.member(turn.me)
    if hosted.joining and own is not None and not own.raft:
        hosted.copied = True
        because = f"it has applied entry {applied}, and asks for a vote"
        turn.decide("copy ready", hosted, because, "P51", join=hosted.joining)
        process.stop(turn, hosted)
        return False
    turn.state.lose(hosted, "")
    if hosted.joining:
        turn.decide(
            "copy complete", hosted, f"it has applied entry {applied}", "P54", join=hosted.joining
        )
        _forget_copy(turn, hosted)
        for peer in hosted.record.peers:
            # Until now they count it as one without a copy.
            standing.tell(turn, peer, hosted.incarnation)
    return True


def _forget_copy(turn: Turn, hosted: Hosted) -> None:
    if hosted.joining:
        hosted.joining = 0
        turn.erase(f"joining/{hosted.incarnation}")


def on_exit(turn: Turn, hosted: Hosted, exited: InstanceExited, *, starting: bool) -> None:
    """Note what this node still has of the database after an exit. An incomplete copy is of no use
    yet, but is kept. ``starting``: the process was never ready."""
    endings.end_rebuild(turn, hosted)
    process.end_asking(turn, hosted)
    several = len(hosted.record.members) > 1 and hosted.record.phase != "creating"
    if exited.cause == "data_missing":
        _forget_copy(turn, hosted)
        turn.state.lose(hosted, "missing")
    elif exited.cause == FOREIGN:
        turn.state.lose(hosted, "foreign")
    elif (
        starting
        and exited.cause == "crashed"
        and hosted.failures + 1 >= limits.DAMAGED
        and len(hosted.record.joined) > 2
    ):
        turn.decide(
            "copy of no use", hosted, f"its rqlited dies at each start: {exited.detail}", "F119"
        )
        _forget_copy(turn, hosted)
        hosted.failures = 0
        turn.state.lose(hosted, "damaged")
    elif vacancy.unreached(turn, hosted):
        because = "its start got no quorum, and its group knows another address of this machine"
        turn.decide("copy of no use", hosted, because, "F333")
        turn.state.lose(hosted, "damaged")
    elif not hosted.joining:
        # A member without room on its disk cannot start either, and tries again. Until then the
        # others serve its clients.
        turn.state.lose(hosted, "no room" if exited.cause == "disk" and several else "")


def set_aside(turn: Turn, hosted: Hosted) -> None:
    """The process is gone. From now on this member counts as one whose disk was lost (P38, P54)."""
    hosted.spoiled = False
    turn.decide(
        "copy set aside", hosted, "it differs from the others, and its log did not repair it", "P38"
    )
    turn.act(Trash(hosted.internal, hosted.incarnation))
    _forget_copy(turn, hosted)
    turn.state.lose(hosted, "missing")
    hosted.copies_set_aside += 1
    hosted.set_aside_at, hosted.replayed = turn.now, False


def follow(turn: Turn, hosted: Hosted) -> None:
    """The record names this member under another node id than its process has: two leaders took it
    in at the same time, and the other one's record won. The group will not accept this process any
    more. So end it; the next start sets its data aside (P53)."""
    own = hosted.record.member(turn.me)
    if own is None or own.join == hosted.runs_as or hosted.process not in ("starting", "ready"):
        return
    turn.decide(
        "joined in vain",
        hosted,
        f"its join stamp is {own.join} by now, not {hosted.runs_as}",
        "P53",
    )
    hosted.leaving = STAYING
    if hosted.open:
        doors.swing(turn, hosted, False)
    process.start_over(turn, hosted)


# --- as the Raft leader's node --------------------------------------------------------------------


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
    hosted.repair.asked_at[sender] = turn.now
    if sender in vacancy.lost(turn, hosted) and turn.now >= hosted.repair.offers.until:
        return
    begin(turn, hosted, message.offer, message.asking)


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
    """As the member that joined: check whether its copy is complete. As another member: seek an
    epoch if this node leads. This sample was taken in place of one for idleness, so it serves for
    that too."""
    if hosted.joining:
        if hosted.state == "waking" and complete(turn, hosted, sample.applied if sample.ok else -1):
            process.settled(turn, hosted)
            hosted.counter = sample.counter
            wake.on_ready(turn, hosted)
        return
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
    begun = work.offer.join and work.offer in (own, evolve(own, raft=own.raft or work.offer.raft))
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


def on_timer(turn: Turn, hosted: Hosted) -> None:
    """As the member: nobody has answered, so ask again. As the Raft leader's node: the round took
    too long, or the lease of its order is over (P52)."""
    endings.end_rebuild(turn, hosted)
    if hosted.joining and hosted.process == "starting":
        turn.after("rebuild", hosted.incarnation, limits.REBUILD_REPEAT_MAX)
        _send_ask(turn, hosted)
    if not hosted.asks_for_copy:
        return
    if hosted.lost == "damaged" and hosted.asks >= limits.REBUILD_TRIES:
        # Nobody can take it in. The others may need its copy, and the reason why its rqlited died
        # may be over: try to start it again.
        turn.state.lose(hosted, "")
        process.on_ports(turn, hosted, hosted.http, hosted.raft)
    elif indispensable.holds(turn, hosted):
        indispensable.go_on(turn, hosted)
    else:
        _ask(turn, hosted)
