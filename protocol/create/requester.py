"""Requests the creation of a database for this node's clients, and queues them meanwhile.

The first write to an unknown name creates it (R1, R40). If an attempt times out, the next one names
the next coordinator. If it was superseded, the next one outbids the winner (P10)."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import epochs
from protocol.effects import Problem
from protocol.ids import DatabaseName, Peer, label_of
from protocol.local import overload
from protocol.replica import admission
from protocol.serve import room
from protocol.state.node import NodeState, Pending
from protocol.turn import Turn
from protocol.wire.messages import CreateRequest, CreateSuperseded, Shortage
from protocol.wire.records import Attempt


def create(turn: Turn, app: str, name: str, request: int) -> None:
    """Create a name to which a client has written, and which this node does not know (R1, R40).
    A syncing node only keeps the request (P61), because it may yet learn that the name exists."""
    state = turn.state
    internal = DatabaseName.internal_of(app, name)
    pending = state.pending.get(internal)
    if pending is None:
        error = shortage(turn, app, internal)
        if needs_slot(state, internal):
            error = error or room.earlier_shortage(state, app, [request])
        if error is not None:
            room.wait(turn, app, name, [request], error)
            return
        pending = state.pending[internal] = Pending(app, name, Attempt(0, ""))
        turn.after("request", internal, limits.REQUEST_DEADLINE)
        if not state.syncing:
            _begin(turn, pending)
    _enqueue(turn, pending, request)


def shortage(turn: Turn, app: str, internal: str) -> tuple[Shortage, str] | None:
    """Return why this node cannot request the creation now, or None."""
    if needs_slot(turn.state, internal):
        return admission.start_error(turn, app)
    return overload.shortage(turn, app)


def needs_slot(state: NodeState, internal: str) -> bool:
    """Return whether this node needs a free slot of ``max_databases`` before it requests the
    creation. It does if every node has to be a member, and this one has made no offer yet. A
    request without a slot would fail, and still make each node store a promise of the name for
    good."""
    return not (
        len(state.known) > state.config.replication_factor
        or internal in state.leases
        or state.syncing
        or state.decommissioning
    )


def end_wait(turn: Turn, internal: str) -> Pending | None:
    """Stop waiting for the creation of this name. Returns the pending creation, whose waiting
    requests the caller must answer, or None if there is none."""
    turn.cancel("request", internal)
    turn.cancel("attempt", internal)
    room.poll_now(turn)
    return turn.state.pending.pop(internal, None)


def _enqueue(turn: Turn, pending: Pending, request: int) -> None:
    if len(pending.waiters) >= limits.WAITERS:
        turn.answer(
            request,
            "busy",
            f"{limits.WAITERS} requests wait for {pending.app}/{pending.name} already: retry later",
        )
    else:
        pending.waiters.append(request)


def _begin(turn: Turn, pending: Pending) -> None:
    """Request the creation. If this node has just made an offer for the name, it joins that
    attempt, because a higher attempt would only void the offers made so far."""
    internal = DatabaseName.internal_of(pending.app, pending.name)
    pending.begun = turn.now
    lease = turn.state.leases.get(internal)
    if lease is None:
        _attempt(turn, pending)
        return
    pending.attempt = lease.attempt
    turn.timeout("attempt", internal, limits.COORDINATOR_TIMEOUT)
    turn.send(pending.attempt.coordinator, _request(turn, pending))


def _request(turn: Turn, pending: Pending) -> CreateRequest:
    return CreateRequest(
        pending.attempt, pending.app, pending.name, turn.state.config.replication_factor
    )


def _attempt(turn: Turn, pending: Pending) -> None:
    """Broadcast the request. Each further attempt names the next candidate as coordinator."""
    internal = DatabaseName.internal_of(pending.app, pending.name)
    promise = turn.state.names.get(internal)
    ranked = epochs.candidates(turn, turn.state.known)
    later = [peer for peer in ranked if peer > pending.attempt.coordinator]
    n = max(pending.attempt.n, promise.attempt.n if promise else 0) + 1
    pending.attempt = Attempt(n, (later or ranked)[0])
    turn.timeout("attempt", internal, limits.COORDINATOR_TIMEOUT)
    turn.broadcast(_request(turn, pending))


def on_attempt_deadline(turn: Turn, internal: str) -> None:
    """Handle an attempt to create a database that has brought no record in time. Keep waiting if
    this node coordinates the creation, and otherwise try the next coordinator."""
    pending = turn.state.pending[internal]
    if internal in turn.state.creations:
        turn.timeout("attempt", internal, limits.COORDINATOR_TIMEOUT)
    else:
        because = f"attempt {pending.attempt.n} of {pending.attempt.coordinator} has timed out"
        turn.decide("creation requested again", None, because, database=internal)
        _attempt(turn, pending)


def on_request_deadline(turn: Turn, internal: str) -> None:
    pending = end_wait(turn, internal)
    assert pending is not None
    detail = f"creating {label_of(internal)} took longer than 10 s and may still finish"
    if turn.state.syncing:
        detail = f"{detail}; this node is still syncing with a majority of the nodes"
    fail(turn, pending, "create-timeout", detail)


def fail(turn: Turn, pending: Pending, problem: Problem, detail: str) -> None:
    """Answer the clients of a failed creation with its error. If the cause was only that nodes
    lacked a slot or CPU time, queue the clients for a retry instead."""
    if problem in ("max-databases", "busy"):
        room.wait(
            turn, pending.app, pending.name, pending.waiters, (problem, detail), back_off=True
        )
        return
    for request in pending.waiters:
        turn.answer(request, problem, detail)


def on_superseded(turn: Turn, _sender: Peer, message: CreateSuperseded) -> None:
    """Remember the number of the attempt that has superseded this node's request for a creation, so
    that its next attempt gets a higher one."""
    pending = turn.state.pending.get(DatabaseName.internal_of(message.app, message.name))
    if pending is not None and pending.attempt.n < message.higher:
        pending.attempt = Attempt(message.higher, pending.attempt.coordinator)
