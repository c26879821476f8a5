"""Lets a member finish or abort a creation whose coordinator is down.

It is finished if all chosen members are voters (P13). It is aborted only if no majority can have
seen them all, and only under a promised epoch (F8, F15, P12). ``decision`` makes the outcome
final."""

from __future__ import annotations

from protocol import limits
from protocol.cluster import epochs
from protocol.create import decision
from protocol.replica import process
from protocol.replica.transitions import Subject
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn


def on_takeover(turn: Turn, replica: Replica) -> None:
    """The creation is overdue, so the first candidate among the members requests an epoch (F8)."""
    rank = epochs.rank(turn, replica)
    pause = limits.COORDINATOR_TIMEOUT + rank * limits.RANK_DELAY
    turn.after("takeover", replica.incarnation, epochs.timeout(replica, pause))
    failed = replica.process.state == "none" and not replica.creation.complete
    if failed or (rank == 0 and replica.internal not in turn.state.creations):
        epochs.request_epoch(turn, replica, "create")


def take_over(turn: Turn, replica: Replica, ballot: PromiseRound) -> None:
    """Decide the outcome under the promised epoch.

    Abort only if nobody can have acknowledged the creation, or ever will (F8, F15, P12). That takes
    two things: none of the promising majority knows of a success; and this member was never a
    voter, or none of that majority has seen all voters, so that no majority can have reported
    them."""
    if replica.state != "creating":
        return
    statuses = [ballot.statuses[peer] for peer in ballot.granted]
    if any(one.record is not None and one.record.phase != "creating" for one in statuses):
        return  # it was finished: the record that came with the promise is merged next
    before = decision.stored_before(ballot)
    if before is not None:
        because = f"it was decided so in epoch {before.epoch}, and may have been announced"
        decision.decide(turn, replica, ballot, finished=before.finished, because=because)
    elif Subject(turn, replica).voters_match and replica.process.state == "ready":
        because = "its coordinator is down, all its members are voters"
        decision.decide(turn, replica, ballot, finished=True, because=because)
    elif _lost_here(turn, replica) and any(one.complete and one.ready for one in statuses):
        because = "its coordinator is down, the others serve it, and this member is rebuilt"
        decision.decide(turn, replica, ballot, finished=True, because=because)
    elif not (replica.creation.joined or _lost_here(turn, replica)) or not any(
        one.complete for one in statuses
    ):
        because = replica.error or "its coordinator is down, and no majority was ever complete"
        decision.decide(turn, replica, ballot, finished=False, because=because)
    elif replica.process.state == "none" and not turn.state.timers.is_set(
        "backoff", replica.incarnation
    ):
        # Only if none is set: resetting it each time would postpone the start for ever.
        process.retry_later(turn, replica)


def _lost_here(turn: Turn, replica: Replica) -> bool:
    """Whether this node has lost a store, and so may have forgotten that it was a voter. With two
    other members its replica can be rebuilt (P54)."""
    return turn.state.life > 1 and len(replica.record.members) > 2
