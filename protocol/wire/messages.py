"""All messages between nodes, one frozen class for each. Fields are positional on the wire.

Each message names its attempt, incarnation or epoch, so a late, repeated or reordered one has no
effect. The sender is never a field: it is the peer that signed. A *broadcast* goes to
every node, a *direct* message to one. A node handles its messages to itself within the same step.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from attrs import frozen

from protocol.wire.records import (
    ApiKey,
    AppLimit,
    Attempt,
    Creation,
    Generation,
    LogEnd,
    Member,
    Origin,
    Position,
    Record,
    Stamp,
)
from protocol.wire.rows import Accepted, NamePromise, ProcessMark
from protocol.wire.versions import UNKNOWN, Versions

Stance = Literal["known", "denied", "unsure", "superseded"]
Shortage = Literal["busy", "max-databases"]
Purpose = Literal["sleep", "wake", "rebuild", "replace", "rest", "drop", "reconfigure"]

# --- nodes and their directories ------------------------------------------------------------------


class KnownNode(NamedTuple):
    """A node that the sender counts. ``store`` and ``life`` describe its newest known store, if any
    (P62). ``joined`` means that its store may be whole, so that it may take part in decisions
    (P61)."""

    peer: str
    store: str
    life: int
    joined: bool


class AwayNode(NamedTuple):
    """A node that announced a planned stop, and in how many µs it expects to be back (R68)."""

    peer: str
    left: int


ConditionKind = Literal["rqlited", "disk", "raft-ports"]


@frozen
class Condition:
    """Why a live node cannot host replicas (P78). ``reason`` is for people."""

    kind: ConditionKind
    reason: str


@frozen
class Heartbeat:
    """Broadcast in every health interval, and sent directly to a peer that has just connected. Its
    size depends on the number of nodes, never on the number of databases.

    - ``store``, ``created``, ``life``, ``promised``, ``trail``, ``whole``: its store's identity
      (P62).
    - ``known``: the nodes that it counts. ``reachable``: those that are live for it. ``joining``:
      those whose store was never whole. ``retired``: those that operators retired (P64).
    - ``root``: the digest of its directory. ``syncing``: it promises nothing yet (P61).
    - ``process``: a random id of this process. ``twin``: another one under the same peer id (P63).
    - ``addresses``: its multiaddrs. ``gateway``: ``host:port`` for forwarded queries, or empty.
      ``fingerprint``: the SHA-256 of that gateway's certificate, as a server and as a client.
    - ``away``: it is stopping, and expects to be back within this many µs. ``awaited``: others that
      have announced the same, and are not back. ``decommissioning``: it is leaving for good (R68).
    - ``versions``: its release and protocol versions (P75). So that every release can read them, a
      heartbeat only grows at its end, and the codec ignores further fields.
    - ``room``: free slots for databases. ``zone``: its ``node.zone``. ``stored``: bytes of
      replicas.
    - ``host``, ``raft``: its Raft address (P79). ``unhealthy``: its own verdict (P78). ``blocked``:
      the nodes to whose Raft port it cannot connect, as indexes into ``known``. ``spare``: the
      bytes that it has for further replicas, after those that it has promised.
    """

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
    versions: Versions = UNKNOWN
    zone: str = ""
    stored: int = 0
    host: str = ""
    unhealthy: Condition | None = None
    blocked: tuple[int, ...] = ()
    spare: int = 1
    raft: int = 0


@frozen
class DecommissionOrder:
    """Direct: an operator begins or cancels the decommissioning of the receiver (R68)."""

    begin: bool


@frozen
class Twin:
    """Broadcast, meant for ``peer``: ``process`` has sent a heartbeat under its id again, after
    another process had. ``twin`` is the other process, as ``process`` names it (P63)."""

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
    generation: int = 1


@frozen
class LostPromisesRequest:
    """Direct, to the other members: the sender's store was rolled back, so it requests their
    highest promises for these incarnations (P62)."""

    incarnations: tuple[str, ...]


@frozen
class LostPromisesResponse:
    """Direct: the highest promises, for the incarnations of which both nodes are members."""

    promises: tuple[HighestPromise, ...]


@frozen
class KeepAsideOrder:
    """Direct, from a member whose data directory was rolled back: it has served the database
    without the receiver, which keeps its own past aside and is rebuilt (P71). ``join`` is the
    receiver's join stamp in ``generation``."""

    incarnation: str
    generation: int
    join: int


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
    """Direct: begins a round of anti-entropy. The receiver lists the leaves in which it differs.

    ``leaves``: the non-empty leaves of the digest tree, ascending, each as one byte for its number
    and 16 for its hash. ``keys``: the same for API keys. ``number``: identifies the round in all
    its messages. The other fields describe the sender's store, as in a heartbeat. A sender whose
    store is not whole also receives the promises of names (P61).
    """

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
    """Direct: the sender's records in one leaf, with incarnations in (``after``, ``upto``]. An
    empty ``upto`` means to the end. A missing one was dropped there, or never seen; the response to
    a `SyncWant` says which (P20)."""

    number: int
    page: int
    leaf: int
    after: str
    upto: str
    entries: tuple[Entry, ...]


