"""A copy of some tables that is kept by the changes of the feed alone."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from attrs import Factory, define

from torpor import Change


@define
class Mirror:
    rows: dict[tuple[str, str], dict[str, Any]] = Factory(dict)
    """The values of each row, by its table and its key."""

    def load(
        self, table: str, key: Sequence[str], columns: Sequence[str], rows: Iterable[Sequence[Any]]
    ) -> None:
        """Add rows that a query has returned."""
        for values in rows:
            row = dict(zip(columns, values, strict=True))
            self.rows[table, repr({column: row[column] for column in key})] = row

    def apply(self, change: Change) -> None:
        """Raises AssertionError unless the change fits exactly what the mirror has."""
        assert change.table is not None, change
        assert change.key is not None, change
        place = change.table, repr(change.key)
        present = self.rows.pop(place, None)
        if change.op == "insert":
            assert present is None, change
        else:
            assert present is not None, change
            assert present | (change.old or {}) == present, (change, present)
        if change.op != "delete":
            self.rows[place] = (present or change.key) | (change.row or {})
