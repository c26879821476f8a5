"""All the state of one node, as plain mutable values.

Only ``Node.step`` changes them. Some values are durable: a node rebuilds them at boot from the rows
in its store. The others end with the process, and laws depend on that: a vote, for example, must
not outlive its process (P32). Each class says which of its values are durable."""

from __future__ import annotations

from collections import Counter

from attrs import Factory, define, field, frozen

from protocol import limits
from protocol.config import Config
from protocol.ids import Dot, Peer
from protocol.state.catalog import Catalog, SortedSet
from protocol.state.clocks import Context
from protocol.state.replica import Replica
from protocol.state.rounds import (
    Backoff,
    CreationRound,
    Dropping,
    Lease,
)
from protocol.timers import Timers
from protocol.wire.messages import SYNC_START, SyncCursor
from protocol.wire.records import ApiKey, AppLimit, Attempt, Membership, Record
from protocol.wire.rows import Identity, Known, NamePromise, ProcessMark


@frozen
class OrphanedData:
    """Data in this node's data directory that belongs to none of its replicas. ``since``: when it
    was noticed (µs on the node's clock)."""

    internal: str
    since: int


@define
class Pending:
    """A name for which clients of this node wait, and the attempt to create it."""

    app: str
    name: str
    attempt: Attempt
    begun: int = -1
    """When this node asked for the creation. -1: it waits for its turn (F129)."""
    waiters: list[int] = Factory(list[int])
    queued_at: int = 0
    """When it began to wait for its turn. 0: its node still listens."""

    @property
    def waits(self) -> bool:
        return self.begun < 0


@define
class Seeking:
    """A database of other nodes for which clients of this node wait, because it sleeps or because
    no member of it is heard. Volatile."""

    deadline: int
    epoch: int = 0
    """The epoch of the sleep that the wake intent named (P40)."""
    waiters: list[int] = Factory(list[int])


@define
class Inquiry:
    """A name that this node does not know, and about which it asks the others for one client."""

    request: int
    app: str
    name: str
    internal: str
    deadline: int
    answers: dict[str, bool] = Factory(dict[str, bool])
    """The nodes that do not know it either, and whether each is sure."""


@define
class Exchange:
    """An exchange of directories (anti-entropy) that this node has asked of one peer. It lasts
    until everything that the peer listed is compared. A large one has several rounds; all fields
    but ``cursor`` and ``advanced`` are about the current round."""

    number: int
    begun: int
    pages: set[int] = Factory(set[int])
    total: int | None = None
    batches: set[int] = Factory(set[int])
    """Numbers of the batches that this node asked for and has not received yet."""
    sent: int = 0
    whole: bool = False
    """The peer says that its store is whole."""
    cursor: SyncCursor = SYNC_START
    """Everything before it is merged, from a whole store."""
    rest: SyncCursor | None = None
    advanced: int = 0
    """When it last moved on to a further round. 0: it has not, or it is queued."""
    queued: bool = False
    """Its next round waits for another exchange to end."""


