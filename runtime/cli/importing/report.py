"""Builds the report of an import: the tables and other objects in the source, and notes on what
will behave differently in Torpor."""

from __future__ import annotations

from typing import Final

from attrs import frozen

from runtime.cli.importing.sources import Source
from runtime.sandbox.files.import_check import definitions
from runtime.sandbox.files.sqlite_file import count

_COUNT_FOREIGN_KEYS: Final = "SELECT count(*) FROM pragma_foreign_key_list(?) WHERE seq = 0"
ENFORCED: Final = (
    "are enforced from now on, with their ON DELETE and ON UPDATE actions; to switch that off:"
)
"""The middle of the note about foreign keys. The import of a folder recognizes those notes by this
text, and prints one for all databases."""


@frozen
class Report:
    """The lines that describe a source to the user. The checks and warnings are not among them:
    :mod:`runtime.sandbox.files.import_build` produces those while it builds the database."""

    contents: list[str]
    """A line for each table, index, view and trigger, such as ``table users, rows: 42``."""
    notes: list[str]
    """What was changed in order to open the source, and whether foreign keys will be enforced."""


def report(source: Source, name: str, *, foreign_keys: bool) -> Report:
    """Describe the import of ``source`` into the database ``name`` (``APP/NAME``). ``foreign_keys``
    says whether that database will enforce foreign keys. This runs the gateway's own checks, so
    most files that the gateway would reject are never sent."""
    database = source.database
    kinds = definitions(database)
    contents = [
        f"{definition.kind} {definition.name}"
        + (f", rows: {count(database, definition.name):,}" if kind == "table" else "")
        for kind in ("table", "virtual", "index", "view", "trigger")
        for definition in kinds[kind]
    ]
    notes = [*source.changes]
    # SQLite does not enforce foreign keys by default, and Torpor does.
    keys = sum(database.execute(_COUNT_FOREIGN_KEYS, [table.name]).get for table in kinds["table"])
    if foreign_keys and keys:
        notes.append(f"foreign keys ({keys:,}) {ENFORCED} torpor set {name} --foreign-keys off")
    return Report(contents, notes)
