"""Runs ``migrate`` on copies of the template, to learn what it does before anything changes.

The run is recorded only if it is known to be the same for every tenant: it has only Django's own
operations and receivers, goes forwards, reads no row, does not ask for its tenant, and a second run
sends the same statements.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from attrs import frozen
from django.apps import apps
from django.db import OperationalError, connections, migrations, router
from django.db.migrations.loader import MigrationLoader
from django.db.models import signals

from torpor import calls
from torpor.django import identity, scope
from torpor.django.deploy import real, registries
from torpor.django.deploy.registries import Model, Registries, as_json
from torpor.django.deploy.scratch import Scratch
from torpor.django.deploy.steps import Key, Step
from torpor.errors import NoSuchDatabase
from torpor.recorder import without_times
from torpor.sql_text import quoted

_SCHEMA_MODULES: Final = (
    "django.db.migrations.operations.fields",
    "django.db.migrations.operations.models",
)
_RENAMES_TYPE: Final = "django.contrib.contenttypes.management.RenameContentType"
_LATE_TABLES: Final = re.compile(
    rf"\b({'|'.join(registries.TABLES)}|django_migrations)\b", re.IGNORECASE
)
"""Matches the tables that a step changes only at its end, and not when Django would."""
_COLUMNS: Final = """
    SELECT t.name, c.name, c."notnull" AND c.dflt_value IS NULL AND NOT c.pk AND NOT c.hidden
    FROM sqlite_master AS t, pragma_table_xinfo(t.name) AS c
    WHERE t.type = 'table' AND t.name NOT GLOB 'sqlite_*' AND t.rootpage"""
"""A virtual table has no root page, and its module may be missing here. Generated columns are
``hidden``."""
_HAS_MIGRATION: Final = "(value ->> 0, value ->> 1) IN (SELECT app, name FROM django_migrations)"


@frozen
class _State:
    """What a database has, before or after a run."""

    columns: dict[str, dict[str, bool]]
    """For each column of each table, whether an INSERT has to give it a value."""
    applied: list[Key]
    registries: Registries

    @staticmethod
    def read(scratch: Scratch) -> _State:
        columns: dict[str, dict[str, bool]] = {}
        for table, column, is_required in scratch.rows(_COLUMNS):
            columns.setdefault(table, {})[column] = is_required
        sql = "SELECT app, name FROM django_migrations ORDER BY id"
        applied = scratch.rows(sql) if "django_migrations" in columns else []
        return _State(columns, applied, Registries.read(scratch.rows, columns))


@frozen
class _Run:
    before: _State
    after: _State
    statements: list[str]
    obstacle: str
    values: dict[str, list[str]]
    """The values of each ``table.column`` afterwards, without their times."""
    renamed: set[Model]
    """The old and the new names of the models that it has renamed."""
    models: dict[Model, set[str]]
    """The models afterwards, with the codenames of their permissions."""


@frozen
class Trial:
    """What ``migrate`` would do to the template."""

    applied: frozenset[Key]
    """The migrations that the template would have."""
    changes_migrations: bool
    step: Step | None
    """The recording, if there is anything to record and no ``obstacle``."""
    obstacle: str
    """Why Django has to migrate each tenant itself, or an empty string."""
    is_behind: str
    """An SQL condition that holds in a tenant in which ``migrate`` may have something to do."""
    differs: str
    """Like ``is_behind``, for a tenant in which this ``migrate`` has already run."""
    random_columns: list[str]
    """The columns whose values differ between two runs, as ``table.column``."""
    warnings: list[str]
    """The changes with which the code that is running now may fail."""


class _Migrate(real.AtomicMigrate):
    """Records the operations of each migration, and nothing else that ``migrate`` does."""

    def __init__(self, scratch: Scratch, before: _State) -> None:
        super().__init__()
        self._scratch = scratch
        self._types = before.registries.types.values()
        self.culprit = ""
        """The last migration that has begun without an obstacle."""
        self.renamed = set[Model]()
        self.models: dict[Model, set[str]] = {}

    def handle(self, *args: Any, **options: Any) -> None:
        signals.post_migrate.connect(self._note_models)
        try:
            super().handle(*args, **options)
        finally:
            signals.post_migrate.disconnect(self._note_models)

    def _note_models(self, apps: Any, **_: Any) -> None:
        """Django's receivers use these models of the migrations, and not those of the code."""
        for model in apps.get_models():
            meta = model._meta
            codenames = {f"{action}_{meta.model_name}" for action in meta.default_permissions}
            codenames.update(codename for codename, _ in meta.permissions)
            self.models[meta.app_label, meta.model_name] = codenames

    def migration_progress_callback(
        self, action: str, migration: Any = None, fake: bool = False
    ) -> None:
        scratch = self._scratch
        if action in ("apply_start", "unapply_start") and not scratch.obstacle:
            self.culprit = str(migration)
            scratch.object_to("is rolled back" if action == "unapply_start" else "")
            scratch.object_to(next(self._obstacles(migration), ""))
            if not scratch.obstacle:
                self._record(migration)
        scratch.is_in_migration = action == "apply_start"
        super().migration_progress_callback(action, migration, fake)

    def _obstacles(self, migration: Any) -> Iterator[str]:
        if not migration.atomic:
            yield "is not atomic"
        if type(migration).apply is not migrations.Migration.apply:
            yield "runs Python"
        for operation in _database_operations(migration.operations):
            if _name_of(type(operation)) == _RENAMES_TYPE:
                # Django renames nothing here, but it would in a tenant without the stale row.
                if [operation.app_label, operation.new_model] in self._types:
                    yield "renames a model whose new name has a content type"
            elif not _is_only_sql(operation):
                yield "runs Python"
            elif type(operation) is migrations.RunSQL:
                yield from (f"has SQL on {name}" for name in _late_tables(operation.sql))

    def _record(self, migration: Any) -> None:
        scratch = self._scratch
        apply = migration.apply

        def recorded(*arguments: Any) -> Any:
            # Without a tenant, a router or a field that asks for one raises an error.
            with (
                scratch.recording(is_on=True),
                scratch.recorder.watching(),
                scope.without_database([scratch.alias]) as requests,
            ):
                state = apply(*arguments)
            scratch.object_to("asks for its tenant" if requests else "")
            return state

        def unrecorded(code: Any) -> Any:
            def run(*arguments: Any) -> None:
                with scratch.recording(is_on=False), scope.tenant(None, using=scratch.alias):
                    code(*arguments)

            return run

        migration.apply = recorded
        for operation in migration.operations:
            if _name_of(type(operation)) == _RENAMES_TYPE:
                operation.code = unrecorded(operation.code)
                self.renamed.add((operation.app_label, operation.old_model))
                self.renamed.add((operation.app_label, operation.new_model))


