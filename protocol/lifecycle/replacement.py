"""How a database gets a new member in place of one whose machine is gone (R6, R44).

A machine counts as gone when this node has not heard it for ``replace_after``, or when an operator
has retired it. A member that an operator takes out of service gives up its place in the same way
(R68).

    the Raft leader's node   asks all nodes for an offer → gets an epoch → names the one with the
                             best rank as a newcomer, beside the members
    the newcomer             learns from the record that it is one, and asks to be taken in, like
                             any member that lost its copy (``protocol.lifecycle.rebuild``)
    the Raft leader's node   removes the voter of the one that is gone → has the new list of members
                             stored by a majority → orders the newcomer to join
    the replaced member      learns the new list when it comes back, and sets its copy aside (P53)

A machine is only replaced if most members do not hear it (P50). The lost member stays in the list
of members until the newcomer is ready to join. So if its machine comes back before that, nothing
has changed.

When the newcomer is ready, the lost member first loses its vote in the Raft group. From then on,
the others have every acknowledged write without it. Only after that does a list of members leave it
out. So if a list does not name a node, nobody needs the copy there, even if no other node has this
list yet (P53).

A newcomer promises nothing before it has joined. So each majority of the new list and each majority
of the old list have a member in common, and one epoch never has two writers (P5).

A member that is out of service, or that is one too many, leaves after the others have their copies
(:mod:`protocol.lifecycle.surplus`).

When this begins, and for which database, is decided in :mod:`protocol.lifecycle.repairs`."""

from __future__ import annotations

from attrs import evolve

from protocol import endings, limits, placement
from protocol.cluster import coordination, maintenance, promises, suspicion
from protocol.effects import RemoveVoters
from protocol.ids import Peer, derived
from protocol.inputs import Probed
from protocol.lifecycle import admission, intake, sleep, surplus, vacancy
from protocol.lifecycle.orders import fire
from protocol.rounds import PromiseRound, ReplacementRound, Vain
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.messages import (
    RecordNews,
    ReplacementNeeded,
    ReplacementOffer,
)
from protocol.wire.records import Member

# --- which databases need a new member ------------------------------------------------------------


def at_rest(hosted: Hosted) -> bool:
    """Whether this node serves the database, and changes nothing about its members."""
    under_way = hosted.replacement or hosted.rebuilding or hosted.round
    return under_way is None and intake.steady(hosted)


def able(turn: Turn) -> tuple[Peer, ...]:
    """The nodes that could do something now: a node that still listens promises nothing."""
    peers = turn.state.peers
    heard = coordination.heard(turn, turn.state.known)
    return tuple(peer for peer in heard if peer == turn.me or not peers[peer].listening)


def rests(turn: Turn, vain: Vain) -> bool:
    """Whether this was tried in vain a short time ago, and nothing has changed since."""
    return turn.now < vain.until and vain.heard == able(turn)


def needs(turn: Turn, hosted: Hosted) -> bool:
    """Whether this node should do something now for a database that is awake. This is up to the
    Raft leader's node."""
    record = hosted.record
    if hosted.needs_copy or hosted.replacement is not None:
        return False
    free = intake.steady(hosted) and hosted.rebuilding is None
    if not hosted.leader or not free:
        return False
    newcomers, missing = _newcomers(turn, hosted)
    changes = missing > 0 or vacancy.members_with(record, newcomers) != record.members
    return (changes and not _roomless(turn, hosted)) or _surplus(turn, hosted) != ""


def _roomless(turn: Turn, hosted: Hosted) -> bool:
    """Whether no other node had room a short time ago, and still only the same nodes could join. A
    member that has left since has room, and so has a node that stays after all (F171)."""
    vain = hosted.repair.offers
    same = turn.now < vain.until and vain.heard == _others(turn, hosted)
    return same and not _newly_back(turn, hosted)


def _newly_back(turn: Turn, hosted: Hosted) -> bool:
    """Whether a member could be taken back that could not when no node had room. Its clients fail
    until then, so it does not wait for the next search (F354)."""
    return any(one.peer not in hosted.repair.returned for one in _returned(turn, hosted))


def _surplus(turn: Turn, hosted: Hosted) -> Peer:
    """Who should leave because there are more members than there should be, or nobody. If this node
    has given up the lead and leads again all the same, its next try comes later each time."""
    leaving = surplus.of(turn, hosted)
    return "" if leaving == turn.me and rests(turn, hosted.repair.lead) else leaving


def _newcomers(turn: Turn, hosted: Hosted) -> tuple[list[Member], int]:
    """The newcomers that will get a place, and how many more the database needs, as the Raft
    leader's node sees it."""
    record = hosted.record
    staying = vacancy.staying(turn, record, vacancy.lost(turn, hosted))
    places = max(0, record.wanted - staying)
    newcomers = [one for one in record.members if not one.raft and _asks(turn, hosted, one.peer)][
        :places
    ]
    return newcomers, places - len(newcomers)


