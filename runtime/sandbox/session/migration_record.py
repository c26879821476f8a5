"""Torpor's record of the migrations that a database has. Only this module changes it.

The record is a table of the outer file, so no client sees it. It is replicated in the change set of
its migration, and goes along with forks, restores and exports. A row's number and digest say that
the database has the whole schema of that number, which is all that a request has to check.
"""

from __future__ import annotations

import time

from runtime.common.machine import clock
from runtime.common.pages.layout import AppliedMigration
from runtime.common.pages.outer import OuterFile
from runtime.common.sql.plans import Migration, Plan


def is_of(entry: AppliedMigration, migration: Migration) -> bool:
    return (entry.name, entry.checksum) == (migration.name, migration.checksum)


class MigrationRecord:
    """The record as one connection sees it. Methods raise what those of ``outer`` raise."""

    def __init__(self, outer: OuterFile) -> None:
        self._outer = outer
        self.changed: list[AppliedMigration] | None = None
        """The whole record, if this connection has changed it and that is not replicated yet."""

    def read(self) -> dict[str, AppliedMigration]:
        """The record by names."""
        entries = self._outer.migrations() if self.changed is None else self.changed
        return {entry.name: entry for entry in entries}

    def schema(self, digest: str) -> tuple[int, bool]:
        """The highest number in the replicated record, and whether that has this digest."""
        sql = "SELECT max(number), max(digest = ?) FROM migrations"
        ((number, found),) = self._outer.query(sql, digest)
        return number or 0, bool(found)

    def write(self, plan: Plan, added: dict[str, str]) -> None:
        """Add migrations, number all as in ``plan``, and remove those that a squash has replaced.
        Call this after their transaction has committed.

        Args:
            plan: The database's plan.
            added: By a migration's name, who has applied it: ``torpor``, ``tool`` or ``baseline``.
        """
        entries = self.read()
        now = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(clock.wall()))
        record: list[AppliedMigration] = []
        complete = True
        for migration in plan.migrations:
            name = migration.name
            entry = entries.get(migration.name)
            if entry is not None and is_of(entry, migration):
                how = entry.at, entry.applied_by
            elif name in added:
                how = now, added[name]
            else:
                complete = False
                continue
            place = (migration.number, migration.digest) if complete else (0, "")
            record.append(AppliedMigration(name, migration.checksum, *place, *how))
        self.changed = record
