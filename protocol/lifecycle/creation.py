"""How a coordinator creates a database, so that each name is born only once.

Every known node answers *known*, *denied* or *unsure*, and a denial is a durable promise of the
name (P10). A majority stores the birth before its founder starts (P11, P12). The creation succeeds
when the Raft configuration equals the chosen voters and a strong read has passed (P13). Each birth
has an incarnation of its own (P14). This file is the coordinator's side; ``offers`` is the side of
every other node.

Nodes may join meanwhile, and the coordinator may know too few of them. So each answer names the
nodes that its sender counts, and the coordinator counts and asks them too before the answer counts.
Then any two majorities have a node in common, or a node of one has learnt of the other, since a
joining node takes over what a majority has promised (``specs/laws.md``, P11). An answer that a
store gave before it was lost does not count (P62)."""

from __future__ import annotations

from protocol import endings, limits, placement
from protocol.cluster import coordination, directory, maintenance, membership
from protocol.cluster.membership import majority
from protocol.effects import Problem
from protocol.ids import DatabaseName, Dot, Peer, derived, incarnation_id
from protocol.lifecycle import forsaken
from protocol.lifecycle.orders import complain
from protocol.rounds import Creation
from protocol.turn import Turn
from protocol.wire.messages import (
    BirthAnswer,
    CreateAnswer,
    CreateConfirm,
    CreateFailed,
    CreateRequest,
    CreateSuperseded,
    Dropped,
    RecordNews,
    Report,
    StoreBirth,
)
from protocol.wire.records import (
    Attempt,
    Birth,
    Member,
    Record,
    acknowledged,
    join,
    newborn,
    voters,
)


def on_request(turn: Turn, sender: Peer, message: CreateRequest) -> None:
    """As the coordinator that the request names: begin a creation, or add the sender to one that is
    under way (F3)."""
    if message.attempt.coordinator == turn.me:
        _under_way(turn, message).requesters.add(sender)


def _under_way(turn: Turn, message: CreateRequest | CreateAnswer) -> Creation:
    """This coordinator's creation of the name, in the message's attempt or a higher one."""
    internal = DatabaseName.internal_of(message.app, message.name)
    creation = turn.state.creations.get(internal)
    if creation is None or creation.attempt < message.attempt:
        attempt = _unused(turn, internal, message.attempt)
        creation = Creation(
            message.app, message.name, internal, attempt, message.replication_factor, begun=turn.now
        )
        _begin(turn, creation)
        if attempt != message.attempt:
            turn.broadcast(_request(creation))
    return creation


def _unused(turn: Turn, internal: str, attempt: Attempt) -> Attempt:
    """The attempt itself, or the next one if this node may have used it. One attempt makes only one
    birth, also if its coordinator has lost its store since. A coordinator promises the name to its
    own attempt before it mints a birth, and a node that lost its store learns that promise again
    while it listens (P61). So an attempt that is promised to this node may have been used."""
    held = turn.state.names.get(internal)
    if held is None or held.attempt < attempt or held.attempt.coordinator != turn.me:
        return attempt
    if forsaken.living(turn.state, internal):
        return attempt  # this node's own answer ends the creation at once
    return Attempt(held.attempt.n + 1, turn.me)


def _request(creation: Creation) -> CreateRequest:
    return CreateRequest(creation.attempt, creation.app, creation.name, creation.replication_factor)


def _begin(turn: Turn, creation: Creation) -> None:
    if creation.internal in turn.state.creations:
        # End the earlier attempt, and its deadlines with it (F111).
        endings.end_creation(turn, turn.state.creations[creation.internal])
    turn.state.creations[creation.internal] = creation
    turn.after("offers", creation.internal, limits.OFFER_WINDOW)
    turn.state.timers.set("creation", creation.internal, creation.begun + limits.CREATION_DEADLINE)


