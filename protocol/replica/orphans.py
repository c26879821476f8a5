"""Decides what happens to data on this node that belongs to none of its replicas (R51).

Such data is left behind when the store is lost or restored, or when the power fails just before the
data is given up. The data directory is scanned after each start, and every hour.

    the database was dropped      its data is given up
    it has other members now      the same, while most of them are live
    this node is a member         the data stays, and the member is readmitted
    no node knows the database    the data stays, and the status says so: it may be the last replica

Nothing is moved at the first scan or while this node syncs, except that a drop of a known database
takes effect at once. A node that has rejoined does not know earlier drops, so it requests
the records of unknown databases.

The scan also shows if a hibernating replica's data has vanished, and it is then repaired. If the
scan was wrong, that costs a needless reconfiguration, and no data."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import directory, epochs
from protocol.effects import RemoveReplica
from protocol.ids import dot_of
from protocol.inputs import DataFound
from protocol.local import bootstrap
from protocol.state.node import NodeState, OrphanedData
from protocol.turn import Turn
from protocol.wire.messages import SyncWant
from protocol.wire.records import enough


def on_found(turn: Turn, scan: DataFound) -> None:
    state = turn.state
    state.vanished = _vanished(state, scan)
    before, state.orphans = state.orphans, {}
    for internal, incarnation in scan.places:
        if incarnation not in state.replicas and _is_incarnation(incarnation):
            since = before[incarnation].since if incarnation in before else turn.now
            state.orphans[incarnation] = OrphanedData(internal, since)
    if state.syncing:
        return
    for incarnation, orphan in tuple(state.orphans.items()):
        if turn.now < orphan.since + limits.ORPHAN_GRACE:
            continue
        if because := _useless(turn, incarnation):
            fields = {"database": orphan.internal, "incarnation": incarnation}
            turn.decide("old data set aside", None, because, **fields)
            remove(turn, incarnation)
    request_records(turn)


def _vanished(state: NodeState, scan: DataFound) -> set[str]:
    """Return the hibernating replicas that should have data on the disk, but were not found by the
    scan."""
    absent = state.replicas.keys() - {incarnation for _, incarnation in scan.places} - state.awake
    replicas = [state.replicas[incarnation] for incarnation in absent - state.incomplete]
    return {
        replica.incarnation
        for replica in replicas
        if replica.state == "hibernating" and not bootstrap.pending(replica)
    }


def _is_incarnation(text: str) -> bool:
    try:
        return bool(dot_of(text))
    except ValueError:
        return False


def _useless(turn: Turn, incarnation: str) -> str:
    """Return why nobody needs this data any more, or an empty string if somebody may need it."""
    record = turn.state.records.get(incarnation)
    if record is None:
        return "it was dropped" if directory.dropped(turn.state, incarnation) else ""
    if record.member(turn.me) is None and enough(epochs.live(turn, record.peers), record):
        return f"{', '.join(record.peers)} are its members"
    return ""


def on_dropped(turn: Turn, incarnation: str) -> None:
    """Set the orphaned data of a dropped database aside at once, because ``torpor undrop`` looks
    only among the data that was set aside."""
    state = turn.state
    if incarnation in state.records and incarnation not in state.replicas and not state.syncing:
        remove(turn, incarnation)


def remove(turn: Turn, incarnation: str) -> None:
    """Have the runtime set the orphaned data of this incarnation aside, if there is any."""
    orphan = turn.state.orphans.pop(incarnation, None)
    if orphan is not None:
        turn.act(RemoveReplica(orphan.internal, incarnation))


def unknown(state: NodeState) -> list[str]:
    """Return the incarnations with data here of which this node knows neither a record nor a
    drop."""
    return [
        incarnation
        for incarnation in state.orphans
        if incarnation not in state.records and not directory.dropped(state, incarnation)
    ]


def request_records(turn: Turn) -> None:
    """Request from all live nodes the records of the unknown databases that have data on this disk.
    The responses also say which of them were dropped."""
    wanted = unknown(turn.state)
    for peer in epochs.live(turn, turn.state.known):
        if peer == turn.me:
            continue
        for at in range(0, len(wanted), limits.RECORDS_THAT_FIT):
            batch = tuple(wanted[at : at + limits.RECORDS_THAT_FIT])
            turn.send(peer, SyncWant(0, 0, want=batch, have=(), dropped=()))
