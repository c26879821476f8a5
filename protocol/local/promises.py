"""A member's side of epochs: which one it has promised, and to which coordinator.

A member durably promises an epoch to the *first*
coordinator that requests it (P1). It *fences* an epoch by promising it to nobody (P3). So at most
one node can write the database's record in an epoch, and none in a fenced epoch (P5).
"""

from __future__ import annotations

from protocol.ids import Peer
from protocol.local import hibernation
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.records import Phase, Record, Seal, Version
from protocol.wire.rows import EpochPromise

NOBODY = ""


def _raise(turn: Turn, replica: Replica, epoch: int, holder: Peer) -> None:
    # A vote holds only while its epoch is the highest promise (P32).
    if replica.vote:
        hibernation.fire(turn, replica, "void")
    replica.epochs.promise = EpochPromise(replica.incarnation, epoch, holder)
    turn.write(f"promise/{replica.incarnation}", replica.epochs.promise)


def promise(turn: Turn, replica: Replica, epoch: int, to: Peer) -> bool:
    """Promise ``epoch`` to the coordinator ``to``, unless this member has already promised this or
    a higher epoch (P1). Returns whether ``to`` now holds the promise, so a repeated request gets
    the same result."""
    if epoch == replica.epochs.promise.epoch:
        return replica.epochs.promise.holder == to
    if epoch < replica.epochs.promise.epoch:
        return False
    _raise(turn, replica, epoch, to)
    return True


def fence(turn: Turn, replica: Replica, epoch: int) -> None:
    """Promise ``epoch`` to nobody, unless a higher epoch is promised already. A coordinator that
    held this member's promise of ``epoch`` can then no longer use it (P3)."""
    if epoch > replica.epochs.promise.epoch or (
        epoch == replica.epochs.promise.epoch and replica.epochs.promise.holder != NOBODY
    ):
        _raise(turn, replica, epoch, NOBODY)


def next_version(turn: Turn, replica: Replica, epoch: int) -> Version | None:
    """Return the version under which this node may write the record in ``epoch``, or None if the
    epoch is lost. An epoch is lost if it is fenced, if this member has promised a higher one, or if
    the record was written in a higher one (P5)."""
    if replica.epochs.promise != EpochPromise(replica.incarnation, epoch, turn.me):
        return None
    current = replica.record.version
    sequence = current.sequence + 1 if current.epoch == epoch else 0
    version = Version(current.generation, epoch, sequence, turn.state.store)
    return version if version > current else None


def next_record(
    turn: Turn, replica: Replica, epoch: int, phase: Phase, seal: Seal | None = None
) -> Record | None:
    """Return the next version of the database's record, written in ``epoch``, with this ``phase``
    and ``seal``. Returns None if this node may no longer write in that epoch (P5)."""
    version = next_version(turn, replica, epoch)
    return None if version is None else replica.record.at(version, phase, seal)


def holds(replica: Replica, epoch: int, holder: str) -> bool:
    """Return whether this member's highest promise is ``epoch``, and was given to ``holder``."""
    return replica.epochs.promise == EpochPromise(replica.incarnation, epoch, holder)


def end_round(turn: Turn, replica: Replica) -> None:
    replica.epochs.round = None
    turn.cancel("promise", replica.incarnation)
