"""The tables in which migration tools note what they have applied.

Torpor reads and writes them as each tool does, so the two agree on what a database has, whichever
of them has migrated it. The named parameters of the statements are a migration's keys for that
tool, which :mod:`runtime.sandbox.migrations.folders` derives from the files.

See ``specs/design/migrations.md#applying-a-migration``.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final

from attrs import frozen

from runtime.common.sql import lexer
from runtime.common.sql.plans import Migration, Plan

DJANGO: Final = "django_migrations"
"""Django's table. Torpor does not write it, because Django's migrations add their own rows."""


@frozen
class _Format:
    """How one migration tool lists its applied migrations in a table, as SQL that reads and writes
    that table. ``{table}`` in the SQL stands for the table's name."""

    tool: str
    table: str
    column: str
    """A column by which this tool's table can be distinguished from another tool's table of the
    same name."""
    applied: str
    """A query for one value. The value is 1 if the tool has applied the migration, or a text that
    explains why that is unknown."""
    record: tuple[str, ...]
    """The statements that record a migration as applied in the tool's table."""
    create: str = ""
    """The column list for creating the table. It is empty if Torpor never creates the table, since
    a folder's files do not identify this tool, or if the migration's keys have the list, as with
    Alembic."""
    damage: str = ""
    """A query for an error message if the tool itself would refuse to migrate the database, for
    example after a half-finished migration. It is empty if the tool has no such state."""
    unknown: str = ""
    """A query for a migration that the table lists and the folder lacks. It is empty if ``damage``
    already finds those. In both queries, ``:known`` is a JSON array with the keys of all migrations
    of the folder."""


def _known(key: str) -> str:
    """Return a subquery that selects the value of ``key``, such as ``version``, of each migration
    in the JSON array ``:known``."""
    return f"(SELECT value ->> '{key}' FROM json_each(:known))"


_NOW: Final = "CAST(unixepoch('subsec') * 1000 AS INTEGER)"
"""An SQL expression for the current Unix time in milliseconds."""
_KNOWN: Final = _known("version")
_KNOWN_HASHES: Final = (
    "(SELECT h.value FROM json_each(:known) AS k, json_each(k.value ->> 'hashes') AS h)"
)
_UNKNOWN_VERSION: Final = (
    f"SELECT version FROM {{table}} WHERE CAST(version AS TEXT) NOT IN {_KNOWN}"
)
_HASHES: Final = "(SELECT value FROM json_each(:hashes))"
"""A subquery for the hashes of a migration's file with either kind of line endings, since those
depend on the checkout."""