@frozen
class SyncNames:
    """Direct, to a node whose store is not whole: promises of names that it may have lost (P10,
    P61)."""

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
    """Direct: one batch of the differences in a page. ``want``: records to send. ``have``: records
    that only the sender has. ``dropped``: listed ones that it has seen and no longer has (P20)."""

    number: int
    batch: int
    want: tuple[str, ...]
    have: tuple[str, ...]
    dropped: tuple[str, ...]


@frozen
class SyncRecords:
    """Direct, in response to one batch: the records, those that the sender wants in return, and
    those that are dropped. With ``number`` 0: records that the receiver wanted, or has in an older
    version."""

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
class TokenGenerationRequest:
    """Direct, to every known node: store this record, and respond with the token generation that
    you have then. ``round`` identifies one revocation (P24)."""

    round: str
    record: Record


@frozen
class TokenGenerationResponse:
    """Direct: the token generation and the reserved one that the sender has stored. A syncing node
    sends none (P24)."""

    round: str
    generation: int
    reserved: int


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
    asleep: bool = False
    """If true, the database hibernates at first, so it needs no slot of ``max_databases``."""


@frozen
class CreateResponse:
    """Direct, to the coordinator: what the sender knows about the name (P10), and its offer.

    - ``stance``: *known*: ``record`` is a living incarnation. *denied*: it knows none, and durably
      promises the name to this attempt. *unsure*: it is syncing. *superseded*: it has promised the
      name to attempt number ``higher``.
    - ``creation``: one that is already stored for the name, last under the attempt ``stored``.
    - ``room``: its free slots. Without an offer, ``shortage`` and ``error`` give the reason; an
      unhealthy node has only the latter.
    - ``life``: the number of the sender's store. ``known``: the other nodes that it counts. The
      coordinator adds them to its own before it counts the response (P11).
    """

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
class CreateFailed:
    """Direct, to the requesters: this attempt has failed, and the name is free again."""

    attempt: Attempt
    app: str
    name: str
    problem: str
    detail: str


@frozen
class FetchOrigin:
    """Direct, to the chosen members: fetch this creation's origin from ``sources``, or from the
    bucket. It is repeated until they have responded (H6)."""

    creation: Creation
    sources: tuple[str, ...]


@frozen
class OriginFetched:
    """Direct: the sender holds the origin durably, unless there is an ``error``."""

    incarnation: str
    error: str = ""


@frozen
class StoreCreation:
    """Direct, to every known node: store this creation durably. It is final once a majority has
    (P11). ``attempt`` is the creation's own, unless another coordinator has resumed it."""

    creation: Creation
    attempt: Attempt


@frozen
class CreationStored:
    """Direct: the creation is stored, or rejected because the name is promised to attempt number
    ``higher``. ``life`` and ``known`` are as in `CreateResponse`."""

    incarnation: str
    attempt: Attempt
    stored: bool
    higher: int = 0
    life: int = 1
    known: tuple[KnownNode, ...] = ()


@frozen
class LookupRequest:
    """Direct, to every known node: is there a database of this name? The response is its record, or
    `LookupMiss`. Nothing is promised (R23)."""

    token: str
    internal: str


@frozen
class LookupMiss:
    """Direct: the sender has no record of the name. It is not ``sure`` if it has stored a creation
    of it, which may have been committed elsewhere."""

    token: str
    sure: bool


# --- drop -----------------------------------------------------------------------------------------


