"""The table of endpoints: the scope, limits, bodies and problem types of each (R30–R35)."""

from __future__ import annotations

from functools import partial
from typing import Final

from attrs import evolve

from runtime import operations
from runtime.gateway.api import bodies, sessions
from runtime.gateway.api.endpoint import Bounds, Endpoint, File, Run
from runtime.gateway.api.handlers import Handlers
from runtime.gateway.api.imports import Imports
from runtime.gateway.callers.scheduler import Slots
from runtime.problems import NODE

DATABASE: Final = (
    "bad-request",
    "body-too-large",
    "invalid-name",
    "result-too-large",
    "storage-failed",
    "storage-low",
    "quota-reached",
    "unavailable",
    "busy",
    "stopping",
    "query-timeout",
    *sorted(NODE),
)
"""The problems that any call about a database can end with."""
DIRECTORY: Final = (
    *("bad-request", "body-too-large", "invalid-name", "busy", "stopping", "query-timeout"),
    *("no-such-database", "members-unheard", "instance-failed"),
)
"""The problems of a call that needs only the directory's record of a database."""
PAST: Final = (*DATABASE, "not-in-history")
SQL: Final = (
    *("sql-error", "sql-refused", "sql-too-long", "sql-too-deep"),
    *("too-many-parameters", "too-many-statements", "limit-exceeded", "schema-behind"),
)
ROWS: Final = ("too-many-rows", "value-not-exact")


def endpoints_of(sql: Handlers) -> tuple[Endpoint, ...]:
    """Return the endpoints that need the database itself, or its entry in the directory."""
    config = sql.config
    json = Bounds(config.query_timeout_s, config.body_bytes)
    several = Bounds(config.transaction_timeout_s, config.body_bytes)
    out = Bounds(config.transfer_timeout_s, config.body_bytes, sql.exports.slots)
    into = Bounds(config.transfer_timeout_s, config.body_bytes, Slots(config.transfers))
    write = (*DATABASE, *SQL, "may-have-committed")
    key = "idempotency-key-reused"
    definition = (*DATABASE, *SQL, "wrong-endpoint", "may-have-committed", key)
    return (
        Endpoint(
            "query",
            ("POST",),
            "read",
            sql.query,
            json,
            bodies.Query,
            bodies.Rows,
            problems=(*PAST, *SQL, *ROWS, "wrong-endpoint", "hibernating"),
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
        ),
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
        ),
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
        ),
        Endpoint(
            "export",
            ("GET",),
            "read",
            sql.exports.run,
            out,
            bodies.Export,
            file=File.OUT,
            problems=PAST,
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
                "file-too-large",
                "invalid-file",
            ),
        ),
    )


def history_endpoints(sql: Handlers) -> tuple[Endpoint, ...]:
    """Return the endpoints for a database's history, which the gateway's own node answers."""
    past, config = sql.past, sql.config
    bounds = Bounds(config.transfer_timeout_s, 16 << 10)
    changed = (*PAST, "conflict", "rejected", "origin-unavailable")

    def read(path: str, run: Run, takes: type, gives: type) -> Endpoint:
        return Endpoint(path, ("GET",), "admin", run, bounds, takes, gives, problems=PAST)

    def change(path: str, run: Run, takes: type, gives: type, scope: str = "admin") -> Endpoint:
        return Endpoint(
            path, ("POST",), scope, run, bounds, takes, gives, True, None, problems=changed
        )

    creates = "write" if config.writes_create else "admin"
    fork = change("fork", past.fork, bodies.Fork, operations.Forked, creates)
    restore = change("restore", past.restore, bodies.Restore, operations.Restored)
    return (
        read("history", past.history, bodies.Search, operations.HistoryPage),
        read("resolve", past.resolve, bodies.Resolve, operations.Resolved),
        read("bookmarks", past.bookmarks, bodies.Named, operations.Bookmarks),
        change("bookmark", past.bookmark, bodies.SetBookmark, operations.Resolved),
        change("delete-bookmark", past.delete_bookmark, bodies.DeleteBookmark, operations.Resolved),
        evolve(fork, problems=(*changed, "exists", "quota-reached")),
        evolve(restore, keyed=True, problems=(*changed, "idempotency-key-reused")),
    )
