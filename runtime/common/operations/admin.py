"""Declares the operations on databases, keys and nodes."""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from runtime.common.operations.declaration import (
    PAGE,
    Arguments,
    Changed,
    Count,
    Identity,
    KeyScope,
    OfApp,
    OneDatabase,
    Operation,
    RowLimit,
    Text,
)

LONGEST_GRACE: Final = 365 * 86400
"""The longest delay, in seconds, that an operator can set between a rotation of the cluster secret
and the expiry of the older tokens."""

Limit = Annotated[int, Meta(ge=-1, lt=2**62)]
Idle = Annotated[float, Meta(ge=0.1, le=30 * 86400)] | Literal["never", "default"]

_DATABASE: Final = {"name": "docs-example-copy"}
_NODE: Final = {"peer": "name-of-a-node"}


class Whoami(Identity, frozen=True):
    """Describes the caller. `key` is the id of its API key, and `app` is empty for an operator.
    `time` is the cluster's time in Unix seconds, or null while a majority of the nodes' clocks has
    not confirmed it. `expires` is when the caller's key or token expires, in Unix seconds, or 0 for
    never. `nodes_down` counts the nodes that are down or unhealthy as the responding node sees
    them, and is null unless the scope is admin or operator."""

    time: float | None = None
    expires: int = 0
    nodes_down: int | None = None


WHOAMI: Final = Operation(
    name="whoami",
    access="any",
    takes=Arguments,
    gives=Whoami,
    path="whoami",
    summary="The application and scope of this key",
)


# Databases. Their handlers are in ``databases``.


class Paged(OfApp, frozen=True, kw_only=True):
    """Selects a page of at most 250 databases. `prefix` is matched against the beginning of
    APP/NAME, or of NAME if `app` is given. `cursor` is the `next_cursor` of the previous page."""

    prefix: Text = ""
    cursor: Text = ""
    limit: Count = PAGE


class DatabaseInfo(Struct, frozen=True):
    """A database. `size` is in bytes, and `last_used` in Unix seconds. `replicas` counts its
    replicas on nodes that are up, and `replication_factor` is how many it should have. `health` is
    `degraded` if some are missing, and `unavailable` if most are. `max_size` is its own size limit
    in bytes, or 0 if only the setting `database.max_size` applies. `expires_at` is when a fork will
    be dropped, in Unix seconds, or null. `parent` has the `id` and the `name` of a fork's source,
    until that is dropped."""

    app: str
    name: str
    incarnation: str
    cluster_state: str
    size: int | None
    queries: int
    wakes: int
    last_used: int | None
    replicas: int
    replication_factor: int
    health: Literal["healthy", "degraded", "unavailable"]
    sleep_after: float | str
    max_size: int
    expires_at: int | None
    block_writes: bool
    block_reads: bool
    delete_protection: bool
    parent: dict[str, str] | None = None


LIST_DATABASES: Final = Operation(
    name="database list",
    access="admin",
    takes=Paged,
    gives=DatabaseInfo,
    many=True,
    path="database/list",
    summary="Databases, with their state, size and use",
)


KNOWN_DATABASES: Final = Operation(name="databases", access="node", takes=Paged)
"""Lists the databases as this node knows them, without querying any other node."""


class Inspected(Struct, frozen=True):
    """A database as the responding node sees it. `decisions` lists that node's most recent
    decisions about the database."""

    app: str
    name: str
    incarnation: str
    phase: str
    epoch: int
    members: list[dict[str, Any]]
    decisions: list[dict[str, Any]]


INSPECT: Final = Operation(
    name="inspect",
    access="operator",
    takes=OneDatabase,
    gives=Inspected,
    many=True,
    path="database/inspect",
    summary="The members of a database, and the reasons for its state",
    example=_DATABASE,
)


class Replicas(Struct, frozen=True):
    """The state of a database's replicas. Each entry of `members` has the `name` of a node, whether
    that node `answers`, and its replica's `state`, `size`, `error` and most recent `decisions`. If
    the database hibernates, `sealed_at` is the Raft log index at which its replicas have
    stopped."""

    phase: str
    sealed_at: int | None
    members: list[dict[str, Any]]


