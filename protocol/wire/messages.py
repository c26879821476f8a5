"""All messages between nodes, one frozen class for each.

Fields are positional on the wire (``protocol.wire.codec``). Each message names what it belongs to
(attempt, incarnation, epoch). So a receiver recognises a late or repeated message, and it does
nothing (F22). The sender is never a field: it is the peer that signed (F81). *Broadcast* messages
are for every node, *direct* ones for one node. A node's messages to itself go to the same handlers,
within the same step.
"""

from __future__ import annotations

from typing import Literal

from attrs import frozen

from protocol.wire.creation_messages import (
    CreationStored,
    LookupMiss,
    LookupRequest,
    OutcomeStored,
    StoreCreation,
    StoreOutcome,
)
from protocol.wire.member_messages import (
    CurrentRequest,
    CurrentResponse,
    JoinOrder,
    JoinRequest,
    MembersStored,
    PreVoteRequest,
    PreVoteResponse,
    ReplacementNeeded,
    ReplacementOffer,
    ReplicaStatus,
    ReplicaStatusRequest,
    StoreMembers,
    WakeProgress,
)
from protocol.wire.node_messages import (
    Awaited,
    Counted,
    DecommissionOrder,
    Echo,
    Entry,
    Heartbeat,
    HighestPromise,
    KeyUpdate,
    Recall,
    Recalled,
    SyncCursor,
    SyncDone,
    SyncKeys,
    SyncLimits,
    SyncNames,
    SyncPage,
    SyncRecords,
    SyncRequest,
    SyncWant,
    Twin,
)
from protocol.wire.records import ApiKey, Attempt, Creation, Member, Record, Seal, Stamp

Stance = Literal["known", "denied", "unsure", "superseded"]
Shortage = Literal["busy", "max-databases", "no-ports"]
Purpose = Literal["create", "sleep", "wake", "address", "rebuild", "replace", "rest", "drop"]

# --- creation -------------------------------------------------------------------------------------


@frozen
class CreateRequest:
    """Broadcast by the node whose client first used a name. It names the coordinator that it
    expects (R40)."""

    attempt: Attempt
    app: str
    name: str
    replication_factor: int


@frozen
class CreateResponse:
    """Direct, to the coordinator: what the sender knows about the name (P10), and its offer or
    refusal.

    ``stance``: *known*: ``record`` is a living incarnation. *denied*: the sender durably promises
    the name to this attempt. *unsure*: it still listens. *superseded*: it has promised the name to
    an attempt with the number ``higher``.

    ``creation``: a birth that is already stored for the name; ``stored``: the attempt under which
    it was last stored. ``room``: how many databases the sender could take; 0 beside an offer means
    that its disk is nearly full (F303). ``shortage`` is what a node that refuses is short of, and
    ``refusal`` says it in words.

    ``life``: which store of the sender gives this answer, as a number; ``known``: the other nodes
    that the sender counts. The coordinator counts them too before it counts the answer (P11)."""

    attempt: Attempt
    app: str
    name: str
    replication_factor: int
    stance: Stance
    offer: Member | None = None
    room: int = 0
    shortage: Shortage | None = None
    refusal: str = ""
    creation: Creation | None = None
    stored: Attempt | None = None
    record: Record | None = None
    higher: int = 0
    life: int = 1
    known: tuple[Counted, ...] = ()


@frozen
class CreateSuperseded:
    """Direct, to the requesters: the name is promised to an attempt with the number ``higher``. If
    that attempt creates nothing either, the next one needs a still higher number (P10)."""

    attempt: Attempt
    app: str
    name: str
    higher: int


@frozen
class CreateConfirm:
    """Broadcast: the chosen members start, and report to this attempt's coordinator. All other
    nodes end their leases (F2). It is repeated until the members have reported (F7)."""

    record: Record
    attempt: Attempt


@frozen
class CreateFailed:
    """Direct, to the requesters: this attempt created no database, for this cause. The name is free
    again (F9)."""

    attempt: Attempt
    app: str
    name: str
    problem: str
    detail: str


@frozen
class DropRequest:
    """Direct, to a member: an operator drops this database. See to it (R8)."""

    incarnation: str
    until: int = 0
    """From that member's :class:`DropCheck`; 0 before it."""


