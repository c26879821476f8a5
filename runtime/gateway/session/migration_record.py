"""Torpor's record of the migrations that a database has. Only this module reads and writes it.

The record is a table of the database, so it changes in a migration's transaction, and goes along
with forks, restores and exports. It has a row for each migration. A row's number and digest say
that the database has the whole schema of that number, which is all that a request has to check.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import frozen

from runtime.gateway.sql.messages import MIGRATIONS, MIGRATIONS_SQL
from runtime.gateway.sql.plans import Migration, Plan


@frozen
class Entry:
    """A recorded migration. While an earlier one is missing, its number is 0, without a digest."""

    name: str
    checksum: str
    number: int
    digest: str

    def is_of(self, migration: Migration) -> bool:
        return (self.name, self.checksum) == (migration.name, migration.checksum)


def _exists(db: Any) -> bool:
    sql = "SELECT 1 FROM main.sqlite_schema WHERE name = ?"
    return bool(db.execute(sql, (MIGRATIONS,)).fetchall())


def read(db: Any) -> dict[str, Entry]:
    """The record by names. An imported file may have values of any type, so they are cast."""
    sql = (
        "SELECT CAST(name AS TEXT), CAST(checksum AS TEXT), CAST(number AS INTEGER), "
        f"CAST(digest AS TEXT) FROM main.{MIGRATIONS}"
    )
    return {row[0]: Entry(*row) for row in db.execute(sql)} if _exists(db) else {}


def schema(db: Any, digest: str) -> tuple[int, bool]:
    """The highest number in the record, and whether the record has this digest."""
    sql = f"SELECT max(CAST(number AS INTEGER)), max(digest = ?) FROM main.{MIGRATIONS}"
    ((number, found),) = db.execute(sql, (digest,)).fetchall() if _exists(db) else [(0, 0)]
    return number or 0, bool(found)


def write(db: Any, run: Callable[..., None], plan: Plan, added: dict[str, str]) -> None:
    """Add migrations, number all as in ``plan``, and remove those that a squash has replaced.

    Args:
        db: A connection in a transaction.
        run: Runs and records a statement with its arguments, and may use reserved names.
        plan: The database's plan.
        added: By a migration's name, who has applied it: ``torpor``, ``tool`` or ``baseline``.
    """
    if not _exists(db):
        run(MIGRATIONS_SQL)
    table, entries = f"main.{MIGRATIONS}", read(db)
    planned = {migration.name: migration for migration in plan.migrations}
    for name, entry in [*entries.items()]:
        if name not in planned or not entry.is_of(planned[name]):
            run(f"DELETE FROM {table} WHERE CAST(name AS TEXT) = ?", [name])
            del entries[name]
    complete = True
    for name, migration in planned.items():
        entry = entries.get(name)
        complete = complete and (entry is not None or name in added)
        place = [migration.number, migration.digest] if complete else [0, ""]
        if entry is None and name in added:
            values = [*place, name, migration.checksum, added[name]]
            run(f"INSERT INTO {table} VALUES (?1, ?3, ?4, ?2, datetime(), ?5)", values)
        elif entry is not None and [entry.number, entry.digest] != place:
            run(f"UPDATE {table} SET number = ?, digest = ? WHERE name = ?", [*place, name])
