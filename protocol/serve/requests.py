"""How a node answers its gateway workers.

The first write to a name creates its database (R1), a query wakes it (R5), and traffic keeps it
awake (R41)."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import directory, quotas
from protocol.create import orphaned, requester
from protocol.hibernate import stopping, voting, wake
from protocol.ids import DatabaseName, InvalidName
from protocol.inputs import DatabaseRequest, GateAck, Used
from protocol.membership import join
from protocol.replica import orphans
from protocol.serve import lookup, routing
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.records import Record


def on_request(turn: Turn, ask: DatabaseRequest) -> None:
    try:
        internal = DatabaseName.internal_of(ask.app, ask.name)
    except InvalidName as error:
        turn.answer(ask.request, "invalid-name", str(error))
        return
    if ask.forwarded:
        turn.state.forwarded.add(ask.request)
    if not (ask.creates and quotas.may_create(turn.state, ask.app, ask.name)):
        turn.state.lookups.add(ask.request)
    living = orphaned.living(turn.state, internal)
    if not living and ask.forwarded:
        turn.answer(ask.request, "not-a-member", f"this node knows of no {internal}")
        return
    if not living and ask.request in turn.state.lookups and internal not in turn.state.pending:
        lookup.begin(turn, ask, internal)
        return
    if not living:
        requester.create(turn, ask.app, ask.name, ask.request)
        return
    record = directory.chosen(turn.state, internal)
    if record is None:
        where = ", ".join(f"{one.incarnation} on {', '.join(one.peers)}" for one in living)
        turn.answer(
            ask.request,
            "instance-failed",
            f"{internal} is quarantined until an operator decides: {where}",
        )
        return
    replica = turn.state.replicas.get(record.incarnation)
    if record.phase == "creating" and (replica is not None or not ask.forwarded):
        requester.wait(turn, record, ask.request)
    elif replica is None or _lost(replica) or (ask.elsewhere and routing.serves(turn, record)):
        routing.route(turn, record, ask.request)
    elif replica.serving and replica.process.state == "ready":
        voting.used(turn, replica, "a query arrived")
        turn.answer(ask.request)
    elif replica.serving or replica.state in ("waking", "hibernating", "dropping"):
        _wait(turn, replica, ask.request)
    else:
        turn.answer(
            ask.request, "instance-failed", f"{internal} is {replica.state}: {replica.error}"
        )


def resume(turn: Turn, internal: str) -> None:
    """The name exists after all: ask again for the clients that wait for it."""
    pending = requester.end_wait(turn, internal)
    if pending is not None:
        _retry(turn, pending.app, pending.name, pending.waiters)


def on_record(turn: Turn, record: Record) -> None:
    """News of a database. Clients may have waited until another node serves it: ask again for
    them."""
    retry(turn, record, lookup.found(turn, record.creation.internal))
    quarantined = record.phase == "quarantined"
    retry(
        turn,
        record,
        routing.end_wait(turn, record.incarnation)
        if quarantined
        else routing.on_record(turn, record),
    )


def on_dropped(turn: Turn, record: Record, waiters: list[int]) -> None:
    """Clients that waited for this incarnation want the name, so ask again for them (R1)."""
    retry(turn, record, waiters + routing.end_wait(turn, record.incarnation))


def retry(turn: Turn, record: Record, waiters: list[int]) -> None:
    """Clients that waited for one incarnation of a name want the name: ask again for them."""
    _retry(turn, record.creation.app, record.creation.name, waiters)


def _retry(turn: Turn, app: str, name: str, waiters: list[int]) -> None:
    for request in waiters:
        on_request(
            turn,
            DatabaseRequest(
                turn.now, request, app, name, forwarded=request in turn.state.forwarded
            ),
        )


def _lost(replica: Replica) -> bool:
    """This node has lost its data, but other members have theirs (P54). Or it was replaced, and its
    copy is about to go (P53). So its clients are sent to the members, as from a node that is
    none."""
    return replica.discard or (replica.membership.lost != "" and len(replica.record.members) > 1)


def reroute_waiters(turn: Turn, replica: Replica) -> None:
    """Clients wait here, but this member has lost its data. If there are other members, they serve
    these clients (F54)."""
    if _lost(replica):
        waiters, replica.waiters = replica.waiters, []
        for request in waiters:
            routing.route(turn, replica.record, request)


def on_synced(turn: Turn, _key: str) -> None:
    """This node no longer listens. What its clients wait for and nobody knows is created now."""
    requester.begin_next(turn)
    join.on_synced(turn)
    stopping.on_synced(turn)
    orphans.request_records(turn)


def _wait(turn: Turn, replica: Replica, request: int) -> None:
    if len(replica.waiters) >= limits.WAITERS:
        turn.answer(
            request, "busy", f"{limits.WAITERS} requests are waiting for {replica.internal} already"
        )
        return
    replica.waiters.append(request)
    if replica.state == "hibernating" and not replica.sleep.wake_pending:
        wake.request(turn, replica)


def on_used(turn: Turn, report: Used) -> None:
    replica = turn.state.replicas.get(report.incarnation)
    if replica is None or report.worker not in turn.state.workers:
        return
    replica.gate.in_flight[report.worker] = report.in_flight
    if report.count or report.in_flight:
        voting.on_query(turn, replica)


def on_gate_ack(turn: Turn, ack: GateAck) -> None:
    """Only an acknowledgement of the current generation counts (P30, F56)."""
    replica = turn.state.replicas.get(ack.incarnation)
    if (
        replica is None
        or ack.generation != replica.gate.generation
        or ack.worker not in turn.state.workers
    ):
        return
    replica.gate.acks[ack.worker] = replica.gate.in_flight[ack.worker] = ack.in_flight
    voting.consider_vote(turn, replica)
