"""All messages between nodes, one frozen class for each. Fields are positional on the wire.

A message that can decide something names its attempt, incarnation or epoch, so a late, repeated or
reordered one has no effect. The sender is never a field: it is the peer that signed. A *broadcast*
goes to every node, and any other message to one. A node handles its messages to itself within the
same step.
"""

from __future__ import annotations

from typing import Annotated, ClassVar, Final, Literal, NamedTuple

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
from protocol.wire.versions import UNKNOWN, Since, Versions

Stance = Literal["known", "denied", "unsure", "superseded"]
Shortage = Literal["busy", "max-databases"]
Purpose = Literal["sleep", "wake", "rebuild", "replace", "rest", "drop", "reconfigure"]

# --- nodes and their directories ------------------------------------------------------------------


class KnownNode(NamedTuple):
    """A node that the sender counts as part of the cluster. ``store`` and ``life`` describe its
    newest known store, if there is one (P62). ``joined`` means that its store may be whole, so that
    it may take part in decisions (P61)."""

    peer: str
    store: str
    life: int
    joined: bool


class AwayNode(NamedTuple):
    """A node that has announced a planned stop. It expects to be back in ``left`` µs (R68)."""

    peer: str
    left: int


class Load(NamedTuple):
    """How many replicas are ``awake`` on a node, and how many of those are ``leaders``.
    ``long_running`` counts the leaders whose databases are in use, and have been awake for
    ``rebalance_after``. It is None until the node has seen all nodes healthy for as long."""

    awake: int
    leaders: int
    long_running: int | None


ConditionKind = Literal["rqlited", "disk", "raft-ports"]
Port = Literal["raft", "gateway"]
"""The ports of a node that its peers need: ``node.raft_port`` and ``gateway.internal_listen``. The
port for messages needs no check, because a node that no message reaches is down."""


@frozen
class Condition:
    """The reason why a live node cannot host replicas (P78). ``reason`` says it in words. The kind
    ``raft-ports`` stands for any closed port, because older releases can read no further kind."""

    kind: ConditionKind
    reason: str


