"""``manage.py migrate_tenants``: Django's ``migrate`` for all databases of the project.

The command keeps no state. Each database has its own table ``django_migrations``, so running the
command again resumes it.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from contextlib import ExitStack, nullcontext
from typing import Any

from django.core.management import BaseCommand, CommandError, call_command
from django.core.management.commands import migrate
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.migrations.recorder import MigrationRecorder

from torpor.django import identity
from torpor.django.scope import tenant
from torpor.django.tenants import exists, list_tenants


class _AtomicMigrate(migrate.Command):
    """Django's ``migrate``, but each migration commits together with its record.

    Django records a migration that creates an index only after it has committed. If the process
    dies in between, the next run adds the field again, and sets all its values to the default. Two
    runs at the same time can do the same."""

    requires_system_checks = ()

    def handle(self, *args: Any, **options: Any) -> None:
        self._using = options["database"]
        with ExitStack() as self._transaction:
            super().handle(*args, **options)

    def migration_progress_callback(
        self, action: str, migration: Any = None, fake: bool = False
    ) -> None:
        connection = connections[self._using]
        if action in ("apply_start", "unapply_start") and migration.atomic:
            # SQLite can switch foreign keys off only outside a transaction.
            self._transaction.enter_context(connection.constraint_checks_disabled())
            self._transaction.enter_context(transaction.atomic(self._using))
            records = set(MigrationRecorder(connection).migration_qs.values_list("app", "name"))
            migration_keys = migration.replaces or [(migration.app_label, migration.name)]
            is_applied = any(tuple(key) in records for key in migration_keys)
            if is_applied == (action == "apply_start"):
                raise CommandError(f"another process has run {migration} meanwhile")
        elif action in ("apply_success", "unapply_success"):
            self._transaction.close()
        super().migration_progress_callback(action, migration, fake)


class Command(BaseCommand):
    help = (
        "Migrates the project's own database, the template of new tenants, and all tenants. After "
        "a failure or an interruption, run it again."
    )

    def add_arguments(self, parser: Any) -> None:
        parser.add_argument("app_label", nargs="?", help="Migrate only this application.")
        parser.add_argument("migration_name", nargs="?", help="Migrate to this migration.")
        parser.add_argument(
            "--database", default=DEFAULT_DB_ALIAS, help="The alias of the tenants."
        )

    def handle(self, *_: Any, **options: Any) -> None:
        using = options["database"]
        list_tenants(using=using)  # A wrong setting or key is reported before anything changes.
        # Migrate the project's own database and the template first. A migration that fails on
        # either would fail on all tenants, so its error ends the command.
        self._migrate(None, options)
        template = identity.template_of(connections[using])
        self._migrate(template, options)

        # List the tenants again at the end, because one may have been forked from the old template.
        tried = set[str]()
        failed = list[str]()
        while not tried.issuperset(tenants := list_tenants(using=using)):
            names = [name for name in tenants if name not in tried]
            tried.update(names)
            for name in names:
                try:
                    identity.store_if_missing(connections[using], name)
                    self._migrate(name, options)
                except Exception as error:  # noqa: BLE001 (a migration may raise anything)
                    if exists(name, using=using):
                        failed.append(name)
                        self.stderr.write(f"{name}: {type(error).__name__}: {error}")
        total = len(tenants)  # Tenants that were dropped meanwhile do not count.
        if failed:
            raise CommandError(
                f"{len(failed)} of {total} tenants have failed. Fix them, and run this again"
            )
        identity.store_if_missing(connections[using], template)
        self.stdout.write(f"Done. Tenants: {total}.")

    def _migrate(self, name: str | None, options: dict[str, Any]) -> None:
        using = options["database"]
        target = filter(None, (options["app_label"], options["migration_name"]))
        verbosity = max(0, options["verbosity"] - 1)
        if options["verbosity"]:
            self.stdout.write(f"Migrating {name or connections[using].address.database}")
            self.stdout.flush()
        with nullcontext() if name is None else tenant(name, using=using):
            try:
                call_command(
                    _AtomicMigrate(),
                    *target,
                    database=using,
                    interactive=False,
                    verbosity=verbosity,
                )
            finally:
                connections[using].close()
