"""The state of one node, as plain mutable values that only ``Node.step`` changes.

The values that are called *durable* are loaded from the store at boot. All others are lost when the
node's process ends, and some rules depend on that: a vote to hibernate, for example, must be void
after a restart (P32). Times are in µs on the node's monotonic clock.

After each start the node is *syncing*, and promises nothing, until it has merged the directories of
a majority.
"""

from __future__ import annotations

from collections import Counter
from typing import Literal

from attrs import Factory, define, field, frozen

from protocol import limits
from protocol.config import Config
from protocol.ids import Dot, Peer
from protocol.state.catalog import Catalog, SortedSet
from protocol.state.clocks import Context
from protocol.state.replica import Replica
from protocol.state.rounds import (
    Backoff,
    Balance,
    CreationRound,
    Dropping,
    Handover,
    Lease,
    ReconfigurationRound,
    Restoring,
    Task,
    UploadRound,
)
from protocol.timers import Timers
from protocol.wire.messages import (
    SYNC_START,
    Condition,
    Degradation,
    Load,
    Port,
    Shortage,
    SyncCursor,
)
from protocol.wire.records import ApiKey, AppLimit, Attempt, Membership, Record, Stamp
from protocol.wire.rows import Identity, Known, NamePromise, ProcessMark, UploadReceipt
from protocol.wire.versions import UNKNOWN, Versions
from protocol.workers import ReadSealed


@frozen
class OrphanedData:
    """A database directory on this node's disk that belongs to none of its replicas. ``since`` is
    when a scan first found it."""

    internal: str
    since: int


@define
class Pending:
    """A database that does not exist yet, and whose creation this node requests for the clients in
    ``waiters``."""

    app: str
    name: str
    attempt: Attempt
    begun: int = -1
    """When this node requested the creation, or -1 while the node is still syncing."""
    waiters: list[int] = Factory(list[int])

    @property
    def waits(self) -> bool:
        """Whether the creation has not been requested yet, because this node is still syncing."""
        return self.begun < 0


@define
class Seeking:
    """The requests of this node's clients that wait for a database on other nodes, because it
    hibernates or none of its members is live."""

    begun: int
    deadline: int
    epoch: int = 0
    """The epoch of the hibernation that this node has requested the members to end (P40), or 0 if
    it has requested no wake."""
    waiters: list[int] = Factory(list[int])
    readers: list[ReadSealed] = Factory(list[ReadSealed])
    """The workers' requests for a sealed replica that wait because the database has no members yet,
    while the cluster is being restored."""
    rejected_by: set[Peer] = Factory(set[Peer])
    """The members whose disks have had no room for the database during this wait."""


@define
class RoomWait:
    """A request that waits until there is a free slot of ``max_databases``, and the CPU time, to
    wake or create its database. ``shortage`` and ``detail`` are the error that it gets at
    ``deadline``."""

    app: str
    name: str
    since: int
    deadline: int
    shortage: Shortage = "busy"
    detail: str = ""
    queued: bool = True
    """Whether the request is in the queue. It is not while it is being retried."""
    not_before: int = 0
    """After a creation has found the other nodes full, it is not tried again before this time."""
    in_overload: bool = False
    """Whether the queue showed a lasting overload when the request arrived. If so, the request has
    a shorter deadline."""


@define
class Inquiry:
    """A lookup for one client, in which this node queries the others about a database name that it
    does not know."""

    request: int
    app: str
    name: str
    internal: str
    begun: int
    describes: bool = False
    """Whether the request is a ``DescribeDatabase``, which needs only the database's incarnation
    and token generation, and not a query."""
    answers: dict[str, bool] = Factory(dict[str, bool])
    """The nodes that have responded that they have no record of the name. The value is false if the
    node has stored a creation of it, and so cannot be sure that it does not exist."""


RevocationPhase = Literal["read", "reserve", "publish"]


