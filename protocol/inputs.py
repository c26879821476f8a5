"""All inputs of the engine. Nothing but an input to ``Node.step`` changes a node's state.

Each input carries ``now``: integer microseconds on the node's own monotonic clock, which never goes
back within one process. The outcome of an effect comes back as an input too. It carries the ids of
that effect (``ticket``, ``incarnation`` and ``run``), so that the engine recognises the late
outcome of an older run and ignores it.
"""

from __future__ import annotations

from typing import Literal

from attrs import frozen

from protocol import limits
from protocol.wire.messages import Message
from protocol.wire.records import LimitKind, Scope

Cause = Literal[
    "stopped",
    "killed",
    "port_taken",
    "binary_missing",
    "data_missing",
    "data_foreign",
    "key_missing",
    "disk",
    "crashed",
]
"""Why an rqlited ended. ``stopped``: exit 0 after our SIGTERM. ``data_missing``: it was never
started, because its data was not there (P54). ``data_foreign``: it was never started, because
another major version of rqlite wrote the data (F110). ``key_missing``: it was never started,
because no other member gave the database's TLS identity."""


@frozen
class Boot:
    """The first input of every process, sent once.

    No rqlited of this node is running any more: before the runtime boots the engine, it stops what
    an earlier process left behind (F61)."""

    now: int
    entropy: bytes
    """32 fresh random bytes."""
    rows: tuple[tuple[str, bytes], ...] = ()
    """The durable store as it is: every (key, value) that :class:`protocol.effects.Write` left
    there."""
    found: bool = False
    """This process founds the cluster (P60). Any other process with an empty store listens first
    (P61)."""


@frozen
class Tick:
    """Time has passed. The driver sends this when ``Node.deadline`` is reached. Every input, not
    only this one, expires the passed deadlines first (P7)."""

    now: int


@frozen
class Received:
    """A message from another node. ``sender`` is the peer that signed it (F81)."""

    now: int
    sender: str
    message: Message


@frozen
class PeerConnected:
    """There is now a connection to a node that holds the cluster's secret. This does not say that
    the node is alive: only heartbeats do."""

    now: int
    peer: str


@frozen
class DatabaseRequest:
    """A gateway wants to query a database. The engine creates or wakes the database if
    necessary."""

    now: int
    request: int
    """Unique within this process. It is answered exactly once, by an
    :class:`protocol.effects.Answer` or a :class:`protocol.effects.Route`."""
    app: str
    name: str
    forwarded: bool = False
    """The query came from another node's gateway, so this node answers it and does not forward it
    again (F93)."""
    elsewhere: bool = False
    """The rqlited of this node stands still, so other members answer the query if they are heard
    (F160)."""
    creates: bool = True
    """False: if there is no such database, the client is told so (R23)."""


@frozen
class Retire:
    """An operator declares that ``peer`` is gone for good (P64)."""

    now: int
    request: int
    """Negative, because the numbers of gateways are positive. Unique within this process. It is
    answered exactly once, by an :class:`protocol.effects.Answer`."""
    peer: str
    force: Literal["", "running", "lose-writes"] = ""
    """Retire it although it runs; or even if it has writes that no other node has."""
    responds: bool = False
    """It has just responded to the runtime. It stays live for three heartbeats after it dies."""
    sole_writes: tuple[str, ...] = ()
    """With ``running``: ``app/name`` of databases whose newest log it alone has (F324)."""


@frozen
class Recovering:
    """The databases that operators recover now, as (``app/name``, the node that does it) (F297)."""

    now: int
    names: tuple[tuple[str, str], ...]


@frozen
class SetLimits:
    """An operator changes limits of an application (R69). ``request`` is as in :class:`Retire`."""

    now: int
    request: int
    app: str
    values: tuple[tuple[LimitKind, int], ...]


@frozen
class Decommission:
    """An operator takes ``peer`` out of service, or wants it to stay (R68). ``request`` is as in
    :class:`Retire`."""

    now: int
    request: int
    peer: str
    begin: bool = True


@frozen
class DiskChanged:
    """The disk has less room than the node wants to keep free, or has enough again (P37). Or
    ``spare``, the bytes that are free beyond that, has changed by much (F329). Or ``stored``, the
    bytes of all replicas here, has."""

    now: int
    short: bool
    spare: int = limits.BOUNDLESS
    stored: int = 0


@frozen
class Stopping:
    """This process was told to end, and will do so as soon as its last requests are answered
    (R68)."""

    now: int


@frozen
class PutToSleep:
    """An operator wants a database to sleep now, or all databases. ``request`` is as in
    :class:`Retire`."""

    now: int
    request: int
    incarnation: str = ""
    """Empty: all that are awake."""


@frozen
class SetPreference:
    """An operator says what one database should do in place of what the nodes' settings say.
    ``sleep_after`` and ``replicas`` are as in :class:`protocol.wire.records.Preference`,
    ``request`` is as in :class:`Retire`."""

    now: int
    request: int
    incarnation: str
    sleep_after: int
    replicas: int


@frozen
class DropDatabase:
    """An operator drops a database (R8). ``request`` is as in :class:`Retire`. ``without_data``:
    for a recovery, the members that have just said that they have no copy (F298)."""

    now: int
    request: int
    incarnation: str
    without_data: tuple[str, ...] = ()
    sent: int = 0
    """When the request was sent, on the clock of ``now``; 0: unknown (F264)."""
    recovery: bool = False


@frozen
class DataFound:
    """The databases that have data in this node's data directory, each with its internal name and
    its incarnation. This comes after the start, and then every hour (R51)."""

    now: int
    places: tuple[tuple[str, str], ...]


