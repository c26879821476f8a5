"""The coordinator's side of a creation: one round of Paxos on the name, among all known nodes.

A node responds *known* if it has a database of that name, *unsure* if it is syncing, and otherwise
*denied*. So a *denial* is a vote for the creation: the node denies that the name exists, and
durably promises it to this attempt (P10). To *mint* a creation is to propose one with a new
incarnation, instead of finishing one that an earlier attempt has stored.

The creation is final once a majority has stored it (P11), and its record is published then.
Nothing aborts it, because a stored creation can always be finished: a majority of its members has
already fetched its *origin*, the initial contents (H6), and each bootstraps by itself (P12). Each
creation has its own incarnation (P14).

Nodes may join meanwhile, so the coordinator may know too few. Each response therefore lists the
nodes that its sender knows, and the coordinator adds them to the round before the response counts.
Then any two majorities intersect, or a node of one has learnt of the other, because a joining node
takes over the promises of a majority (``specs/design/cluster.md``, P11). A response from a store
that has since been lost does not count (P62)."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import directory, epochs, health, known_nodes, maintenance, placement, quotas
from protocol.cluster.known_nodes import majority
from protocol.effects import Problem
from protocol.ids import DatabaseName, Dot, InvalidName, Peer, derived, incarnation_id
from protocol.inputs import CreateFrom
from protocol.local import endings
from protocol.state.rounds import CreationRound
from protocol.turn import Turn
from protocol.wire.messages import (
    CreateFailed,
    CreateRequest,
    CreateResponse,
    CreateSuperseded,
    CreationStored,
    Dropped,
    FetchOrigin,
    OriginFetched,
    RecordUpdate,
    StoreCreation,
)
from protocol.wire.records import (
    EMPTY,
    Attempt,
    Creation,
    Member,
    Record,
    enough,
    initial_record,
    join,
)


def on_order(turn: Turn, order: CreateFrom) -> None:
    """Begin a creation that an operator has ordered. This node coordinates it itself, because no
    other node knows the database's initial contents until the members are chosen."""
    state = turn.state
    name = f"{order.app}/{order.name}"
    try:
        internal = DatabaseName.internal_of(order.app, order.name)
    except InvalidName as error:
        turn.answer(order.request, "invalid-name", str(error))
        return
    if state.living(internal):
        turn.answer(order.request, "exists", f"{name} exists already")
    elif order.replicas not in (0, *limits.REPLICA_COUNTS):
        turn.answer(
            order.request, "bad-request", f"replicas must be one of {limits.REPLICA_COUNTS}"
        )
    elif state.syncing:
        turn.answer(order.request, "busy", "this node is still syncing: try again in a moment")
    elif internal in state.creations or internal in state.pending:
        turn.answer(order.request, "busy", f"{name} is being created right now: retry")
    elif not quotas.may_create(state, order.app, order.name):
        detail = (
            f"{order.app} has as many databases as its limit allows: drop one, or raise the limit "
            "with torpor app set"
        )
        turn.answer(order.request, "quota-reached", detail)
    else:
        attempt = _own_attempt(turn, internal)
        replicas = order.replicas or state.config.replication_factor
        work = CreationRound(order.app, order.name, internal, attempt, replicas, turn.now)
        work.order = order
        _begin(turn, work)
        turn.broadcast(_request(work))


def resume(turn: Turn, app: str, name: str) -> None:
    """Finish the creation of this name that an earlier attempt has stored, unless this node takes
    part in another attempt. The round never proposes a creation of its own (R23)."""
    state = turn.state
    internal = DatabaseName.internal_of(app, name)
    if state.syncing or internal in state.creations or internal in state.leases:
        return
    attempt = _own_attempt(turn, internal)
    replicas = state.config.replication_factor
    work = CreationRound(app, name, internal, attempt, replicas, turn.now, may_mint=False)
    _begin(turn, work)
    turn.broadcast(_request(work))


def _own_attempt(turn: Turn, internal: str) -> Attempt:
    """Return a new attempt with this node as its coordinator, numbered above any attempt to which
    this node has promised the name."""
    promise = turn.state.names.get(internal)
    return Attempt(promise.attempt.n + 1 if promise else 1, turn.me)


def on_request(turn: Turn, sender: Peer, message: CreateRequest) -> None:
    """If the request names this node as the coordinator, begin the creation, or add the sender to
    the requesters of the one that is running."""
    if message.attempt.coordinator == turn.me:
        _under_way(turn, message).requesters.add(sender)


