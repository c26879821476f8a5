"""Every node's part in a creation: the node responds to the coordinator, and gets a replica if it
is chosen.

The promise of a name (P10) and a stored creation (P11) are durable before the response is sent. An
offer holds a slot of ``max_databases`` until the record arrives, the creation fails, or it times
out. That reservation is called a *lease* here. A late offer does not count in a later attempt, and
no offer is made for a database that exists."""

from __future__ import annotations

from attrs import evolve

from protocol import limits
from protocol.cluster import directory, health, known_nodes
from protocol.create import coordinator, requester
from protocol.effects import Fetch
from protocol.ids import DatabaseName, Peer
from protocol.inputs import Fetched
from protocol.local import bootstrap, promises
from protocol.replica import admission, origin, process
from protocol.replica.transitions import Subject, fire
from protocol.state.replica import EpochState, Replica
from protocol.state.rounds import Lease
from protocol.turn import Turn
from protocol.wire.messages import (
    CreateFailed,
    CreateRequest,
    CreateResponse,
    CreationStored,
    Dropped,
    FetchOrigin,
    LookupRequest,
    OriginFetched,
    RecordUpdate,
    StoreCreation,
)
from protocol.wire.records import Attempt, Creation, Member, Record, initial_record
from protocol.wire.rows import EpochPromise, NamePromise


def on_request(turn: Turn, sender: Peer, message: CreateRequest) -> None:
    """Respond to the coordinator of a creation (P10). The stance is *known* if the name has a
    database here, *unsure* if this node is syncing, and *superseded* if it has promised the name to
    a higher attempt. Otherwise it is *denied*: this node promises the name to the attempt, and
    offers to be a member, or says why it cannot."""
    state = turn.state
    internal = DatabaseName.internal_of(message.app, message.name)
    answer = CreateResponse(
        message.attempt,
        message.app,
        message.name,
        message.replication_factor,
        "known",
        life=state.life,
        known=known_nodes.counted(turn) if state.whole else (),
    )
    to = message.attempt.coordinator
    turn.decide(
        "create request received",
        None,
        database=internal,
        requester=sender,
        attempt=message.attempt.n,
    )
    living = state.living(internal)
    if living:
        # Never make an offer for a database that exists.
        turn.send(to, evolve(answer, record=directory.chosen(state, internal) or living[0]))
        return
    if state.syncing:
        turn.send(to, evolve(answer, stance="unsure"))
        return
    promise = state.names.get(internal)
    if promise is not None and promise.attempt > message.attempt:
        turn.send(to, evolve(answer, stance="superseded", higher=promise.attempt.n))
        return
    creation, stored = (promise.creation, promise.stored) if promise is not None else (None, None)
    answer = evolve(answer, stance="denied", creation=creation, stored=stored)
    if lease := state.leases.get(internal):
        if lease.attempt == message.attempt:
            # The request was repeated, so it gets the same offer.
            turn.send(to, evolve(lease.answer, creation=creation, stored=stored))
            return
        _end_lease(turn, lease, "a newer attempt has begun")
    if promise is None or promise.attempt != message.attempt:
        turn.write_name(NamePromise(internal, message.attempt, creation, stored))
    if condition := health.condition(turn, turn.me, message.replication_factor):
        turn.send(to, evolve(answer, error=condition.reason))
        return
    error = admission.placement_error(turn, message.app)
    if error and (state.decommissioning or not message.asleep):
        shortage, detail = error
        turn.send(to, evolve(answer, shortage=shortage, error=detail))
        return
    free = max(1, state.config.max_databases - state.load())
    answer = evolve(answer, room=free, offer=own_entry(turn))
    state.leases[internal] = Lease(message.attempt, internal, answer, turn.now)
    turn.timeout("outcome", internal, limits.CREATION_REPEAT)
    turn.after("lease", internal, limits.OFFER_LEASE)
    turn.send(to, answer)


def own_entry(turn: Turn) -> Member:
    """Return the entry with which this node offers to be among the first members of a
    generation."""
    config = turn.state.config
    return Member(turn.me, config.host, config.raft, store=turn.state.store)


def on_outcome_timer(turn: Turn, internal: str) -> None:
    """Query the coordinator for the outcome of the creation. The record may have been lost, and
    anti-entropy would bring it only much later."""
    coordinator = turn.state.leases[internal].attempt.coordinator
    turn.timeout("outcome", internal, limits.CREATION_REPEAT)
    if coordinator != turn.me:
        turn.send(coordinator, LookupRequest("", internal))


def on_lease_deadline(turn: Turn, internal: str) -> None:
    _end_lease(turn, turn.state.leases[internal], "no record came in time")


def _end_lease(turn: Turn, lease: Lease, because: str) -> None:
    _forget_lease(turn, lease)
    turn.decide("offer released", None, because, database=lease.internal)


def _forget_lease(turn: Turn, lease: Lease) -> None:
    del turn.state.leases[lease.internal]
    turn.cancel("lease", lease.internal)
    turn.cancel("outcome", lease.internal)