@frozen
class DropRequest:
    """Direct, to a member: coordinate an operator's drop of this database (R8)."""

    incarnation: str
    until: int = 0
    """The value from that member's :class:`DropCheck`, or 0 before the check."""


@frozen
class DropCheck:
    """Direct, to the node that requested a drop: is the operator still waiting?"""

    incarnation: str
    until: int
    """The response is valid until this time (µs, on the sender's clock)."""


@frozen
class PrepareDrop:
    """Direct, to each member, under a promised epoch: stop rqlited and do not restart it (R8)."""

    incarnation: str
    epoch: int
    until: int = 0
    """The value from that member's :class:`PrepareDropCheck`, or 0 before the check."""


@frozen
class PrepareDropCheck:
    """Direct, in response to a `PrepareDrop`: is this drop still under way?"""

    incarnation: str
    epoch: int
    until: int
    """The response is valid until this time (µs, on the sender's clock)."""


@frozen
class DropPrepared:
    """Direct: the sender's rqlited has exited, and the drop is durably prepared there (R8)."""

    incarnation: str
    epoch: int


@frozen
class Dropped:
    """Broadcast: this incarnation no longer exists. Its record is deleted, and its dot stays in the
    context (P20)."""

    incarnation: str


# --- reports --------------------------------------------------------------------------------------


@frozen
class RecordUpdate:
    """Broadcast: the new version of a record."""

    record: Record


# --- members --------------------------------------------------------------------------------------


@frozen
class ReplicaStatus:
    """Direct: the state of the sender's replica. It is the response to a request or a stale
    message, and part of every rejection (P4).

    - ``promised``: its highest promised epoch. ``record``: the newest that it has.
    - ``state``: its lifecycle state, or ``absent`` if it has no replica and can have none.
    - ``slept``: the epoch of its current sleep or prepared drop (R8); 0 when awake.
    - ``ready``: it has passed a strong read.
    """

    incarnation: str
    promised: int
    state: str
    slept: int = 0
    ready: bool = False
    record: Record | None = None


@frozen
class ReplicaStatusRequest:
    """Direct, to members: requests their `ReplicaStatus`. A member sends it when it has stopped for
    a sleep that no record confirms, or when it runs alone (P33)."""

    incarnation: str


@frozen
class StoreMembers:
    """Direct, to each member: store this new list of members, unless a newer epoch is promised
    (P6)."""

    record: Record


@frozen
class MembersStored:
    """Direct: the new list is stored durably, or rejected with the sender's status (P4, P6)."""

    incarnation: str
    epoch: int
    stored: bool
    status: ReplicaStatus | None = None


@frozen
class JoinRequest:
    """Direct, to each other member: the sender has no usable data, and requests to join (P54).

    ``token`` identifies the request. ``offer``: the sender's Raft address. Its
    ``join`` is the join stamp of an incomplete replica, or 0.
    """

    incarnation: str
    token: str
    offer: Member
    stamp: int = 0
    """The join stamp that the sender has in its own list of members."""


@frozen
class JoinOrder:
    """Direct, in response to a `JoinRequest`: join as the member that this record names (P51, P53).

    It is sent only after the receiver's former node id has left the Raft configuration. The replica
    has caught up once it has applied ``index``, as the leader had then. It needs ``size`` bytes.
    """

    record: Record
    token: str
    index: int
    size: int = 0


@frozen
class CurrentRequest:
    """Direct, to each member: is the database still asleep under the seal of this epoch? ``stamp``:
    that of the newest members that the sender knows (P35)."""

    incarnation: str
    number: int
    epoch: int
    stamp: Stamp


@frozen
class CurrentResponse:
    """Direct, in response to a `CurrentRequest` of that ``number``."""

    incarnation: str
    number: int
    asleep: bool


@frozen
class WakeProgress:
    """Broadcast by a member whose slow start makes progress. It restarts all wake deadlines."""

    incarnation: str


@frozen
class ReplacementNeeded:
    """Broadcast by the Raft leader's node: requests offers to replace a member (R44). ``size``:
    bytes of disk that a new replica needs."""

    incarnation: str
    size: int = 0


@frozen
class ReplacementOffer:
    """Direct, in response to a `ReplacementNeeded`. ``host``: that of the sender's Raft
    port; ``room``: how many databases it could take, or 0."""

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
    """Direct, in response to a `PreVoteRequest`: the sender does not lead. ``votes``: its
    rqlited is running. ``leader``: the member that it follows, or empty if it knows none or cannot
    reach it. With ``token`` 0 it answers no request: the sender leaves the lead to others."""

    incarnation: str
    token: int
    votes: bool
    leader: str = ""