def _under_way(turn: Turn, message: CreateRequest | CreateResponse) -> CreationRound:
    """Return this coordinator's round for the name, in the message's attempt or a higher one. If
    there is no such round, begin it."""
    internal = DatabaseName.internal_of(message.app, message.name)
    work = turn.state.creations.get(internal)
    if work is None or work.attempt < message.attempt:
        attempt = _unused(turn, internal, message.attempt)
        work = CreationRound(
            message.app, message.name, internal, attempt, message.replication_factor, begun=turn.now
        )
        _begin(turn, work)
        if attempt != message.attempt:
            turn.broadcast(_request(work))
    return work


def _unused(turn: Turn, internal: str, attempt: Attempt) -> Attempt:
    """Return ``attempt``, or a higher one if this node may already have proposed a creation under
    it.

    One attempt may propose at most one creation. The coordinator promises the name to its attempt
    before it proposes, and even after the loss of its store it relearns that promise when it syncs
    (P61). So any attempt of its own to which the name is promised may have been used."""
    promise = turn.state.names.get(internal)
    if promise is None or promise.attempt < attempt or promise.attempt.coordinator != turn.me:
        return attempt
    if turn.state.living(internal):
        # The name exists, so this node's own response ends the creation at once.
        return attempt
    return Attempt(promise.attempt.n + 1, turn.me)


def _request(work: CreationRound) -> CreateRequest:
    asleep = work.order is not None and work.order.origin != EMPTY
    return CreateRequest(work.attempt, work.app, work.name, work.replication_factor, asleep)


def _begin(turn: Turn, work: CreationRound) -> None:
    if work.internal in turn.state.creations:
        # End the earlier attempt, and its deadlines with it.
        endings.end_creation(turn, turn.state.creations[work.internal])
    turn.state.creations[work.internal] = work
    turn.after("offers", work.internal, limits.OFFER_WINDOW)
    turn.state.timers.set("creation", work.internal, work.begun + limits.CREATION_DEADLINE)


def on_response(turn: Turn, sender: Peer, message: CreateResponse) -> None:
    internal = DatabaseName.internal_of(message.app, message.name)
    promise = turn.state.names.get(internal)
    work = turn.state.creations.get(internal)
    is_new_attempt = promise is None or promise.attempt < message.attempt
    is_new_attempt = is_new_attempt and (work is None or work.attempt < message.attempt)
    if is_new_attempt and not turn.state.living(internal) and not turn.state.syncing:
        # The response has overtaken the request, or the request was lost.
        turn.send(turn.me, _request(_under_way(turn, message)))
    work = turn.state.creations.get(internal)
    if work is None or work.attempt != message.attempt or work.phase != "gathering":
        # A late offer for an earlier attempt does not count.
        return
    work.answers[sender] = message
    for peer in known_nodes.add_known(turn, message.known):
        work.named.add(peer)
        turn.send(peer, _request(work))
    if message.record is not None:
        if directory.dropped(turn.state, message.record.incarnation):
            # The sender has missed a drop. Inform it, and repeat the request (P10).
            del work.answers[sender]
            turn.send(sender, Dropped(message.record.incarnation))
            turn.send(sender, _request(work))
            return
        _exists(turn, work, _learn(turn, message.record))
        return
    if message.stance == "superseded":
        _superseded(turn, work, sender, message.higher)
        return
    denials = _denials(turn, work)
    live = epochs.live(turn, turn.state.known)
    members = _members(turn, denials, work)
    if work.answers.keys() >= work.named.union(live):
        if len(members) < work.replication_factor <= len(_with_absent(turn, work, members)):
            # A node that seems down may be up: give it a moment to respond.
            turn.after("offers", internal, limits.ABSENT_GRACE)
        else:
            _close(turn, work)
    elif len(denials) >= majority(len(turn.state.known)) and (
        len(members) == work.replication_factor
    ):
        # Wait longer if the members are not spread over the zones yet. Another zone is farther
        # away, so its offers come last.
        zones = placement.zone_count(turn.state, [member.peer for member in members])
        spread = zones >= min(len(members), placement.zone_count(turn.state, live))
        turn.after("offers", internal, limits.OFFER_GRACE if spread else limits.ABSENT_GRACE)


def _learn(turn: Turn, record: Record) -> Record:
    """Merge the record that a response contains, because this node may be a member that has missed
    it. Returns the merged record."""
    turn.learn(record)
    known = turn.state.records.get(record.incarnation)
    return record if known is None else join(known, record)