REPLICAS: Final = Operation(
    name="replicas",
    access="operator",
    takes=OneDatabase,
    gives=Replicas,
    path="database/replicas",
    summary="What each member reports of its replica of a database",
    example=_DATABASE,
)


class SetDatabase(OneDatabase, frozen=True, kw_only=True):
    """Changes a database's settings. An omitted setting keeps its value. `sleep_after` is the
    number of seconds without a query after which it hibernates. `replicas` is 1, 3 or 5. `max_size`
    is its size limit in bytes, up to the nodes' setting `database.max_size`, or 0 to use that
    setting.

    `block_writes` rejects all writes, and `block_reads` all requests. Once the response has come,
    no further write commits. `delete_protection` rejects a drop, a restore and an import."""

    sleep_after: Idle | UnsetType = UNSET
    max_size: Annotated[int, Meta(ge=0, le=1 << 50)] | UnsetType = UNSET
    replicas: Annotated[int, Meta(ge=1, le=99)] | UnsetType = UNSET
    block_writes: bool | UnsetType = UNSET
    block_reads: bool | UnsetType = UNSET
    delete_protection: bool | UnsetType = UNSET


SET: Final = Operation(
    name="set",
    access="admin",
    takes=SetDatabase,
    gives=Changed,
    changes=True,
    path="database/set",
    summary="Suspend or protect a database, or change its idle time, size limit or replicas",
    example=_DATABASE | {"sleep_after": 3600},
)


RESIZE: Final = Operation(name="resize", access="node", takes=SetDatabase, changes=True)
"""Unlike :data:`SET`, this accepts an even number of replicas, which a resize normally passes
through only for a moment. Tests use it to hold a database in that state."""


class Sleep(OfApp, frozen=True, kw_only=True):
    """Selects what is to hibernate: either the database `name`, or with `all` every database of the
    cluster. `all` needs an operator key."""

    name: Text = ""
    incarnation: Text = ""
    all: bool = False


SLEEP: Final = Operation(
    name="sleep",
    access="admin",
    takes=Sleep,
    gives=Changed,
    changes=True,
    path="database/sleep",
    summary="Let a database hibernate now",
    example=_DATABASE,
    needs_operator=lambda arguments: arguments.all,
)


WAKE: Final = Operation(
    name="wake",
    access="admin",
    takes=OneDatabase,
    gives=Changed,
    changes=True,
    path="database/wake",
    summary="Wake a database now, so that its next query need not wait",
    example=_DATABASE,
)


CANCEL: Final = Operation(
    name="cancel",
    access="admin",
    takes=OneDatabase,
    gives=Changed,
    changes=True,
    path="database/cancel",
    summary="End the running statements and the sessions of a database",
    example=_DATABASE,
)


DROP: Final = Operation(name="drop", access="any", takes=OneDatabase, gives=Changed, changes=True)
"""Drops a database. This operation has no endpoint of its own. The gateway requests it for ``POST
/v1/database/drop``, after it has checked that the key has the scope admin and may access the
database."""


# Keys and applications. Their handlers are in ``applications``.


class CreateKey(OfApp, frozen=True, kw_only=True):
    """Describes the API key to create. `databases` is the name of the database that it may access,
    or a pattern such as `t-*`. `expires` is in Unix seconds, or 0 for never. `name` is a label. A
    key of scope `operator` has no `app`, and only an operator can create one."""

    scope: KeyScope = "write"
    databases: Text = "*"
    expires: Annotated[int, Meta(ge=0, lt=2**37)] = 0
    name: Text = ""
    row_limit: RowLimit = 0


class KeyInfo(Struct, frozen=True):
    """An API key, without its secret. `expires` is in Unix seconds, or 0 if it never expires."""

    id: str
    name: str
    app: str
    scope: KeyScope
    databases: str
    expires: int
    row_limit: int
    revoked: bool


class NewKey(KeyInfo, frozen=True):
    """A new API key. The secret text in `key` is shown only this once, because the nodes store only
    its SHA-256."""

    key: str
    detail: str


CREATE_KEY: Final = Operation(
    name="key create",
    access="admin",
    takes=CreateKey,
    gives=NewKey,
    changes=True,
    path="key/create",
    summary="Create an API key",
    example={"scope": "read", "databases": "docs-example", "name": "example"},
    problems=("conflict",),
    needs_operator=lambda arguments: arguments.scope == "operator",
)


