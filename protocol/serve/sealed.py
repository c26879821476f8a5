"""How a database is read while it sleeps, without waking it.

Only a sealed copy is read, and a start first revokes every reader (P34). The age of the copy is
right, or nothing is read (F53). A node without a copy names the members that may have one, and
wakes nothing (F93).

    clean stop → sealed by the record → a worker asks → it learns where the copy is
    a start is wanted → closed → acknowledged → Start

A worker learns of a copy only when it asks. So a start waits only for workers that may have
readers: usually for none.

*The age.* A copy holds everything that was acknowledged before this member voted for the sleep: the
leader's strong read came later, and the seal proves that the copy has applied its index. So the age
counts from the vote, on this node's own monotonic clock. If the others have woken since and this
node does not know it, the copy is only older, and its age says so. No other process knows the time
of the vote. One that was started later permits a read only after the members have confirmed that
the copy is current (P35), and counts the age from then.

*After a restart* the record still has the seal, but the file may have changed. The engine does not
have to know: each permission names the seal, and the runtime passes it on only for the very file
that the clean stop left under that seal (F390). So a boot does nothing for this.

*During a wake* the copy can be read again once the start has begun (F392). rqlited deletes the
database file and writes a new one, so the runtime keeps the old one under another name. Nothing
writes to that. It is closed when the run is ready or has ended.

A read does not count as activity. It never reaches rqlited, so it neither wakes the database nor
vetoes a sleep."""

from __future__ import annotations

from protocol.cluster import directory, rollback
from protocol.effects import Hop, KeepCopy, SealedCopy
from protocol.ids import DatabaseName, InvalidName
from protocol.inputs import ReadSealed, SealedAck
from protocol.serve import routing
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.records import Record, Seal


def keep(turn: Turn, replica: Replica, clean: bool) -> None:
    """The process that this node voted with has stopped. Keep what identifies its copy: the record
    will say whether it is the seal's."""
    if clean:
        replica.gate.readers.keep(
            replica.stopping, replica.sleep.snapshot_index, replica.sleep.voted_at
        )
        seal = Seal(replica.stopping, replica.sleep.snapshot_index)
        turn.act(KeepCopy(replica.internal, replica.incarnation, seal))


def find(turn: Turn, asked: ReadSealed) -> Replica | None:
    """The database, if this node hosts it."""
    record = _named(turn, asked)
    replica = turn.state.replicas.get(record.incarnation) if record is not None else None
    if replica is not None:
        recover(turn, replica)
    return replica


def recover(turn: Turn, replica: Replica) -> None:
    """Take over the copy that an earlier process of this node left, if no start has begun since the
    seal: each start first spends a higher epoch, durably (P41). Its age is unknown."""
    seal = replica.record.seal
    if (
        seal is not None
        and not replica.gate.readers.epoch
        and (replica.state, replica.process.state) == ("hibernating", "none")
        and not replica.membership.lost
        and replica.epochs.promise.epoch <= seal.epoch
        and rollback.may_promise(turn, replica.incarnation)
    ):
        replica.gate.readers.keep(seal.epoch, seal.applied, 0)


def on_read(turn: Turn, asked: ReadSealed) -> None:
    """A worker has a client that accepts an old copy. It gets an answer always, and at once."""
    if asked.worker not in turn.state.workers:
        return
    replica = find(turn, asked)
    if replica is None or not readable(replica) or not replica.gate.readers.current_at:
        record = _named(turn, asked)
        hops = _elsewhere(turn, record, replica)
        retry = replica is not None and asked.current and _about_to_start(replica)
        turn.act(SealedCopy(asked.worker, asked.app, asked.name, hops=hops, retry=retry))
        return
    permit(turn, replica, asked.worker)