def _exists(turn: Turn, work: CreationRound, record: Record) -> None:
    """End the round because the name already has a database, and send its record to all requesters
    (P10)."""
    _end_with(turn, work, record)
    for requester in sorted(work.requesters):
        turn.send(requester, RecordUpdate(record))


def on_record(turn: Turn, record: Record) -> None:
    """End an operator's creation as soon as the name has a record, so that the operator need not
    wait for the deadline when another creation has overtaken it."""
    work = turn.state.creations.get(record.creation.internal)
    if work is not None and work.order is not None:
        _exists(turn, work, record)


def _end_with(turn: Turn, work: CreationRound, record: Record) -> None:
    """End the round because the name has this record. That is a success if the record is one that
    this round has proposed, since another coordinator may have finished the operator's creation."""
    if record.incarnation in work.minted:
        endings.end_creation(turn, work, None, record.incarnation)
    else:
        endings.end_creation(turn, work, "exists", f"{work.app}/{work.name} exists already")


def living_other(turn: Turn, creation: Creation) -> Record | None:
    """Return the record of a live incarnation of the same name other than this creation, or
    None."""
    return next(
        (
            record
            for record in turn.state.living(creation.internal)
            if record.incarnation != creation.incarnation
        ),
        None,
    )


def _superseded(turn: Turn, work: CreationRound, to: Peer, higher: int) -> None:
    """Handle the report of node ``to`` that it has promised the name to the attempt number
    ``higher``. The requesters get that number, so that they can outbid it if its coordinator is
    down.

    An operator's creation outbids it a few times, and then gives up. But if it has proposed an
    incarnation, the other coordinator may finish that, so it waits for the record."""
    because = f"{to} promised the name to attempt {higher}"
    turn.decide("creation superseded", None, because, "P10", database=work.internal)
    if work.order is not None and work.tries < limits.CREATION_ATTEMPTS:
        work.tries += 1
        _next_attempt(turn, work, higher)
        return
    if work.order is not None and work.minted:
        work.phase = "outbid"
        turn.cancel("offers", work.internal)
    else:
        endings.end_creation(turn, work)
    for requester in sorted(work.requesters):
        turn.send(requester, CreateSuperseded(work.app, work.name, higher))


def _denials(turn: Turn, work: CreationRound) -> dict[Peer, CreateResponse]:
    """Return, by sender, the responses that know no such name and have promised it to this attempt.
    Those of retired nodes and of lost stores are left out."""
    answers = work.answers
    return {
        peer: answers[peer]
        for peer in sorted(answers)
        if answers[peer].stance == "denied" and known_nodes.counts(turn, peer, answers[peer].life)
    }


def _members(
    turn: Turn, denials: dict[Peer, CreateResponse], work: CreationRound
) -> tuple[Member, ...]:
    sources = work.order.sources if work.order else ()
    return placement.choose(turn.state, denials.values(), work.replication_factor, sources)


def _with_absent(
    turn: Turn, work: CreationRound, members: tuple[Member, ...]
) -> tuple[Member, ...]:
    """Return ``members``, filled up to the replication factor with nodes that made no offer,
    provided that a majority of the members did make one. The added nodes did not respond, are
    unhealthy or are being decommissioned. They join later, or are replaced (R44)."""
    missing = work.replication_factor - len(members)
    if len(members) < max(2, majority(work.replication_factor)):
        return members
    chosen = {member.peer for member in members}
    absent = [
        peer
        for peer in turn.state.known
        if peer not in chosen
        if peer not in work.answers
        or maintenance.is_decommissioning(turn, peer)
        or health.condition(turn, peer)
    ]
    return (*members, *(Member(peer, "", 0) for peer in absent[:missing]))


def on_offers_deadline(turn: Turn, internal: str) -> None:
    _close(turn, turn.state.creations[internal])