CONFIRM_KEY: Final = Operation(name="key confirm", access="any", takes=Arguments, gives=Changed)
"""Fails unless a majority of the nodes confirms that the caller's key is not revoked. A gateway
worker calls this before it issues a token."""


class ListKeys(OfApp, frozen=True, kw_only=True):
    """Selects a page of API keys. `cursor` is the `next_cursor` of the previous page."""

    cursor: Text = ""


LIST_KEYS: Final = Operation(
    name="keys",
    access="admin",
    takes=ListKeys,
    gives=KeyInfo,
    many=True,
    path="key/list",
    summary="API keys, including revoked and expired ones",
)


class RevokeKey(OfApp, frozen=True, kw_only=True):
    """Selects the API key to revoke by its `id`, which is the eight hexadecimal digits in the
    middle of the key's text."""

    id: Text


REVOKE_KEY: Final = Operation(
    name="key revoke",
    access="admin",
    takes=RevokeKey,
    gives=Changed,
    changes=True,
    path="key/revoke",
    summary="Revoke an API key",
    example={"id": "0123abcd"},
)


class AppInfo(Struct, frozen=True):
    """An application, with the number of its `databases` and its limits. A limit is 0 if the
    application is unlimited, and null if the nodes' settings apply."""

    app: str
    databases: int
    max_size: int | None
    max_databases: int | None
    max_rate: int | None


LIST_APPS: Final = Operation(
    name="apps",
    access="admin",
    takes=OfApp,
    gives=AppInfo,
    many=True,
    path="app/list",
    summary="Applications that have databases or limits",
)


class SetLimits(Arguments, frozen=True, kw_only=True):
    """Changes an application's limits: the total `size` of its databases in bytes, the number of
    its `databases`, and the `rate` of its requests per second in each gateway worker. 0 means no
    limit, and -1 means that the nodes' settings apply. An omitted limit keeps its value."""

    app: Text
    size: Limit | UnsetType = UNSET
    databases: Limit | UnsetType = UNSET
    rate: Limit | UnsetType = UNSET


SET_LIMITS: Final = Operation(
    name="app set",
    access="operator",
    takes=SetLimits,
    gives=Changed,
    changes=True,
    path="app/set",
    summary="Change the limits of an application",
    example={"app": "docs-example", "databases": 100},
)


# The state of the cluster. These handlers are in ``status``.


class NodeInfo(Struct, frozen=True):
    """A node. `me` is true for the responding node. `databases` counts the databases of which it
    has a replica. `version` is its release, and `protocols` the oldest and newest protocol version
    that it speaks. Both are empty if it has sent no heartbeat since the responding node started.

    `unhealthy` is `rqlited`, `disk`, `raft-ports` or `gateway-port` if the node is up but cannot
    host replicas. It is `hung-disk`, `slow-disk`, `cut-off`, `broken-link` or `unresponsive` if the
    node is degraded, and otherwise empty. `unhealthy_reason` says the same in words."""

    name: str
    peer: str
    zone: str
    me: bool
    live: bool
    databases: int
    decommissioning: bool
    version: str
    protocols: list[int]
    unhealthy: str
    unhealthy_reason: str


class Finding(Struct, frozen=True):
    """A problem in the cluster. `databases` is the number of databases that it affects, and `since`
    is when it began, in Unix seconds. `summary` says only what is wrong. `text` begins with it, and
    goes on with the details and the advice, which may name commands."""

    severity: str
    kind: str
    node: str
    databases: int
    since: int | None
    text: str
    summary: str


class NodeBackup(Struct, frozen=True):
    """The state of one node's backup. If `responds` is false, only its `name` is known. `url` is
    the node's bucket, or empty if it has none. `lag_seconds` is how far the backup is behind, or
    null if that is unknown. `tested_at` is the time of the node's last restore test in Unix
    seconds, or null if it has made none since it started. `skipped` is true if no test has failed,
    but one could not be made."""

    name: str = ""
    responds: bool = False
    url: str = ""
    lag_seconds: float | None = None
    tested_at: float | None = None
    passed: bool = False
    skipped: bool = False


class Backup(Struct, frozen=True):
    """The state of the backup on each node. `waived` is true if an operator has accepted that the
    cluster has no backup."""

    waived: bool
    nodes: list[NodeBackup]


