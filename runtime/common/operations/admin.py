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
"""Seconds for which tokens may outlive a rotation of the cluster secret."""

Limit = Annotated[int, Meta(ge=-1, lt=2**62)]
Idle = Annotated[float, Meta(ge=0.1, le=30 * 86400)] | Literal["never", "default"]

_DATABASE: Final = {"name": "docs-example-copy"}
_NODE: Final = {"peer": "name-of-a-node"}


class Whoami(Identity, frozen=True):
    """The caller, and the cluster's `time` in Unix seconds, which is null while no majority of the
    nodes' clocks confirms it. `key` is the key's id, and `app` is empty for an operator."""

    time: float | None = None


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
    """`prefix` is of APP/NAME, or of NAME if there is an `app`. `cursor`: the last `next_cursor`.
    A page has at most 250 names."""

    prefix: Text = ""
    cursor: Text = ""
    limit: Count = PAGE


class DatabaseInfo(Struct, frozen=True):
    """A database. `size`: bytes. `last_used`: Unix seconds. `replicas`: those on nodes that are up,
    of `replication_factor`. `health`: `degraded` if it lacks some, `unavailable` if most.
    `max_size`: its own limit in bytes, or 0 if only `database.max_size` applies."""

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
"""The databases as this node knows them, without a query to any other node."""


class Inspected(Struct, frozen=True):
    """A database as the responding node sees it, with that node's last `decisions` about it."""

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
    """`members`: the `name` of each node, whether it `answers`, and its replica's `state`, `size`,
    `error` and last `decisions`. `sealed_at`: the log index at which it hibernates."""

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
    """What is left out stays. `sleep_after`: seconds without a query. `replicas`: 1, 3 or 5.
    `max_size`: bytes, at most `database.max_size`, or 0 for that setting."""

    sleep_after: Idle | UnsetType = UNSET
    max_size: Annotated[int, Meta(ge=0, le=1 << 50)] | UnsetType = UNSET
    replicas: Annotated[int, Meta(ge=1, le=99)] | UnsetType = UNSET


SET: Final = Operation(
    name="set",
    access="admin",
    takes=SetDatabase,
    gives=Changed,
    changes=True,
    path="database/set",
    summary="Change when a database hibernates, its size limit, or its number of replicas",
    example=_DATABASE | {"sleep_after": 3600},
)


RESIZE: Final = Operation(name="resize", access="node", takes=SetDatabase, changes=True)
"""Unlike :data:`SET`, this accepts an even number of replicas, which a resize normally passes
through only for a moment. Tests use it to hold a database in that state."""


class Sleep(OfApp, frozen=True, kw_only=True):
    """Either one database, or `all` of the cluster, which needs an operator key."""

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
    needs_operator=lambda given: given.all,
)


WAKE: Final = Operation(
    name="wake",
    access="admin",
    takes=OneDatabase,
    gives=Changed,
    changes=True,
    path="database/wake",
    summary="Wake a database before its clients come",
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
"""This operation has no endpoint of its own. ``POST /v1/database/drop`` requests it, after it has
checked that the key has the scope admin and opens the database."""


# Keys and applications. Their handlers are in ``applications``.


class CreateKey(OfApp, frozen=True, kw_only=True):
    """`databases`: a name, or a pattern such as `t-*`. `expires`: Unix seconds, or 0 for never.
    `name`: a label. A key of scope `operator` has no `app`, and only an operator creates one."""

    scope: KeyScope = "write"
    databases: Text = "*"
    expires: Annotated[int, Meta(ge=0, lt=2**37)] = 0
    name: Text = ""
    row_limit: RowLimit = 0


class KeyInfo(Struct, frozen=True):
    """An API key, without its secret. `expires`: Unix seconds, or 0 for never."""

    id: str
    name: str
    app: str
    scope: KeyScope
    databases: str
    expires: int
    row_limit: int
    revoked: bool


class NewKey(KeyInfo, frozen=True):
    """`key` is shown only this once. The nodes store its SHA-256."""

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
    needs_operator=lambda given: given.scope == "operator",
)


class ListKeys(OfApp, frozen=True, kw_only=True):
    """`cursor`: the `next_cursor` of the previous page."""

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
    """`id`: the eight hex digits in the middle of the key."""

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
    """An application. A limit is 0 for none, and null if the nodes' settings apply."""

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
    """`size`: bytes of all its databases. `rate`: requests a second in each gateway worker. 0 means
    no limit, and -1 that of the nodes' settings. What is left out stays."""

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
    """A node. `me`: it is the responding one. `databases`: of how many it is a member. `version`:
    its release. `protocols`: the oldest and newest protocol version that it speaks. Both are empty
    if it has sent no heartbeat since the responding node started.
    `unhealthy`: `rqlited`, `disk`, `raft-ports` or `gateway-port` if it is up but cannot host
    replicas; `hung-disk`, `slow-disk`, `cut-off`, `broken-link` or `unresponsive` if it is
    degraded; or empty. `unhealthy_reason` says the same in words."""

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
    """Something that is wrong. `databases`: how many it affects. `since`: Unix seconds."""

    severity: str
    kind: str
    node: str
    databases: int
    since: int | None
    text: str


