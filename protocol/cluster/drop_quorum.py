"""Decides whether an interrupted drop must be completed or can be aborted (R8).

The coordinator of any later epoch decides that from the responses to its promise request, which are
collected in ``ballot``. Each says whether its sender has *prepared* the drop, by stopping its
rqlited for it.
"""

from __future__ import annotations

from protocol.cluster import replica_status
from protocol.ids import Peer
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire.records import Record, enough


def prepared(replica: Replica, ballot: PromiseRound) -> set[Peer]:
    """Return the responding members that have prepared a drop which is still undecided (R8). A drop
    does not count if a record of its epoch or a later one exists, because that record has aborted
    it."""
    epoch = _newest_record_epoch(replica, ballot)
    return {
        peer
        for peer, status in ballot.statuses.items()
        if status.state == replica_status.DROP_PREPARED and status.slept > epoch
    }


def _newest_record_epoch(replica: Replica, ballot: PromiseRound) -> int:
    """Return the epoch of the database's newest record. The records in the members' responses count
    too, because this node has not merged them yet."""
    records = [
        replica.record,
        *(status.record for status in (ballot.statuses | ballot.abstaining).values()),
    ]
    return max(record.version.epoch for record in records if record is not None)


def _bound(ballot: PromiseRound) -> set[Peer]:
    """Return the members that have promised the ballot's epoch or a later one, to any node. They
    can no longer prepare a drop under an earlier epoch."""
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
    """Return whether the list of members was changed in the record's own epoch, so that the change
    may never have taken effect (P6). In that case a majority of the former list may have prepared
    the drop, and only a majority of the present list is sure to intersect that majority."""
    return record.stamp.epoch == record.version.epoch


def outcome_known(turn: Turn, replica: Replica, ballot: PromiseRound) -> bool:
    """Return whether the responses so far allow the coordinator to act: no drop is pending, or it
    is clear whether to complete or abort it.

    If members that could know are down, the drop stays undecided until they are back, or an
    operator repeats it. No drop begins or continues while the unreachable members could form a Raft
    quorum."""
    have_prepared = prepared(replica, ballot)
    ordered = ballot.purpose == "drop"
    if not ordered and (not have_prepared or can_abort(replica, ballot)):
        return True
    cannot_report = excluded(turn, ballot)
    unknown = {member.peer for member in replica.record.joined} - _bound(ballot) - have_prepared
    goes_on = ordered or enough(have_prepared, replica.record) or unknown <= cannot_report
    return goes_on and none_could_serve(replica.record, ballot.granted | cannot_report)


def excluded(turn: Turn, ballot: PromiseRound) -> set[Peer]:
    """Return the nodes that are retired, or have responded that they lost their store. They run no
    rqlited, and will never report whether they have prepared the drop. A node that merely had no
    data at some earlier time does not count, because it may have served since."""
    return turn.state.retired | ballot.abstaining.keys()


def none_could_serve(record: Record, without: set[Peer]) -> bool:
    """Return whether the members other than those in ``without`` are certainly too few for a Raft
    quorum.

    A member that waits for a copy may have no vote, but at least half of the members have one
    (P51). So the remaining members must not be a majority of that half. With up to four members,
    this holds whenever ``without`` is a majority."""
    rest = sum(member.peer not in without for member in record.joined)
    fewest_voters = (len(record.joined) + 1) // 2
    return rest <= fewest_voters // 2