@frozen
class Heartbeat:
    """A node broadcasts this in every health interval, and sends it to a peer that has just
    connected. Its size depends on the number of nodes, never on the number of databases.

    - ``store``, ``created``, ``life``, ``promised``, ``trail`` and ``whole`` identify the sender's
      store (P62).
    - ``known`` lists the nodes that the sender counts, and ``reachable`` those that are live for
      it. ``joining`` lists those whose store was never whole, and ``retired`` those that operators
      have retired (P64).
    - ``root`` is the digest of the sender's directory. While it is ``syncing``, the sender promises
      nothing (P61).
    - ``process`` is a random id of the sender's process, and ``twin`` is the id of another process
      under the same peer id (P63).
    - ``addresses`` are the sender's multiaddrs. ``gateway`` is the ``host:port`` for forwarded
      queries, or empty. ``fingerprint`` is the SHA-256 of the certificate that the gateway uses as
      a server and as a client.
    - If ``away`` is not 0, the sender is stopping, and expects to be back within that many µs.
      ``awaited`` lists the other nodes that have announced a stop and are not back. A sender that
      is ``decommissioning`` is leaving for good (R68).
    - ``versions`` has the sender's release and protocol versions (P75). So that every release can
      read them, a heartbeat only grows at its end, and the codec ignores further fields. So a new
      field is sent even before an upgrade is finalized.
    - ``room`` is the number of free slots for databases, and ``zone`` is the setting ``node.zone``.
      The sender's replicas take ``stored`` bytes, and it has ``spare`` bytes for further replicas,
      after those that it has promised.
    - ``host`` and ``raft`` are the sender's Raft address (P79). ``unhealthy`` is its own verdict on
      its health (P78). ``blocked`` lists the nodes to whose Raft port it cannot connect, as indexes
      into ``known``.
    - ``load`` counts the sender's awake replicas and leaders.
    - ``interval`` is the time until the sender's next heartbeat, and this one is valid for three
      times as long (R45). ``leader_timeout`` is the sender's setting of that name. Both are in µs,
      and 0 if its release does not announce them.
    - ``blocked_gateways`` is like ``blocked``, for the ports of forwarded queries. If the sender is
      unhealthy because of closed ports, ``closed_ports`` names them. If its release does not
      announce that, it is the Raft port.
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
    load: Annotated[Load | None, Since(4)] = None
    interval: Annotated[int, Since(5)] = 0
    leader_timeout: Annotated[int, Since(5)] = 0
    blocked_gateways: Annotated[tuple[int, ...], Since(5)] = ()
    closed_ports: Annotated[tuple[Port, ...], Since(5)] = ()


Degradation = Literal["hung-disk", "slow-disk", "cut-off", "broken-link", "unresponsive"]


@frozen
class HealthReport:
    """A node sends this to each peer about once a second, without waiting for its disk (P82).

    A sync of the sender's disk takes ``sync_time`` µs, and ``degraded`` is its verdict on itself.
    The reports of the ``unreachable`` nodes no longer arrive there. The ``blamed`` nodes should
    step back, because each has a broken link to another node that the sender reaches. The sender
    counts as degraded if its next report takes longer than ``valid_for`` µs."""

    SINCE: ClassVar[int] = 4

    sync_time: int
    valid_for: int
    degraded: Degradation | None = None
    unreachable: tuple[str, ...] = ()
    blamed: tuple[str, ...] = ()


@frozen
class DecommissionOrder:
    """An operator's node sends this to begin or cancel the decommissioning of the receiver
    (R68)."""

    begin: bool


@frozen
class Twin:
    """A node broadcasts this to notify ``peer`` that two processes use its id: ``process`` has sent
    a heartbeat again, after another process had sent one. ``twin`` is the other process, as
    ``process`` names it (P63)."""

    peer: str
    process: str
    twin: str


@frozen
class RollbackNotice:
    """A node sends this to a peer, with the newest state of the peer's store that it knows. If the
    store is behind that state, it was rolled back (P71) or lost (P62)."""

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
    """A node whose store was lost sends this to the other members of these incarnations, to
    request their highest promises (P62)."""

    incarnations: tuple[str, ...]


@frozen
class LostPromisesResponse:
    """A member responds to a `LostPromisesRequest` with its highest promises, for the incarnations
    of which both nodes are members."""

    promises: tuple[HighestPromise, ...]


class Entry(NamedTuple):
    """One record of a leaf, without its contents. ``hash`` is the first 8 bytes of the record's
    digest."""

    incarnation: str
    hash: bytes


class SyncCursor(NamedTuple):
    """The place where a round of an exchange begins: at this leaf, and after this internal name."""

    leaf: int = 0
    name: str = ""


SYNC_START: Final = SyncCursor()


@frozen
class SyncRequest:
    """A node sends this to a peer to begin a round of anti-entropy. The receiver then lists the
    leaves in which it differs.

    ``number`` identifies the round in all its messages. ``leaves`` has the non-empty leaves of the
    digest tree in ascending order, each as one byte for its number and 16 for its hash. ``keys``
    has the same for API keys. The other fields describe the sender's store, as in a heartbeat. A
    sender whose store is not whole also receives the promises of names (P61).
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
    """A node responds to a `SyncRequest` with these pages. Each lists its records in one leaf whose
    incarnations are in (``after``, ``upto``], where an empty ``upto`` means the end of the leaf. A
    record that is missing was either dropped or never seen, and the response to a `SyncWant` says
    which (P20)."""

    number: int
    page: int
    leaf: int
    after: str
    upto: str
    entries: tuple[Entry, ...]


@frozen
class SyncNames:
    """A node sends this page to a peer whose store is not whole. It has the promises of names that
    the peer may have lost (P10, P61)."""

    number: int
    page: int
    promises: tuple[NamePromise, ...]


@frozen
class SyncDone:
    """A node sends this when it has sent all ``pages`` pages of a round.

    If the sender's store is ``whole``, a syncing node may count this directory. Before it does so,
    it adds the nodes in ``known`` to those that it counts. ``store`` and ``life`` show whether the
    sender's store can ever have been whole (P61). The next round begins at ``rest``, which is None
    if this round was the last.
    """

    number: int
    pages: int
    whole: bool
    store: str = ""
    life: int = 1
    known: tuple[KnownNode, ...] = ()
    rest: SyncCursor | None = None


@frozen
class SyncWant:
    """A node responds to a `SyncPage` with its differences, in batches. It requests the records in
    ``want``, and offers those in ``have``, which the page lacks. ``dropped`` lists the page's
    records that it has seen and no longer has (P20)."""

    number: int
    batch: int
    want: tuple[str, ...]
    have: tuple[str, ...]
    dropped: tuple[str, ...]


