"""Statements that fail unless the database still answers as it did.

They make a transaction exact: what its client was told is told again when it commits, or nothing
happens (R21). Such a statement compares a result with a text of it. The text must not depend on the
version of SQLite that writes it, and versions write some reals differently. So a real is written as
three integers, which together are exact, unless it is extremely large or small.

A result without an order of its own is compared in sorted form.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import closing
from functools import lru_cache
from typing import Any, Final

import apsw

from runtime.gateway.sql.pieces import FAILS
from runtime.gateway.sql.rules import OURS

TOLD: Final = "torpor_told"
"""The argument that holds the text, where arguments have names."""

_QUERY: Final = f"{OURS}query"
"""No table of a client has this name."""
_KEPT: Final = 4096
_KEPT_COLUMNS: Final = 64
"""Conditions for longer or wider queries are not kept for the next time."""
_STEP: Final = 2.0**53
_SMALL, _LARGE = 1e-15, 9e18
"""Between these, three integers hold a real exactly. Others are written by SQLite: then both sides
need the same version of it."""
_FAR: Final = "printf('%!.17e',{})"

PLAIN, REAL, BLOB = "xrb"
"""What a column has held: integers, texts and NULL alone; at least one real; or bytes and no real.
The text of a condition goes into the log, so it is no longer than needed."""


def form_of(rows: Iterable[Sequence[Any]], columns: int) -> str:
    """One letter for each column."""
    found = [PLAIN] * columns
    for row in rows:
        for n, value in enumerate(row):
            if isinstance(value, float):
                found[n] = REAL
            elif isinstance(value, bytes) and found[n] == PLAIN:
                found[n] = BLOB
    return "".join(found)


def text_of(rows: Iterable[Sequence[Any]], *, ordered: bool) -> str | None:
    """The rows as a condition sees them. None: there are none."""
    texts = [",".join(map(_written, row)) for row in rows]
    if not ordered:
        texts.sort(key=str.encode)
    return "\n".join(texts) if texts else None


def other_rows(query: str, form: str, *, ordered: bool) -> str:
    """Fails when the query's rows differ from the text that follows as an argument."""
    if len(query) > _KEPT or len(form) > _KEPT_COLUMNS:
        return _other_rows.__wrapped__(query, form, ordered)
    return _other_rows(query, form, ordered)


@lru_cache(1_000)
def _other_rows(query: str, form: str, ordered: bool) -> str:
    names = ",".join(f"c{n}" for n in range(len(form)))
    cells = "||','||".join(_cell(f"c{n}", kind) for n, kind in enumerate(form))
    order = "" if ordered else " ORDER BY 1"
    rows = f"SELECT {cells} AS r FROM {_QUERY}{order}"
    told = f"SELECT group_concat(r,char(10)) FROM ({rows})"
    # Materialized: otherwise SQLite may sort before it applies a LIMIT, and answer other rows.
    return f"WITH {_QUERY}({names}) AS MATERIALIZED ({query}) {FAILS}({told}) IS NOT "


def other_value(expression: str, value: int) -> str:
    """Fails when this expression has another value."""
    return f"{FAILS}{expression} IS NOT {value}"


def _written(value: Any) -> str:
    if value is None:
        return "n"
    if isinstance(value, int):
        return f"integer{len(str(value))}:{value}"
    if isinstance(value, str):
        return f"text{len(value.encode())}:{value}"
    if isinstance(value, bytes):
        return f"b{value.hex().upper()}"
    if value and not _SMALL < abs(value) < _LARGE:
        return f"r{_far(value)}"
    whole = int(value)
    rest = (value - whole) * _STEP
    part = int(rest)
    return f"r{whole},{part},{int((rest - part) * _STEP)}"


def _far(value: float) -> str:
    """The text that SQLite itself writes."""
    with closing(apsw.Connection(":memory:")) as database:
        found: Any = database.execute(f"SELECT {_FAR.format('?')}", (value,)).fetchone()
    return found[0]


def _cell(name: str, kind: str) -> str:
    """The expression that writes a value of this column as :func:`_written` does."""
    plain = f"coalesce(typeof({name})||octet_length({name})||':'||{name},'n')"
    if kind == PLAIN:
        return plain
    real = ""
    if kind == REAL:
        rest = f"({name}-CAST({name} AS INTEGER))*{_STEP!r}"
        real = (
            f" WHEN 'real' THEN 'r'||iif({name}=0 OR abs({name})>{_SMALL!r} AND abs({name})<"
            f"{_LARGE!r},CAST({name} AS INTEGER)||','||CAST({rest} AS INTEGER)||','"
            f"||CAST(({rest}-CAST({rest} AS INTEGER))*{_STEP!r} AS INTEGER),{_FAR.format(name)})"
        )
    return f"CASE typeof({name}) WHEN 'blob' THEN 'b'||hex({name}){real} ELSE {plain} END"
