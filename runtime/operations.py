"""The management operations: the name, arguments and result of each, and who may call it (R70).

This table serves the control socket (:mod:`runtime.admin.control`), the endpoints below
``/v1/admin/`` with their OpenAPI description, and the ``torpor`` command. Whichever way a request
comes, the node checks it with :func:`authorized`, and writes each change to the audit log.

The docstrings of arguments and results appear in the OpenAPI document.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal, get_args

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

PREFIX: Final = "/v1/admin/"
LOCAL: Final = "local"
"""The key id of whoever can open a node's control socket."""
PAGE: Final = 250
"""The most names or entries in one response of a listing."""

LONGEST_GRACE: Final = 365 * 86400
"""Seconds for which tokens may outlive a rotation of the cluster secret."""
FILES_BYTES: Final = 2 << 20
"""The largest request with the files of migrations."""

NOW: Final = "now"
"""The point in a database's history that follows every acknowledged write."""

Text = Annotated[str, Meta(max_length=128)]
Count = Annotated[int, Meta(ge=1, lt=2**62)]
Limit = Annotated[int, Meta(ge=-1, lt=2**62)]
KeyScope = Literal["read", "write", "admin", "operator"]
Idle = Annotated[float, Meta(ge=0.1, le=30 * 86400)] | Literal["never", "default"]
RolloutState = Literal["rolling", "paused", "done", "undoing", "undone"]
Wave = Literal["", "first", "ten", "awake", "rest"]
Figure = Literal["requests", "errors", "seconds", "mean_seconds", "max_seconds"]
FIGURES: Final[tuple[Figure, ...]] = get_args(Figure)


class Rejected(Exception):
    """The request cannot be done. The text is one line that names the cause. ``problem`` is its
    type in :mod:`runtime.problems`."""

    def __init__(self, detail: str, problem: str = "rejected") -> None:
        super().__init__(detail)
        self.problem = problem


# Arguments.


