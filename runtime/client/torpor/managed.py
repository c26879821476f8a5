"""The results of :class:`torpor.Admin` and :class:`torpor.AsyncAdmin`, and the requests that return
them. Times are Unix seconds, and sizes are bytes."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, Generic, Literal, TypeAlias, TypeVar

import orjson
from attrs import field, frozen

from torpor import calls
from torpor.calls import Call

T = TypeVar("T")

Scope: TypeAlias = Literal["read", "write", "admin", "operator"]
Idle: TypeAlias = "float | Literal['never', 'default']"
Limit: TypeAlias = "int | Literal['none', 'default'] | None"
Folder: TypeAlias = "str | os.PathLike[str]"
Figure: TypeAlias = Literal["requests", "errors", "seconds", "mean_seconds", "max_seconds"]
Force: TypeAlias = Literal["running", "lose-writes"]


def _one(kind: type[T]) -> Callable[[Any], T]:
    return lambda item: item if isinstance(item, kind) else calls.made(kind, item)


def _each(kind: type[T]) -> Callable[[list[Any]], tuple[T, ...]]:
    return lambda items: tuple(map(_one(kind), items))


@frozen
class Identity:
    """The caller. ``key`` is its id, and ``app`` is empty for an operator."""

    key: str
    app: str
    scope: Scope
    databases: str
    time: float | None
    """The cluster's time in Unix seconds, or None while no majority of its clocks confirms it."""


@frozen
class DatabaseInfo:
    """A database. ``replicas`` counts those on nodes that are up, of ``replication_factor``."""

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
    health: str
    sleep_after: Idle
    max_size: int


@frozen
class Replicas:
    """What each member of a database reports of its replica. ``sealed_at``: a log index."""

    phase: str
    sealed_at: int | None
    members: list[dict[str, Any]]


@frozen
class NodeUsage:
    """``machines``: the resources of each node, by peer id. ``requests`` and ``awake`` databases:
    one number for each ``step_s`` seconds, oldest first."""

    machines: dict[str, dict[str, float]]
    step_s: int
    requests: list[int]
    awake: list[int]


@frozen
class NodeCheck:
    """If ``safe`` is true, any one node can be stopped. Otherwise ``missing`` says what to wait
    for. ``unprotected`` counts the databases that have too few replicas to spare one."""

    safe: bool
    missing: list[str]
    unprotected: int


@frozen
class Inspected:
    """A database as one node sees it, with that node's last ``decisions`` about it."""

    app: str
    name: str
    incarnation: str
    phase: str
    epoch: int
    members: list[dict[str, Any]]
    decisions: list[dict[str, Any]]


@frozen
class KeyInfo:
    """An API key, without its secret. ``expires`` is 0 for never, and ``row_limit`` 0 for
    none."""

    id: str
    name: str
    app: str
    scope: Scope
    databases: str
    expires: int
    row_limit: int
    revoked: bool


@frozen
class NewKey(KeyInfo):
    """A key that was just created. Its text, ``key``, cannot be read again."""

    key: str = field(repr=False)
    detail: str


@frozen
class AppInfo:
    """An application. A limit is 0 for none, and None if the nodes' settings apply."""

    app: str
    databases: int
    max_size: int | None
    max_databases: int | None
    max_rate: int | None


@frozen
class NodeInfo:
    """A node. ``me``: it is the one that responded. ``databases``: of how many it is a member.
    ``version``: its release, or empty if unknown. ``unhealthy``: ``rqlited``, ``disk``,
    ``raft-ports`` or ``gateway-port`` if it is up but cannot host replicas; ``hung-disk``,
    ``slow-disk``, ``cut-off``, ``broken-link`` or ``unresponsive`` if it is degraded; or empty.
    ``unhealthy_reason`` says the same in words."""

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


@frozen
class Finding:
    """Something that is wrong. ``databases``: how many it affects."""

    severity: str
    kind: str
    node: str
    databases: int
    since: int | None
    text: str


@frozen
class AuditEntry:
    """A change, an access to data, or an attempt. ``key`` is the caller's key id, or ``"local"``.
    ``outcome`` is ``"ok"``, ``"unknown"`` or a problem type. ``address`` is the IP address from
    which the connection came. ``count`` is the number of equal events that the entry stands for."""

    time: float
    node: str
    key: str
    scope: str
    app: str
    operation: str
    arguments: dict[str, Any]
    outcome: str
    request_id: str
    address: str
    count: int


@frozen
class AuditPage:
    """Entries, newest first. ``missing`` names the nodes whose entries could not be read."""

    entries: tuple[AuditEntry, ...] = field(converter=_each(AuditEntry))
    missing: list[str]
    next_cursor: str | None


