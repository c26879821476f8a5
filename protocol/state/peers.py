"""What a node keeps in memory about another one. All of it is volatile."""

from __future__ import annotations

from attrs import Factory, define

from protocol.ids import Peer
from protocol.wire.node_messages import SYNC_START, SyncCursor


@define
class Exchange:
    """An exchange of directories (anti-entropy) that this node has asked of one peer. It lasts
    until everything that the peer listed is compared. A large one has several rounds; all fields
    but ``cursor`` and ``advanced`` are about the current round."""

    number: int
    asked: int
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
    heard: frozenset[Peer]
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
