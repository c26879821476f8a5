"""Archives a replica's log at each sleep, and sees to it that the bucket gets the history.

    sleep, new generation → Archive → wait by rank → Upload → notify the members
                               ↑ backoff ← error ←────┘

Every member stores that an upload is due, so it survives the loss of any of them. The first live
member uploads at once. The others upload too if no notification arrives in time. That needs no
lease: a position has one content (H1) and nothing is overwritten (H8), so a second upload only
wastes bytes. Afterwards no row and no timer is left, and a sleeper costs no request."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import epochs
from protocol.effects import Archive, BeginGeneration, Upload
from protocol.ids import Peer
from protocol.inputs import Archived, Uploaded
from protocol.state.replica import Replica
from protocol.state.rounds import UploadRound
from protocol.turn import Turn
from protocol.wire.messages import HistoryUploaded
from protocol.wire.records import Position
from protocol.wire.rows import UploadDue


def on_stopped(turn: Turn, replica: Replica, clean: bool) -> None:
    """The process has exited for a sleep. What it has applied is committed (H1). Only a ``clean``
    stop leaves a snapshot that equals the other members', and so may be a checkpoint (P38)."""
    note_use(turn, replica.incarnation)
    applied = max(replica.sleep.snapshot_index, replica.process.applied)
    position = Position(replica.record.generation.number, applied)
    _owe(turn, replica, position)
    _archive(turn, replica, position, checkpoint=clean)


def begin(turn: Turn, replica: Replica) -> None:
    """Link the record's generation into the history. It may never run, so upload the link now."""
    generation = replica.record.generation
    turn.act(BeginGeneration(replica.internal, replica.incarnation, generation))
    restart_clock(turn, replica.incarnation)
    if generation.origin.history:
        upload_origin(turn, replica)


def upload_origin(turn: Turn, replica: Replica) -> None:
    if turn.state.config.bucket:
        _owe(turn, replica, replica.record.generation.start)
        _schedule(turn, replica)


def resume(turn: Turn, rows: list[UploadDue]) -> None:
    """After a boot. The node may have ended before it had archived what a row names."""
    for incarnation in turn.state.replicas:
        restart_clock(turn, incarnation)
    for row in rows:
        replica = turn.state.replicas.get(row.incarnation)
        if replica is None or not turn.state.config.bucket:
            turn.erase(f"upload/{row.incarnation}")
        else:
            turn.state.uploads[row.incarnation] = UploadRound(row.through)
            _archive(turn, replica, row.through)


def forget(turn: Turn, incarnation: str) -> None:
    """The replica is removed."""
    _finish(turn, incarnation)
    turn.state.evict_at.pop(incarnation, None)
    turn.state.evicting.discard(incarnation)


def _archive(turn: Turn, replica: Replica, through: Position, checkpoint: bool = False) -> None:
    turn.act(Archive(replica.internal, replica.incarnation, *through, checkpoint))


def on_archived(turn: Turn, archived: Archived) -> None:
    """Also arrives for the segments that the node makes while the database is awake. After an
    error, the log still has the entries (H2), and the next attempt archives them."""
    replica = turn.state.replicas.get(archived.incarnation)
    if replica is None:
        return
    if archived.error:
        turn.decide("history not archived", replica, archived.error, "H2")
    else:
        _owe(turn, replica, archived.position)
    _schedule(turn, replica)


# --- uploads --------------------------------------------------------------------------------------


def _owe(turn: Turn, replica: Replica, through: Position) -> None:
    """Store that the bucket must be able to restore this position."""
    incarnation, uploads = replica.incarnation, turn.state.uploads
    work = uploads.get(incarnation)
    if turn.state.config.bucket and (work is None or work.through < through):
        uploads.setdefault(incarnation, UploadRound(through)).through = through
        turn.write(f"upload/{incarnation}", UploadDue(incarnation, through))


def _schedule(turn: Turn, replica: Replica) -> None:
    work = turn.state.uploads.get(replica.incarnation)
    if work is None or work.running or turn.state.timers.is_set("upload", replica.incarnation):
        return
    delay = work.backoff + epochs.rank(turn, replica) * limits.UPLOAD_RANK_DELAY
    turn.after("upload", replica.incarnation, delay)


def _verifies(turn: Turn, replica: Replica, work: UploadRound) -> bool:
    """Whether an eviction depends on this upload, so that no other member's can replace it."""
    generation = replica.record.generation
    evicts = generation.evicted or replica.incarnation in turn.state.evicting
    return evicts and work.through == generation.start


def on_timer(turn: Turn, replica: Replica) -> None:
    work = turn.state.uploads[replica.incarnation]
    work.running = True
    verify = _verifies(turn, replica, work)
    turn.act(Upload(replica.internal, replica.incarnation, work.through, verify))


def on_uploaded(turn: Turn, uploaded: Uploaded) -> None:
    incarnation = uploaded.incarnation
    replica, work = turn.state.replicas.get(incarnation), turn.state.uploads.get(incarnation)
    if replica is None or work is None or not work.running:
        return
    work.running = False
    if uploaded.error:
        if not work.backoff:
            turn.decide("upload failed", replica, uploaded.error, "F433")
        work.backoff = min(2 * work.backoff or limits.UPLOAD_BACKOFF, limits.UPLOAD_BACKOFF_MAX)
        _archive(turn, replica, work.through)  # this member's history may be what is lacking
        return
    work.backoff = 0
    if uploaded.through < work.through:
        _schedule(turn, replica)
        return
    # A member without the files of an evicted generation has uploaded nothing.
    if uploaded.verified or not _verifies(turn, replica, work):
        for peer in replica.record.peers:
            if peer != turn.me:
                turn.send(peer, HistoryUploaded(incarnation, uploaded.through))
    _finish(turn, incarnation)


def on_notified(turn: Turn, _sender: Peer, message: HistoryUploaded) -> None:
    work = turn.state.uploads.get(message.incarnation)
    if work is None or work.running or message.through < work.through:
        return
    if not _verifies(turn, turn.state.replicas[message.incarnation], work):
        _finish(turn, message.incarnation)


def _finish(turn: Turn, incarnation: str) -> None:
    if turn.state.uploads.pop(incarnation, None) is not None:
        turn.erase(f"upload/{incarnation}")
        turn.cancel("upload", incarnation)


# --- the time until an eviction -------------------------------------------------------------------


def note_use(turn: Turn, incarnation: str) -> None:
    """A client has used the database, perhaps only its sealed copy."""
    turn.state.evicting.discard(incarnation)
    restart_clock(turn, incarnation)


def restart_clock(turn: Turn, incarnation: str) -> None:
    """Move the replica to the end of the queue of :mod:`protocol.history.eviction`."""
    state = turn.state
    if state.config.bucket and state.config.evict_after and incarnation in state.replicas:
        state.evict_at.pop(incarnation, None)
        state.evict_at[incarnation] = turn.now + state.config.evict_after
        if not state.timers.is_set("evict", ""):
            turn.after("evict", "", state.config.evict_after)
