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
    """Return all endpoints that need a key, in the order in which ``/docs`` shows them (R25).
    ``imports`` is the pool that limits concurrent imports.

    The order matters, because a user can run the examples from top to bottom. Those before the
    management API then leave nothing behind but the imported database and, for a while, the
    fork."""
    config = sql.config
    management = sql.past.management
    query_bounds = Bounds(config.query_timeout_s, config.body_bytes)
    transaction_bounds = Bounds(config.transaction_timeout_s, config.body_bytes)
    export_bounds = Bounds(config.transfer_timeout_s, config.body_bytes, sql.exports.slots)
    import_bounds = Bounds(config.transfer_timeout_s, config.body_bytes, imports)
    write_problems = (*DATABASE, *SQL, "may-have-committed")
    key_reused = "idempotency-key-reused"
    ddl_problems = (*DATABASE, *SQL, "wrong-endpoint", "may-have-committed", key_reused)
    return (
        Endpoint(
            "create",
            ("POST",),
            "write" if config.writes_create else "admin",
            sql.create,
            query_bounds,
            bodies.Named,
            bodies.Created,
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
            query_bounds,
            bodies.CreateTable,
            bodies.Affected,
            writes=True,
            keyed=True,
            problems=ddl_problems,
            summary="Create a table",
            example=_EXAMPLE | {"schema": _CREATE},
        ),
        Endpoint(
            "sql",
            ("POST",),
            "read",
            sql.sql,
            query_bounds,
            bodies.Sql,
            bodies.Answered,
            writes=True,
            keyed=True,
            problems=(*write_problems, *ROWS, key_reused, "not-in-history", "hibernating"),
            summary="Run any statement",
            example=_EXAMPLE | _INSERT | {"sql": f"{_INSERT['sql']} RETURNING *"},
        ),
        Endpoint(
            "query",
            ("POST",),
            "read",
            sql.query,
            query_bounds,
            bodies.Query,
            bodies.Rows,
            problems=(*PAST, *SQL, *ROWS, "wrong-endpoint", "hibernating"),
            summary="Run a statement that reads",
            example=_EXAMPLE | {"sql": _SELECT},
        ),
        Endpoint(
            "exec",
            ("POST",),
            "write",
            sql.exec,
            query_bounds,
            bodies.Exec,
            bodies.Executed,
            writes=True,
            keyed=True,
            problems=(*write_problems, *ROWS, "wrong-endpoint", key_reused),
            summary="Run a statement that writes",
            example=_EXAMPLE | _INSERT,
        ),
        Endpoint(
            "transaction",
            ("POST",),
            "read",
            sql.transaction,
            transaction_bounds,
            bodies.Transaction,
            bodies.Done,
            writes=True,
            keyed=True,
            problems=(*write_problems, *ROWS, key_reused),
            summary="Run several statements in one transaction",
            example=_EXAMPLE | {"queries": [_INSERT, _SELECT]},
        ),
        Endpoint(
            "session",
            ("POST",),
            "read",
            partial(sessions.session, sql),
            query_bounds,
            bodies.SessionStep,
            bodies.SessionAnswer,
            keyed=None,
            problems=(*write_problems, *ROWS, "transaction-gone", "conflict"),
            summary="Run statements as on an SQLite connection, with BEGIN and COMMIT, pragmas, "
            "temporary tables and cursors",
            example=_EXAMPLE | {"queries": ["BEGIN IMMEDIATE", _INSERT, "COMMIT"]},
        ),
        Endpoint(
            "settings",
            ("GET", "POST"),
            "read",
            sql.settings,
            query_bounds,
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
            query_bounds,
            bodies.Named,
            bodies.Schema,
            problems=(*DATABASE, *SQL, *ROWS),
            summary="List the tables of a database",
            example=_EXAMPLE,
        ),
        Endpoint(
            "list",
            ("GET",),
            "read",
            sql.databases,
            query_bounds,
            bodies.Listing,
            bodies.Databases,
            problems=("bad-request", "busy", "stopping", "query-timeout"),
            summary="List the databases that the key opens",
        ),
        Endpoint(
            "info",
            ("GET",),
            "read",
            sql.info,
            query_bounds,
            bodies.Named,
            bodies.Info,
            problems=DIRECTORY,
            summary="Get the id of a database, and whether it is hibernating",
            example=_EXAMPLE,
        ),
        *tokens.table(),
        Endpoint(
            "export",
            ("GET",),
            "read",
            sql.exports.run,
            export_bounds,
            bodies.Export,
            file=File.OUT,
            problems=PAST,
            summary="Download a database as an SQLite file",
            example=_EXAMPLE,
        ),
        Endpoint(
            "import",
            ("POST",),
            "admin",
            Imports(sql).run,
            import_bounds,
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
            problems=(*write_problems, key_reused, "not-in-history", "conflict", "rejected"),
            summary="Undo one write, and keep all later ones",
            example=_EXAMPLE | {"position": "1.1", "dry_run": True},
        ),
        Endpoint(
            "revert-progress",
            ("GET",),
            "admin",
            sql.reverts.progress,
            query_bounds,
            bodies.Named,
            bodies.Progress,
            problems=DATABASE,
            summary="Show the progress of a running revert",
            example=_EXAMPLE,
        ),
        *management.database_endpoints(),
        Endpoint(
            "drop-table",
            ("POST",),
            "write",
            sql.drop_table,
            query_bounds,
            bodies.DropTable,
            bodies.Affected,
            writes=True,
            keyed=True,
            problems=ddl_problems,
            summary="Drop a table",
            example=_EXAMPLE | {"table_name": "notes"},
        ),
        Endpoint(
            "drop",
            ("POST",),
            "admin",
            sql.drop,
            query_bounds,
            bodies.Drop,
            bodies.Success,
            keyed=None,
            problems=(*DATABASE, "conflict"),
            summary="Drop a database, with its data",
            example=_EXAMPLE,
        ),
        *management.admin_endpoints(),
    )
