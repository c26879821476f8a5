"""The engine's inputs. Only an input to ``Node.step`` changes a node's state.

Each carries ``now``: integer µs on the node's monotonic clock, which never goes back within a
process. The outcome of an effect is an input too. It repeats the effect's ids (``incarnation``,
``run``), so that the engine can ignore the late outcome of an older run.

``request`` is unique within a process, positive for gateways and negative for operators' commands.
Each gets exactly one :class:`protocol.effects.Answer`, :class:`protocol.effects.Route` or
:class:`protocol.effects.Described`.

The inputs that gateway workers send are defined in :mod:`protocol.workers`.
"""

from __future__ import annotations

from typing import Literal

from attrs import frozen

from protocol import limits
from protocol.wire.messages import Degradation, Message, Port
from protocol.wire.records import LimitKind, LogEnd, Origin, Position, Record, Scope
from protocol.workers import (
    DatabaseRequest,
    DescribeDatabase,
    GateAck,
    LeaderSuspected,
    LeaseWanted,
    ReadSealed,
    RevokeTokens,
    SealedAck,
    SealedReadServed,
    Used,
    WorkerJoined,
    WorkerLeft,
)

Cause = Literal[
    "stopped",
    "bootstrapped",
    "killed",
    "port_taken",
    "binary_missing",
    "data_missing",
    "data_damaged",
    "data_foreign",
    "origin_missing",
    "disk",
    "crashed",
    "data_diverged",
]
"""Why an rqlited ended. ``stopped``: exit 0 after our SIGTERM. It never started if its data is
absent (``data_missing``, P54) or from another major version of rqlite (``data_foreign``). A
bootstrap ends with ``bootstrapped``, or with ``origin_missing`` if nobody supplied the origin.
``data_damaged``: its node has ended it, because a restart did not repair its pages; or it never
started, because its snapshot is damaged and history could not replace it. ``data_diverged``: it
never started, because it lacks writes that its history has. It is not rebuilt, since the other
members probably lack them too."""


@frozen
class Boot:
    """The first input of every process. The runtime has already stopped every rqlited that an
    earlier process left behind."""

    now: int
    entropy: bytes
    """32 fresh random bytes."""
    rows: tuple[tuple[str, bytes], ...] = ()
    """Every (key, value) that :class:`protocol.effects.Write` has left in the store."""
    found: bool = False
    """Whether this process bootstraps the cluster (P60). Any other process with an empty store
    syncs first (P61)."""


@frozen
class Tick:
    """Time has passed. The driver sends this when ``Node.deadline`` is reached. Every input, not
    only this one, expires the passed deadlines first (P7)."""

    now: int


@frozen
class Received:
    """A message from another node. ``sender`` is the peer that signed it."""

    now: int
    sender: str
    message: Message


@frozen
class PeerConnected:
    """A node with the cluster's secret has connected. Only heartbeats make it count as live."""

    now: int
    peer: str


@frozen
class CreateFrom:
    """An operator creates a database with the contents of ``origin``: a fork, an import or an
    undrop. It fails if the name exists. The answer's detail is the new incarnation (H6)."""

    now: int
    request: int
    app: str
    name: str
    origin: Origin
    sources: tuple[str, ...] = ()
    """The nodes that have the origin's history. They are preferred as members."""
    replicas: int = 0
    """The wanted number of members. 0 means the number in the settings."""
    expires: int = 0
    """See :attr:`protocol.wire.records.Creation.expires`."""
    evicted: bool = False
    """The bucket has the origin, and no member fetches it before the first use."""


@frozen
class Restore:
    """An operator replaces a database's contents by those of ``origin``, in a new generation (H4).
    On success this node's record has that generation, and a receipt under ``key``."""

    now: int
    request: int
    incarnation: str
    origin: Origin
    key: str
    """The idempotency key. If one of the record's receipts has this key, the restore is not done
    again."""
    sources: tuple[str, ...] = ()
    """Nodes that have the origin's history, besides the members."""
    unless_after: Position | None = None
    """If the log ends after this position, the contents stay. The receipt's ``undo`` is that end,
    so it tells which happened."""


