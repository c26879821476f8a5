"""Decides which databases are repaired next, and how many at once (R44).

Those in use come first, then those with the fewest live members. A hibernating database is woken
only if that can help (F68), and sleeps again soon after (F190). Clients go before repairs (F286).
The repair itself is in :mod:`protocol.membership.change`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice

from protocol import limits
from protocol.cluster import epochs, liveness
from protocol.membership import change, observe
from protocol.membership.plan import plan
from protocol.replica import admission, process
from protocol.replica.transitions import fire
from protocol.state.catalog import SortedSet
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.messages import ReplicaStatusRequest, SleepRequest, WakeIntent
from protocol.wire.records import Membership, Record, enough


def poll(turn: Turn) -> None:
    """Begin the next repairs, with each heartbeat and more often while there is work. Awake
    databases go first, so that many hibernating ones cannot keep one in use waiting."""
    observe.note_silence(turn)
    if not liveness.eligible(turn, turn.me):
        return
    for replica in _awake(turn):
        update_state(turn, replica)
    _let_sleep(turn)
    _find_leaders(turn)
    _poll_absent(turn)
    awake = [replica for replica in _awake(turn) if change.needed(turn, replica)]
    awake.sort(key=lambda one: len(epochs.live(turn, one.record.peers)))
    for replica in awake[: max(1, _free(turn))]:
        process.probe(turn, replica, "replace")
    asleep = wake_next(turn)
    _wake_unknown(turn)
    if awake or asleep or turn.state.repairs:
        turn.after("repairs", "", limits.REPAIR_POLL)


def update_state(turn: Turn, replica: Replica) -> None:
    """Enter ``replacing`` while the members are changing or have to, and leave it afterwards."""
    if replica.state not in ("active", "replacing"):
        return
    record = replica.record
    changing = replica.membership.stage not in ("stable", "recruiting")
    if changing or len(record.joined) > record.wanted or observe.short(turn, replica):
        if fire(turn, replica, "replace"):
            turn.decide("replacing", replica, "its members are changing", "R44")
    elif fire(turn, replica, "replaced"):
        turn.decide("replacing ended", replica, "no change of members is pending", "R44")


def wake_next(turn: Turn) -> bool:
    """Wake one database for its repair, if there is room. They are paced, because several starts at
    once would delay a client's wake. Returns whether one was waiting."""
    replica = next(_asleep(turn), None) if liveness.eligible(turn, turn.me) else None
    if replica is None:
        return False
    if _free(turn) > sum(change.needed(turn, one) for one in _awake(turn)):
        _wake(turn, replica)
    turn.after("sleeper", "", limits.REPAIR_PACE)
    return True


def _awake(turn: Turn) -> list[Replica]:
    return [turn.state.replicas[incarnation] for incarnation in sorted(turn.state.awake)]


def _asleep(turn: Turn) -> Iterator[Replica]:
    """The hibernating databases that this node should wake, fewest live members first. The planner
    runs once for all that have the same members, so thousands cost no more than one (F159)."""
    state = turn.state
    short: list[tuple[int, Membership]] = []
    for membership, alike in state.alike.items():
        record = state.replicas[next(iter(alike))].record
        if _repairable(turn, record):
            short.append((len(epochs.live(turn, record.peers)), membership))
    for _, membership in sorted(short):
        for incarnation in _coordinated(turn, state.alike[membership]):
            replica = state.replicas[incarnation]
            due = not replica.needs_copy and _due(turn, replica)
            if due and epochs.coordinator(turn, replica) == turn.me:
                yield replica
    for incarnation in sorted(state.incomplete):
        replica = state.replicas[incarnation]
        if replica.needs_copy and _due(turn, replica) and _uncopied(turn, replica):
            yield replica
    for incarnation in sorted(state.vanished):
        replica = state.replicas[incarnation]
        if _due(turn, replica) and not state.decommissioning and _others_can(turn, replica.record):
            yield replica


def _coordinated(turn: Turn, alike: SortedSet) -> Iterable[str]:
    """Those that this node may coordinate, in order. All have the same coordinator, unless a member
    has reported that it has no data of one."""
    state = turn.state
    usual = next((one for key in alike if not (one := state.replicas[key]).membership.absent), None)
    if usual is None or epochs.coordinator(turn, usual) == turn.me:
        return alike
    return sorted(key for key in state.troubled | state.awake if key in alike)


def _due(turn: Turn, replica: Replica) -> bool:
    """Whether the database hibernates, and is not backing off after a useless wake."""
    sleeps = (
        replica.state == replica.record.phase == "hibernating" and replica.process.state == "none"
    )
    return sleeps and not observe.backs_off(turn, replica.membership.wake)


def on_awake(turn: Turn, replica: Replica) -> None:
    """It has woken, or this node now leads it. Check at once: it may sleep before the next poll."""
    if replica.state == "hibernating" or replica.record.phase != "active" or turn.state.syncing:
        return
    has_place = replica.incarnation in turn.state.repairs or _free(turn)
    if has_place and change.needed(turn, replica) and liveness.eligible(turn, turn.me):
        process.probe(turn, replica, "replace")


def _free(turn: Turn) -> int:
    """How many more databases this node may repair now."""
    state = turn.state
    under_way = {one for one in state.awake if _changes(state.replicas[one], admits=False)}
    under_way.update([one for one in state.repairs if not _repaired(turn, one)])
    return max(0, state.config.starts - len(under_way))


def _changes(replica: Replica, *, admits: bool) -> bool:
    work = replica.membership.change
    return work is not None and (work.request is not None) == admits