def _database_operations(operations: list[Any]) -> Iterator[Any]:
    for operation in operations:
        if type(operation) is migrations.SeparateDatabaseAndState:
            yield from _database_operations(operation.database_operations)
        else:
            yield operation


def _is_only_sql(operation: Any) -> bool:
    if type(operation) is migrations.RunPython:
        return operation.code is migrations.RunPython.noop
    return type(operation) is migrations.RunSQL or type(operation).__module__ in _SCHEMA_MODULES


def _late_tables(sql: Any) -> Iterator[str]:
    """``sql`` is a script, or a list of statements, each of which may have parameters."""
    for item in sql if isinstance(sql, (list, tuple)) else [sql]:
        yield from _LATE_TABLES.findall(str(item[0] if isinstance(item, (list, tuple)) else item))


def _name_of(code: Any) -> str:
    return f"{code.__module__}.{getattr(code, '__qualname__', type(code).__name__)}"


def _asks_for_tenant(using: str, action: Callable[[], object]) -> bool:
    # An error of any other cause comes again in the run.
    with scope.without_database([using]) as requests, suppress(Exception):
        action()
    return bool(requests)


def _lasting_obstacle(using: str) -> str:
    """Return why any ``migrate`` may differ between tenants, even one without migrations."""
    for signal in (signals.pre_migrate, signals.post_migrate):
        for config in apps.get_app_configs():
            blocking, awaited = signal._live_receivers(config)
            for name in map(_name_of, [*blocking, *awaited]):
                if name not in registries.RECEIVERS:
                    return f"the receiver {name} runs Python"
    # Django's own receivers consult the routers, and do so outside the recording.
    for model in apps.get_models():
        is_allowed = partial(router.allow_migrate_model, using, model)
        if model._meta.db_table in registries.TABLES and _asks_for_tenant(using, is_allowed):
            return f"a router asks for the tenant of {model._meta.label}"
    return ""


def _run(order: real.Order, file: Path, obstacle: str = "") -> _Run:
    """Migrate a copy of the template in ``file``. With an ``obstacle``, nothing is recorded."""
    connection = connections[order.using]
    template = identity.template_of(connection)
    scratch = Scratch(connection, file, obstacle)
    with closing(scratch.recorder):
        before = _State.read(scratch)
        command = _Migrate(scratch, before)
        try:
            with real.replacing(scratch), scope.tenant(template, using=order.using):
                order.run(command)
        except Exception as error:
            if obstacle:
                raise
            # The recording may be the cause, as for a router that asks for its tenant.
            return _run(order, file, f"the recording of {command.culprit} fails: {error}")
        after = _State.read(scratch)
        if scratch.obstacle and not obstacle:
            obstacle = f"{command.culprit} {scratch.obstacle}"
        return _Run(
            before=before,
            after=after,
            statements=scratch.recorder.statements,
            obstacle=obstacle,
            values=_values(scratch, after),
            renamed=command.renamed,
            models=command.models,
        )


def _values(scratch: Scratch, state: _State) -> dict[str, list[str]]:
    values: dict[str, list[str]] = {}
    for table in state.columns.keys() - {"django_migrations"}:
        for column in state.columns[table]:
            rows = scratch.rows(f"SELECT quote({quoted(column)}) FROM {quoted(table)}")  # noqa: S608
            values[f"{table}.{column}"] = sorted(without_times(text) for (text,) in rows)
    return values


