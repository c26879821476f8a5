"""Archives the log of each stopped replica, and makes sure that the bucket has all of its writes.

    boot, stop, new generation → Archive → wait by rank → Upload → notify the members
                                    ↑ backoff ← error ←──────┘

A member never stores that it owes an upload, because a crash can come before that row. It stores
the opposite: a receipt that says that the bucket has every write of its stopped log. The receipt is
withdrawn before rqlited starts. A stopped replica without one compares its log with the bucket,
however it came to stop. An acknowledged write is in the logs of a majority, and each of
these members does so. While rqlited runs, the node's journal sends what it applies.

The first live member uploads at once. The others upload too if no notification arrives in time.
That needs no lease: a position has one content (H1) and nothing is overwritten (H8), so a second
upload only wastes bytes. With the receipt, a hibernating replica needs no timer and no request.

Only committed entries are uploaded. :mod:`protocol.history.tail` deals with the rest of a log.

To *archive* a log is to copy its committed writes into this node's *history* of the database.
"""

from __future__ import annotations

from typing import Final

from protocol import limits
from protocol.cluster import epochs
from protocol.effects import Archive, BeginGeneration, Upload
from protocol.ids import Peer
from protocol.inputs import Archived, Uploaded
from protocol.local import bootstrap
from protocol.state.replica import Replica
from protocol.state.rounds import UploadRound
from protocol.turn import Turn
from protocol.wire.messages import HistoryUploaded
from protocol.wire.records import Position
from protocol.wire.rows import UploadReceipt

_NOTHING: Final = Position(0, 0)


def resume(turn: Turn, receipts: list[UploadReceipt]) -> None:
    """Load the upload receipts at boot, before any replica starts. Each replica for which no
    receipt says that this bucket has its whole log is then compared with the bucket."""
    state = turn.state
    for receipt in receipts:
        if receipt.incarnation in state.replicas and receipt.bucket == state.config.bucket:
            state.receipts[receipt.incarnation] = receipt
        else:
            turn.erase(f"uploaded/{receipt.incarnation}")
    if state.config.evict_after:
        state.evict_at_boot = turn.now + state.config.evict_after
    for incarnation, replica in state.replicas.items():
        restart_clock(turn, incarnation)
        if state.config.bucket and not _receipt(turn, replica).complete:
            _compare(turn, replica)


def on_process_started(turn: Turn, replica: Replica) -> None:
    """Mark the replica's upload receipt as incomplete, because rqlited is about to start. The log
    may grow from now on, so its end has to be read again."""
    _store(turn, replica, complete=False)
    if (work := turn.state.uploads.get(replica.incarnation)) is not None:
        work.end = None
        work.request = 0
        work.unsettled = False
        _schedule(turn, replica)


def on_process_ended(turn: Turn, replica: Replica) -> None:
    """Compare the log with the bucket after the process has ended, for whatever reason."""
    if turn.state.config.bucket:
        _compare(turn, replica)


def on_stopped(turn: Turn, replica: Replica, clean: bool) -> None:
    """Archive the Raft log up to the applied index, after rqlited has exited for a sleep. Applied
    entries are committed (H1). Only a ``clean`` stop leaves a snapshot that equals those of the
    other members, so only then may the snapshot become a checkpoint (P38)."""
    note_use(turn, replica.incarnation)
    if (work := turn.state.uploads.get(replica.incarnation)) is not None:
        work.backoff = 0
        turn.cancel("upload", replica.incarnation)
    applied = max(replica.sleep.snapshot_index, replica.process.applied)
    _archive(turn, replica, Position(replica.record.generation.number, applied), checkpoint=clean)


def begin(turn: Turn, replica: Replica) -> None:
    """Record in the local history that the record's generation begins, and from which origin. The
    generation may never run, so its origin is uploaded to the bucket now, unless that is the empty
    database."""
    generation = replica.record.generation
    turn.act(BeginGeneration(replica.internal, replica.incarnation, generation))
    # This is repeated at each boot for a generation that has never run, which must not postpone its
    # eviction.
    if replica.incarnation not in turn.state.evict_at:
        restart_clock(turn, replica.incarnation)
    if _has_nothing_to_upload(turn, replica):
        _conclude(turn, replica)
    elif generation.origin.history:
        upload_origin(turn, replica)