def permit(turn: Turn, replica: Replica, worker: int, *, proven: bool = False) -> None:
    """Let this worker read the copy. ``proven``: it was current when the worker asked (P35)."""
    if worker not in turn.state.workers:
        return
    readers, creation = replica.gate.readers, replica.record.creation
    readers.admit(worker)
    copy = (replica.incarnation, replica.internal, readers.generation, True, readers.current_at)
    seal = held(replica)
    turn.act(SealedCopy(worker, creation.app, creation.name, *copy, proven=proven, seal=seal))


def _named(turn: Turn, asked: ReadSealed) -> Record | None:
    """The database of that name, but never a quarantined one (P15)."""
    try:
        return directory.chosen(turn.state, DatabaseName.internal_of(asked.app, asked.name))
    except InvalidName:
        return None


def _elsewhere(turn: Turn, record: Record | None, replica: Replica | None) -> tuple[Hop, ...]:
    """The members that may have a copy, when this node has none. Such a member knows whether it has
    one and how old it is, and may wake the database if that is too old for the client. A member
    that has data, but no copy of the seal, wakes the database as for any client."""
    if record is None or record.seal is None or not (replica is None or replica.membership.lost):
        return ()
    return routing.gateways(turn, record)


def held(replica: Replica) -> Seal:
    """What the copy here contains."""
    return replica.gate.readers.pristine or Seal(
        replica.gate.readers.epoch, replica.gate.readers.index
    )


def readable(replica: Replica) -> bool:
    """The copy here is the one that the seal describes (P34). The database sleeps, or its first
    start since then has begun."""
    if replica.state == "waking":
        return first_start(replica) and started(replica)
    return replica.record.seal == Seal(replica.gate.readers.epoch, replica.gate.readers.index)


def first_start(replica: Replica) -> bool:
    """Whether this member wakes from the sealed sleep of its record, and no run has been ready or
    has ended since."""
    seal = replica.record.seal
    return replica.state == "waking" and seal is not None and seal == replica.gate.readers.pristine


def started(replica: Replica) -> bool:
    """Whether the runtime has got the order to start, and no order to stop."""
    return replica.process.state == "starting" and replica.process.queued is None


def unstarted(replica: Replica) -> bool:
    """Whether a start waits for its ports, for readers or for its turn."""
    return replica.process.state == "reserving" or replica.process.queued is not None


def _about_to_start(replica: Replica) -> bool:
    return first_start(replica) and unstarted(replica)


def revoke(turn: Turn, replica: Replica) -> None:
    """From now on nobody reads the copy, and it no longer matches a seal."""
    replica.gate.readers.pristine = None
    suspend(turn, replica)


def suspend(turn: Turn, replica: Replica) -> None:
    """A start is about to delete the database file: end all readers. They may come back once it has
    begun, if it is the first one since the seal."""
    retry = replica.record.seal is not None and replica.record.seal == replica.gate.readers.pristine
    end_current(turn, replica, retry=retry)
    creation = replica.record.creation
    for worker in replica.gate.readers.close():
        turn.act(
            SealedCopy(
                worker,
                creation.app,
                creation.name,
                replica.incarnation,
                replica.internal,
                replica.gate.readers.generation,
                retry=retry,
            )
        )


def revoked(replica: Replica) -> bool:
    """Whether no worker can have a reader."""
    return not replica.gate.readers.workers


def end_current(turn: Turn, replica: Replica, *, retry: bool = False) -> None:
    """Nobody can prove that the copy is current. So the clients that wait for it go the ordinary
    way, which wakes the database. With ``retry`` they may ask again."""
    work, replica.gate.current = replica.gate.current, None
    if work is not None:
        turn.cancel("current", replica.incarnation)
        creation = replica.record.creation
        for worker in sorted(work.workers | work.later):
            turn.act(SealedCopy(worker, creation.app, creation.name, retry=retry))


def on_ack(turn: Turn, ack: SealedAck) -> None:
    """A worker has no reader of the sealed copy any more. A start may have waited only for that
    (P34)."""
    replica = turn.state.replicas.get(ack.incarnation)
    if replica is not None:
        replica.gate.readers.acknowledge(ack.worker, ack.generation, ack.in_flight)
