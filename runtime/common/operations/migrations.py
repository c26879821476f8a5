"""Declares the operations behind ``torpor migrate``. Their
handlers are in :mod:`runtime.node.migrations.commands`."""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta, Struct

from runtime.common.operations.declaration import (
    COPY_S,
    Changed,
    OfApp,
    OneDatabase,
    Operation,
    Text,
)

FILES_BYTES: Final = 2 << 20
"""The largest request with the files of migrations."""

RolloutState = Literal["rolling", "paused", "done", "undoing", "undone"]
Wave = Literal["", "first", "ten", "awake", "rest"]

_ALL_NODES_S: Final = 120.0
"""The timeout of an operation that waits for all nodes, or reads all databases of a set."""
_PROBLEMS: Final = ("conflict", "not-found", "migration-failed")
_SET: Final = {"match": "docs-tenant-*"}
_PUSH: Final = _SET | {"files": {"0001_users.sql": "CREATE TABLE users (id INTEGER PRIMARY KEY);"}}


class OfSet(OfApp, frozen=True, kw_only=True):
    """A migration set. `match`: the names of its databases, as a pattern such as `t-*`."""

    match: Text


class DatabaseError(Struct, frozen=True):
    """What is wrong with one database."""

    database: str
    error: str


class CheckMigrations(OfSet, frozen=True, kw_only=True):
    """`files`: all files of a folder by their relative paths. Only `.sql` files and drizzle-kit's
    `meta/_journal.json` need their texts. `baseline`: the last migration of the databases that have
    tables and no record of any, or `none` if all are to run; or the result of a squash."""

    files: dict[str, str]
    baseline: Text = ""


class Rehearsal(Struct, frozen=True):
    """What the migrations through `number` would do. Of the `databases`, so many are `behind`, have
    `adopted` some from their tool's own table, have `failed`, or have `drifted` from what their
    migrations give. The lists name at most 100. `new_database`: the error on an empty one.
    `sql_seconds`: the longest time that SQLite has taken, which `timeout_seconds` limits."""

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
    sql_seconds: float


def _without_texts(given: CheckMigrations) -> dict[str, Any]:
    """The audit log gets only the number of files, because their SQL may contain anything."""
    return msgspec.to_builtins(given) | {"files": len(given.files)}


CHECK: Final = Operation(
    name="migrate check",
    access="admin",
    takes=CheckMigrations,
    gives=Rehearsal,
    changes=True,
    timeout_s=COPY_S,
    path="migration/check",
    summary="Rehearse migrations on all databases that match a pattern",
    example=_PUSH,
    problems=_PROBLEMS,
    body_bytes=FILES_BYTES,
    audited=_without_texts,
)


class PushMigrations(CheckMigrations, frozen=True, kw_only=True):
    """As for a check. `eager`: also wake and migrate the hibernating databases. `force`: go on
    without the databases on which it fails."""

    eager: bool = False
    force: bool = False


class Pushed(Changed, frozen=True):
    """The migrations through `number` are stored. The rollout has begun, unless `rehearsal` is
    null: then there was nothing to do."""

    number: int
    rehearsal: Rehearsal | None


PUSH: Final = Operation(
    name="migrate push",
    access="admin",
    takes=PushMigrations,
    gives=Pushed,
    changes=True,
    timeout_s=COPY_S,
    path="migration/push",
    summary="Rehearse migrations, and begin to roll them out",
    example=_PUSH,
    problems=_PROBLEMS,
    body_bytes=FILES_BYTES,
    audited=_without_texts,
)


class ListMigrations(OfApp, frozen=True, kw_only=True):
    """All migration sets, or only the one with the pattern `match`."""

    match: Text = ""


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


STATUS: Final = Operation(
    name="migrate status",
    access="admin",
    takes=ListMigrations,
    gives=MigrationStatus,
    many=True,
    timeout_s=_ALL_NODES_S,
    path="migration/list",
    summary="Migration sets, and how many databases have each schema",
    problems=_PROBLEMS,
)


class SetBaseline(OfApp, frozen=True, kw_only=True):
    """`migration`: the last one that the database `name` has, or `none` if all are to run. It
    counts while the database has tables and no record of the first migration."""

    name: Text
    migration: Text


BASELINE: Final = Operation(
    name="migrate baseline",
    access="admin",
    takes=SetBaseline,
    gives=Changed,
    changes=True,
    timeout_s=COPY_S,
    path="migration/baseline",
    summary="Say which migrations a database without a record has",
    example={"name": "docs-tenant-1", "migration": "none"},
    problems=_PROBLEMS,
)


PAUSE: Final = Operation(
    name="migrate pause",
    access="admin",
    takes=OfSet,
    gives=Changed,
    changes=True,
    timeout_s=_ALL_NODES_S,
    path="migration/pause",
    summary="Stop applying the last push",
    example=_SET,
    problems=_PROBLEMS,
)


class ResumeMigrations(OfSet, frozen=True, kw_only=True):
    """`force`: go on without the databases on which it fails."""

    force: bool = False


RESUME: Final = Operation(
    name="migrate resume",
    access="admin",
    takes=ResumeMigrations,
    gives=Changed,
    changes=True,
    timeout_s=_ALL_NODES_S,
    path="migration/resume",
    summary="Continue a paused rollout, or retry the databases that have failed",
    example=_SET,
    problems=_PROBLEMS,
)


class UndoMigrations(OfSet, frozen=True, kw_only=True):
    """`force`: also restore databases that have writes after the migration."""

    force: bool = False


UNDO: Final = Operation(
    name="migrate undo",
    access="admin",
    takes=UndoMigrations,
    gives=Changed,
    changes=True,
    timeout_s=_ALL_NODES_S,
    path="migration/undo",
    summary="Withdraw the last push, and begin to restore its databases",
    example=_SET,
    problems=_PROBLEMS,
)


FORGET: Final = Operation(
    name="migrate forget",
    access="admin",
    takes=OfSet,
    gives=Changed,
    changes=True,
    timeout_s=_ALL_NODES_S,
    path="migration/forget",
    summary="Remove a migration set, and leave its databases as they are",
    example=_SET,
    problems=_PROBLEMS,
)


# What other parts of the node call.


class Fault(Struct, frozen=True, omit_defaults=True):
    """Why a database could not be migrated, or restored by an undo. It has no message, because it
    is stored outside that database and outlives its erasure, and a message may quote a row."""

    problem: Annotated[str, Meta(pattern="^[a-z-]{1,32}$")]
    """A problem type, or one of :data:`runtime.node.migrations.undo.REASONS`."""
    number: int = 0
    """The schema whose migration has failed; 0 if none has run."""
    code: Annotated[str, Meta(pattern="^(SQLITE_[A-Z_]{1,32})?$")] = ""
    """SQLite's extended result code."""


class MigrationFailed(OneDatabase, frozen=True, kw_only=True):
    fault: Fault


FAILED: Final = Operation(
    name="migrate failed", access="node", takes=MigrationFailed, timeout_s=_ALL_NODES_S
)
"""A worker could not migrate a database for its client."""


class CheckImport(OneDatabase, frozen=True, kw_only=True):
    file: str
    """The path of the file that is to become this database."""


CHECK_IMPORT: Final = Operation(
    name="migrate check import", access="node", takes=CheckImport, timeout_s=COPY_S
)
"""Rejects an import if the migrations of the database's set cannot be applied to its file."""