@frozen
class Recover:
    """An operator gives up the members that are retired or have lost their data, if those are half
    or more. The database continues from the newest copy that is left, and may lose writes (P68)."""

    now: int
    request: int
    incarnation: str
    key: str
    """The idempotency key, as for :class:`Restore`."""
    bucket: Position | None = None
    """The newest position that the bucket can restore."""
    record: Record | None = None
    """The bucket's copy of the record, if no node that is left has heard of the database."""


@frozen
class Retire:
    """An operator declares ``peer`` permanently dead (P64)."""

    now: int
    request: int
    peer: str
    force: Literal["", "running", "lose-writes"] = ""
    """``running`` retires the node although it runs. ``lose-writes`` retires it even if it has
    writes that no other node has."""
    responds: bool = False
    """Whether the node has just responded to the runtime. Liveness cannot tell that, because a node
    stays live for three heartbeats after it dies."""
    sole_writes: tuple[str, ...] = ()
    """With ``running``, the ``app/name`` of each database whose newest log only that node has."""


@frozen
class SetLimits:
    """An operator changes limits of an application (R69)."""

    now: int
    request: int
    app: str
    values: tuple[tuple[LimitKind, int], ...]


@frozen
class FinalizeUpgrade:
    """An operator lets the cluster use the newest protocol version that all nodes speak (P75)."""

    now: int
    request: int


@frozen
class Decommission:
    """An operator begins or cancels the decommissioning of ``peer`` (R68)."""

    now: int
    request: int
    peer: str
    begin: bool = True


@frozen
class DiskChanged:
    """The disk's usage has changed. ``short``: free space is below the reserve (P37). ``spare``:
    free bytes above the reserve. ``stored``: the bytes of all replicas here. ``exhausted``: so
    little is free that no member of a replicated database starts."""

    now: int
    short: bool
    spare: int = limits.BOUNDLESS
    stored: int = 0
    exhausted: bool = False


@frozen
class RqlitedChecked:
    """This node has become able or unable to start rqlited (P78). ``error`` is empty if it can
    start rqlited. The check involves no database, so no tenant can make a node unhealthy."""

    now: int
    error: str


@frozen
class PortsChecked:
    """This node has tried the ports of ``peer`` while that ran as ``process``, and cannot connect
    to those in ``closed`` (P78). For a peer that is down, both are empty."""

    now: int
    peer: str
    process: str
    closed: tuple[Port, ...]


@frozen
class DegradationChanged:
    """The detector of gray failures has a new verdict on ``peer``, which may be this node (P82).
    None means that the node is no longer degraded."""

    now: int
    peer: str
    verdict: Degradation | None


@frozen
class Stopping:
    """This process was told to stop. It exits once the engine has set ``may_exit`` in its state,
    and its last requests are answered (R68)."""

    now: int


@frozen
class PutToSleep:
    """An operator wants one database, or all, to hibernate now."""

    now: int
    request: int
    incarnation: str = ""
    """If this is empty, the order applies to all databases that are awake."""


@frozen
class SetPreference:
    """An operator overrides the settings for one database. See ``records.Preference``."""

    now: int
    request: int
    incarnation: str
    sleep_after: int
    replicas: int
    inherited: bool = False
    """``replicas`` is what an existing database had, so it may be a number that is not offered."""
    max_size: int = 0


@frozen
class SetBookmark:
    """Give a name to a position in a database's history. Without a position, delete the name."""

    now: int
    request: int
    incarnation: str
    name: str
    position: Position | None