def _has_nothing_to_upload(turn: Turn, replica: Replica) -> bool:
    """Return whether the bucket is known to have all that this member has, as for a database of a
    restored cluster. Its generation is marked as evicted, so the origin is there (H7). With
    ``evict_after``, the upload is still needed to verify that before local files are deleted."""
    state = turn.state
    return (
        bool(state.config.bucket)
        and not state.config.evict_after
        and replica.record.generation.evicted
        and bootstrap.pending(replica)
        and replica.incarnation not in state.uploads
    )


def upload_origin(turn: Turn, replica: Replica) -> None:
    if turn.state.config.bucket:
        work = _compare(turn, replica)
        work.through = max(work.through, replica.record.generation.start)


def forget(turn: Turn, incarnation: str) -> None:
    """Forget the uploads, the receipt and the eviction time of a replica that is removed."""
    _finish(turn, incarnation)
    if turn.state.receipts.pop(incarnation, None) is not None:
        turn.erase(f"uploaded/{incarnation}")
    stop_clock(turn, incarnation)


# --- receipts -------------------------------------------------------------------------------------


def _receipt(turn: Turn, replica: Replica) -> UploadReceipt:
    blank = UploadReceipt(replica.incarnation, turn.state.config.bucket, _NOTHING, False)
    return turn.state.receipts.get(replica.incarnation, blank)


def _store(turn: Turn, replica: Replica, through: Position = _NOTHING, *, complete: bool) -> None:
    before = _receipt(turn, replica)
    after = UploadReceipt(before.incarnation, before.bucket, max(before.through, through), complete)
    if after != before:
        turn.state.receipts[replica.incarnation] = after
        turn.write(f"uploaded/{replica.incarnation}", after)


# --- comparing a log with the bucket --------------------------------------------------------------


def _compare(turn: Turn, replica: Replica) -> UploadRound:
    """Begin to compare the replica's log with the bucket, or begin again with a new reading of the
    log."""
    _store(turn, replica, complete=False)
    work = turn.state.uploads.setdefault(replica.incarnation, UploadRound(_NOTHING))
    work.end = None
    work.request = 0
    work.unsettled = False
    _schedule(turn, replica)
    return work


def _schedule(turn: Turn, replica: Replica) -> None:
    work = turn.state.uploads.get(replica.incarnation)
    if work is None or work.running or turn.state.timers.is_set("upload", replica.incarnation):
        return
    delay = work.backoff + epochs.rank(turn, replica) * limits.UPLOAD_RANK_DELAY
    turn.after("upload", replica.incarnation, delay)


def retry(turn: Turn, replica: Replica) -> None:
    """Compare the replica's log with the bucket again, after a pause that doubles each time."""
    work = turn.state.uploads[replica.incarnation]
    work.backoff = limits.doubled(work.backoff, limits.UPLOAD_BACKOFF_MAX) or limits.UPLOAD_BACKOFF
    _compare(turn, replica)


def on_timer(turn: Turn, replica: Replica) -> None:
    work = turn.state.uploads[replica.incarnation]
    generation = replica.record.generation
    if replica.membership.lost == "missing":
        # The replica has no log.
        retry(turn, replica)
    elif bootstrap.pending(replica) and generation.origin.history:
        # The replica has no log yet, only the origin.
        work.through = work.end = generation.start
        _upload(turn, replica)
    elif work.end is not None:
        _upload(turn, replica)
    elif not work.request:
        work.due = True
        _archive(turn, replica, max(work.through, generation.start))


def _archive(turn: Turn, replica: Replica, through: Position, checkpoint: bool = False) -> None:
    request = 0
    if (work := turn.state.uploads.get(replica.incarnation)) is not None:
        turn.state.probes += 1
        request = work.request = turn.state.probes
    turn.act(Archive(replica.internal, replica.incarnation, *through, checkpoint, request))


def on_archived(turn: Turn, archived: Archived) -> None:
    """Handle the outcome of archiving. This input also arrives for the segments that the node makes
    by itself, such as at a snapshot. After an error, the log still has the entries (H2), and the
    next attempt archives them."""
    replica = turn.state.replicas.get(archived.incarnation)
    if replica is None:
        return
    if archived.error:
        turn.decide("history not archived", replica, archived.error, "H2")
    if not turn.state.config.bucket:
        return
    work = turn.state.uploads.get(archived.incarnation) or _compare(turn, replica)
    if not archived.error:
        work.through = max(work.through, archived.position)
    if not archived.request or archived.request != work.request:
        return
    due = work.due
    work.request = 0
    work.due = False
    if archived.error:
        retry(turn, replica)
        return
    # While rqlited runs, the node's journal uploads its new writes. The end of the log is read
    # again when it stops.
    stopped = replica.process.state == "none"
    work.end = Position(archived.position.generation, archived.last_write if stopped else 0)
    if _is_covered(turn, replica):
        _conclude(turn, replica)
    elif due and not work.running:
        _upload(turn, replica)
    else:
        _schedule(turn, replica)


