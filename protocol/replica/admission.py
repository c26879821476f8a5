"""Admission control: limits concurrent starts, and evicts idle databases to make room.

A start is CPU-heavy. Hundreds of starts at once would delay each other and the nodes' messages, so
nothing could hibernate, and the load would never end. A client's wake or creation therefore waits
on the client's node, before it has changed anything (:mod:`protocol.serve.room`). Once it is
admitted, all members start at once. Other starts, such as those after a restart of the node, run
``Config.starts`` at a time, beginning with the application that has the fewest queued.

A node runs at most ``max_databases`` rqlited processes, each of which takes a *slot*. To make room,
it *evicts* the database that has been idle longest, by requesting its sleep. The members vote as
usual, so a database that is in use on any node stays awake. A hibernation takes longer than a wake,
so the node evicts in advance, and keeps a few *spare* slots free.

The wake of a large database costs more, so its idle time counts only after a *grace period*
(:func:`grace_period`). That holds both for its own timeout and for an eviction.

A node that is short of CPU time admits fewer starts (:mod:`protocol.local.overload`). It evicts
nothing for that reason, because a pause saves as much CPU time for a fraction of the cost."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from attrs import evolve

from protocol import limits
from protocol.cluster import rollback
from protocol.ids import Peer
from protocol.inputs import PutToSleep, SetPreference
from protocol.local import gates, hibernation, overload
from protocol.replica import process
from protocol.serve import room, sealed
from protocol.state.node import NodeState
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import RecordUpdate, Shortage, SleepRequest
from protocol.wire.records import Preference, Record


def has_slack(turn: Turn) -> bool:
    """Return whether this node has capacity for background work, such as a wake that no client
    waits for. It has if its running and queued starts are fewer than half of those that it may run
    at once."""
    state = turn.state
    under_way = len(state.starting) + sum(map(_waits, _awake(turn)))
    return 2 * under_way < overload.start_slots(state)


def grace_period(state: NodeState, replica: Replica) -> int:
    """Return for how long after its last use a database does not count as idle (µs). A wake writes
    the whole file, so the time is proportional to the size. That bounds the rate at which the wakes
    of one database write to a disk."""
    timeouts = replica.process.size // limits.BYTES_PER_TIMEOUT
    return min(timeouts * state.config.hibernation_timeout, limits.LONGEST_IDLE_GRACE)


def idle_timeout(turn: Turn, replica: Replica) -> int:
    """Return how long a database must be unused before it may sleep (µs). The time includes the
    grace period, unless an operator has set the database's timeout. On a node that lags, the
    timeout of a paused database is ``MOST_TIMEOUTS`` times as long, because a hibernation takes CPU
    time, and the pause takes none."""
    timeout = replica.sleeps_after(turn.state.config)
    if overload.lags(turn.state) and replica.process.paused:
        timeout *= limits.MOST_TIMEOUTS
    if replica.record.preference.sleep_after < 0:
        timeout += grace_period(turn.state, replica)
    return timeout


def start_error(turn: Turn, app: str = "", *, remote: bool = False) -> tuple[Shortage, str] | None:
    """Return why no further database (of ``app``, if given) can be woken or created here now, or
    None.

    ``remote`` means that the start is not for a client of this node. Such a start cannot wait in
    this node's queue, because the queued requests would take all slots. So it may count on the slot
    of a database that is idle, or has only just started."""
    state = turn.state
    limit = state.config.max_databases
    over = state.load() - limit
    if over >= 0 and over >= len(_yielding(turn, remote)):
        return "max-databases", all_in_use(state)
    over = len(_of(app, _awake(turn))) - _share(state, app)
    if app and over >= 0 and over >= len(_of(app, _yielding(turn, remote))):
        detail = f"the rest of max_databases ({limit}) is kept for other applications"
        return "max-databases", detail
    return overload.shortage(turn, app, remote=remote)


def request_error(turn: Turn, app: str, requests: Sequence[int]) -> tuple[Shortage, str] | None:
    """Return why the wake that these local requests need cannot begin now, or None. The cause is a
    shortage on this node, or earlier requests of ``app`` that are still queued."""
    if shortage := start_error(turn, app):
        return shortage
    return room.earlier_shortage(turn.state, app, requests)


def all_in_use(state: NodeState) -> str:
    return f"max_databases ({state.config.max_databases}) reached: all are in use or being created"


def lacks_slot(state: NodeState, replica: Replica) -> bool:
    """Return whether the replica's start is queued while all slots of ``max_databases`` are in use.
    An admitted start can end up so if the databases that seemed idle here are in use on other
    nodes."""
    return replica.process.queued is not None and running(state) >= state.config.max_databases


def _share(state: NodeState, app: str) -> int:
    """Return how many databases of this application may run. Up to a tenth of the slots is reserved
    for the databases of other applications."""
    limit = state.config.max_databases
    return limit - min(limit // limits.KEPT_PART, len(state.replicas) - state.of_app[app])


def has_its_share(state: NodeState, app: str) -> bool:
    """Return whether this application already runs as many databases here as it may (see
    :func:`_share`)."""
    share = _share(state, app)
    if running(state) < share:
        return False
    started = [state.replicas[incarnation] for incarnation in state.awake - state.queued_starts]
    return len(_of(app, started)) >= share


def _of(app: str, databases: list[Replica]) -> list[Replica]:
    """Return the replicas that belong to this application, or all of them if ``app`` is empty."""
    return [replica for replica in databases if app in ("", replica.record.creation.app)]


def _waits(replica: Replica) -> bool:
    """Return whether the replica's start waits for admission."""
    return replica.process.queued is not None


