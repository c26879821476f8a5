"""Decides from the responses to a promise request how an interrupted drop has ended (R8)."""

from __future__ import annotations

from protocol.cluster import replica_status
from protocol.ids import Peer
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire.records import Record, enough


def prepared(replica: Replica, ballot: PromiseRound) -> set[Peer]:
    """The members that have prepared a drop (R8) that no record of a later epoch has aborted."""
    epoch = _recorded(replica, ballot)
    return {
        peer
        for peer, status in ballot.statuses.items()
        if status.state == replica_status.DROP_PREPARED and status.slept > epoch
    }


def _recorded(replica: Replica, ballot: PromiseRound) -> int:
    """The epoch of the newest record. One that came with a response is not stored yet."""
    records = [
        replica.record,
        *(status.record for status in (ballot.statuses | ballot.abstaining).values()),
    ]
    return max(record.version.epoch for record in records if record is not None)


def _bound(ballot: PromiseRound) -> set[Peer]:
    """The members that have fenced all earlier epochs. That includes one that has rejected this
    epoch because it has promised it to another node, or has promised a later one."""
    return {peer for peer, status in ballot.statuses.items() if status.promised >= ballot.epoch}


def can_abort(replica: Replica, ballot: PromiseRound) -> bool:
    """Whether no majority has prepared the drop, nor ever will under an earlier epoch."""
    others, record = _bound(ballot) - prepared(replica, ballot), replica.record
    if _just_changed(record):
        return enough(others, record)
    return sum(record.counts(peer) for peer in others) > len(record.joined) - record.quorum


def _just_changed(record: Record) -> bool:
    """Whether the list of members may never have taken effect (P6). Then a majority of the former
    list may have prepared, and only a majority of this one is sure to intersect it."""
    return record.stamp.epoch == record.version.epoch


def outcome_known(turn: Turn, replica: Replica, ballot: PromiseRound) -> bool:
    """Whether the responses show how an interrupted drop has ended. If members that could know are
    down, it stays undecided until they are back, or an operator repeats the drop. No drop begins or
    continues while the unreachable members could serve."""
    done, ordered = prepared(replica, ballot), ballot.purpose == "drop"
    if not ordered and (not done or can_abort(replica, ballot)):
        return True
    out = excluded(turn, ballot)
    unknown = {member.peer for member in replica.record.joined} - _bound(ballot) - done
    goes_on = ordered or enough(done, replica.record) or unknown <= out
    return goes_on and none_could_serve(replica.record, ballot.granted | out)


def excluded(turn: Turn, ballot: PromiseRound) -> set[Peer]:
    """The nodes that run no rqlited, and will never say whether they have prepared. One that merely
    had no data at some earlier time does not count: it may have served since."""
    return turn.state.retired | ballot.abstaining.keys()


def none_could_serve(record: Record, without: set[Peer]) -> bool:
    """Whether Raft has no quorum without these members. A member that waits for a copy may have no
    vote, but at least half of the members have one (P51). So the rest must be no majority of that
    half. With up to four members, any majority of them is enough for this."""
    rest = sum(member.peer not in without for member in record.joined)
    fewest_voters = (len(record.joined) + 1) // 2
    return rest <= fewest_voters // 2