def on_answer(turn: Turn, sender: Peer, message: CreateAnswer) -> None:
    internal = DatabaseName.internal_of(message.app, message.name)
    held, creation = turn.state.names.get(internal), turn.state.creations.get(internal)
    unasked = held is None or held.attempt < message.attempt
    unasked = unasked and (creation is None or creation.attempt < message.attempt)
    if unasked and not forsaken.living(turn.state, internal) and not turn.state.listening:
        # The answer has overtaken the request, or the request was lost.
        turn.send(turn.me, _request(_under_way(turn, message)))
    creation = turn.state.creations.get(internal)
    if creation is None or creation.attempt != message.attempt or creation.phase != "gathering":
        return  # a late offer of an earlier attempt does not count (F5)
    creation.answers[sender] = message
    for peer in membership.count_too(turn, message.known):
        creation.named.add(peer)
        turn.send(peer, _request(creation))
    if message.record is not None:
        if directory.dropped(turn.state, message.record.incarnation):
            # The sender knows an incarnation that was dropped. Report that to it and ask again
            # (P10, F9).
            del creation.answers[sender]
            turn.send(sender, Dropped(message.record.incarnation))
            turn.send(sender, _request(creation))
            return
        _known(turn, creation, _take_in(turn, message.record))
        return
    if message.stance == "superseded":
        _give_way(turn, creation, sender, message.higher)
        return
    denials = _denials(turn, creation)
    live, members = coordination.heard(turn, turn.state.known), _members(turn, denials, creation)
    if creation.answers.keys() >= creation.named.union(live):
        if len(members) < creation.replication_factor <= len(_with_absent(turn, creation, members)):
            # A node may live although this one does not hear it: give it a moment to answer.
            turn.after("offers", internal, limits.ABSENT_GRACE)
        else:
            _close(turn, creation)
    elif len(denials) >= majority(len(turn.state.known)) and (
        len(members) == creation.replication_factor
    ):
        # Another zone is farther away, so its offers come last.
        zones = placement.zone_count(turn.state, [one.peer for one in members])
        spread = zones >= min(len(members), placement.zone_count(turn.state, live))
        turn.after("offers", internal, limits.OFFER_GRACE if spread else limits.ABSENT_GRACE)


def _take_in(turn: Turn, record: Record) -> Record:
    """Treat the record in an answer like news of it: this node may be a chosen member that no
    confirm has reached (F28, F7)."""
    turn.learn(record)
    known = turn.state.records.get(record.incarnation)
    return record if known is None else join(known, record)


def _known(turn: Turn, creation: Creation, record: Record) -> None:
    """The name exists already: create nothing, and send its record to all requesters (P10)."""
    endings.end_creation(turn, creation)
    for requester in sorted(creation.requesters):
        turn.send(requester, RecordNews(record))


def living_other(turn: Turn, birth: Birth) -> Record | None:
    """A living incarnation of the birth's name other than the birth itself."""
    return next(
        (
            one
            for one in forsaken.living(turn.state, birth.internal)
            if one.incarnation != birth.incarnation
        ),
        None,
    )


def _give_way(turn: Turn, creation: Creation, to: Peer, higher: int) -> None:
    """The name is promised to a higher attempt, whose coordinator may be gone. So the requesters
    learn that number, and can ask for a higher one."""
    because = f"{to} promised the name to attempt {higher}"
    turn.decide("creation superseded", None, because, "P10", database=creation.internal)
    endings.end_creation(turn, creation)
    for requester in sorted(creation.requesters):
        turn.send(
            requester, CreateSuperseded(creation.attempt, creation.app, creation.name, higher)
        )


def _denials(turn: Turn, creation: Creation) -> dict[Peer, CreateAnswer]:
    """The denials that count, by their sender."""
    answers = creation.answers
    return {
        peer: answers[peer]
        for peer in sorted(answers)
        if answers[peer].stance == "denied" and membership.counts(turn, peer, answers[peer].life)
    }


def _members(
    turn: Turn, denials: dict[Peer, CreateAnswer], creation: Creation
) -> tuple[Member, ...]:
    return placement.choose(turn.state, denials.values(), creation.replication_factor)


def _with_absent(turn: Turn, creation: Creation, members: tuple[Member, ...]) -> tuple[Member, ...]:
    """If a majority of the members is there, the database need not wait for the others. Nodes that
    did not answer, or that an operator takes out of service, are named as members without a copy.
    They join when they come back, or others take their place (R44)."""
    missing = creation.replication_factor - len(members)
    if len(members) < max(2, majority(creation.replication_factor)):
        return members
    chosen = {one.peer for one in members}
    absent = [
        peer
        for peer in turn.state.known
        if peer not in creation.answers or (maintenance.drains(turn, peer) and peer not in chosen)
    ]
    return (*members, *(Member(peer, "", 0) for peer in absent[:missing]))


def on_offers_deadline(turn: Turn, internal: str) -> None:
    _close(turn, turn.state.creations[internal])