class NodeBackup(Struct, frozen=True):
    """One node's part in the backup; nothing is known of it unless it `responds`. `url` is empty if
    it has no bucket. `lag_seconds`: null if unknown. `tested_at`: Unix seconds of its last restore
    test since it started, or null. `skipped`: no test has failed, but one could not be made."""

    name: str = ""
    responds: bool = False
    url: str = ""
    lag_seconds: float | None = None
    tested_at: float | None = None
    passed: bool = False
    skipped: bool = False


class Backup(Struct, frozen=True):
    """`waived`: an operator has accepted that the cluster has no backup."""

    waived: bool
    nodes: list[NodeBackup]


class Status(Struct, frozen=True):
    """The cluster's `problems`, worst first. `name`, `version` and `syncing` are those of the
    responding node. `protocol`: the protocol version in use. `gateways`: the URL for clients of
    each node, by peer id. It is null if the node does not respond, and empty if the node has a
    certificate of your own, since it does not know by which name clients reach it."""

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
    """`machines`: the disk, memory and awake replicas of each node that responds, by its peer id.
    `requests` and `awake` databases: one number for each `step_s` seconds, oldest first."""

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
"""The status, with only the problems that this node knows without a query to any other."""


PROBLEMS: Final = Operation(name="problems", access="node", takes=Arguments)


NAMES: Final = Operation(name="names", access="node", takes=Arguments)


FIGURES: Final = Operation(name="figures", access="node", takes=Arguments)
"""The values of the metrics."""


# Nodes. Their handlers are in ``nodes``.


class Decommission(Arguments, frozen=True, kw_only=True):
    """`peer`: a node's name or peer id. `undo` cancels its decommissioning."""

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
    """`peer`: a node's name or peer id. `force`: even if it is `running` and has replicas, or even
    if it is the only one with some writes (`lose-writes`)."""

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
    summary="Remove a node from the cluster for good",
    example=_NODE,
)
"""A forced retirement takes long, because it compares the logs of all of the node's replicas."""


class NodeCheck(Struct, frozen=True):
    """If `safe` is true, any one node can be stopped. Otherwise `missing` says what to wait for.
    `unprotected` counts the databases that have too few members to spare one."""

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
"""Its handler is in ``redundancy``."""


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
    """So many `workers` are new."""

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
"""What a command on this machine needs in order to send SQL to the node's gateway."""


class JoinToken(Arguments, frozen=True, kw_only=True):
    lifetime: Annotated[float, Meta(ge=1, le=30 * 86400)]
    """Seconds."""


JOIN_TOKEN: Final = Operation(name="join token", access="node", takes=JoinToken, changes=True)
"""This has no endpoint, because a join token yields the cluster secret, which opens more than an
operator key does."""


# The cluster secret. These handlers are in ``rotation``.


class RotateSecret(Arguments, frozen=True, kw_only=True):
    """`end_tokens`: seconds after which the tokens that were issued so far end; null: they stay
    valid. `trust`: the nodes that have joined after a retirement, and shall get the new secret."""

    end_tokens: Annotated[float, Meta(ge=0, le=LONGEST_GRACE)] | None = None
    trust: tuple[Text, ...] = ()


class Rotation(Changed, frozen=True):
    """The cluster secret was rotated `number` times. The nodes in `lacking` do not have the current
    one yet, and `awake` databases still run with an older one. `tokens_until`: Unix seconds at
    which older tokens end, or null if no end is pending. `remaining`: what an older secret still
    opens."""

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
    """Only entries about this `app`, or by the `key` with this id. `cursor`: the last
    `next_cursor`. A page has at most 250 entries."""

    app: Text = ""
    key: Text = ""
    cursor: Annotated[str, Meta(pattern=r"^([0-9]{1,18}-[0-9A-Za-z]{1,64})?$")] = ""
    limit: Count = PAGE


class AuditEntry(Struct, frozen=True):
    """A change, an access to data, or an attempt. `time`: Unix seconds, when the `node` logged it.
    `key`: the caller's key id, or `local`. `app`: the application that it concerns. `outcome`:
    `ok`, `unknown`, or a problem type. `address`: the IP address from which the connection came,
    which may be a proxy's. `count`: how many equal events the entry stands for."""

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
    """Entries, newest first. `missing`: the nodes that did not respond, whose entries are here
    only as far as the bucket has them, and `the bucket` if that could not be read."""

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
