"""How a database gets a new member in place of one whose machine is gone (R6, R44).

A machine counts as gone when this node has not heard it for ``replace_after``, or when an operator
has retired it. A member that an operator takes out of service gives up its place in the same way
(R68).

    the Raft leader's node   asks all nodes for an offer → gets an epoch → names the one with the
                             best rank as a newcomer, beside the members
    the newcomer             learns from the record that it is one, and asks to be taken in, like
                             any member that lost its copy (``protocol.membership.join``)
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
(:mod:`protocol.membership.surplus`).

When this begins, and for which database, is decided in :mod:`protocol.membership.schedule`."""

from __future__ import annotations

from attrs import evolve

from protocol import limits
from protocol.cluster import epochs, liveness, maintenance, placement, promises
from protocol.effects import RemoveVoters
from protocol.hibernate import voting
from protocol.ids import Peer, derived
from protocol.inputs import Probed
from protocol.membership import intake, machine, observe, surplus
from protocol.replica import admission
from protocol.state.replica import Replica
from protocol.state.rounds import Backoff, PromiseRound, ReplacementRound
from protocol.turn import Turn
from protocol.wire.messages import (
    RecordUpdate,
    ReplacementNeeded,
    ReplacementOffer,
)
from protocol.wire.records import Member

# --- which databases need a new member ------------------------------------------------------------


def at_rest(replica: Replica) -> bool:
    """Whether this node serves the database, and changes nothing about its members."""
    under_way = (
        replica.membership.replacement or replica.membership.rebuilding or replica.epochs.round
    )
    return under_way is None and replica.steady


def able(turn: Turn) -> tuple[Peer, ...]:
    """The nodes that could do something now: a node that still listens promises nothing."""
    peers = turn.state.peers
    heard = epochs.live(turn, turn.state.known)
    return tuple(peer for peer in heard if peer == turn.me or not peers[peer].syncing)


def rests(turn: Turn, backoff: Backoff) -> bool:
    """Whether this was tried in vain a short time ago, and nothing has changed since."""
    return turn.now < backoff.until and backoff.heard == able(turn)


def needs(turn: Turn, replica: Replica) -> bool:
    """Whether this node should do something now for a database that is awake. This is up to the
    Raft leader's node."""
    record = replica.record
    if replica.needs_copy or replica.membership.replacement is not None:
        return False
    free = replica.steady and replica.membership.rebuilding is None
    if not replica.process.leader or not free:
        return False
    candidates, missing = _candidates(turn, replica)
    changes = missing > 0 or observe.members_with(record, candidates) != record.members
    return (changes and not _roomless(turn, replica)) or _surplus(turn, replica) != ""


def _roomless(turn: Turn, replica: Replica) -> bool:
    """Whether no other node had room a short time ago, and still only the same nodes could join. A
    member that has left since has room, and so has a node that stays after all (F171)."""
    backoff = replica.membership.offers
    same = turn.now < backoff.until and backoff.heard == _others(turn, replica)
    return same and not _newly_back(turn, replica)


def _newly_back(turn: Turn, replica: Replica) -> bool:
    """Whether a member could be taken back that could not when no node had room. Its clients fail
    until then, so it does not wait for the next search (F354)."""
    return any(one.peer not in replica.membership.returned for one in _returned(turn, replica))


def _surplus(turn: Turn, replica: Replica) -> Peer:
    """Who should leave because there are more members than there should be, or nobody. If this node
    has given up the lead and leads again all the same, its next try comes later each time."""
    leaving = surplus.of(turn, replica)
    return "" if leaving == turn.me and rests(turn, replica.membership.lead) else leaving


def _candidates(turn: Turn, replica: Replica) -> tuple[list[Member], int]:
    """The newcomers that will get a place, and how many more the database needs, as the Raft
    leader's node sees it."""
    record = replica.record
    staying = observe.staying(turn, record, observe.lost(turn, replica))
    places = max(0, record.wanted - staying)
    candidates = [one for one in record.members if not one.raft and _asks(turn, replica, one.peer)][
        :places
    ]
    return candidates, places - len(candidates)


