"""Every node's side of a creation: it responds, and starts its replica if it is chosen.

A denial (P10) and a stored creation (P11) are durable before the response is sent. Offered ports
are leased until the confirm, a failure or a timeout (F2). A late offer does not count in a later
attempt (F5), offers count against ``max_databases`` (F6), and an existing database gets none
(F13)."""

from __future__ import annotations

from attrs import evolve

from protocol import limits
from protocol.cluster import directory, epochs, known_nodes
from protocol.cluster.promises import holds
from protocol.create import coordinator, orphaned, requester
from protocol.effects import ReleasePorts, ReservePorts
from protocol.ids import DatabaseName, Peer
from protocol.replica import admission, process
from protocol.replica.transitions import Subject, fire, set_error
from protocol.state.replica import EpochState, Replica
from protocol.state.rounds import Lease
from protocol.turn import Turn
from protocol.wire.messages import (
    CreateConfirm,
    CreateFailed,
    CreateRequest,
    CreateResponse,
    CreationStored,
    Dropped,
    RecordUpdate,
    Report,
    StoreCreation,
)
from protocol.wire.records import Attempt, Creation, Member
from protocol.wire.rows import EpochPromise, NamePromise, ReplicaPorts


def on_request(turn: Turn, sender: Peer, message: CreateRequest) -> None:
    """Respond to the coordinator: known, denied (with offer or error), unsure or superseded
    (P10)."""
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
    living = orphaned.living(state, internal)
    if living:
        # Never make an offer for a database that exists (F13).
        turn.send(to, evolve(answer, record=directory.chosen(state, internal) or living[0]))
        return
    if state.syncing:
        turn.send(to, evolve(answer, stance="unsure"))
        return
    held = state.names.get(internal)
    if held is not None and held.attempt > message.attempt:
        turn.send(to, evolve(answer, stance="superseded", higher=held.attempt.n))
        return
    creation, stored = (held.creation, held.stored) if held is not None else (None, None)
    for record in state.living(internal) if creation is None else ():
        # This creation is orphaned, and the coordinator will abort it.
        creation, stored = record.creation, record.creation.attempt
    answer = evolve(answer, stance="denied", creation=creation, stored=stored)
    for lease in [one for one in state.leases.values() if one.internal == internal]:
        if lease.attempt == message.attempt:
            if lease.http:
                # The request was repeated.
                turn.send(to, evolve(lease.answer, creation=creation, stored=stored))
            return
        _end_lease(turn, lease, "a newer attempt has begun")
    if held is None or held.attempt != message.attempt:
        state.names[internal] = NamePromise(internal, message.attempt, creation, stored)
        turn.write(f"name/{internal}", state.names[internal])
    if error := admission.placement_error(turn, message.app, remote=True):
        shortage, detail = error
        turn.send(to, evolve(answer, shortage=shortage, error=detail))
        return
    free = max(1, state.config.max_databases - state.load())
    ticket = next_ticket(turn)
    state.leases[ticket] = Lease(ticket, message.attempt, internal, to, evolve(answer, room=free))
    turn.after("lease", str(ticket), limits.OFFER_LEASE)
    turn.act(ReservePorts(ticket))


def next_ticket(turn: Turn) -> int:
    turn.state.tickets += 1
    return turn.state.tickets


def on_ports(turn: Turn, lease: Lease, http: int, raft: int) -> None:
    lease.http, lease.raft = http, raft
    free = 0 if admission.disk_short(turn) else lease.answer.room
    lease.answer = evolve(
        lease.answer, room=free, offer=Member(turn.me, turn.state.config.host, raft)
    )
    turn.send(lease.answer_to, lease.answer)


def on_no_ports(turn: Turn, lease: Lease, detail: str) -> None:
    turn.send(lease.answer_to, evolve(lease.answer, room=0, shortage="no-ports", error=detail))
    _end_lease(turn, lease, detail)


def on_lease_deadline(turn: Turn, ticket: str) -> None:
    _end_lease(turn, turn.state.leases[int(ticket)], "no confirm came in time")


