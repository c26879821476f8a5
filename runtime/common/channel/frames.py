"""The messages between a node and its gateway workers, and their encoding on the socket.

A node starts its workers from its own files, so both sides have the same release, and frames are
positional CBOR arrays ``[kind, [field, …]]`` without versions. A malformed frame breaks the
channel, and a worker without a channel stops serving (P30).

Inputs and effects of the engine travel as they are (:mod:`protocol.workers`). An input leaves its
worker with 0 as ``now``, and the node's driver sets the time. The classes here are the frames that
the engine does not know, or to which the node adds something, such as the password in a gate.
"""

from __future__ import annotations

import struct
from typing import Any, Final, cast

import cbor2
from attrs import field, frozen

from protocol.wire import structure
from protocol.wire.versions import OLDEST
from protocol.workers import (
    DatabaseRequest,
    Described,
    DescribeDatabase,
    ExtendWake,
    Forget,
    GateAck,
    Hop,
    Keys,
    LeaderSuspected,
    LeaseGranted,
    LeaseWanted,
    ReadSealed,
    RevokeTokens,
    Route,
    SealedAck,
    SealedReadServed,
    TrustGateways,
    Used,
    WorkerJoined,
)
from runtime.common.channel.tally import DatabaseTallies
from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.machine.clock import Estimate
from runtime.common.machine.quota import AppLimits, Full
from runtime.common.trust.credentials import TokenKey

Request = int
"""Identifies one request of a worker, within the node's process. The upper bits are the worker."""

_WORKER_BITS: Final = 32
PROBE: Final = "probe"
"""The endpoint of a :class:`Submit` that checks whether a worker can run SQL."""
SNAPSHOT_WAIT_S: Final = 2.0
"""How long a :class:`SnapshotPending` waits for its response."""


def request_of(worker: int, n: int) -> Request:
    """The id of a worker's ``n``-th request."""
    return worker << _WORKER_BITS | n & (1 << _WORKER_BITS) - 1


def worker_of(request: Request) -> int:
    """The worker that sent this request."""
    return request >> _WORKER_BITS


class ChannelBroken(Exception):
    """The other side has sent something that is not a frame of this release, or is too large."""


# From the node to a worker.


@frozen
class Lease:
    """The node is alive. The worker answers with :class:`Alive`."""

    protocol: int = OLDEST
    """The active protocol version (P75)."""
    ready_until: float = float("inf")
    not_ready: str = ""
    """Until which monotonic time a load balancer may use this node, and why not later (P82)."""
    degraded: frozenset[str] = frozenset()
    """The nodes that are degraded."""
    stopping: bool = False
    """Whether this node was told to stop. It still serves, but a load balancer should avoid it."""


@frozen
class Echo:
    """A worker sends this frame, and the node returns it at once
    (:mod:`runtime.common.channel.lag`)."""


@frozen
class NewCertificate:
    """Use this certificate and key (PEM) for clients from the next connection on."""

    certificate: bytes
    key: bytes = field(repr=False)


@frozen
class TokenKeys:
    """The cluster secret was rotated. These replace ``WorkerConfig.token_keys``."""

    keys: tuple[TokenKey, ...]


@frozen
class Leave:
    """Another worker takes the place of this one: accept no more connections, and end when the
    existing ones have ended."""

    drain_s: float
    """After this time, close all connections."""
    idle_s: float
    """After this time, close the idle ones."""


@frozen
class RaftPort:
    """The port at which an rqlited takes batches, and the TLS identity of its database."""

    port: int = 0
    identity: str = ""
    """The path of the PEM file. It is empty if that rqlited runs without TLS."""
    server_name: str = ""


