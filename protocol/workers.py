"""The inputs and effects that pass unchanged between the engine and the gateway workers.

:mod:`protocol.inputs` and :mod:`protocol.effects` include them, and their rules apply here too.
They have a file of their own so that a worker need not import all other inputs and messages, which
would make its start a fifth slower.
"""

from __future__ import annotations

from attrs import frozen

from protocol.wire.records import ApiKey, Phase

# Inputs.


@frozen
class WorkerJoined:
    """A gateway worker has started. The engine sends it the open gates."""

    now: int
    worker: int


@frozen
class WorkerLeft:
    """A gateway worker has exited. Its queries in flight and its acknowledgements are void."""

    now: int
    worker: int


@frozen
class DatabaseRequest:
    """A gateway wants to query a database. The engine creates or wakes it if necessary."""

    now: int
    request: int
    app: str
    name: str
    forwarded: bool = False
    """The query came from another node's gateway, and must not be forwarded again."""
    elsewhere: bool = False
    """The local rqlited has stalled, so route the query to other live members, if any."""
    creates: bool = True
    """If false, a request for an unknown name fails with ``no-such-database`` (R23)."""
    disk_short: bool = False
    """The query writes, and this node's disk is below its reserve. So route it to the other
    members, if the healthy ones are a majority (P78)."""
    passive: bool = False
    """The query is no use of the database. It neither prevents a sleep nor ends one."""


@frozen
class DescribeDatabase:
    """A gateway needs a database's incarnation and token generation. Nothing is woken or
    created."""

    now: int
    request: int
    app: str
    name: str
    incarnation: str = ""
    """The incarnation that a token or a client names. If it was dropped, the response says so."""


@frozen
class RevokeTokens:
    """Revoke all tokens that the cluster has issued for this database so far (P24)."""

    now: int
    request: int
    incarnation: str


@frozen
class GateAck:
    """A worker has applied the gate of ``generation``, and has ``in_flight`` unfinished queries. It
    sends this at once, and again when its last query behind a closed gate has ended (P30)."""

    now: int
    worker: int
    incarnation: str
    generation: int
    in_flight: int


@frozen
class Used:
    """``count`` queries passed a worker's gate since its last report; ``in_flight`` still run."""

    now: int
    worker: int
    incarnation: str
    count: int
    in_flight: int


@frozen
class LeaseWanted:
    """A worker has a default read of a database that this node leads, and its lease is over, or
    will be soon (P80). ``again`` means that the read has already waited for one. The response is a
    :class:`LeaseGranted`, or nothing."""

    now: int
    incarnation: str
    again: bool = False


@frozen
class LeaderSuspected:
    """A query of this database has been waiting for a while, or has found no leader."""

    now: int
    incarnation: str


@frozen
class ReadSealed:
    """A worker requests to read the sealed copy. It always gets a
    :class:`protocol.effects.SealedCopy`, and nothing wakes."""

    now: int
    worker: int
    app: str
    name: str


@frozen
class SealedReadServed:
    """A worker has served so many reads from a sealed copy that a wake would pay (R39)."""

    now: int
    incarnation: str


@frozen
class SealedAck:
    """A worker has closed the sealed copy for ``generation``, and has ``in_flight`` readers left.
    It sends this at once, and again when its last reader has ended (P34)."""

    now: int
    worker: int
    incarnation: str
    generation: int
    in_flight: int


# Effects.


@frozen(cache_hash=True)
class Hop:
    """A member's gateway: the ``host:port`` for forwarded queries, and the SHA-256 of its
    certificate. Both come from its signed heartbeats. The hash is cached, because a worker looks up
    a hop for each query that it forwards."""

    peer: str
    gateway: str
    fingerprint: bytes


@frozen
class Route:
    """The response to a :class:`protocol.inputs.DatabaseRequest` if other nodes serve the database.
    ``hops`` are their gateways, best first, and never empty."""

    request: int
    incarnation: str
    app: str
    name: str
    hops: tuple[Hop, ...]


@frozen
class ExtendWake:
    """Notify all workers that a start is making progress, so that queries keep waiting. With
    a ``shortage``, which is a type of error, it waits for admission instead."""

    app: str
    name: str
    detail: str = ""
    shortage: str = ""


@frozen
class LeaseGranted:
    """Notify all workers that these databases get no leader on another node before ``until`` (µs,
    the machine's monotonic clock). Any later :class:`protocol.effects.Gate` ends the lease."""

    until: int
    incarnations: tuple[str, ...]


@frozen
class Forget:
    """Make all workers discard the gate of a database that hibernates or was dropped."""

    incarnation: str


@frozen
class TrustGateways:
    """Make ``worker`` (None: all) accept forwarded queries only from gateways with one of these
    certificate fingerprints. Replaces the previous list."""

    worker: int | None
    fingerprints: tuple[bytes, ...]


@frozen
class Keys:
    """Send new or changed API keys to ``worker`` (None: all). A new worker gets all, in pages."""

    worker: int | None
    keys: tuple[ApiKey, ...]
    complete: bool
    """Whether a worker may reject an unknown key. False while the node is syncing (P61)."""


@frozen
class Described:
    """The response to :class:`protocol.inputs.DescribeDatabase`. Workers cache it, so all of them
    get another, without a ``request``, when the tokens are revoked or the database is dropped."""

    request: int | None
    incarnation: str
    phase: Phase | None
    """The database's phase, or None if the database was dropped."""
    token_generation: int = 0
    restored: int = 0
    """The generation that the database's last restore or recovery has begun, or 0."""
