"""Which definitions the pinned rqlited can store.

It evaluates the expressions of indexes and generated columns, and resolves those of CHECK
constraints. Defaults, views and triggers are only text to it.
"""

from __future__ import annotations

import re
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
    if json_pretty unistr unistr_quote concat_ws quote
    """.split()  # noqa: SIM905 (a list would take a line for each)
)
"""Scalar functions of a session that SQLite 3.45.1 in rqlited lacks. It has ``concat_ws``, but a
long separator crashes it (CVE-2025-3277); and ``quote``, which writes a REAL with fewer digits."""
_UNAVAILABLE_FAMILIES: Final = ("vec_", "geopoly_")
_NEWER_DATES: Final = re.compile(r"'(?i:ceiling|floor)'|'.*%[GgUV].*'", re.DOTALL)
"""Modifiers and formats of SQLite 3.46, for which rqlited would store NULL without an error."""
_DATES: Final = ("date", "time", "datetime", "julianday", "unixepoch", "strftime")
_WHERE: Final = (
    "cannot be used in an index, a CHECK constraint or a generated column: compute the value in "
    "the statement or in a trigger"
)


def is_unavailable(function: str) -> bool:
    """Whether rqlited must not be given this function, named in lower case."""
    return function in _UNAVAILABLE or function.startswith(_UNAVAILABLE_FAMILIES)


def why_not_storable(sql: str) -> str | None:
    """Why rqlited cannot store this CREATE or ALTER statement; None if no reason is known."""
    head = lexer.words(sql, 2)
    if head[1] not in ("table", "index", "unique"):
        return None
    calls: list[str] = []  # the word before each parenthesis that is open
    previous = before = ""
    begun = False
    for token in lexer.tokens(sql):
        word, evaluated = token.lower(), begun and "default" not in calls
        if word == "as" and not begun:
            return None  # CREATE TABLE … AS SELECT stores only the rows
        if word == "(":
            calls.append(lexer.unquoted(previous) if begun and before != "references" else "")
            if evaluated and is_unavailable(calls[-1]):
                return f"{calls[-1]}() {_WHERE}"
        elif word == ")":
            del calls[-1:]
        elif evaluated and calls and calls[-1] in _DATES and _NEWER_DATES.fullmatch(token):
            return f"{calls[-1]}() with {token[:40]} {_WHERE}"
        begun = begun or word in ("(", "add")
        before, previous = previous, word
    return None
