"""Which definitions the pinned rqlited can store.

It evaluates the expressions of indexes and generated columns, and resolves those of CHECK
constraints. Defaults, views and triggers are only text to it. Its SQLite is older than that of a
session, and computes some values differently: ``date()`` of the last half millisecond of a day is
the next day there. Such a row would be missing from its index. So a batch compares these values.
"""

from __future__ import annotations

import re
from collections.abc import Container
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
_SEPARATED: Final = re.compile(r"[0-9]\w*_\w*")
_PLAIN_CALLS: Final = frozenset(
    """( , and or not in where is = coalesce ifnull nullif lower upper length trim ltrim rtrim
    substr substring instr hex typeof min max""".split()  # noqa: SIM905
)
"""What may stand before a parenthesis in an expression that is the same in every version."""
_PLAIN_TOKEN: Final = re.compile(r"""[(),=<>!]|(?!(?:like|glob)\Z)\w+|['"`\[].*""", re.DOTALL)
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
    if number := next(filter(_SEPARATED.fullmatch, lexer.tokens(sql)), None):
        return f"a definition cannot have a number with underscores, such as {number}"
    if _raises_an_expression(sql):
        return "the message of RAISE() must be a string literal"
    head = lexer.words(sql, 2)
    if head[1] not in ("table", "index", "unique"):
        return None
    calls: list[str] = []  # the word before each parenthesis that is open
    commas: list[int] = []
    previous = before = ""
    begun = False
    for token in lexer.tokens(sql):
        word, evaluated = token.lower(), begun and "default" not in calls
        if word == "as" and not begun:
            return None  # CREATE TABLE … AS SELECT stores only the rows
        if word == "(":
            calls.append(lexer.unquoted(previous) if begun and before != "references" else "")
            commas.append(0)
            if evaluated and is_unavailable(calls[-1]):
                return f"{calls[-1]}() {_WHERE}"
        elif word == "," and commas:
            commas[-1] += 1
        elif word == ")":
            if evaluated and calls[-1:] == ["iif"] and commas[-1] != 2:
                return f"iif() without exactly three arguments {_WHERE}"
            del calls[-1:], commas[-1:]
        elif word == "regexp" and "check" in calls:  # SQLite rejects it in the other places
            return f"REGEXP {_WHERE}"
        elif evaluated and calls and calls[-1] in _DATES and _NEWER_DATES.fullmatch(token):
            return f"{calls[-1]}() with {token[:40]} {_WHERE}"
        begun = begun or word in ("(", "add")
        before, previous = previous, word
    return None


def _raises_an_expression(sql: str) -> bool:
    """SQLite before 3.47 cannot parse that, and then reads none of the schema."""
    words = [token.lower() for token in lexer.tokens(sql)] if "raise" in sql.lower() else []
    return any(
        words[at + 1 : at + 2] == ["("]
        and words[at + 2 : at + 4] in (["abort", ","], ["fail", ","], ["rollback", ","])
        and (
            words[at + 5 : at + 6] != [")"] or words[at + 4][0].isdigit() or words[at + 4] == "null"
        )
        for at, word in enumerate(words)
        if word == "raise"
    )


def selects_by_version(sql: str, virtual: Container[str]) -> bool:
    """Whether the version of SQLite could decide which rows a partial index has. Arguments as in
    :func:`computed_by_index`."""
    plain_numbers = re.sub(r"-(?=\d)|(?<=\d)\.[05]\b", "", sql)
    return any(one.endswith(" THEN 1 END") for one in computed_by_index(plain_numbers, virtual))


def computed_by_index(sql: str, virtual: Container[str]) -> list[str]:
    """The expressions of a CREATE INDEX statement whose values could depend on the version of
    SQLite. ``virtual``: the table's virtual generated columns, in lower case."""
    terms: list[list[tuple[int, int]]] = []
    depth, condition = 0, list[tuple[int, int]]()
    spans = lexer.spans(sql)
    for span in spans:
        token = sql[slice(*span)]
        depth -= token == ")"
        if token == ")" and not depth:
            condition = [*spans][1:]  # after WHERE
        elif (token, depth) in (("(", 0), (",", 1)):
            terms.append([])
        elif depth > 1 or (depth and token.lower() not in ("asc", "desc")):
            terms[-1].append(span)
        depth += token == "("

    def text(spans: list[tuple[int, int]]) -> str:
        return sql[spans[0][0] : spans[-1][1]] if spans else "1"

    def is_plain(spans: list[tuple[int, int]]) -> bool:
        words = [sql[slice(*span)].lower() for span in spans]
        return all(
            _PLAIN_TOKEN.fullmatch(word)
            and lexer.unquoted(word) not in virtual
            and (word != "(" or before in _PLAIN_CALLS)
            for before, word in zip(["(", *words], words, strict=False)
        )

    values = [text(term) for term in terms if term and not is_plain(term)]
    values += [] if is_plain(condition) else ["1"]
    return [f"CASE WHEN {text(condition)} THEN {value} END" for value in values]
