"""The state of one node, as plain mutable values that only ``Node.step`` changes.

Durable values are rebuilt from the store at boot. Invariants depend on the others ending with the
process: a vote, for example, must not outlive it (P32). Times are in µs on the node's clock.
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


@frozen
class OrphanedData:
    """Data on this node's disk that belongs to none of its replicas, and when that was noticed."""

    internal: str
    since: int


@define
class Pending:
    """A name for which clients of this node wait, and the attempt to create it."""

    app: str
    name: str
    attempt: Attempt
    begun: int = -1
    """When this node requested the creation, or -1 while the node is still syncing."""
    waiters: list[int] = Factory(list[int])

    @property
    def waits(self) -> bool:
        return self.begun < 0


@define
class Seeking:
    """A remote database for which local clients wait, because it sleeps or none of its members is
    live. This state is volatile."""

    begun: int
    deadline: int
    epoch: int = 0
    """The epoch of the sleep that the wake intent named (P40)."""
    waiters: list[int] = Factory(list[int])


@define
class RoomWait:
    """A request whose wake or creation waits for admission. This state is volatile."""

    app: str
    name: str
    since: int
    deadline: int
    shortage: Shortage = "busy"
    detail: str = ""
    queued: bool = True
    """Whether the request is in the queue. It is not while it is being retried."""
    not_before: int = 0
    in_overload: bool = False
    """Whether the request has found a standing queue, and so has a shorter deadline."""


@define
class Inquiry:
    """The lookup of an unknown name at the other nodes, for one client."""

    request: int
    app: str
    name: str
    internal: str
    begun: int
    describes: bool = False
    """Whether the client only wants the database to be described, and not opened."""
    answers: dict[str, bool] = Factory(dict[str, bool])
    """The nodes that do not know the name either, and whether each of them is sure."""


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
    """The new token generation, which is above every reserved generation that was read."""
    confirmed: set[Peer] = Factory(set[Peer])
    """The nodes that have completed the current phase."""


@define
class Exchange:
    """Anti-entropy with one peer, which lasts until everything that the peer has listed is
    compared. A large exchange has several rounds. All fields except ``cursor`` and ``advanced``
    describe the current round."""

    number: int
    begun: int
    pages: set[int] = Factory(set[int])
    total: int | None = None
    batches: dict[int, tuple[str, ...]] = Factory(dict[int, tuple[str, ...]])
    """The wanted incarnations of each batch whose response is outstanding, by its number."""
    sent: int = 0
    whole: bool = False
    """Whether the peer says that its store is whole."""
    cursor: SyncCursor = SYNC_START
    """Everything before this cursor has been merged from a whole store."""
    rest: SyncCursor | None = None
    advanced: int = 0
    """When the exchange last moved on to a further round. It is 0 if that has not happened, or if
    the exchange is queued."""
    queued: bool = False
    """Whether the next round waits for another exchange to end."""


@frozen
class Refused:
    """The versions announced by a node whose release does not fit the cluster, and when it
    announced them (P75)."""

    versions: Versions
    at: int


@define
class PeerView:
    """Another node's last heartbeat, and when it arrived."""

    last_seen: int
    reachable: frozenset[Peer]
    gateway: str = ""
    fingerprint: bytes = b""
    syncing: bool = False
    """Whether the node is syncing, and so does not promise anything yet (P61)."""
    known: frozenset[Peer] = frozenset()
    process: str = ""
    """The process that sent the heartbeat (P63)."""
    twin: str = ""
    """The process that the sender named as another one under the same peer id (P63)."""
    former: str = ""
    """The previous process under this peer id (P63)."""
    whole: bool = True
    """Whether the node's store has all that the cluster knew, which means that it is not new and
    was not lost (P61)."""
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
    """The node's free slots of ``max_databases``, and those that its awake replicas have."""
    interval: int = 0
    leader_timeout: int = 0
    """``interval`` and ``leader_timeout`` are 0 if the node's release does not announce them."""


@define
class Unhealthy:
    """A period in which a node is unhealthy, with the probation that follows it (P78)."""

    since: int
    condition: Condition | None = None
    """What makes the node unhealthy. It is None during the probation, which ends at ``until``."""
    until: int = 0
    changed_at: int = 0
    """When the present condition began."""
    closed_ports: tuple[Port, ...] = ()
    """The ports that are the cause of the condition, if any are."""


