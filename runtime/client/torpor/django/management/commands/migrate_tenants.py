"""``manage.py migrate_tenants``: Django's ``migrate`` for all databases of the project.

The command keeps no state. Each database has its own table ``django_migrations``, so running the
command again resumes it. :mod:`torpor.django.deploy` has its parts.
"""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Any

import click
from django.conf import settings
from django.core.management import BaseCommand, CommandError
from django.db import DEFAULT_DB_ALIAS, connections

from torpor.django import identity
from torpor.django.deploy import real, trial
from torpor.django.deploy.steps import NotPushed, StepSet
from torpor.django.tenants import exists, list_tenants
from torpor.errors import Refused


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
        parser.add_argument(
            "--jobs", type=int, default=4, help="How many tenants may run Python at once."
        )

    def handle(self, *_: Any, **options: Any) -> None:
        if options["jobs"] < 1:
            raise CommandError("--jobs must be at least 1")
        self._options = options
        self._using = options["database"]
        target = tuple(filter(None, (options["app_label"], options["migration_name"])))
        self._order = real.Order(self._using, target, max(0, options["verbosity"] - 1))
        self._tried = set[str]()
        self._failed = list[str]()
        connection = connections[self._using]
        template = identity.template_of(connection)
        # A wrong setting or key is reported before anything changes.
        has_tenants = bool(list_tenants(using=self._using))
        self._steps = StepSet(connection, settings.TORPOR_TENANTS)

        planned = self._try()
        self._say(f"Migrating {connection.address.database}")
        real.migrate_database(self._order, None)
        if has_tenants and planned.changes_migrations and not self._push(planned):
            self._migrate_tenants(planned)
        try:
            self._steps.forget_unless_within(planned.applied)
        except Refused as error:
            raise CommandError(f"the template cannot be rolled back: {error}") from None
        # The template comes last, so that the old code can sign tenants up until now.
        self._say(f"Migrating {template}")
        real.migrate_database(self._order, template)
        if self._tried:
            # A migrated tenant may have been restored since, or forked anew from the old template.
            self._tried -= self._tenants_where(planned.differs).difference(self._failed)
        self._migrate_tenants(planned)
        if self._tried:
            self._steps.retry()

        total = len(list_tenants(using=self._using))
        if self._failed:
            raise CommandError(
                f"{len(self._failed)} of {total} tenants have failed. Fix them, and run this again"
            )
        identity.store_if_missing(connection, template)
        self.stdout.write(f"Done. Tenants: {total}.")

    def _try(self) -> trial.Trial:
        """Try the migrations on copies of the template, and report what that has shown."""
        try:
            planned = trial.run(self._order)
        except Exception as error:
            error.add_note("This was a trial on a copy of the template. Nothing has changed.")
            raise
        shared = getattr(settings, "TORPOR_SHARED_COLUMNS", ())
        if columns := [name for name in planned.random_columns if name not in shared]:
            raise CommandError(
                "nothing was migrated, because the template would get random values, and all new "
                "tenants would share them. Create those after create_tenant(), or add their "
                f"columns to TORPOR_SHARED_COLUMNS: {columns}"
            )
        for warning in planned.warnings:
            self.stderr.write(f"Warning: {warning}.")
        return planned

    def _push(self, planned: trial.Trial) -> bool:
        """Push the recording, and return whether there is one that could be pushed."""
        obstacle = planned.obstacle
        if planned.step is not None:
            self._say("Pushing the migrations to all tenants")
            try:
                self._steps.push(planned.step)
            except NotPushed as error:
                obstacle = str(error)
        if obstacle:
            self._say(f"Each tenant is woken and migrated, because {obstacle}")
        return not obstacle

    def _migrate_tenants(self, planned: trial.Trial) -> None:
        """Run Django's own migrate in each tenant that is behind, once. Tenants may sign up
        meanwhile, so this repeats until it finds no further one."""
        work = partial(real.migrate_tenant, self._order)
        has_bar = self._options["verbosity"] == 1 and self.stdout.isatty()
        while names := self._behind(planned):
            self._tried.update(names)
            results = real.in_parallel(work, names, self._options["jobs"])
            with click.progressbar(
                results, len(names), "Migrating", hidden=not has_bar, show_pos=True
            ) as bar:
                for count, (name, error) in enumerate(bar, 1):
                    # A tenant that was dropped meanwhile does not count.
                    if error and exists(name, using=self._using):
                        self._failed.append(name)
                        self.stderr.write(f"{name}: {error}")
                    elif not (error or has_bar):
                        self._say(f"Migrated {name} ({count} of {len(names)})")

    def _behind(self, planned: trial.Trial) -> list[str]:
        """Return the untried tenants that are not known to be current. This wakes none."""
        connection = connections[self._using]
        names = [name for name in list_tenants(using=self._using) if name not in self._tried]
        failed = self._steps.failed()
        current = self._tenants_where(f"NOT ({planned.is_behind})") if names else ()
        return [
            name for name in names if name not in current or connection.database_of(name) in failed
        ]

    def _tenants_where(self, condition: str) -> set[str]:
        """Return the tenants in which an SQL condition is known to hold."""
        connection = connections[self._using]
        # A fork has the view of its source, and needs one of its own.
        sql = f"SELECT name FROM {identity.VIEW} WHERE {condition}"  # noqa: S608
        match = connection.database_of(settings.TORPOR_TENANTS)
        names = set[str]()
        with suppress(Refused):  # The key may not open all databases.
            for result in connection.torpor.query_all(sql, match=match):
                if result.rows is not None and result.rows.rows == ((result.database,),):
                    names.add(result.database.removeprefix(connection.database_of("")))
        return names

    def _say(self, text: str) -> None:
        if self._options["verbosity"]:
            self.stdout.write(text)
            self.stdout.flush()