def _close(turn: Turn, work: CreationRound) -> None:
    """Stop collecting offers. Then finish a creation that an earlier attempt has stored, or propose
    a new one (P11). With too few promises or offers, the attempt is retried or fails."""
    turn.cancel("offers", work.internal)
    denials = _denials(turn, work)
    members = _members(turn, denials, work)
    needed = majority(len(turn.state.known))
    known = len(turn.state.known)
    if len(denials) < needed:
        detail = (
            f"only {len(denials)} of {known} nodes responded in time, and creating a database "
            f"needs {needed}: retry, and if it lasts, see torpor status"
        )
        _wait_or_fail(turn, work, "insufficient-nodes", detail)
        return
    stored = [
        (denial.stored, denial.creation)
        for denial in denials.values()
        if denial.creation and denial.stored and denial.creation.dot not in turn.state.context
    ]
    if stored:
        _, work.creation = max(stored, key=lambda pair: pair[0])
        turn.decide(
            "creation resumed",
            None,
            "an earlier attempt stored it",
            "P11",
            database=work.internal,
        )
    elif not _may_mint(work):
        # A lookup began this round, so it may not create anything. If the request of a write has
        # joined the round, its node retries after this error.
        _fail(turn, work, "busy", "no earlier creation was left to finish: retry")
        return
    elif len(members := _with_absent(turn, work, members)) < work.replication_factor:
        errors = {
            answer.error: peer for peer, answer in sorted(work.answers.items()) if answer.error
        }
        kind: Problem = "insufficient-nodes"
        if known >= work.replication_factor:
            short = {answer.shortage for answer in work.answers.values() if answer.error}
            # Report the shortage that is likely to end soonest.
            for shortage in ("max-databases", "busy"):
                kind = shortage if shortage in short else kind
        what = "responded" if kind == "insufficient-nodes" else "have room"
        if any(answer.error and not answer.shortage for answer in work.answers.values()):
            what = "are healthy"
        detail = f"insufficient nodes {what}: got {len(members)}, need {work.replication_factor}"
        if errors:
            detail += " (" + "; ".join(f"{peer}: {error}" for error, peer in errors.items()) + ")"
        _wait_or_fail(turn, work, kind, detail)
        return
    else:
        work.creation = _mint(turn, work, members)
        work.minted.add(work.creation.incarnation)
        if work.creation.origin != EMPTY and not work.creation.evicted:
            work.phase = "fetching"
            turn.after("creation", work.internal, limits.ORIGIN_DEADLINE)
            on_fetch_timer(turn, work.internal)
            return
    _store(turn, work)


def _may_mint(work: CreationRound) -> bool:
    return work.may_mint


def on_fetch_timer(turn: Turn, internal: str) -> None:
    """Request the chosen members to fetch the new database's initial contents, and repeat that for
    those that have not responded. The creation fails once a majority can no longer succeed (H6)."""
    work = turn.state.creations[internal]
    assert work.creation is not None
    assert work.order is not None
    record = initial_record(work.creation)
    live = epochs.live(turn, record.peers)
    errors = {peer: work.fetched.get(peer, "" if peer in live else "down") for peer in record.peers}
    if not enough([peer for peer, error in errors.items() if not error], record):
        causes = "; ".join(f"{peer}: {error}" for peer, error in errors.items() if error)
        detail = f"too few members could fetch its contents ({causes})"[: limits.DETAIL]
        _fail(turn, work, "instance-failed", detail)
        return
    turn.after("fetch", internal, limits.CREATION_REPEAT)
    for member in record.joined:
        if member.peer not in work.fetched:
            turn.send(member.peer, FetchOrigin(work.creation, work.order.sources))


def on_fetched(turn: Turn, sender: Peer, message: OriginFetched) -> None:
    work = _of_incarnation(turn, message.incarnation)
    if work is None or work.phase != "fetching" or sender in work.fetched:
        return
    work.fetched[sender] = message.error
    if message.error:
        on_fetch_timer(turn, work.internal)
    elif _origin_held(work):
        turn.cancel("fetch", work.internal)
        turn.after("creation", work.internal, limits.CREATION_DEADLINE)
        _store(turn, work)


def _origin_held(work: CreationRound) -> bool:
    assert work.creation is not None
    holders = [peer for peer, error in work.fetched.items() if not error]
    return enough(holders, initial_record(work.creation))


def _store(turn: Turn, work: CreationRound) -> None:
    assert work.creation is not None
    work.phase = "storing"
    for peer in turn.state.known:
        turn.send(peer, StoreCreation(work.creation, work.attempt))


def _wait_or_fail(turn: Turn, work: CreationRound, problem: Problem, detail: str) -> None:
    """Handle an attempt that has too few promises or offers. Nodes that responded *unsure* are
    syncing and may soon be done, so the attempt is retried. Without such nodes no further response
    can come, and the creation fails."""
    unsure = tuple(
        peer for peer, answer in sorted(work.answers.items()) if answer.stance == "unsure"
    )
    if not unsure:
        _fail(turn, work, problem, detail)
        return
    turn.decide(
        "creation waits",
        None,
        f"some nodes are still syncing ({', '.join(unsure)}): {detail}",
        "P10",
        database=work.internal,
    )
    work.phase = "waiting"
    work.short = (problem, detail)
    turn.after("retry", work.internal, limits.CREATION_RETRY)