@frozen
class DropCheck:
    """Direct, to the node that asked for a drop: does the operator still wait for it? (F264)"""

    incarnation: str
    until: int
    """By the sender's own clock, the answer counts until then."""


@frozen
class PrepareDrop:
    """Direct, to each member, under a promised epoch: an operator drops this database. End its
    rqlited, and start it no more (R8)."""

    incarnation: str
    epoch: int
    until: int = 0
    """From that member's :class:`PrepareDropCheck`; 0 before it."""


@frozen
class PrepareDropCheck:
    """Direct, in answer to a :class:`PrepareDrop`: is this drop still under way? (F335)"""

    incarnation: str
    epoch: int
    until: int
    """By the sender's own clock, the answer counts until then."""


@frozen
class DropPrepared:
    """Direct: the sender has durably withdrawn the database, and has observed the exit of its
    rqlited (R8)."""

    incarnation: str
    epoch: int


@frozen
class Dropped:
    """Broadcast: this incarnation no longer exists. Its record is deleted, and its dot stays in the
    context (P20)."""

    incarnation: str


# --- reports --------------------------------------------------------------------------------------


@frozen
class Report:
    """Direct, to the coordinator: the state of the sender's own instance. No other node reports it
    (F23)."""

    incarnation: str
    epoch: int
    state: str
    voters: tuple[str, ...] = ()
    leader: bool = False
    cause: str = ""
    detail: str = ""


@frozen
class RecordUpdate:
    """Broadcast: the new version of a record."""

    record: Record


# --- epochs ---------------------------------------------------------------------------------------


@frozen
class PromiseRequest:
    """Direct, to each member: promise this epoch to me, durably. ``stamp`` belongs to the members
    that the sender knows: a member that knows newer ones refuses (P1)."""

    incarnation: str
    epoch: int
    purpose: Purpose
    stamp: Stamp


@frozen
class PromiseResponse:
    """Direct: the epoch is promised or refused. Either way the answer contains how the sender
    stands (P4)."""

    incarnation: str
    epoch: int
    granted: bool
    status: ReplicaStatus
    abstains: bool = False
    """The sender has neither a copy nor its earlier promises, so it cannot promise or refuse."""


# --- sleep ----------------------------------------------------------------------------------------


@frozen
class IdleUpdate:
    """Direct, to the lowest eligible member: whether the database is idle at the sender. Idle means
    that no query has passed its doors or reached rqlite directly for long enough."""

    incarnation: str
    epoch: int
    idle: bool


@frozen
class SleepProposal:
    """Direct, to each member: close the doors, wait until no query is in flight, then vote
    (P30)."""

    incarnation: str
    epoch: int


@frozen
class SleepVote:
    """Direct, to the coordinator: the sender's doors are closed and no query is in flight; or a
    veto with its reason. One veto forbids the sleep (P31).

    ``absent``: neither a vote nor a veto. Nothing of the database is or can be at the sender, so no
    client uses it there. A refusal contains how the sender stands."""

    incarnation: str
    epoch: int
    granted: bool
    leader: bool = False
    reason: str = ""
    absent: bool = False
    status: ReplicaStatus | None = None


@frozen
class SealRequest:
    """Direct, once all have voted. With ``index`` -1, to the Raft leader's node: make a strong read
    and answer with the applied index. Then with that index, to all: as soon as you have applied
    that much, answer with the digest of your copy (P34). ``thorough``: compute it from the rows,
    not from the bytes of the file."""

    incarnation: str
    epoch: int
    index: int
    thorough: bool = False


@frozen
class SealResponse:
    """Direct, to the coordinator: the applied index, or -1 when it is not known. ``digest``: of the
    copy; empty in answer to the strong read (P34)."""

    incarnation: str
    epoch: int
    index: int
    digest: bytes = b""
    thorough: bool = False


@frozen
class SleepCommit:
    """Direct, to each member: stop, if this very process voted for this epoch and has promised no
    higher one (P32). ``index``: the seal's applied index, or -1 when the sleep cannot have a seal.
    ``conflict``: it cannot, because no majority of the copies is alike (P38)."""

    incarnation: str
    epoch: int
    index: int
    conflict: bool = False


