"""Turns the recorded :class:`Effect` of a write into the list of changed rows that clients see."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from runtime.common.operations.changes import Change, Preview
from runtime.common.operations.declaration import RowCounts
from runtime.common.sql.messages import SAFE_INTEGER, Effect

_decode: Final = msgspec.json.Decoder(list[Change]).decode


def listed_changes(effect: Effect) -> list[Change]:
    """Return the changed rows that ``effect`` has recorded, and a ``reload`` notice for each table
    that has further changes. Raises ``msgspec.DecodeError`` if the sandbox has sent malformed
    rows."""
    # An update without columns stands for a row that was replaced by an equal one.
    rows = [change for change in _decode(effect.rows or "[]") if change.row != {}]
    # An index that only triggers have changed follows from the rows of its table.
    indexes = effect.indexes if effect.direct or not effect.tables else []
    return rows + [Change("reload", table) for table in (*effect.reload, *indexes)]


def preview_of(effect: Effect, *, big_integers_as_text: bool = False) -> Preview:
    """Return what a client is shown of the effect of its dry run."""
    tables = {
        name: RowCounts(counts.inserted, counts.updated, counts.deleted)
        for name, counts in effect.tables.items()
    }
    changes = listed_changes(effect)
    if big_integers_as_text:
        changes = [*map(with_text_integers, changes)]
    return Preview(changes, tables, effect.schema, effect.altered)


def with_text_integers(change: Change) -> Change:
    """Return a copy of ``change`` in which each integer that is too large for a JavaScript number
    is a decimal string."""

    def convert(row: dict[str, Any] | None) -> dict[str, Any] | None:
        return row and {
            column: str(value) if type(value) is int and abs(value) > SAFE_INTEGER else value
            for column, value in row.items()
        }

    return Change(change.op, change.table, *map(convert, (change.key, change.row, change.old)))