# --- epochs ---------------------------------------------------------------------------------------


@frozen
class PromiseRequest:
    """Direct, to each member: durably promise this epoch to the sender. ``stamp``: that of the
    members that the sender knows. A member that knows newer ones rejects the request (P1)."""

    incarnation: str
    epoch: int
    purpose: Purpose
    stamp: Stamp


@frozen
class PromiseResponse:
    """Direct: the epoch is granted or rejected, in both cases with the sender's status (P4)."""

    incarnation: str
    epoch: int
    granted: bool
    status: ReplicaStatus
    abstains: bool = False
    """If true, the sender has lost its data and its promises, so it can neither grant nor reject
    the epoch."""


# --- sleep ----------------------------------------------------------------------------------------


@frozen
class IdleUpdate:
    """Direct, to the lowest eligible member: whether the database is idle at the sender, that is,
    no query has passed its gates or reached rqlite directly for long enough."""

    incarnation: str
    epoch: int
    idle: bool


@frozen
class SleepProposal:
    """Direct, to each member: close the gates, drain the queries in flight, then vote (P30)."""

    incarnation: str
    epoch: int


@frozen
class SleepVote:
    """Direct, to the coordinator: the sender's gates are closed and drained; or a veto, with its
    reason and the sender's status. One veto forbids the sleep (P31). ``absent``: neither, because
    the sender has no replica that a client could use."""

    incarnation: str
    epoch: int
    granted: bool
    leader: bool = False
    reason: str = ""
    absent: bool = False
    status: ReplicaStatus | None = None


@frozen
class SealRequest:
    """Direct, once all have voted. First with ``index`` -1, to the Raft leader's node: make a
    strong read and return the applied index. Then with that index, to all: return a digest of the
    data once it is applied (P34). ``thorough``: hash the rows, not the bytes of the file."""

    incarnation: str
    epoch: int
    index: int
    thorough: bool = False


@frozen
class SealResponse:
    """Direct, to the coordinator: the applied index (-1: unknown) and the digest of the data, which
    is empty in response to the strong read (P34)."""

    incarnation: str
    epoch: int
    index: int
    digest: bytes = b""
    thorough: bool = False


@frozen
class SleepCommit:
    """Direct, to each member: stop, if this process voted for this epoch and has promised no higher
    one (P32). ``index``: the seal's applied index, or -1 for a sleep without a seal. ``conflict``:
    there is none because no majority of the replicas has equal data (P38)."""

    incarnation: str
    epoch: int
    index: int
    conflict: bool = False


@frozen
class SleepAbort:
    """Direct, to each member: the sleep is aborted, so reopen the gates and fence its epoch (P3).
    ``odd``: members whose data has diverged (P38)."""

    incarnation: str
    epoch: int
    reason: str
    odd: tuple[str, ...] = ()


@frozen
class SleepReport:
    """Direct, to the coordinator: the sender has observed the exit of its rqlited (P33, P34)."""

    incarnation: str
    epoch: int
    clean: bool
    applied: int


@frozen
class HistoryUploaded:
    """Direct, to each member: the bucket has all writes up to here, so nobody need upload them."""

    incarnation: str
    through: Position


@frozen
class SleepRequest:
    """Direct, to each member: let this database sleep early, once nobody has used it for ``idle``
    µs. The sender needs its room, or an operator wants it."""

    incarnation: str
    idle: int


# --- wake -----------------------------------------------------------------------------------------


@frozen
class WakeIntent:
    """Broadcast by any node: end the sleep of this epoch, and no other (P40)."""

    incarnation: str
    epoch: int


# --- reconfiguration ------------------------------------------------------------------------------


@frozen
class Goal:
    """What the next generation shall be."""

    origin: Origin | None = None
    """The contents of the next generation. None means the contents at the end of the current
    generation."""
    members: tuple[str, ...] = ()
    """The members of the next generation. If this is empty, they are the members that have
    joined."""
    evict: bool = False
    """If true, the next generation's members keep no files. This is ignored if any member has
    bootstrapped the current generation (H7)."""
    sources: tuple[str, ...] = ()
    """The nodes that have the origin's history, besides the members."""
    key: str = ""
    """An operator's idempotency key, under which the record gets a receipt."""
    recovers: bool = False
    """If true, this is a recovery, which proceeds without a majority (P68)."""
    bucket: Position | None = None
    """In a recovery, this is the newest position that the bucket has."""
    unless_after: Position | None = None
    """The origin is ignored if the newest log ends after this position."""