def on_fetch(turn: Turn, sender: Peer, message: FetchOrigin) -> None:
    """Fetch the initial contents of a new database for which this node was chosen, before the
    creation is final. The request is ignored if another store of this node made the offer, because
    only that store may bootstrap the replica (H6)."""
    record = initial_record(message.creation)
    state = turn.state
    if not bootstrap.invited(turn, record) or record.incarnation in state.fetching:
        return
    state.probes += 1
    state.fetching[record.incarnation] = state.probes, sender
    sources = tuple(peer for peer in message.sources if peer != turn.me)
    internal = message.creation.internal
    turn.act(Fetch(state.probes, internal, record.incarnation, record.generation, sources))


def on_fetched(turn: Turn, fetched: Fetched) -> None:
    request, to = turn.state.fetching.get(fetched.incarnation, (0, ""))
    if request == fetched.request:
        del turn.state.fetching[fetched.incarnation]
        turn.send(to, OriginFetched(fetched.incarnation, fetched.error[: limits.DETAIL]))


def on_store(turn: Turn, sender: Peer, message: StoreCreation) -> None:
    creation = message.creation
    state = turn.state
    if state.syncing:
        return
    if other := coordinator.living_other(turn, creation):
        # Another database has this name here. If the coordinator knows that it was dropped, it
        # responds with that drop (P10).
        turn.send(sender, RecordUpdate(other))
        return
    stored = creation.dot not in state.context and _store(turn, creation, message.attempt)
    promise = state.names.get(creation.internal)
    higher = promise.attempt.n if promise is not None and not stored else 0
    known = known_nodes.counted(turn)
    turn.send(
        sender,
        CreationStored(creation.incarnation, message.attempt, stored, higher, state.life, known),
    )


def _store(turn: Turn, creation: Creation, attempt: Attempt) -> bool:
    """Store a creation durably (P11). Returns False if a higher attempt or another creation has the
    name."""
    promise = turn.state.names.get(creation.internal)
    if promise is not None and promise.attempt > attempt:
        return False
    if promise is not None and promise.creation is not None and promise.stored == attempt:
        return promise.creation == creation
    turn.write_name(NamePromise(creation.internal, attempt, creation, attempt))
    return True


def on_record(turn: Turn, record: Record) -> None:
    """Handle the record of a database that has no replica here. If this node was chosen as a
    member, it gets a replica. Otherwise, its offer is released."""
    state = turn.state
    own = record.member(turn.me)
    chosen = record.generation.number == 1 and not record.fenced and bootstrap.invited(turn, record)
    # Until this node has synced, its store may be one that was restored from a backup, and has
    # bootstrapped the database before.
    chosen = chosen and not state.syncing and record.phase != "quarantined"
    used_lease = None
    if lease := state.leases.get(record.creation.internal):
        if chosen and lease.answer.offer == own and record.phase == "active":
            _forget_lease(turn, used_lease := lease)
        else:
            _end_lease(turn, lease, "the database is created")
    if not chosen or own is None:
        return
    promise = EpochPromise(record.incarnation, record.version.epoch, promises.NOBODY)
    first_state = "creating" if record.phase == "active" else "hibernating"
    replica = Replica(record, first_state, EpochState(promise))
    state.add_replica(replica)
    turn.write(f"promise/{record.incarnation}", promise)
    process.store(turn, replica)
    bootstrap.allow(turn, replica)
    if record.phase == "active":
        process.note_request(replica)
        process.note_creation(replica, used_lease.begun if used_lease else turn.now)
        process.begin(turn, replica)
        Subject(turn, replica).set_deadlines()
    else:
        origin.link(turn, replica)


def on_synced(turn: Turn) -> None:
    replicas = turn.state.replicas
    for record in [other for key, other in turn.state.records.items() if key not in replicas]:
        on_record(turn, record)


def on_failed(turn: Turn, _sender: Peer, message: CreateFailed) -> None:
    """Release the slot that this node has reserved for a creation that has failed, and pass the
    failure on to the clients that wait for it."""
    internal = DatabaseName.internal_of(message.app, message.name)
    lease = turn.state.leases.get(internal)
    if lease is not None and lease.attempt <= message.attempt:
        _end_lease(turn, lease, "the creation failed")
    pending = turn.state.pending.get(internal)
    if pending is not None and pending.attempt <= Attempt(
        message.attempt.n, pending.attempt.coordinator
    ):
        requester.end_wait(turn, internal)
        requester.fail(turn, pending, message.problem, message.detail)  # type: ignore[arg-type]


def on_dropped(turn: Turn, _sender: Peer, message: Dropped) -> None:
    """Delete the record of a dropped database, and this node's replica of it. The node remembers
    that it has seen the incarnation, so no late message brings it back (P20)."""
    directory.drop(turn, message.incarnation)
    replica = turn.state.replicas.get(message.incarnation)
    if replica is not None:
        turn.decide("replica dropped", replica, "the database was dropped", "R8")
        fire(turn, replica, "drop")