@frozen
class SyncRecords:
    """A node responds to a `SyncWant` with as many of the requested records as fit, and the
    receiver requests the others again. It also lists the records that it wants in return, and those
    that are dropped. If ``number`` is 0, the message has records that the receiver wanted, or has
    in an older version."""

    number: int
    batch: int
    records: tuple[Record, ...]
    want: tuple[str, ...]
    dropped: tuple[str, ...]


@frozen
class SyncKeys:
    """A node sends this page with all the API keys that it knows in the leaves that differ
    (P23)."""

    number: int
    page: int
    keys: tuple[ApiKey, ...]


@frozen
class KeyUpdate:
    """A node broadcasts this when it has created or revoked an API key (P23)."""

    key: ApiKey


@frozen
class TokenGenerationRequest:
    """A node that revokes a database's tokens sends this to every known node. The receiver stores
    the record, and responds with the token generation that it has then. ``round`` identifies one
    revocation (P24)."""

    round: str
    record: Record


@frozen
class TokenGenerationResponse:
    """A node responds to a `TokenGenerationRequest` with the token generation and the reserved
    generation that it has stored. A syncing node does not respond (P24)."""

    round: str
    generation: int
    reserved: int


@frozen
class SyncLimits:
    """A node sends this page with the applications' limits in the leaves that differ. With
    ``number`` 0, it broadcasts the limits that an operator has just changed (R69)."""

    number: int
    page: int
    limits: tuple[AppLimit, ...]


# --- creation -------------------------------------------------------------------------------------


@frozen
class CreateRequest:
    """A node broadcasts this when its client has used a name that it does not know. The attempt
    names the coordinator that the node expects (R40)."""

    attempt: Attempt
    app: str
    name: str
    replication_factor: int
    asleep: bool = False
    """If true, the database hibernates at first, so it needs no slot of ``max_databases``."""


@frozen
class CreateResponse:
    """A node responds to a `CreateRequest` by sending the coordinator what it knows about the name
    (P10), and its offer.

    - ``stance`` is *known* if ``record`` is a living incarnation of the name. It is *denied* if the
      sender knows none, and durably promises the name to this attempt. It is *unsure* if the sender
      is syncing, and *superseded* if the sender has promised the name to attempt number ``higher``.
    - ``creation`` is a creation that the sender has already stored for the name, most recently
      under the attempt ``stored``.
    - ``room`` is the number of the sender's free slots. If there is no offer, ``shortage`` and
      ``error`` give the reason. An unhealthy node sets only ``error``.
    - ``life`` is the number of the sender's store, and ``known`` lists the other nodes that it
      counts. The coordinator adds them to its own before it counts the response (P11).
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
    """The coordinator sends this to the requesters if the name is promised to an attempt with the
    number ``higher``. If that attempt creates nothing either, the next one needs a still higher
    number (P10)."""

    app: str
    name: str
    higher: int


@frozen
class CreateFailed:
    """The coordinator sends this to the requesters if the attempt has failed. The name is then free
    again."""

    attempt: Attempt
    app: str
    name: str
    problem: str
    detail: str


@frozen
class FetchOrigin:
    """The coordinator sends this to the chosen members until they have responded. They fetch the
    creation's origin from ``sources``, or from the bucket (H6)."""

    creation: Creation
    sources: tuple[str, ...]


@frozen
class OriginFetched:
    """A member responds to a `FetchOrigin` with this. It holds the origin durably, unless there is
    an ``error``."""

    incarnation: str
    error: str = ""


@frozen
class StoreCreation:
    """The coordinator requests every known node to store this creation durably. The creation is
    final once a majority has stored it (P11). ``attempt`` is the creation's own attempt, unless
    another coordinator has resumed it."""

    creation: Creation
    attempt: Attempt


@frozen
class CreationStored:
    """A node responds to a `StoreCreation` with this. It has either stored the creation, or
    rejected it because the name is promised to attempt number ``higher``. ``life`` and ``known``
    are as in `CreateResponse`."""

    incarnation: str
    attempt: Attempt
    stored: bool
    higher: int = 0
    life: int = 1
    known: tuple[KnownNode, ...] = ()


@frozen
class LookupRequest:
    """A node sends this to every known node, to find out whether a database of this name exists.
    The response is the database's record, or a `LookupMiss`. Nothing is promised (R23)."""

    token: str
    internal: str


@frozen
class LookupMiss:
    """A node responds to a `LookupRequest` with this if it has no record of the name. It is not
    ``sure`` if it has stored a creation of the name, which may have been committed elsewhere."""

    token: str
    sure: bool


# --- drop -----------------------------------------------------------------------------------------


