"""Decides whether a member starts its Raft group from the generation's origin (P12).

Each of a generation's first members writes the same first snapshot: the origin's contents, and the
list of voters. So nobody founds the group, nobody joins it, and any majority can begin to serve.

A member may do that only once. With an empty log under its old node id, it could vote for a member
that lacks acknowledged writes. So it needs a permission, which is a durable row:

    the store that the generation's first record names learns of it      → the row is written
    a start finds the row                                                → it writes the directory
    the directory is durable                                             → the row is erased
    a start finds no row                                                 → rqlited runs

A crash before the row is erased repeats the bootstrap, which is safe because no rqlited has run.
A store that was lost or rolled back has no permission, and its member joins (P54)."""

from __future__ import annotations

from protocol import limits
from protocol.state.replica import Replica
from protocol.turn import Turn
from protocol.wire.records import Record, Stamp
from protocol.wire.rows import Unstarted


def invited(turn: Turn, record: Record) -> bool:
    """Return whether the record lists this node, with its current store id, among the first members
    of its generation. If so, the store is older than the generation, and would remember if it had
    bootstrapped it."""
    own = record.member(turn.me)
    return own is not None and own.store == turn.state.store and _has_first_members(record)


def _has_first_members(record: Record) -> bool:
    """Return whether the record's list of members is still the one with which its generation began.
    A later list is no permission to bootstrap, because it may name a member again that has already
    run and then deleted its replica."""
    return record.stamp == Stamp(record.generation.number, 0, 0)


def allow(turn: Turn, replica: Replica) -> None:
    """Permit this member to bootstrap its record's generation. The caller must know that the member
    has never run that generation. No permission is given if the members have changed since the
    generation began, because the member then does not know the first voters, and has to join."""
    record = replica.record
    if not (_has_first_members(record) and record.counts(turn.me)):
        forbid(turn, replica)
        return
    row = Unstarted(replica.incarnation, record.generation.number, record.joined)
    replica.process.unstarted = row
    replica.process.fetch = 0
    turn.write(f"unstarted/{replica.incarnation}", row)


def forbid(turn: Turn, replica: Replica) -> None:
    """Withdraw this member's permission to bootstrap its record's generation."""
    if replica.process.unstarted is not None:
        replica.process.unstarted = None
        turn.erase(f"unstarted/{replica.incarnation}")
        turn.cancel("origin", replica.incarnation)
        # Erasing the row raises the store's count of promises, so that peers notice if a restored
        # backup of the store brings the row back (P62).
        turn.promised = True


def on_written(turn: Turn, replica: Replica) -> None:
    """Withdraw the permission to bootstrap, now that the bootstrap has durably written the Raft
    directory. If the record has moved on to a later generation meanwhile, the permission for that
    one is kept."""
    row = replica.process.unstarted
    if row is not None and row.generation == replica.process.runs_in:
        forbid(turn, replica)


def follow(turn: Turn, replica: Replica) -> None:
    """Withdraw the permission to bootstrap if the other members have replaced this one meanwhile.
    The record then omits this member, or names it again as one that joins."""
    own = replica.record.member(turn.me)
    if own is None or own.join or not own.raft:
        forbid(turn, replica)


def on_origin_missing(turn: Turn, replica: Replica) -> None:
    """Handle a bootstrap that could not fetch the generation's origin. After repeated failures,
    while the other members serve, this member gives up the bootstrap and joins them instead,
    because their histories may no longer have the origin."""
    served = replica.record.phase == "active" and len(replica.record.joined) > 2
    if served and replica.process.failures + 1 >= limits.DAMAGED:
        forbid(turn, replica)


def pending(replica: Replica) -> bool:
    """Return whether this member has not bootstrapped its record's generation, and still may."""
    row = replica.process.unstarted
    return row is not None and row.generation == replica.record.generation.number