@frozen
class DropDatabase:
    """An operator drops a database (R8). ``without_data``: of a quarantined one, the members that
    have just reported that they have no replica."""

    now: int
    request: int
    incarnation: str
    without_data: tuple[str, ...] = ()
    sent: int = 0
    """When the request was sent, on the clock of ``now``, or 0 if that is unknown."""


@frozen
class DataFound:
    """The runtime reports the (internal name, incarnation) pairs in the data directory. It does so
    at the start, and then hourly (R51)."""

    now: int
    places: tuple[tuple[str, str], ...]


@frozen
class CreateKey:
    """An operator creates an API key (R36). The engine gets only the SHA-256 of its text."""

    now: int
    request: int
    id: str
    sha256: bytes
    app: str
    scope: Scope
    expires: int = 0
    """When the key expires, in Unix seconds. 0 means never."""
    name: str = ""
    databases: str = "*"
    """See :attr:`protocol.wire.records.ApiKey.databases`."""
    row_limit: int = 0


@frozen
class RevokeKey:
    """An operator revokes the key with this id, on all nodes and permanently."""

    now: int
    request: int
    id: str


@frozen
class ProcessReady:
    """The first strong read on this run has succeeded, or its leader has shown a follower that
    nothing was written since the hibernation. This input comes at most once for a run, and before
    the run's exit."""

    now: int
    incarnation: str
    run: int
    applied: int
    voters: tuple[str, ...]
    """The node ids in the Raft configuration, sorted."""
    leader: bool
    http: int = 0
    """The loopback port at which rqlited serves HTTP. The runtime chooses the port for each run."""
    file_bytes: int = 0
    """The size of the database file and its WAL. An eviction may need it before the first probe."""


@frozen
class LeaderChanged:
    """An rqlited reports its leader's node id. The id is empty if it knows no leader, as when Raft
    has just started."""

    now: int
    incarnation: str
    run: int
    leader: str


@frozen
class LeaderChecked:
    """The outcome of :class:`protocol.effects.CheckLeader`."""

    now: int
    incarnation: str
    token: int
    leads: bool


@frozen
class CampaignEnded:
    """A :class:`protocol.effects.Campaign` is over. Unless rqlited has reported a leader, it has
    failed."""

    now: int
    incarnation: str
    token: int


@frozen
class Deposed:
    """A :class:`protocol.effects.Depose` has succeeded."""

    now: int
    incarnation: str
    run: int


FollowerState = Literal["current", "behind", "later term", "unreachable"]
"""A ``current`` follower has every entry that the leader had when the check began. One that is too
busy to say, as while it receives a snapshot, counts as ``behind``."""


@frozen
class FollowersChecked:
    """The outcome of :class:`protocol.effects.CheckFollowers`, in the order of its addresses."""

    now: int
    incarnation: str
    token: int
    states: tuple[FollowerState, ...]


@frozen
class UsageChanged:
    """A ready rqlited has become unused, or is in use again. It is unused when it has applied its
    log, and no worker, no other member and no effect has needed it for a moment. A new run is in
    use. If the process was paused, it has been resumed already."""

    now: int
    incarnation: str
    run: int
    in_use: bool


@frozen
class StartProgressed:
    """A run that is not ready has restored more of its snapshot, or applied more of its log. This
    comes at most twice a second, and never for a start that takes less time."""

    now: int
    incarnation: str
    run: int


@frozen
class RestoreChecked:
    """The outcome of :class:`protocol.effects.CheckRestore`."""

    now: int
    incarnation: str
    requester: str
    number: int
    restoring: bool


@frozen
class ProcessExited:
    """A run has ended. This input comes exactly once for each :class:`protocol.effects.Start`, even
    for a start that failed."""

    now: int
    incarnation: str
    run: int
    code: int | None
    cause: Cause
    detail: str = ""
    wal_empty: bool = False
    """``db.sqlite-wal`` is absent or empty (P34)."""


