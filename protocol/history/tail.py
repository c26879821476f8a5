"""Wakes a database whose stopped log ends with writes that are not known to be committed.

After a crash, no file says how far a log is committed. Its last writes may have been acknowledged,
or a later leader may replace them, so they can neither be uploaded (H1) nor left alone. Only Raft
can settle that. The database is woken in the background, a few at a time, and its next sleep is an
ordinary one. No wake is needed if the bucket already reaches the last of these writes."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import health
from protocol.hibernate import wake
from protocol.replica import admission, archive
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.records import enough


def on_timer(turn: Turn, replica: Replica) -> None:
    """Take the next step of the comparison of a replica's log with the bucket."""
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
        turn.decide("woken for the bucket", replica, "it may lack the end of the log")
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
