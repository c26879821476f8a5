"""Formats changed rows as tables or JSON: the rows that a write has changed, that a dry run would
change, or that a revert has left out."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final

from rich.table import Table

from torpor import Batch, Change, Changes, Preview, Skipped
from torpor.cli.admin import new_table
from torpor.cli.output import line
from torpor.values import json_value

_SHOWN_ROWS: Final = 20
_SHOWN_CHARACTERS: Final = 200


def members(change: Change) -> dict[str, Any]:
    """Return one changed row as a dict for JSON, with ``op`` and ``table``, and with ``key``,
    ``row`` and ``old`` if the change has them."""
    rows = {"key": change.key, "row": change.row, "old": change.old}
    named: dict[str, Any] = {"op": change.op, "table": change.table}
    return named | {name: _json_row(row) for name, row in rows.items() if row is not None}


def about(page: Changes, batch: Batch) -> dict[str, Any]:
    """Return the database, the position and the time of a batch of changes, as a dict for JSON."""
    return {"database": page.database, "position": batch.position, "time": batch.time}


def shown(changes: Sequence[Change]) -> list[Table | str]:
    """Return what to print for these changes: a table of the first :data:`_SHOWN_ROWS` rows, a line
    that counts the remaining rows, and a line for each table whose rows cannot be listed."""
    rows = [change for change in changes if change.op != "reload"]
    table = new_table("write", "table", "key", "before", "after")
    for change in rows[:_SHOWN_ROWS]:
        table.add_row(*_cells(change), _format_row(change.row))
    unlisted = [
        f"the rows of {line(change.table or 'its tables')} are too many, or cannot be listed"
        for change in changes
        if change.op == "reload"
    ]
    return [*([table] if rows else []), *_more_rows_note(len(rows)), *unlisted]


def shown_skipped(skipped: Sequence[Skipped]) -> list[Table | str]:
    """Return what to print for the rows that a revert has left out, with the cause for each."""
    table = new_table("left out", "table", "key", "before", "because it")
    for row in skipped[:_SHOWN_ROWS]:
        table.add_row(*_cells(row.change), line(row.cause))
    return [table, *_more_rows_note(len(skipped))]


def shown_preview(preview: Preview) -> list[Table | str]:
    """Return what to print for a dry run: the rows that it would change, and a summary."""
    lines = [
        f"{line(table)}: {', '.join(f'{n} {what}' for what, n in counts.items() if n)}"
        for table, counts in preview.tables.items()
    ]
    if preview.schema:
        tables = f" ({', '.join(map(line, preview.altered))})" if preview.altered else ""
        lines.append(f"the schema would change{tables}")
    ending = "nothing was changed" if preview.changes or lines else "it would change nothing"
    return [*shown(preview.changes), *lines, f"This was a dry run, and {ending}."]


def _cells(change: Change) -> list[str]:
    return [change.op, line(change.table or ""), _format_row(change.key), _format_row(change.old)]


def _more_rows_note(count: int) -> list[str]:
    return [f"and {count - _SHOWN_ROWS} more: --json shows all"] if count > _SHOWN_ROWS else []


def _json_row(row: dict[str, Any]) -> dict[str, Any]:
    return {column: json_value(value) for column, value in row.items()}


def _format_row(row: dict[str, Any] | None) -> str:
    text = json.dumps(_json_row(row), ensure_ascii=False) if row else ""
    return line(text[:_SHOWN_CHARACTERS] + "…" * (len(text) > _SHOWN_CHARACTERS))
