"""Makes sure that an answer gives the id of the row that its own INSERT has made, or none.

No answer may have the id of another row (F117). SQLite keeps one last id for a whole connection. An
INSERT that makes no row with an id does not change it: an upsert that updates, a table ``WITHOUT
ROWID``, a view. So the last id is set to zero before an INSERT, and whatever it is afterwards comes
from that statement. To set it to zero, a row with id 0 is written to a temporary table, which
belongs to the process and is in no copy.

Between two INSERTs into the same table this is not needed. If the table's rows have ids, the second
INSERT sets a new one; if not, the last id is still zero. (Setting it to zero costs rqlited a third
of the work of an INSERT. That is little compared with a commit, but much when many writes come
together.)

A transaction may itself ask for ``last_insert_rowid()``, and gets what SQLite would give. For this
the last id is kept in the same row as the zero. An INSERT that asks for it reads it there
(:mod:`runtime.gateway.sql.settling`), and after an INSERT that has made none it is put back. Such a
transaction begins without a last id, because a member that has started since then has not run the
earlier statements.

A trigger may ask for it too, and no statement shows that. So every request that changes rows begins
with a last id of zero (F240).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from runtime.gateway.sql.arguments import Bound
from runtime.gateway.sql.settling import LAST_ID, LAST_IDS
from runtime.gateway.sql.vetting import Read, Write

_CREATE: Final = Bound(
    f"CREATE TEMP TABLE IF NOT EXISTS {LAST_IDS} (id INTEGER PRIMARY KEY, kept INTEGER)", []
)
_ZERO: Final = Bound(f"REPLACE INTO temp.{LAST_IDS} VALUES (0, last_insert_rowid())", [])
_EMPTY: Final = Bound(f"DELETE FROM temp.{LAST_IDS}", [])
_RESTORE: Final = Bound(
    f"REPLACE INTO temp.{LAST_IDS} SELECT kept, 0 FROM temp.{LAST_IDS} WHERE id = 0 "
    "AND kept AND last_insert_rowid() = 0",
    [],
)
ZEROED: Final = (_CREATE, _ZERO)
"""These statements go before an INSERT, UPDATE or DELETE that is alone."""


def into(verdict: Read | Write) -> str | None:
    """The table into which a statement inserts; empty if it may update instead. None means that the
    answer to the statement contains no id."""
    return (
        verdict.into
        if isinstance(verdict, Write) and verdict.insert and not verdict.returning
        else None
    )


def zeroed(tables: Iterable[str | None]) -> Iterator[bool]:
    """For each of several statements in a row, as given by :func:`into`: whether the last id must
    be set to zero before it."""
    last = ""
    for n, table in enumerate(tables):
        yield n == 0 or (table is not None and (not table or table != last))
        last = last if table is None else table


def around(verdicts: Sequence[Read | Write]) -> list[tuple[list[Bound], list[Bound]]]:
    """The statements to add before and after each statement of one request."""
    asks = any(LAST_ID in verdict.sql.lower() for verdict in verdicts)
    tables = [into(verdict) for verdict in verdicts]
    if any(
        isinstance(verdict, Write) and (verdict.definition or verdict.returning)
        for verdict in verdicts
    ):
        # A definition may give the name to another table, and RETURNING may change the last id. So
        # treat each table as a new one.
        tables = [None if table is None else "" for table in tables]
    parts: list[tuple[list[Bound], list[Bound]]] = []
    for verdict, zero in zip(verdicts, zeroed(tables), strict=True):
        inserts = asks and isinstance(verdict, Write) and verdict.insert
        parts.append(([_ZERO] if zero or inserts else [], [_RESTORE] if inserts else []))
    parts[0][0][:0] = [_CREATE, _EMPTY, _ZERO] if asks else [_CREATE]
    return parts