_FORMATS: Final = (
    # drizzle-orm 1: libsql/migrator.js and up-migrations/sqlite.js.
    _Format(
        "drizzle 1",
        "__drizzle_migrations",
        "name",
        applied=f"SELECT 1 FROM {{table}} WHERE name = :name OR name IS NULL AND hash IN {_HASHES}",
        record=(
            """INSERT INTO {table} (hash, created_at, name, applied_at)
            VALUES (:hash, :time, :name, strftime('%Y-%m-%dT%H:%M:%fZ'))""",
        ),
        create="(id INTEGER PRIMARY KEY, hash text NOT NULL, created_at numeric, name text, "
        "applied_at TEXT)",
        unknown="SELECT coalesce(name, hash) FROM {table} "
        f"WHERE iif(name IS NULL, hash NOT IN {_KNOWN_HASHES}, name NOT IN {_known('name')})",
    ),
    # drizzle-orm 0.x has no names. A merge may give two migrations the same time, or change a time,
    # and an edit changes the hash. So either identifies a migration, unless it has `twins`: others
    # with the same time or hash. `unit` is the precision of times, in milliseconds.
    _Format(
        "drizzle",
        "__drizzle_migrations",
        "hash",
        applied=f"""
            SELECT iif(same_time AND same_hash OR :twins = '[]', 1,
                'Drizzle has applied it or another one with the same time or text: '
                || 'correct hash and created_at in {{table}}')
            FROM (SELECT *, CAST(created_at AS INTEGER) / :unit = :time / :unit AS same_time,
                hash IN {_HASHES} AS same_hash FROM {{table}})
            WHERE (same_time OR same_hash) AND (same_time AND same_hash
                OR (CAST(created_at AS INTEGER) / :unit) || ' ' || hash
                    NOT IN (SELECT value FROM json_each(:twins)))
            ORDER BY 1""",
        record=("INSERT INTO {table} (hash, created_at) VALUES (:hash, :time)",),
        create="(id SERIAL PRIMARY KEY, hash text NOT NULL, created_at numeric)",
        unknown=f"""
            SELECT hash FROM {{table}} WHERE hash NOT IN {_KNOWN_HASHES} AND NOT EXISTS (
                SELECT 1 FROM json_each(:known) WHERE (value ->> 'time') / (value ->> 'unit')
                    = CAST(created_at AS INTEGER) / (value ->> 'unit'))""",
    ),
    _Format(
        "prisma",
        "_prisma_migrations",
        "migration_name",
        applied="SELECT 1 FROM {table} WHERE migration_name = :name AND rolled_back_at IS NULL",
        record=(
            f"REPLACE INTO {{table}} VALUES (:id, :hash, {_NOW}, :name, NULL, NULL, {_NOW}, 1)",
        ),
        create="""(
    "id"                    TEXT PRIMARY KEY NOT NULL,
    "checksum"              TEXT NOT NULL,
    "finished_at"           DATETIME,
    "migration_name"        TEXT NOT NULL,
    "logs"                  TEXT,
    "rolled_back_at"        DATETIME,
    "started_at"            DATETIME NOT NULL DEFAULT current_timestamp,
    "applied_steps_count"   INTEGER UNSIGNED NOT NULL DEFAULT 0
)""",
        damage="SELECT 'Prisma began ' || migration_name || ' and did not finish: fix the "
        "database, then `prisma migrate resolve`' FROM {table} "
        "WHERE finished_at IS NULL AND rolled_back_at IS NULL",
        unknown="SELECT migration_name FROM {table} "
        f"WHERE rolled_back_at IS NULL AND migration_name NOT IN {_known('name')}",
    ),
    # golang-migrate 4: database/sqlite/sqlite.go. Its one row has the newest version.
    _Format(
        "golang-migrate",
        "schema_migrations",
        "dirty",
        applied="SELECT 1 FROM {table} WHERE version >= CAST(:version AS INTEGER)",
        record=("DELETE FROM {table}", "INSERT INTO {table} VALUES (:version, 0)"),
        damage="SELECT 'golang-migrate has it at version ' || version || iif(dirty, "
        "', which is dirty: fix the database, then `migrate force`', "
        "', which is not in the folder: push that version, or `migrate force` another') "
        f"FROM {{table}} WHERE dirty OR CAST(version AS TEXT) NOT IN {_KNOWN}",
    ),
    _Format(
        "dbmate",
        "schema_migrations",
        "version",
        applied="SELECT 1 FROM {table} WHERE version = :version",
        record=("INSERT INTO {table} (version) VALUES (:version)",),
        create="(version varchar(128) primary key)",
        unknown=_UNKNOWN_VERSION,
    ),
    # Alembic's table has only the newest revision of each branch, so a revision is applied if it or
    # a later one is there. The table's name and definition come from the migration's keys.
    _Format(
        "alembic",
        "",
        "version_num",
        applied="SELECT 1 FROM {table} WHERE version_num IN (SELECT value FROM json_each(:later))",
        record=(
            "DELETE FROM {table} WHERE version_num IN (SELECT value FROM json_each(:parents))",
            "INSERT INTO {table} (version_num) VALUES (:version)",
        ),
        damage="SELECT 'Alembic has it at the revision ' || version_num || "
        f"', which is not in this file' FROM {{table}} WHERE version_num NOT IN {_KNOWN}",
    ),
    # goose 3: internal/dialects/sqlite3.go. Older versions note a rollback in a further row, so the
    # last row of a version decides. goose begins its table with the version 0.
    _Format(
        "goose",
        "goose_db_version",
        "version_id",
        applied="SELECT is_applied <> 0 FROM {table} WHERE version_id = :version ORDER BY id DESC",
        record=(
            """INSERT INTO {table} (version_id, is_applied)
            SELECT 0, 1 WHERE NOT EXISTS (SELECT 1 FROM {table})""",
            "INSERT INTO {table} (version_id, is_applied) VALUES (:version, 1)",
        ),
        create="(id INTEGER PRIMARY KEY AUTOINCREMENT, version_id INTEGER NOT NULL, "
        "is_applied INTEGER NOT NULL, tstamp TIMESTAMP DEFAULT (datetime('now')))",
        unknown=f"""
            SELECT version_id FROM {{table}}
            WHERE id IN (SELECT max(id) FROM {{table}} GROUP BY version_id)
                AND is_applied AND version_id AND CAST(version_id AS TEXT) NOT IN {_KNOWN}""",
    ),
    # sqlx 0.8: sqlx-sqlite/src/migrate.rs and sqlx-core/src/migrate/migrator.rs.
    _Format(
        "sqlx",
        "_sqlx_migrations",
        "success",
        applied=f"SELECT iif(lower(hex(checksum)) IN {_HASHES}, 1, 'sqlx has applied another text "
        "under its version: put the file back as it was') FROM {table} WHERE version = :version",
        record=(
            """INSERT INTO {table} (version, description, success, checksum, execution_time)
            VALUES (:version, :description, 1, unhex(:hash), -1)""",
        ),
        damage="SELECT 'sqlx has applied version ' || version || ' in part: fix the database, then "
        "delete that row of {table}' FROM {table} WHERE NOT success",
        unknown=_UNKNOWN_VERSION,
    ),
    # Diesel 2: diesel/src/migration/setup_migration_table.sql.
    _Format(
        "diesel",
        "__diesel_schema_migrations",
        "version",
        applied="SELECT 1 FROM {table} WHERE version = :version",
        record=("INSERT INTO {table} (version) VALUES (:version)",),
        create="(version VARCHAR(50) PRIMARY KEY NOT NULL, "
        "run_on TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP)",
        unknown=_UNKNOWN_VERSION,
    ),
    # Wrangler 4: src/d1/migrations/helpers.ts. It also applies the files of other tools.
    _Format(
        "wrangler",
        "d1_migrations",
        "name",
        applied="SELECT 1 FROM {table} WHERE name = :file",
        record=("INSERT INTO {table} (name) VALUES (:file)",),
        create="(id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE, "
        "applied_at TIMESTAMP DEFAULT CURRENT_TIMESTAMP NOT NULL)",
        unknown=f"SELECT name FROM {{table}} WHERE name NOT IN {_known('file')}",
    ),
)