def _end_lease(turn: Turn, lease: Lease, because: str) -> None:
    del turn.state.leases[lease.ticket]
    turn.cancel("lease", str(lease.ticket))
    turn.act(ReleasePorts(lease.ticket))
    turn.decide("offer released", None, because, "F2", database=lease.internal)


def on_store(turn: Turn, sender: Peer, message: StoreCreation) -> None:
    creation, state = message.creation, turn.state
    if state.syncing:
        return
    if other := coordinator.living_other(turn, creation):
        # The name exists here. The coordinator objects if it knows of a drop (P10).
        turn.send(sender, RecordUpdate(other))
        return
    stored = creation.dot not in state.context and _store(turn, creation, message.attempt)
    held = state.names.get(creation.internal)
    higher = held.attempt.n if held is not None and not stored else 0
    known = known_nodes.counted(turn)
    turn.send(
        sender,
        CreationStored(creation.incarnation, message.attempt, stored, higher, state.life, known),
    )


def _store(turn: Turn, creation: Creation, attempt: Attempt) -> bool:
    """Store a creation durably (P11). False: a higher attempt, or another creation, has the
    name."""
    held = turn.state.names.get(creation.internal)
    if held is not None and held.attempt > attempt:
        return False
    if held is not None and held.creation is not None and held.stored == attempt:
        return held.creation == creation
    turn.state.names[creation.internal] = NamePromise(creation.internal, attempt, creation, attempt)
    turn.write(f"name/{creation.internal}", turn.state.names[creation.internal])
    return True


def on_confirm(turn: Turn, _sender: Peer, message: CreateConfirm) -> None:
    """The founder bootstraps the Raft group, and the other members join. Other leases end (F2)."""
    creation = message.record.creation
    here = turn.state.replicas.get(creation.incarnation)
    if here is not None:
        here.creation.attempt = max(here.creation.attempt, message.attempt)
        if here.creation.complete:
            # The confirm was repeated, so the report was lost (F7).
            report_ready(turn, here, message.attempt)
            return
    # A late confirm does not end an offer that was made to a later attempt (F2, F5).
    leases = [one for one in turn.state.leases.values() if one.internal == creation.internal]
    lease = next((one for one in leases if one.attempt <= message.attempt), None)
    record = directory.merge(turn, message.record)
    member = record.member(turn.me) if record is not None else None
    # If so, all its members have a replica by now, or have lost it (P54).
    created = record is not None and record.phase != "creating"
    exists = creation.incarnation in turn.state.replicas
    # A member without a Raft port joins later (R44).
    if record is None or member is None or not member.raft or created or exists:
        if lease is not None:
            _end_lease(turn, lease, "others were chosen")
        return
    promise = EpochPromise(creation.incarnation, 1, creation.attempt.coordinator)
    ticket = lease.ticket if lease else next_ticket(turn)
    replica = Replica(record, "creating", ticket, EpochState(promise))
    process.note_request(replica)
    replica.creation.attempt = message.attempt
    # After a restart this row shows whether this member may have reported to another coordinator.
    _store(turn, creation, message.attempt)
    turn.state.add_replica(replica)
    turn.state.by_ticket[replica.ticket] = creation.incarnation
    turn.write(f"promise/{creation.incarnation}", promise)
    lapsed = lease is None or lease.raft != member.raft
    if lease is not None:
        del turn.state.leases[lease.ticket]
        turn.cancel("lease", str(lease.ticket))
        process.set_ports(replica, lease.http, lease.raft)
    turn.write(
        f"instance/{creation.incarnation}",
        ReplicaPorts(
            creation.incarnation, creation.internal, replica.process.http, replica.process.raft
        ),
    )
    turn.after("takeover", creation.incarnation, limits.TAKEOVER)
    if lapsed:
        # The lease is gone, so its ports may belong to another database by now.
        report_failed(turn, replica, "port_taken", "the offer had lapsed")
        return
    founder = record.member(creation.founder)
    assert founder is not None
    if creation.founder == turn.me:
        process.launch(turn, replica, "found")
    else:
        process.launch(turn, replica, "join", join=(founder.address,))


