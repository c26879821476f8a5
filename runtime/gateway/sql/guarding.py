"""Prevents functions of time from taking a text in the data for the present.

When a function of time reads a column, the result must be the same on every copy (F115). SQLite
understands the text ``now`` as the present wherever it comes from. The same is true of ``subsec``,
of bytes with the same content, and of texts that continue after a NUL. Each copy of a database runs
a write by itself, at another moment.

So in a write, a function of time gets its time as ``min(time, ':')``. Every valid time begins with
a digit, a sign, a dot or a blank, which all sort before the colon, and numbers sort before all
texts. So valid times stay as they are. Every text that means the present sorts after the colon and
is replaced by it. A colon is not a time, so the result is NULL, as for any other text that is not a
time. (The same happens to bytes.)

Modifiers need no guard: ``localtime`` and ``utc`` give the same on every copy, since every rqlited
runs in UTC (:func:`runtime.rqlited.preparation.environment`). Indexes, generated columns and CHECK
need none either, because SQLite itself refuses the present there. RETURNING does: what it returns
is not stored, but can make the statement fail (F204).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from attrs import define

from runtime.gateway.sql.rules import Forbidden, Node

TIMES: Final = {
    "date": (0,),
    "time": (0,),
    "datetime": (0,),
    "julianday": (0,),
    "unixepoch": (0,),
    "strftime": (1,),
    "timediff": (0, 1),
}
"""The functions of time, and which of their arguments are times."""
_OPEN: Final = "min("
_CLOSE: Final = ", ':')"
_PLAIN: Final = frozenset({"null", "current_timestamp", "current_date", "current_time"})
_NO_CALL: Final = frozenset({"into", "references", "table", "view", "exists", "."})
"""These words stand before the name of a table, so a parenthesis after that name begins a list of
columns, not a call."""
_AFTER_COLUMNS: Final = frozenset(
    {"from", "where", "group", "having", "window", "order", "limit", "union", "except", "intersect"}
)

Insertion = tuple[int, str]
"""A place in the statement's UTF-8 text, and the text to insert there."""


@define
class _Parenthesis:
    """A parenthesis that is still open."""

    at: int
    """Its token."""
    times: tuple[int, ...]
    """If it belongs to a function of time: which of its arguments are times."""
    free: bool
    """Nothing in it needs a guard."""
    begin: int
    """The first token of the present argument."""
    number: int = 0
    """The number of the present argument."""


def guards(tokens: Sequence[Node], texts: Sequence[str], calls: int) -> list[Insertion]:
    """The insertions that keep the present out of a statement's data, in any order.

    ``texts``: the tokens in the form in which SQLite compares them. ``calls``: how many calls of
    functions of time the tree has. Raises :class:`Forbidden` when the tokens show another
    number."""
    found: list[Insertion] = []
    opened: list[_Parenthesis] = []
    closed: dict[int, int] = {}
    for i, text in enumerate(texts):
        if text == "(":
            called = i > 0 and texts[i - 1] in TIMES and (i == 1 or texts[i - 2] not in _NO_CALL)
            calls -= called
            # The target of ON CONFLICT must have the same text as its index. So it gets no guard.
            free = texts[i - 1] == "conflict" or (bool(opened) and opened[-1].free)
            opened.append(_Parenthesis(i, TIMES[texts[i - 1]] if called else (), free, i + 1))
        elif text in (",", ")") and opened:
            inside = opened[-1]
            if (
                inside.number in inside.times
                and not inside.free
                and not _harmless(tokens, texts, closed, inside.begin, i)
            ):
                found += [(tokens[inside.begin]["offset"], _OPEN), (_end(tokens[i - 1]), _CLOSE)]
            inside.number += 1
            inside.begin = i + 1
            if text == ")":
                closed[inside.at] = i
                opened.pop()
    if calls:
        raise Forbidden(
            "a table or a column is named as a function of time is: put another name "
            "beside it, or write the two in two statements"
        )
    return found


def _harmless(
    tokens: Sequence[Node], texts: Sequence[str], closed: dict[int, int], begin: int, end: int
) -> bool:
    """Whether an argument is missing, a plain literal, or already guarded."""
    if end - begin < 2:
        raw = tokens[begin]
        return (
            begin == end
            or raw["category"] == "number"
            or raw["text"][0] == "'"
            or raw["text"].lower() in _PLAIN
        )
    if end - begin == 2:
        return texts[begin] in ("-", "+") and tokens[begin + 1]["category"] == "number"
    return (
        texts[begin] == "min"
        and closed.get(begin + 1) == end - 1
        and texts[end - 3 : end - 1] == [",", "':'"]
    )


def names(
    statement: Node,
    sql: str,
    tokens: Sequence[Node],
    texts: Sequence[str],
    changed: Sequence[int],
) -> list[Insertion]:
    """Keep the names of columns. In a query, a view and RETURNING, a column without a name is
    called by its text. If one of the ``changed`` places is in it, it gets its old text as its
    name."""
    if not changed or statement["type"] == "CreateTriggerStmt" or statement.get("column_names"):
        return []
    select = statement.get("select") or statement.get("as_select")
    if statement["type"] == "InsertStmt":
        select = None  # its columns have no names that anybody sees
    elif statement["type"] in ("SelectStmt", "CompoundSelect"):
        select = statement
    while select and select["type"] != "SelectStmt":
        select = select.get("left") or select.get("select")
    returning = statement.get("returning")
    columns = returning or (select and select["columns"])
    if not columns:
        return []
    ranges = _columns(texts, "returning" if returning else "select")
    raw = sql.encode()
    found: list[Insertion] = []
    for column, (begin, end) in zip(columns["children"], ranges, strict=True):
        first, last = tokens[begin]["offset"], _end(tokens[end - 1])
        if column["alias"] is None and any(first <= place < last for place in changed):
            name = raw[first:last].decode().replace('"', '""')
            found.append((last, f' AS "{name}"'))
    return found


def _columns(texts: Sequence[str], word: str) -> Iterator[tuple[int, int]]:
    """Where each column begins and ends, as a range of tokens. They follow the first such word
    outside of parentheses."""
    depth, begin = 0, 0
    for i, text in enumerate(texts):
        depth += (text == "(") - (text == ")")
        if depth or (text == "window" and list(texts[i + 2 : i + 4]) != ["as", "("]):
            continue
        if not begin or (i == begin and text in ("distinct", "all")):
            begin = i + 1 if begin or text == word else 0
        elif text == "," or (text in _AFTER_COLUMNS and texts[i - 1] != "distinct"):
            yield begin, i
            if text != ",":
                return
            begin = i + 1
    yield begin, len(texts)


def _end(token: Node) -> int:
    return token["offset"] + token["length"]
