"""What an operator decides about a node: the engine's share of its settings."""

from __future__ import annotations

from attrs import frozen

from protocol import limits
from protocol.ids import Peer
from protocol.wire.records import Record


@frozen
class Config:
    """It is fixed for the life of a process. Times are in microseconds."""

    peer: Peer
    """This node's own id."""
    host: str = "127.0.0.1"
    """The host that is advertised with the Raft ports."""
    known: tuple[Peer, ...] = ()
    """The peer ids that majorities count from the start, this node's own among them. The node
    learns more later. It believes nothing about a peer before it hears that peer (P61)."""
    cluster: str = ""
    """The cluster's id (P60)."""
    health_interval: int = 10 * limits.SECOND
    """The time between two heartbeats (R45)."""
    replication_factor: int = 3
    hibernation_timeout: int = 60 * limits.SECOND
    """0 means that databases never sleep (R4)."""
    max_databases: int = 100
    starts: int = 4
    """How many databases may start at one time (F129)."""
    replace_after: int = 0
    """A member whose node was not heard for this long is replaced (R44). 0: only if an operator has
    retired the node."""
    maintenance: int = 0
    """So long the others wait for this node once it was told to stop (R68)."""
    wake_behind: int = 0
    """So long after a read that was answered from the sealed copy the database is woken. 0: such
    reads do not wake it (R39)."""
    stop_timeout: int = 5 * limits.SECOND
    """The time from SIGTERM to SIGKILL."""
    wake_deadline: int = limits.WAKE_DEADLINE
    leader_lease: int = 400 * limits.MILLISECOND
    """A Raft leader steps down when it has not reached a majority for this long."""
    addresses: tuple[str, ...] = ()
    """How others reach this node. Its heartbeats carry this, ``gateway`` and ``fingerprint``."""
    gateway: str = ""
    fingerprint: bytes = b""
    zone: str = ""
    """The failure domain of this node, or empty (``protocol.cluster.placement``)."""

    def sleeps_after(self, record: Record) -> int:
        """The idle time of this database before it hibernates (µs); 0 means never."""
        wanted = record.preference.sleep_after
        return self.hibernation_timeout if wanted < 0 else wanted

    def __attrs_post_init__(self) -> None:
        if not 1 <= self.replication_factor <= limits.MEMBERS:
            raise ValueError(
                f"replication_factor {self.replication_factor} is not between 1 and "
                f"{limits.MEMBERS}"
            )
        if self.known and self.peer not in self.known:
            raise ValueError("a node knows itself: `known` must hold `peer`")
