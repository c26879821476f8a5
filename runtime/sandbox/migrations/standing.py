"""Decides which migrations a database has, or that this is not known.

Every application of a migration begins here, and so do a rehearsal and ``migrate status``. So they
agree, and no way into a set (a push, an import, a fork, a restore, an undrop) needs a rule of its
own. The evidence is, in this order: Torpor's record, the tables of migration tools, and a baseline.

See ``specs/design/migrations.md#which-migrations-a-database-has``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, Literal, NamedTuple

from attrs import define, field, frozen

from runtime.common.pages.layout import AppliedMigration
from runtime.common.sql import lexer
from runtime.common.sql.plans import NO_MIGRATION, Plan, repetition
from runtime.sandbox.migrations import tool_tables
from runtime.sandbox.session.migration_record import is_of

_DEFINITIONS: Final = (
    "SELECT type, name, tbl_name, sql, rootpage FROM main.sqlite_schema "
    "WHERE sql NOT NULL AND name NOT GLOB 'sqlite_*'"
)


@frozen
class Definition:
    """What is compared of a table, index, view or trigger. Case, quotes, space and comments are
    not."""

    words: tuple[str, ...]
    columns: frozenset[str]


Schema = dict[str, Definition]
"""The definitions of a database, keyed by kind and name, such as ``table users``."""
Record = dict[str, AppliedMigration]
"""Torpor's record of a database's migrations, by their names."""
Expected = Callable[[Sequence[str]], Schema]
"""The schema that the migrations with these names give on an empty database."""


def schema_of(db: Any, plan: Plan) -> Schema:
    """The definitions of a database, without the bookkeeping of SQLite and the tools."""
    schema: Schema = {}
    bookkeeping = tool_tables.names(plan)
    for kind, name, table, sql, root in db.execute(_DEFINITIONS).fetchall():
        if table.lower() not in bookkeeping:
            info = f"PRAGMA main.table_xinfo({lexer.quoted(name)})"
            columns: list[Any] = db.execute(info).fetchall() if kind == "table" and root else []
            schema[f"{kind} {name.lower()}"] = Definition(
                tuple(map(_word, lexer.tokens(sql))), frozenset(row[1].lower() for row in columns)
            )
    return schema


def _word(token: str) -> str:
    return token if token[0] == "'" else lexer.unquoted(token).lower()


class Difference(NamedTuple):
    """One way in which a schema differs from the expected one."""

    kind: Literal["missing", "extra", "changed"]
    text: str
    """A predicate for a message, such as ``lacks the table users``."""


def differences(expected: Schema, found: Schema) -> Iterator[Difference]:
    for key in sorted(expected.keys() | found.keys()):
        if key not in found:
            yield Difference("missing", f"lacks the {key}")
        elif key not in expected:
            yield Difference("extra", f"has an extra {key}")
        elif (wanted := expected[key].columns) != (columns := found[key].columns):
            for column in sorted(wanted - columns):
                yield Difference("missing", f"lacks the column {column} in the {key}")
            for column in sorted(columns - wanted):
                yield Difference("extra", f"has an extra column {column} in the {key}")
        elif expected[key] != found[key]:
            yield Difference("changed", f"defines the {key} differently")


@define
class Standing:
    """Where a database stands in a plan."""

    has: dict[str, str] = field(factory=dict[str, str])
    """By name, the evidence for each of its migrations: ``record``, ``tool`` or ``baseline``."""
    recorded: int = 0
    """The number of its schema by Torpor's record alone."""
    unknown: list[AppliedMigration] = field(factory=list[AppliedMigration])
    """The migrations in its record that the plan lacks, in their order."""
    replaced: bool = False
    """Its record, and so its tool's table, is about older migrations that a baseline replaces."""
    error: str = ""
    """Why no migration may run on it, and what to do."""

    def number(self, plan: Plan) -> int:
        """The number of the newest schema of which it has all migrations."""
        number = 0
        for migration in plan.migrations:
            if migration.name not in self.has:
                break
            number = migration.number
        return number


def standing_of(db: Any, record: Record, plan: Plan, database: str, expected: Expected) -> Standing:
    """Read where ``database`` (``APP/NAME``) stands. This changes nothing. Raises apsw.Error, and
    whatever ``expected`` raises."""
    standing = _by_evidence(db, record, plan, database, expected)
    standing.error = standing.error or _doubt(db, plan, standing)
    return standing


