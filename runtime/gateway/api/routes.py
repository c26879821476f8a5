"""The table of endpoints: the scope, limits, bodies and problem types of each (R30–R35)."""

from __future__ import annotations

from functools import partial
from typing import Final

from runtime.common.operations.changes import Reverted
from runtime.common.requests.shares import Shares
from runtime.gateway.api import bodies, sessions
from runtime.gateway.api.endpoint import DATABASE, DIRECTORY, Bounds, Endpoint, File
from runtime.gateway.api.handlers import Handlers
from runtime.gateway.api.imports import Imports
from runtime.gateway.api.tokens import TokenEndpoints

PAST: Final = (*DATABASE, "not-in-history")
SQL: Final = ("sql-error", "sql-refused", "limit-exceeded", "schema-behind")
ROWS: Final = ("value-not-exact",)

_EXAMPLE: Final = {"database": "docs-example"}
_CREATE: Final = "CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, text TEXT)"
_INSERT: Final = {"sql": "INSERT INTO notes (text) VALUES (?)", "args": ["Hello"]}
_SELECT: Final = "SELECT * FROM notes"


def endpoints_of(sql: Handlers, tokens: TokenEndpoints, imports: Shares) -> tuple[Endpoint, ...]:
    """Return all endpoints that need a key, in the order of ``/docs`` (R25). Sent from top to
    bottom, the examples before the management API leave only the imported database and, for a
    while, the fork behind. ``imports`` is the pool of concurrent imports."""
    config = sql.config
    management = sql.past.management
    json = Bounds(config.query_timeout_s, config.body_bytes)
    several = Bounds(config.transaction_timeout_s, config.body_bytes)
    out = Bounds(config.transfer_timeout_s, config.body_bytes, sql.exports.slots)
    into = Bounds(config.transfer_timeout_s, config.body_bytes, imports)
    write = (*DATABASE, *SQL, "may-have-committed")
    key = "idempotency-key-reused"
    definition = (*DATABASE, *SQL, "wrong-endpoint", "may-have-committed", key)
    return (
        Endpoint(
            "create",
            ("POST",),
            "write" if config.writes_create else "admin",
            sql.create,
            json,
            bodies.Named,
            bodies.Success,
            problems=DATABASE,
            creates=True,
            summary="Create a database, unless it exists",
            example=_EXAMPLE,
        ),
        Endpoint(
            "create-table",
            ("POST",),
            "write",
            sql.create_table,
            json,
            bodies.CreateTable,
            bodies.Affected,
            writes=True,
            keyed=True,
            problems=definition,
            summary="Create a table",
            example=_EXAMPLE | {"schema": _CREATE},
        ),
        Endpoint(
            "sql",
            ("POST",),
            "read",
            sql.sql,
            json,
            bodies.Sql,
            bodies.Answered,
            writes=True,
            keyed=True,
            problems=(*write, *ROWS, key, "not-in-history", "hibernating"),
            summary="Any statement",
            example=_EXAMPLE | _INSERT | {"sql": f"{_INSERT['sql']} RETURNING *"},
        ),
        Endpoint(
            "query",
            ("POST",),
            "read",
            sql.query,
            json,
            bodies.Query,
            bodies.Rows,
            problems=(*PAST, *SQL, *ROWS, "wrong-endpoint", "hibernating"),
            summary="Read",
            example=_EXAMPLE | {"sql": _SELECT},
        ),
        Endpoint(
            "exec",
            ("POST",),
            "write",
            sql.exec,
            json,
            bodies.Exec,
            bodies.Executed,
            writes=True,
            keyed=True,
            problems=(*write, *ROWS, "wrong-endpoint", key),
            summary="Write",
            example=_EXAMPLE | _INSERT,
        ),
        Endpoint(
            "transaction",
            ("POST",),
            "read",
            sql.transaction,
            several,
            bodies.Transaction,
            bodies.Done,
            writes=True,
            keyed=True,
            problems=(*write, *ROWS, key),
            summary="Several statements, all or nothing",
            example=_EXAMPLE | {"queries": [_INSERT, _SELECT]},
        ),
        Endpoint(
            "session",
            ("POST",),
            "read",
            partial(sessions.session, sql),
            json,
            bodies.SessionStep,
            bodies.SessionAnswer,
            keyed=None,
            problems=(*write, *ROWS, "transaction-gone", "conflict"),
            summary="Statements of a connection: BEGIN and COMMIT, pragmas, temporary tables, "
            "cursors",
            example=_EXAMPLE | {"queries": ["BEGIN IMMEDIATE", _INSERT, "COMMIT"]},
        ),
        Endpoint(
            "settings",
            ("GET", "POST"),
            "read",
            sql.settings,
            json,
            bodies.Settings,
            bodies.Configured,
            problems=(*DATABASE, "conflict", "may-have-committed"),
            summary="Read or change the settings of a database",
            example=_EXAMPLE,
        ),
        Endpoint(
            "schema",
            ("GET", "POST"),
            "read",
            sql.schema,
            json,
            bodies.Named,
            bodies.Schema,
            problems=(*DATABASE, *SQL, *ROWS),
            summary="The tables of a database",
            example=_EXAMPLE,
        ),
        Endpoint(
            "list",
            ("GET",),
            "read",
            sql.databases,
            json,
            bodies.Listing,
            bodies.Databases,
            problems=("bad-request", "busy", "stopping", "query-timeout"),
            summary="The databases that the key opens",
        ),
        Endpoint(
            "info",
            ("GET",),
            "read",
            sql.info,
            json,
            bodies.Named,
            bodies.Info,
            problems=DIRECTORY,
            summary="The id of a database, and whether it hibernates",
            example=_EXAMPLE,
        ),
        *tokens.table(),
        Endpoint(
            "export",
            ("GET",),
            "read",
            sql.exports.run,
            out,
            bodies.Export,
            file=File.OUT,
            problems=PAST,
            summary="The database as an SQLite file",
            example=_EXAMPLE,
        ),
        Endpoint(
            "import",
            ("POST",),
            "admin",
            Imports(sql).run,
            into,
            bodies.Import,
            bodies.Imported,
            writes=True,
            file=File.IN,
            problems=(
                *PAST,
                "may-have-committed",
                "conflict",
                "not-empty",
                "migration-failed",
                "invalid-file",
            ),
            summary="Create or replace a database from an SQLite file",
            example={"database": "docs-example-copy"},
        ),
        Endpoint(
            "revert",
            ("POST",),
            "admin",
            sql.reverts.run,
            Bounds(config.transfer_timeout_s, config.body_bytes),
            bodies.Revert,
            Reverted,
            writes=True,
            keyed=True,
            problems=(*write, key, "not-in-history", "conflict", "rejected"),
            summary="Undo one write, and keep all later ones",
            example=_EXAMPLE | {"position": "1.1", "dry_run": True},
        ),
        Endpoint(
            "revert-progress",
            ("GET",),
            "admin",
            sql.reverts.progress,
            json,
            bodies.Named,
            bodies.Progress,
            problems=DATABASE,
            summary="What a long revert is doing",
            example=_EXAMPLE,
        ),
        *management.database_endpoints(),
        Endpoint(
            "drop-table",
            ("POST",),
            "write",
            sql.drop_table,
            json,
            bodies.DropTable,
            bodies.Affected,
            writes=True,
            keyed=True,
            problems=definition,
            summary="Drop a table",
            example=_EXAMPLE | {"table_name": "notes"},
        ),
        Endpoint(
            "drop",
            ("POST",),
            "admin",
            sql.drop,
            json,
            bodies.Drop,
            bodies.Success,
            keyed=None,
            problems=(*DATABASE, "conflict"),
            summary="Drop a database, with its data",
            example=_EXAMPLE,
        ),
        *management.admin_endpoints(),
    )