def _asks(turn: Turn, hosted: Hosted, newcomer: Peer) -> bool:
    """Whether this newcomer will still ask to be taken in. It cannot if its node has no free Raft
    port, and does not while many other copies are made there."""
    asked = hosted.repair.asked_at
    if newcomer not in asked or not suspicion.hears(turn, newcomer):
        asked[newcomer] = turn.now
    return not vacancy.leaves(turn, newcomer) and turn.now < asked[newcomer] + limits.ASK_PATIENCE


def _await_ask(turn: Turn, hosted: Hosted, newcomer: Peer) -> None:
    """A newcomer has its whole time to ask, even if it was one before and did not ask then."""
    hosted.repair.asked_at[newcomer] = turn.now


def later(turn: Turn, before: Vain, least: int) -> Vain:
    """The pause after a wake for a repair. It is twice as long as the one before it, unless other
    nodes are heard since, or nothing was wrong for long."""
    heard = able(turn)
    again = before.heard == heard and turn.now < before.until + limits.REPAIR_REPEAT_MAX
    pause = min(2 * before.pause, limits.REPAIR_REPEAT_MAX) if again else least
    return Vain(turn.now + pause, heard, pause)


# --- as the Raft leader's node --------------------------------------------------------------------


def on_sample(turn: Turn, hosted: Hosted, sample: Probed) -> None:
    """If this node still leads, ask all nodes for an offer, or let a member leave that is one too
    many. This sample was taken in place of one for idleness, so it serves for that too."""
    if sample.ok and needs(turn, hosted):
        _, missing = _newcomers(turn, hosted)
        leaving = "" if missing else _surplus(turn, hosted)
        if leaving:
            if leaving == turn.me:
                hosted.repair.lead = later(turn, hosted.repair.lead, limits.REPAIR_REPEAT)
            surplus.begin(turn, hosted, leaving)
        else:
            _seek_offers(turn, hosted, missing)
    if hosted.state in ("active", "idle") and not hosted.closing:
        sleep.on_idle_sample(turn, hosted, sample)


def _seek_offers(turn: Turn, hosted: Hosted, missing: int) -> None:
    hosted.replacement = ReplacementRound()
    if not missing:
        # Only a newcomer has to go. During a wait for offers, the database could fall asleep.
        on_timer(turn, hosted)
        return
    turn.after("replace", hosted.incarnation, limits.OFFER_WINDOW)
    record = hosted.record
    because = f"it has {len(record.joined)} members and should have {record.wanted}"
    if leaving := [one for one in record.peers if vacancy.leaves(turn, one)]:
        because = f"{', '.join(leaving)} is gone, or out of service"
    turn.decide("replacement needed", hosted, because, "R44")
    turn.broadcast(ReplacementNeeded(hosted.incarnation, hosted.repair.size))


def tidy(turn: Turn, hosted: Hosted) -> None:
    """Remove voters that no record names. A new member may join the Raft group so late that another
    one has taken its place already. It would then count in every majority, but never answer. The
    Raft leader's node first gets an epoch for this, because the members promise one only to a node
    that knows their newest list (P52)."""
    if not (hosted.leader and at_rest(hosted)):
        return
    if intake.strays_of(hosted, hosted.record.members):
        hosted.replacement = ReplacementRound(deciding=True)
        turn.after("replace", hosted.incarnation, limits.REBUILD_WINDOW)
        coordination.seek_epoch(turn, hosted, "replace")


def on_offer(turn: Turn, sender: Peer, message: ReplacementOffer) -> None:
    hosted = turn.state.hosted.get(message.incarnation)
    work = hosted.replacement if hosted is not None else None
    if hosted is not None and work is not None and hosted.record.member(sender) is None:
        work.offers[sender] = message
        if not work.deciding and work.offers.keys() >= {*_others(turn, hosted)}:
            on_timer(turn, hosted)  # nobody else will answer


def _others(turn: Turn, hosted: Hosted) -> tuple[Peer, ...]:
    """The nodes that this one hears, and that could become members."""
    members = hosted.record.peers
    return tuple(
        peer for peer in able(turn) if peer not in members and not maintenance.drains(turn, peer)
    )


def on_timer(turn: Turn, hosted: Hosted) -> None:
    """The offers are in, or the members did not agree on the change in time."""
    work = hosted.replacement
    assert work is not None
    if not work.deciding:
        if _changed(turn, hosted, work) != hosted.record.members:
            work.deciding = True
            turn.after("replace", hosted.incarnation, limits.REBUILD_WINDOW)
            coordination.seek_epoch(turn, hosted, "replace")
            return
        _, missing = _newcomers(turn, hosted)
        if missing:
            others = _others(turn, hosted)
            pause = limits.ROOMLESS if work.offers.keys() >= {*others} else limits.REPAIR_REPEAT
            hosted.repair.offers = Vain(turn.now + pause, others)
            because = f"{len(work.offers)} other nodes answered, and none has room"
            turn.decide("no replacement", hosted, because, "R44")
            endings.end_replacement(turn, hosted)
            _take_back(turn, hosted)
            return
    endings.end_replacement(turn, hosted)


