"""What a member does whose copy is incomplete, when the others are no quorum without it (F305).

Usually such a member starts only when the Raft leader's node orders it to. But it gets its vote
before its copy is complete. If another member fails then, there is no leader until this one runs.
So it starts by itself, under the node id that the record names, and on the log that it has.

This is as safe as the restart of any voter. It does not join, so it cannot add itself to a group
that has removed it (P53). It founds none, even if its log is blank (F306). And nothing is committed
with its vote before its own log has all of it.

It may never have become a voter, and then it waits in vain. So it goes on asking to be taken in. An
order to join shows that the others have a leader again, and ends the wait."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import coordination
from protocol.lifecycle import process
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.records import enough


def _votes(turn: Turn, hosted: Hosted) -> bool:
    """Whether this member may have a vote, under the node id of its incomplete copy."""
    own = hosted.record.member(turn.me)
    return own is not None and own.raft != 0 and 0 < hosted.joining == own.join


def may_start(turn: Turn, hosted: Hosted) -> bool:
    """Whether this member starts by itself if nobody takes it in: on a copy that is incomplete, or
    on one that seemed to be damaged (F119)."""
    own = hosted.record.member(turn.me)
    at_home = own is not None and own.raft == hosted.raft
    return hosted.lost == "damaged" or (at_home and _votes(turn, hosted))


def holds(turn: Turn, hosted: Hosted) -> bool:
    """Whether this member may have a vote, and the others seem to be no quorum: too few are heard
    that have their copies, or nobody has taken it in for long."""
    if not _votes(turn, hosted) or turn.state.listening:
        return False
    heard = {*coordination.heard(turn, hosted.record.peers)}
    few = not enough(heard - hosted.absent - {turn.me}, hosted.record)
    return few or hosted.asks >= limits.REBUILD_UNANSWERED


def go_on(turn: Turn, hosted: Hosted) -> None:
    own = hosted.record.member(turn.me)
    if own is None or own.raft != hosted.raft:
        process.reserve(turn, hosted)  # its group knows only the old port, which may be free by now
        return
    because = "the others are no quorum without this member"
    turn.decide("copy goes on", hosted, because, "F305", join=hosted.joining)
    hosted.awaited = max(hosted.awaited, 1)  # the first that it applies is the leader's snapshot
    turn.after("wake", hosted.incarnation, turn.state.config.wake_deadline)
    turn.after("rebuild", hosted.incarnation, limits.REBUILD_REPEAT_MAX)
    process.launch(turn, hosted, "restart")


def waits(turn: Turn, hosted: Hosted) -> bool:
    """Whether it has started by itself, and has no leader yet. Only then does a member that runs
    have a next question."""
    asks = turn.state.timers.is_set("rebuild", hosted.incarnation)
    return hosted.joining != 0 and hosted.process == "starting" and asks
