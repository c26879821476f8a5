"""All messages between nodes, one frozen class for each.

Fields are positional on the wire (``protocol.wire.codec``). Each message names what it belongs to
(attempt, incarnation, epoch). So a receiver recognises a late or repeated message, and it does
nothing (F22). The sender is never a field: it is the peer that signed (F81). *Broadcast* messages
are for every node, *direct* ones for one node. A node's messages to itself go to the same handlers,
within the same step.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from attrs import frozen

from protocol.wire.records import ApiKey, AppLimit, Attempt, Creation, Member, Record, Stamp
from protocol.wire.rows import NamePromise, Outcome, ProcessMark

Stance = Literal["known", "denied", "unsure", "superseded"]
Shortage = Literal["busy", "max-databases", "no-ports"]
Purpose = Literal["create", "sleep", "wake", "address", "rebuild", "replace", "rest", "drop"]

# --- nodes and their directories ------------------------------------------------------------------


class KnownNode(NamedTuple):
    """A known node, as the sender counts it. ``store`` and ``life``: its newest store that the
    sender knows, if any (P62). ``joined``: its store may be whole, so it may take part in decisions
    (P61)."""

    peer: str
    store: str
    life: int
    joined: bool


class AwayNode(NamedTuple):
    """A node that said goodbye, and in how many µs it wants to be back (R68)."""

    peer: str
    left: int


@frozen
class Heartbeat:
    """Broadcast by every node in every health interval, and sent directly to a peer that has just
    connected. Its size depends on the number of nodes, never on the number of databases.

    ``store``, ``created``, ``life``, ``promised``, ``trail`` and ``whole`` describe the sender's
    store, as its row does (P62). ``room``: how many more databases it could take. ``root``: the
    digest of its directory. ``syncing``: it promises nothing yet (P61). ``joining``: the nodes of
    ``known`` whose store was never whole. ``retired``: the nodes that operators retired (P64).

    ``process``: each process draws a new one. ``twin``: another process under the same peer id,
    which peers have reported to the sender (P63). ``addresses``: the multiaddrs at which it can be
    dialled. ``gateway``: where its gateway takes queries from other gateways (``host:port``, or
    empty). ``fingerprint``: the SHA-256 of the certificate that this gateway shows, also when it
    forwards a query.

    ``away``: the sender was told to stop, and wants to be back within so many µs. ``awaited``: the
    others that have said so to it, and are not back. ``decommissioning``: an operator takes it out
    of service (R68). ``zone`` and ``stored``: its ``node.zone``, and the bytes of all its replicas,
    for placement."""

    cluster: str
    store: str
    created: int
    known: tuple[str, ...]
    reachable: tuple[str, ...]
    room: int
    root: bytes
    syncing: bool
    addresses: tuple[str, ...] = ()
    gateway: str = ""
    fingerprint: bytes = b""
    life: int = 1
    process: str = ""
    promised: int = 0
    trail: tuple[ProcessMark, ...] = ()
    whole: bool = True
    joining: tuple[str, ...] = ()
    retired: tuple[str, ...] = ()
    twin: str = ""
    away: int = 0
    awaited: tuple[AwayNode, ...] = ()
    decommissioning: bool = False
    zone: str = ""
    stored: int = 0


@frozen
class DecommissionOrder:
    """Direct: an operator takes the receiver out of service, or wants it to stay (R68)."""

    begin: bool


@frozen
class Twin:
    """Broadcast, meant for ``peer``: the process ``process`` under your peer id speaks again,
    although another one had spoken since. That process names ``twin`` as the other one (P63)."""

    peer: str
    process: str
    twin: str


@frozen
class RollbackNotice:
    """Direct: the newest state of the receiver's store that the sender knows. If the store is
    behind that, it was rolled back (P62)."""

    store: str
    life: int
    process: str
    promised: int


class HighestPromise(NamedTuple):
    """The highest epoch that a member has promised for an incarnation, or has seen in use."""

    incarnation: str
    epoch: int


@frozen
class LostPromisesRequest:
    """Direct, to another member: what have you promised for these? The sender lost its own promises
    when its store was rolled back (P62)."""

    incarnations: tuple[str, ...]


@frozen
class LostPromisesResponse:
    """Direct: the answer, for those incarnations of which both nodes are members."""

    promises: tuple[HighestPromise, ...]


class Entry(NamedTuple):
    """One record of a leaf, without its contents. ``hash`` is the first 8 bytes of its digest."""

    incarnation: str
    hash: bytes


class SyncCursor(NamedTuple):
    """Where a round of an exchange begins: at this leaf, and after this internal name."""

    leaf: int = 0
    name: str = ""


SYNC_START: Final = SyncCursor()


@frozen
class SyncRequest:
    """Direct: these are the leaves of my digest tree; list what differs in yours.

    ``leaves``: those that are not empty, ascending, each as one byte for its number and 16 for the
    leaf. ``keys``: the same for the API keys. ``number``: the sender's count of rounds; all
    messages of this round carry it. The other fields describe the sender's store, as in a
    heartbeat. A sender whose store is not whole also receives the promises of names (P61)."""

    number: int
    leaves: bytes
    keys: bytes
    store: str
    life: int
    process: str
    promised: int
    trail: tuple[ProcessMark, ...]
    whole: bool
    cursor: SyncCursor = SYNC_START


@frozen
class SyncPage:
    """Direct: everything that the sender has in one leaf, with incarnations in (``after``,
    ``upto``]. An empty ``upto`` means to the end. The sender does not have what is missing from
    this range: it was dropped there, or never seen. The sender says which of the two when it is
    asked (P20)."""

    number: int
    page: int
    leaf: int
    after: str
    upto: str
    entries: tuple[Entry, ...]


@frozen
class SyncNames:
    """Direct, to a node whose store is not whole: promises of names. The receiver may once have
    given them itself (P10, P61)."""

    number: int
    page: int
    promises: tuple[NamePromise, ...]


@frozen
class SyncDone:
    """Direct: the round had ``pages`` pages, and all are sent. ``whole``: the sender's store is
    whole, so a listening node may count this directory. ``known``: the nodes that the sender
    counts; the receiver counts them too before it counts this answer. ``store`` and ``life``: the
    sender's own; they show whether its store can ever have been whole (P61). ``rest``: where the
    next round begins, or None if this was the last one."""

    number: int
    pages: int
    whole: bool
    store: str = ""
    life: int = 1
    known: tuple[KnownNode, ...] = ()
    rest: SyncCursor | None = None


@frozen
class SyncWant:
    """Direct, the result of comparing a page, in batches. ``want``: send me these. ``have``: I have
    these, and you did not list them. ``dropped``: you listed these, and I have seen them and hold
    them no more, so they are dropped (P20, F26)."""

    number: int
    batch: int
    want: tuple[str, ...]
    have: tuple[str, ...]
    dropped: tuple[str, ...]


@frozen
class SyncRecords:
    """Direct, in answer to one batch: the records, which of the others the sender wants in return,
    and which are dropped. With number 0: records that the receiver asked for, or of which the
    sender knows a newer version."""

    number: int
    batch: int
    records: tuple[Record, ...]
    want: tuple[str, ...]
    dropped: tuple[str, ...]


@frozen
class SyncKeys:
    """Direct: all API keys in the leaves that differ, as the sender knows them (P23)."""

    number: int
    page: int
    keys: tuple[ApiKey, ...]


@frozen
class KeyUpdate:
    """Broadcast: an API key was created or revoked (P23)."""

    key: ApiKey


@frozen
class SyncLimits:
    """Direct: the applications' limits in the leaves that differ. With number 0, a broadcast of
    those that an operator has just changed (R69)."""

    number: int
    page: int
    limits: tuple[AppLimit, ...]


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
    ``error`` says it in words.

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
    error: str = ""
    creation: Creation | None = None
    stored: Attempt | None = None
    record: Record | None = None
    higher: int = 0
    life: int = 1
    known: tuple[KnownNode, ...] = ()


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
class StoreCreation:
    """Direct, to every known node: store this birth under this attempt, durably, before the founder
    starts (P11). ``attempt`` is the birth's own, unless another coordinator carries the birth
    on."""

    creation: Creation
    attempt: Attempt


@frozen
class CreationStored:
    """Direct: the birth is stored under this attempt. Or it is refused, because the name is
    promised to an attempt with the number ``higher``. ``life`` and ``known`` are as in a
    :class:`CreateResponse`."""

    incarnation: str
    attempt: Attempt
    stored: bool
    higher: int = 0
    life: int = 1
    known: tuple[KnownNode, ...] = ()


@frozen
class StoreOutcome:
    """Direct, to each member, from the holder of the outcome's epoch: promise that epoch and store
    this outcome, durably, unless you have promised a newer epoch (P12)."""

    outcome: Outcome


@frozen
class OutcomeStored:
    """Direct: the outcome is stored. A member that refuses answers with how it stands instead
    (P4)."""

    incarnation: str
    epoch: int


@frozen
class LookupRequest:
    """Direct, to every known node: is there a database of this name? The answer is its record, or
    :class:`LookupMiss`. Nothing is promised (R23)."""

    token: str
    internal: str


@frozen
class LookupMiss:
    """Direct: this node has no record of the name. It is not ``sure`` if it has stored a birth of
    it, which may have been finished elsewhere (F203)."""

    token: str
    sure: bool


# --- drop -----------------------------------------------------------------------------------------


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


# --- members --------------------------------------------------------------------------------------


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

    ``token``: identifies this request and the ports that are reserved for it. ``offer``: the
    address of the sender's next rqlited. Its ``join`` is the join stamp of a copy that was begun
    and is not complete, or else 0."""

    incarnation: str
    token: str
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
    token: str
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
    | RollbackNotice
    | LostPromisesRequest
    | LostPromisesResponse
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