def on_retry(turn: Turn, internal: str) -> None:
    """Begin a new attempt to create the name, unless the name exists by now, or has been promised
    to a higher attempt."""
    work = turn.state.creations[internal]
    promise = turn.state.names.get(internal)
    if living := turn.state.living(internal):
        _exists(turn, work, directory.chosen(turn.state, internal) or living[0])
    elif promise is not None and promise.attempt > work.attempt:
        _superseded(turn, work, promise.attempt.coordinator, promise.attempt.n)
    else:
        _next_attempt(turn, work)


def _next_attempt(turn: Turn, work: CreationRound, above: int = 0) -> None:
    """Begin a higher attempt for the same requesters. The creation keeps its deadline, unless
    members have fetched the origin meanwhile."""
    order, work.order = work.order, None
    endings.end_creation(turn, work)
    promise = turn.state.names.get(work.internal)
    attempt = Attempt(max(work.attempt.n, promise.attempt.n if promise else 0, above) + 1, turn.me)
    new_round = CreationRound(
        work.app,
        work.name,
        work.internal,
        attempt,
        work.replication_factor,
        turn.now if work.fetched else work.begun,
        may_mint=work.may_mint,
    )
    new_round.order = order
    new_round.minted = work.minted
    new_round.tries = work.tries
    new_round.requesters = work.requesters
    new_round.short = work.short
    _begin(turn, new_round)
    turn.broadcast(_request(new_round))


def _mint(turn: Turn, work: CreationRound, members: tuple[Member, ...]) -> Creation:
    """Return a creation with a new incarnation. Its id consists of this store's next number and a
    nonce. The nonce is needed because a cloned store repeats numbers."""
    state = turn.state
    state.created += 1
    turn.write_identity()
    nonce = derived(state.entropy, "birth", state.created, work.internal, turn.now, size=4)
    order = work.order
    return Creation(
        incarnation_id(Dot(state.store, state.created), nonce),
        work.app,
        work.name,
        work.replication_factor,
        members,
        work.attempt,
        *((order.origin, order.expires, order.evicted) if order else (EMPTY, 0, False)),
    )


def _of_incarnation(turn: Turn, incarnation: str) -> CreationRound | None:
    for work in turn.state.creations.values():
        if work.creation is not None and work.creation.incarnation == incarnation:
            return work
    return None


def on_stored(turn: Turn, sender: Peer, message: CreationStored) -> None:
    work = _of_incarnation(turn, message.incarnation)
    if work is None or work.phase != "storing" or work.attempt != message.attempt:
        return
    if not message.stored:
        _superseded(turn, work, sender, message.higher)
        return
    assert work.creation is not None
    work.stored[sender] = message.life
    for peer in known_nodes.add_known(turn, message.known):
        turn.send(peer, StoreCreation(work.creation, work.attempt))
    if other := living_other(turn, work.creation):
        _exists(turn, work, other)
        return
    stored = [peer for peer, life in work.stored.items() if known_nodes.counts(turn, peer, life)]
    if len(stored) >= majority(len(turn.state.known)):
        record = initial_record(work.creation)
        because = "a majority of the known nodes has stored it"
        turn.decide("database created", None, because, "P11", database=work.internal)
        turn.broadcast(RecordUpdate(record))
        _end_with(turn, work, record)


def on_creation_deadline(turn: Turn, internal: str) -> None:
    work = turn.state.creations[internal]
    if work.phase in ("storing", "outbid"):
        detail = "too few nodes have stored the creation in time; it may still take effect"
        _fail(turn, work, "create-timeout", detail)
    elif work.short is not None and work.creation is None:
        _fail(turn, work, *work.short)
    else:
        _fail(turn, work, "create-timeout", f"the creation timed out in its {work.phase} phase")


def _fail(turn: Turn, work: CreationRound, problem: Problem, detail: str) -> None:
    """End the creation as failed. Notify the requesters, and also the nodes that made offers, so
    that they release their slots."""
    endings.end_creation(turn, work, problem, detail)
    turn.decide("creation failed", None, detail, "", database=work.internal, problem=problem)
    for peer in sorted(work.requesters | work.answers.keys()):
        turn.send(peer, CreateFailed(work.attempt, work.app, work.name, problem, detail))
