"""Describes what an import brings in, and what will behave differently afterwards."""

from __future__ import annotations

from typing import Final

from attrs import frozen

from runtime.cli.importing.sources import Source
from runtime.sandbox.files.import_check import definitions
from runtime.sandbox.files.sqlite_file import count

_KEYS: Final = "SELECT count(*) FROM pragma_foreign_key_list(?) WHERE seq = 0"
ENFORCED: Final = (
    "are enforced from now on, with their ON DELETE and ON UPDATE actions; to switch that off:"
)


@frozen
class Report:
    """The lines that describe a source. What is found while the database is built comes from
    :mod:`runtime.sandbox.files.import_build`."""

    contents: list[str]
    """Each table, index, view and trigger."""
    notes: list[str]
    """What was changed in order to open the source, and whether foreign keys will be enforced."""


def report(source: Source, name: str, *, foreign_keys: bool) -> Report:
    """Describe the import of ``source`` into the database ``APP/NAME``, which will have this
    setting. This runs the gateway's own checks, so most files that it would reject are never
    sent."""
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
    keys = sum(database.execute(_KEYS, [table.name]).get for table in kinds["table"])
    if foreign_keys and keys:
        notes.append(f"foreign keys ({keys:,}) {ENFORCED} torpor set {name} --foreign-keys off")
    return Report(contents, notes)