@frozen
class RestoreRequest:
    """Direct, to the coordinator, repeatedly: an operator waits for this restore or recovery."""

    incarnation: str
    goal: Goal
    until: int = 0
    """The value from the coordinator's :class:`RestoreCheck`, or 0 before the check."""


@frozen
class RestoreCheck:
    """Direct, in response: is the operator still waiting? The response is valid ``until`` then (µs,
    the sender's clock). ``working``: members are fetching or reading for it."""

    incarnation: str
    key: str
    until: int
    working: bool


@frozen
class RestoreFailed:
    """Direct, to the operator's node: it cannot be done."""

    incarnation: str
    key: str
    problem: str
    detail: str


@frozen
class PrefetchRequest:
    """Direct, to old and new members: fetch this generation's origin, if any, from ``sources``, and
    offer an address. ``token`` identifies one stage of one coordinator, here and below."""

    record: Record
    token: str
    generation: Generation | None
    sources: tuple[str, ...]


@frozen
class PrefetchResponse:
    """Direct. ``has_log``: the sender would count in the fence. ``awake``: it runs the database."""

    incarnation: str
    token: str
    offer: Member
    has_log: bool
    awake: bool
    error: str = ""


@frozen
class FenceRequest:
    """Direct, to each member: store this fenced record, stop, promise ``epoch`` (0: a recovery has
    none), and report. ``links``: if the generation was never bootstrapped, fetch its origin."""

    record: Record
    token: str
    epoch: int
    links: bool


@frozen
class FenceResponse:
    """Direct: the sender's rqlited has exited for good, and its log ends at ``end`` (H5).

    ``rejected``: it has promised a later epoch, or knows newer members. ``has_log``: it has lost
    neither its log nor its promises, so it counts for the majority.
    """

    incarnation: str
    token: str
    rejected: bool
    has_log: bool
    end: LogEnd | None
    promised: int
    accepted: Accepted | None


@frozen
class AcceptRequest:
    """Direct, to old and new members: fetch what ``successor`` needs, then accept it (H4)."""

    record: Record
    token: str
    epoch: int
    successor: Record
    sources: tuple[str, ...]


@frozen
class AcceptResponse:
    """Direct. ``accepted``: durably. ``holds``: the sender can bootstrap the successor (H6)."""

    incarnation: str
    token: str
    rejected: bool
    accepted: bool
    holds: bool
    error: str = ""


@frozen
class Reconfiguring:
    """Direct: the sender is still at work. From a member it names the request's ``token``. From the
    coordinator, with an empty one, it keeps the members from taking over."""

    incarnation: str
    token: str


Message = (
    CreateRequest
    | CreateResponse
    | CreateSuperseded
    | StoreCreation
    | CreationStored
    | FetchOrigin
    | OriginFetched
    | CreateFailed
    | LookupRequest
    | LookupMiss
    | DropRequest
    | DropCheck
    | PrepareDropCheck
    | PrepareDrop
    | DropPrepared
    | Dropped
    | RecordUpdate
    | ReplicaStatus
    | ReplicaStatusRequest
    | PromiseRequest
    | PromiseResponse
    | StoreMembers
    | MembersStored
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
    | HistoryUploaded
    | WakeIntent
    | RestoreRequest
    | RestoreCheck
    | RestoreFailed
    | PrefetchRequest
    | PrefetchResponse
    | FenceRequest
    | FenceResponse
    | AcceptRequest
    | AcceptResponse
    | Reconfiguring
    | WakeProgress
    | PreVoteRequest
    | PreVoteResponse
    | Heartbeat
    | DecommissionOrder
    | Twin
    | RollbackNotice
    | LostPromisesRequest
    | LostPromisesResponse
    | KeepAsideOrder
    | SyncRequest
    | SyncPage
    | SyncNames
    | SyncDone
    | SyncWant
    | SyncRecords
    | SyncKeys
    | SyncLimits
    | KeyUpdate
    | TokenGenerationRequest
    | TokenGenerationResponse
)
