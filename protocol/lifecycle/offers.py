"""How a node answers a creation, and starts its replica if it is chosen.

It makes a denial durable before it sends it (P10), and a stored birth too (P11). The ports that it
offers are leased: the lease ends by the confirm, by a failure or by its expiry (F2). A late offer
does not count in a later attempt (F5), offers count against ``max_databases`` (F6), and a node
never makes one for a database that exists (F13)."""

from __future__ import annotations

from attrs import evolve

from protocol import limits
from protocol.cluster import coordination, directory, membership
from protocol.effects import ReleasePorts, ReservePorts
from protocol.ids import DatabaseName, Peer
from protocol.lifecycle import admission, asking, creation, forsaken, process
from protocol.lifecycle.orders import complain, fire, holds
from protocol.rounds import Lease
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.messages import (
    BirthAnswer,
    CreateAnswer,
    CreateConfirm,
    CreateFailed,
    CreateRequest,
    Dropped,
    RecordNews,
    Report,
    StoreBirth,
)
from protocol.wire.records import Attempt, Birth, Member
from protocol.wire.rows import EpochPromise, Instance, NamePromise


def on_request(turn: Turn, sender: Peer, message: CreateRequest) -> None:
    """Answer directly to the coordinator: known, denied (with an offer or a refusal), unsure, or
    superseded (P10)."""
    state = turn.state
    internal = DatabaseName.internal_of(message.app, message.name)
    answer = CreateAnswer(
        message.attempt,
        message.app,
        message.name,
        message.replication_factor,
        "known",
        life=state.life,
        known=membership.counted(turn) if state.whole else (),
    )
    to = message.attempt.coordinator
    turn.decide(
        "create request received",
        None,
        database=internal,
        requester=sender,
        attempt=message.attempt.n,
    )
    living = forsaken.living(state, internal)
    if living:
        # Never make an offer for a database that exists (F13).
        turn.send(to, evolve(answer, record=directory.chosen(state, internal) or living[0]))
        return
    if state.listening:
        turn.send(to, evolve(answer, stance="unsure"))
        return
    held = state.names.get(internal)
    if held is not None and held.attempt > message.attempt:
        turn.send(to, evolve(answer, stance="superseded", higher=held.attempt.n))
        return
    birth, stored = (held.birth, held.stored) if held is not None else (None, None)
    for record in state.living(internal) if birth is None else ():
        # The birth is stillborn, and the coordinator will end it.
        birth, stored = (
            record.birth,
            record.birth.attempt,
        )
    answer = evolve(answer, stance="denied", birth=birth, stored=stored)
    for lease in [one for one in state.leases.values() if one.internal == internal]:
        if lease.attempt == message.attempt:
            if lease.http:
                # The request was repeated.
                turn.send(to, evolve(lease.answer, birth=birth, stored=stored))
            return
        _end_lease(turn, lease, "a newer attempt asks")
    if held is None or held.attempt != message.attempt:
        state.names[internal] = NamePromise(internal, message.attempt, birth, stored)
        turn.write(f"name/{internal}", state.names[internal])
    if refusal := admission.refusal_of_more(turn, message.app):
        shortage, detail = refusal
        turn.send(to, evolve(answer, shortage=shortage, refusal=detail))
        return
    room = max(1, state.config.max_databases - state.load())
    ticket = next_ticket(turn)
    state.leases[ticket] = Lease(ticket, message.attempt, internal, to, evolve(answer, room=room))
    turn.after("lease", str(ticket), limits.OFFER_LEASE)
    turn.act(ReservePorts(ticket))


def next_ticket(turn: Turn) -> int:
    turn.state.tickets += 1
    return turn.state.tickets


def on_ports(turn: Turn, lease: Lease, http: int, raft: int) -> None:
    lease.http, lease.raft = http, raft
    room = 0 if admission.disk_short(turn) else lease.answer.room
    lease.answer = evolve(
        lease.answer, room=room, offer=Member(turn.me, turn.state.config.host, raft)
    )
    turn.send(lease.answer_to, lease.answer)