class Status(Struct, frozen=True):
    """The status of the cluster. `problems` lists the worst first. `name`, `version` and `syncing`
    describe the responding node, and `protocol` is the protocol version in use. `gateways` maps
    each node's peer id to its URL for clients. A URL is null if the node does not respond, and
    empty if the node has a certificate of your own, since it then does not know by which name
    clients reach it."""

    cluster: str
    name: str
    version: str
    protocol: int
    syncing: bool
    databases: int
    peers: list[NodeInfo]
    problems: list[Finding]
    gateways: dict[str, str | None]
    backup: Backup
    secret: Rotation


CLUSTER_STATUS: Final = Operation(
    name="cluster status",
    access="operator",
    takes=Arguments,
    gives=Status,
    path="status",
    summary="What is wrong in the cluster, its backup and secret, and the responding node",
)


LIST_NODES: Final = Operation(
    name="nodes",
    access="operator",
    takes=Arguments,
    gives=NodeInfo,
    many=True,
    path="node/list",
    summary="The nodes, and which are up",
)


class NodeUsage(Struct, frozen=True):
    """The cluster's resources and recent load. `machines` maps the peer id of each responding node
    to its disk, memory and awake replicas. `requests` and `awake` are time series of the number of
    requests and of awake databases, with one value for each `step_s` seconds, oldest first."""

    machines: dict[str, dict[str, float]]
    step_s: int
    requests: list[int]
    awake: list[int]


OVERVIEW: Final = Operation(
    name="overview",
    access="operator",
    takes=Arguments,
    gives=NodeUsage,
    path="node/usage",
    summary="The resources of each node, and the cluster's load in the last minutes",
)


NODE_STATUS: Final = Operation(name="status", access="node", takes=Arguments)
"""Returns this node's status. It lists only the problems that this node knows without querying any
other."""


PROBLEMS: Final = Operation(name="problems", access="node", takes=Arguments)
"""Returns the problems of the whole cluster."""


NAMES: Final = Operation(name="names", access="node", takes=Arguments)
"""Returns the display name of each node, by its peer id."""


FIGURES: Final = Operation(name="figures", access="node", takes=Arguments)
"""Returns the current values of this node's metrics."""


# Nodes. Their handlers are in ``nodes``.


class Decommission(Arguments, frozen=True, kw_only=True):
    """Selects the node whose replicas are to be moved to other nodes. `peer` is its name or peer
    id. With `undo`, its decommissioning is cancelled instead."""

    peer: Text = ""
    undo: bool = False


DECOMMISSION: Final = Operation(
    name="decommission",
    access="operator",
    takes=Decommission,
    gives=Changed,
    changes=True,
    path="node/decommission",
    summary="Move all replicas of a node to others",
    example=_NODE,
)


class Retire(Arguments, frozen=True, kw_only=True):
    """Selects the node to remove from the cluster permanently. `peer` is its name or peer id. With
    `force` set to `running`, it is removed even if it is up and has replicas. With `lose-writes`,
    it is removed even if no other node has some of its writes."""

    peer: Text
    force: Literal["", "running", "lose-writes"] = ""


RETIRE: Final = Operation(
    name="retire",
    access="operator",
    takes=Retire,
    gives=Changed,
    changes=True,
    timeout_s=600.0,
    path="node/retire",
    summary="Remove a node from the cluster permanently",
    example=_NODE,
)
"""Removes a node from the cluster permanently. The timeout is long, because a forced retirement
compares the Raft logs of all of the node's replicas."""


class NodeCheck(Struct, frozen=True):
    """If `safe` is true, any one node can be stopped now. Otherwise `missing` says what to wait
    for. `unprotected` counts the databases that have too few replicas to keep a quorum without one
    of them."""

    safe: bool
    missing: list[str]
    unprotected: int


CHECK_NODES: Final = Operation(
    name="node check",
    access="operator",
    takes=Arguments,
    gives=NodeCheck,
    timeout_s=60.0,
    path="node/check",
    summary="Whether any one node can be stopped now; wakes databases whose replicas are behind",
)
"""Checks whether any one node can be stopped now. The handler is in
:mod:`runtime.node.admin.redundancy`."""