@frozen
class OfferedSpace:
    """Bytes that this node has offered for a replica, while the members had this ``stamp``."""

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
    """Whether the store holds all that this peer ever promised. Every field of
    :class:`protocol.wire.rows.Identity` is durable."""
    entropy: bytes = b""
    process: str = ""
    """The id of this process. Each process draws a new one (P63)."""
    twin: str = ""
    """Another process that peers have reported under this node's peer id, or empty (P63)."""
    workers: set[int] = Factory(set[int])
    records: dict[str, Record] = Factory(dict[str, Record])
    by_name: dict[str, list[str]] = Factory(dict[str, list[str]])
    """The living incarnations of each internal name. A name has more than one only after a split
    (P15)."""
    context: Context = Factory(Context)
    names: dict[str, NamePromise] = Factory(dict[str, NamePromise])
    replicas: dict[str, Replica] = Factory(dict[str, Replica])
    pending: dict[str, Pending] = Factory(dict[str, Pending])
    seeking: dict[str, Seeking] = Factory(dict[str, Seeking])
    """By incarnation: the databases of other nodes for which clients of this node wait."""
    room_waits: dict[int, RoomWait] = Factory(dict[int, RoomWait])
    """The requests that have found no slot, by request, until each is answered."""
    dropping: dict[str, Dropping] = Factory(dict[str, Dropping])
    """The drops that operators have ordered at this node, by incarnation."""
    restoring: dict[str, Restoring] = Factory(dict[str, Restoring])
    """The restores that operators have ordered at this node, by ``incarnation/key``."""
    reconfigurations: dict[str, ReconfigurationRound] = Factory(dict[str, ReconfigurationRound])
    """The reconfigurations that this node coordinates, by incarnation. The coordinator of a
    recovery needs no replica."""
    tasks: dict[int, Task] = Factory(dict[int, Task])
    """The tasks that are under way, by the ``request`` of their effects."""
    orphans: dict[str, OrphanedData] = Factory(dict[str, OrphanedData])
    """The data on this node's disk that belongs to no replica, by incarnation."""
    forwarded: set[int] = Factory(set[int])
    """Open requests from other nodes' gateways. They are never forwarded again."""
    lookups: set[int] = Factory(set[int])
    """Unanswered requests for which no database is created (R23)."""
    inquiries: dict[str, Inquiry] = Factory(dict[str, Inquiry])
    creations: dict[str, CreationRound] = Factory(dict[str, CreationRound])
    leases: dict[str, Lease] = Factory(dict[str, Lease])
    """The slots that are reserved for this node's offers, by internal name."""
    fetching: dict[str, tuple[int, Peer]] = Factory(dict[str, tuple[int, Peer]])
    """For the incarnation of each creation, the request that fetches its origin, and its
    coordinator."""
    timers: Timers = Factory(Timers)
    known: tuple[Peer, ...] = ()
    """The nodes over which a creation's majority is counted, sorted. They are durable, or come from
    ``config``."""
    nodes: dict[Peer, Known] = Factory(dict[Peer, Known])
    """The rows of the other known nodes: those that sent a heartbeat, or were named in one."""
    retired: set[Peer] = Factory(set[Peer])
    """The nodes that were removed from the cluster for good. The set is durable (P64)."""
    decommissioning: bool = False
    """Whether this node is being decommissioned. The flag is durable (R68)."""
    stopping: bool = False
    stopping_since: int = 0
    """Whether this process was told to stop, and when (R68)."""
    may_exit: bool = False
    """Whether it has finished preparing for that (:mod:`protocol.dispatch.shutdown`)."""
    forgotten: dict[str, dict[Peer, int]] = Factory(dict[str, dict[Peer, int]])
    """For each incarnation whose promises were lost with an earlier store, the promises
    that the other members have reported (P62). The keys are durable."""
    peers: dict[Peer, PeerView] = Factory(dict[Peer, PeerView])
    away: dict[Peer, int] = Factory(dict[Peer, int])
    """For each node in a planned stop, when it expects to be back (R68)."""
    down_since: dict[Peer, int] = Factory(dict[Peer, int])
    """For each known node that is down, when this node noticed that."""
    repairs: dict[str, ReconfigurationRound] = Factory(dict[str, ReconfigurationRound])
    """The reconfigurations that this node has begun to change members (P69), by incarnation."""
    repair_queue: list[str] = Factory(list[str])
    """The hibernating databases that wait for such a repair. The last in the list is repaired
    next."""
    rebalancing: Backoff = Factory(Backoff)
    """Rebalancing may begin at ``until``, if the nodes are still the same then."""
    balance: Balance = Factory(Balance)
    handovers: dict[str, Handover] = Factory(dict[str, Handover])
    """The handovers that are under way, by incarnation."""
    unreplicated: dict[str, Backoff] = Factory(dict[str, Backoff])
    """For each sleeping database of which this node is a member without data, when the node next
    reports that."""
    uploads: dict[str, UploadRound] = Factory(dict[str, UploadRound])
    receipts: dict[str, UploadReceipt] = Factory(dict[str, UploadReceipt])
    """The uploads and their receipts are both kept by incarnation. The receipts are durable."""
    evict_at_boot: int = 0
    """The value in ``evict_at`` of the replicas that nobody has used since the boot."""
    evict_at: dict[str, int] = Factory(dict[str, int])
    """For each incarnation, when it will have been unused for ``evict_after``. The earliest comes
    first."""
    evicting: set[str] = Factory(set[str])
    """The incarnations whose eviction this node has begun (H7)."""
    vanished: set[str] = Factory(set[str])
    """Databases that sleep here, and whose data the last scan of the disk did not find."""
    unhealthy: dict[Peer, Unhealthy] = Factory(dict[Peer, Unhealthy])
    """The nodes that are unhealthy or on probation, this one included (P78)."""
    degraded: dict[Peer, Degradation] = Factory(dict[Peer, Degradation])
    """The nodes that have a gray failure, this one included (P82)."""
    outbreak_at: int = 0
    """When some nodes were last unhealthy, and the healthy ones were no majority."""
    rqlited_error: str = ""
    """Why rqlited cannot be started here, or empty."""
    blocked: dict[Peer, tuple[Port, ...]] = Factory(dict[Peer, tuple[Port, ...]])
    """The ports of other nodes to which this one cannot connect. No entry is empty."""
    ports_checked: dict[Peer, str] = Factory(dict[Peer, str])
    """For each other node, the process whose ports this one has last tried."""
    offered: dict[str, OfferedSpace] = Factory(dict[str, OfferedSpace])
    """The disk space that this node has offered for replicas, by incarnation."""
    disk_short: bool = False
    """Whether the disk is below its reserve (P37)."""
    disk_exhausted: bool = False
    """Whether so little of the reserve is left that no member of a replicated database starts."""
    disk_spare: int = limits.BOUNDLESS
    disk_stored: int = 0
    versions: Versions = UNKNOWN
    """``prepared`` and ``active`` are durable (P75). Use a format of protocol version *n* only if
    ``versions.written >= n``."""
    refused: dict[Peer, Refused] = Factory(dict[Peer, Refused])
    rejected_peers: set[Peer] = Factory(set[Peer])
    """The nodes that were rejected because they belong to another cluster, or exceed the limit.
    Each is logged once."""
    syncing: bool = False
    sync_reason: str = ""
    """Why this node is still syncing, as last logged."""
    synced: set[Peer] = Factory(set[Peer])
    """Nodes whose directories this process has merged (P61)."""
    witnesses: set[Peer] = Factory(set[Peer])
    """The nodes for which starts still wait, because they have not checked this store since the
    boot (P71)."""
    absent_witnesses: set[Peer] = Factory(set[Peer])
    """The joined nodes that have sent no message since the boot."""
    unjoined: dict[Peer, str] = Factory(dict[Peer, str])
    """For each node that responded that it has not joined, its store, if that is the node's first
    store (P61)."""
    exchanges: dict[Peer, Exchange] = Factory(dict[Peer, Exchange])
    sync_rounds: int = 0
    dots: dict[Dot, list[str]] = Factory(dict[Dot, list[str]])
    """The living incarnations of each dot. A dot has more than one only if a store was cloned
    (P14)."""
    hashes: dict[str, int] = Factory(dict[str, int])
    in_leaf: dict[int, set[str]] = Factory(dict[int, set[str]])
    """The incarnations in each leaf of the digest tree."""
    leaves: dict[int, int] = Factory(dict[int, int])
    """The leaves of the digest tree that are not empty."""
    keys: dict[str, ApiKey] = Factory(dict[str, ApiKey])
    """Every API key ever known, even if revoked or expired, by SHA-256 in hex. Durable (P23)."""
    quotas: dict[str, AppLimit] = Factory(dict[str, AppLimit])
    """The limits of applications, by ``app/kind``. Durable (R69)."""
    revocations: dict[str, Revocation] = Factory(dict[str, Revocation])
    """The revocations that this node coordinates, by their ``round``."""
    described: set[str] = Factory(set[str])
    """The living incarnations that a gateway worker has looked up, so that it must learn of their
    drop (P24)."""
    history_grace: dict[str, int] = Factory(dict[str, int])
    """For each application, until when its new size limit does not apply to its histories."""
    key_leaves: dict[int, int] = Factory(dict[int, int])
    """The leaves of the digest tree of the API keys."""
    root: bytes = b""
    """The digest of all leaves. It is empty if a leaf has changed since, and must then be computed
    again."""
    runs: int = 0
    probes: int = 0
    leader_checked_at: dict[Peer, int] = Factory(dict[Peer, int])
    """For each other node, when the last check of one of its leaders has begun. For this node, when
    one of its leaders has last found its followers in order."""
    last_message_at: dict[Peer, int] = Factory(dict[Peer, int])
    """When each other node's last message has arrived. It is recorded only while this node lags."""
    leases_requested: dict[Peer, int] = Factory(dict[Peer, int])
    """When this node has last requested a lease from each other node."""
    proofs: int = 0
    queued_starts: set[str] = Factory(set[str])
    """The replicas with ``process.queued``."""
    lag_at: int = 0
    """When ``lag`` was last updated."""
    lag: int = 0
    """How late this node has recently been with its own work, on average."""
    starting: set[str] = Factory(set[str])
    """The replicas whose start holds an admission slot."""
    awake: set[str] = field(init=False, eq=False, repr=False, factory=set[str])
    """The replicas that count against ``max_databases`` (see :meth:`load`)."""
    incomplete: set[str] = field(init=False, eq=False, repr=False, factory=set[str])
    """The replicas that cannot serve (``membership.lost``)."""
    of_app: Counter[str] = field(init=False, eq=False, repr=False, factory=Counter[str])
    """The number of replicas of each application."""
    alike: dict[Membership, SortedSet] = field(
        init=False, eq=False, repr=False, factory=dict[Membership, SortedSet]
    )
    """The replicas by their members, so that a search for missing members need not walk all."""
    troubled: set[str] = field(init=False, eq=False, repr=False, factory=set[str])
    """Together with ``awake``, this set covers every replica that is ``Replica.troubled``. Code
    that makes a hibernating replica troubled adds it here. The replica's next transition removes it
    if it is healthy."""
    catalog: Catalog = field(init=False, eq=False, repr=False, factory=Catalog)
    sorted_names: SortedSet = field(init=False, eq=False, repr=False, factory=SortedSet)
    """The keys of ``names``, so that a round of anti-entropy need not scan them all."""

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
        """Add the promise of a name, or replace the earlier one. A promise is never removed."""
        self.names[promise.internal] = promise
        self.sorted_names.add(promise.internal)

    def add_replica(self, replica: Replica) -> None:
        """Make this node a member of the database."""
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
        return [self.records[incarnation] for incarnation in self.by_name.get(internal, ())]

    def spare(self, without: str = "") -> int:
        """Return the bytes for further replicas: what is free after the reserve, the headroom, the
        offers and the copies in progress. Space that was promised to the incarnation ``without``
        counts as free."""
        promised = {key: offer.size for key, offer in self.offered.items()}
        for key in self.incomplete:
            if self.replicas[key].membership.joining:
                promised[key] = self.replicas[key].membership.copy_size
        promised.pop(without, None)
        headroom = self.disk_stored // limits.HEADROOM
        return max(0, self.disk_spare - headroom - sum(promised.values()))

    def load(self) -> int:
        """Return the number that counts against ``max_databases``: the replicas that run or are
        about to, and the open offers. Sleeping replicas cost only disk. Every heartbeat needs this
        number, so it must be cheap to compute."""
        return len(self.awake) + len(self.leases)