def on_no_ports(turn: Turn, lease: Lease, detail: str) -> None:
    turn.send(lease.answer_to, evolve(lease.answer, room=0, shortage="no-ports", refusal=detail))
    _end_lease(turn, lease, detail)


def on_lease_deadline(turn: Turn, ticket: str) -> None:
    _end_lease(turn, turn.state.leases[int(ticket)], "no confirm came in time")


def _end_lease(turn: Turn, lease: Lease, because: str) -> None:
    del turn.state.leases[lease.ticket]
    turn.cancel("lease", str(lease.ticket))
    turn.act(ReleasePorts(lease.ticket))
    turn.decide("offer released", None, because, "F2", database=lease.internal)


def on_store_birth(turn: Turn, sender: Peer, message: StoreBirth) -> None:
    birth, state = message.birth, turn.state
    if state.listening:
        return
    if other := creation.living_other(turn, birth):
        # The name exists here. If the coordinator knows that this incarnation was dropped, it can
        # say so (P10).
        turn.send(sender, RecordNews(other))
        return
    stored = birth.dot not in state.context and _store(turn, birth, message.attempt)
    held = state.names.get(birth.internal)
    higher = held.attempt.n if held is not None and not stored else 0
    known = membership.counted(turn)
    turn.send(
        sender, BirthAnswer(birth.incarnation, message.attempt, stored, higher, state.life, known)
    )


def _store(turn: Turn, birth: Birth, attempt: Attempt) -> bool:
    """Store a birth durably under an attempt (P11). Returns False if the name is promised to a
    higher attempt, or another birth is stored under this one."""
    held = turn.state.names.get(birth.internal)
    if held is not None and held.attempt > attempt:
        return False
    if held is not None and held.birth is not None and held.stored == attempt:
        return held.birth == birth
    turn.state.names[birth.internal] = NamePromise(birth.internal, attempt, birth, attempt)
    turn.write(f"name/{birth.internal}", turn.state.names[birth.internal])
    return True


def on_confirm(turn: Turn, _sender: Peer, message: CreateConfirm) -> None:
    """The chosen members start: the founder founds the group, the others join it. For all other
    nodes the lease ends (F2)."""
    birth = message.record.birth
    here = turn.state.hosted.get(birth.incarnation)
    if here is not None:
        here.attempt = max(here.attempt, message.attempt)
        if here.complete:
            # The confirm was repeated, so the report was lost (F7).
            report_ready(turn, here, message.attempt)
            return
    # A late confirm does not end an offer that was made to a later attempt (F2, F5).
    leases = [one for one in turn.state.leases.values() if one.internal == birth.internal]
    lease = next((one for one in leases if one.attempt <= message.attempt), None)
    record = directory.merge(turn, message.record)
    member = record.member(turn.me) if record is not None else None
    # If so, all its members host it by now, or have lost it (P54).
    born = record is not None and record.phase != "creating"
    hosts = birth.incarnation in turn.state.hosted
    # A member without a Raft port joins later (R44).
    if record is None or member is None or not member.raft or born or hosts:
        if lease is not None:
            _end_lease(turn, lease, "others were chosen")
        return
    promise = EpochPromise(birth.incarnation, 1, birth.attempt.coordinator)
    hosted = Hosted(record, "creating", promise, lease.ticket if lease else next_ticket(turn))
    hosted.asked_for = True
    hosted.attempt = message.attempt
    # After a restart this row shows whether this member may have reported to another coordinator.
    _store(turn, birth, message.attempt)
    turn.state.host(hosted)
    turn.state.by_ticket[hosted.ticket] = birth.incarnation
    turn.write(f"promise/{birth.incarnation}", promise)
    lapsed = lease is None or lease.raft != member.raft
    if lease is not None:
        del turn.state.leases[lease.ticket]
        turn.cancel("lease", str(lease.ticket))
        hosted.http, hosted.raft = lease.http, lease.raft
    turn.write(
        f"instance/{birth.incarnation}",
        Instance(birth.incarnation, birth.internal, hosted.http, hosted.raft),
    )
    turn.after("takeover", birth.incarnation, limits.TAKEOVER)
    if lapsed:
        # The lease is gone, so its ports may belong to another database by now.
        report_failed(turn, hosted, "port_taken", "the offer had lapsed")
        return
    founder = record.member(birth.founder)
    assert founder is not None
    if birth.founder == turn.me:
        process.launch(turn, hosted, "found")
    else:
        process.launch(turn, hosted, "join", join=(founder.address,))


