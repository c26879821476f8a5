"""Enforces the limit of changed rows that a key or token may have.

Each transaction is checked by its own :class:`Effect`, once SQLite has committed it to the
sandbox's copy of the pages. Nothing has been replicated by then, so a transaction that is over the
limit is discarded. All dialects pass here, and triggers and cascades are counted.

See ``specs/design/history.md#dry-runs-and-row-limits``.
"""

from __future__ import annotations

from typing import Final

from runtime.sql import lexer
from runtime.sql.messages import FORBIDDEN, Effect
from runtime.sql.session.errors import Aborted

_NO_SCHEMA: Final = "may not change the schema"


def check(limit: int, effect: Effect, internal_rows: int) -> None:
    """Raise :class:`Aborted` unless a transaction is within a limit of so many rows.
    ``internal_rows`` is :attr:`runtime.sql.session.effects.Effects.internal_rows`."""
    rows = internal_rows + sum(counts.total for counts in effect.tables.values())
    if effect.schema:
        raise _over(limit, _NO_SCHEMA)
    if effect.direct:
        names = ", ".join(effect.virtual)
        raise _over(limit, f"the changed rows of the virtual table {names} cannot be counted")
    if rows > limit:
        raise _over(limit, f"this transaction would change {rows} rows")


def check_definition(limit: int, sql: str) -> None:
    """Raise :class:`Aborted` if a statement creates a trigger or a virtual table. A temporary one
    is no change of the schema, but could hide a write to a virtual table, whose rows are not
    counted."""
    if not {"trigger", "virtual"}.isdisjoint(lexer.words(sql, 3)):
        raise _over(limit, _NO_SCHEMA)


def _over(limit: int, because: str) -> Aborted:
    rule = f"this key or token may change at most {limit} rows in a transaction"
    return Aborted(FORBIDDEN, f"nothing was changed: {rule}, and {because}", "SQLITE_AUTH")
