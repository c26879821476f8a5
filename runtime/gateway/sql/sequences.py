"""Makes sure that an open transaction uses no AUTOINCREMENT id that a row has had before (F220).

Ids beyond the table's counter are new. But transactions commit in another order than they got their
ids, so one may find that another has moved the counter past its own. To refuse it then would make
any two that insert into one table conflict. So a transaction whose ids do not follow the counter
leaves a note: which ids it has taken, and from where on those below them are still new.

Notes are rows among the idempotency keys, and are swept with them. The key names the table and the
last id taken, ``digest`` has the first one, and ``counts`` the lowest new one.
"""

from __future__ import annotations

from typing import Final

from runtime.gateway.sql.arguments import Arguments
from runtime.gateway.sql.idempotency import TABLE
from runtime.gateway.sql.pieces import FAILS

_NEXT: Final = (
    "(SELECT coalesce(max(seq), 0) + 1 FROM sqlite_sequence WHERE name = ?1 COLLATE NOCASE)"
)
_NOTED: Final = (
    f"(SELECT iif(digest + 0 > ?3, counts + 0, NULL) FROM {TABLE} "
    "WHERE key BETWEEN printf('%s%019d', ?4, ?2) AND ?4 || ':' ORDER BY key LIMIT 1)"
)
_LOWEST: Final = f"iif({_NEXT} <= ?2, {_NEXT}, {_NOTED})"
_CHECK: Final = f"{FAILS}({_LOWEST} <= ?2) IS NOT 1"
_NOTE: Final = (
    f"REPLACE INTO {TABLE} SELECT printf('%s%019d', ?4, ?3), (SELECT max(at) FROM {TABLE}), ?2, "
    f"{_LOWEST} WHERE {_NEXT} != ?2"
)


def taking(table: str, first: int, last: int) -> list[tuple[str, Arguments]]:
    """The statements that go before the INSERT of these ids. They fail unless all are new."""
    prefix = f"ids {table.encode().lower().hex()} "  # no key of a client has a blank
    return [(sql, [table, first, last, prefix]) for sql in (_CHECK, _NOTE)]
