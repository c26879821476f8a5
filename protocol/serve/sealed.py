"""Permits gateway workers to read a hibernating database's file, without a wake.

Only a sealed copy is read, and a start first revokes every reader (P34). Each permit follows a
proof that the copy is current (P35). A node without a copy names the members instead, and wakes
nothing.

    clean stop → sealed by the record → a worker's request → proof → permit
    start requested → permits revoked → acknowledged → Start

Permits are given only on request, so a start usually waits for no worker. A read never reaches
rqlited, so it is no activity: it neither wakes the database nor vetoes a sleep.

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
    """Keep the copy that a clean stop has left, after the process that voted has exited. The copy's
    epoch and index are noted, so that they can be compared with the seal."""
    if clean:
        replica.gate.readers.keep(replica.stopping, replica.sleep.snapshot_index)
        seal = Seal(replica.stopping, replica.sleep.snapshot_index)
        turn.act(KeepCopy(replica.internal, replica.incarnation, seal))


def find(turn: Turn, read: ReadSealed) -> Replica | None:
    """Return the local replica of the requested database, if there is one."""
    record = _named(turn, read)
    replica = turn.state.replicas.get(record.incarnation) if record is not None else None
    if replica is not None:
        recover(turn, replica)
    return replica


def recover(turn: Turn, replica: Replica) -> None:
    """Adopt the copy that an earlier process of this node left. No start can have begun since the
    seal, because each first fences a higher epoch, durably (P41)."""
    seal = replica.record.seal
    if (
        seal is not None
        and not replica.gate.readers.epoch
        and (replica.state, replica.process.state) == ("hibernating", "none")
        and not replica.membership.lost
        and replica.epochs.promise.epoch <= seal.epoch
        and rollback.may_promise(turn, replica.incarnation)
    ):
        replica.gate.readers.keep(seal.epoch, seal.applied)


def deny(turn: Turn, read: ReadSealed, replica: Replica | None) -> None:
    """Respond that this node has no readable copy, and name the members that may have one."""
    if read.worker not in turn.state.workers:
        return
    hops = _elsewhere(turn, _named(turn, read), replica)
    retry = replica is not None and _about_to_start(replica)
    turn.act(SealedCopy(read.worker, read.app, read.name, hops=hops, retry=retry))


def permit(turn: Turn, replica: Replica, worker: int) -> None:
    """Let this worker read the copy, which was proven current after its request (P35)."""
    if worker not in turn.state.workers:
        return
    readers = replica.gate.readers
    creation = replica.record.creation
    readers.admit(worker)
    copy = (replica.incarnation, replica.internal, readers.generation)
    seal = held(replica)
    turn.act(SealedCopy(worker, creation.app, creation.name, *copy, open=True, seal=seal))


def _named(turn: Turn, read: ReadSealed) -> Record | None:
    """Return the record of the database with the requested name, or None. It is never a quarantined
    one (P15)."""
    try:
        return directory.chosen(turn.state, DatabaseName.internal_of(read.app, read.name))
    except InvalidName:
        return None


def _elsewhere(turn: Turn, record: Record | None, replica: Replica | None) -> tuple[Hop, ...]:
    """Return the members to try if this node has no data. A member that has data but no sealed
    copy gets no hops, and wakes the database as usual."""
    if record is None or record.seal is None or not (replica is None or replica.membership.lost):
        return ()
    return routing.gateways(turn, record)


def held(replica: Replica) -> Seal:
    """Return the seal that describes the local copy."""
    return replica.gate.readers.pristine or Seal(
        replica.gate.readers.epoch, replica.gate.readers.index
    )


def readable(replica: Replica) -> bool:
    """Return whether the copy matches the seal (P34), during the sleep or the first start after
    it."""
    if replica.starting:
        return first_start(replica) and started(replica)
    return replica.record.seal == Seal(replica.gate.readers.epoch, replica.gate.readers.index)


def is_pristine(replica: Replica) -> bool:
    """Return whether the sleep in the record has sealed the replica's files, and no run has been
    ready or has ended since."""
    seal = replica.record.seal
    return seal is not None and seal == replica.gate.readers.pristine


def first_start(replica: Replica) -> bool:
    """Return whether the replica is waking from a pristine copy."""
    return replica.starting and is_pristine(replica)


def started(replica: Replica) -> bool:
    """Return whether the runtime has received the order to start, and no order to stop."""
    return replica.process.state == "starting" and replica.process.queued is None


def unstarted(replica: Replica) -> bool:
    """Return whether a start waits for readers or for admission."""
    return replica.process.queued is not None


def _about_to_start(replica: Replica) -> bool:
    return first_start(replica) and unstarted(replica)


def revoke(turn: Turn, replica: Replica) -> None:
    """End all reading of the copy for good. From now on the copy no longer matches a seal."""
    replica.gate.readers.pristine = None
    suspend(turn, replica)


def suspend(turn: Turn, replica: Replica) -> None:
    """End all readers, because a start will delete the file. If it is the first start since the
    seal, the readers may return once that start has begun."""
    retry = is_pristine(replica)
    end_current(turn, replica, retry=retry)
    readers = replica.gate.readers
    creation = replica.record.creation
    for worker in readers.close():
        copy = (replica.incarnation, replica.internal, readers.generation)
        turn.act(SealedCopy(worker, creation.app, creation.name, *copy, retry=retry))


def revoked(replica: Replica) -> bool:
    """Return whether no worker can have a reader."""
    return not replica.gate.readers.workers


def end_current(turn: Turn, replica: Replica, *, retry: bool = False) -> None:
    """Abandon the proof that the copy is current. Its clients take the normal path, which wakes the
    database. With ``retry``, they repeat their read instead."""
    work, replica.gate.current = replica.gate.current, None
    if work is not None:
        turn.cancel("current", replica.incarnation)
        creation = replica.record.creation
        for worker in sorted(work.workers | work.later):
            turn.act(SealedCopy(worker, creation.app, creation.name, retry=retry))


def on_ack(turn: Turn, ack: SealedAck) -> None:
    """Note that a worker has closed the sealed copy. A start may have been waiting for that
    (P34)."""
    replica = turn.state.replicas.get(ack.incarnation)
    if replica is not None:
        replica.gate.readers.acknowledge(ack.worker, ack.generation, ack.in_flight)