def report_ready(turn: Turn, replica: Replica, to: Attempt) -> None:
    """Report that this member is ready (P13), unless a higher epoch has fenced the coordinators."""
    if holds(replica, 1, replica.record.creation.attempt.coordinator):
        turn.send(
            to.coordinator,
            Report(replica.incarnation, 1, "ready", replica.process.voters, replica.process.leader),
        )


UNSTARTED = ("port_taken", "binary_missing", "data_missing")
"""Causes that show that a start has not joined a group: it bound no ports, or had no Raft state."""


def report_failed(turn: Turn, replica: Replica, cause: str, detail: str) -> None:
    """Report a failed start to the coordinator, and begin a takeover.

    The coordinator never aborts by itself, because others may have finished the creation. That is
    ruled out only if this member was never a voter, or no majority has ever seen all voters."""
    set_error(turn, replica, "instance-failed", f"{cause}: {detail}")
    if cause == "data_missing":
        replica.creation.complete = replica.creation.joined = False  # so it was never ready
    replica.creation.joined = replica.creation.joined or cause not in UNSTARTED
    turn.send(
        replica.creation.attempt.coordinator,
        Report(replica.incarnation, 1, "failed", cause=cause, detail=detail[: limits.DETAIL]),
    )
    if replica.creation.complete:
        process.retry_later(turn, replica)
    elif epochs.rank(turn, replica) == 0:
        epochs.request_epoch(turn, replica, "create")
    else:
        turn.after(
            "takeover",
            replica.incarnation,
            epochs.rank(turn, replica) * limits.RANK_DELAY,
        )


def adopt_waiters(turn: Turn, replica: Replica) -> None:
    pending = requester.end_wait(turn, replica.internal)
    if pending is not None:
        replica.waiters += pending.waiters


def on_failed(turn: Turn, _sender: Peer, message: CreateFailed) -> None:
    """End the offers for this creation, and answer the clients that wait (F1, F2)."""
    internal = DatabaseName.internal_of(message.app, message.name)
    for lease in [one for one in turn.state.leases.values() if one.internal == internal]:
        if lease.attempt <= message.attempt:
            _end_lease(turn, lease, "the creation failed")
    pending = turn.state.pending.get(internal)
    if pending is not None and pending.attempt <= Attempt(
        message.attempt.n, pending.attempt.coordinator
    ):
        requester.end_wait(turn, internal)
        requester.fail(turn, pending, message.problem, message.detail)  # type: ignore[arg-type]


def on_dropped(turn: Turn, _sender: Peer, message: Dropped) -> None:
    """This incarnation was dropped. From now on it is seen but absent (P20)."""
    directory.drop(turn, message.incarnation)
    replica = turn.state.replicas.get(message.incarnation)
    if replica is not None:
        if replica.record.phase == "creating":
            because = replica.error or "its creation was aborted"
            turn.decide("database dropped", replica, because, "P12")
        else:
            turn.decide("replica dropped", replica, "the database was dropped", "R8")
        fire(turn, replica, "drop")


def check_voters(turn: Turn, replica: Replica) -> None:
    """Poll until the Raft configuration equals the chosen voters, then report that (P13). During a
    creation it only grows, so a configuration that differs has never been complete."""
    replica.creation.joined = True
    replica.creation.complete = Subject(turn, replica).voters_match
    if replica.creation.complete:
        report_ready(turn, replica, replica.creation.attempt)
    else:
        replica.creation.polls += 1
        pause = limits.REPROBE << min(2, replica.creation.polls // limits.REPROBES)
        turn.after("reprobe", replica.incarnation, pause)


def on_ready(turn: Turn, replica: Replica) -> None:
    replica.creation.polls = 0
    check_voters(turn, replica)


def resume(turn: Turn, replica: Replica) -> None:
    """Continue a creation after a restart. The earlier process may have seen all voters."""
    held = turn.state.names.get(replica.internal)
    replica.creation.attempt = max(
        replica.creation.attempt, (held and held.stored) or replica.creation.attempt
    )
    replica.creation.complete = replica.creation.joined = True
    process.begin(turn, replica)
    turn.after("takeover", replica.incarnation, limits.TAKEOVER)