def _asks(turn: Turn, replica: Replica, candidate: Peer) -> bool:
    """Whether this newcomer will still ask to be taken in. It cannot if its node has no free Raft
    port, and does not while many other copies are made there."""
    asked = replica.membership.requested_at
    if candidate not in asked or not liveness.is_live(turn, candidate):
        asked[candidate] = turn.now
    return (
        not observe.leaves(turn, candidate)
        and turn.now < asked[candidate] + limits.CANDIDATE_TIMEOUT
    )


def _await_ask(turn: Turn, replica: Replica, candidate: Peer) -> None:
    """A newcomer has its whole time to ask, even if it was one before and did not ask then."""
    replica.membership.requested_at[candidate] = turn.now


def later(turn: Turn, before: Backoff, least: int) -> Backoff:
    """The pause after a wake for a repair. It is twice as long as the one before it, unless other
    nodes are heard since, or nothing was wrong for long."""
    heard = able(turn)
    again = before.heard == heard and turn.now < before.until + limits.REPAIR_REPEAT_MAX
    pause = min(2 * before.pause, limits.REPAIR_REPEAT_MAX) if again else least
    return Backoff(turn.now + pause, heard, pause)


# --- as the Raft leader's node --------------------------------------------------------------------


def on_sample(turn: Turn, replica: Replica, sample: Probed) -> None:
    """If this node still leads, ask all nodes for an offer, or let a member leave that is one too
    many. This sample was taken in place of one for idleness, so it serves for that too."""
    if sample.ok and needs(turn, replica):
        _, missing = _candidates(turn, replica)
        leaving = "" if missing else _surplus(turn, replica)
        if leaving:
            if leaving == turn.me:
                replica.membership.lead = later(turn, replica.membership.lead, limits.REPAIR_REPEAT)
            surplus.begin(turn, replica, leaving)
        else:
            _seek_offers(turn, replica, missing)
    if replica.serving and not replica.closing:
        voting.on_idle_sample(turn, replica, sample)


def _seek_offers(turn: Turn, replica: Replica, missing: int) -> None:
    replica.membership.replacement = ReplacementRound()
    if not missing:
        # Only a newcomer has to go. During a wait for offers, the database could fall asleep.
        on_timer(turn, replica)
        return
    turn.after("replace", replica.incarnation, limits.OFFER_WINDOW)
    record = replica.record
    because = f"it has {len(record.joined)} members and should have {record.wanted}"
    if leaving := [one for one in record.peers if observe.leaves(turn, one)]:
        because = f"{', '.join(leaving)} is gone, or out of service"
    turn.decide("replacement needed", replica, because, "R44")
    turn.broadcast(ReplacementNeeded(replica.incarnation, replica.membership.copy_size))


def tidy(turn: Turn, replica: Replica) -> None:
    """Remove voters that no record names. A new member may join the Raft group so late that another
    one has taken its place already. It would then count in every majority, but never answer. The
    Raft leader's node first gets an epoch for this, because the members promise one only to a node
    that knows their newest list (P52)."""
    if not (replica.process.leader and at_rest(replica)):
        return
    if intake.strays_of(replica, replica.record.members):
        replica.membership.replacement = ReplacementRound(deciding=True)
        turn.after("replace", replica.incarnation, limits.REBUILD_WINDOW)
        epochs.seek_epoch(turn, replica, "replace")


def on_offer(turn: Turn, sender: Peer, message: ReplacementOffer) -> None:
    replica = turn.state.replicas.get(message.incarnation)
    work = replica.membership.replacement if replica is not None else None
    if replica is not None and work is not None and replica.record.member(sender) is None:
        work.offers[sender] = message
        if not work.deciding and work.offers.keys() >= {*_others(turn, replica)}:
            on_timer(turn, replica)  # nobody else will answer


def _others(turn: Turn, replica: Replica) -> tuple[Peer, ...]:
    """The nodes that this one hears, and that could become members."""
    members = replica.record.peers
    return tuple(
        peer
        for peer in able(turn)
        if peer not in members and not maintenance.is_decommissioning(turn, peer)
    )