@frozen
class CreateKey:
    """An operator creates an API key (R36). The engine receives only the digest of its text, which
    was made elsewhere."""

    now: int
    request: int
    """As in :class:`Retire`."""
    id: str
    sha256: bytes
    """The digest of the key's text."""
    app: str
    scope: Scope
    expires: int = 0
    """Unix seconds, 0 for never."""
    name: str = ""
    databases: str = "*"
    """See :attr:`protocol.wire.records.ApiKey.databases`."""


@frozen
class RevokeKey:
    """An operator revokes the key with this id. From now on it lets nobody in, on any node, for
    good (F87). ``request`` is as in :class:`Retire`."""

    now: int
    request: int
    id: str


@frozen
class WorkerJoined:
    """A gateway worker has started to serve. The engine sends it the doors that are open."""

    now: int
    worker: int


@frozen
class WorkerLeft:
    """The process of a gateway worker has ended. Its queries in flight and its acknowledgements do
    not count any more."""

    now: int
    worker: int


@frozen
class GateAck:
    """A worker has applied the door of ``generation``, and has ``in_flight`` queries that are not
    finished. A worker sends this as soon as it receives a door, and again when its last query
    behind a closed door has ended (P30)."""

    now: int
    worker: int
    incarnation: str
    generation: int
    in_flight: int


@frozen
class Used:
    """Queries passed a worker's door: ``count`` since its last report. ``in_flight`` are not
    finished."""

    now: int
    worker: int
    incarnation: str
    count: int
    in_flight: int


@frozen
class ReadSealed:
    """May this worker read the sealed copy? The engine always answers, with a
    :class:`protocol.effects.SealedCopy` for that worker. The question wakes nothing."""

    now: int
    worker: int
    app: str
    name: str
    current: bool = False
    """The client wants the newest rows, so ask the other members first whether the copy has them
    (P35). Otherwise it accepts an old answer."""


@frozen
class SealedReadServed:
    """A worker has answered a client with the newest rows of a database that sleeps on. It says so
    only once for each sleep (R39)."""

    now: int
    incarnation: str


@frozen
class SealedAck:
    """A worker has closed the sealed copy, as ``generation`` ordered, and has ``in_flight`` readers
    that are still in it. A worker sends this at once, and again when its last reader has ended
    (P34)."""

    now: int
    worker: int
    incarnation: str
    generation: int
    in_flight: int


@frozen
class PortsReserved:
    """The ports of a ticket are reserved, in answer to :class:`protocol.effects.ReservePorts`."""

    now: int
    ticket: int
    http: int
    raft: int
    reservation: int = 0


@frozen
class PortsRefused:
    """There are no ports for a ticket. ``detail`` names the range that is full."""

    now: int
    ticket: int
    detail: str
    reservation: int = 0


@frozen
class ProcessReady:
    """A strong read has passed for the first time on this run of an rqlited. This comes at most
    once for a run, before its exit."""

    now: int
    incarnation: str
    run: int
    applied: int
    voters: tuple[str, ...]
    """The node ids in the Raft configuration, sorted."""
    leader: bool
    counter: int = 0
    """See :class:`Probed`."""


@frozen
class LeaderChanged:
    """An rqlited has reported the node id of its leader. Empty: it knows none. That also comes when
    Raft has just started in it."""

    now: int
    incarnation: str
    run: int
    leader: str


@frozen
class LeaderSuspected:
    """A query of this database has been waiting for a while, or has found no leader."""

    now: int
    incarnation: str


@frozen
class LeaderChecked:
    """The outcome of :class:`protocol.effects.CheckLeader`."""

    now: int
    incarnation: str
    token: int
    reachable: bool


@frozen
class StartProgressed:
    """A run that is not ready has restored more of its snapshot, or applied more of its log. This
    comes at most twice a second, and never for a start that takes less time (F391)."""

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
    """The runtime has observed the end of a run. Exactly one comes for each
    :class:`protocol.effects.Start`, whatever happened, even when the process could not be
    started."""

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
    counter: int = 0
    """How many requests rqlited has counted on its HTTP interface, without the runtime's own
    probes. The number goes back when the process restarts; the engine treats that as activity
    (F40)."""
    applied: int = 0
    leader: bool = False
    voters: tuple[str, ...] = ()
    detail: str = ""
    size: int = 0
    """Bytes of the disk that another member needs while it makes a copy of this one."""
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
    thorough: bool
    applied: int = 0
    """The applied index, which was the same before and after the reading."""
    digest: bytes = b""
    """Empty when the copy could not be read, or when something was written meanwhile."""
    detail: str = ""


@frozen
class VotersRemoved:
    """The outcome of :class:`protocol.effects.RemoveVoters`. ``ok``: none of them is a voter, and a
    strong read has passed since. After that read the leader had applied ``applied``."""

    now: int
    incarnation: str
    run: int
    epoch: int
    ok: bool
    applied: int = 0
    detail: str = ""


Input = (
    Boot
    | Tick
    | Received
    | PeerConnected
    | DatabaseRequest
    | Retire
    | Decommission
    | Stopping
    | PutToSleep
    | SetPreference
    | DropDatabase
    | DataFound
    | Recovering
    | SetLimits
    | CreateKey
    | RevokeKey
    | WorkerJoined
    | WorkerLeft
    | GateAck
    | Used
    | ReadSealed
    | SealedReadServed
    | SealedAck
    | PortsReserved
    | PortsRefused
    | ProcessReady
    | StartProgressed
    | RestoreChecked
    | ProcessExited
    | LeaderChanged
    | LeaderSuspected
    | LeaderChecked
    | Probed
    | Snapshotted
    | ContentsRead
    | VotersRemoved
    | DiskChanged
)
