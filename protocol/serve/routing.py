"""Routes clients to the members' gateways when this node has no usable replica.

A query that another node has forwarded is never forwarded again. A hibernating database is woken
first. The message for that is a *wake intent*. One serves all waiting clients, and says which sleep
it ends, by that sleep's epoch (P40). A node that is no member only sends intents, and never
requests an epoch (P8)."""

from __future__ import annotations

from collections.abc import Sequence

from protocol import limits
from protocol.cluster import health
from protocol.cluster.liveness import is_live
from protocol.effects import Hop, Problem, Route, SealedCopy
from protocol.ids import Peer, derived, label_of
from protocol.inputs import ReadSealed
from protocol.local import overload
from protocol.serve import room
from protocol.state.node import Seeking
from protocol.turn import Turn
from protocol.wire.messages import WakeIntent
from protocol.wire.records import Record, enough


def route(turn: Turn, record: Record, request: int) -> None:
    """Route a client of this node to a database that other nodes serve. The client waits if the
    database sleeps, or none of its members is reachable."""
    internal = record.creation.internal
    if request in turn.state.forwarded:
        others = ", ".join(peer for peer in record.peers if peer != turn.me)
        replica = turn.state.replicas.get(record.incarnation)
        here = (
            f"this node no longer has a replica of {label_of(internal)}"
            if turn.me in record.peers
            else ""
        )
        if replica is not None and not replica.discard and not replica.membership.lost:
            what = "still starting" if replica.starting else "stalled"
            here = f"the rqlited of {label_of(internal)} is {what} on this node"
        served = f"{label_of(internal)} is served by {others}, not by this node" if others else ""
        turn.answer(request, "not-a-member", "; ".join(filter(None, (here, served))))
    elif serves(turn, record):
        hops = gateways(turn, record)
        turn.state.lookups.discard(request)
        turn.state.room_waits.pop(request, None)
        turn.act(
            Route(request, record.incarnation, record.creation.app, record.creation.name, hops)
        )
    elif record.phase in ("active", "hibernating"):
        _seek(turn, record, request)
    else:
        turn.answer(request, "instance-failed", f"{label_of(internal)} is {record.phase}")


def serves(turn: Turn, record: Record) -> bool:
    """Return whether the database is awake, and another member's gateway is reachable. A serving
    member knows that the database is awake before the record says so."""
    replica = turn.state.replicas.get(record.incarnation)
    awake = record.phase == "active" or (replica is not None and replica.serving)
    return awake and bool(gateways(turn, record))


def gateways(turn: Turn, record: Record) -> tuple[Hop, ...]:
    """Return the gateways of the other live members, those with the fewest missed heartbeats first,
    and those that are stopping or have a closed port last. Among equals the known leader comes
    first, because a follower would reject the call, and have its leader checked. Each node breaks
    the other ties differently, so that the load spreads over the members."""
    ranked: dict[tuple[bool, int, bool, str], Hop] = {}
    leader = _known_leader(turn, record)
    for peer in _usable_members(turn, record):
        view = turn.state.peers.get(peer)
        if peer != turn.me and view is not None and view.gateway and is_live(turn, peer):
            is_avoided = peer in turn.state.away or "gateway" in turn.state.blocked.get(peer, ())
            missed = (turn.now - view.last_seen) // turn.state.heartbeat_interval(peer)
            tie_breaker = derived(b"", "hop", turn.me, record.incarnation, peer)
            place = is_avoided, missed, peer != leader, tie_breaker
            ranked[place] = Hop(peer, view.gateway, view.fingerprint)
    return tuple(ranked[place] for place in sorted(ranked))


def _usable_members(turn: Turn, record: Record) -> Sequence[Peer]:
    """Return the members to which queries may be forwarded. Degraded members are left out if the
    others are a quorum, except for the known leader (P82). A member whose disk hangs may still
    believe that it leads, and a write there would be in doubt."""
    degraded = turn.state.degraded
    if not degraded or not enough(health.fit_to_lead(turn, record.peers), record):
        return record.peers
    leader = _known_leader(turn, record)
    return [peer for peer in record.peers if peer not in degraded or peer == leader]


def _known_leader(turn: Turn, record: Record) -> Peer:
    """Return the leader that this node's rqlited has reported, or an empty string."""
    replica = turn.state.replicas.get(record.incarnation)
    election = replica.process.election if replica is not None else None
    return election.leader if election is not None else ""


def _members(turn: Turn, record: Record) -> str:
    """List the database's members for an error message, each with the reason why it cannot serve if
    one is known (R61)."""
    members: list[str] = []
    for peer in record.peers:
        view = turn.state.peers.get(peer)
        if peer == turn.me:
            replica = turn.state.replicas.get(record.incarnation)
            members.append(
                f"{peer} (this node, {(replica and replica.error) or 'without its data'})"
            )
        elif view is None or not is_live(turn, peer):
            members.append(f"{peer} (down)")
        else:
            closed = f"{peer} (live, but its gateway takes no queries of other nodes)"
            members.append(peer if view.gateway else closed)
    return ", ".join(members) or "none yet, because the cluster is still being restored"


# The functions below wait until a member is awake and reachable.