def _returned(turn: Turn, hosted: Hosted) -> list[Member]:
    """The lost members that came back after their voter had left the group, and before a list left
    them out. Their rqlited never gets a quorum."""
    back = {*coordination.heard(turn, vacancy.lost(turn, hosted))} - hosted.absent
    back &= {*coordination.voteless(hosted)}
    return [one for one in hosted.record.joined if one.peer in back]


def _take_back(turn: Turn, hosted: Hosted) -> None:
    """No other node has room, so a member that has returned gets a new copy itself (P53)."""
    returned = _returned(turn, hosted)
    hosted.repair.returned = tuple(one.peer for one in returned)
    if returned:
        intake.begin(turn, hosted, evolve(returned[0], join=0), "")


def replace(turn: Turn, hosted: Hosted, asked: PromiseRound) -> None:
    """The epoch is promised. If a member leaves, remove its voter. If there are voters that no
    record names, remove those. Otherwise write the newcomer into the list of members.
    No majority has to store this list first, since a newcomer has no vote yet."""
    work = hosted.replacement
    if work is None:
        return
    if work.leaver:
        surplus.remove(turn, hosted, work, asked)
        return
    if strays := intake.strays_of(hosted, hosted.record.members):
        turn.act(RemoveVoters(hosted.incarnation, hosted.run, asked.epoch, strays))
        return
    endings.end_replacement(turn, hosted)
    record = promises.next_record(turn, hosted, asked.epoch, "active")
    members = _changed(turn, hosted, work, asked.epoch)
    if record is None or not intake.steady(hosted) or members == record.members:
        return
    for one in members:
        if one not in record.members:
            _await_ask(turn, hosted, one.peer)
            turn.decide("newcomer named", hosted, "it has room", "R44", peer=one.peer)
    turn.broadcast(RecordNews(record.of(members)))


def _changed(
    turn: Turn, hosted: Hosted, work: ReplacementRound, epoch: int = 0
) -> tuple[Member, ...]:
    """The list of members as it should be. If one more newcomer is needed, it is the node with the
    best rank beside the members that stay. Among equals, a hash of the database and the node
    decides, so that leaders that choose at the same time do not all choose the same node."""
    record = hosted.record
    # Another leader's change may have made a member of one of them since it offered.
    offers = {
        peer: one for peer, one in work.offers.items() if one.room and not record.member(peer)
    }
    newcomers, missing = _newcomers(turn, hosted)
    if offers and missing:
        lost = vacancy.lost(turn, hosted)
        kept = [one.peer for one in (*record.joined, *newcomers) if one.peer not in lost]
        staying = [peer for peer in kept if not maintenance.drains(turn, peer)]
        shuffled = sorted(offers, key=lambda one: derived(hosted.incarnation.encode(), one))[::-1]
        peer = min(
            shuffled, key=lambda one: placement.rank(turn.state, one, staying, offers[one].room)
        )
        # It has no Raft port yet: it names one when it asks to be taken in.
        newcomers.append(Member(peer, offers[peer].host, 0, join=epoch))
    return vacancy.members_with(hosted.record, newcomers)


# --- as another node ------------------------------------------------------------------------------


def on_needed(turn: Turn, sender: Peer, message: ReplacementNeeded) -> None:
    """Offer to become a member, and say how much room there is. Nothing is reserved: the new member
    takes its ports when it joins."""
    state = turn.state
    record = state.records.get(message.incarnation)
    if state.listening or record is None or message.incarnation in state.hosted:
        return
    if record.member(turn.me) is not None:
        return
    free = max(1, state.config.max_databases - state.load())
    small = admission.disk_short(turn) or not admission.fits(state, message.size)
    room = 0 if small or admission.refusal_of_more(turn) else free
    turn.send(sender, ReplacementOffer(message.incarnation, state.config.host, room))


def leave(turn: Turn, hosted: Hosted) -> list[int]:
    """The record names another member in place of this node. Before that, this node had lost its
    vote in the Raft group, so nobody needs the copy here (P53). Returns the requests that waited
    for it."""
    waiters, hosted.waiters = hosted.waiters, []
    if hosted.discard:
        return waiters  # its process is ending already
    because = f"since epoch {hosted.record.stamp.epoch}, others are its members"
    turn.decide("replaced here", hosted, because, "P53")
    endings.end_all(turn, hosted)
    fire(turn, hosted, "drop")
    return waiters
