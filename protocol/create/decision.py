"""How members decide the outcome of a birth whose coordinator is silent.

The outcome is decided only once. A majority of the members stores it under the promised epoch
before anybody learns of it. A member that is promised a later epoch carries on the newest outcome
that it gets with the promises (P12). So nobody can contradict a member that finishes or drops the
birth and is cut off before its news arrives.

None of this is needed while the coordinator is there. It acknowledges the birth on the reports of a
majority. In each report a member states, under epoch 1 and under no later one, that it has seen all
chosen voters. Any majority that promises a later epoch includes one of these members, and then the
birth can only be finished, never dropped."""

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


def stored_before(asked: PromiseRound) -> Outcome | None:
    """The newest outcome that the members know which promised this epoch. A majority may have
    stored it, so others may already rely on it."""
    known = [asked.statuses[peer].outcome for peer in asked.granted]
    return max((one for one in known if one is not None), key=lambda one: one.epoch, default=None)


def decide(
    turn: Turn, replica: Replica, asked: PromiseRound, *, finished: bool, because: str
) -> None:
    """Ask every member to store the outcome. If no majority does, the next member that looks after
    the birth asks again under an epoch of its own."""
    replica.creation.deciding = OutcomeRound(
        Outcome(replica.incarnation, asked.epoch, finished), because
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
    """Once a majority has stored the outcome it is final: announce it, unless this epoch was lost
    meanwhile (P5)."""
    replica = turn.state.replicas.get(message.incarnation)
    if (
        replica is None
        or replica.creation.deciding is None
        or replica.creation.deciding.outcome.epoch != message.epoch
    ):
        return
    deciding = replica.creation.deciding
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
    """The record contains the outcome by now, or the birth was dropped."""
    end_round(replica)
    if replica.creation.outcome is not None:
        replica.creation.outcome = None
        turn.erase(f"outcome/{replica.incarnation}")


def end_round(replica: Replica) -> None:
    replica.creation.deciding = None
