"""Decides from the responses to a promise request how an interrupted drop has ended (R8)."""

from __future__ import annotations

from protocol.cluster import replica_status
from protocol.ids import Peer
from protocol.state.replica import Replica
from protocol.state.rounds import PromiseRound
from protocol.turn import Turn
from protocol.wire.records import Record, enough


def prepared(replica: Replica, asked: PromiseRound) -> set[Peer]:
    """The members that have withdrawn the database, because an operator drops it (R8). A record of
    a later epoch has ended that drop."""
    epoch = _recorded(replica, asked)
    return {
        peer
        for peer, one in asked.statuses.items()
        if one.state == replica_status.DROP_PREPARED and one.slept > epoch
    }


def _recorded(replica: Replica, asked: PromiseRound) -> int:
    """The epoch of the newest record. One that came with an answer is not stored yet (F336)."""
    records = [
        replica.record,
        *(one.record for one in (asked.statuses | asked.abstaining).values()),
    ]
    return max(record.version.epoch for record in records if record is not None)


def _bound(asked: PromiseRound) -> set[Peer]:
    """The members that will do nothing under an earlier epoch any more. So is one that has refused
    because it has promised this epoch to another node, or a later one (F343)."""
    return {peer for peer, one in asked.statuses.items() if one.promised >= asked.epoch}


def can_abort(replica: Replica, asked: PromiseRound) -> bool:
    """Whether no majority has withdrawn the database, nor ever will under an earlier epoch."""
    others, record = _bound(asked) - prepared(replica, asked), replica.record
    if _just_changed(record):
        return enough(others, record)
    return sum(record.counts(peer) for peer in others) > len(record.joined) - record.quorum


def _just_changed(record: Record) -> bool:
    """Whether the list of members may never have counted (P6). Then a majority of the former list
    may have withdrawn the database, and only a majority of this one surely meets it (F345)."""
    return record.stamp.epoch == record.version.epoch


def outcome_known(turn: Turn, replica: Replica, asked: PromiseRound) -> bool:
    """Whether the answers show how a drop has ended that was interrupted. If members are silent
    that could know it, nothing is decided before they are heard again. But an operator may drop the
    database once more. No drop begins or goes on while the silent ones could serve (F340)."""
    withdrawn, ordered = prepared(replica, asked), asked.purpose == "drop"
    if not ordered and (not withdrawn or can_abort(replica, asked)):
        return True
    gone = excluded(turn, asked)
    unknown = {one.peer for one in replica.record.joined} - _bound(asked) - withdrawn
    goes_on = ordered or enough(withdrawn, replica.record) or unknown <= gone
    return goes_on and none_could_serve(replica.record, asked.granted | gone)


def excluded(turn: Turn, asked: PromiseRound) -> set[Peer]:
    """The nodes that run no rqlited, and will never say whether they have withdrawn the database.
    One that once had no copy is none of them: it may have served ever since (F336)."""
    return turn.state.retired | asked.abstaining.keys()


def none_could_serve(record: Record, without: set[Peer]) -> bool:
    """Whether Raft has no quorum without these members. A member that waits for a copy may have no
    vote, but at least half of the members have one (P51). So the rest must be no majority of that
    half. With up to four members, any majority of them is enough for this (F340)."""
    rest = sum(one.peer not in without for one in record.joined)
    fewest_voters = (len(record.joined) + 1) // 2
    return rest <= fewest_voters // 2


def end_round(replica: Replica) -> None:
    replica.drop.round = None