def _close(turn: Turn, creation: Creation) -> None:
    """The window for offers is over. Carry on a birth that was stored before, or mint one from the
    offers (P11)."""
    turn.cancel("offers", creation.internal)
    denials = _denials(turn, creation)
    members = _members(turn, denials, creation)
    needed, known = majority(len(turn.state.known)), len(turn.state.known)
    if len(denials) < needed:
        detail = (
            f"only {len(denials)} of {known} known nodes could deny the name, a majority "
            f"of {needed} is needed"
        )
        _fall_short(turn, creation, "insufficient-nodes", detail)
        return
    if because := forsaken.end(turn, creation.internal, denials):
        _fall_short(turn, creation, "insufficient-nodes", because)
        return
    stored = [
        (one.stored, one.birth)
        for one in denials.values()
        if one.birth and one.stored and one.birth.dot not in turn.state.context
        if not forsaken.forsaken(turn.state, one.birth)
    ]
    if stored:
        _, creation.birth = max(stored, key=lambda one: one[0])
        turn.decide(
            "birth carried on",
            None,
            "an earlier attempt stored it",
            "P11",
            database=creation.internal,
        )
    elif len(members := _with_absent(turn, creation, members)) < creation.replication_factor:
        refusals = {
            one.refusal or "its disk is nearly full": peer
            for peer, one in sorted(creation.answers.items())
            if one.refusal or (one.offer is not None and not one.room)
        }
        detail = (
            f"insufficient nodes responded: got {len(members)}, need {creation.replication_factor}"
        )
        if refusals:
            detail += (
                " (" + "; ".join(f"{peer}: {refusal}" for refusal, peer in refusals.items()) + ")"
            )
        kind: Problem = "insufficient-nodes"
        if known >= creation.replication_factor:
            short = {one.shortage for one in creation.answers.values() if one.refusal}
            for one in ("no-ports", "max-databases", "busy"):  # the one that ends soonest wins
                kind = one if one in short else kind
        _fall_short(turn, creation, kind, detail)
        return
    else:
        creation.birth = _mint(turn, creation, members)
    creation.phase = "storing"
    for peer in turn.state.known:
        turn.send(peer, StoreBirth(creation.birth, creation.attempt))


def _fall_short(turn: Turn, creation: Creation, problem: Problem, detail: str) -> None:
    """There are not enough answers. Nodes that answered *unsure* still listen and may soon be done,
    so they are asked again. If there are none, no further answer can come, and the creation
    fails."""
    unsure = tuple(peer for peer, one in sorted(creation.answers.items()) if one.stance == "unsure")
    if not unsure:
        _fail(turn, creation, problem, detail)
        return
    turn.decide(
        "creation waits",
        None,
        f"{', '.join(unsure)} still listen: {detail}",
        "P10",
        database=creation.internal,
    )
    creation.phase, creation.short = "waiting", (problem, detail)
    turn.after("retry", creation.internal, limits.CREATION_RETRY)


def on_retry(turn: Turn, internal: str) -> None:
    """Ask all nodes again, unless the name exists by now or is promised to a higher attempt."""
    creation, held = turn.state.creations[internal], turn.state.names.get(internal)
    if living := forsaken.living(turn.state, internal):
        _known(turn, creation, directory.chosen(turn.state, internal) or living[0])
    elif held is not None and held.attempt > creation.attempt:
        _give_way(turn, creation, held.attempt.coordinator, held.attempt.n)
    else:
        _again(turn, creation)


def _again(turn: Turn, creation: Creation) -> None:
    """Begin a higher attempt for the same requesters, within the same deadline."""
    endings.end_creation(turn, creation)
    held = turn.state.names.get(creation.internal)
    attempt = Attempt(max(creation.attempt.n, held.attempt.n if held else 0) + 1, turn.me)
    again = Creation(
        creation.app,
        creation.name,
        creation.internal,
        attempt,
        creation.replication_factor,
        creation.begun,
    )
    again.tries, again.requesters, again.short = creation.tries, creation.requesters, creation.short
    _begin(turn, again)
    turn.broadcast(_request(again))


def _mint(turn: Turn, creation: Creation, members: tuple[Member, ...]) -> Birth:
    """A new incarnation: the next birth of this store, with a nonce, since a cloned store repeats
    its numbers (F32)."""
    state = turn.state
    state.births += 1
    turn.write_identity()
    nonce = derived(state.entropy, "birth", state.births, creation.internal, turn.now, size=4)
    return Birth(
        incarnation_id(Dot(state.store, state.births), nonce),
        creation.app,
        creation.name,
        creation.replication_factor,
        members[0].peer,
        members,
        creation.attempt,
    )


def _of_incarnation(turn: Turn, incarnation: str) -> Creation | None:
    for creation in turn.state.creations.values():
        if creation.birth is not None and creation.birth.incarnation == incarnation:
            return creation
    return None