@define
class PeerView:
    """What another node last reported, and when it was heard."""

    last_seen: int
    reachable: frozenset[Peer]
    gateway: str = ""
    fingerprint: bytes = b""
    syncing: bool = False
    """It does not promise anything yet (P61)."""
    known: frozenset[Peer] = frozenset()
    process: str = ""
    """The process that was heard last under this peer id (P63)."""
    twin: str = ""
    """The process that this one named as another under the same peer id (P63)."""
    former: str = ""
    """The process that was heard under this peer id before this one (P63)."""
    whole: bool = True
    """Its store has all that the cluster knew: it is not new, and was not lost (P61)."""
    decommissioning: bool = False
    """An operator takes it out of service for good (R68)."""
    zone: str = ""
    stored: int = 0
    """Bytes of all its replicas."""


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
    """The store holds all that this peer ever promised. Every field of
    :class:`protocol.wire.rows.Identity` is durable."""
    entropy: bytes = b""
    process: str = ""
    """Each process draws a new one (P63)."""
    twin: str = ""
    """Another process that peers have heard under this node's own peer id, or empty (P63)."""
    workers: set[int] = Factory(set[int])
    records: dict[str, Record] = Factory(dict[str, Record])
    by_name: dict[str, list[str]] = Factory(dict[str, list[str]])
    """Internal name → living incarnations. There is more than one only after a split (P15)."""
    context: Context = Factory(Context)
    names: dict[str, NamePromise] = Factory(dict[str, NamePromise])
    replicas: dict[str, Replica] = Factory(dict[str, Replica])
    pending: dict[str, Pending] = Factory(dict[str, Pending])
    seeking: dict[str, Seeking] = Factory(dict[str, Seeking])
    """By incarnation: the databases of other nodes for which clients of this node wait."""
    dropping: dict[str, Dropping] = Factory(dict[str, Dropping])
    """By incarnation."""
    orphans: dict[str, OrphanedData] = Factory(dict[str, OrphanedData])
    """By incarnation (F80)."""
    forwarded: set[int] = Factory(set[int])
    """Unanswered requests that came from another node's gateway. They are never forwarded again
    (F93)."""
    lookups: set[int] = Factory(set[int])
    """Unanswered requests for which no database is created (R23)."""
    inquiries: dict[str, Inquiry] = Factory(dict[str, Inquiry])
    creations: dict[str, CreationRound] = Factory(dict[str, CreationRound])
    leases: dict[int, Lease] = Factory(dict[int, Lease])
    timers: Timers = Factory(Timers)
    by_ticket: dict[int, str] = Factory(dict[int, str])
    """Port ticket → the incarnation that holds it."""
    known: tuple[Peer, ...] = ()
    """All known nodes, sorted. Majorities of births are counted over them. All are durable, except
    those that come from the configuration."""
    nodes: dict[Peer, Known] = Factory(dict[Peer, Known])
    """The rows of the other known nodes: those that this node heard, or that a heard node named."""
    retired: set[Peer] = Factory(set[Peer])
    """Durable (P64)."""
    decommissioning: bool = False
    """An operator takes this node out of service (R68). Durable."""
    stopping: bool = False
    """This process is about to end (R68)."""
    forgotten: dict[str, dict[Peer, int]] = Factory(dict[str, dict[Peer, int]])
    """Incarnations whose promises were lost when the store was rolled back → the promises that the
    other members have reported (P62). The keys are durable."""
    peers: dict[Peer, PeerView] = Factory(dict[Peer, PeerView])
    away: dict[Peer, int] = Factory(dict[Peer, int])
    """Nodes that have said goodbye → when they want to be back (R68)."""
    down_since: dict[Peer, int] = Factory(dict[Peer, int])
    """Known nodes that this one does not hear → when it noticed that."""
    repairs: set[str] = Factory(set[str])
    """Databases that this node woke because a member is gone (R44)."""
    unreplicated: dict[str, Backoff] = Factory(dict[str, Backoff])
    """Sleeping databases of which this node is a member without a copy → when it has them woken."""
    vanished: set[str] = Factory(set[str])
    """Databases that sleep here, and whose data the last look at the disk has not found (F300)."""
    disk_short: bool = False
    """There is no room for more data here (F303)."""
    disk_spare: int = limits.BOUNDLESS
    disk_stored: int = 0
    rejected_peers: set[Peer] = Factory(set[Peer])
    """Nodes of other clusters that were heard. Each is logged once."""
    syncing: bool = False
    sync_reason: str = ""
    """Why this node still listens, as an operator was last told."""
    synced: set[Peer] = Factory(set[Peer])
    """Nodes whose directories this process has merged (P61)."""
    unjoined: dict[Peer, str] = Factory(dict[Peer, str])
    """Nodes that have answered that they have not joined the cluster yet → their store. Empty: that
    store is not the node's first one (P61)."""
    exchanges: dict[Peer, Exchange] = Factory(dict[Peer, Exchange])
    """Exchanges of directories under way, by the peer that was asked."""
    sync_rounds: int = 0
    dots: dict[Dot, list[str]] = Factory(dict[Dot, list[str]])
    """Birth number → living incarnations. There is more than one only where a store was cloned
    (P14, F32)."""
    hashes: dict[str, int] = Factory(dict[str, int])
    in_leaf: dict[int, set[str]] = Factory(dict[int, set[str]])
    """Leaf → the incarnations in it."""
    leaves: dict[int, int] = Factory(dict[int, int])
    """The leaves of the digest tree that are not empty."""
    keys: dict[str, ApiKey] = Factory(dict[str, ApiKey])
    """By SHA-256 in hex: every API key that was ever known, including revoked and expired ones.
    Durable (P23)."""
    quotas: dict[str, AppLimit] = Factory(dict[str, AppLimit])
    """The limits of applications, by ``app/kind``. Durable (R69)."""
    trash_grace: dict[str, int] = Factory(dict[str, int])
    """Application → until when its new size limit does not apply to its trash (F308)."""
    recovering: dict[str, Peer] = Factory(dict[str, Peer])
    """``app/name`` → the node on which an operator recovers it (F297)."""
    key_leaves: dict[int, int] = Factory(dict[int, int])
    """The leaves of the digest tree of the API keys."""
    root: bytes = b""
    """The digest of all leaves. Empty: a leaf has changed since, and it must be computed again."""
    tickets: int = 0
    runs: int = 0
    probes: int = 0
    proofs: int = 0
    reserves: int = 0
    queued_starts: set[str] = Factory(set[str])
    """The databases whose start waits (``Hosted.queued_starts``)."""
    late_at: int = 0
    """When this node was last late with its own work, or 0 (F178)."""
    lag: int = 0
    """How late it has been recently, on average (F274)."""
    overloaded: bool = False
    """That average has been very high, and not yet low again (F284)."""
    starting: set[str] = Factory(set[str])
    """The databases whose start keeps others waiting."""
    awake: set[str] = field(init=False, eq=False, repr=False, factory=set[str])
    """The hosted databases that count against ``max_databases`` (see :meth:`load`)."""
    incomplete: set[str] = field(init=False, eq=False, repr=False, factory=set[str])
    """The hosted databases that cannot be served from here (``Hosted.lost``)."""
    of_app: Counter[str] = field(init=False, eq=False, repr=False, factory=Counter[str])
    """How many databases of each application are hosted."""
    alike: dict[Membership, SortedSet] = field(
        init=False, eq=False, repr=False, factory=dict[Membership, SortedSet]
    )
    """The hosted databases by their members. Most have the same few members, so a node that looks
    for a missing one need not go through all databases (F159)."""
    troubled: set[str] = field(init=False, eq=False, repr=False, factory=set[str])
    """With ``awake``, it contains every hosted database that is ``Hosted.troubled``. Whoever makes
    a hibernating one so adds it here; the next change of its state removes it if it is well."""
    catalog: Catalog = field(init=False, eq=False, repr=False, factory=Catalog)

    def __attrs_post_init__(self) -> None:
        for record in self.records.values():
            self.catalog.put(record)
        for replica in tuple(self.replicas.values()):
            self.add_replica(replica)

    @property
    def identity(self) -> Identity:
        """What this store says of itself, as its row has it."""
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
        """There is a newer record of a hosted database."""
        self._unindex(replica)
        replica.record = record
        self.alike.setdefault(record.membership, SortedSet()).add(replica.incarnation)

    def _unindex(self, replica: Replica) -> None:
        alike = self.alike[replica.record.membership]
        alike.discard(replica.incarnation)
        if not alike:
            del self.alike[replica.record.membership]

    def reindex(self, replica: Replica) -> None:
        """Update the sets of replicas after a change to this one, so that no task has to walk all
        replicas."""
        incarnation = replica.incarnation
        (self.awake.add if replica.awake else self.awake.discard)(incarnation)
        (self.incomplete.add if replica.membership.lost else self.incomplete.discard)(incarnation)
        (self.troubled.add if replica.troubled else self.troubled.discard)(incarnation)

    def living(self, internal: str) -> list[Record]:
        return [self.records[incarnation] for incarnation in self.by_name.get(internal, ())]

    def load(self) -> int:
        """How many databases count against ``max_databases``: those that have a process or are
        about to have one, and offers in flight (F6). Sleeping ones cost nothing but disk and do not
        count (F49). Each heartbeat carries this number, so it must be cheap to compute."""
        return len(self.awake) + len(self.leases)
