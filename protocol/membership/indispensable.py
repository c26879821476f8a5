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
from protocol.cluster import epochs
from protocol.replica import process
from protocol.state.node import Replica
from protocol.turn import Turn
from protocol.wire.records import enough


def _votes(turn: Turn, replica: Replica) -> bool:
    """Whether this member may have a vote, under the node id of its incomplete copy."""
    own = replica.record.member(turn.me)
    return own is not None and own.raft != 0 and 0 < replica.joining == own.join


def may_start(turn: Turn, replica: Replica) -> bool:
    """Whether this member starts by itself if nobody takes it in: on a copy that is incomplete, or
    on one that seemed to be damaged (F119)."""
    own = replica.record.member(turn.me)
    at_home = own is not None and own.raft == replica.raft
    return replica.lost == "damaged" or (at_home and _votes(turn, replica))


def holds(turn: Turn, replica: Replica) -> bool:
    """Whether this member may have a vote, and the others seem to be no quorum: too few are heard
    that have their copies, or nobody has taken it in for long."""
    if not _votes(turn, replica) or turn.state.syncing:
        return False
    heard = {*epochs.live(turn, replica.record.peers)}
    few = not enough(heard - replica.absent - {turn.me}, replica.record)
    return few or replica.asks >= limits.REBUILD_UNANSWERED


def go_on(turn: Turn, replica: Replica) -> None:
    own = replica.record.member(turn.me)
    if own is None or own.raft != replica.raft:
        process.reserve(
            turn, replica
        )  # its group knows only the old port, which may be free by now
        return
    because = "the others are no quorum without this member"
    turn.decide("copy goes on", replica, because, "F305", join=replica.joining)
    replica.awaited = max(replica.awaited, 1)  # the first that it applies is the leader's snapshot
    turn.after("wake", replica.incarnation, turn.state.config.wake_deadline)
    turn.after("rebuild", replica.incarnation, limits.REBUILD_REPEAT_MAX)
    process.launch(turn, replica, "restart")


def waits(turn: Turn, replica: Replica) -> bool:
    """Whether it has started by itself, and has no leader yet. Only then does a member that runs
    have a next question."""
    asks = turn.state.timers.is_set("rebuild", replica.incarnation)
    return replica.joining != 0 and replica.process == "starting" and asks
