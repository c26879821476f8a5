"""Shows changed rows: those of a write, of a dry run, and those that a revert has left out."""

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
    """Return a change as JSON."""
    rows = {"key": change.key, "row": change.row, "old": change.old}
    named: dict[str, Any] = {"op": change.op, "table": change.table}
    return named | {name: _row(row) for name, row in rows.items() if row is not None}


def about(page: Changes, batch: Batch) -> dict[str, Any]:
    """Return the database, the position and the time of a batch as JSON."""
    return {"database": page.database, "position": batch.position, "time": batch.time}


def shown(changes: Sequence[Change]) -> list[Table | str]:
    """Return a table of the first changes, and lines about the others."""
    rows = [change for change in changes if change.op != "reload"]
    table = new_table("write", "table", "key", "before", "after")
    for change in rows[:_SHOWN_ROWS]:
        table.add_row(*_cells(change), _values(change.row))
    unlisted = [
        f"the rows of {line(change.table or 'its tables')} are too many, or cannot be listed"
        for change in changes
        if change.op == "reload"
    ]
    return [*([table] if rows else []), *_hidden(len(rows)), *unlisted]


def shown_skipped(skipped: Sequence[Skipped]) -> list[Table | str]:
    table = new_table("left out", "table", "key", "before", "because it")
    for row in skipped[:_SHOWN_ROWS]:
        table.add_row(*_cells(row.change), line(row.cause))
    return [table, *_hidden(len(skipped))]


def shown_preview(preview: Preview) -> list[Table | str]:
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
    return [change.op, line(change.table or ""), _values(change.key), _values(change.old)]


def _hidden(count: int) -> list[str]:
    return [f"and {count - _SHOWN_ROWS} more: --json shows all"] if count > _SHOWN_ROWS else []


def _row(row: dict[str, Any]) -> dict[str, Any]:
    return {column: json_value(value) for column, value in row.items()}


def _values(row: dict[str, Any] | None) -> str:
    text = json.dumps(_row(row), ensure_ascii=False) if row else ""
    return line(text[:_SHOWN_CHARACTERS] + "…" * (len(text) > _SHOWN_CHARACTERS))