@frozen
class Gate:
    """The gate of this database is open, or closed. The worker answers with :class:`GateAck`.

    Within one process of the node, the generations of an incarnation only grow. The worker ignores
    an older one."""

    incarnation: str
    app: str
    name: str
    generation: int
    open: bool
    url: str = field(repr=False)
    """The URL of the database's rqlited (``http://user:password@host:port``)."""
    file: str = ""
    """The path of the database itself."""
    replicated: bool = False
    """The database had other members when its rqlited started."""
    run: int = 0
    """Distinguishes this rqlited from earlier ones, which may have had other files at that path."""
    baseline: int = 0
    """How many batches the database had when this rqlited became ready. A follower is ready before
    it has applied its log, and until then its files show its last snapshot, however old that is."""
    raft: RaftPort = field(factory=RaftPort)
    handover: bool = False
    """The gate is closed for a change of leader. Queries wait for it, and try no other member."""


@frozen
class Restarting:
    """The rqlited of this database has exited, and the next one is about to rebuild its files. A
    query that is still in flight must not open them."""

    incarnation: str


@frozen
class NewLeader:
    """The Raft group of this database has another leader, or the local rqlited has lost its leader.
    That rqlited may have forwarded queries to the previous leader, which may never answer them."""

    incarnation: str
    is_elsewhere: bool = False
    """Whether the local rqlited now follows another member."""


@frozen
class SnapshotPending:
    """A Raft snapshot is about to checkpoint this database, which destroys older states. The worker
    responds with :class:`Unpinned` once no session reads one."""

    number: int
    file: str
    """The path of the database itself."""


@frozen
class Hold:
    """This run of rqlited is about to be restarted: new queries wait for the next run, but at most
    ``seconds``. The worker responds with :class:`Unpinned` once none is in flight."""

    number: int
    incarnation: str
    run: int
    seconds: float


@frozen
class Drain:
    """The node is about to close its ports. The worker ends each client's connection after the work
    that it has begun, and responds with :class:`Unpinned` once that work is done."""

    number: int


@frozen
class Answer:
    """The response to a request that has failed or returns nothing. An empty ``type`` means
    success: for example, the database is dropped, or its :class:`Gate` was sent before.

    Unlike :class:`protocol.effects.Answer`, it can carry any type of
    :mod:`runtime.common.requests.problems`, because an :class:`Operate` also fails for reasons that
    the engine does not know."""

    request: Request
    type: str = ""
    detail: str = ""
    limit: str = ""


@frozen
class SealedReplica:
    """Whether the replica of a hibernating database may be read. Answers :class:`ReadSealed`.

    ``open`` means that the replica had the newest rows when the worker sent its request (P35). An
    empty ``incarnation`` means that there is nothing to read here. Any other frame answers no
    request: it closes the replica, and the worker acknowledges it with :class:`SealedAck`.
    """

    app: str
    name: str
    incarnation: str = ""
    generation: int = 0
    open: bool = False
    path: str = ""
    stat: tuple[int, ...] = ()
    """The file's :class:`~runtime.common.machine.file_stat.FileStat` at the clean stop."""
    hops: tuple[Hop, ...] = ()
    """Gateways of other nodes that may have a replica, the best first."""
    retry: bool = False
    """The replica is closed only until the database's start has begun."""


@frozen
class Time:
    """The node has a new estimate of the cluster's time."""

    estimate: Estimate


@frozen
class Writes:
    """Whether this node accepts all writes now. On a nearly full disk it only deletes (P37)."""

    taken: bool


@frozen
class ShortOfDisk:
    """All databases of this node that have no quorum without a nearly full disk (P37)."""

    incarnations: frozenset[str] = frozenset()


@frozen
class Names:
    """The response to a :class:`ListNames`."""

    request: Request
    names: tuple[str, ...]
    cursor: str = ""
    """The cursor for the next page, or an empty string if this is the last page."""


@frozen
class Operated:
    """The response to an :class:`Operate` that has succeeded. One that has failed gets an
    :class:`Answer`."""

    request: Request
    body: bytes = field(repr=False)
    """JSON, which may hold a new key."""
    more: bool = False
    """The body goes on in the next frame, because it is too large for one."""