@frozen
class DropRequest:
    """An operator's node requests a member to coordinate the drop of this database (R8)."""

    incarnation: str
    until: int = 0
    """The value from that member's :class:`DropCheck`, or 0 before the check."""


@frozen
class DropCheck:
    """A member responds to a `DropRequest` with this, to check that the operator is still
    waiting."""

    incarnation: str
    until: int
    """The response is valid until this time (µs, on the sender's clock)."""


@frozen
class PrepareDrop:
    """The coordinator of a drop sends this to each member, under a promised epoch. The member stops
    its rqlited, and does not restart it (R8)."""

    incarnation: str
    epoch: int
    until: int = 0
    """The value from that member's :class:`PrepareDropCheck`, or 0 before the check."""


@frozen
class PrepareDropCheck:
    """A member responds to a `PrepareDrop` with this, to check that the drop is still under way."""

    incarnation: str
    epoch: int
    until: int
    """The response is valid until this time (µs, on the sender's clock)."""


@frozen
class DropPrepared:
    """A member notifies the coordinator that its rqlited has exited, and that it has durably
    prepared the drop (R8)."""

    incarnation: str
    epoch: int


@frozen
class Dropped:
    """A node broadcasts this when it drops an incarnation, and sends it to a peer that has missed
    the drop. The receiver deletes the record, whose dot stays in the context (P20)."""

    incarnation: str


# --- reports --------------------------------------------------------------------------------------


@frozen
class RecordUpdate:
    """A node broadcasts this when it has written a new version of a record, and sends it to a peer
    that needs the record."""

    record: Record


# --- members --------------------------------------------------------------------------------------


@frozen
class ReplicaStatus:
    """A member reports the state of its replica with this. It is the response to a request or to a
    stale message, and part of every rejection (P4).

    - ``promised`` is the highest epoch that the sender has promised, and ``record`` is the newest
      record that it has.
    - ``state`` is the replica's lifecycle state, or ``absent`` if the sender has no replica and can
      have none.
    - ``slept`` is the epoch of the replica's current sleep or prepared drop (R8). It is 0 while the
      replica is awake.
    - ``ready`` means that the replica has found a leader since its start.
    """

    incarnation: str
    promised: int
    state: str
    slept: int = 0
    ready: bool = False
    record: Record | None = None


@frozen
class ReplicaStatusRequest:
    """A member requests the `ReplicaStatus` of other members, for example when it has stopped for a
    sleep that no record confirms, or when it runs alone (P33)."""

    incarnation: str


@frozen
class StoreMembers:
    """The Raft leader's node requests each member to store this new list of members. A member that
    has promised a newer epoch rejects it (P6)."""

    record: Record


@frozen
class MembersStored:
    """A member responds to a `StoreMembers` with this. It has either stored the list durably, or
    rejected it and added its status (P4, P6)."""

    incarnation: str
    epoch: int
    stored: bool
    status: ReplicaStatus | None = None


@frozen
class JoinRequest:
    """A member that has no usable data sends this to each other member, to request to join (P54).

    ``token`` identifies the request. ``offer`` has the sender's Raft address, and its ``join`` is
    the join stamp of an incomplete replica, or 0.
    """

    incarnation: str
    token: str
    offer: Member
    stamp: int = 0
    """The join stamp that the sender has in its own list of members."""


@frozen
class JoinOrder:
    """The Raft leader's node responds to a `JoinRequest` with this. The receiver joins as the
    member that the record names (P51, P53).

    The order is sent only after the receiver's former node id has left the Raft configuration. The
    replica has caught up once it has applied ``index``, as the leader had then. The replica needs
    ``size`` bytes of disk.
    """

    record: Record
    token: str
    index: int
    size: int = 0


@frozen
class CurrentRequest:
    """A member sends this to each other member, to check that the database is still asleep under
    the seal of this epoch. ``stamp`` is that of the newest list of members that the sender knows
    (P35)."""

    incarnation: str
    number: int
    epoch: int
    stamp: Stamp


@frozen
class CurrentResponse:
    """A member responds to the `CurrentRequest` of this ``number``, and says whether it is still
    asleep."""

    incarnation: str
    number: int
    asleep: bool


@frozen
class LeaseRequest:
    """A node requests a lease for all databases that it leads (P80). ``at`` is the sender's time,
    which only the sender interprets."""

    at: int