def _verifies(turn: Turn, replica: Replica, work: UploadRound) -> bool:
    """Return whether this upload has to verify what the bucket holds, because the database's
    eviction to the bucket depends on it. Another member's upload is then no substitute."""
    generation = replica.record.generation
    evicts = generation.evicted or replica.incarnation in turn.state.evicting
    return evicts and work.through == generation.start


def _is_covered(turn: Turn, replica: Replica) -> bool:
    """Return whether the receipt shows that the bucket already has everything that this member
    would upload."""
    work = turn.state.uploads[replica.incarnation]
    if work.end is None or work.running or _verifies(turn, replica, work):
        return False
    return _receipt(turn, replica).through >= max(work.through, work.end)


def _upload(turn: Turn, replica: Replica) -> None:
    work = turn.state.uploads[replica.incarnation]
    if _is_covered(turn, replica):
        _conclude(turn, replica)
        return
    assert work.end is not None
    turn.cancel("upload", replica.incarnation)
    work.running = True
    verify = _verifies(turn, replica, work)
    has_tail = work.end > work.through
    turn.act(Upload(replica.internal, replica.incarnation, work.through, verify, has_tail))


def on_uploaded(turn: Turn, uploaded: Uploaded) -> None:
    incarnation = uploaded.incarnation
    replica = turn.state.replicas.get(incarnation)
    work = turn.state.uploads.get(incarnation)
    if replica is None or work is None or not work.running:
        return
    work.running = False
    if uploaded.error:
        if not work.backoff:
            turn.decide("upload failed", replica, uploaded.error)
        retry(turn, replica)
        return
    reached = uploaded.reached or _NOTHING
    if uploaded.reached is not None:
        for peer in replica.record.peers:
            if peer != turn.me:
                turn.send(peer, HistoryUploaded(incarnation, reached))
    current = work.end is not None and uploaded.through == work.through
    if current and work.end is not None and work.end <= max(work.through, reached):
        _conclude(turn, replica, reached)
        return
    _store(turn, replica, reached, complete=False)
    work.unsettled = current
    _schedule(turn, replica)


def on_notified(turn: Turn, _sender: Peer, message: HistoryUploaded) -> None:
    replica = turn.state.replicas.get(message.incarnation)
    if replica is None or not turn.state.config.bucket:
        return
    _store(turn, replica, message.through, complete=_receipt(turn, replica).complete)
    if message.incarnation in turn.state.uploads and _is_covered(turn, replica):
        _conclude(turn, replica)


def _conclude(turn: Turn, replica: Replica, reached: Position = _NOTHING) -> None:
    _store(turn, replica, reached, complete=replica.process.state == "none")
    _finish(turn, replica.incarnation)


def _finish(turn: Turn, incarnation: str) -> None:
    if turn.state.uploads.pop(incarnation, None) is not None:
        turn.cancel("upload", incarnation)


# --- the time until an eviction -------------------------------------------------------------------


def note_use(turn: Turn, incarnation: str) -> None:
    """Note that a client has used the database, even if only for a read of its sealed file. That
    postpones its eviction to the bucket."""
    turn.state.evicting.discard(incarnation)
    restart_clock(turn, incarnation)


def stop_clock(turn: Turn, incarnation: str) -> None:
    """Take a database out of the queue for eviction to the bucket, because this node no longer has
    files of it."""
    turn.state.evict_at.pop(incarnation, None)
    turn.state.evicting.discard(incarnation)


def restart_clock(turn: Turn, incarnation: str) -> None:
    """Restart the ``evict_after`` period, after which an unused database is evicted to the bucket.
    This moves it to the end of the queue of :mod:`protocol.history.eviction`."""
    state = turn.state
    if state.config.bucket and state.config.evict_after and incarnation in state.replicas:
        state.evict_at.pop(incarnation, None)
        state.evict_at[incarnation] = turn.now + state.config.evict_after
        if not state.timers.is_set("evict", ""):
            turn.after("evict", "", state.config.evict_after)
