r"""Turns the values in rqlited's answers into JSON for clients.

A value is given exactly, or the answer is refused:

- Integers are exact to 64 bits. For JavaScript, a client can ask for those beyond 2^53 - 1 as
  texts. Reals, texts and NULL are unchanged.
- Bytes become ``{"base64": "…"}``. rqlited gives bytes as such (``blob_array``), unless their
  column is declared as text or not at all. Then they come as text, and if they were not UTF-8, this
  text is not what is stored. Go writes what it could not read as the escape ``\ufffd``, but a real
  U+FFFD as itself. So the difference can be found, and such an answer is refused.
- When a column is declared DATE, DATETIME or TIMESTAMP, a text in it that is not a time comes as
  the year 1. Such an answer is refused.
- When columns have the same name, items name the second one with ``:1`` at the end, the third with
  ``:2``. Rows keep names and order.
- Items repeat the names of the columns in each row. A client chooses these names, so a small answer
  of rqlited could become one of gigabytes. Such an answer is refused (F148).
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Iterable
from typing import Any, Final

import orjson
from attrs import frozen

from runtime.gateway.problems import Refusal

_EXACT: Final = 2**53 - 1
"""A JavaScript number holds every integer up to this one exactly."""
_LOST: Final = re.compile(rb"(?<!\\)(?:\\\\)*\\ufffd")
_TIMES: Final = frozenset({"date", "datetime", "timestamp"})
_NO_TIME: Final = "0001-01-01T00:00:00Z"


@frozen
class Form:
    """How rows are written."""

    rows: bool = False
    """As arrays, with columns and types beside them."""
    texts: bool = False
    """Integers beyond 2^53 - 1 as texts."""
    names: int = 48 << 20
    """The most bytes that the names of columns may take in all items."""


ITEMS: Final = Form()


def exact(body: bytes) -> bool:
    """Whether rqlited could write all bytes in this answer."""
    return b"\\ufffd" not in body or not _LOST.search(body)


def check_names(results: Iterable[dict[str, Any]], form: Form, *, write: bool = False) -> None:
    """Raises :class:`Refusal` when the names of columns would take too much. ``write``: something
    was written in spite of that."""
    if form.rows:
        return
    size = sum(
        len(result.get("values") or ()) * len(orjson.dumps(result.get("columns")))
        for result in results
    )
    if size > form.names:
        detail = (
            f"its column names alone would take {size >> 20} MiB: use shorter ones, or format rows"
        )
        raise Refusal("result-too-large", detail, may_have_committed=write)


def written(result: dict[str, Any], form: Form, *, write: bool = False) -> dict[str, Any]:
    """The members of an answer for the rows of one of rqlited's results. ``write``: something was
    written even when this raises :class:`Refusal`."""
    columns: list[str] = result.get("columns") or []
    types: list[str] = result.get("types") or []
    rows: list[list[Any]] = result.get("values") or []
    for row in rows:
        if list in map(type, row):
            row[:] = [_blob(value) if type(value) is list else value for value in row]
    if form.texts:
        for row in rows:
            row[:] = [str(v) if type(v) is int and not -_EXACT <= v <= _EXACT else v for v in row]
    for n, declared in enumerate(types if not _TIMES.isdisjoint(types) else ()):
        if declared in _TIMES and _NO_TIME in (row[n] for row in rows):
            detail = (
                f"column {columns[n]!r} is declared as a time and holds a text that is "
                "none: CAST it AS TEXT"
            )
            raise Refusal("value-not-exact", detail, may_have_committed=write)
    if form.rows:
        return {"columns": columns, "types": types, "rows": rows, "count": len(rows)}
    names = distinct(columns)
    return {"items": [dict(zip(names, row, strict=True)) for row in rows], "count": len(rows)}


def _blob(octets: Any) -> dict[str, str]:
    return {"base64": b64encode(bytes(octets)).decode()}


def distinct(columns: list[str]) -> list[str]:
    """The names, changed so that each appears only once."""
    if len(set(columns)) == len(columns):
        return columns
    taken = set(columns)
    seen: dict[str, int] = {}
    names: list[str] = []
    for column in columns:
        name = column
        if column in seen:
            n = seen[column]
            while (name := f"{column}:{n}") in taken:
                n += 1
            taken.add(name)
            seen[column] = n + 1
        else:
            seen[column] = 1
        names.append(name)
    return names