@frozen
class DatabaseLoad:
    """The SQL requests to a database. ``seconds`` is their total time, waiting included."""

    app: str
    name: str
    requests: int
    errors: int
    seconds: float
    mean_seconds: float
    max_seconds: float


@frozen
class StatementLoad(DatabaseLoad):
    """The requests with one normalized ``statement``. ``id`` is also in the slow-query log."""

    id: str
    statement: str


@frozen
class OverShare:
    """A database that has reached its share ``of`` these resources of a node in the last minute."""

    app: str
    name: str
    of: list[str]


@frozen
class Top:
    """Sums over all nodes, highest first. ``missing`` names the nodes that did not respond."""

    databases: tuple[DatabaseLoad, ...] = field(converter=_each(DatabaseLoad))
    statements: tuple[StatementLoad, ...] = field(converter=_each(StatementLoad))
    missing: list[str]
    over_share: tuple[OverShare, ...] = field(converter=_each(OverShare))


@frozen
class DroppedInfo:
    """A dropped database. ``dropped``: Unix seconds. ``size``: bytes. ``complete``: most of its
    members are up and have it, so it comes back with every write."""

    app: str
    name: str
    incarnation: str
    dropped: int
    size: int
    complete: bool


@frozen
class Recovered:
    """If ``recovered``, ``detail`` says which writes may be lost. Otherwise it says why not."""

    detail: str
    app: str
    name: str
    recovered: bool


@frozen
class Erased:
    """``done``: no node has any of it, nor does the bucket. ``forks``: the databases that began
    with its rows, and are not erased."""

    detail: str
    done: bool
    forks: list[str]


@frozen
class NodeBackup:
    """One node's part in the backup; nothing is known of it unless it ``responds``. ``url`` is
    empty if it has no bucket. ``lag_seconds``: None if unknown. ``tested_at``: Unix seconds of its
    last restore test since it started, or None. ``skipped``: no test has failed, but one could not
    be made."""

    name: str
    responds: bool
    url: str
    lag_seconds: float | None
    tested_at: float | None
    passed: bool
    skipped: bool


@frozen
class Backup:
    """``waived``: an operator has accepted that the cluster has no backup."""

    waived: bool
    nodes: tuple[NodeBackup, ...] = field(converter=_each(NodeBackup))


@frozen
class Rotation:
    """The cluster secret was rotated ``number`` times. The nodes in ``lacking`` do not have the
    current one yet, and ``awake`` databases still run with an older one. ``tokens_until``: when
    older tokens end, or None if no end is pending. ``remaining``: what an older secret opens."""

    detail: str
    number: int
    lacking: list[str]
    awake: int
    tokens_until: int | None
    remaining: list[str]


@frozen
class Status:
    """The cluster's ``problems``, worst first. ``name``, ``version`` and ``syncing`` are those of
    the node that responded. ``protocol``: the protocol version in use. ``gateways``: each node's
    URL by its peer id, which is None if the node does not respond, and empty if it has a
    certificate of your own."""

    cluster: str
    name: str
    version: str
    protocol: int
    syncing: bool
    databases: int
    peers: tuple[NodeInfo, ...] = field(converter=_each(NodeInfo))
    problems: tuple[Finding, ...] = field(converter=_each(Finding))
    gateways: dict[str, str | None]
    backup: Backup = field(converter=_one(Backup))
    secret: Rotation = field(converter=_one(Rotation))


@frozen
class DatabaseError:
    """What is wrong with one database."""

    database: str
    error: str


@frozen
class Rehearsal:
    """What the migrations through ``number`` would do. Of the ``databases``, so many are
    ``behind``, have ``adopted`` some from their tool's own table, have ``failed``, or have
    ``drifted`` from what their migrations give. The lists name at most 100. ``new_database``: the
    error on an empty one. ``sql_seconds``: the longest time that SQLite has taken, which
    ``timeout_seconds`` limits. It is 0 from a gateway of 0.5."""

    number: int
    databases: int
    behind: int
    adopted: int
    failed: int
    failures: tuple[DatabaseError, ...] = field(converter=_each(DatabaseError))
    new_database: str
    drifted: int
    drift: tuple[DatabaseError, ...] = field(converter=_each(DatabaseError))
    slowest: str
    slowest_seconds: float
    slowest_bytes: int
    timeout_seconds: float
    seconds: float
    sql_seconds: float = 0.0


def _rehearsal(members: dict[str, Any] | None) -> Rehearsal | None:
    return None if members is None else calls.made(Rehearsal, members)


@frozen
class Pushed:
    """The migrations through ``number`` are stored. The rollout has begun, unless ``rehearsal`` is
    None: then there was nothing to do."""

    detail: str
    number: int
    rehearsal: Rehearsal | None = field(converter=_rehearsal)