def run(order: real.Order) -> Trial:
    """Try ``migrate`` on two copies of the template. Raises whatever a migration raises, unless
    Python's SQLite lacks a module or a function that the nodes may have, such as ``vec0``."""
    connection = connections[order.using]
    template = connection.database_of(identity.template_of(connection))
    with TemporaryDirectory() as directory:
        file = Path(directory, "template.db")
        with suppress(NoSuchDatabase):
            file.write_bytes(connection.torpor.request(calls.backup(template, None)))
        try:
            return run_on(real.Order(order.using, order.target), file)
        except OperationalError as error:
            if not str(error).startswith(("no such module", "no such function")):
                raise
            return Trial(
                applied=frozenset(),
                changes_migrations=True,
                step=None,
                obstacle=f"Python's SQLite has {error}",
                is_behind="1",
                differs="0",
                random_columns=[],
                warnings=["no trial is possible, so random values and removed fields go unnoticed"],
            )


def run_on(order: real.Order, file: Path) -> Trial:
    """Like :func:`run`, for a template in an SQLite file, which stays as it is."""
    lasting = _lasting_obstacle(order.using)
    obstacle = lasting
    real.forget_migration_modules()
    if _asks_for_tenant(order.using, partial(MigrationLoader, None)):
        obstacle = obstacle or "a migration asks for its tenant when it is imported"
    with scope.tenant(identity.template_of(connections[order.using]), using=order.using):
        on_disk = MigrationLoader(None).disk_migrations
    dependencies = {
        key: [*map(tuple, [*migration.dependencies, *migration.replaces])]
        for key, migration in on_disk.items()
    }
    first = _run(order, file, obstacle)
    changes_migrations = first.before.applied != first.after.applied
    second = _run(order, file, first.obstacle) if changes_migrations or lasting else first

    obstacle = first.obstacle or second.obstacle
    if [*map(without_times, first.statements)] != [*map(without_times, second.statements)]:
        obstacle = obstacle or "two recordings differ, as with a random value"
    applied = frozenset(first.after.applied)
    lacked = sorted(dependencies.keys() - applied)
    is_recorded = changes_migrations and not obstacle
    differs = _is_behind(first, dependencies, lacked)
    return Trial(
        applied=applied,
        changes_migrations=changes_migrations,
        step=_step(first, dependencies, lacked) if is_recorded else None,
        obstacle=obstacle,
        is_behind="1" if lasting else differs,
        differs=differs,
        random_columns=sorted(
            name for name, values in first.values.items() if values != second.values.get(name)
        ),
        warnings=[*_warnings(first.before, first.after)],
    )


def _step(recorded: _Run, dependencies: dict[Key, list[Key]], lacked: list[Key]) -> Step:
    had = set(recorded.before.applied)
    adds = [key for key in recorded.after.applied if key not in had]
    # A migration that a squash replaces counts although its file may be gone.
    known = had & set(dependencies).union(*dependencies.values())
    parents = {parent for key in known for parent in dependencies.get(key, ())}
    # A time from SQLite's clock would make each read of a hibernating tenant wake it.
    now = f"{datetime.now(UTC):%Y-%m-%d %H:%M:%S.%f}"
    noted = (
        "INSERT INTO django_migrations (app, name, applied) "  # noqa: S608
        f"SELECT value ->> 0, value ->> 1, '{now}' FROM json_each({as_json(adds)})"
    )
    changes = recorded.after.registries.changes_since(recorded.before.registries)
    guard = recorded.before.registries.guard(recorded.renamed)
    statements = [*guard, *recorded.statements, noted, *changes]
    return Step.new(sorted(known - parents), adds, lacked, statements)


def _is_behind(wanted: _Run, dependencies: dict[Key, list[Key]], lacked: list[Key]) -> str:
    known = [key for key in wanted.after.applied if key in dependencies]
    conditions = [
        f"EXISTS (SELECT 1 FROM json_each({as_json(known)}) WHERE NOT {_HAS_MIGRATION})",  # noqa: S608
        f"EXISTS (SELECT 1 FROM json_each({as_json(lacked)}) WHERE {_HAS_MIGRATION})",  # noqa: S608
        *wanted.after.registries.conditions(wanted.models),
    ]
    return " OR ".join(conditions)


def _warnings(before: _State, after: _State) -> Iterator[str]:
    for table, old in sorted(before.columns.items()):
        if (new := after.columns.get(table)) is None:
            yield f"the table {table} is removed, so code that still uses it fails"
            continue
        for column in sorted(old.keys() - new.keys()):
            yield f"{table}.{column} is removed, so code that still has that field fails"
        for column, is_required in new.items():
            if is_required and not old.get(column):
                yield (
                    f"{table}.{column} is NOT NULL without db_default, so code that does not set "
                    "it cannot insert"
                )