@frozen
class ToolTable:
    """The table in which a migration tool lists its applied migrations, in one database. The
    ``run`` argument of the methods that write is a function that executes a statement with its
    arguments."""

    name: str
    _format: _Format
    _db: Any

    def _value(self, sql: str, keys: dict[str, str]) -> Any:
        rows = self._db.execute(sql.format(table=lexer.quoted(self.name)), keys).fetchall()
        return rows[0][0] if rows else None

    def _text(self, sql: str, plan: Plan) -> str:
        known = [migration.keys[self._format.tool] for migration in plan.migrations]
        value = self._value(sql, {"known": json.dumps(known)}) if sql else None
        return "" if value is None else str(value)

    def damage(self, plan: Plan) -> str:
        """Return why the tool itself would refuse to migrate the database, such as a migration that
        it has left half done. Returns an empty string if it would not."""
        return self._text(self._format.damage, plan)

    def unknown(self, plan: Plan) -> str:
        """Return the name, version or hash of a migration that this table lists and the plan lacks,
        or an empty string if there is none."""
        return self._text(self._format.unknown, plan)

    def has_skipped(self, pending: Migration, applied: Migration) -> bool:
        """Return whether the tool would refuse to apply ``pending`` because it has already
        ``applied`` a migration with a higher version. Only goose refuses that."""
        if self._format.tool != "goose":
            return False
        return int(pending.keys["goose"]["version"]) < int(applied.keys["goose"]["version"])

    def order_error(self, applied: Migration, pending: Migration) -> str:
        """Return why ``pending`` must not run after Alembic has ``applied`` a revision that follows
        it in the plan, or an empty string.

        The key ``independent`` has the revisions on which ``applied`` is known not to depend. It is
        ``all`` for a project, has the other heads for Alembic's own SQL, and is missing before
        Torpor 0.10."""
        if self._format.tool != "alembic":
            return ""
        advice = "run `alembic upgrade heads` on this database"
        independent = applied.keys["alembic"].get("independent", "[]")
        # Alembic's table does not list a dependency, although it has run.
        if independent != "all" and pending.name not in json.loads(independent):
            return (
                f"Alembic has applied {applied.name}, and the pushed SQL does not show whether "
                f"that depends on {pending.name}: push the project itself with torpor-client 0.10 "
                f"or later, or {advice}"
            )
        # A recorded rebuild would drop the columns that the other branch has added.
        keys = pending.keys["alembic"]
        if "source" in keys and keys.get("inspects") != "nothing":
            return (
                f"Alembic has applied {applied.name} before {pending.name}, whose statements were "
                f"recorded for the schema without it: {advice}"
            )
        return ""

    def has(self, migration: Migration) -> bool | str:
        """Whether the tool has applied a migration, or a text that says why that is unknown."""
        value = self._value(self._format.applied, migration.keys[self._format.tool])
        return value if isinstance(value, str) else bool(value)

    def add(self, run: Callable[..., None], migration: Migration) -> None:
        """Record a migration as applied in this table, unless the table already lists it."""
        for sql in () if self.has(migration) else self._format.record:
            run(sql.format(table=lexer.quoted(self.name)), migration.keys[self._format.tool])

    def clear(self, run: Callable[..., None]) -> None:
        run(f"DELETE FROM {lexer.quoted(self.name)}")


