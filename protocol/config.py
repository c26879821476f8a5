"""The settings that the engine needs. The runtime derives them from the node's settings file."""

from __future__ import annotations

from attrs import frozen

from protocol import limits
from protocol.ids import Peer
from protocol.wire.records import Record
from protocol.wire.versions import NEWEST, OLDEST


@frozen
class Config:
    """The engine's settings, which are fixed for the life of a process. Times are in µs. The
    constructor raises ValueError if ``replication_factor`` is out of range, or ``known`` omits
    ``peer``."""

    peer: Peer
    """This node's own id."""
    host: str = "127.0.0.1"
    raft: int = 7000
    """The node's Raft address: the host and the one port at which all its replicas are reached."""
    known: tuple[Peer, ...] = ()
    """The nodes that count for majorities from the first step on, including this one. Further nodes
    are learned from heartbeats. A listed node does not count as live before its first heartbeat has
    arrived (P61)."""
    cluster: str = ""
    """The cluster's id (P60)."""
    health_interval: int = 10 * limits.SECOND
    """The time between two heartbeats (R45)."""
    replication_factor: int = 3
    """The number of replicas that a new database gets by default."""
    hibernation_timeout: int = 60 * limits.SECOND
    """The idle time after which a database hibernates. 0 means that databases never sleep (R4)."""
    max_databases: int = 100
    """How many databases may be awake on this node at once. Each of them takes one *slot*."""
    starts: int = 4
    """How many rqlited processes may be starting on this node at once. An overloaded node allows
    fewer, and starts for which a client waits may exceed it (``limits.FOLLOWED_STARTS``)."""
    replace_after: int = 0
    """A member is replaced once its node has been down or unhealthy this long (R44). If this is 0,
    a member on such a node is not replaced just because time passes, but the operator can retire
    the node."""
    rebalance_after: int = 0
    """Replicas move to nodes that have fewer, once the cluster has been healthy for this long. If
    this is 0, replicas are never rebalanced."""
    maintenance: int = 0
    """How long the other nodes wait for this one to return from a planned stop, before they may
    replace its replicas (R68)."""
    wake_behind: int = 0
    """A hibernating database can be read from its file, without a wake. If that happens often, it
    is woken in the background after this delay. If this is 0, such reads cause no wake (R39)."""
    stop_timeout: int = 5 * limits.SECOND
    """How long an rqlited may take to exit after SIGTERM, before it gets SIGKILL."""
    wake_deadline: int = limits.WAKE_DEADLINE
    """How long a wake may go without progress before its clients get an error."""
    leader_timeout: int = 400 * limits.MILLISECOND
    """When a follower checks whether its Raft leader still leads, the check fails after this time
    without a confirmation."""
    addresses: tuple[str, ...] = ()
    """The addresses at which other nodes reach this one. Its heartbeats carry them, together with
    ``gateway`` and ``fingerprint``."""
    gateway: str = ""
    """The ``host:port`` at which this node's gateway accepts queries that other nodes forward."""
    fingerprint: bytes = b""
    """The SHA-256 of the TLS certificate of this node's gateway."""
    zone: str = ""
    """The failure domain of this node, or empty (``protocol.cluster.placement``)."""
    room_deadline: int = limits.ROOM_DEADLINE
    """How long a request may wait until this node has a free slot of ``max_databases``, and the CPU
    time, to wake or create its database."""
    bucket: str = ""
    """The name of the backup's object store, to which the databases' histories are uploaded. It is
    empty if the cluster has no bucket."""
    evict_after: int = 0
    """How long a database hibernates before it is *evicted*: its members delete their files, and
    only the bucket keeps its data (H7). If this is 0, databases are never evicted."""
    release: str = ""
    """The version of Torpor, as it is shown to people."""
    protocols: tuple[int, int] = (OLDEST, NEWEST)
    """The oldest and the newest protocol version that this node speaks. Only the simulator sets
    other values than the default."""

    def sleeps_after(self, record: Record) -> int:
        """Return how long the record's database must be idle before it hibernates (µs), or 0 if it
        never hibernates. The database's own setting overrides ``hibernation_timeout``."""
        wanted = record.preference.sleep_after
        return self.hibernation_timeout if wanted < 0 else wanted

    def __attrs_post_init__(self) -> None:
        if not 1 <= self.replication_factor <= limits.MEMBERS:
            raise ValueError(
                f"replication_factor {self.replication_factor} is not between 1 and "
                f"{limits.MEMBERS}"
            )
        if self.known and self.peer not in self.known:
            raise ValueError("`known` must contain `peer`")
