"""The settings that a worker receives from its node when it starts.

A worker reads no settings file and no environment, so all workers of a node have the same settings.
``repr`` never shows the secrets among them.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import field, frozen

from runtime.common.confinement.sql_limits import Limits
from runtime.common.machine.clock import Estimate
from runtime.common.machine.quota import AppLimits, Full
from runtime.common.trust.credentials import Issuer, TokenKey


@frozen
class WorkerConfig:
    """The first frame of every channel. Times are in seconds, sizes in bytes."""

    keys: Mapping[str, str] = field(repr=False)
    """SHA-256 of each API key, in hex → the key's application (R36)."""
    scopes: Mapping[str, str] = field(factory=dict[str, str], repr=False)
    """The scopes of those keys that may not do everything."""
    issuers: tuple[Issuer, ...] = ()
    token_keys: tuple[TokenKey, ...] = ()
    """The keys for tokens, which are the same on all nodes. The last key signs new tokens."""
    requests_per_second: int = 0
    """The limit for one key in this worker; 0 means no limit. The requests of one second may all
    come at once."""
    concurrent_requests: int = 0
    """How many requests of one key may run at the same time; 0 means no limit."""
    worker: int = 0
    """This worker's number. The host sets it, and never uses a number twice."""
    peer: str = ""
    """The peer id of this node."""
    query_timeout_s: float = 30.0
    """A statement that takes longer than this is interrupted (R37)."""
    transaction_timeout_s: float = 60.0
    wait_timeout_s: float = 15.0
    """How long a query waits for a gate. This is longer than a creation (R40: 10 s) or a wake (R43:
    8 s) may take. It counts from the last progress of a long start."""
    waiting_per_database: int = 2_000
    waiting: int = 10_000
    in_flight: int = 4_000
    """How many requests of one worker may be in flight. Further ones fail with `busy`."""
    connections: int = 64
    """The most connections to one rqlited. Further queries wait for a free connection."""
    body_bytes: int = 2 << 20
    sql_bytes: int = 256 << 10
    statements: int = 1_000
    """The most statements in one transaction."""
    idempotency_ttl_s: float = 86400.0
    """The shortest time for which an idempotency key is kept."""
    migration_timeout_s: float = 1800.0
    transfer_timeout_s: float = 600.0
    """How long an export or an import may take."""
    transfers: int = 4
    """How many exports, and how many imports, one worker runs for one database at the same time.
    It runs four times as many in all. Further ones fail with `busy`."""
    import_bytes: int = 0
    """The largest database that an import makes; 0 means no limit."""
    uploads: str = ""
    """The directory for the files of imports; see :mod:`runtime.common.machine.uploads`."""
    rows: int = 100_000
    result_bytes: int = 32 << 20
    scratch: str = ""
    """The directory for the temporary files of transactions."""
    keep_free: int = 0
    """The bytes that temporary files must leave free on their disk."""
    largest_incremental: int = 0
    """See :attr:`Limits.largest_incremental`."""
    session_bytes: int = 1 << 30
    """The memory of one sandbox."""
    database_bytes: int = 0
    """No statement makes a database larger; 0 means no limit."""
    lease_s: float = 5.0
    """A worker without a frame from its node for this long rejects requests until the next one."""
    identity: str = ""
    """PEM file with the key and certificate that this gateway uses with other gateways. When empty,
    it forwards no queries and accepts none from them."""
    authority: str = field(default="", repr=False)
    """PEM of the certificate that signs those of the cluster's gateways."""
    certificate: bytes = field(default=b"", repr=False)
    """PEM of the certificate for clients, with its chain; empty means no TLS."""
    key: bytes = field(default=b"", repr=False)
    """PEM of its private key."""
    client_connections: int = 4_000
    client_timeout_s: float = 20.0
    """How long a client may take to send the head of a request."""
    origins: tuple[str, ...] = ()
    """Websites whose pages may read responses (CORS)."""
    domain: str = ""
    """The host name ``NAME.domain`` names a database."""
    access: bool = False
    """Whether every request gets a log line."""
    slow_query_s: float = 1.0
    """An SQL request that takes this long gets a log line; 0 means that none does."""
    writes: bool = True
    """Whether this node accepts writes when the worker starts."""
    short_of_disk: frozenset[str] = frozenset()
    """See :class:`runtime.common.channel.frames.ShortOfDisk`."""
    full: Full = field(factory=Full)
    """The databases and applications that have reached their quotas when the worker starts."""
    limits: AppLimits = field(factory=AppLimits)
    """The limits of individual applications when the worker starts."""
    awaits_sets: bool = False
    """Whether statements wait for :class:`runtime.common.channel.frames.SetsLoaded`."""
    cold_reads: bool = False
    """Whether databases that sleep answer reads of their newest rows (P35)."""
    writes_create: bool = True
    """Whether the first write to a name creates its database (R23)."""
    drain_s: float = 2.0
    """How long requests in flight may still take after SIGTERM."""
    log_level: str = "info"
    log_console: bool = False
    """Whether the log has the format for people, instead of JSON."""
    local_key: str = field(default="", repr=False)
    """SHA-256, in hex, of the operator key for commands on the node's own machine."""
    time: Estimate = field(factory=Estimate)
    """The node's estimate of the cluster's time when the worker starts."""

    @property
    def of_sessions(self) -> Limits:
        """The limits of every sandbox that runs SQL."""
        sizes = self.result_bytes, self.session_bytes, self.database_bytes
        return Limits(self.rows, *sizes, self.scratch, self.keep_free, self.largest_incremental)

    @property
    def requests(self) -> int:
        """How many requests may be in flight. A quarter of the connections is kept for essential
        requests and for health checks."""
        return min(self.in_flight, self.client_connections - self.client_connections // 4)
