"""How a member completes or drops a birth whose coordinator is silent.

The birth is finished if all chosen members are voters (P13). It is dropped only if no majority can
have seen all chosen voters, and only by a member that a majority has promised an epoch (F8, F15,
P12). ``protocol.create.decision`` stores the decision before anybody learns of it."""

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
    """As a member of a birth whose coordinator is silent: the first candidate among the members
    looks after the birth (F8)."""
    rank = epochs.rank(turn, replica)
    pause = limits.COORDINATOR_TIMEOUT + rank * limits.RANK_DELAY
    turn.after("takeover", replica.incarnation, epochs.timeout(replica, pause))
    failed = replica.process.state == "none" and not replica.creation.complete
    if failed or (rank == 0 and replica.internal not in turn.state.creations):
        epochs.request_epoch(turn, replica, "create")


def take_over(turn: Turn, replica: Replica, asked: PromiseRound) -> None:
    """The members have promised an epoch. If all of them are voters, finish the birth.

    Drop it only if nobody can have acknowledged it, or ever will (F8, F15, P12). For that, no
    member of the majority that promised may know of a success. Besides, this member was never a
    voter, or no member of that majority has ever seen all voters, so that no majority can have
    reported them."""
    if replica.state != "creating":
        return
    statuses = [asked.statuses[peer] for peer in asked.granted]
    if any(one.record is not None and one.record.phase != "creating" for one in statuses):
        return  # it was finished: the record that came with the promise is taken in next
    before = decision.stored_before(asked)
    if before is not None:
        because = f"it was decided so in epoch {before.epoch}, and may have been told"
        decision.decide(turn, replica, asked, finished=before.finished, because=because)
    elif Subject(turn, replica).voters_match and replica.process.state == "ready":
        because = "its coordinator is silent, all its members are voters"
        decision.decide(turn, replica, asked, finished=True, because=because)
    elif _lost_here(turn, replica) and any(one.complete and one.ready for one in statuses):
        because = (
            "its coordinator is silent, the others serve it, and this member is made anew from them"
        )
        decision.decide(turn, replica, asked, finished=True, because=because)
    elif not (replica.creation.joined or _lost_here(turn, replica)) or not any(
        one.complete for one in statuses
    ):
        because = replica.error or "its coordinator is silent, and no majority was ever complete"
        decision.decide(turn, replica, asked, finished=False, because=because)
    elif replica.process.state == "none" and not turn.state.timers.is_set(
        "backoff", replica.incarnation
    ):
        # Only if none is set: setting it anew each time would put it off for ever.
        process.retry_later(turn, replica)


def _lost_here(turn: Turn, replica: Replica) -> bool:
    """Whether this node has lost a store, perhaps after it was a voter. Then it cannot rely on
    knowing of no such time. With two other members its copy can be made anew (P54)."""
    return turn.state.life > 1 and len(replica.record.members) > 2