@frozen
class SchemaCount:
    """So many ``databases`` have the migrations through ``number``."""

    number: int
    databases: int


@frozen
class MigrationStatus:
    """A migration set. ``migrations`` are numbered from ``first``, which a squash raises.
    ``previous``: the schema before the last push. ``target``: the one that a database gets before
    its next statement. ``current``: how many of the ``databases`` have all migrations. ``unknown``:
    how many could not be read. ``failures`` names at most 100."""

    app: str
    match: str
    state: Literal["rolling", "paused", "done", "undoing", "undone"]
    wave: Literal["", "first", "ten", "awake", "rest"]
    migrations: list[str]
    first: int
    previous: int
    target: int
    databases: int
    current: int
    schemas: tuple[SchemaCount, ...] = field(converter=_each(SchemaCount))
    unknown: int
    failures: tuple[DatabaseError, ...] = field(converter=_each(DatabaseError))
    detail: str


@frozen
class Page(Generic[T]):
    """Part of a listing. ``next_cursor`` is None on the last page."""

    items: tuple[T, ...]
    next_cursor: str | None


def get(path: str, kind: type[T], **arguments: object) -> Call[T]:
    return calls.manage("GET", path, arguments, lambda body: calls.made(kind, orjson.loads(body)))


def page(path: str, kind: type[T], **arguments: object) -> Call[Page[T]]:
    def read(body: bytes) -> Page[T]:
        members = orjson.loads(body)
        return Page(_each(kind)(members["items"]), members["next_cursor"])

    return calls.manage("GET", path, arguments, read)


def change(path: str, **arguments: object) -> Call[str]:
    return calls.manage("POST", path, arguments, lambda body: orjson.loads(body)["detail"])


def progress(**arguments: object) -> Call[str]:
    return calls.manage(
        "GET", "database/progress", arguments, lambda body: orjson.loads(body)["doing"]
    )


def erase(**arguments: object) -> Call[Erased]:
    return calls.manage(
        "POST", "database/erase", arguments, lambda body: calls.made(Erased, orjson.loads(body))
    )


def rotate(**arguments: object) -> Call[Rotation]:
    return calls.manage(
        "POST", "secret/rotate", arguments, lambda body: calls.made(Rotation, orjson.loads(body))
    )


def recover(**arguments: object) -> Call[tuple[Recovered, ...]]:
    def read(body: bytes) -> tuple[Recovered, ...]:
        return _each(Recovered)(orjson.loads(body)["items"])

    return calls.manage("POST", "database/recover", arguments, read)


def create_key(**arguments: object) -> Call[NewKey]:
    return calls.manage(
        "POST", "key/create", arguments, lambda body: calls.made(NewKey, orjson.loads(body))
    )


def migration_files(folder: Folder) -> dict[str, str]:
    """Read a migration tool's folder, or one file, and return what the node needs of it by relative
    paths. The node gets the names of all files, so that it can reject a folder that it would
    understand only in part. Raises OSError, and ValueError for a file that is not UTF-8."""
    path = Path(folder)
    root = path.parent
    found = [path]
    if path.is_dir():
        root = path
        found = list[Path]()
        for directory, subfolders, names in os.walk(path, onerror=_raise, followlinks=True):
            subfolders[:] = [name for name in subfolders if not name.startswith((".", "__"))]
            found += [Path(directory, name) for name in names if not name.startswith(".")]
    files: dict[str, str] = {}
    for file in found:
        try:
            # Only SQL files and the journal are read. For any other file, only its presence
            # matters.
            has_text = file.suffix == ".sql" or file.name == "_journal.json"
            text = file.read_bytes().decode() if has_text else ""
        except UnicodeDecodeError:
            raise ValueError(f"{file} is not UTF-8: save it in that encoding") from None
        files[file.relative_to(root).as_posix()] = text
    return files


def _raise(error: OSError) -> None:
    raise error


def with_files(path: str, kind: type[T], folder: Folder, **arguments: object) -> Call[T]:
    arguments["files"] = migration_files(folder)
    return calls.manage("POST", path, arguments, lambda body: calls.made(kind, orjson.loads(body)))


def set_limits(app: str, **limits: Limit) -> Call[str]:
    """Return the call that changes an application's limits. Raises ValueError for a limit of 0,
    because it could mean either no limit or that nothing is allowed."""
    if any(isinstance(limit, int) and limit < 1 for limit in limits.values()):
        raise ValueError("a limit is at least 1, or 'none', or 'default'")
    words: dict[Limit, int] = {"none": 0, "default": -1}
    return change("app/set", app=app, **{k: words.get(v, v) for k, v in limits.items()})


def restart_gateway() -> Call[int]:
    return calls.manage("POST", "gateway/restart", {}, lambda body: orjson.loads(body)["workers"])