@frozen
class MigrationSets:
    """All migration sets of an application, as JSON; see :mod:`runtime.common.sql.sets`."""

    app: str
    sets: bytes = field(repr=False)


@frozen
class SetsLoaded:
    """The worker has been sent the migration sets of all applications."""


@frozen
class MaxSize:
    """The own size limit of an awake database, in bytes. 0 means that it has none. This comes
    before the database's gate opens, and whenever the limit changes."""

    incarnation: str
    size: int


@frozen
class Cancel:
    """End the running statements and the sessions of this database."""

    app: str
    name: str


@frozen
class Submit:
    """The node itself sends a request to an endpoint, with the rights of the application's admin
    key. The request triggers no migration as a side effect. The worker responds with
    :class:`Submitted`."""

    number: int
    app: str
    endpoint: str
    """If the endpoint is empty, empty: the worker responds at once, which shows that it has applied
    all earlier frames."""
    body: bytes = field(repr=False)
    timeout_s: float


# From a worker to the node.

Who = tuple[str, str, str, str]
"""The fields of a :class:`runtime.common.operations.declaration.Identity`."""


@frozen
class Operate:
    """A client calls one of :data:`runtime.common.operations.registry.OPERATIONS`. It is only for
    the host."""

    worker: int
    request: Request
    operation: str
    arguments: bytes
    """JSON."""
    caller: Who
    request_id: str
    sent_at: float
    """By the machine's monotonic clock."""
    address: str = ""
    """The IP address of the client."""


@frozen
class Abandoned:
    """No client waits for this :class:`Operate` any more. It is only for the host."""

    worker: int
    request: Request


@frozen
class Audited:
    """An entry for the audit log; see :meth:`runtime.node.services.audit.AuditLog.record`. It is
    only for the host."""

    worker: int
    operation: str
    arguments: bytes
    """JSON."""
    caller: Who
    request_id: str
    outcome: str
    address: str = ""
    count: int = 1
    is_change: bool = True


@frozen
class Submitted:
    """The response to a :class:`Submit`: its body, or a problem. It is only for the host."""

    worker: int
    number: int
    body: bytes = field(default=b"", repr=False)
    type: str = ""
    detail: str = ""
    limit: str = ""


@frozen
class Alive:
    """The worker's response to a :class:`Lease`: it has read this far. It is only for the host."""

    worker: int


@frozen
class Unpinned:
    """The worker's response to :class:`SnapshotPending`, :class:`Hold` or :class:`Drain`, for the
    host."""

    worker: int
    number: int


@frozen
class RqlitedInUse:
    """A worker has begun to send requests to this database's rqlited, or has had all its responses.
    The node keeps the process running in between (:mod:`runtime.node.rqlited.usage`)."""

    worker: int
    incarnation: str
    in_use: bool


@frozen
class ReplicaDamaged:
    """The replica of this database has a wrong page, as ``because`` says. If that is empty, its
    file differs from its log, which the node verifies for itself."""

    worker: int
    incarnation: str
    because: str


@frozen
class ListNames:
    """Requests a page of the application's databases (R35): names with ``prefix``, after
    ``cursor``."""

    worker: int
    request: Request
    app: str
    prefix: str = ""
    cursor: str = ""


@frozen
class Served:
    """The requests of clients that the worker has answered since its last report (R62)."""

    worker: int
    outcomes: tuple[tuple[str, int, str, int], ...]
    """Each entry has a path, a status, a problem type, and the number of requests with that
    outcome."""
    databases: tuple[tuple[str, str, int], ...]
    """Each entry has an application, a database's name, and the number of requests for that
    database."""
    durations: tuple[int, ...]
    seconds: float
    """``durations`` and ``seconds`` are as in
    :class:`runtime.common.channel.histogram.Histogram`."""
    received: int
    sent: int
    """``received`` counts the bytes of the requests' bodies, and ``sent`` those of the responses'
    bodies."""
    statements: tuple[DatabaseTallies, ...] = ()
    since: float = 0.0
    """When the worker began to count these, by the machine's monotonic clock."""
    over_share: tuple[tuple[str, str, str, int], ...] = ()
    """Each entry has an application, a database's name, a pool, and how often the database has
    reached its share of that pool."""