def _formats(plan: Plan) -> list[tuple[str, _Format]]:
    """Return the table's name and the format of each tool that may have applied the plan's
    migrations."""
    return [
        (form.table or plan.migrations[0].keys[form.tool]["table"], form)
        for form in _FORMATS
        if plan.migrations and all(form.tool in migration.keys for migration in plan.migrations)
    ]


def names(plan: Plan) -> set[str]:
    """Return the lower-case names of the tools' bookkeeping tables for these migrations."""
    return {name.lower() for name, _ in _formats(plan)}


def find(db: Any, plan: Plan) -> list[ToolTable]:
    """Return the bookkeeping tables that exist in the database, for the tools that may have applied
    these migrations."""
    by_name: dict[str, ToolTable] = {}
    for name, form in _formats(plan):
        columns = db.execute(f"PRAGMA main.table_info({lexer.quoted(name)})").fetchall()
        if any(column[1].lower() == form.column for column in columns):
            by_name.setdefault(name, ToolTable(name, form, db))
    return [*by_name.values()]


def create(run: Callable[..., None], plan: Plan) -> None:
    """Create the table of the folder's tool, unless the tool is unknown or the table exists."""
    for name, form in _formats(plan):
        first = plan.migrations[0]
        if form.tool == first.tool:
            definition = form.create or first.keys[form.tool]["definition"]
            run(f"CREATE TABLE IF NOT EXISTS {lexer.quoted(name)} {definition}")