def would_wake(turn: Turn, record: Record) -> bool:
    """Return whether routing a client to this database would begin a wake."""
    asleep = record.phase == "hibernating" and not serves(turn, record)
    return asleep and bool(record.members) and record.incarnation not in turn.state.seeking


def _seek(turn: Turn, record: Record, request: int) -> None:
    """Queue a request until some member of the database is awake and reachable, and wake the
    database if it hibernates."""
    creation = record.creation
    if would_wake(turn, record) and (error := overload.shortage(turn, creation.app)):
        room.wait(turn, creation.app, creation.name, [request], error)
        return
    seeking = _seeking(turn, record)
    if len(seeking.waiters) >= limits.WAITERS:
        turn.answer(
            request,
            "busy",
            f"{limits.WAITERS} requests are waiting for {record.creation.label} already: retry "
            "later",
        )
    else:
        seeking.waiters.append(request)


def await_members(turn: Turn, record: Record, read: ReadSealed) -> None:
    """Hold a worker's request to read a database of a restored cluster, until that database has
    members. It will be sealed then, so the read must not go on to wake it."""
    _seeking(turn, record).readers.append(read)


def _seeking(turn: Turn, record: Record) -> Seeking:
    """Return this node's wait for the database, which is begun if there is none."""
    seeking = turn.state.seeking.get(record.incarnation)
    if seeking is None:
        deadline = turn.now + turn.state.config.wake_deadline
        seeking = turn.state.seeking[record.incarnation] = Seeking(turn.now, deadline)
        _seek_on(turn, record, seeking)
    return seeking


def _seek_on(turn: Turn, record: Record, seeking: Seeking) -> None:
    """Send a wake intent if the database hibernates, and set the timer for the next attempt."""
    if record.phase == "hibernating" and record.members:
        seeking.epoch = record.version.epoch
        turn.broadcast(WakeIntent(record.incarnation, seeking.epoch))
    turn.state.timers.set(
        "seek", record.incarnation, min(turn.now + limits.WAKE_REPEAT, seeking.deadline)
    )


def on_seek(turn: Turn, incarnation: str) -> None:
    """Repeat the wake intent, because the intent or its result may have been lost. At the deadline
    the clients are rejected, unless the members' nodes are full, in which case the clients wait for
    a slot."""
    seeking = turn.state.seeking[incarnation]
    record = turn.state.records[incarnation]
    if turn.now < seeking.deadline:
        _seek_on(turn, record, seeking)
        return
    seconds = turn.state.config.wake_deadline / limits.SECOND
    asleep = record.phase == "hibernating" and bool(gateways(turn, record))
    live = [hop.peer for hop in gateways(turn, record)]
    if asleep and all(turn.state.peers[peer].full for peer in live):
        detail = f"its members have reached max_databases, and none has woken it: {', '.join(live)}"
        creation = record.creation
        waiters = end_wait(turn, incarnation)
        room.wait(turn, creation.app, creation.name, waiters, ("max-databases", detail))
        return
    problem: Problem = "wake-timeout" if asleep else "members-unheard"
    what = "reported that it is awake" if asleep else "been reachable"
    detail = f"no member has {what} within {seconds:g} s; members: {_members(turn, record)}"
    turn.decide("no member reachable", None, detail, database=record.creation.internal)
    for request in end_wait(turn, incarnation):
        turn.answer(request, problem, detail)


def on_live(turn: Turn, peer: Peer) -> None:
    """Route the requests that were waiting for a reachable member of one of the databases on
    ``peer``, now that its heartbeat has arrived."""
    for incarnation in [
        sought for sought in turn.state.seeking if peer in turn.state.records[sought].peers
    ]:
        record = turn.state.records[incarnation]
        if serves(turn, record):
            for request in end_wait(turn, incarnation):
                route(turn, record, request)


def on_record(turn: Turn, record: Record) -> list[int]:
    """Handle a new record of a database that local requests wait to reach on other nodes. Returns
    the requests that the caller must now retry. There are none while the database is still
    asleep."""
    seeking = turn.state.seeking.get(record.incarnation)
    if seeking is None:
        return []
    if seeking.readers and record.members:
        return end_wait(turn, record.incarnation)
    replica = turn.state.replicas.get(record.incarnation)
    # A retry would send another intent, whose responses would bring this record again.
    if record.phase == "hibernating" and (
        replica is None or replica.membership.lost or replica.discard
    ):
        if record.version.epoch > seeking.epoch:
            # The database has woken and sleeps again, so the intent must name the new sleep (P40).
            _seek_on(turn, record, seeking)
        return []
    return end_wait(turn, record.incarnation)


def end_wait(turn: Turn, incarnation: str) -> list[int]:
    """Stop waiting for this database to wake, and have the reads that were held tried again. The
    caller must answer the returned requests."""
    turn.cancel("seek", incarnation)
    seeking = turn.state.seeking.pop(incarnation, None)
    if seeking is None:
        return []
    for read in seeking.readers:
        if read.worker in turn.state.workers:
            turn.act(SealedCopy(read.worker, read.app, read.name, retry=True))
    room.poll_now(turn)
    return seeking.waiters