ToWorker = (
    WorkerConfig
    | Lease
    | NewCertificate
    | Leave
    | Gate
    | NewLeader
    | Restarting
    | LeaseGranted
    | SnapshotPending
    | Hold
    | Drain
    | TokenKeys
    | Forget
    | Answer
    | Route
    | TrustGateways
    | SealedReplica
    | ExtendWake
    | Echo
    | Names
    | Described
    | Operated
    | Keys
    | Time
    | Writes
    | ShortOfDisk
    | Full
    | AppLimits
    | MigrationSets
    | SetsLoaded
    | Submit
    | Cancel
    | MaxSize
)
WorkerInput = (
    WorkerJoined
    | DatabaseRequest
    | DescribeDatabase
    | RevokeTokens
    | ReadSealed
    | SealedReadServed
    | SealedAck
    | GateAck
    | Used
    | LeaderSuspected
    | LeaseWanted
)
"""The only inputs that a worker can give the engine. No other input can be decoded."""

FromWorker = WorkerInput | ListNames | ReplicaDamaged | RqlitedInUse

ToHost = Alive | Echo | Unpinned | Served | Operate | Abandoned | Audited | Submitted

Frame = ToWorker | FromWorker | ToHost

_encode: Final = cast("structure.Encode", structure.encoder(Frame))
_decode: Final = structure.decoder(Frame)


def encode(frame: Frame) -> bytes:
    """Encode a frame, without its length prefix."""
    return cbor2.dumps(_encode(frame))


def decode(payload: bytes) -> Any:
    """Read the frame from these bytes. Raises :class:`ChannelBroken` for anything that
    :func:`encode` does not produce."""
    try:
        return _decode(structure.loads(payload))
    except structure.CodecError as error:
        raise ChannelBroken(str(error)) from None


def check_sender(frame: object, worker: int) -> None:
    """Raise :class:`ChannelBroken` unless this worker may send the frame to its node.

    A worker may name only itself and its own requests. Otherwise it could acknowledge a gate for
    another worker (P30), or use the negative number of an operator's request."""
    if not isinstance(frame, FromWorker | ToHost):
        raise ChannelBroken(f"a {type(frame).__name__} was sent in the wrong direction")
    if getattr(frame, "worker", worker) != worker:
        raise ChannelBroken("it sent another worker's number")
    request = getattr(frame, "request", None)
    if request is not None and worker_of(request) != worker:
        raise ChannelBroken("it sent the number of a request that is not its own")


FRAME_BYTES: Final = 4 << 20
"""The largest frame, which bounds what the other side can make this one buffer. The largest in
practice are a WorkerConfig with many keys, and Names."""

_LENGTH: Final = struct.Struct(">I")


def pack(frame: Frame) -> bytes:
    """Encode a frame with its length prefix (four bytes, big-endian). Raises :class:`ChannelBroken`
    if the frame is too large for the other side."""
    payload = encode(frame)
    if len(payload) > FRAME_BYTES:
        raise ChannelBroken(f"a {type(frame).__name__} of {len(payload)} bytes")
    return _LENGTH.pack(len(payload)) + payload


class FrameReader:
    """Cuts a byte stream into frames, in order."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[Any]:
        """Add data, and return the frames that are now complete. Raises :class:`ChannelBroken`."""
        buffer = self._buffer
        buffer += data
        frames: list[Any] = []
        while len(buffer) >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer)
            if length > FRAME_BYTES:
                raise ChannelBroken(f"a frame of {length} bytes")
            end = _LENGTH.size + length
            if len(buffer) < end:
                break
            frames.append(decode(bytes(buffer[_LENGTH.size : end])))
            del buffer[:end]
        return frames