def placement_error(turn: Turn, app: str = "") -> tuple[Shortage, str] | None:
    """Return why this node cannot become a member of one more database, or None."""
    if turn.state.decommissioning:
        return "max-databases", "an operator takes this node out of service"
    return start_error(turn, app, remote=True)


def takes_copy(turn: Turn, record: Record) -> bool:
    """Return whether this node has a slot for a replica of a database that is awake elsewhere.

    A copy without a slot stays incomplete, so each open offer counts as a slot in use. An idle
    database can be evicted, but only its leader knows that it is idle: a follower of a busy
    database gets no queries either."""
    state = turn.state
    if placement_error(turn):
        return False
    offers = len(state.offered.keys() - state.awake - {record.incarnation})
    evictable = [replica for replica in _idle(turn) if replica.leads]
    evictable += _yielding(turn, remote=False)
    app = record.creation.app
    free = state.config.max_databases - state.load() + len(evictable)
    free_for_app = _share(state, app) - len(_of(app, _awake(turn))) + len(_of(app, evictable))
    return min(free, free_for_app) > offers


def admit(turn: Turn) -> None:
    """Begin queued starts. This runs after every step while one is queued. The search for
    databases to evict is slower, so it runs only at intervals."""
    evict = not turn.state.timers.is_set("room", "")
    _begin(turn, evict)
    if evict and turn.state.queued_starts:
        turn.after("room", "", limits.ROOM_POLL)


def _begin(turn: Turn, evict: bool) -> None:
    state = turn.state
    if len(state.starting) >= overload.most_starts(state):
        return
    waiting = [state.replicas[incarnation] for incarnation in state.queued_starts]
    of_app = Counter(other.record.creation.app for other in waiting)
    ready = sorted(
        [
            other
            for other in waiting
            if sealed.revoked(other) and rollback.may_start(state, other.record)
        ],
        key=lambda other: (
            not _urgent(turn, other),
            of_app[other.record.creation.app],
            other.process.run,
        ),
    )
    for place, replica in enumerate(ready):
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
        # A client's start has been admitted already, and the other members wait for this one.
        slots = overload.most_starts if replica.process.requested else overload.start_slots
        if len(state.starting) >= slots(state):
            continue
        process.spawn(turn, replica)
        if _missing_spares(state, app) and not state.timers.is_set("spare", app):
            # The eviction is delayed, so that it takes no CPU time from this start.
            turn.after("spare", app, limits.SPARE_POLL)


