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
    """Peers that count for majorities from the start, including this one. More are learned later.
    Nothing else is assumed about a peer before its first heartbeat (P61)."""
    cluster: str = ""
    """The cluster's id (P60)."""
    health_interval: int = 10 * limits.SECOND
    """The time between two heartbeats (R45)."""
    replication_factor: int = 3
    hibernation_timeout: int = 60 * limits.SECOND
    """The idle time after which a database hibernates. 0 means that databases never sleep (R4)."""
    max_databases: int = 100
    starts: int = 4
    """How many databases may start concurrently."""
    replace_after: int = 0
    """A member is replaced once its node has been down this long (R44). If this is 0, a member is
    replaced only when its node is retired."""
    rebalance_after: int = 0
    """Replicas move to emptier nodes once the cluster has been healthy this long. If this is 0,
    they never do."""
    maintenance: int = 0
    """How long the others wait for this node after a planned stop (R68)."""
    wake_behind: int = 0
    """The delay from frequent reads of the sealed copy to a background wake. If this is 0, reads
    cause no wake (R39)."""
    stop_timeout: int = 5 * limits.SECOND
    """The time from SIGTERM to SIGKILL."""
    wake_deadline: int = limits.WAKE_DEADLINE
    leader_timeout: int = 400 * limits.MILLISECOND
    """A check of a leader fails when the leader has not responded for this long."""
    addresses: tuple[str, ...] = ()
    """The addresses at which other nodes reach this one. Its heartbeats carry them, together with
    ``gateway`` and ``fingerprint``."""
    gateway: str = ""
    fingerprint: bytes = b""
    zone: str = ""
    """The failure domain of this node, or empty (``protocol.cluster.placement``)."""
    room_deadline: int = limits.ROOM_DEADLINE
    """How long a request waits for a slot of ``max_databases``."""
    bucket: str = ""
    """The name of the bucket to which histories are uploaded. It is empty if there is no bucket."""
    evict_after: int = 0
    """How long a database sleeps before only the bucket keeps its files (H7). If this is 0,
    databases are never evicted."""
    release: str = ""
    """The version of Torpor, as it is shown to people."""
    protocols: tuple[int, int] = (OLDEST, NEWEST)
    """The oldest and the newest protocol version that this node speaks. Only the simulator sets
    other values than the default."""

    def sleeps_after(self, record: Record) -> int:
        """Return the idle time of this database before it hibernates (µs). 0 means that it never
        hibernates."""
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
