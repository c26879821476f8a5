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
        turn.act(
            SealedCopy(asked.worker, asked.app, asked.name, hops=_elsewhere(turn, record, hosted))
        )
        return
    permit(turn, hosted, asked.worker)


def permit(turn: Turn, hosted: Hosted, worker: int, *, proven: bool = False) -> None:
    """Let this worker read the copy. ``proven``: it was current when the worker asked (P35)."""
    if worker not in turn.state.workers:
        return
    readers, birth = hosted.readers, hosted.record.birth
    readers.admit(worker)
    copy = (hosted.incarnation, hosted.internal, readers.generation, True, readers.current_at)
    seal = Seal(readers.epoch, readers.index)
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


def readable(hosted: Hosted) -> bool:
    """The database sleeps, and the copy here is the one that the seal describes (P34). Every start
    has revoked it before."""
    return hosted.record.seal == Seal(hosted.readers.epoch, hosted.readers.index)


def revoke(turn: Turn, hosted: Hosted) -> None:
    """Something is about to change the copy: from now on nobody reads it, and it no longer matches
    a seal."""
    endings.end_current(turn, hosted)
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
            )
        )


def revoked(hosted: Hosted) -> bool:
    """Whether no worker can have a reader."""
    return not hosted.readers.workers