def report_ready(turn: Turn, hosted: Hosted, to: Attempt) -> None:
    """As a chosen member: report to a coordinator of the birth that this one is ready (P13). Do so
    no more once a higher epoch is promised, since that ends the work of every coordinator."""
    if holds(hosted, 1, hosted.record.birth.attempt.coordinator):
        turn.send(
            to.coordinator, Report(hosted.incarnation, 1, "ready", hosted.voters, hosted.leader)
        )


UNSTARTED = ("port_taken", "binary_missing", "data_missing")
"""Causes that mean that the start cannot have joined a group: it has not bound its ports, or had no
Raft state to begin with."""


def report_failed(turn: Turn, hosted: Hosted, cause: str, detail: str) -> None:
    """As a chosen member whose start failed: report the cause to the coordinator, and see to the
    birth's end. The coordinator does not drop the birth itself, since others may have finished it.
    That is only excluded if this member was never a voter, or if no majority has ever seen all
    voters."""
    complain(turn, hosted, "instance-failed", f"{cause}: {detail}")
    if cause == "data_missing":
        hosted.complete = hosted.joined = False  # without data it was never ready
    hosted.joined = hosted.joined or cause not in UNSTARTED
    turn.send(
        hosted.attempt.coordinator,
        Report(hosted.incarnation, 1, "failed", cause=cause, detail=detail[: limits.DETAIL]),
    )
    if hosted.complete:
        process.again_later(turn, hosted)
    elif coordination.rank(turn, hosted) == 0:
        coordination.seek_epoch(turn, hosted, "create")
    else:
        turn.after(
            "takeover",
            hosted.incarnation,
            coordination.rank(turn, hosted) * limits.ACTIVATE_PATIENCE,
        )


def settle_pending(turn: Turn, hosted: Hosted) -> None:
    pending = asking.end_wait(turn, hosted.internal)
    if pending is not None:
        hosted.waiters += pending.waiters


def on_failed(turn: Turn, sender: Peer, message: CreateFailed) -> None:
    """End the offers for this creation, and answer the clients that wait (F1, F2)."""
    del sender
    internal = DatabaseName.internal_of(message.app, message.name)
    for lease in [one for one in turn.state.leases.values() if one.internal == internal]:
        if lease.attempt <= message.attempt:
            _end_lease(turn, lease, "the creation failed")
    pending = turn.state.pending.get(internal)
    if pending is not None and pending.attempt <= Attempt(
        message.attempt.n, pending.attempt.coordinator
    ):
        asking.end_wait(turn, internal)
        for request in pending.waiters:
            turn.answer(request, message.problem, message.detail)  # type: ignore[arg-type]


def on_dropped(turn: Turn, sender: Peer, message: Dropped) -> None:
    """This incarnation was dropped. From now on it is seen but absent (P20)."""
    del sender
    directory.drop(turn, message.incarnation)
    hosted = turn.state.hosted.get(message.incarnation)
    if hosted is not None:
        if hosted.record.phase == "creating":
            because = hosted.error or "its birth came to nothing"
            turn.decide("database dropped", hosted, because, "P12")
        else:
            turn.decide("copy given up", hosted, "the database was dropped", "R8")
        fire(turn, hosted, "drop")