def _urgent(turn: Turn, replica: Replica) -> bool:
    """Return whether a queued start has priority, and may evict an idle database. That is so if a
    client has requested it, or it has waited for ``START_SHARE``. Until it runs, its database
    cannot hibernate on the other members, so starving it would fill up their nodes."""
    return replica.process.requested or turn.now >= replica.process.woken_at + limits.START_SHARE


def running(state: NodeState) -> int:
    """Return how many databases are awake, and do not wait for their start. Those that are paused
    count too, because they still take memory and ports."""
    return len(state.awake) - len(state.queued_starts)


def on_started(turn: Turn, incarnation: str) -> None:
    """Stop counting a slow start against the limit of concurrent starts, because it may be waiting
    for members whose starts are queued on their own nodes."""
    turn.state.starting.discard(incarnation)


def on_poll(turn: Turn, _key: str) -> None:
    """Do nothing. The timer only causes a step, so that :func:`admit` runs again, since a database
    that was chosen for eviction may have been used meanwhile."""


# --- room -----------------------------------------------------------------------------------------


def _awake(turn: Turn) -> list[Replica]:
    return [turn.state.replicas[incarnation] for incarnation in turn.state.awake]


def _must_sleep(turn: Turn, replica: Replica) -> bool:
    """Return whether this database was requested to hibernate because a client needs its slot, or
    by an operator. A request that only keeps a spare slot free does not count: it fails if any
    member has had a query lately, so a start that relied on it might never get a slot."""
    sleep = replica.sleep
    return turn.now < sleep.requested_until and sleep.idle_after < limits.SPARE_IDLE


def _leaving(turn: Turn) -> list[Replica]:
    """Return the awake databases that are about to free their slots, because they are stopping or
    were urgently requested to hibernate."""
    return [
        replica for replica in _awake(turn) if _must_sleep(turn, replica) or _is_stopping(replica)
    ]


def _is_stopping(replica: Replica) -> bool:
    return replica.state == "hibernating" and not replica.sleep.wake_pending