def on_timer(turn: Turn, replica: Replica) -> None:
    """The offers are in, or the members did not agree on the change in time."""
    work = replica.membership.replacement
    assert work is not None
    if not work.deciding:
        if _changed(turn, replica, work) != replica.record.members:
            work.deciding = True
            turn.after("replace", replica.incarnation, limits.REBUILD_WINDOW)
            epochs.seek_epoch(turn, replica, "replace")
            return
        _, missing = _candidates(turn, replica)
        if missing:
            others = _others(turn, replica)
            pause = limits.ROOMLESS if work.offers.keys() >= {*others} else limits.REPAIR_REPEAT
            replica.membership.offers = Backoff(turn.now + pause, others)
            because = f"{len(work.offers)} other nodes answered, and none has room"
            turn.decide("no replacement", replica, because, "R44")
            machine.end_replacement(turn, replica)
            _take_back(turn, replica)
            return
    machine.end_replacement(turn, replica)


def _returned(turn: Turn, replica: Replica) -> list[Member]:
    """The lost members that came back after their voter had left the group, and before a list left
    them out. Their rqlited never gets a quorum."""
    back = {*epochs.live(turn, observe.lost(turn, replica))} - replica.membership.absent
    back &= {*epochs.voteless(replica)}
    return [one for one in replica.record.joined if one.peer in back]


def _take_back(turn: Turn, replica: Replica) -> None:
    """No other node has room, so a member that has returned gets a new copy itself (P53)."""
    returned = _returned(turn, replica)
    replica.membership.returned = tuple(one.peer for one in returned)
    if returned:
        intake.begin(turn, replica, evolve(returned[0], join=0), "")


def replace(turn: Turn, replica: Replica, asked: PromiseRound) -> None:
    """The epoch is promised. If a member leaves, remove its voter. If there are voters that no
    record names, remove those. Otherwise write the newcomer into the list of members.
    No majority has to store this list first, since a newcomer has no vote yet."""
    work = replica.membership.replacement
    if work is None:
        return
    if work.leaver:
        surplus.remove(turn, replica, work, asked)
        return
    if strays := intake.strays_of(replica, replica.record.members):
        turn.act(RemoveVoters(replica.incarnation, replica.process.run, asked.epoch, strays))
        return
    machine.end_replacement(turn, replica)
    record = promises.next_record(turn, replica, asked.epoch, "active")
    members = _changed(turn, replica, work, asked.epoch)
    if record is None or not replica.steady or members == record.members:
        return
    for one in members:
        if one not in record.members:
            _await_ask(turn, replica, one.peer)
            turn.decide("newcomer named", replica, "it has room", "R44", peer=one.peer)
    turn.broadcast(RecordUpdate(record.of(members)))


def _changed(
    turn: Turn, replica: Replica, work: ReplacementRound, epoch: int = 0
) -> tuple[Member, ...]:
    """The list of members as it should be. If one more newcomer is needed, it is the node with the
    best rank beside the members that stay. Among equals, a hash of the database and the node
    decides, so that leaders that choose at the same time do not all choose the same node."""
    record = replica.record
    # Another leader's change may have made a member of one of them since it offered.
    offers = {
        peer: one for peer, one in work.offers.items() if one.room and not record.member(peer)
    }
    candidates, missing = _candidates(turn, replica)
    if offers and missing:
        lost = observe.lost(turn, replica)
        kept = [one.peer for one in (*record.joined, *candidates) if one.peer not in lost]
        staying = [peer for peer in kept if not maintenance.is_decommissioning(turn, peer)]
        shuffled = sorted(offers, key=lambda one: derived(replica.incarnation.encode(), one))[::-1]
        peer = min(
            shuffled, key=lambda one: placement.rank(turn.state, one, staying, offers[one].room)
        )
        # It has no Raft port yet: it names one when it asks to be taken in.
        candidates.append(Member(peer, offers[peer].host, 0, join=epoch))
    return observe.members_with(replica.record, candidates)


# --- as another node ------------------------------------------------------------------------------


def on_needed(turn: Turn, sender: Peer, message: ReplacementNeeded) -> None:
    """Offer to become a member, and say how much room there is. Nothing is reserved: the new member
    takes its ports when it joins."""
    state = turn.state
    record = state.records.get(message.incarnation)
    if state.syncing or record is None or message.incarnation in state.replicas:
        return
    if record.member(turn.me) is not None:
        return
    free = max(1, state.config.max_databases - state.load())
    small = admission.disk_short(turn) or not admission.fits(state, message.size)
    room = 0 if small or admission.placement_error(turn) else free
    turn.send(sender, ReplacementOffer(message.incarnation, state.config.host, room))