@define
class Revocation:
    """A revocation of one database's tokens that this node coordinates (P24)."""

    request: int
    app: str
    incarnation: str
    deadline: int
    """The deadline of the current phase."""
    phase: RevocationPhase = "read"
    generation: int = 0
    """The token generation that this revocation is going to publish. It is above every reserved
    generation that the nodes have reported."""
    confirmed: set[Peer] = Factory(set[Peer])
    """The nodes that have completed the current phase."""


@define
class Exchange:
    """This node's progress in syncing its directory from one peer (anti-entropy). It lasts until
    all records that the peer has listed are compared, which takes several rounds if they are many.
    All fields except ``cursor`` and ``advanced`` describe the current round."""

    number: int
    begun: int
    pages: set[int] = Factory(set[int])
    """The numbers of the peer's pages that have arrived."""
    total: int | None = None
    """How many pages the peer has sent, or None until its ``SyncDone`` has arrived."""
    batches: dict[int, tuple[str, ...]] = Factory(dict[int, tuple[str, ...]])
    """For each ``SyncWant`` that the peer has not responded to yet, by its batch number, the
    incarnations whose records it has requested."""
    sent: int = 0
    whole: bool = False
    """Whether the peer has reported that its store has all promises that it ever made. Only then
    does its directory count towards this node's sync."""
    cursor: SyncCursor = SYNC_START
    """Where the current round begins. All that comes before it has been merged already, from a
    store that had lost no promises."""
    rest: SyncCursor | None = None
    advanced: int = 0
    """When the exchange last moved on to a further round. It is 0 if that has not happened, or if
    the exchange is queued."""
    queued: bool = False
    """Whether the next round is postponed until this node's exchange with another peer has ended,
    so that the same records are not fetched twice."""


@frozen
class Refused:
    """The versions of a node whose heartbeat was rejected because its release does not fit the
    cluster, and when that heartbeat arrived (P75)."""

    versions: Versions
    at: int


@define
class PeerView:
    """What another node has reported in its last heartbeat. ``last_seen`` is when that heartbeat
    arrived."""

    last_seen: int
    reachable: frozenset[Peer]
    gateway: str = ""
    fingerprint: bytes = b""
    syncing: bool = False
    """Whether the node is syncing, and so does not promise anything yet (P61)."""
    known: frozenset[Peer] = frozenset()
    process: str = ""
    """The random id of the process that sent the heartbeat. It changes with each start of that node
    (P63)."""
    twin: str = ""
    """If the sender suspects that a second process runs under its peer id, the id of that process.
    Otherwise it is empty (P63)."""
    former: str = ""
    """The id of the process that sent this peer's heartbeats before ``process`` did (P63)."""
    whole: bool = True
    """Whether the node's store has all promises that the node has ever made. That is false for a
    new store, or one that replaces a lost store, until it has synced (P61)."""
    decommissioning: bool = False
    zone: str = ""
    stored: int = 0
    """The bytes of all the node's replicas."""
    full: bool = False
    """Whether the node has reached ``max_databases``."""
    versions: Versions = UNKNOWN
    host: str = ""
    raft: int = 0
    """``host`` and ``raft`` are the node's Raft address."""
    blocked: dict[Peer, tuple[Port, ...]] = Factory(dict[Peer, tuple[Port, ...]])
    """The ports of other nodes to which the sender cannot connect."""
    spare: int = 1
    """The bytes that the node has free for further replicas."""
    load: Load | None = None
    slots: int = 0
    """The number of the node's free slots of ``max_databases``, plus the number of its awake
    replicas."""
    interval: int = 0
    leader_timeout: int = 0
    """``interval`` is the time between the node's heartbeats, and ``leader_timeout`` is how long it
    lets the check of a Raft leader take. Both are 0 if its release does not announce them."""


