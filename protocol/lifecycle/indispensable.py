"""What a member does whose copy is incomplete, when the others are no quorum without it (F305).

Usually such a member starts only when the Raft leader's node orders it to. But it gets its vote
before its copy is complete. If another member fails then, there is no leader until this one runs.
So it starts by itself, under the node id that the record names, and on the log that it has.

This is as safe as the restart of any voter. It does not join, so it cannot add itself to a group
that has removed it (P53). It founds none, even if its log is blank (F306). And nothing is committed
with its vote before its own log has all of it."""

from __future__ import annotations

from protocol.cluster import coordination
from protocol.lifecycle import process
from protocol.state import Hosted
from protocol.turn import Turn
from protocol.wire.records import enough


def holds(turn: Turn, hosted: Hosted) -> bool:
    """Whether this member may have a vote, and too few others are heard that have their copies."""
    own = hosted.record.member(turn.me)
    if own is None or not own.raft or not 0 < hosted.joining == own.join or turn.state.listening:
        return False
    heard = {*coordination.heard(turn, hosted.record.peers)}
    return not enough(heard - hosted.absent - {turn.me}, hosted.record)


def go_on(turn: Turn, hosted: Hosted) -> None:
    own = hosted.record.member(turn.me)
    if own is None or own.raft != hosted.raft:
        process.reserve(turn, hosted)  # its group knows only the old port, which may be free by now
        return
    because = "the others are no quorum without this member"
    turn.decide("copy goes on", hosted, because, "F305", join=hosted.joining)
    hosted.awaited = max(hosted.awaited, 1)  # the first that it applies is the leader's snapshot
    turn.after("wake", hosted.incarnation, turn.state.config.wake_deadline)
    process.launch(turn, hosted, "restart")
