"""Decides from the responses to a promise request how an interrupted drop has ended (R8)."""

from __future__ import annotations

from protocol.cluster import replica_status
from protocol.ids import Peer
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire.records import Record, enough


def prepared(replica: Replica, ballot: PromiseRound) -> set[Peer]:
    """Return the members that have prepared a drop (R8) that no record of a later epoch has
    aborted."""
    epoch = _recorded(replica, ballot)
    return {
        peer
        for peer, status in ballot.statuses.items()
        if status.state == replica_status.DROP_PREPARED and status.slept > epoch
    }


def _recorded(replica: Replica, ballot: PromiseRound) -> int:
    """Return the epoch of the newest record. The records in the responses are considered too,
    because they are not stored yet."""
    records = [
        replica.record,
        *(status.record for status in (ballot.statuses | ballot.abstaining).values()),
    ]
    return max(record.version.epoch for record in records if record is not None)


def _bound(ballot: PromiseRound) -> set[Peer]:
    """Return the members that have fenced all earlier epochs. They include a member that has
    rejected this epoch because it has promised the epoch to another node, or has promised a later
    epoch."""
    return {peer for peer, status in ballot.statuses.items() if status.promised >= ballot.epoch}


def can_abort(replica: Replica, ballot: PromiseRound) -> bool:
    """Return whether the drop can be aborted: no majority has prepared it, and none ever will under
    an earlier epoch."""
    others = _bound(ballot) - prepared(replica, ballot)
    record = replica.record
    if _just_changed(record):
        return enough(others, record)
    return sum(record.counts(peer) for peer in others) > len(record.joined) - record.quorum


def _just_changed(record: Record) -> bool:
    """Return whether the list of members may never have taken effect (P6). In that case a majority
    of the former list may have prepared the drop, and only a majority of the present list is sure
    to intersect that majority."""
    return record.stamp.epoch == record.version.epoch


def outcome_known(turn: Turn, replica: Replica, ballot: PromiseRound) -> bool:
    """Return whether the responses show how an interrupted drop has ended. If members that could
    know are down, the drop stays undecided until they are back, or an operator repeats it. No drop
    begins or continues while the unreachable members could serve."""
    done = prepared(replica, ballot)
    ordered = ballot.purpose == "drop"
    if not ordered and (not done or can_abort(replica, ballot)):
        return True
    out = excluded(turn, ballot)
    unknown = {member.peer for member in replica.record.joined} - _bound(ballot) - done
    goes_on = ordered or enough(done, replica.record) or unknown <= out
    return goes_on and none_could_serve(replica.record, ballot.granted | out)


def excluded(turn: Turn, ballot: PromiseRound) -> set[Peer]:
    """Return the nodes that run no rqlited, and will never report whether they have prepared the
    drop. A node that merely had no data at some earlier time does not count, because it may have
    served since."""
    return turn.state.retired | ballot.abstaining.keys()


def none_could_serve(record: Record, without: set[Peer]) -> bool:
    """Return whether Raft has no quorum without the members in ``without``. A member that waits for
    a copy may have no vote, but at least half of the members have one (P51). So the remaining
    members must not be a majority of that half. With up to four members, this holds whenever
    ``without`` is a majority."""
    rest = sum(member.peer not in without for member in record.joined)
    fewest_voters = (len(record.joined) + 1) // 2
    return rest <= fewest_voters // 2