@define
class Unhealthy:
    """A period in which a node is unhealthy. It includes the *probation* after the node's recovery,
    during which no replica moves there (P78)."""

    since: int
    condition: Condition | None = None
    """What makes the node unhealthy. It is None during the probation, which ends at ``until``."""
    until: int = 0
    changed_at: int = 0
    """When the present condition began."""
    closed_ports: tuple[Port, ...] = ()
    """If the node is unhealthy because connections to or from it fail, the kinds of ports at which
    they do."""


@frozen
class OfferedSpace:
    """Disk space of ``size`` bytes that this node has reserved for a replica that it has offered to
    take. The offer expires at ``until``, or when the database's list of members no longer has the
    version ``stamp``."""

    size: int
    stamp: Stamp
    until: int


@define
class NodeState:
    """All the state of one node."""

    config: Config
    store: str = ""
    created: int = 0
    life: int = 1
    promised: int = 0
    trail: tuple[ProcessMark, ...] = ()
    whole: bool = False
    """Whether the store has all promises that this node has ever made. This field and the five
    before it are durable, and :class:`protocol.wire.rows.Identity` explains them."""
    entropy: bytes = b""
    process: str = ""
    """A random id of the node's current process, which is new after each start (P63)."""
    twin: str = ""
    """The id of a second process that peers have seen under this node's peer id, or empty (P63)."""
    workers: set[int] = Factory(set[int])
    records: dict[str, Record] = Factory(dict[str, Record])
    """The directory: the record of every database in the cluster, by incarnation. It is durable."""
    by_name: dict[str, list[str]] = Factory(dict[str, list[str]])
    """For each internal name, its incarnations that have not been dropped. A name has more than one
    only after a conflict, as when a cluster was split by hand (P15)."""
    context: Context = Factory(Context)
    names: dict[str, NamePromise] = Factory(dict[str, NamePromise])
    """This node's promises for the creation of database names, by internal name. They are
    durable."""
    replicas: dict[str, Replica] = Factory(dict[str, Replica])
    pending: dict[str, Pending] = Factory(dict[str, Pending])
    seeking: dict[str, Seeking] = Factory(dict[str, Seeking])
    """The waits of this node's clients for databases on other nodes, by incarnation."""
    room_waits: dict[int, RoomWait] = Factory(dict[int, RoomWait])
    """The requests whose wake or creation could not be admitted at once, by their number. An entry
    stays until its request is answered."""
    dropping: dict[str, Dropping] = Factory(dict[str, Dropping])
    """The drops that operators have ordered at this node, by incarnation."""
    restoring: dict[str, Restoring] = Factory(dict[str, Restoring])
    """The restores that operators have ordered at this node, by ``incarnation/key``."""
    reconfigurations: dict[str, ReconfigurationRound] = Factory(dict[str, ReconfigurationRound])
    """The reconfigurations that this node coordinates, by incarnation. The coordinator of a
    recovery needs no replica."""
    tasks: dict[int, Task] = Factory(dict[int, Task])
    """This node's unfinished work for the coordinators of reconfigurations, by the ``request``
    number in the effects that do the work."""
    orphans: dict[str, OrphanedData] = Factory(dict[str, OrphanedData])
    """The data on this node's disk that belongs to no replica, by incarnation."""
    forwarded: set[int] = Factory(set[int])
    """The unanswered requests whose queries came from other nodes' gateways. They are never
    forwarded again."""
    lookups: set[int] = Factory(set[int])
    """The unanswered requests that must not create their database if it does not exist (R23)."""
    inquiries: dict[str, Inquiry] = Factory(dict[str, Inquiry])
    creations: dict[str, CreationRound] = Factory(dict[str, CreationRound])
    leases: dict[str, Lease] = Factory(dict[str, Lease])
    """The slots of ``max_databases`` that this node has reserved for the new databases that it has
    offered to host, by internal name. They have nothing to do with read leases."""
    fetching: dict[str, tuple[int, Peer]] = Factory(dict[str, tuple[int, Peer]])
    """The new databases whose initial contents this node is fetching, by incarnation. Each value is
    the ``request`` number of the fetch, and the coordinator that waits for it."""
    timers: Timers = Factory(Timers)
    known: tuple[Peer, ...] = ()
    """The sorted peer ids of the cluster's nodes, including this one. A majority of the nodes is
    counted over these. They come from the stored rows in ``nodes``, and from ``config``."""
    nodes: dict[Peer, Known] = Factory(dict[Peer, Known])
    """The stored row of each other known node. A node becomes known by its own heartbeat, or when
    another node's message lists it."""
    retired: set[Peer] = Factory(set[Peer])
    """The nodes that were removed from the cluster for good. The set is durable (P64)."""
    decommissioning: bool = False
    """Whether this node is being decommissioned. The flag is durable (R68)."""
    stopping: bool = False
    stopping_since: int = 0
    """``stopping`` says whether the node has been requested to shut down, and this is the time of
    that request (R68)."""
    may_exit: bool = False
    """Whether the stopping node has handed over its leaders and waited for its clients, as far as
    it could, so that its process may exit (:mod:`protocol.dispatch.shutdown`)."""
    forgotten: dict[str, dict[Peer, int]] = Factory(dict[str, dict[Peer, int]])
    """The databases for which this node has lost its promises with an earlier store, by
    incarnation. Each value has the highest epoch that each other member has reported so far (P62).
    Only the keys are durable."""
    peers: dict[Peer, PeerView] = Factory(dict[Peer, PeerView])
    away: dict[Peer, int] = Factory(dict[Peer, int])
    """For each node in a planned stop, when it expects to be back (R68)."""
    down_since: dict[Peer, int] = Factory(dict[Peer, int])
    """For each known node that is down, when this node noticed that."""
    repairs: dict[str, ReconfigurationRound] = Factory(dict[str, ReconfigurationRound])
    """The reconfigurations that this node has begun in order to change a database's members without
    a wake (P69), by incarnation."""
    repair_window: int = limits.SLEEPER_REPAIRS
    """How many hibernating databases this node may repair, move or restore at a time. A backlog
    closes this window, and it then opens step by step."""
    repair_queue: list[str] = Factory(list[str])
    """The incarnations of the databases whose members this node is going to change by a
    reconfiguration, which are mostly hibernating ones. The last in the list is repaired next."""
    move_queue: list[tuple[str, Peer]] = Factory(list[tuple[str, Peer]])
    """The hibernating replicas that this node is going to give away until its next poll, each as
    its incarnation and its new node. The last in the list moves next."""
    rebalancing: Backoff = Factory(Backoff)
    """The wait before replicas may be rebalanced. It ends at ``until``, and begins again whenever
    the cluster's nodes change, or one of them is not healthy."""
    balance: Balance = Factory(Balance)
    handovers: dict[str, Handover] = Factory(dict[str, Handover])
    """The planned transfers of leadership from this node that are under way, by incarnation."""
    unreplicated: dict[str, Backoff] = Factory(dict[str, Backoff])
    """The hibernating databases of which this node is a member, but has no data, by incarnation.
    Each value says when the node next reports that to the other members."""
    uploads: dict[str, UploadRound] = Factory(dict[str, UploadRound])
    """The replicas whose logs may have writes that the bucket lacks, by incarnation."""
    receipts: dict[str, UploadReceipt] = Factory(dict[str, UploadReceipt])
    """How much of each replica's log is known to be in the bucket, by incarnation. This is
    durable."""
    evict_at_boot: int = 0
    """The time of the boot plus ``evict_after``. If a replica still has this time in ``evict_at``,
    nobody has used it since the boot."""
    evict_at: dict[str, int] = Factory(dict[str, int])
    """The queue of evictions to the bucket: for each incarnation, when it will have been unused for
    ``evict_after``. The earliest comes first."""
    evicting: set[str] = Factory(set[str])
    """The incarnations that this node has begun to evict to the bucket (H7)."""
    vanished: set[str] = Factory(set[str])
    """The incarnations of this node's hibernating replicas whose directories the last scan of the
    disk did not find."""
    unhealthy: dict[Peer, Unhealthy] = Factory(dict[Peer, Unhealthy])
    """The nodes that are unhealthy or on probation, this one included (P78)."""
    degraded: dict[Peer, Degradation] = Factory(dict[Peer, Degradation])
    """The nodes that have a gray failure, this one included (P82)."""
    outbreak_at: int = 0
    """The last time at which some node was unhealthy, and the healthy nodes were not a majority.
    The wait before an unhealthy node is replaced does not begin earlier than this."""
    rqlited_error: str = ""
    """Why rqlited cannot be started here, or empty."""
    blocked: dict[Peer, tuple[Port, ...]] = Factory(dict[Peer, tuple[Port, ...]])
    """For each other node with a port to which this node cannot connect, the kinds of those
    ports."""
    ports_checked: dict[Peer, str] = Factory(dict[Peer, str])
    """For each other node, the id of the process that was running there when this node last tried
    to connect to its ports."""
    offered: dict[str, OfferedSpace] = Factory(dict[str, OfferedSpace])
    """The disk space that this node has offered for replicas, by incarnation."""
    disk_short: bool = False
    """Whether the disk is below its reserve (P37)."""
    disk_exhausted: bool = False
    """Whether so little of the reserve is left that no member of a replicated database starts."""
    disk_spare: int = limits.BOUNDLESS
    """The free bytes of this node's disk above its reserve."""
    disk_stored: int = 0
    """The bytes of all replicas on this node."""
    versions: Versions = UNKNOWN
    """This node's release and protocol versions, of which ``prepared`` and ``active`` are durable
    (P75). Use a format of protocol version *n* only if ``versions.written >= n``."""
    refused: dict[Peer, Refused] = Factory(dict[Peer, Refused])
    rejected_peers: set[Peer] = Factory(set[Peer])
    """The nodes that were rejected because they belong to another cluster, or because this cluster
    has the maximum number of nodes. They are remembered so that each is logged only once."""
    syncing: bool = False
    sync_reason: str = ""
    """Why this node is still syncing, as last logged."""
    synced: set[Peer] = Factory(set[Peer])
    """The other nodes whose directories this node has merged completely since its boot (P61)."""
    witnesses: set[Peer] = Factory(set[Peer])
    """The peers that have not yet confirmed since the boot that this node's store was not rolled
    back. The starts of replicas wait briefly for them (P71)."""
    absent_witnesses: set[Peer] = Factory(set[Peer])
    """The other joined nodes from which no message has arrived since the boot. Each checks this
    node's store for a rollback when it returns."""
    unjoined: dict[Peer, str] = Factory(dict[Peer, str])
    """The nodes that have responded to a sync that they have not finished their own first sync. The
    value is the node's store id if that is its first store, and otherwise empty. A node on its
    first store cannot have voted yet, so this node's sync does not need it (P61)."""
    exchanges: dict[Peer, Exchange] = Factory(dict[Peer, Exchange])
    sync_rounds: int = 0
    dots: dict[Dot, list[str]] = Factory(dict[Dot, list[str]])
    """For each dot (a store id and the number of a creation), its incarnations that have not been
    dropped. A dot has more than one only if a store was cloned (P14)."""
    hashes: dict[str, int] = Factory(dict[str, int])
    """The hash of each record in the directory's Merkle tree, by incarnation."""
    in_leaf: dict[int, set[str]] = Factory(dict[int, set[str]])
    """The incarnations in each leaf of the directory's Merkle tree, by the leaf's number."""
    leaves: dict[int, int] = Factory(dict[int, int])
    """The hash of each leaf of the directory's Merkle tree that is not empty, by the leaf's
    number."""
    keys: dict[str, ApiKey] = Factory(dict[str, ApiKey])
    """Every API key ever known, even if revoked or expired, by SHA-256 in hex. Durable (P23)."""
    quotas: dict[str, AppLimit] = Factory(dict[str, AppLimit])
    """The limits of applications, by ``app/kind``. Durable (R69)."""
    revocations: dict[str, Revocation] = Factory(dict[str, Revocation])
    """The revocations of tokens that this node coordinates, by the ``round`` in their messages."""
    described: set[str] = Factory(set[str])
    """The incarnations that a gateway worker has looked up, and may have cached to check tokens.
    The workers must be notified when one of these is dropped (P24)."""
    history_grace: dict[str, int] = Factory(dict[str, int])
    """For each application whose size limit has changed, the time until which no history is deleted
    because of that limit, in case the new value was a typing error."""
    key_leaves: dict[int, int] = Factory(dict[int, int])
    """Like ``leaves``, for the Merkle tree of the API keys and the applications' limits."""
    root: bytes = b""
    """The cached root hash of the directory's Merkle tree. It is empty if a leaf has changed since
    it was computed."""
    runs: int = 0
    """A counter that gives each start of an rqlited its ``run`` number."""
    probes: int = 0
    """A counter that gives probes and other effects a unique number, which their outcomes
    repeat."""
    leader_checked_at: dict[Peer, int] = Factory(dict[Peer, int])
    """For each other node, when this node last began to check a Raft leader there. This node's own
    entry is when one of its leaders last checked its followers, and found no reason to step
    down."""
    last_message_at: dict[Peer, int] = Factory(dict[Peer, int])
    """When each other node's last message has arrived. It is recorded only while this node lags."""
    leases_requested: dict[Peer, int] = Factory(dict[Peer, int])
    """When this node has last requested a lease from each other node."""
    proofs: int = 0
    """A counter that gives a unique number to each ``CurrentRound``, and to each stage of a
    reconfiguration."""
    queued_starts: set[str] = Factory(set[str])
    """The incarnations of the replicas whose rqlited waits to be started (``process.queued``)."""
    lag_at: int = 0
    """When ``lag`` was last updated."""
    lag: int = 0
    """The average delay with which the engine has recently handled its timers (µs). It shows how
    overloaded this node is."""
    starting: set[str] = Factory(set[str])
    """The incarnations of the replicas whose starting rqlited counts against the limit of
    concurrent starts."""
    awake: set[str] = field(init=False, eq=False, repr=False, factory=set[str])
    """The incarnations of the replicas that have an rqlited process, or are about to have one. They
    count against ``max_databases`` (see :meth:`load`)."""
    incomplete: set[str] = field(init=False, eq=False, repr=False, factory=set[str])
    """The incarnations of the replicas that cannot serve, for example because their data is missing
    or damaged (``membership.lost``)."""
    of_app: Counter[str] = field(init=False, eq=False, repr=False, factory=Counter[str])
    """The number of replicas of each application."""
    alike: dict[Membership, SortedSet] = field(
        init=False, eq=False, repr=False, factory=dict[Membership, SortedSet]
    )
    """The incarnations of this node's replicas, grouped by their lists of members. A search for
    missing members examines each group once, and not each replica."""
    troubled: set[str] = field(init=False, eq=False, repr=False, factory=set[str])
    """The incarnations of replicas that may have a problem (``Replica.troubled``). Each replica
    that has one is in this set or in ``awake``, so the status need not walk all replicas. Code that
    causes a problem of a hibernating replica must add it here. The replica's next transition
    removes it if it is healthy by then."""
    catalog: Catalog = field(init=False, eq=False, repr=False, factory=Catalog)
    sorted_names: SortedSet = field(init=False, eq=False, repr=False, factory=SortedSet)
    """The keys of ``names`` in sorted order, so that a round of a directory sync can take a page of
    them without a scan."""

    def __attrs_post_init__(self) -> None:
        for internal in sorted(self.names):
            self.sorted_names.add(internal)
        for record in self.records.values():
            self.catalog.put(record)
        for replica in tuple(self.replicas.values()):
            self.add_replica(replica)

    @property
    def identity(self) -> Identity:
        """The store's ``identity`` row."""
        return Identity(
            self.config.peer,
            self.store,
            self.created,
            self.life,
            self.process,
            self.promised,
            self.trail,
            self.whole,
            self.decommissioning,
        )

    def put_name(self, promise: NamePromise) -> None:
        """Add this node's promise for the creation of a database name to ``names``, in place of any
        earlier promise for that name. A promise is never removed."""
        self.names[promise.internal] = promise
        self.sorted_names.add(promise.internal)

    def add_replica(self, replica: Replica) -> None:
        """Add a replica to this node's state, and to the indexes of its replicas."""
        self.of_app[replica.record.creation.app] += 1
        self.replicas[replica.incarnation] = replica
        self.alike.setdefault(replica.record.membership, SortedSet()).add(replica.incarnation)
        self.reindex(replica)

    def remove_replica(self, incarnation: str) -> None:
        self.of_app[self.replicas[incarnation].record.creation.app] -= 1
        self._unindex(self.replicas.pop(incarnation))
        self.awake.discard(incarnation)
        self.incomplete.discard(incarnation)
        self.troubled.discard(incarnation)
        self.vanished.discard(incarnation)
        self.queued_starts.discard(incarnation)
        self.starting.discard(incarnation)

    def renew(self, replica: Replica, record: Record) -> None:
        """Replace a replica's record with a newer one."""
        self._unindex(replica)
        replica.record = record
        self.alike.setdefault(record.membership, SortedSet()).add(replica.incarnation)

    def _unindex(self, replica: Replica) -> None:
        alike = self.alike[replica.record.membership]
        alike.discard(replica.incarnation)
        if not alike:
            del self.alike[replica.record.membership]

    def reindex(self, replica: Replica) -> None:
        """Update the indexes after a change to this replica, so that no step has to walk all
        replicas."""
        incarnation = replica.incarnation
        (self.awake.add if replica.awake else self.awake.discard)(incarnation)
        (self.incomplete.add if replica.membership.lost else self.incomplete.discard)(incarnation)
        (self.troubled.add if replica.troubled else self.troubled.discard)(incarnation)

    def heartbeat_interval(self, peer: Peer) -> int:
        """Return the time between two heartbeats of a node (µs). A node that has not announced its
        interval is assumed to have that of this one."""
        view = self.peers.get(peer)
        return view.interval if view is not None and view.interval else self.config.health_interval

    def living(self, internal: str) -> list[Record]:
        """Return the records of all databases with this internal name, including quarantined
        ones."""
        return [self.records[incarnation] for incarnation in self.by_name.get(internal, ())]

    def spare(self, without: str = "") -> int:
        """Return how many bytes of disk this node has for further replicas. That is the free space,
        less the reserve, the headroom for growth, and the space promised to offers and to copies in
        progress. Space that was promised to the incarnation ``without`` counts as free."""
        promised = {key: offer.size for key, offer in self.offered.items()}
        for key in self.incomplete:
            if self.replicas[key].membership.joining:
                promised[key] = self.replicas[key].membership.copy_size
        promised.pop(without, None)
        headroom = self.disk_stored // limits.HEADROOM
        return max(0, self.disk_spare - headroom - sum(promised.values()))

    def load(self) -> int:
        """Return how many slots of ``max_databases`` are taken: by the replicas that run or are
        about to, and by this node's offers to host new databases. Hibernating replicas take none.
        Every heartbeat needs this number, so it must be cheap to compute."""
        return len(self.awake) + len(self.leases)
