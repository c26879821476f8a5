"""Wakes a database whose stopped log ends with writes that are not known to be committed.

After a crash, no file says how far a log is committed. Its last writes may have been acknowledged,
or a later leader may replace them, so they must not be uploaded yet (H1), but the backup would be
incomplete without them. Only a running Raft group can decide whether they are committed. So such
databases are woken in the background, a few at a time, and their logs are uploaded at their next
hibernation. No wake is needed if the bucket already has the last of these writes."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import health
from protocol.hibernate import wake
from protocol.replica import admission, archive
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.records import enough


def on_timer(turn: Turn, replica: Replica) -> None:
    """Handle a replica's ``upload`` timer. Wake the database if the bucket lacks writes at the end
    of the log that are not known to be committed. Otherwise go on with the ordinary upload."""
    if turn.state.uploads[replica.incarnation].unsettled:
        _settle(turn, replica)
    else:
        archive.on_timer(turn, replica)


def _settle(turn: Turn, replica: Replica) -> None:
    if not _can_wake(turn, replica):
        # Meanwhile, other members may upload these writes.
        archive.retry(turn, replica)
    elif not admission.has_slack(turn) or admission.start_error(turn, remote=True):
        turn.after("upload", replica.incarnation, limits.UPLOAD_BACKOFF)
    else:
        turn.decide("woken for the bucket", replica, "the bucket may lack the end of its log")
        # The backoff keeps a start that fails from being repeated at once.
        archive.retry(turn, replica)
        backoff = turn.state.uploads[replica.incarnation].backoff
        turn.after("upload", replica.incarnation, backoff + 2 * turn.state.config.wake_deadline)
        wake.follow(turn, replica, "its last writes are not known to be committed")


def _can_wake(turn: Turn, replica: Replica) -> bool:
    if replica.state != "hibernating" or replica.ended or replica.membership.lost:
        return False
    healthy = health.healthy(turn, replica.record.peers)
    return not turn.state.syncing and enough(healthy, replica.record)
