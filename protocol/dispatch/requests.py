"""Handles the gateway workers' requests for a database, and their reports of traffic.

The first write to a name creates its database (R1). A query wakes a hibernating database (R5), and
traffic keeps it awake (R41)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container
from functools import cache, partial
from typing import Literal

from protocol import limits
from protocol.cluster import directory, health, quotas
from protocol.create import lookup, offers, requester
from protocol.hibernate import stopping, voting, wake
from protocol.ids import DatabaseName, InvalidName, label_of
from protocol.inputs import DatabaseRequest, GateAck, Used
from protocol.local import overload
from protocol.membership import join, unhealthy
from protocol.reconfigure import fence
from protocol.replica import admission, orphans
from protocol.serve import room, routing
from protocol.state.node import RoomWait
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.records import Record


def on_request(turn: Turn, query: DatabaseRequest) -> None:
    try:
        internal = DatabaseName.internal_of(query.app, query.name)
    except InvalidName as error:
        turn.answer(query.request, "invalid-name", str(error))
        return
    if query.forwarded:
        turn.state.forwarded.add(query.request)
    if not (query.creates and quotas.may_create(turn.state, query.app, query.name)):
        turn.state.lookups.add(query.request)
    living = turn.state.living(internal)
    if not living and query.forwarded:
        turn.answer(
            query.request,
            "not-a-member",
            f"this node does not know the database {label_of(internal)}",
        )
        return
    if not living and query.request in turn.state.lookups and internal not in turn.state.pending:
        lookup.begin(turn, query, internal)
        return
    if not living:
        requester.create(turn, query.app, query.name, query.request)
        return
    record = directory.chosen(turn.state, internal)
    if record is None:
        where = ", ".join(f"{other.incarnation} on {', '.join(other.peers)}" for other in living)
        turn.answer(
            query.request,
            "instance-failed",
            f"{label_of(internal)} is quarantined until an operator decides: {where}",
        )
        return
    replica = turn.state.replicas.get(record.incarnation)
    if replica is not None:
        unhealthy.stand_back(turn, replica)
    elsewhere = query.elsewhere or (query.disk_short and health.dispensable(turn, record))
    if replica is not None and replica.starting and _is_bypassed(turn, replica):
        elsewhere = True
    if query.passive and _is_falling_asleep(record, replica):
        turn.answer(query.request, "busy", f"{label_of(internal)} is falling asleep: retry")
    elif replica is None or _lost(replica) or (elsewhere and routing.serves(turn, record)):
        routing.route(turn, record, query.request)
    elif replica.serving and replica.process.ready:
        if not query.passive:
            voting.used(turn, replica, "a query arrived")
        turn.answer(query.request)
    elif replica.state not in ("quarantined", "dropped"):
        _wait(turn, replica, query.request)
    else:
        turn.answer(
            query.request,
            "instance-failed",
            f"{label_of(internal)} is {replica.state}: {replica.error}",
        )


def _is_falling_asleep(record: Record, replica: Replica | None) -> bool:
    """Return whether the database hibernates or is about to, so that a query would wake it or
    cancel its hibernation."""
    if replica is None or _lost(replica):
        return record.phase == "hibernating"
    return replica.state == "hibernating" or bool(replica.closing or replica.following)


def resume(turn: Turn, internal: str) -> None:
    """Retry the requests that waited for the creation of this name."""
    pending = requester.end_wait(turn, internal)
    if pending is not None:
        _retry(turn, pending.app, pending.name, pending.waiters)


def on_record(turn: Turn, record: Record) -> None:
    """Retry the requests that waited for this record, or for another node to serve the database."""
    retry(turn, record, lookup.found(turn, record.creation.internal))
    if record.phase == "quarantined":
        retry(turn, record, routing.end_wait(turn, record.incarnation))
    else:
        retry(turn, record, routing.on_record(turn, record))


def on_dropped(turn: Turn, record: Record, waiters: list[int]) -> None:
    """Retry the requests that waited for a database that has just been dropped. They get no error
    for the drop, because their clients want whichever database has the name, and a write may create
    a new one (R1)."""
    retry(turn, record, waiters + routing.end_wait(turn, record.incarnation))


def retry(turn: Turn, record: Record, waiters: list[int]) -> None:
    """Handle the requests in ``waiters`` again as if they had just arrived, for the name of the
    record's database."""
    _retry(turn, record.creation.app, record.creation.name, waiters)


def _retry(turn: Turn, app: str, name: str, waiters: list[int]) -> None:
    for request in waiters:
        forwarded = request in turn.state.forwarded
        on_request(turn, DatabaseRequest(turn.now, request, app, name, forwarded=forwarded))


def on_slot_poll(turn: Turn, _key: str) -> None:
    """Go through the requests that wait for their wake or creation to be admitted. Retry the first
    that can proceed, reject those that are overdue, and have idle databases hibernate to make room
    for the others. After a retry this function runs again in the same step, once the retried
    request has taken its slot."""
    local_error = cache(partial(admission.start_error, turn))
    remote_error = cache(partial(overload.shortage, turn))
    starts_here = defaultdict[str, set[str]](set)
    for request, wait in room.queue(turn.state):
        need = _need(turn, wait)
        if (
            need == "nothing"
            or (need == "local start" and local_error(wait.app) is None)
            or (need == "remote start" and remote_error(wait.app) is None)
        ):
            wait.queued = False
            turn.after("slot", "", 0)
            _retry(turn, wait.app, wait.name, [request])
            return
        if room.expired(turn, wait):
            room.reject(turn, request, wait)
            continue
        turn.after("slot", "", limits.ROOM_POLL)
        if need == "local start":
            starts_here[wait.app].add(wait.name)
    for app, names in starts_here.items():
        admission.evict_for(turn, app, len(names))