def _grace_periods(turn: Turn) -> Counter[str]:
    """Return the grace periods that delay an eviction, in µs by incarnation. Only those that end
    last count, for at most half of the slots. Otherwise a few large databases could keep all slots
    for hours, while the others took turns in what is left."""
    state = turn.state
    large = [replica for replica in _awake(turn) if grace_period(state, replica)]
    large.sort(
        key=lambda replica: (
            replica.sleep.last_used + grace_period(state, replica),
            replica.incarnation,
        ),
        reverse=True,
    )
    kept = large[: state.config.max_databases // limits.GRACE_PART]
    return Counter({replica.incarnation: grace_period(state, replica) for replica in kept})


def _idle(turn: Turn) -> list[Replica]:
    """Return the databases that could be evicted now, the best choice first. That is the one that
    has been idle longest after its grace period, except that those whose sleep was requested before
    come last."""
    grace = _grace_periods(turn)
    idle = [
        replica
        for replica in _awake(turn)
        if _may_sleep(turn, replica) and not _must_sleep(turn, replica)
    ]
    return sorted(
        idle,
        key=lambda replica: (
            replica.sleep.requested_until,
            replica.sleep.last_used + grace[replica.incarnation],
            replica.incarnation,
        ),
    )


def _yielding(turn: Turn, remote: bool) -> list[Replica]:
    """Return the databases whose slots a new start may count on. For a client of this node, they
    are only those whose sleep is committed, because any other sleep may still be vetoed. For a
    ``remote`` start, idle and just started databases count too."""
    if not remote:
        return [replica for replica in _awake(turn) if _is_stopping(replica)]
    by_incarnation = {replica.incarnation: replica for replica in (*_leaving(turn), *_idle(turn))}
    for other in _awake(turn):
        young = (
            turn.now < other.process.woken_at + limits.MIN_HEALTHY_UPTIME
            and other.process.queued is None
        )
        if young and not other.process.created_at and other.sleeps_after(turn.state.config):
            by_incarnation[other.incarnation] = other
    return list(by_incarnation.values())


def _may_sleep(turn: Turn, replica: Replica) -> bool:
    return (
        replica.serving
        and replica.process.ready
        and replica.sleeps_after(turn.state.config) > 0
        and not gates.busy(replica)
        and turn.now >= replica.sleep.last_used + limits.LEAST_AWAKE
    )


def evict_for(turn: Turn, app: str, databases: int) -> None:
    """Evict idle databases to make room for ``databases`` wakes or creations of ``app``, whose
    clients wait for admission. Only as many are evicted as could start at once."""
    state = turn.state
    needed = min(databases, overload.start_slots(state))
    _make_room(turn, len(_of(app, _awake(turn))) + needed - _share(state, app), app)
    _make_room(turn, state.load() + needed - state.config.max_databases)


def _make_room(turn: Turn, needed: int, app: str = "") -> None:
    """Evict idle databases (of ``app``, if given) so that ``needed`` slots become free. Databases
    that are already about to hibernate count towards that number."""
    count = needed - len(_of(app, _leaving(turn)))
    if count > 0:
        _evict(turn, _of(app, _idle(turn)), count, limits.LEAST_AWAKE)


def _evict(turn: Turn, idle: list[Replica], count: int, unused_for: int) -> None:
    """Request the sleep of the first ``count`` databases. A member agrees only if its replica has
    been unused for ``unused_for`` µs."""
    for replica in idle[: max(0, count)]:
        turn.decide("eviction requested", replica, "it was idle for longest here")
        hibernation.request_eviction(turn, replica, unused_for)
        for peer in replica.record.peers:
            turn.send(peer, SleepRequest(replica.incarnation, unused_for))


def spare_slots(state: NodeState) -> int:
    """Return how many slots this node keeps free. It keeps none if it has a slot for each of its
    replicas, because then no wake ever has to wait for one."""
    limit = state.config.max_databases
    return limit // limits.SPARE_PART if len(state.replicas) > limit else 0


def slots_for(databases: int) -> int:
    """Return the value of ``max_databases`` that keeps this number of ``databases`` awake, in
    addition to the spare slots."""
    return databases + databases // (limits.SPARE_PART - 1)


def _missing_spares(state: NodeState, app: str) -> list[tuple[str, int]]:
    """Return how many more slots must become free to restore the spare ones, as pairs of a scope
    and a number. The scope is ``app`` for that application's share, and an empty string for the
    whole node. A scope that has enough free slots is left out."""
    spare = spare_slots(state)
    if not spare:
        return []
    own = sum(state.replicas[key].record.creation.app == app for key in state.awake)
    free = {app: _share(state, app) - own, "": state.config.max_databases - len(state.awake)}
    return [(scope, spare - count) for scope, count in free.items() if count < spare]


def on_spare_timer(turn: Turn, app: str) -> None:
    """Evict databases until the spare slots are free again, after a database of ``app`` has
    started.

    No client waits for these evictions, so they skip databases that were used within
    ``SPARE_IDLE``, or are in their grace period. A node whose databases are all in regular use
    would otherwise evict and wake them in turn."""
    missing = _missing_spares(turn.state, app)
    if not missing:
        return
    turn.after("spare", app, limits.SPARE_POLL)
    idle = _idle(turn)
    grace = _grace_periods(turn)
    for scope, count in missing:
        leaving = {replica.incarnation for replica in _of(scope, _leaving(turn))}
        unused: list[Replica] = []
        for replica in _of(scope, idle):
            idle_since = replica.sleep.last_used + grace[replica.incarnation]
            if turn.now < replica.sleep.requested_until:
                leaving.add(replica.incarnation)
            elif turn.now >= idle_since + limits.SPARE_IDLE:
                unused.append(replica)
        _evict(turn, unused, _at_once(turn.state, count) - len(leaving), limits.SPARE_IDLE)


def _at_once(state: NodeState, evictions: int) -> int:
    """Return how many of the needed ``evictions`` may run concurrently. There is a limit only on a
    node that lags: evictions delay each other there, and the longer a vote takes, the likelier a
    query vetoes it."""
    return min(evictions, overload.start_slots(state)) if overload.lags(state) else evictions


def _preempt(turn: Turn, queued: list[Replica]) -> None:
    """Break a deadlock between full nodes. Two concurrent wakes can get the last slots of the nodes
    in different orders. One database then serves without this node, and cannot hibernate until it
    has run here. The other database has this node's slot, and gets no quorum until the first has
    hibernated. So the second database yields, and is queued again. A start that has timed out
    before may be replaying a long log, and is left alone."""
    if not any(replica.record.phase == "active" for replica in queued):
        return
    waking = [replica for replica in _awake(turn) if replica.starting and not replica.needs_copy]
    timeout = overload.stretched(turn.state, limits.START_SHARE)
    stalled = [
        replica
        for replica in waking
        if (replica.record.phase, replica.process.state) == ("hibernating", "starting")
        if replica.process.queued is None and not replica.process.hung
        if turn.now >= replica.process.progressed_at + timeout
    ]
    if stalled and not any(replica.process.state == "stopping" for replica in waking):
        last = max(stalled, key=lambda replica: replica.process.run)
        turn.decide("start preempted", last, "a database that is awake elsewhere needs its slot")
        process.stop(turn, last)


def on_order(turn: Turn, order: PutToSleep) -> None:
    """Send an operator's request to sleep to the members of the databases concerned."""
    records = turn.state.records
    wanted = [order.incarnation] if order.incarnation else sorted(records)
    wanted = [key for key in wanted if key in records]
    # A wake is recorded only a moment after the first queries are answered. So the members of a
    # database that the operator has named decide for themselves whether it is awake.
    woken = {replica.incarnation for replica in _awake(turn) if replica.serving or replica.starting}
    awake = [key for key in wanted if records[key].phase == "active" or key in woken]
    for incarnation in wanted if order.incarnation else awake:
        for peer in records[incarnation].peers:
            turn.send(peer, SleepRequest(incarnation, 0))
    count = "1 database is" if len(awake) == 1 else f"{len(awake)} databases are"
    outcome = "and will sleep once no query is in flight" if awake else "so nothing has to be done"
    turn.answer(order.request, None, f"{count} awake, {outcome}")


def on_preference(turn: Turn, order: SetPreference) -> None:
    """Set a database's hibernation timeout, number of replicas and size limit, as an operator has
    ordered."""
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
    preference = Preference(number, turn.state.store, order.sleep_after, order.replicas)
    changed = evolve(record, preference=preference, max_size=order.max_size)
    turn.broadcast(RecordUpdate(changed))
    sleeps = f"falls asleep {order.sleep_after / limits.SECOND:g} s after its last query"
    if order.sleep_after <= 0:
        sleeps = "never falls asleep" if order.sleep_after == 0 else "sleeps as the settings say"
    replicas = "1 replica" if changed.wanted == 1 else f"{changed.wanted} replicas"
    verb = "has" if len(record.joined) == changed.wanted else "gets"
    detail = f"{record.creation.app}/{record.creation.name} {sleeps}, and {verb} {replicas}"
    if order.max_size:
        detail += f". It may hold {order.max_size:,} bytes"
    turn.answer(order.request, None, detail)


def on_sleep_request(turn: Turn, _sender: Peer, message: SleepRequest) -> None:
    """Handle a request to sleep early, which comes from an eviction or an operator. The database
    counts as idle once it has been unused for ``message.idle`` µs. A member that is starting keeps
    the request, because the others cannot hibernate without it."""
    replica = turn.state.replicas.get(message.incarnation)
    if replica is None or (replica.state == "hibernating" and not replica.sleep.wake_pending):
        return
    if message.idle and not replica.sleeps_after(turn.state.config):
        return
    unused_for = message.idle
    if unused_for >= limits.SPARE_IDLE:
        if _must_sleep(turn, replica):
            return  # The more urgent request stays in force.
        # The sender may be a follower, which gets no queries and so cannot know when the grace
        # period ends.
        unused_for += _grace_periods(turn)[replica.incarnation]
    hibernation.request(turn, replica, unused_for)
    if replica.serving and replica.process.ready and not replica.closing:
        process.probe(turn, replica, "idle")
