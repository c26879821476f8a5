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

from protocol import endings
from protocol.cluster import directory, rollback
from protocol.effects import Hop, KeepCopy, SealedCopy
from protocol.ids import DatabaseName, InvalidName
from protocol.inputs import ReadSealed
from protocol.lifecycle import routing
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.records import Record, Seal


def keep(turn: Turn, hosted: Hosted, clean: bool) -> None:
    """The process that this node voted with has stopped. Keep what identifies its copy: the record
    will say whether it is the seal's."""
    if clean:
        hosted.readers.keep(hosted.stopping, hosted.folded, hosted.voted_at)
        seal = Seal(hosted.stopping, hosted.folded)
        turn.act(KeepCopy(hosted.internal, hosted.incarnation, seal))


def find(turn: Turn, asked: ReadSealed) -> Hosted | None:
    """The database, if this node hosts it."""
    record = _named(turn, asked)
    hosted = turn.state.hosted.get(record.incarnation) if record is not None else None
    if hosted is not None:
        recover(turn, hosted)
    return hosted


def recover(turn: Turn, hosted: Hosted) -> None:
    """Take over the copy that an earlier process of this node left, if no start has begun since the
    seal: each start first spends a higher epoch, durably (P41). Its age is unknown."""
    seal = hosted.record.seal
    if (
        seal is not None
        and not hosted.readers.epoch
        and (hosted.state, hosted.process) == ("hibernating", "none")
        and not hosted.lost
        and hosted.promise.epoch <= seal.epoch
        and rollback.may_promise(turn, hosted.incarnation)
    ):
        hosted.readers.keep(seal.epoch, seal.applied, 0)


def on_read(turn: Turn, asked: ReadSealed) -> None:
    """A worker has a client that accepts an old copy. It gets an answer always, and at once."""
    if asked.worker not in turn.state.workers:
        return
    hosted = find(turn, asked)
    if hosted is None or not readable(hosted) or not hosted.readers.current_at:
        record = _named(turn, asked)
        hops = _elsewhere(turn, record, hosted)
        retry = hosted is not None and asked.current and _about_to_start(hosted)
        turn.act(SealedCopy(asked.worker, asked.app, asked.name, hops=hops, retry=retry))
        return
    permit(turn, hosted, asked.worker)


def permit(turn: Turn, hosted: Hosted, worker: int, *, proven: bool = False) -> None:
    """Let this worker read the copy. ``proven``: it was current when the worker asked (P35)."""
    if worker not in turn.state.workers:
        return
    readers, birth = hosted.readers, hosted.record.birth
    readers.admit(worker)
    copy = (hosted.incarnation, hosted.internal, readers.generation, True, readers.current_at)
    seal = held(hosted)
    turn.act(SealedCopy(worker, birth.app, birth.name, *copy, proven=proven, seal=seal))


def _named(turn: Turn, asked: ReadSealed) -> Record | None:
    """The database of that name, but never a quarantined one (P15)."""
    try:
        return directory.chosen(turn.state, DatabaseName.internal_of(asked.app, asked.name))
    except InvalidName:
        return None


def _elsewhere(turn: Turn, record: Record | None, hosted: Hosted | None) -> tuple[Hop, ...]:
    """The members that may have a copy, when this node has none. Such a member knows whether it has
    one and how old it is, and may wake the database if that is too old for the client. A member
    that has data, but no copy of the seal, wakes the database as for any client."""
    if record is None or record.seal is None or not (hosted is None or hosted.lost):
        return ()
    return routing.gateways(turn, record)


def held(hosted: Hosted) -> Seal:
    """What the copy here contains."""
    return hosted.readers.pristine or Seal(hosted.readers.epoch, hosted.readers.index)


def readable(hosted: Hosted) -> bool:
    """The copy here is the one that the seal describes (P34). The database sleeps, or its first
    start since then has begun."""
    if hosted.state == "waking":
        return first_start(hosted) and started(hosted)
    return hosted.record.seal == Seal(hosted.readers.epoch, hosted.readers.index)


def first_start(hosted: Hosted) -> bool:
    """Whether this member wakes from the sealed sleep of its record, and no run has been ready or
    has ended since."""
    seal = hosted.record.seal
    return hosted.state == "waking" and seal is not None and seal == hosted.readers.pristine


def started(hosted: Hosted) -> bool:
    """Whether the runtime has got the order to start, and no order to stop."""
    return hosted.process == "starting" and hosted.held is None


def unstarted(hosted: Hosted) -> bool:
    """Whether a start waits for its ports, for readers or for its turn."""
    return hosted.process == "reserving" or hosted.held is not None


def _about_to_start(hosted: Hosted) -> bool:
    return first_start(hosted) and unstarted(hosted)


def revoke(turn: Turn, hosted: Hosted) -> None:
    """From now on nobody reads the copy, and it no longer matches a seal."""
    hosted.readers.pristine = None
    suspend(turn, hosted)


def suspend(turn: Turn, hosted: Hosted) -> None:
    """A start is about to delete the database file: end all readers. They may come back once it has
    begun, if it is the first one since the seal."""
    retry = hosted.record.seal is not None and hosted.record.seal == hosted.readers.pristine
    endings.end_current(turn, hosted, retry=retry)
    birth = hosted.record.birth
    for worker in hosted.readers.close():
        turn.act(
            SealedCopy(
                worker,
                birth.app,
                birth.name,
                hosted.incarnation,
                hosted.internal,
                hosted.readers.generation,
                retry=retry,
            )
        )


def revoked(hosted: Hosted) -> bool:
    """Whether no worker can have a reader."""
    return not hosted.readers.workers
