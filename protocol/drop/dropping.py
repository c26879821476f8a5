"""How an operator drops a database (R8).

    the node that was asked   asks one member after the other, until the database is gone
    that member               makes sure that the operator still waits (F264), gets an epoch,
                              and asks all members to withdraw the database
    every member              makes sure that this is not long over (F335), ends its rqlited,
                              stores that, and starts it no more
    the one that asked them   once a majority has: tells every node that it was dropped
    every node                forgets the record; the members move their copy to the trash (F80)

So before anybody can know that the database was dropped, nobody can read or write it any more
(F164). The name is free at once (F10). With five or more members that takes more than a majority,
because some of them may have no vote in Raft (F340).

The member that asks may be cut off half-way. Whoever is promised a later epoch then learns that
members have withdrawn the database. If a majority may have, others may know already that it was
dropped, so the drop goes on. If no majority can have, the record is written in this later epoch.
That ends the drop: the members that had withdrawn the database start it again. So a drop that came
to nothing never takes effect later, when clients have written again (F165). Members that go on
serving write such a record soon, while they still know that they have not withdrawn it (F344).

If operators have retired so many members that the others are no majority, nobody can ever agree or
write again. Then the word of the operator is enough: what is left goes to the trash, from where
``torpor recover`` brings it back (F67).

An only member that has lost its store runs no rqlited, and nobody else has a say. So it announces
the drop by itself, once it is sure that it has the newest record (F328)."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import directory_sync, epochs, known_nodes, promises, replica_status
from protocol.drop import quorum
from protocol.hibernate import machine as hibernation
from protocol.hibernate import wake
from protocol.ids import Peer
from protocol.inputs import DropDatabase
from protocol.replica import endings, orphans, process
from protocol.replica.transitions import fire, reject_waiters, set_error
from protocol.state.replica import Replica
from protocol.state.rounds import Dropping, DropRound, PromiseRound
from protocol.turn import Turn
from protocol.wire.messages import (
    DropCheck,
    Dropped,
    DropPrepared,
    DropRequest,
    PrepareDrop,
    PrepareDropCheck,
    PromiseRequest,
    RecordUpdate,
)
from protocol.wire.records import Record, enough
from protocol.wire.rows import PreparedDrop

DROPPED = (
    "it is dropped, and its name is free; its data stays in the trash of its nodes for up to 7 days"
)

# --- as the node that the operator asked ----------------------------------------------------------


def on_order(turn: Turn, order: DropDatabase) -> None:
    record = turn.state.records.get(order.incarnation)
    if record is None:
        orphans.trash(turn, order.incarnation)
        turn.answer(order.request, None, DROPPED)
    elif record.phase == "creating" and not known_nodes.quorum_lost(turn.state, record):
        detail = f"{record.creation.internal} is just being created: try again in a moment"
        turn.answer(order.request, "busy", detail)
    else:
        dropping = turn.state.dropping.get(order.incarnation)
        if dropping is None:
            dropping = Dropping(turn.now + limits.DROP_DEADLINE)
            turn.state.dropping[order.incarnation] = dropping
        dropping.waiters.append(order.request)
        if known_nodes.quorum_lost(turn.state, record, order.without_data):
            _force_drop(turn, record, "an operator wants it, and most of its copies are lost")
        else:
            _send_request(turn, record, dropping)


def _send_request(turn: Turn, record: Record, dropping: Dropping) -> None:
    """A member may be gone without anybody knowing it yet. So after some questions to one member,
    ask the next one."""
    joined = tuple(one.peer for one in record.joined)
    members = epochs.candidates(turn, joined) or joined
    member = members[dropping.attempts // limits.DROP_TRIES % len(members)]
    dropping.attempts += 1
    turn.after("drop", record.incarnation, limits.DROP_REPEAT)
    turn.send(member, DropRequest(record.incarnation))


def on_check(turn: Turn, sender: Peer, message: DropCheck) -> None:
    """Say yes only so early that the drop begins before the operator is told that it has not."""
    dropping = turn.state.dropping.get(message.incarnation)
    if dropping is not None and turn.now + limits.DROP_FRESH <= dropping.deadline:
        turn.send(sender, DropRequest(message.incarnation, message.until))


def on_timer(turn: Turn, incarnation: str) -> None:
    """A message was lost, or the members had something else to agree on: ask again."""
    record, dropping = turn.state.records.get(incarnation), turn.state.dropping[incarnation]
    if record is None:
        on_dropped_anywhere(turn, incarnation)
    elif turn.now < dropping.deadline:
        _send_request(turn, record, dropping)
    else:
        heard = epochs.live(turn, record.peers)
        detail = (
            f"{record.creation.internal} is not dropped yet: too few of its {len(record.peers)} "
            f"members agreed; this node hears {', '.join(heard) or 'none of them'}; "
            "only a drop that they have already begun may still be finished"
        )
        silent = sorted({*turn.state.known} - {*epochs.live(turn, turn.state.known)})
        if heard and silent and len(record.joined) == 1:
            detail += f"; if that one has lost its store, start or retire {', '.join(silent)}"
        for request in turn.state.dropping.pop(incarnation).waiters:
            turn.answer(request, "members-unheard", detail)


def on_dropped_anywhere(turn: Turn, incarnation: str) -> None:
    """The database was dropped, whoever said so."""
    dropping = turn.state.dropping.pop(incarnation, None)
    if dropping is not None:
        turn.cancel("drop", incarnation)
        for request in dropping.waiters:
            turn.answer(request, None, DROPPED)


# --- as the member that sees to it ----------------------------------------------------------------


def on_request(turn: Turn, sender: Peer, message: DropRequest) -> None:
    """It needs no process for that, so the database may sleep."""
    replica = turn.state.replicas.get(message.incarnation)
    record = turn.state.records.get(message.incarnation) if replica is None else replica.record
    if record is None or (replica is None and not record.only(turn.me)):
        replica_status.send(turn, sender, message.incarnation)
    elif turn.state.syncing or (replica and replica.discard) or record.phase == "creating":
        return
    elif _stale(turn, message):
        turn.send(sender, DropCheck(message.incarnation, turn.now + limits.DROP_FRESH))
    elif replica is None:
        _drop_alone(turn, record)
    elif replica.drop.round is not None:
        _send_prepares(turn, replica, replica.drop.round)
    elif replica.epochs.round is None:
        epochs.request_epoch(turn, replica, "drop")
        if message.until < turn.now + epochs.timeout(replica):
            turn.after("promise", replica.incarnation, message.until - turn.now)


def _stale(turn: Turn, message: DropRequest | PrepareDrop) -> bool:
    """The question may have waited for minutes, while this machine stood still (F264, F335)."""
    return not turn.now < message.until <= turn.now + limits.DROP_FRESH


def _drop_alone(turn: Turn, record: Record) -> None:
    """The lost store may have known of further members, which serve. Any node could be one."""
    if unmerged := _unmerged(turn):
        for peer in epochs.live(turn, unmerged):
            directory_sync.begin(turn, peer)
    else:
        _force_drop(turn, record, "an operator wants it, and its only member has lost its store")


def _unmerged(turn: Turn) -> list[Peer]:
    return [peer for peer in turn.state.known if peer != turn.me and peer not in turn.state.synced]


def _force_drop(turn: Turn, record: Record, because: str) -> None:
    turn.decide("database dropped", None, because, "F67", database=record.creation.internal)
    turn.broadcast(Dropped(record.incarnation))


def drop(turn: Turn, replica: Replica, asked: PromiseRound) -> None:
    """Most members have promised the epoch, so nobody can record anything older any more. It was
    asked for to drop the database, or for something else, and then members answered that they have
    withdrawn it."""
    if asked.purpose != "drop" and quorum.can_abort(replica, asked):
        _abort(turn, replica, asked)
        return
    _prepare(turn, replica, asked.epoch)
    replica.drop.round = DropRound(asked.epoch, quorum.excluded(turn, asked))
    _send_prepares(turn, replica, replica.drop.round)
    _report(turn, replica)


def _abort(turn: Turn, replica: Replica, asked: PromiseRound) -> None:
    """No majority has withdrawn the database, and clients may have used it since. A record of this
    epoch tells the others that it goes on."""
    runs = any(one.state in replica_status.RUNNING for one in asked.statuses.values())
    phase, seal = replica.record.phase, replica.record.seal
    if runs and phase == "hibernating":
        phase, seal = "active", None
    record = promises.next_record(turn, replica, asked.epoch, phase, seal)
    if record is not None:
        because = "most of its members have never withdrawn it"
        turn.decide("drop aborted", replica, because, "F165", epoch=asked.epoch)
        turn.broadcast(RecordUpdate(record))


def _send_prepares(turn: Turn, replica: Replica, asked: DropRound) -> None:
    for peer in replica.record.peers:
        if peer != turn.me and peer not in asked.prepared:
            turn.send(peer, PrepareDrop(replica.incarnation, asked.epoch))


def on_prepare_check(turn: Turn, sender: Peer, message: PrepareDropCheck) -> None:
    replica = turn.state.replicas.get(message.incarnation)
    if (
        replica is not None
        and replica.drop.round is not None
        and replica.drop.round.epoch == message.epoch
    ):
        turn.send(sender, PrepareDrop(message.incarnation, message.epoch, message.until))


def on_prepared(turn: Turn, sender: Peer, message: DropPrepared) -> None:
    """If not all members have withdrawn the database, one of them may still lead its Raft group for
    a moment, and answer reads."""
    replica = turn.state.replicas.get(message.incarnation)
    asked = replica.drop.round if replica is not None else None
    if replica is None or asked is None or asked.epoch != message.epoch:
        return
    before = _stopped(replica, asked)
    asked.prepared.add(sender)
    if asked.prepared >= {one.peer for one in replica.record.joined}:
        _announce(turn, replica)
    elif not before and _stopped(replica, asked):
        turn.after("prepared", replica.incarnation, _lease_wait(turn))


def _lease_wait(turn: Turn) -> int:
    """After this time (µs), a leader without a majority answers no read any more (F164)."""
    return max(limits.LEASE, turn.state.config.leader_lease * 3 // 2)


def _stopped(replica: Replica, asked: DropRound) -> bool:
    """Whether the drop is decided, and nobody can write to the database any more."""
    decided = enough(asked.prepared, replica.record)
    return decided and quorum.none_could_serve(replica.record, asked.prepared | asked.excluded)


def _announce(turn: Turn, replica: Replica) -> None:
    because = "an operator wants it, and most of its members have withdrawn it"
    turn.decide("database dropped", replica, because, "R8", epoch=replica.drop.epoch)
    turn.broadcast(Dropped(replica.incarnation))


# --- as a member ----------------------------------------------------------------------------------


def on_promised(turn: Turn, sender: Peer, message: PromiseRequest) -> None:
    """Another member has asked for an epoch, and this one has answered."""
    replica = turn.state.replicas.get(message.incarnation)
    if replica is not None and message.purpose == "drop" and sender != turn.me:
        note_promise(turn, replica)


def note_promise(turn: Turn, replica: Replica) -> None:
    """Whoever has got an epoch from this member may withdraw the database, and be cut off. Look at
    that when the operator has stopped waiting."""
    replica.drop.unresolved = replica.epochs.promise.epoch
    resolve_later(turn, replica)


def _unresolved(replica: Replica) -> bool:
    """A database that sleeps gets a new record anyway when it wakes."""
    record = replica.record
    return record.phase == "active" and record.version.epoch < replica.drop.unresolved


def resolve_later(turn: Turn, replica: Replica) -> None:
    """Also when the phase has changed: the record of an earlier wake may come after the promise."""
    if _unresolved(replica):
        pause = limits.DROP_DEADLINE + epochs.rank(turn, replica) * limits.RANK_DELAY
        turn.after("resolve", replica.incarnation, pause)


def on_resolve_timer(turn: Turn, replica: Replica) -> None:
    """Have a record written that ends the drop. Otherwise nobody could tell how it has ended, once
    this member has lost its store. Then it would go on, however much was written since (F344)."""
    if _unresolved(replica):
        resolve_later(turn, replica)
        if replica.steady:
            epochs.request_epoch(turn, replica, "wake")


def on_prepare(turn: Turn, sender: Peer, message: PrepareDrop) -> None:
    """Withdraw the database, unless a newer epoch is promised, or this one to another node. Ask
    back first: the drop may have failed long ago, and clients may have written since (F335).
    A member that has withdrawn it already need not: it has served nobody since."""
    replica = turn.state.replicas.get(message.incarnation)
    if turn.state.syncing:
        return
    if (
        replica is None
        or replica.discard
        or replica.record.phase == "creating"
        or replica.record.member(sender) is None
        or message.epoch <= replica.record.version.epoch
        or not promises.promise(turn, replica, message.epoch, sender)
    ):
        replica_status.send(turn, sender, message.incarnation)
    elif replica.drop.epoch <= replica.record.version.epoch and _stale(turn, message):
        until = turn.now + limits.DROP_FRESH
        turn.send(sender, PrepareDropCheck(message.incarnation, message.epoch, until))
    else:
        _prepare(turn, replica, message.epoch)
        _report(turn, replica)


def _prepare(turn: Turn, replica: Replica, epoch: int) -> None:
    """End the process soon, whatever it does: nothing that was acknowledged is lost by that. A
    quarantined database has none."""
    incarnation, before, replica.drop.epoch = replica.incarnation, replica.drop.epoch, epoch
    if fire(turn, replica, "prepare_drop"):
        for kind in process.TIMERS:
            turn.cancel(kind, incarnation)
        endings.end_all(turn, replica)
        hibernation.reset(turn, replica)
        replica.drop.timeouts = 0
        process.kill_soon(turn, replica)
    if before != epoch:
        _store(turn, replica)
    _await(turn, replica)


def _store(turn: Turn, replica: Replica) -> None:
    if replica.drop_stored:
        row = PreparedDrop(replica.incarnation, replica.drop.epoch)
        turn.write(f"withdrawn/{replica.incarnation}", row)


def _await(turn: Turn, replica: Replica) -> None:
    """The drop should be over by then. The members look after it one after the other."""
    rank = epochs.rank(turn, replica)
    pause = 2 * limits.PROMISE_WINDOW + rank * limits.RANK_DELAY
    turn.after("prepared", replica.incarnation, pause)


def _report(turn: Turn, replica: Replica) -> None:
    promise = replica.epochs.promise
    if replica.process.state == "none" and promise.holder and promise.epoch == replica.drop.epoch:
        turn.send(promise.holder, DropPrepared(replica.incarnation, replica.drop.epoch))


def on_exit(turn: Turn, replica: Replica) -> None:
    """Its rqlited has ended."""
    process.free_port(turn, replica)
    _store(turn, replica)
    _report(turn, replica)
    follow(turn, replica)


def on_prepared_timeout(turn: Turn, replica: Replica) -> None:
    """As the member that sees to the drop: a majority has withdrawn the database, and so long ago
    that no other member leads its Raft group any more. As another one: nobody has said how the drop
    ended, so look after it. The answers to the question for an epoch show it."""
    if replica.drop.round is not None and _stopped(replica, replica.drop.round):
        _announce(turn, replica)
        return
    replica.drop.round = None
    _await(turn, replica)
    if replica.discard or turn.state.syncing:
        return
    replica.drop.timeouts += 1
    if replica.drop.timeouts > 1:
        detail = "an operator drops it, and whether enough members have withdrawn it is not known"
        then = "start or retire the silent ones"
        heard = {*epochs.live(turn, replica.record.peers), *turn.state.retired}
        if quorum.none_could_serve(replica.record, heard):
            then += ", or drop it again"
        set_error(turn, replica, "members-unheard", f"{detail}: {then}")
        reject_waiters(turn, replica)
    epochs.request_epoch(turn, replica, "wake")


def follow(turn: Turn, replica: Replica) -> None:
    """A record of a later epoch says that the drop came to nothing: take the database up again, as
    soon as the process has ended."""
    record, epoch = replica.record, replica.drop.epoch
    if (
        not epoch
        or record.version.epoch <= epoch
        or replica.process.state != "none"
        or replica.discard
    ):
        return
    replica.drop.epoch, replica.drop.round, replica.error = 0, None, ""
    process.reset_backoff(replica)
    turn.erase(f"withdrawn/{replica.incarnation}")
    turn.cancel("prepared", replica.incarnation)
    if not fire(turn, replica, "abort_drop"):
        return
    if record.phase == "active":
        hibernation.begin(turn, replica, "assume", epoch)
        wake.follow(turn, replica, "it was not dropped after all")
    elif replica.waiters:
        wake.request(turn, replica)


def dropped_here(turn: Turn, incarnation: str) -> list[int]:
    """Clients of this node may wait for a database that was dropped. They want its name, so they
    are not refused."""
    replica = turn.state.replicas.get(incarnation)
    if replica is None or replica.record.phase == "creating":
        return []
    waiters, replica.waiters = replica.waiters, []
    return waiters