@frozen
class Probed:
    """The outcome of :class:`protocol.effects.Probe`."""

    now: int
    incarnation: str
    run: int
    token: int
    ok: bool
    applied: int = 0
    leader: bool = False
    voters: tuple[str, ...] = ()
    detail: str = ""
    size: int = 0
    """Bytes of disk that a new replica needs while it catches up."""
    file_bytes: int = 0
    """Bytes of the database file and its WAL."""


@frozen
class Snapshotted:
    """The outcome of :class:`protocol.effects.Snapshot`. ``ok``: the database file now contains the
    WAL up to ``applied`` (P34)."""

    now: int
    incarnation: str
    run: int
    ok: bool
    applied: int = 0
    detail: str = ""


@frozen
class ContentsRead:
    """The outcome of :class:`protocol.effects.Contents`."""

    now: int
    incarnation: str
    run: int
    applied: int = 0
    """The applied index, which was the same before and after the reading."""
    digest: bytes = b""
    """The digest is empty if the data could not be read, or was written to meanwhile."""
    detail: str = ""


@frozen
class VotersRemoved:
    """The outcome of :class:`protocol.effects.RemoveVoters`. ``ok`` means that none of the removed
    node ids is a voter, and that a strong read has passed since. After that read the leader had
    applied ``applied``."""

    now: int
    incarnation: str
    run: int
    epoch: int
    ok: bool
    applied: int = 0
    detail: str = ""


@frozen
class Fetched:
    """The outcome of :class:`protocol.effects.Fetch`. ``error`` is empty if it has succeeded."""

    now: int
    request: int
    incarnation: str
    error: str = ""


@frozen
class Archived:
    """The outcome of :class:`protocol.effects.Archive`: this node's history reaches
    ``position``."""

    now: int
    incarnation: str
    position: Position
    error: str = ""
    request: int = 0
    last_write: int = 0
    """With a ``request``: no later entry of the log is a write, committed or not."""


@frozen
class LogEndRead:
    """The outcome of :class:`protocol.effects.ReadLogEnd`. ``end`` is None if there is no readable
    log."""

    now: int
    request: int
    incarnation: str
    end: LogEnd | None


@frozen
class Uploaded:
    """The outcome of :class:`protocol.effects.Upload`, with its ``through``. ``verified``: it was
    read back. ``error`` is empty if it has succeeded."""

    now: int
    incarnation: str
    through: Position
    verified: bool = False
    error: str = ""
    reached: Position | None = None
    """The bucket has all writes up to this position. It is None after an error, or if there were no
    files to verify."""


@frozen
class UnusedBeforeBoot:
    """Pairs of an incarnation and the microseconds since the last use that an earlier process of
    this node saw. The runtime measures them, because the engine's time ends with its process."""

    now: int
    durations: tuple[tuple[str, int], ...]


Input = (
    Boot
    | Tick
    | Received
    | PeerConnected
    | DatabaseRequest
    | CreateFrom
    | Restore
    | Recover
    | Retire
    | Decommission
    | FinalizeUpgrade
    | Stopping
    | PutToSleep
    | SetPreference
    | SetBookmark
    | DropDatabase
    | DataFound
    | SetLimits
    | CreateKey
    | RevokeKey
    | DescribeDatabase
    | RevokeTokens
    | WorkerJoined
    | WorkerLeft
    | GateAck
    | Used
    | ReadSealed
    | SealedReadServed
    | SealedAck
    | Fetched
    | LogEndRead
    | ProcessReady
    | StartProgressed
    | RestoreChecked
    | ProcessExited
    | LeaderChanged
    | LeaderSuspected
    | LeaderChecked
    | CampaignEnded
    | Deposed
    | UsageChanged
    | FollowersChecked
    | LeaseWanted
    | Probed
    | Snapshotted
    | ContentsRead
    | Archived
    | Uploaded
    | UnusedBeforeBoot
    | VotersRemoved
    | DiskChanged
    | RqlitedChecked
    | PortsChecked
    | DegradationChanged
)
