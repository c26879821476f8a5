"""Enforces the limit of changed rows that a key or token may have.

Each transaction is checked by its own :class:`Effect`, once SQLite has committed it to the
sandbox's copy of the pages. Nothing has been replicated by then, so a transaction that is over the
limit is discarded. The statements of all client protocols pass this check, and triggers and
cascades are counted.

See ``specs/design/history.md#dry-runs-and-row-limits``.
"""

from __future__ import annotations

from typing import Final

from runtime.common.sql import lexer
from runtime.common.sql.messages import FORBIDDEN, Effect
from runtime.sandbox.session.errors import Aborted
from runtime.sandbox.session.tables import is_internal

_NO_SCHEMA: Final = "may not change the schema"


def check(limit: int, effect: Effect) -> None:
    """Raise :class:`Aborted` if a transaction has changed more than ``limit`` rows, the schema, or
    anything whose rows cannot be counted. ``effect`` must come from
    :meth:`runtime.sandbox.session.effects.Effects.take` with ``complete=True``."""
    if effect.schema:
        raise _over(limit, _NO_SCHEMA)
    # One row of sqlite_sequence can stop all inserts into a table, and no revert undoes that.
    if internal := [*filter(is_internal, effect.tables)]:
        raise _over(limit, f"may not change {internal[0]}")
    # An INSERT into a full-text table can also be a command that changes its settings.
    if effect.direct:
        raise _over(limit, "the changes of a statement on a virtual table cannot be counted")
    if effect.virtual:
        names = ", ".join(effect.virtual)
        raise _over(limit, f"the changed rows of the virtual table {names} cannot be counted")
    rows = sum(counts.total for counts in effect.tables.values())
    if rows > limit:
        raise _over(limit, f"this transaction would change {rows} rows")


def check_definition(limit: int, sql: str) -> None:
    """Raise :class:`Aborted` if the statement of a client with a row limit creates a trigger or a
    virtual table. :func:`check` would miss a temporary one, which is no change of the schema, but
    could hide a write to a virtual table, whose rows are not counted."""
    if not {"trigger", "virtual"}.isdisjoint(lexer.words(sql, 3)):
        raise _over(limit, _NO_SCHEMA)


def _over(limit: int, because: str) -> Aborted:
    rule = f"this key or token may change at most {limit} rows in a transaction"
    return Aborted(FORBIDDEN, f"nothing was changed: {rule}, and {because}", "SQLITE_AUTH")
