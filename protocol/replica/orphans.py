"""What becomes of data on this node that belongs to none of its replicas (R51, F80).

The node's store was lost or restored from an older copy, or the power failed just before a copy
could be moved to the trash. So the node looks at its data directory after each start, and every
hour.

    the database was dropped      its data goes to the trash
    others are its members now    the same, while most of them are heard
    this node is a member         the data stays: the member is taken in again
    no node knows the database    the data stays, and the status says so: it may be the last copy

Nothing is moved at the first look, nor while this node listens. But if a database is dropped of
which this node has the record, its data goes at once (F325). A node that has joined again does not
know what was dropped before. So it asks the others about databases that it does not know.

The same look shows if the data of a database that sleeps here is gone. It is woken for a repair
then. The look may be wrong, so only the start of its rqlited decides that the copy is lost."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import directory, epochs
from protocol.effects import Trash
from protocol.ids import dot_of
from protocol.inputs import DataFound
from protocol.state.node import NodeState, OrphanedData
from protocol.turn import Turn
from protocol.wire.messages import SyncWant
from protocol.wire.records import enough


def on_found(turn: Turn, found: DataFound) -> None:
    state = turn.state
    state.vanished = _vanished(state, found)
    before, state.orphans = state.orphans, {}
    for internal, incarnation in found.places:
        if incarnation not in state.replicas and _is_incarnation(incarnation):
            since = before[incarnation].since if incarnation in before else turn.now
            state.orphans[incarnation] = OrphanedData(internal, since)
    if state.syncing:
        return
    for incarnation, leftover in tuple(state.orphans.items()):
        if turn.now < leftover.since + limits.ORPHAN_GRACE:
            continue
        if because := _useless(turn, incarnation):
            fields = {"database": leftover.internal, "incarnation": incarnation}
            turn.decide("old data set aside", None, because, "F80", **fields)
            trash(turn, incarnation)
    request_records(turn)


def _vanished(state: NodeState, found: DataFound) -> set[str]:
    absent = state.replicas.keys() - {incarnation for _, incarnation in found.places} - state.awake
    return {one for one in absent - state.incomplete if state.replicas[one].state == "hibernating"}


def _is_incarnation(text: str) -> bool:
    try:
        return bool(dot_of(text))
    except ValueError:
        return False


def _useless(turn: Turn, incarnation: str) -> str:
    """Why nobody needs this data any more. Empty: somebody may need it."""
    record = turn.state.records.get(incarnation)
    if record is None:
        return "it was dropped" if directory.dropped(turn.state, incarnation) else ""
    if record.member(turn.me) is None and enough(epochs.live(turn, record.peers), record):
        return f"{', '.join(record.peers)} are its members"
    return ""


def on_dropped(turn: Turn, incarnation: str) -> None:
    """``torpor undrop`` and ``torpor recover`` look for the copy in the trash."""
    state = turn.state
    if incarnation in state.records and incarnation not in state.replicas and not state.syncing:
        trash(turn, incarnation)


def trash(turn: Turn, incarnation: str) -> None:
    """Move it to the trash, if it is there."""
    leftover = turn.state.orphans.pop(incarnation, None)
    if leftover is not None:
        turn.act(Trash(leftover.internal, incarnation))


def unknown(state: NodeState) -> list[str]:
    """The data of databases of which this node has never heard."""
    return [
        incarnation
        for incarnation in state.orphans
        if incarnation not in state.records and not directory.dropped(state, incarnation)
    ]


def request_records(turn: Turn) -> None:
    """Ask the other nodes about them. Each answers with the records that it has, and names those
    that were dropped."""
    wanted = unknown(turn.state)
    for peer in epochs.live(turn, turn.state.known):
        for at in range(0, len(wanted) if peer != turn.me else 0, limits.SYNC_BATCH):
            some = tuple(wanted[at : at + limits.SYNC_BATCH])
            turn.send(peer, SyncWant(0, 0, want=some, have=(), dropped=()))