@frozen
class LeaseResponse:
    """The response to the `LeaseRequest` with this ``at``. The sender follows the requester in
    these ``databases``, and promises to support no other candidate in them for a while. Each is
    named by its incarnation and the stamp of its members. A long list takes several responses."""

    at: int
    databases: tuple[str, ...]


@frozen
class Following:
    """With each heartbeat, a node sends this to each node that its replicas have as their leader.
    For each database that the receiver does not lead, it sends a `PreVoteResponse`."""

    incarnations: tuple[str, ...]


@frozen
class WakeProgress:
    """A member broadcasts this while its slow start makes progress. The receivers restart their
    wake deadlines."""

    incarnation: str


@frozen
class MoveRequest:
    """A follower's node sends this to its leader's, to have its replica moved to ``target``."""

    SINCE: ClassVar[int] = 4

    incarnation: str
    target: str


@frozen
class ReplacementNeeded:
    """The Raft leader's node broadcasts this to request offers for a new replica (R44). That
    replica needs ``size`` bytes of disk."""

    incarnation: str
    size: int = 0


@frozen
class ReplacementOffer:
    """A node that is not a member responds to a `ReplacementNeeded` with this. ``host`` is the host
    of its Raft port. ``room`` is the number of databases that it could take, or 0."""

    incarnation: str
    host: str
    room: int


@frozen
class TransferRequest:
    """A leader's node sends this to the member that should succeed it, which then holds a
    pre-vote. The leader supports that only while it admits no query."""

    SINCE: ClassVar[int] = 4

    incarnation: str


@frozen
class PreVoteRequest:
    """A member sends this to all members before it starts a Raft election. ``token`` identifies the
    round. ``leader`` is the member that the sender follows and suspects, or empty if it knows
    none.

    If ``token`` is 0, the message requests nothing, and says that the sender campaigns."""

    incarnation: str
    token: int
    leader: str = ""


@frozen
class PreVoteResponse:
    """A member responds to a `PreVoteRequest` with this, unless it goes on leading. ``votes`` means
    that its rqlited is running. ``leader`` is the member that it follows, or to which it has
    made a promise. It is empty if there is none, or if a check of that leader has failed.

    If ``token`` is 0, the message responds to no request, and says that the sender
    does not lead."""

    incarnation: str
    token: int
    votes: bool
    leader: str = ""


# --- epochs ---------------------------------------------------------------------------------------


@frozen
class PromiseRequest:
    """A coordinator requests each member to promise this epoch to it durably. ``stamp`` is that of
    the list of members that the sender knows. A member that knows a newer list rejects the request
    (P1)."""

    incarnation: str
    epoch: int
    purpose: Purpose
    stamp: Stamp


@frozen
class PromiseResponse:
    """A member responds to a `PromiseRequest` by granting or rejecting the epoch. In both cases it
    adds its status (P4)."""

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
    """A member notifies the lowest eligible member whether the database is idle on its node. The
    database is idle if no query has passed its gates, or reached rqlited directly, for long
    enough."""

    incarnation: str
    idle: bool


@frozen
class SleepProposal:
    """The coordinator proposes a sleep to each member. The member closes its gates, drains the
    queries in flight, and then votes (P30)."""

    incarnation: str
    epoch: int


@frozen
class SleepVote:
    """A member responds to a `SleepProposal` with its vote. If the vote is ``granted``, the
    member's gates are closed and drained. Otherwise it is a veto, with a reason and the member's
    status, and one veto forbids the sleep (P31). A member that is ``absent`` neither grants nor
    vetoes, because it has no replica that a client could use."""

    incarnation: str
    epoch: int
    granted: bool
    leader: bool = False
    reason: str = ""
    absent: bool = False
    status: ReplicaStatus | None = None


@frozen
class SealRequest:
    """The coordinator sends this twice, once all members have voted (P34).

    The first request has ``index`` -1, and goes to the Raft leader's node, which makes a strong
    read and returns the applied index. The second has that index, and goes to all members, which
    return a digest of their data once they have applied the index.
    """

    incarnation: str
    epoch: int
    index: int


@frozen
class SealResponse:
    """A member responds to a `SealRequest` with its applied index, or -1 if that is unknown, and
    with the digest of its data. The response to the first request has no digest (P34)."""

    incarnation: str
    epoch: int
    index: int
    digest: bytes = b""


@frozen
class SleepCommit:
    """The coordinator sends this to each member when the sleep is decided. The member stops if this
    very process has voted for the epoch, and has promised no higher one (P32). ``index`` is the
    seal's applied index, or -1 for a sleep without a seal. ``conflict`` means that there is no seal
    because no majority of the replicas has equal data (P38)."""

    incarnation: str
    epoch: int
    index: int
    conflict: bool = False


