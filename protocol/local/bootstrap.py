"""Decides whether a member starts its Raft group from the generation's origin (P12).

Each of a generation's first members writes the same first snapshot: the origin's contents, and the
list of voters. So nobody founds the group, nobody joins it, and any majority can begin to serve.

A member may do that only once. With a blank log under its old node id it would vote for a member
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
    """Return whether the record names this very store among its generation's first members. If so,
    the store is older than the generation, and would remember a bootstrap."""
    own = record.member(turn.me)
    return own is not None and own.store == turn.state.store and _has_first_members(record)


def _has_first_members(record: Record) -> bool:
    """Return whether the record still has its generation's first list of members. A later list may
    again name a member that has run, and has deleted its replica since."""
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
        # This counts as a promise, so that peers notice a restored store that has the row again
        # (P62).
        turn.promised = True


def on_written(turn: Turn, replica: Replica) -> None:
    """Withdraw the permission now that the Raft directory is durable. A permission for a later
    generation is kept, since the record may have one by now."""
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
    """Give up the bootstrap if the origin is repeatedly missing while the other members serve.
    Their histories may have moved past the origin, so this member joins them instead."""
    served = replica.record.phase == "active" and len(replica.record.joined) > 2
    if served and replica.process.failures + 1 >= limits.DAMAGED:
        forbid(turn, replica)


def pending(replica: Replica) -> bool:
    """Return whether this member has not bootstrapped its record's generation, and still may."""
    row = replica.process.unstarted
    return row is not None and row.generation == replica.record.generation.number
