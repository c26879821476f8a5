"""Which definitions the pinned rqlited can store.

It evaluates the expressions of indexes and generated columns, and resolves those of CHECK
constraints. Defaults, views and triggers are only text to it.
"""

from __future__ import annotations

from typing import Final

from runtime.gateway.sql import lexer

MODULES: Final = (
    *("fts3", "fts4", "fts4aux", "fts5", "fts5vocab"),
    *("rtree", "rtree_i32", "geopoly", "vec0"),
)
"""The modules of virtual tables that a session has. rqlited only stores their shadow tables."""
_UNAVAILABLE: Final = frozenset(
    """
    acos acosh asin asinh atan atan2 atanh ceil ceiling cos cosh degrees exp floor ln log log10 log2
    mod pi pow power radians sin sinh sqrt tan tanh trunc
    if json_pretty unistr unistr_quote concat_ws
    """.split()  # noqa: SIM905 (a list would take a line for each)
)
"""Scalar functions of a session that SQLite 3.45.1 in rqlited lacks. It has ``concat_ws``, but a
long separator crashes it (CVE-2025-3277)."""
_UNAVAILABLE_FAMILIES: Final = ("vec_", "geopoly_")


def is_unavailable(function: str) -> bool:
    """Whether rqlited must not be given this function, named in lower case."""
    return function in _UNAVAILABLE or function.startswith(_UNAVAILABLE_FAMILIES)


def why_not_storable(sql: str) -> str | None:
    """Why rqlited cannot store this CREATE or ALTER statement; None if no reason is known."""
    head = lexer.words(sql, 2)
    if head[1] not in ("table", "index", "unique"):
        return None
    previous = before = ""
    depth, default, begun = 0, None, False
    for token in map(str.lower, lexer.tokens(sql)):
        if token == "as" and not begun:
            return None  # CREATE TABLE … AS SELECT stores only the rows
        if token == "(":
            name = lexer.unquoted(previous)
            if previous == "default" and default is None:
                default = depth
            elif begun and default is None and before != "references" and is_unavailable(name):
                return (
                    f"{name}() cannot be used in an index, a CHECK constraint or a generated "
                    "column: compute the value in the statement or in a trigger"
                )
            depth += 1
        elif token == ")":
            depth -= 1
            default = None if default == depth else default
        begun = begun or token in ("(", "add")
        before, previous = previous, token
    return None