class Arguments(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """No arguments."""


class OfApp(Arguments, frozen=True, kw_only=True):
    """`app` defaults to the key's application. For an operator it defaults to all."""

    app: Text = ""


class Paged(OfApp, frozen=True, kw_only=True):
    """`prefix` is of APP/NAME, or of NAME if there is an `app`. `cursor`: the last `next_cursor`.
    A page has at most 250 names."""

    prefix: Text = ""
    cursor: Text = ""
    limit: Count = PAGE


class OneDatabase(OfApp, frozen=True, kw_only=True):
    """A database. `app` defaults to the key's application. `incarnation` chooses one of two
    databases that have the same name after a split."""

    name: Text
    incarnation: Text = ""


class SetDatabase(OneDatabase, frozen=True, kw_only=True):
    """What is left out stays. `sleep_after`: seconds without a query. `replicas`: 1, 3 or 5."""

    sleep_after: Idle | UnsetType = UNSET
    replicas: Annotated[int, Meta(ge=1, le=99)] | UnsetType = UNSET


class Undrop(OneDatabase, frozen=True, kw_only=True):
    """`incarnation`: which one, if several of this name were dropped. `into`: another name for it.
    `replace`: also if that name is taken. `force`: also if most of its members are missing, so that
    it may lack writes."""

    into: Text = ""
    replace: bool = False
    force: bool = False


class Erase(OneDatabase, frozen=True, kw_only=True):
    """All dropped databases of this name, or only the `incarnation`. `drop`: first drop the one
    that has the name now. Without `drop`, the request can be repeated until it is `done`."""

    drop: bool = False


class Recover(OfApp, frozen=True, kw_only=True):
    """Either one database, or `all` that have lost half of their replicas or more. `dry_run`: only
    list them. `without_bucket`: ignore the bucket, although it may have newer writes."""

    name: Text = ""
    all: bool = False
    dry_run: bool = False
    without_bucket: bool = False


class Sleep(OfApp, frozen=True, kw_only=True):
    """Either one database, or `all` of the cluster, which needs an operator key."""

    name: Text = ""
    incarnation: Text = ""
    all: bool = False


class CreateKey(OfApp, frozen=True, kw_only=True):
    """`databases`: a name, or a pattern such as `t-*`. `expires`: Unix seconds, or 0 for never.
    `name`: a label. A key of scope `operator` has no `app`, and only an operator creates one."""

    scope: KeyScope = "write"
    databases: Text = "*"
    expires: Annotated[int, Meta(ge=0, lt=2**37)] = 0
    name: Text = ""


class RevokeKey(OfApp, frozen=True, kw_only=True):
    """`id`: the eight hex digits in the middle of the key."""

    id: Text


class SetLimits(Arguments, frozen=True, kw_only=True):
    """`size`: bytes of all its databases. `rate`: requests a second in each gateway worker. 0 means
    no limit, and -1 that of the nodes' settings. What is left out stays."""

    app: Text
    size: Limit | UnsetType = UNSET
    databases: Limit | UnsetType = UNSET
    rate: Limit | UnsetType = UNSET


class Decommission(Arguments, frozen=True, kw_only=True):
    """`peer`: a node's name or peer id. `undo` cancels its decommissioning."""

    peer: Text = ""
    undo: bool = False


class Retire(Arguments, frozen=True, kw_only=True):
    """`peer`: a node's name or peer id. `force`: even if it is `running` and has replicas, or even
    if it is the only one with some writes (`lose-writes`)."""

    peer: Text
    force: Literal["", "running", "lose-writes"] = ""


class RotateSecret(Arguments, frozen=True, kw_only=True):
    """`end_tokens`: seconds after which the tokens that were issued so far end; null: they stay
    valid. `trust`: the nodes that have joined after a retirement, and shall get the new secret."""

    end_tokens: Annotated[float, Meta(ge=0, le=LONGEST_GRACE)] | None = None
    trust: tuple[Text, ...] = ()


class WaiveBackup(Arguments, frozen=True, kw_only=True):
    """`undo`: report a missing backup again."""

    undo: bool = False


class JoinToken(Arguments, frozen=True, kw_only=True):
    lifetime: Annotated[float, Meta(ge=1, le=30 * 86400)]
    """Seconds."""


class ReadAudit(Arguments, frozen=True, kw_only=True):
    """Only entries about this `app`, or by the `key` with this id. `cursor`: the last
    `next_cursor`. A page has at most 250 entries."""

    app: Text = ""
    key: Text = ""
    cursor: Annotated[str, Meta(pattern=r"^([0-9]{1,18}-[0-9A-Za-z]{1,64})?$")] = ""
    limit: Count = PAGE


class ReadTop(OfApp, frozen=True, kw_only=True):
    """The `limit` databases, and as many statements, with the highest `sort`. `name`: only the
    database of this name."""

    name: Text = ""
    sort: Figure = "seconds"
    limit: Annotated[int, Meta(ge=1, le=100)] = 10


class OfSet(OfApp, frozen=True, kw_only=True):
    """A migration set. `match`: the names of its databases, as a pattern such as `t-*`."""

    match: Text


class ListMigrations(OfApp, frozen=True, kw_only=True):
    """All migration sets, or only the one with the pattern `match`."""

    match: Text = ""


class CheckMigrations(OfSet, frozen=True, kw_only=True):
    """`files`: all files of a folder by their relative paths. Only `.sql` files and drizzle-kit's
    `meta/_journal.json` need their texts. `baseline`: the last migration of the databases that have
    tables and no record of any, or `none` if all are to run; or the result of a squash."""

    files: dict[str, str]
    baseline: Text = ""


class PushMigrations(CheckMigrations, frozen=True, kw_only=True):
    """As for a check. `eager`: also wake and migrate the hibernating databases. `force`: go on
    without the databases on which it fails."""

    eager: bool = False
    force: bool = False


class ResumeMigrations(OfSet, frozen=True, kw_only=True):
    """`force`: go on without the databases on which it fails."""

    force: bool = False


class UndoMigrations(OfSet, frozen=True, kw_only=True):
    """`force`: also restore databases that have writes after the migration."""

    force: bool = False


class SetBaseline(OfApp, frozen=True, kw_only=True):
    """`migration`: the last one that the database `name` has, or `none` if all are to run. It
    counts while the database has tables and no record of the first migration."""

    name: Text
    migration: Text


class Fault(Struct, frozen=True, omit_defaults=True):
    """Why a database could not be migrated, or restored by an undo. It has no message, because it
    is stored outside that database and outlives its erasure, and a message may quote a row."""

    problem: Annotated[str, Meta(pattern="^[a-z-]{1,32}$")]
    """A problem type, or one of :data:`runtime.migrations.undo.REASONS`."""
    number: int = 0
    """The schema whose migration has failed; 0 if none has run."""
    code: Annotated[str, Meta(pattern="^(SQLITE_[A-Z_]{1,32})?$")] = ""
    """SQLite's extended result code."""


class MigrationFailed(OneDatabase, frozen=True, kw_only=True):
    fault: Fault


class AtPoint(OneDatabase, frozen=True, kw_only=True):
    at: Text = NOW


class Resolve(AtPoint, frozen=True, kw_only=True):
    before: Text = ""


class Search(OneDatabase, frozen=True, kw_only=True):
    grep: str = ""
    cursor: Text = ""
    limit: Count = PAGE


class SetBookmark(AtPoint, frozen=True, kw_only=True):
    bookmark: Text


class Fork(AtPoint, frozen=True, kw_only=True):
    fork: Text
    ttl: float = 0
    """Seconds; 0: it stays."""


class Restore(Resolve, frozen=True, kw_only=True):
    key: Text = ""
    """The client's idempotency key."""


class Stage(OneDatabase, frozen=True, kw_only=True):
    upload: Annotated[str, Meta(pattern=r"^[0-9a-f]{32}$")]
    """The name of its directory; see :mod:`runtime.machine.uploads`."""


class Import(OneDatabase, frozen=True, kw_only=True):
    """An origin that the node ``source`` has staged. ``size``: bytes."""

    history: Annotated[str, Meta(pattern=r"^staged-[0-9a-f]+$")]
    position: str
    source: str
    size: int
    replace: bool = False
    unless_after: str = ""
    """A position. If the database's log ends after it, nothing is replaced."""


# Results. An operator gets further members, which may change between releases. An application's
# key gets only these.


class Identity(Struct, frozen=True):
    """The caller. `key`: its id. `app` is empty for an operator."""

    key: str
    app: str
    scope: KeyScope
    databases: str = "*"


class Changed(Struct, frozen=True):
    """It is done, or has begun. `detail` says which, for people."""

    detail: str


class DatabaseInfo(Struct, frozen=True):
    """A database. `size`: bytes. `last_used`: Unix seconds. `replicas`: those on nodes that are up,
    of `replication_factor`. `health`: `degraded` if it lacks some, `unavailable` if most."""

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


class DroppedInfo(Struct, frozen=True):
    """A dropped database. `dropped`: Unix seconds. `size`: bytes. `complete`: most of its members
    are up and have it, so it comes back with every write."""

    app: str
    name: str
    incarnation: str
    dropped: int
    size: int
    complete: bool


class Recovered(Changed, frozen=True):
    """If `recovered`, `detail` says which writes may be lost. Otherwise it says why not."""

    app: str
    name: str
    recovered: bool


class Erased(Changed, frozen=True):
    """`done`: no node has any of it, nor does the bucket. Otherwise the erasure goes on by itself.
    `forks`: the databases that began with its rows, dropped ones too. They are not erased."""

    done: bool
    forks: list[str]


class Inspected(Struct, frozen=True):
    """A database as the responding node sees it, with that node's last `decisions` about it."""

    app: str
    name: str
    incarnation: str
    phase: str
    epoch: int
    members: list[dict[str, Any]]
    decisions: list[dict[str, Any]]


class Replicas(Struct, frozen=True):
    """`members`: the `name` of each node, whether it `answers`, and its replica's `state`, `size`,
    `error` and last `decisions`. `sealed_at`: the log index at which it hibernates."""

    phase: str
    sealed_at: int | None
    members: list[dict[str, Any]]


class NodeUsage(Struct, frozen=True):
    """`machines`: the disk, memory and awake replicas of each node that responds, by its peer id.
    `requests` and `awake` databases: one number for each `step_s` seconds, oldest first."""

    machines: dict[str, dict[str, float]]
    step_s: int
    requests: list[int]
    awake: list[int]


class KeyInfo(Struct, frozen=True):
    """An API key, without its secret. `expires`: Unix seconds, or 0 for never."""

    id: str
    name: str
    app: str
    scope: KeyScope
    databases: str
    expires: int
    revoked: bool


class NewKey(KeyInfo, frozen=True):
    """`key` is shown only this once. The nodes store its SHA-256."""

    key: str
    detail: str


class AppInfo(Struct, frozen=True):
    """An application. A limit is 0 for none, and null if the nodes' settings apply."""

    app: str
    databases: int
    max_size: int | None
    max_databases: int | None
    max_rate: int | None


class NodeInfo(Struct, frozen=True):
    """A node. `me`: it is the responding one. `databases`: of how many it is a member. `version`:
    its release. `protocols`: the oldest and newest protocol version that it speaks. Both are empty
    if it has sent no heartbeat since the responding node started.
    `unhealthy`: `rqlited`, `disk` or `raft-ports` if it is up but cannot host replicas, else empty.
    `unhealthy_reason` says the same in words."""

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


class Status(Struct, frozen=True):
    """The cluster's `problems`, worst first. `name`, `version` and `syncing` are those of the
    responding node. `protocol`: the protocol version in use."""

    cluster: str
    name: str
    version: str
    protocol: int
    syncing: bool
    databases: int
    peers: list[NodeInfo]
    problems: list[Finding]


class NodeBackup(Struct, frozen=True):
    """One node's part in the backup; nothing is known of it unless it `responds`. `url` is empty if
    it has no bucket. `lag_seconds`: null if unknown. `tested_at`: Unix seconds of its last restore
    test since it started, or null."""

    name: str = ""
    responds: bool = False
    url: str = ""
    lag_seconds: float | None = None
    tested_at: float | None = None
    passed: bool = False


class Backup(Struct, frozen=True):
    """`waived`: an operator has accepted that the cluster has no backup."""

    waived: bool
    nodes: list[NodeBackup]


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


class Restarted(Struct, frozen=True):
    """So many `workers` are new."""

    workers: int


class AuditEntry(Struct, frozen=True):
    """One change, or an attempt. `time`: Unix seconds, by the clock of the `node` that received it.
    `key`: the caller's key id, or `local`. `app`: the application that it concerns. `outcome`:
    `ok`, `unknown`, or a problem type."""

    time: float
    node: str
    key: str
    scope: str
    app: str
    operation: str
    arguments: dict[str, Any]
    outcome: str
    request_id: str


class AuditPage(Struct, frozen=True):
    """Entries, newest first. `missing`: the nodes that did not respond, whose entries are not
    here."""

    entries: list[AuditEntry]
    missing: list[str]
    next_cursor: str | None


class DatabaseLoad(Struct, frozen=True):
    """The SQL `requests` to a database, and how many were `errors`. `seconds`: their total time at
    the gateway, waiting included."""

    app: str
    name: str
    requests: int
    errors: int
    seconds: float
    mean_seconds: float
    max_seconds: float


class StatementLoad(DatabaseLoad, frozen=True):
    """The requests with one normalized `statement`, which has no values. Until one of them has
    succeeded, it has `_` for each name. `id` is the `statement_id` of the slow-query log."""

    id: str
    statement: str


class Top(Struct, frozen=True):
    """Sums over all nodes since each has started, highest first. `missing`: the nodes that did not
    respond, whose clients' requests are not counted here."""

    databases: list[DatabaseLoad]
    statements: list[StatementLoad]
    missing: list[str]


class DatabaseError(Struct, frozen=True):
    """What is wrong with one database."""

    database: str
    error: str


class Rehearsal(Struct, frozen=True):
    """What the migrations through `number` would do. Of the `databases`, so many are `behind`, have
    `adopted` some from their tool's own table, have `failed`, or have `drifted` from what their
    migrations give. The lists name at most 100. `new_database`: the error on an empty one."""

    number: int
    databases: int
    behind: int
    adopted: int
    failed: int
    failures: list[DatabaseError]
    new_database: str
    drifted: int
    drift: list[DatabaseError]
    slowest: str
    slowest_seconds: float
    slowest_bytes: int
    timeout_seconds: float
    seconds: float


class Pushed(Changed, frozen=True):
    """The migrations through `number` are stored. The rollout has begun, unless `rehearsal` is
    null: then there was nothing to do."""

    number: int
    rehearsal: Rehearsal | None


class SchemaCount(Struct, frozen=True):
    """So many `databases` have the migrations through `number`."""

    number: int
    databases: int


class MigrationStatus(Struct, frozen=True):
    """A migration set. Its `migrations` are numbered from `first`, which is 1 unless they were
    squashed. `previous`: the schema before the last push. `target`: the one that a database gets
    before its next statement. `current`: how many of the `databases` have all migrations.
    `unknown`: how many could not be read. `failures` names at most 100."""

    app: str
    match: str
    state: RolloutState
    wave: Wave
    migrations: list[str]
    first: int
    previous: int
    target: int
    databases: int
    current: int
    schemas: list[SchemaCount]
    unknown: int
    failures: list[DatabaseError]
    detail: str


class HistoryEntry(Struct, frozen=True):
    """One entry of a database's log. Requests that were committed together share it. `time`: Unix
    seconds, by the leader's clock. `statements`: their beginnings, without arguments. `keys` and
    `requests`: the ids of the API keys and of the requests."""

    position: str
    time: float
    statements: list[str]
    keys: list[str]
    requests: list[str]


class HistoryPage(Struct, frozen=True):
    """Entries, newest first. `gaps`: the ranges that could not be searched. `next_cursor` is null
    on the last page."""

    entries: list[HistoryEntry]
    gaps: list[str]
    next_cursor: str | None


class Resolved(Struct, frozen=True):
    """A `position` in the history of the database with this `id`."""

    id: str
    position: str


class Bookmarks(Struct, frozen=True):
    """The positions of a database's bookmarks, by their names."""

    bookmarks: dict[str, str]


class Forked(Struct, frozen=True):
    """The new database. `position`: that of its source which it has copied. `expires_at`: Unix
    seconds, or null for never."""

    database: str
    id: str
    position: str
    expires_at: int | None


class Restored(Struct, frozen=True):
    """The database has the contents of `position` again. A restore to `undo` brings back all that
    it had before. `repeated`: a request with the same Idempotency-Key had already done this."""

    position: str
    undo: str
    repeated: bool


class PastFile(Struct, frozen=True):
    path: str


OPERATOR: Final = Identity(LOCAL, "", "operator")
"""The caller on the control socket."""


class Operation(Struct, frozen=True):
    name: str
    """The operation's name on the control socket and in the audit log."""
    takes: type[Arguments] = Arguments
    changes: bool = False
    """Whether the operation changes something. If so, it is audited and is a POST. Otherwise it is
    a GET."""
    access: Literal["node", "gateway", "operator", "admin", "any"] = "node"
    """``node``: only through the control socket. ``gateway``: for an endpoint below
    ``/v1/database/``, which has authorized its caller. ``admin``: also the admin key of the
    application that it concerns. ``any``: every valid key or token."""
    path: str = ""
    """The path of its endpoint below :data:`PREFIX`."""
    gives: type | None = None
    many: bool = False
    """The result is a list of ``gives``. Over HTTP it is ``items``, beside ``next_cursor``."""
    summary: str = ""
    example: dict[str, Any] = {}

    @property
    def method(self) -> Literal["GET", "POST"]:
        return "POST" if self.changes else "GET"


_DATABASE: Final = {"name": "docs-example-copy"}
_SET: Final = {"match": "docs-tenant-*"}
_PUSH: Final = _SET | {"files": {"0001_users.sql": "CREATE TABLE users (id INTEGER PRIMARY KEY);"}}
_NODE: Final = {"peer": "name-of-a-node"}

# fmt: off
OPERATIONS: Final = {operation.name: operation for operation in (
    Operation("whoami", Arguments, False, "any", "whoami", Identity,
              summary="The application and scope of this key"),
    Operation("database list", Paged, False, "admin", "database/list", DatabaseInfo, many=True,
              summary="Databases, with their state, size and use"),
    Operation("top", ReadTop, False, "admin", "top", Top,
              summary="The databases and normalized statements that take the most time"),
    Operation("inspect", OneDatabase, False, "operator", "database/inspect", Inspected, many=True,
              summary="The members of a database, and the reasons for its state",
              example=_DATABASE),
    Operation("replicas", OneDatabase, False, "operator", "database/replicas", Replicas,
              summary="What each member reports of its replica of a database", example=_DATABASE),
    Operation("set", SetDatabase, True, "admin", "database/set", Changed,
              summary="Change when a database hibernates, or its number of replicas",
              example=_DATABASE | {"sleep_after": 3600}),
    Operation("sleep", Sleep, True, "admin", "database/sleep", Changed,
              summary="Let a database hibernate now", example=_DATABASE),
    Operation("wake", OneDatabase, True, "admin", "database/wake", Changed,
              summary="Wake a database before its clients come", example=_DATABASE),
    Operation("drop", OneDatabase, True, "admin", "database/drop", Changed,
              summary="Drop a database, or one incarnation of its name", example=_DATABASE),
    Operation("dropped", OfApp, False, "admin", "database/dropped", DroppedInfo, many=True,
              summary="Dropped databases that can be brought back"),
    Operation("undrop", Undrop, True, "admin", "database/undrop", Changed,
              summary="Bring a dropped database back", example=_DATABASE),
    Operation("erase", Erase, True, "admin", "database/erase", Erased,
              summary="Erase a dropped database with its history, everywhere", example=_DATABASE),
    Operation("recover", Recover, True, "operator", "database/recover", Recovered, many=True,
              summary="Continue databases from a minority of their replicas, which may lose writes",
              example={"all": True, "dry_run": True}),
    Operation("migrate check", CheckMigrations, True, "admin", "migration/check", Rehearsal,
              summary="Rehearse migrations on all databases that match a pattern", example=_PUSH),
    Operation("migrate push", PushMigrations, True, "admin", "migration/push", Pushed,
              summary="Rehearse migrations, and begin to roll them out", example=_PUSH),
    Operation("migrate status", ListMigrations, False, "admin", "migration/list", MigrationStatus,
              many=True, summary="Migration sets, and how many databases have each schema"),
    Operation("migrate baseline", SetBaseline, True, "admin", "migration/baseline", Changed,
              summary="Say which migrations a database without a record has",
              example={"name": "docs-tenant-1", "migration": "none"}),
    Operation("migrate pause", OfSet, True, "admin", "migration/pause", Changed,
              summary="Stop applying the last push", example=_SET),
    Operation("migrate resume", ResumeMigrations, True, "admin", "migration/resume", Changed,
              summary="Continue a rollout that is paused", example=_SET),
    Operation("migrate undo", UndoMigrations, True, "admin", "migration/undo", Changed,
              summary="Withdraw the last push, and begin to restore its databases", example=_SET),
    Operation("migrate forget", OfSet, True, "admin", "migration/forget", Changed,
              summary="Remove a migration set, and leave its databases as they are", example=_SET),
    Operation("key create", CreateKey, True, "admin", "key/create", NewKey,
              summary="Create an API key",
              example={"scope": "read", "databases": "docs-example", "name": "example"}),
    Operation("keys", OfApp, False, "admin", "key/list", KeyInfo, many=True,
              summary="API keys, including revoked and expired ones"),
    Operation("key revoke", RevokeKey, True, "admin", "key/revoke", Changed,
              summary="Revoke an API key", example={"id": "0123abcd"}),
    Operation("apps", OfApp, False, "admin", "app/list", AppInfo, many=True,
              summary="Applications that have databases or limits"),
    Operation("app set", SetLimits, True, "operator", "app/set", Changed,
              summary="Change the limits of an application",
              example={"app": "docs-example", "databases": 100}),
    Operation("cluster status", Arguments, False, "operator", "status", Status,
              summary="What is wrong in the cluster, and the state of the responding node"),
    Operation("nodes", Arguments, False, "operator", "node/list", NodeInfo, many=True,
              summary="The nodes, and which are up"),
    Operation("overview", Arguments, False, "operator", "node/usage", NodeUsage,
              summary="The resources of each node, and the cluster's load in the last minutes"),
    Operation("decommission", Decommission, True, "operator", "node/decommission", Changed,
              summary="Move all replicas of a node to others", example=_NODE),
    Operation("retire", Retire, True, "operator", "node/retire", Changed,
              summary="Remove a node from the cluster for good", example=_NODE),
    Operation("upgrade finalize", Arguments, True, "operator", "upgrade/finalize", Changed,
              summary="Use the formats of the release that all nodes run; it cannot be undone"),
    Operation("backup", Arguments, False, "operator", "backup/status", Backup,
              summary="Each node's bucket, its lag, and its last restore test"),
    Operation("backup waive", WaiveBackup, True, "operator", "backup/waive", Changed,
              summary="Accept that the cluster has no backup", example={"undo": True}),
    Operation("secret rotate", RotateSecret, True, "operator", "secret/rotate", Rotation,
              summary="Replace the cluster secret, so that retired machines cannot come back",
              example={"end_tokens": 86400}),
    Operation("secret", Arguments, False, "operator", "secret/status", Rotation,
              summary="How far the last rotation is, and what an older secret still opens"),
    Operation("restart-gateway", Arguments, True, "operator", "gateway/restart", Restarted,
              summary="Replace the gateway workers of the responding node"),
    Operation("audit", ReadAudit, False, "operator", "audit", AuditPage,
              summary="The audit log of all nodes"),
    Operation("history", Search, False, "gateway", gives=HistoryPage),
    Operation("resolve", Resolve, False, "gateway", gives=Resolved),
    Operation("materialize", AtPoint, False, "gateway", gives=PastFile),
    Operation("bookmarks", OneDatabase, False, "gateway", gives=Bookmarks),
    Operation("bookmark", SetBookmark, True, "gateway", gives=Resolved),
    Operation("bookmark delete", SetBookmark, True, "gateway", gives=Resolved),
    Operation("fork", Fork, True, "gateway", gives=Forked),
    Operation("restore", Restore, True, "gateway", gives=Restored),
    # This has no endpoint, because a join token yields the cluster secret, which opens more than an
    # operator key does.
    Operation("join token", JoinToken, True),
    # For the metrics, and for commands that read the node's disk.
    *map(Operation, ("status", "problems", "names", "figures", "gateway")),
    Operation("databases", Paged),
    # The steps of an import, which its gateway authorizes and audits.
    Operation("import stage", Stage),
    Operation("import", Import),
    Operation("import end", Import),
    # A worker could not migrate a database for its client.
    Operation("migrate failed", MigrationFailed),
    # Creates an empty database, and fails if the name exists.
    Operation("create new", OneDatabase),
    # Unlike "set", this accepts an even number of replicas, which a resize normally passes through
    # only for a moment. Tests use it to hold a database in that state.
    Operation("resize", SetDatabase, True),
)}
# fmt: on


def timeout_of(name: str) -> float:
    """Return the timeout of an operation in seconds. A forced retirement needs long, because it
    compares the logs of all of a node's replicas. For operations that may copy a whole database,
    the gateway applies its own deadline."""
    copies = name in ("import stage", "import", "undrop", "recover")
    if (
        copies
        or name in ("migrate check", "migrate push", "migrate baseline")
        or (name in OPERATIONS and OPERATIONS[name].access == "gateway")
    ):
        return 3600.0
    # A migration command waits for all nodes, or reads all databases of a set.
    if name.startswith("migrate"):
        return 120.0
    return {"retire": 600.0, "erase": 60.0}.get(name, 30.0)


def authorized(operation: Operation, caller: Identity, arguments: Arguments) -> Arguments:
    """The arguments, confined to the caller's application unless it is an operator.

    Raises:
        Rejected: ``forbidden``.
    """
    if operation.access == "node" and caller.key != LOCAL:
        raise Rejected(f"{operation.name} works only on a node", "forbidden")
    if caller.scope == "operator" or operation.access in ("any", "gateway"):
        return arguments
    of_cluster = (isinstance(arguments, Sleep) and arguments.all) or (
        isinstance(arguments, CreateKey) and arguments.scope == "operator"
    )
    if operation.access != "admin" or of_cluster or not isinstance(arguments, OfApp):
        raise Rejected(
            "this needs an operator key: on a node, run `torpor key create --scope operator`",
            "forbidden",
        )
    # A token would otherwise turn itself into a key that neither expires nor is revoked with it.
    if caller.scope != "admin" or caller.databases != "*" or not _is_api_key(caller):
        raise Rejected(
            "this needs an API key of scope admin that opens all databases of its application",
            "forbidden",
        )
    if arguments.app not in ("", caller.app):
        raise Rejected(
            f"this key is of the application {caller.app}, and the request is for "
            f"{arguments.app!r}",
            "forbidden",
        )
    return msgspec.structs.replace(arguments, app=caller.app)


def _is_api_key(caller: Identity) -> bool:
    return len(caller.key) == 8 and set(caller.key) <= set("0123456789abcdef")
