"""Admission control: limits concurrent starts, and evicts idle databases to make room.

A start is CPU-heavy. Hundreds at once would delay each other and the nodes' messages, so nothing
could hibernate, and the load would never end. So only ``starts`` run at a time. Those that a client
has requested go first, beginning with the application that has the fewest queued.

A node runs at most ``max_databases`` rqlited. To make room, it requests the sleep of the database
that has been idle longest. The members vote as usual, so one in use anywhere stays awake.

Even an unused rqlited costs CPU. So on a node that misses its deadlines, databases may sleep after
a quarter of their timeout. If it lags constantly, it evicts for each start."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from attrs import evolve

from protocol import limits
from protocol.ids import Peer
from protocol.inputs import PutToSleep, SetPreference
from protocol.local import gates, hibernation
from protocol.replica import process
from protocol.serve import room, sealed
from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import RecordUpdate, Shortage, SleepRequest
from protocol.wire.records import Preference

CROWDED: Final = "databases wait for their start here already"


def note_lateness(state: NodeState, now: int) -> None:
    """Track how late this node handles its deadlines, which shows that the machine is
    overloaded."""
    deadline = state.timers.deadline
    if deadline is None or now < deadline:
        return
    state.lag += (min(now - deadline, limits.LAG_COUNTED) - state.lag) // limits.LAG_OF
    state.overloaded = state.lag >= (limits.LAG if state.overloaded else limits.OVERLOADED)
    if now >= deadline + limits.LATE:
        state.late_at = now


def strained(state: NodeState) -> bool:
    """Whether so many databases run that this node is late all the time."""
    return state.lag >= limits.LAG and running(state) > state.config.starts * limits.LIGHT


def overloaded(state: NodeState, app: str = "") -> bool:
    """Whether this node lags so much that with more databases no sleep could be agreed.
    False for ``app`` if most awake databases belong to another application."""
    if not state.overloaded or not strained(state):
        return False
    apps = Counter(state.replicas[incarnation].record.creation.app for incarnation in state.awake)
    most, count = apps.most_common(1)[0]
    return app in ("", most) or 2 * count <= len(state.awake)


def has_slack(turn: Turn) -> bool:
    """Whether a background start would delay no start that a client waits for."""
    state = turn.state
    under_way = len(state.starting) + sum(map(_waits, _awake(turn)))
    return 2 * under_way < state.config.starts and not strained(state)


def idle_timeout(turn: Turn, replica: Replica) -> int:
    """How long a database must be unused before it may sleep (µs). That grows with the cost of
    its last wake, unless an operator has set its timeout."""
    late = turn.state.late_at and turn.now < turn.state.late_at + limits.LATE_FOR
    timeout = replica.sleeps_after(turn.state.config)
    if replica.record.preference.sleep_after < 0:
        proportional = timeout * _wake_cost(replica) // limits.RESTORE_PER_TIMEOUT
        timeout = min(max(timeout, proportional), timeout * limits.MOST_TIMEOUTS)
    return gates.idle_interval(timeout) if late else timeout


def note_restored(turn: Turn, replica: Replica) -> None:
    """Its rqlited has restored the database. The time since the spawn includes no wait for a slot
    or for other members. On a strained node it measures the load, and is ignored: keeping databases
    awake for longer would add to that load."""
    if not strained(turn.state):
        replica.process.restore_time = turn.now - replica.process.spawned_at


def _wake_cost(replica: Replica) -> int:
    """The time of its last restore (µs), as far as its size can explain that. So a small database
    never stays awake for longer, whatever has delayed its start."""
    return min(replica.process.restore_time, replica.process.size // limits.SLOWEST_COPY)


def start_error(
    turn: Turn, app: str = "", *, remote: bool = False, claimed: int = 0
) -> tuple[Shortage, str] | None:
    """Why no further database (of ``app``, if given) can be woken or created here now, or None.

    ``remote``: the request is another node's. It cannot watch for a slot, so the local queue would
    take them all. It may therefore count on that of a database that has only just started.
    ``claimed``: so many further slots count as taken."""
    state = turn.state
    if overloaded(state, app):
        return "busy", f"the CPU is too slow for more than {running(state)} awake databases"
    limit = state.config.max_databases
    waiting = [
        replica.record.creation.app
        for replica in _awake(turn)
        if replica.process.requested and _waits(replica)
    ]
    free = state.config.starts - len(state.starting)
    if room.full(waiting, app, free + state.config.starts * limits.STARTS_WAITING):
        return "busy", f"{len(waiting)} {CROWDED}"
    over = state.load() + claimed - limit
    if over >= 0 and over >= len(_yielding(turn, remote)):
        return "max-databases", all_in_use(state)
    over = len(_of(app, _awake(turn))) + claimed - _share(state, app)
    if app and over >= 0 and over >= len(_of(app, _yielding(turn, remote))):
        detail = f"the rest of max_databases ({limit}) is kept for other applications"
        return "max-databases", detail
    return None


def request_error(turn: Turn, app: str, requests: Sequence[int]) -> tuple[Shortage, str] | None:
    """Why these requests get no slot now, or None. New ones do not overtake the queue of their
    application, or they would take every slot between two polls."""
    if shortage := start_error(turn, app):
        return shortage
    waits = turn.state.room_waits
    if waits.keys().isdisjoint(requests) and any(w.queued and w.app == app for w in waits.values()):
        limit = turn.state.config.max_databases
        return "max-databases", f"max_databases ({limit}) reached: earlier requests wait for a slot"
    return None


def all_in_use(state: NodeState) -> str:
    return f"max_databases ({state.config.max_databases}) reached: all are in use or being created"


def lacks_slot(state: NodeState, replica: Replica) -> bool:
    """Whether its start was admitted, and found no slot after all: the databases that seemed idle
    here are in use on other nodes."""
    return replica.process.queued is not None and running(state) >= state.config.max_databases


def _share(state: NodeState, app: str) -> int:
    """How many of its databases may run. A tenth is reserved for other applications'."""
    limit = state.config.max_databases
    return limit - min(limit // limits.KEPT_PART, len(state.replicas) - state.of_app[app])


def has_its_share(state: NodeState, app: str) -> bool:
    """Whether no further database of this application may start."""
    share = _share(state, app)
    return running(state) >= share and (
        len(
            _of(
                app,
                [state.replicas[incarnation] for incarnation in state.awake - state.queued_starts],
            )
        )
        >= share
    )


def _of(app: str, databases: list[Replica]) -> list[Replica]:
    """Those of this application; without one, all."""
    return [replica for replica in databases if app in ("", replica.record.creation.app)]


def _waits(replica: Replica) -> bool:
    """Whether its start waits for admission."""
    return replica.process.queued is not None


def placement_error(
    turn: Turn, app: str = "", *, remote: bool = False
) -> tuple[Shortage, str] | None:
    """Why this node does not become a member of one more database, or None."""
    if turn.state.decommissioning:
        return "max-databases", "an operator takes this node out of service"
    return start_error(turn, app, remote=remote)


def admit(turn: Turn) -> None:
    """Begin queued starts. This runs after every step while one is queued or the node is
    overloaded. The search for databases to evict is slower, so it runs only at intervals."""
    evict = not turn.state.timers.is_set("room", "")
    if evict and strained(turn.state):
        _make_room(turn, 2 * turn.state.config.starts)
    _begin(turn, evict)
    if evict and (turn.state.queued_starts or overloaded(turn.state)):
        turn.after("room", "", limits.ROOM_POLL)


def _begin(turn: Turn, evict: bool) -> None:
    state = turn.state
    if len(state.starting) >= state.config.starts:
        return
    waiting = [state.replicas[incarnation] for incarnation in state.queued_starts]
    of_app = Counter(other.record.creation.app for other in waiting)
    ready = sorted(
        [other for other in waiting if sealed.revoked(other)],
        key=lambda other: (
            not _urgent(turn, other),
            of_app[other.record.creation.app],
            other.process.run,
        ),
    )
    for place, replica in enumerate(ready):
        if len(state.starting) >= state.config.starts:
            return
        if running(state) >= state.config.max_databases:
            if evict:
                _make_room(turn, sum(_urgent(turn, other) for other in ready[place:]))
                _preempt(turn, ready[place:])
            return
        app = replica.record.creation.app
        if has_its_share(state, app):
            if evict:
                _make_room(
                    turn, sum(_urgent(turn, other) for other in _of(app, ready[place:])), app
                )
            continue
        process.spawn(turn, replica)


def _urgent(turn: Turn, replica: Replica) -> bool:
    """Whether a start goes first, and may evict an idle database. One that no client has requested
    does so after a delay: until it runs, its database cannot hibernate on the other members, so
    starving it would fill them up."""
    return replica.process.requested or turn.now >= replica.process.woken_at + limits.START_SHARE


def running(state: NodeState) -> int:
    """How many databases are awake, and do not wait for their start."""
    return len(state.awake) - len(state.queued_starts)


def on_started(turn: Turn, incarnation: str) -> None:
    """Release the slot of a slow start: it may wait for members that are queued on their nodes."""
    turn.state.starting.discard(incarnation)


def on_poll(turn: Turn, _key: str) -> None:
    """Only causes a step, so that :func:`admit` runs again: an evicted database may have been
    used."""


# --- room -----------------------------------------------------------------------------------------


def _awake(turn: Turn) -> list[Replica]:
    return [turn.state.replicas[incarnation] for incarnation in turn.state.awake]


def _leaving(turn: Turn) -> list[Replica]:
    """The databases that are about to give up their place."""
    return [
        replica
        for replica in _awake(turn)
        if turn.now < replica.sleep.requested_until
        or (replica.state == "hibernating" and not replica.sleep.wake_pending)
    ]


def _idle(turn: Turn) -> list[Replica]:
    """The databases that could sleep now, least recently used first."""
    idle = [
        replica
        for replica in _awake(turn)
        if _may_sleep(turn, replica) and turn.now >= replica.sleep.requested_until
    ]
    return sorted(
        idle,
        key=lambda replica: (
            replica.sleep.requested_until,
            replica.sleep.last_used,
            replica.incarnation,
        ),
    )


def _yielding(turn: Turn, young_too: bool) -> list[Replica]:
    """The databases whose slots a new one can count on."""
    found = {replica.incarnation: replica for replica in (*_leaving(turn), *_idle(turn))}
    for other in _awake(turn) if young_too else ():
        young = turn.now < other.process.woken_at + limits.YOUNG and other.process.queued is None
        if young and not other.process.created_at and other.sleeps_after(turn.state.config):
            found[other.incarnation] = other
    return list(found.values())


def _may_sleep(turn: Turn, replica: Replica) -> bool:
    return (
        replica.serving
        and replica.process.state == "ready"
        and replica.sleeps_after(turn.state.config) > 0
        and not gates.busy(replica)
        and turn.now >= replica.sleep.last_used + limits.LEAST_AWAKE
    )


def _make_room(turn: Turn, needed: int, app: str = "") -> None:
    """Request the sleep of ``needed`` databases, less those that are already leaving."""
    for replica in _of(app, _idle(turn))[: max(0, needed - len(_of(app, _leaving(turn))))]:
        turn.decide("eviction requested", replica, "it was idle for longest here")
        hibernation.request(turn, replica)
        for peer in replica.record.peers:
            turn.send(peer, SleepRequest(replica.incarnation, limits.LEAST_AWAKE))


def _preempt(turn: Turn, queued: list[Replica]) -> None:
    """Break a deadlock between full nodes. Two wakes at once can get the last slots in
    different orders. Then one database serves without this node, and cannot hibernate until it has
    run here. The other has this node's slot, and gets no quorum until the first has hibernated. So
    the second one yields, and is queued again. A start that has timed out before may be replaying a
    long log, and is left alone."""
    if strained(turn.state) or not any(replica.record.phase == "active" for replica in queued):
        return
    waking = [replica for replica in _awake(turn) if replica.starting and not replica.needs_copy]
    stalled = [
        replica
        for replica in waking
        if (replica.record.phase, replica.process.state) == ("hibernating", "starting")
        if replica.process.queued is None and not replica.process.hung
        if turn.now >= replica.process.progressed_at + limits.START_SHARE
    ]
    if stalled and not any(replica.process.state == "stopping" for replica in waking):
        last = max(stalled, key=lambda replica: replica.process.run)
        turn.decide("start preempted", last, "one that other members serve needs its slot")
        process.stop(turn, last)


def on_order(turn: Turn, order: PutToSleep) -> None:
    """An operator wants databases to sleep. Send the request to their members."""
    records = turn.state.records
    wanted = [order.incarnation] if order.incarnation else sorted(records)
    awake = [key for key in wanted if key in records and records[key].phase == "active"]
    for incarnation in awake:
        for peer in records[incarnation].peers:
            turn.send(peer, SleepRequest(incarnation, 0))
    count = "1 database is" if len(awake) == 1 else f"{len(awake)} databases are"
    because = "and will sleep once no query is in flight" if awake else "so nothing has to be done"
    turn.answer(order.request, None, f"{count} awake, {because}")


def on_preference(turn: Turn, order: SetPreference) -> None:
    """An operator sets this database's hibernation timeout or its number of replicas."""
    record = turn.state.records.get(order.incarnation)
    if record is None:
        turn.answer(order.request, "not-a-member", "this database was dropped meanwhile")
        return
    if order.replicas not in (0, record.wanted, *limits.REPLICA_COUNTS) and not order.inherited:
        turn.answer(order.request, "bad-request", limits.WHY_REPLICA_COUNTS)
        return
    known = len(turn.state.known)
    if order.replicas > known:
        are = "node is" if known == 1 else "nodes are"
        detail = f"{order.replicas} replicas need as many nodes, and {known} {are} known"
        turn.answer(order.request, "insufficient-nodes", detail)
        return
    number = record.preference.change + 1
    wanted = Preference(number, turn.state.store, order.sleep_after, order.replicas)
    changed = evolve(record, preference=wanted)
    turn.broadcast(RecordUpdate(changed))
    after = f"falls asleep {order.sleep_after / limits.SECOND:g} s after its last query"
    if order.sleep_after <= 0:
        after = "never falls asleep" if order.sleep_after == 0 else "sleeps as the settings say"
    replicas = "1 replica" if changed.wanted == 1 else f"{changed.wanted} replicas"
    verb = "has" if len(record.joined) == changed.wanted else "gets"
    detail = f"{record.creation.app}/{record.creation.name} {after}, and {verb} {replicas}"
    turn.answer(order.request, None, detail)


def on_sleep_request(turn: Turn, _sender: Peer, message: SleepRequest) -> None:
    """An eviction or an operator's command: it is idle once unused for ``message.idle`` µs."""
    replica = turn.state.replicas.get(message.incarnation)
    if replica is None or (message.idle and not replica.sleeps_after(turn.state.config)):
        return
    hibernation.request(turn, replica, message.idle)
    if replica.serving and replica.process.state == "ready" and not replica.closing:
        process.probe(turn, replica, "idle")
