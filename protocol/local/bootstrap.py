"""Decides whether a member starts its Raft group from the generation's origin (P12).

Each of a generation's first members writes the same first snapshot: the origin's contents, and the
list of voters. So nobody founds the group, nobody joins it, and any majority can begin to serve.

A member may do that only once. With a blank log under its old node id it would vote for a member
that lacks acknowledged writes. So it needs a permission, which is a durable row:

    the store that made the offer learns the generation's first record   → the row is written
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
    """Whether the record names this very store among its generation's first members. The store is
    then older than the generation, so it would remember a bootstrap."""
    own = record.member(turn.me)
    return own is not None and own.store == turn.state.store and _has_first_members(record)


def _has_first_members(record: Record) -> bool:
    """A later list may name a member again that has run, and has deleted its replica since."""
    return record.stamp == Stamp(record.generation.number, 0, 0)


def allow(turn: Turn, replica: Replica) -> None:
    """The caller knows that this member has never run its record's generation. It may bootstrap it,
    unless the members have changed since: then it does not know the first voters, and joins."""
    record = replica.record
    if not (_has_first_members(record) and record.counts(turn.me)):
        forbid(turn, replica)
        return
    row = Unstarted(replica.incarnation, record.generation.number, record.joined)
    replica.process.unstarted, replica.process.fetch = row, 0
    turn.write(f"unstarted/{replica.incarnation}", row)


def forbid(turn: Turn, replica: Replica) -> None:
    """This member must never bootstrap its record's generation, or not again."""
    if replica.process.unstarted is not None:
        replica.process.unstarted = None
        turn.erase(f"unstarted/{replica.incarnation}")
        turn.cancel("origin", replica.incarnation)
        turn.promised = True  # so that peers notice a store that gets the row back (P62)


def on_written(turn: Turn, replica: Replica) -> None:
    """The directory is durable. The record may have a later generation by now."""
    row = replica.process.unstarted
    if row is not None and row.generation == replica.process.runs_in:
        forbid(turn, replica)


def follow(turn: Turn, replica: Replica) -> None:
    """The others have replaced this member meanwhile, and name it again as one that joins."""
    own = replica.record.member(turn.me)
    if own is None or own.join or not own.raft:
        forbid(turn, replica)


def on_origin_missing(turn: Turn, replica: Replica) -> None:
    """If the others serve, their histories may have moved past the origin. Then it joins them."""
    served = replica.record.phase == "active" and len(replica.record.joined) > 2
    if served and replica.process.failures + 1 >= limits.DAMAGED:
        forbid(turn, replica)


def pending(replica: Replica) -> bool:
    """Whether this member has not bootstrapped its record's generation, and still may."""
    row = replica.process.unstarted
    return row is not None and row.generation == replica.record.generation.number
