"""Makes the outcome of a creation final when its coordinator is down.

A majority of the members stores the outcome under a promised epoch before it is announced, and the
holder of a later epoch adopts the newest outcome among its promises (P12). So nobody can contradict
a member that has decided, and is cut off before it can announce that.

A live coordinator needs none of this. It acknowledges the creation when a majority has reported,
under epoch 1 only, that it has seen all chosen voters. Any majority that promises a later epoch
includes one of these members, so the creation can then only be finished, never aborted."""

from __future__ import annotations

from protocol.cluster import promises, replica_status
from protocol.cluster.promises import holds
from protocol.ids import Peer
from protocol.state.replica import Replica
from protocol.state.rounds import OutcomeRound, PromiseRound
from protocol.turn import Turn
from protocol.wire.messages import Dropped, OutcomeStored, RecordUpdate, StoreOutcome
from protocol.wire.records import enough
from protocol.wire.rows import Outcome


def stored_before(ballot: PromiseRound) -> Outcome | None:
    """The newest outcome among the promises. A majority may have stored it, so it is binding."""
    known = [ballot.statuses[peer].outcome for peer in ballot.granted]
    return max((one for one in known if one is not None), key=lambda one: one.epoch, default=None)


def decide(
    turn: Turn, replica: Replica, ballot: PromiseRound, *, finished: bool, because: str
) -> None:
    """Send the outcome to all members. If no majority stores it, the next takeover tries again."""
    replica.creation.deciding = OutcomeRound(
        Outcome(replica.incarnation, ballot.epoch, finished), because
    )
    for peer in replica.record.peers:
        turn.send(peer, StoreOutcome(replica.creation.deciding.outcome))


def on_store(turn: Turn, sender: Peer, message: StoreOutcome) -> None:
    outcome = message.outcome
    replica = turn.state.replicas.get(outcome.incarnation)
    if turn.state.syncing:
        return
    if (
        replica is None
        or replica.record.member(sender) is None
        or replica.record.phase != "creating"
    ):
        replica_status.send(turn, sender, outcome.incarnation)
    elif promises.promise(turn, replica, outcome.epoch, sender):
        replica.creation.outcome = outcome
        turn.write(f"outcome/{replica.incarnation}", outcome)
        turn.send(sender, OutcomeStored(replica.incarnation, outcome.epoch))
    else:
        replica_status.send(turn, sender, outcome.incarnation)


def on_stored(turn: Turn, sender: Peer, message: OutcomeStored) -> None:
    """Announce the outcome once a majority has stored it, unless the epoch was lost (P5)."""
    replica = turn.state.replicas.get(message.incarnation)
    deciding = replica.creation.deciding if replica is not None else None
    if replica is None or deciding is None or deciding.outcome.epoch != message.epoch:
        return
    if replica.record.member(sender) is None or not holds(replica, message.epoch, turn.me):
        return
    deciding.stored.add(sender)
    if not enough(deciding.stored, replica.record):
        return
    replica.creation.deciding = None
    if not deciding.outcome.finished:
        turn.decide("creation aborted", replica, deciding.because, "P12")
        turn.broadcast(Dropped(replica.incarnation))
        return
    record = promises.next_record(turn, replica, message.epoch, "active")
    if record is not None:
        turn.decide("creation finished", replica, deciding.because, "P13")
        turn.broadcast(RecordUpdate(record))


def forget(turn: Turn, replica: Replica) -> None:
    """The record contains the outcome by now, or the creation was aborted."""
    end_round(replica)
    if replica.creation.outcome is not None:
        replica.creation.outcome = None
        turn.erase(f"outcome/{replica.incarnation}")


def end_round(replica: Replica) -> None:
    replica.creation.deciding = None