def on_birth_answer(turn: Turn, sender: Peer, message: BirthAnswer) -> None:
    creation = _of_incarnation(turn, message.incarnation)
    if creation is None or creation.phase != "storing" or creation.attempt != message.attempt:
        return
    if not message.stored:
        _give_way(turn, creation, sender, message.higher)
        return
    assert creation.birth is not None
    creation.stored[sender] = message.life
    for peer in membership.count_too(turn, message.known):
        turn.send(peer, StoreBirth(creation.birth, creation.attempt))
    if other := living_other(turn, creation.birth):
        _known(turn, creation, other)
        return
    stored = [peer for peer, life in creation.stored.items() if membership.counts(turn, peer, life)]
    if len(stored) >= majority(len(turn.state.known)):
        creation.phase = "founding"
        birth = creation.birth
        assert birth is not None
        because = f"{birth.founder} founds it, a majority of the known nodes has stored its birth"
        turn.decide("birth confirmed", None, because, "P11", database=creation.internal)
        turn.broadcast(CreateConfirm(newborn(birth), creation.attempt))
        turn.after("confirm", creation.internal, limits.CONFIRM_REPEAT)


def on_confirm_timer(turn: Turn, internal: str) -> None:
    """Repeat the confirm to the members that have not reported yet: it may be lost (F7)."""
    creation = turn.state.creations[internal]
    assert creation.birth is not None
    record = turn.state.records[creation.birth.incarnation]
    if record.phase != "creating":
        # Another coordinator, or a member, has finished this birth.
        endings.end_creation(turn, creation)
        return
    for member in record.members:
        if member.peer not in creation.reports and member.peer != turn.me:
            turn.send(member.peer, CreateConfirm(record, creation.attempt))
    turn.after("confirm", internal, limits.CONFIRM_REPEAT)


def on_report(turn: Turn, sender: Peer, message: Report) -> None:
    """A chosen member is ready, or has failed."""
    creation = _of_incarnation(turn, message.incarnation)
    if creation is None or creation.phase != "founding":
        return
    birth = creation.birth
    assert birth is not None
    if sender not in [member.peer for member in birth.members]:
        return
    creation.reports[sender] = message
    if message.state == "failed":
        # The member itself ends the birth. What follows then depends on the cause.
        creation.failure = message
        return
    chosen = voters(birth.incarnation, birth.members)
    ready = {peer for peer, report in creation.reports.items() if report.voters == chosen}
    record = turn.state.records[birth.incarnation]
    if record.phase != "creating":
        # By now a member looks after the birth, or another coordinator has finished it.
        endings.end_creation(turn, creation)
    elif len(ready) >= majority(len(birth.members)):
        endings.end_creation(turn, creation)
        turn.broadcast(RecordNews(acknowledged(record)))
        turn.decide(
            "database created",
            None,
            "the Raft configuration equals the chosen voters and a majority of them "
            "passed a strong read",
            "P13",
            database=creation.internal,
            creation_ms=(turn.now - creation.begun) // limits.MILLISECOND,
        )


def on_birth_dropped(turn: Turn, incarnation: str) -> None:
    """The birth was dropped. Depending on the cause, create the database anew, on other nodes or
    ports, or fail (F9, P12)."""
    creation = _of_incarnation(turn, incarnation)
    if creation is None:
        return
    failure = creation.failure
    because = (
        f"{failure.cause}: {failure.detail}"
        if failure is not None
        else "abandoned: its members gave it up"
    )
    curable = failure is None or failure.cause in ("port_taken", "abandoned")
    if not curable or creation.tries >= limits.CREATION_ATTEMPTS:
        _fail(turn, creation, "instance-failed", because)
        return
    turn.decide("creation tried again", None, because, "F9", database=creation.internal)
    creation.tries += 1
    _again(turn, creation)


def on_creation_deadline(turn: Turn, internal: str) -> None:
    creation = turn.state.creations[internal]
    if creation.short is not None and creation.birth is None:
        _fail(turn, creation, *creation.short)
        return
    detail = f"{creation.phase} was not finished within 9 s"
    if creation.failure is not None:
        detail += f": {creation.failure.cause}: {creation.failure.detail}"
    _fail(turn, creation, "create-timeout", detail)
    hosted = turn.state.hosted.get(creation.birth.incarnation) if creation.birth else None
    if hosted is not None and not hosted.complete:
        complain(turn, hosted, "create-timeout", detail)
        coordination.seek_epoch(turn, hosted, "create")


def _fail(turn: Turn, creation: Creation, problem: Problem, detail: str) -> None:
    """Report the failure to all requesters, and to all nodes that made an offer, so that their
    reservations end at once (F1, F2)."""
    endings.end_creation(turn, creation)
    turn.decide("creation failed", None, detail, "", database=creation.internal, problem=problem)
    for peer in sorted(creation.requesters | creation.answers.keys()):
        turn.send(
            peer, CreateFailed(creation.attempt, creation.app, creation.name, problem, detail)
        )