@frozen
class SleepAbort:
    """Direct, to each member: the sleep of this epoch does not happen. The members reopen their
    doors and spend the epoch (P3). ``odd``: members whose copies differ from the others' (P38)."""

    incarnation: str
    epoch: int
    reason: str
    odd: tuple[str, ...] = ()


@frozen
class SleepReport:
    """Direct, to the coordinator: the sender has observed the exit of its instance (P33, P34)."""

    incarnation: str
    epoch: int
    clean: bool
    applied: int


@frozen
class SleepRequest:
    """Direct, to each member: let this database sleep early, once nobody has used it for ``idle``
    µs. The sender needs its room (F49), or an operator wants it."""

    incarnation: str
    idle: int


# --- wake -----------------------------------------------------------------------------------------


@frozen
class WakeIntent:
    """Broadcast, by any node: end the sleep of this epoch. It has no effect on any other sleep
    (P40)."""

    incarnation: str
    epoch: int


Message = (
    CreateRequest
    | CreateResponse
    | CreateSuperseded
    | StoreCreation
    | CreationStored
    | CreateConfirm
    | CreateFailed
    | LookupRequest
    | LookupMiss
    | DropRequest
    | DropCheck
    | PrepareDropCheck
    | PrepareDrop
    | DropPrepared
    | Dropped
    | Report
    | RecordUpdate
    | ReplicaStatus
    | ReplicaStatusRequest
    | PromiseRequest
    | PromiseResponse
    | StoreMembers
    | MembersStored
    | StoreOutcome
    | OutcomeStored
    | JoinRequest
    | CurrentRequest
    | CurrentResponse
    | ReplacementNeeded
    | ReplacementOffer
    | JoinOrder
    | IdleUpdate
    | SleepProposal
    | SleepVote
    | SealRequest
    | SealResponse
    | SleepCommit
    | SleepAbort
    | SleepReport
    | SleepRequest
    | WakeIntent
    | WakeProgress
    | PreVoteRequest
    | PreVoteResponse
    | Heartbeat
    | DecommissionOrder
    | Twin
    | Echo
    | Recall
    | Recalled
    | SyncRequest
    | SyncPage
    | SyncNames
    | SyncDone
    | SyncWant
    | SyncRecords
    | SyncKeys
    | SyncLimits
    | KeyUpdate
)

__all__ = [
    "ApiKey",
    "Attempt",
    "Awaited",
    "Counted",
    "CreateConfirm",
    "CreateFailed",
    "CreateRequest",
    "CreateResponse",
    "CreateSuperseded",
    "Creation",
    "CreationStored",
    "CurrentRequest",
    "CurrentResponse",
    "DecommissionOrder",
    "DropPrepared",
    "DropRequest",
    "Dropped",
    "Echo",
    "Entry",
    "Heartbeat",
    "HighestPromise",
    "IdleUpdate",
    "JoinOrder",
    "JoinRequest",
    "KeyUpdate",
    "LookupMiss",
    "LookupRequest",
    "Member",
    "MembersStored",
    "Message",
    "OutcomeStored",
    "PreVoteRequest",
    "PreVoteResponse",
    "PrepareDrop",
    "PromiseRequest",
    "PromiseResponse",
    "Purpose",
    "Recall",
    "Recalled",
    "Record",
    "RecordUpdate",
    "ReplacementNeeded",
    "ReplacementOffer",
    "ReplicaStatus",
    "ReplicaStatusRequest",
    "Report",
    "Seal",
    "SealRequest",
    "SealResponse",
    "SleepAbort",
    "SleepCommit",
    "SleepProposal",
    "SleepReport",
    "SleepRequest",
    "SleepVote",
    "Stance",
    "StoreCreation",
    "StoreMembers",
    "StoreOutcome",
    "SyncCursor",
    "SyncDone",
    "SyncKeys",
    "SyncLimits",
    "SyncNames",
    "SyncPage",
    "SyncRecords",
    "SyncRequest",
    "SyncWant",
    "Twin",
    "WakeIntent",
    "WakeProgress",
]