@frozen
class SleepAbort:
    """The coordinator sends this to each member when it aborts a sleep. The member reopens its
    gates, and fences the epoch (P3). ``odd`` lists the members whose data has diverged (P38)."""

    incarnation: str
    epoch: int
    reason: str
    odd: tuple[str, ...] = ()


@frozen
class SleepReport:
    """A member notifies the coordinator that it has observed the exit of its rqlited (P33, P34)."""

    incarnation: str
    epoch: int
    clean: bool
    applied: int


@frozen
class HistoryUploaded:
    """A member notifies each other member that the bucket has all writes up to this position, so
    that none of them uploads those writes again."""

    incarnation: str
    through: Position


@frozen
class SleepRequest:
    """A node requests each member to let this database sleep early, once nobody has used it for
    ``idle`` µs. The sender needs the database's slot, or an operator wants the sleep."""

    incarnation: str
    idle: int


# --- wake -----------------------------------------------------------------------------------------


@frozen
class WakeIntent:
    """Any node may broadcast this to wake a database. It ends the sleep of this epoch, and no other
    (P40)."""

    incarnation: str
    epoch: int


# --- reconfiguration ------------------------------------------------------------------------------


@frozen
class Goal:
    """A description of the generation that a reconfiguration should begin."""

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
    """An operator's node sends this to the coordinator, and repeats it for as long as the operator
    waits for this restore or recovery."""

    incarnation: str
    goal: Goal
    until: int = 0
    """The value from the coordinator's :class:`RestoreCheck`, or 0 before the check."""


@frozen
class RestoreCheck:
    """The coordinator responds to a `RestoreRequest` with this, to check that the operator is still
    waiting. The response to the check is valid until ``until`` (µs, on the sender's clock).
    ``working`` means that members are fetching or reading data for the restore."""

    incarnation: str
    key: str
    until: int
    working: bool


@frozen
class RestoreFailed:
    """The coordinator notifies the operator's node that the restore or recovery cannot be done."""

    incarnation: str
    key: str
    problem: str
    detail: str


@frozen
class PrefetchRequest:
    """The coordinator sends this to the old and the new members. The receiver fetches the
    generation's origin, if it has one, from ``sources``, and offers an address. In all messages of
    a reconfiguration, ``token`` identifies one stage of one coordinator."""

    record: Record
    token: str
    generation: Generation | None
    sources: tuple[str, ...]


@frozen
class PrefetchResponse:
    """A node responds to a `PrefetchRequest` with its address, or with an ``error``. ``has_log``
    means that it would count in the fence, and ``awake`` that it runs the database."""

    incarnation: str
    token: str
    offer: Member
    has_log: bool
    awake: bool
    error: str = ""


@frozen
class FenceRequest:
    """The coordinator sends this to each member. The member stores the fenced record, stops,
    promises ``epoch``, and reports the end of its log. The epoch is 0 in a recovery, which has
    none. If ``links`` is true and the generation was never bootstrapped, the member also fetches
    its origin."""

    record: Record
    token: str
    epoch: int
    links: bool


@frozen
class FenceResponse:
    """A member responds to a `FenceRequest` when its rqlited has exited for good. Its log ends at
    ``end`` (H5).

    The request is ``rejected`` if the member has promised a later epoch, or knows a newer list of
    members. ``has_log`` means that the member has lost neither its log nor its promises, so that it
    counts for the majority.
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
    """The coordinator sends this to the old and the new members. The receiver fetches what
    ``successor`` needs, and then accepts it (H4)."""

    record: Record
    token: str
    epoch: int
    successor: Record
    sources: tuple[str, ...]


@frozen
class AcceptResponse:
    """A node responds to an `AcceptRequest` with this. ``accepted`` means that it has durably
    accepted the successor, and ``holds`` that it can bootstrap it (H6)."""

    incarnation: str
    token: str
    rejected: bool
    accepted: bool
    holds: bool
    error: str = ""


@frozen
class Reconfiguring:
    """A node sends this to say that it is still at work on a reconfiguration. A member sends it to
    the coordinator, with the ``token`` of the request. The coordinator sends it with an empty
    token, to keep the members from taking over."""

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
    | LeaseRequest
    | LeaseResponse
    | Following
    | HealthReport
    | MoveRequest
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
    | TransferRequest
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
    | TokenGenerationRequest
    | TokenGenerationResponse
)
