"""Messages between the members of one database about themselves.

They report how each member stands, that a member has a new address, or that a member has lost its
copy and must be taken in again (P54). A message that comes late, again or out of order does nothing
(:mod:`protocol.wire.messages`).
"""

from __future__ import annotations

from attrs import frozen

from protocol.wire.records import Member, Record, Stamp
from protocol.wire.rows import Outcome


@frozen
class ReplicaStatus:
    """Direct: how the sender stands with this database. It answers a question or a stale message,
    and is part of every refusal (P4).

    ``promised``: the highest epoch that the sender has promised. ``state``: the state of its own
    instance, or ``absent`` when it has none and can have none. ``slept``: the epoch of the sleep
    that it is in, or in which it has withdrawn the database (R8); 0 when awake. ``ready``: its
    instance has passed a strong read. ``complete``: its instance has seen all chosen voters once,
    or may have. ``record``: the newest that it has. ``outcome``: the outcome of the birth that it
    has stored, as long as no record contains it (P12)."""

    incarnation: str
    promised: int
    state: str
    slept: int = 0
    ready: bool = False
    complete: bool = False
    record: Record | None = None
    outcome: Outcome | None = None


@frozen
class ReplicaStatusRequest:
    """Direct, to members: how do you stand? A member asks this when it stopped for a sleep that no
    record confirms, or when it runs alone (P33)."""

    incarnation: str


@frozen
class StoreMembers:
    """Direct, to each member: store this record, whose members have changed, unless you have
    promised a newer epoch (P6)."""

    record: Record


@frozen
class MembersStored:
    """Direct: the changed members are stored durably. Or they are refused, with how the sender
    stands (P4, P6)."""

    incarnation: str
    epoch: int
    stored: bool
    status: ReplicaStatus | None = None


@frozen
class JoinRequest:
    """Direct, to each other member: the sender has no copy any more and asks to be taken in again
    (P54).

    ``asking``: identifies this request and the ports that are reserved for it. ``offer``: the
    address of the sender's next rqlited. Its ``join`` is the join stamp of a copy that was begun
    and is not complete, or else 0."""

    incarnation: str
    asking: str
    offer: Member
    stamp: int = 0
    """The join stamp that the sender has in its own list of members (F337)."""


@frozen
class JoinOrder:
    """Direct, in answer to a :class:`JoinRequest`: join as the member that this record names (P51,
    P53).

    It is sent only after the receiver's former node id has left the Raft configuration. ``index``:
    what the Raft leader had applied by then. The copy is complete once it has applied that much.
    ``size``: bytes of the disk that the copy needs."""

    record: Record
    asking: str
    index: int
    size: int = 0


@frozen
class CurrentRequest:
    """Direct, to each member: does the database sleep on, under the seal of this epoch? ``stamp``:
    the newest members that the sender knows (P35)."""

    incarnation: str
    number: int
    epoch: int
    stamp: Stamp


@frozen
class CurrentResponse:
    """Direct, in answer to a :class:`CurrentRequest` of that ``number``."""

    incarnation: str
    number: int
    asleep: bool


@frozen
class WakeProgress:
    """Broadcast by a member whose start takes long and makes progress. Whoever waits for this
    database starts its wake deadline anew (F391)."""

    incarnation: str


@frozen
class ReplacementNeeded:
    """Broadcast by the Raft leader's node: a member of this database is gone. Which node takes its
    place (R44)? ``size``: bytes of the disk that a new copy needs."""

    incarnation: str
    size: int = 0


@frozen
class ReplacementOffer:
    """Direct, in answer to a :class:`ReplacementNeeded`. ``host``: where the sender's Raft ports
    are; ``room``: how many databases it could take, or 0."""

    incarnation: str
    host: str
    room: int


@frozen
class PreVoteRequest:
    """Direct, to all members: the sender would start a Raft election. ``token`` identifies this
    round. ``leader``: the member that it follows and suspects, or empty if it knows none."""

    incarnation: str
    token: int
    leader: str = ""


@frozen
class PreVoteResponse:
    """Direct, in answer to a :class:`PreVoteRequest`: the sender does not lead. ``votes``: its
    rqlited is running. ``leader``: the member that it follows, or empty if it knows none or cannot
    reach it. With ``token`` 0 it answers no request: the sender leaves the lead to others."""

    incarnation: str
    token: int
    votes: bool
    leader: str = ""