def _repaired(turn: Turn, incarnation: str) -> bool:
    """Whether this database has its members again, and only has to fall asleep."""
    replica = turn.state.replicas.get(incarnation)
    return replica is not None and not replica.needs_copy and observe.settled(turn, replica.record)


def _find_leaders(turn: Turn) -> None:
    """A node learns only from idle probes whether it leads, and without hibernation there are none.
    So probe when the members must change: a dead one may have led, or a new one got its vote."""
    for replica in _awake(turn):
        known = replica.process.leader and _all_vote(replica)
        if known or _changes(replica, admits=True) or not replica.steady:
            continue
        lacking = not replica.membership.absent.isdisjoint(replica.record.peers)
        if lacking or not observe.settled(turn, replica.record):
            process.probe(turn, replica, "idle")


def _poll_absent(turn: Turn) -> None:
    """No member leaves before the others have their copies. Each reports its completion only once,
    and that may be lost, so the Raft leader's node polls (F318)."""
    for replica in _awake(turn):
        record = replica.record
        if replica.process.leader and replica.steady and len(record.joined) > record.wanted:
            for peer in epochs.live(turn, sorted(replica.membership.absent)):
                turn.send(peer, ReplicaStatusRequest(replica.incarnation))


def _uncopied(turn: Turn, replica: Replica) -> bool:
    """Whether this member should wake a database that hibernated before its copy was complete.

    The others do not know that the copy was slow or interrupted. If no copy can succeed, the tries
    must not keep the database awake, so they are as far apart as the timeout for a dead machine."""
    return (
        replica.membership.copies_set_aside < 2
        and not turn.state.decommissioning
        and turn.now - replica.process.woken_at >= observe.pause(turn)
        and _others_can(turn, replica.record)
    )


def _others_can(turn: Turn, record: Record) -> bool:
    """Whether the other members are a quorum. Without one, a wake would end in nothing."""
    live = epochs.live(turn, record.peers)
    return enough([peer for peer in live if peer != turn.me], record)


def _wake_unknown(turn: Turn) -> None:
    """Wake the databases of which this node is a member without a replica: it lost its disk, or was
    down when it was nominated. It can join only while they run, and the others do not know."""
    unreplicated = turn.state.unreplicated
    if turn.state.decommissioning:
        return
    some = list(islice(unreplicated, limits.REPAIR_SCAN))
    for incarnation in some:  # to the end, so that the next scan begins with the others
        unreplicated[incarnation] = unreplicated.pop(incarnation)
    for incarnation in sorted(some):
        record = turn.state.records.get(incarnation)
        if (
            record is None
            or record.phase != "hibernating"
            or record.member(turn.me) is None
            or incarnation in turn.state.replicas
        ):
            del unreplicated[incarnation]
        elif (
            turn.now >= unreplicated[incarnation].until
            and _free(turn)
            and _others_can(turn, record)
        ):
            unreplicated[incarnation] = observe.next_backoff(
                turn, unreplicated[incarnation], observe.pause(turn)
            )
            turn.state.repairs.add(incarnation)
            because = "this node is a member, and has no replica"
            name = record.creation.internal
            turn.decide("woken for a repair", None, because, "R44", database=name)
            turn.broadcast(WakeIntent(incarnation, record.version.epoch))


def _repairable(turn: Turn, record: Record) -> bool:
    """Whether the planner would have a step after a wake, and the live members are a quorum.
    Otherwise the database would be woken for nothing, again and again (F68)."""
    if not enough(epochs.live(turn, record.peers), record):
        return False
    group = observe.asleep(turn, record)
    step = plan(group)
    return step is not None and (group.request is not None or step.kind != "nominate")


def _wake(turn: Turn, replica: Replica) -> None:
    """Members can change only while the database runs. Clients go first: nothing is woken while
    starts are queued, or on a full node. A busy node still repairs one at a time, as it may stay
    busy."""
    if turn.state.queued_starts or admission.start_error(turn) is not None:
        return
    if not admission.has_slack(turn) and _free(turn) < turn.state.config.starts:
        return
    turn.state.repairs.add(replica.incarnation)
    replica.membership.wake = observe.next_backoff(
        turn, replica.membership.wake, limits.REPAIR_REPEAT
    )
    turn.decide("woken for a repair", replica, "its members have to change", "R44")
    turn.broadcast(WakeIntent(replica.incarnation, replica.sleep_epoch))


def _let_sleep(turn: Turn) -> None:
    """Hibernate a repaired database before its timeout, because the next repairs wait for it
    (F190). The members may not agree at once, so the request is repeated."""
    for incarnation in sorted(turn.state.repairs):
        replica = turn.state.replicas.get(incarnation)
        if replica is None or (replica.state == "hibernating" and replica.process.state == "none"):
            turn.state.repairs.discard(incarnation)
        elif not replica.serving:
            continue
        elif _complete(turn, replica):
            for peer in replica.record.peers:
                turn.send(peer, SleepRequest(incarnation, limits.LEAST_AWAKE))
            if turn.now >= replica.process.woken_at + limits.COPY_HOLD:
                turn.state.repairs.discard(incarnation)
        elif observe.settled(turn, replica.record) and change.at_rest(replica):
            process.probe(turn, replica, "idle")  # the new member may have its vote by now


def _complete(turn: Turn, replica: Replica) -> bool:
    """Every member is a voter, and there are as many as there should be."""
    return _all_vote(replica) and observe.settled(turn, replica.record)


def _all_vote(replica: Replica) -> bool:
    named = {replica.record.node_id(member) for member in replica.record.members}
    return named == {*replica.process.voters}
