"""Permits gateway workers to read a hibernating database's file, without a wake.

Only a sealed copy is read, and a start first revokes every reader (P34). Its reported age is
correct, or nothing is read. A node without one names the members, and wakes nothing.

    clean stop → sealed by the record → a worker's request → permit
    start requested → permits revoked → acknowledged → Start

Permits are given only on request, so a start usually waits for no worker. A read never reaches
rqlited, so it is no activity: it neither wakes the database nor vetoes a sleep.

*Age.* The copy has everything that was acknowledged before this member voted for the sleep: the
leader's strong read came later, and the seal proves that its index was applied. So the age counts
from the vote, on this node's monotonic clock. If the others have woken unnoticed, the age still
bounds the staleness. A later process of this node does not know the time of the vote. It permits a
read only after the members have confirmed that the copy is current (P35), and counts from then.

*After a restart* the record still has the seal, but the file may have changed. Each permit names
the seal, and the runtime honours it only for the very file that the clean stop left.

*During a wake* the copy is readable again once the start has begun. rqlited replaces the
file, so the runtime keeps the old one under another name, until the run is ready or has ended."""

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
    """The process that voted has exited. Note its epoch and index, to compare them with the
    seal."""
    if clean:
        replica.gate.readers.keep(
            replica.stopping, replica.sleep.snapshot_index, replica.sleep.voted_at
        )
        seal = Seal(replica.stopping, replica.sleep.snapshot_index)
        turn.act(KeepCopy(replica.internal, replica.incarnation, seal))


def find(turn: Turn, read: ReadSealed) -> Replica | None:
    """The local replica of the requested database, if there is one."""
    record = _named(turn, read)
    replica = turn.state.replicas.get(record.incarnation) if record is not None else None
    if replica is not None:
        recover(turn, replica)
    return replica


def recover(turn: Turn, replica: Replica) -> None:
    """Adopt the copy that an earlier process of this node left, with unknown age. No start can have
    begun since the seal, because each first fences a higher epoch, durably (P41)."""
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


def on_read(turn: Turn, read: ReadSealed) -> None:
    """A worker's client accepts stale rows. The worker always gets an immediate response."""
    if read.worker not in turn.state.workers:
        return
    replica = find(turn, read)
    if replica is None or not readable(replica) or not replica.gate.readers.current_at:
        record = _named(turn, read)
        hops = _elsewhere(turn, record, replica)
        retry = replica is not None and read.current and _about_to_start(replica)
        turn.act(SealedCopy(read.worker, read.app, read.name, hops=hops, retry=retry))
        return
    permit(turn, replica, read.worker)


def permit(turn: Turn, replica: Replica, worker: int, *, proven: bool = False) -> None:
    """Let this worker read the copy. ``proven``: it was current at the time of the request
    (P35)."""
    if worker not in turn.state.workers:
        return
    readers, creation = replica.gate.readers, replica.record.creation
    readers.admit(worker)
    copy = (replica.incarnation, replica.internal, readers.generation, True, readers.current_at)
    seal = held(replica)
    turn.act(SealedCopy(worker, creation.app, creation.name, *copy, proven=proven, seal=seal))


def _named(turn: Turn, read: ReadSealed) -> Record | None:
    """The database of that name, but never a quarantined one (P15)."""
    try:
        return directory.chosen(turn.state, DatabaseName.internal_of(read.app, read.name))
    except InvalidName:
        return None


def _elsewhere(turn: Turn, record: Record | None, replica: Replica | None) -> tuple[Hop, ...]:
    """The members to try if this node has no data. Each knows the age of its own copy, and may wake
    the database if that is too old. A member with data but no sealed copy wakes it as usual."""
    if record is None or record.seal is None or not (replica is None or replica.membership.lost):
        return ()
    return routing.gateways(turn, record)


def held(replica: Replica) -> Seal:
    """The seal that describes the local copy."""
    return replica.gate.readers.pristine or Seal(
        replica.gate.readers.epoch, replica.gate.readers.index
    )


def readable(replica: Replica) -> bool:
    """Whether the copy matches the seal (P34), during the sleep or the first start after it."""
    if replica.starting:
        return first_start(replica) and started(replica)
    return replica.record.seal == Seal(replica.gate.readers.epoch, replica.gate.readers.index)


def is_pristine(replica: Replica) -> bool:
    """Whether its record's sleep has sealed its files, and no run has been ready or ended since."""
    seal = replica.record.seal
    return seal is not None and seal == replica.gate.readers.pristine


def first_start(replica: Replica) -> bool:
    """Whether it wakes from a pristine copy."""
    return replica.starting and is_pristine(replica)


def started(replica: Replica) -> bool:
    """Whether the runtime has got the order to start, and no order to stop."""
    return replica.process.state == "starting" and replica.process.queued is None


def unstarted(replica: Replica) -> bool:
    """Whether a start waits for readers or for admission."""
    return replica.process.queued is not None


def _about_to_start(replica: Replica) -> bool:
    return first_start(replica) and unstarted(replica)


def revoke(turn: Turn, replica: Replica) -> None:
    """From now on nobody reads the copy, and it no longer matches a seal."""
    replica.gate.readers.pristine = None
    suspend(turn, replica)


def suspend(turn: Turn, replica: Replica) -> None:
    """End all readers, because a start will delete the file. If it is the first start since the
    seal, they may return once it has begun."""
    retry = is_pristine(replica)
    end_current(turn, replica, retry=retry)
    readers, creation = replica.gate.readers, replica.record.creation
    for worker in readers.close():
        copy = (replica.incarnation, replica.internal, readers.generation)
        turn.act(SealedCopy(worker, creation.app, creation.name, *copy, retry=retry))


def revoked(replica: Replica) -> bool:
    """Whether no worker can have a reader."""
    return not replica.gate.readers.workers


def end_current(turn: Turn, replica: Replica, *, retry: bool = False) -> None:
    """Abandon the proof. Its clients take the normal path and wake it, or with ``retry`` retry."""
    work, replica.gate.current = replica.gate.current, None
    if work is not None:
        turn.cancel("current", replica.incarnation)
        creation = replica.record.creation
        for worker in sorted(work.workers | work.later):
            turn.act(SealedCopy(worker, creation.app, creation.name, retry=retry))


def on_ack(turn: Turn, ack: SealedAck) -> None:
    """A worker has closed the sealed copy. A start may have been waiting for that (P34)."""
    replica = turn.state.replicas.get(ack.incarnation)
    if replica is not None:
        replica.gate.readers.acknowledge(ack.worker, ack.generation, ack.in_flight)