FINALIZE_UPGRADE: Final = Operation(
    name="upgrade finalize",
    access="operator",
    takes=Arguments,
    gives=Changed,
    changes=True,
    path="upgrade/finalize",
    summary="Use the formats of the release that all nodes run; it cannot be undone",
)


class Restarted(Struct, frozen=True):
    """`workers` is the number of new gateway worker processes that have replaced the old ones."""

    workers: int


RESTART_GATEWAY: Final = Operation(
    name="restart-gateway",
    access="operator",
    takes=Arguments,
    gives=Restarted,
    changes=True,
    path="gateway/restart",
    summary="Replace the gateway workers of the responding node",
)


LOCAL_GATEWAY: Final = Operation(name="gateway", access="node", takes=Arguments)
"""Returns what a command on this machine needs in order to connect to the node's gateway and send
it SQL."""


class JoinToken(Arguments, frozen=True, kw_only=True):
    lifetime: Annotated[float, Meta(ge=1, le=30 * 86400)]
    """For how many seconds the token is valid."""


JOIN_TOKEN: Final = Operation(name="join token", access="node", takes=JoinToken, changes=True)
"""Creates a token with which a new machine can join the cluster. This operation has no HTTP
endpoint, because a join token can be exchanged for the cluster secret, which grants more than an
operator key does."""


# The cluster secret. These handlers are in ``rotation``.


class RotateSecret(Arguments, frozen=True, kw_only=True):
    """Options for replacing the cluster secret. The tokens that were issued so far expire after
    `end_tokens` seconds, or stay valid if that is null. A node that has joined after another was
    retired gets the new secret only if `trust` names it."""

    end_tokens: Annotated[float, Meta(ge=0, le=LONGEST_GRACE)] | None = None
    trust: tuple[Text, ...] = ()


class Rotation(Changed, frozen=True):
    """The progress of replacing the cluster secret, which was rotated `number` times so far.
    `lacking` names the nodes that do not have the current secret yet, and `awake` counts the
    databases that still run with an older one. `tokens_until` is when older tokens expire, in Unix
    seconds, or null if no expiry is pending. `remaining` describes what an older secret still gives
    access to."""

    number: int
    lacking: list[str]
    awake: int
    tokens_until: int | None
    remaining: list[str]


ROTATE_SECRET: Final = Operation(
    name="secret rotate",
    access="operator",
    takes=RotateSecret,
    gives=Rotation,
    changes=True,
    path="secret/rotate",
    summary="Replace the cluster secret, so that retired machines cannot come back",
    example={"end_tokens": 86400},
)


# The audit log. Its handler is in :mod:`runtime.node.services.audit`.


class ReadAudit(Arguments, frozen=True, kw_only=True):
    """Selects a page of at most 250 entries of the audit log. `app` selects the entries about that
    application, and `key` those of the API key with that id. `cursor` is the `next_cursor` of the
    previous page."""

    app: Text = ""
    key: Text = ""
    cursor: Annotated[str, Meta(pattern=r"^([0-9]{1,18}-[0-9A-Za-z]{1,64})?$")] = ""
    limit: Count = PAGE


class AuditEntry(Struct, frozen=True):
    """An entry of the audit log: a change, an access to data, or an attempt at either. `time` is
    when the `node` logged it, in Unix seconds. `key` is the id of the caller's API key, or `local`
    for a command on the node. `app` is the application that the entry concerns. `outcome` is `ok`,
    `unknown`, or a problem type. `address` is the IP address from which the connection came, which
    may be a proxy's. `count` is the number of equal events that the entry stands for."""

    time: float
    node: str
    key: str
    scope: str
    app: str
    operation: str
    arguments: dict[str, Any]
    outcome: str
    request_id: str
    address: str = ""
    count: int = 1


class AuditPage(Struct, frozen=True):
    """A page of the audit log, newest first. `missing` names the nodes that did not respond, whose
    entries are included only as far as the backup's bucket has them. It also contains `the bucket`
    if the bucket could not be read."""

    entries: list[AuditEntry]
    missing: list[str]
    next_cursor: str | None


AUDIT: Final = Operation(
    name="audit",
    access="operator",
    takes=ReadAudit,
    gives=AuditPage,
    path="audit",
    summary="The audit log of all nodes",
)