def _need(
    turn: Turn, wait: RoomWait
) -> Literal["nothing", "backoff", "local start", "remote start"]:
    """Return what a queued request waits for. It may need nothing any more, because another client
    has woken or created its database."""
    state = turn.state
    internal = DatabaseName.internal_of(wait.app, wait.name)
    if state.living(internal):
        record = directory.chosen(state, internal)
        if record is None:
            return "nothing"
        replica = state.replicas.get(record.incarnation)
        if replica is None or _lost(replica):
            return "remote start" if routing.would_wake(turn, record) else "nothing"
        return "nothing" if replica.awake else "local start"
    if internal in state.pending:
        return "nothing"
    if requester.needs_slot(state, internal):
        return "backoff" if turn.now < wait.not_before else "local start"
    others_are_full = any(_tries_others(turn, other) for other in state.room_waits.values())
    return "backoff" if others_are_full else "remote start"


def _tries_others(turn: Turn, wait: RoomWait) -> bool:
    """Return whether this request's creation has found the other nodes full, and is about to be
    tried again or is being tried now. Only an attempt shows whether those nodes have room, so the
    other requests wait while this one tries."""
    if wait.queued or wait.shortage == "busy":
        return turn.now < wait.not_before
    return DatabaseName.internal_of(wait.app, wait.name) in turn.state.pending


def _lost(replica: Replica) -> bool:
    """Return whether clients must be routed to other members, because this member has lost its data
    (P54), or was replaced and is about to delete it (P53)."""
    return replica.discard or (replica.membership.lost != "" and len(replica.record.members) > 1)


def reroute_waiters(turn: Turn, replica: Replica) -> None:
    """If this member has lost its data, or has no room for it, route its waiting clients to the
    other members."""
    if _lost(replica) or (
        replica.error_cause == "no_room" and routing.serves(turn, replica.record)
    ):
        _route_waiters(turn, replica)


def bypass(turn: Turn, replica: Replica) -> None:
    """Route this node's waiting clients to another member that serves the database, if the local
    rqlited's start is queued or slow, as when it cannot reach the leader. New clients are routed
    there too, for as long as this member's periodic status requests show that the other member
    serves."""
    slow = replica.starting and turn.now >= replica.process.woken_at + limits.QUORUM_POLL
    if (slow or replica.process.queued is not None) and routing.serves(turn, replica.record):
        replica.gate.bypassed_until = turn.now + 2 * limits.QUORUM_POLL
        _route_waiters(turn, replica)


def _is_bypassed(turn: Turn, replica: Replica) -> bool:
    """Return whether the clients of this starting replica are routed to another member, because
    that one was recently known to serve. A queued start sends no status requests, so that knowledge
    is trusted until rqlited is spawned and the first such request can have been answered."""
    if replica.error_cause == "no_room":
        return True
    process = replica.process
    learned = replica.gate.bypassed_until >= process.woken_at + 2 * limits.QUORUM_POLL
    unpolled = process.queued is not None or turn.now < process.spawned_at + 2 * limits.QUORUM_POLL
    return turn.now < replica.gate.bypassed_until or (learned and unpolled)


def bypass_queue(turn: Turn) -> None:
    """For each awake database whose local start is still queued, route this node's waiting clients
    to the other members. After a restart of this node, the queue holds every database that the
    others run. A forwarded request keeps waiting, because the start may be queued on all
    members."""
    for incarnation in sorted(turn.state.queued_starts):
        replica = turn.state.replicas[incarnation]
        # The record of a new database is active before any member serves it.
        is_new = replica.process.created_at != 0
        if replica.waiters and not is_new and routing.serves(turn, replica.record):
            _route_waiters(turn, replica, keep=turn.state.forwarded)


def _route_waiters(turn: Turn, replica: Replica, keep: Container[int] = ()) -> None:
    """Route the requests that wait for this replica to the other members, except for ``keep``."""
    routed = [request for request in replica.waiters if request not in keep]
    replica.waiters = [request for request in replica.waiters if request in keep]
    for request in routed:
        routing.route(turn, replica.record, request)


def on_synced(turn: Turn, _key: str) -> None:
    """Resume the work that had to wait until this node had finished syncing its directory."""
    for internal in [name for name, creation in turn.state.pending.items() if creation.waits]:
        resume(turn, internal)
    offers.on_synced(turn)
    fence.on_synced(turn)
    join.on_synced(turn)
    stopping.on_synced(turn)
    orphans.request_records(turn)


def _wait(turn: Turn, replica: Replica, request: int) -> None:
    if len(replica.waiters) >= limits.WAITERS:
        turn.answer(
            request,
            "busy",
            f"{limits.WAITERS} requests are waiting for {replica.record.creation.label} already: "
            "retry later",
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
        overload.keep_measuring(turn)


def on_gate_ack(turn: Turn, ack: GateAck) -> None:
    """Record that a worker has opened or closed the gate, which admits queries to the replica. Only
    the acknowledgement of the gate's latest change counts (P30)."""
    replica = turn.state.replicas.get(ack.incarnation)
    if (
        replica is None
        or ack.revision != replica.gate.revision
        or ack.worker not in turn.state.workers
    ):
        return
    replica.gate.acks[ack.worker] = replica.gate.in_flight[ack.worker] = ack.in_flight
    voting.consider_vote(turn, replica)
