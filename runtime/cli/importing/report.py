"""Describes what an import brings in, and what will behave differently afterwards."""

from __future__ import annotations

from typing import Final

import apsw
from attrs import frozen

from runtime.cli.importing.sources import Source
from runtime.sql.sandbox.import_check import LEFT_OUT, definitions
from runtime.sql.sandbox.sqlite_file import Database, count

_PARENTS: Final = """SELECT "table",
    EXISTS (SELECT 1 FROM sqlite_schema WHERE name = k."table" COLLATE NOCASE)
    FROM pragma_foreign_key_list(?) AS k WHERE seq = 0"""
"""Lists the parent table of each foreign key of a table, and whether it exists."""
_ORPHANS: Final = "SELECT parent, count(*) FROM pragma_foreign_key_check(?) GROUP BY parent"
ENFORCED: Final = (
    "are enforced from now on, with their ON DELETE and ON UPDATE actions; to switch that off:"
)


@frozen
class Report:
    """The lines that describe a source."""

    contents: list[str]
    """Each table, index, view and trigger."""
    notes: list[str]
    """What the import changes or leaves out, and the state of the foreign keys."""


def report(source: Source, name: str, *, foreign_keys: bool) -> Report:
    """Describe the import of ``source`` into the database ``APP/NAME``, which will have this
    setting. This runs the gateway's own checks, so most files that it would reject are never
    sent."""
    database, mistyped = source.database, set[str]()
    kinds = definitions(database, mistyped=mistyped.add)
    contents = [
        f"{definition.kind} {definition.name}"
        + (f", rows: {count(database, definition.name):,}" if kind == "table" else "")
        for kind in ("table", "virtual", "index", "view", "trigger")
        for definition in kinds[kind]
    ]
    notes = [*source.changes]
    for (table,) in database.execute("SELECT name FROM sqlite_schema").fetchall():
        if table in LEFT_OUT:
            notes.append(f"left out the table {table}, which has {LEFT_OUT[table]}")
    notes += [
        f"converted values in {column} to the column's type, which ALTER TABLE had not done"
        for column in sorted(mistyped)
    ]
    if foreign_keys:
        notes += _foreign_keys(database, [table.name for table in kinds["table"]], name)
    return Report(contents, notes)


def _foreign_keys(database: Database, tables: list[str], name: str) -> list[str]:
    """Report the foreign keys, since SQLite does not enforce them by default and Torpor does."""
    keys, problems = 0, list[str]()
    for table in tables:
        parents = database.execute(_PARENTS, [table]).fetchall()
        keys += len(parents)
        problems += [
            f"table {table} refers to the missing table {parent}, so writes to {table} will fail"
            for parent, exists in dict(parents).items()
            if not exists
        ]
        try:
            orphans = database.execute(_ORPHANS, [table]).fetchall()
        except apsw.SQLError as mismatch:
            problems.append(
                f"{mismatch}: the parent's columns are missing or not unique, so writes to both "
                f"tables can fail, and the rows of {table} were not checked"
            )
            continue
        problems += [
            f"table {table} violates its foreign key to {parent}, rows without a parent: {rows:,}"
            for parent, rows in orphans
        ]
    if not keys:
        return []
    switch = f"torpor set {name} --foreign-keys off"
    return [*problems, f"foreign keys ({keys:,}) {ENFORCED} {switch}"]