def _by_evidence(
    db: Any, entries: Record, plan: Plan, database: str, expected: Expected
) -> Standing:
    standing = Standing()
    digests = {entry.digest: entry.number for entry in entries.values()}
    for migration in plan.migrations:
        if migration.name in entries and is_of(entries[migration.name], migration):
            standing.has[migration.name] = "record"
        if migration.digest in digests:
            standing.recorded = migration.number
    others = (entry for name, entry in entries.items() if name not in standing.has)
    standing.unknown = sorted(others, key=lambda entry: entry.number)
    if not plan.migrations:
        return standing

    first = plan.migrations[0].name
    own = plan.baselines.get(database.partition("/")[2], "")
    advice = (
        f"name the last migration that it has with `torpor migrate baseline {database} MIGRATION`"
    )
    baseline = own or plan.baseline
    unknown = standing.unknown
    if unknown and plan.squash and plan.squash.digest in digests:
        replaced = range(1, digests[plan.squash.digest] + 1)
        unknown = [entry for entry in unknown if entry.number not in replaced]
        baseline = plan.squash.through
        standing.replaced = True
    elif unknown and own and first not in standing.has:
        unknown = []
        standing.replaced = True
    if unknown:
        standing.error = (
            f"it has a migration {unknown[-1].name} that is not in the folder, or has other "
            "statements there: "
        )
        if first in standing.has:
            standing.error += "restore it to before that, import a copy from before, or drop it"
        elif plan.squash:
            standing.error = (
                f"it has migration {unknown[-1].name}, but not all that were squashed into "
                f"{plan.squash.through}: push the old folder with --eager before you squash it, or "
                f"apply the rest by hand and {advice}"
            )
        else:
            standing.error += f"after a squash, push with --baseline; otherwise {advice}"
    elif first not in standing.has and not standing.replaced and _may_predate_squash(db, plan):
        baseline = own
        standing.replaced = True
    elif not standing.replaced:
        standing.error = _read_tools(db, plan, standing.has)
    if standing.error or (first in standing.has and not standing.replaced):
        return standing

    # The database has no record of the first migration. It is new, or somebody has to say what it
    # has: running `DROP TABLE IF EXISTS` or a conversion of values again would destroy its rows.
    schema = schema_of(db, plan)
    if not schema and not (standing.replaced and baseline):
        return standing
    if not baseline:
        example = min(schema, key=lambda key: (not key.startswith("table"), key))
        standing.error = (
            f"it has the {example} and no record of the first migration, {first}: {advice} "
            f"(`{NO_MIGRATION}` if all are to run), or for all databases that exist already with "
            "`torpor migrate push --baseline`"
        )
        if standing.replaced:
            standing.error = f"its tool's table may be older than the squash of {first}: {advice}"
        return standing
    names = plan.through(baseline)
    for difference in differences(expected(names), schema):
        if difference.kind == "missing":
            standing.error = f"it is behind the baseline {baseline}, since it {difference.text}"
            standing.error += "" if standing.replaced else f": {advice}"
            return standing
    # The set's baseline was not given with this database in mind, so its schema may overrule it.
    if names and not (own or standing.has or standing.replaced):
        later = _parts(expected(plan.names)) - _parts(expected(names))
        if ahead := later & _parts(schema):
            standing.error = (
                f"it is ahead of the baseline {baseline}, since it has the {min(ahead)}: {advice}"
            )
            return standing
    if names and any(table.unknown(plan) for table in tool_tables.find(db, plan)):
        standing.replaced = True
    standing.has = dict.fromkeys(names, "baseline") | standing.has
    return standing


def _parts(schema: Schema) -> set[str]:
    columns = (f"column {name} in the {key}" for key in schema for name in schema[key].columns)
    return {*schema, *columns}


def _doubt(db: Any, plan: Plan, standing: Standing) -> str:
    """Return an error message if the database may already have a pending migration under another
    name, or else an empty string."""
    pending = [migration for migration in plan.migrations if migration.name not in standing.has]
    if not pending:
        return ""
    if standing.replaced:
        if plan.squash and not plan.squash.replaced:  # otherwise the push has checked this
            return repetition(pending, ((entry.name, entry.checksum) for entry in standing.unknown))
        return ""
    first = pending[0]
    django = "django_migrations"
    has_django = db.execute("SELECT 1 FROM main.sqlite_schema WHERE name = ?", (django,)).fetchall()
    for migration in pending if has_django else ():
        if not any(django in sql for sql in migration.statements):
            return (
                f"Django migrates it, and {migration.name} adds no row to {django}, so Django may "
                "apply the same change again: use `manage.py migrate_tenants`"
            )
    for table in tool_tables.find(db, plan):
        if unknown := table.unknown(plan):
            return (
                f"{table.name} lists {unknown[:100]}, which is not in the folder, so it may have "
                f"{first.name} under another name: correct that row if the migration was renamed, "
                "or delete it if the migration was removed"
            )
        for later in plan.migrations[plan.names.index(first.name) :]:
            if standing.has.get(later.name) == "tool" and table.has_skipped(first, later):
                return (
                    f"{table.name} lists {later.name}, but not {first.name}: apply that with the "
                    "tool, or add its row if the database has it"
                )
    return ""


def _may_predate_squash(db: Any, plan: Plan) -> bool:
    """Return whether a tool's record of the first migration may be older than the squash. A tool's
    table cannot tell a squash from an older migration with its name or version."""
    tables = tool_tables.find(db, plan) if plan.squash else []
    return any(table.has(plan.migrations[0]) for table in tables)


def _read_tools(db: Any, plan: Plan, has: dict[str, str]) -> str:
    """Add to ``has`` what the tools' tables list. Returns why they cannot be trusted, if so."""
    for table in tool_tables.find(db, plan):
        if damage := table.damage(plan):
            return damage
        in_use = table.has(plan.migrations[0])
        for migration in plan.migrations:
            listed = table.has(migration)
            if has.get(migration.name) == "record":
                if in_use and not listed:
                    return (
                        f"Torpor has applied {migration.name}, but {table.name} does not list it: "
                        "if the tool has rolled it back, apply it again with the tool"
                    )
            elif isinstance(listed, str):
                return f"migration {migration.name}: {listed}"
            elif listed:
                has[migration.name] = "tool"
    return ""
