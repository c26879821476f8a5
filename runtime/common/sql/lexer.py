"""Splits SQL into statements and tokens, by the rules of SQLite's tokenizer.

This is enough to route a request: whether it may write, and whether it leaves something in its
session. SQLite itself parses the statement, in a sandbox. A wrong guess here cannot change a
database, because a session without the write lock cannot write. Scopes do not depend on it.

All expressions are possessive, so their time is linear in the length of the text. What a worker
calls takes no step of Python for each token, which would hold its event loop for seconds.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from itertools import islice
from typing import Final

_COMMENT: Final = r"--[^\n]*+|/\*(?:[^*]++|\*(?!/))*+(?:\*/)?"
_SPACE: Final = re.compile(rf"(?:[ \t\n\f\r\ufeff]++|{_COMMENT})*+")
_BETWEEN: Final = re.compile(rf"(?:[; \t\n\f\r\ufeff]++|{_COMMENT})*+")
_QUOTED: Final = r"""(?:'[^']*+'?)++|(?:"[^"]*+"?)++|(?:`[^`]*+`?)++|\[[^\]]*+\]?"""
_TOKEN: Final = re.compile(
    rf"{_SPACE.pattern}({_QUOTED}|[0-9]*+\.[0-9]++|[\w$\x80-\U0010ffff]++|.)", re.DOTALL
)
_COMMENTS: Final = re.compile(rf"{_QUOTED}|({_COMMENT})")
_TO_SEMICOLON: Final = re.compile(rf"""(?:[^;'"`\[/-]++|{_QUOTED}|{_COMMENT}|[/-])*+""")
_END_OF_WORD: Final = r"(?![\w$\x80-\U0010ffff])"
_TRIGGER_END: Final = re.compile(
    rf"{_QUOTED}|{_COMMENT}|(;{_SPACE.pattern}[Ee][Nn][Dd]{_END_OF_WORD})"
)
_VERB_AFTER_WITH: Final = re.compile(
    rf"\){_SPACE.pattern}(select|values|insert|replace|update|delete){_END_OF_WORD}",
    re.IGNORECASE | re.ASCII,
)
_PARAMETER: Final = re.compile(
    rf"(\?[0-9]*+|[:@$][\w$\x80-\U0010ffff]++)|[\w$\x80-\U0010ffff]++|{_QUOTED}|{_COMMENT}"
)
_CACHED: Final = 2048
_CACHED_STATEMENTS: Final = 8
"""The result of splitting a text is cached if the text has at most ``_CACHED`` characters and at
most this many semicolons."""

DML: Final = frozenset({"insert", "update", "delete"})
DDL: Final = frozenset({"create", "create temp", "alter", "drop", "analyze", "pragma optimize"})
MIGRATE: Final = "apply migration"
"""The verb (kind of statement) of the internal statement that applies migrations; see
:meth:`runtime.common.sql.plans.Plan.statement`. :func:`verb` never returns it, so a client cannot
send one."""
REVERT: Final = "revert request"
"""The verb of the internal statement that runs one step of a revert. Its argument is a
:data:`runtime.common.sql.reverts.Step`. :func:`verb` never returns it."""
WRITES: Final = (
    DML | DDL | {"reindex", "vacuum", "pragma header", "begin immediate", MIGRATE, REVERT}
)
"""The verbs of statements that may need the write lock."""
READS: Final = frozenset({"select", "explain"})
BEGINS: Final = frozenset({"begin", "begin immediate"})
ENDS: Final = frozenset({"commit", "rollback"})
CONTROL: Final = BEGINS | ENDS | {"savepoint", "release", "rollback to"}
PRAGMAS: Final = frozenset({"pragma", "pragma header", "pragma optimize"})
EMPTY: Final = "empty"
"""The verb that :func:`split` gives to a text without any statement, such as one that has only
comments. A statement with an unknown first word has the verb ``""`` instead."""
DESCRIBE: Final = "describe"
"""The verb that makes a sandbox only prepare a statement, and not run it. :func:`verb` never
returns it."""
PAGES: Final = "read pages"
"""The verb of the internal statement that reads pages for a client's local copy of a database. Its
argument is a :class:`runtime.common.sql.messages.Progress`, and its result a
:class:`runtime.common.sql.messages.Part`. :func:`verb` never returns it."""

ROWIDS: Final = ("rowid", "_rowid_", "oid")
"""The names by which SQL can refer to a row's id, unless the table has a column of that name."""

_SYNONYMS: Final = {"replace": "insert", "values": "select", "end": "commit"}
_KNOWN: Final = WRITES | READS | CONTROL | {"attach", "detach"}
_BEFORE_NAME: Final = ("unique", "virtual", "if", "not", "exists")
_HEADER: Final = ("user_version", "application_id")


def quoted(name: str) -> str:
    """Quote a name as an SQL identifier."""
    return '"{}"'.format(name.replace('"', '""'))


def literal(text: str) -> str:
    """Quote a text as an SQL literal."""
    return "'{}'".format(text.replace("'", "''"))


def unquoted(token: str) -> str:
    """Return the identifier or string that a token stands for, without its quotes. A token without
    quotes is returned as it is."""
    if token[:1] == "[":
        return token[1:-1]
    if token[:1] in ("'", '"', "`"):
        return token[1:-1].replace(2 * token[0], token[0])
    return token


def tokens(sql: str, at: int = 0) -> Iterator[str]:
    """Yield the tokens from offset ``at`` on, without comments. Each character of an operator is a
    separate token."""
    while match := _TOKEN.match(sql, at):
        at = match.end()
        yield match[1]


def spans(sql: str) -> Iterator[tuple[int, int]]:
    """Yield the offsets at which each token begins and ends."""
    at = 0
    while match := _TOKEN.match(sql, at):
        at = match.end()
        yield match.span(1)


def comments(sql: str) -> Iterator[tuple[int, int]]:
    """Yield the offsets at which each comment begins and ends."""
    return (match.span() for match in _COMMENTS.finditer(sql) if match[1])


def words(sql: str, count: int, at: int = 0) -> list[str]:
    """Return the first ``count`` tokens from the offset ``at`` on, in lower case. If there are
    fewer, the list is padded with empty strings."""
    leading = [token.lower() for token in islice(tokens(sql, at), count)]
    return leading + [""] * (count - len(leading))


def parameters(sql: str) -> Iterator[str]:
    """Yield each parameter in the SQL text as it is written, such as ``?`` or ``:name``, including
    repetitions."""
    return filter(None, _PARAMETER.findall(sql))


def split(sql: str, limit: int) -> tuple[tuple[str, str], ...]:
    """Split SQL into statements. Return the text of each, without its semicolon, and its
    :func:`verb`. The result has at least one statement. Splitting a long text stops after ``limit +
    1`` statements."""
    if len(sql) <= _CACHED and sql.count(";") <= _CACHED_STATEMENTS:
        return _split_short(sql)
    return tuple(islice(_split(sql), limit + 1))


@lru_cache(4096)
def _split_short(sql: str) -> tuple[tuple[str, str], ...]:
    return tuple(_split(sql))


def _split(sql: str) -> Iterator[tuple[str, str]]:
    at = 0
    has_statement = False
    while (begin := _skip(_BETWEEN, sql, at)) < len(sql):
        at = _skip(_TO_SEMICOLON, sql, begin)
        if at < len(sql) and sql[begin] in "cCeE" and _is_trigger(sql, begin):
            # As in sqlite3_complete(): a trigger ends with "; END".
            ends = (end.end() for end in _TRIGGER_END.finditer(sql, at) if end[1])
            at = _skip(_TO_SEMICOLON, sql, next(ends, len(sql)))
        has_statement = True
        text = sql[begin:at]
        yield text, verb(text)
    if not has_statement:
        yield "", EMPTY


def _skip(pattern: re.Pattern[str], sql: str, at: int) -> int:
    match = pattern.match(sql, at)
    return match.end() if match else at


def _is_trigger(sql: str, at: int) -> bool:
    optional = ("explain", "query", "plan", "temp", "temporary")
    return [word for word in words(sql, 6, at) if word not in optional][:2] == ["create", "trigger"]


def verb(sql: str) -> str:
    """Return the *verb* of one statement, which is its kind, such as ``select`` or ``begin
    immediate``. That is a member of one of this module's sets, ``attach``, ``detach``, or an empty
    string if the first word is unknown."""
    (first,) = words(sql, 1)
    if first == "with":
        return _after_with(sql)
    if first == "pragma":
        name, value = pragma(sql)
        if name in _HEADER and value is not None:
            return "pragma header"
        return "pragma optimize" if name == "optimize" else first
    if first in ("begin", "rollback", "create"):
        head = [unquoted(word) for word in words(sql, 8)]
        if first == "begin" and head[1] in ("immediate", "exclusive"):
            return "begin immediate"
        if first == "rollback" and "to" in head:
            return "rollback to"
        in_temp = [word for word in head if word not in _BEFORE_NAME][2:4] == ["temp", "."]
        if first == "create" and (head[1] in ("temp", "temporary") or in_temp):
            return "create temp"
    first = _SYNONYMS.get(first, first)
    return first if first in _KNOWN else ""


def _after_with(sql: str) -> str:
    """Return the verb of a statement that begins with WITH. It is the keyword after the parenthesis
    that closes the last common table expression."""
    bare = _COMMENTS.sub(" ", sql)  # without comments and quoted texts
    at = 0
    depth = 0
    for match in _VERB_AFTER_WITH.finditer(bare):
        depth += bare.count("(", at, match.end()) - bare.count(")", at, match.end())
        at = match.end()
        if not depth:
            return _SYNONYMS.get(word := match[1].lower(), word)
    return "select"


def pragma(sql: str) -> tuple[str, str | None]:
    """Return the name of a pragma in lower case, and its value if it has one."""
    rest = list(islice(tokens(sql), 1, 9))
    if rest[1:2] == ["."]:
        del rest[:2]
    name = unquoted(rest[0]).lower() if rest else ""
    if len(rest) < 3:
        return name, None
    return name, rest[2].strip("+") + rest[3] if rest[2] in "+-" and rest[3:] else unquoted(rest[2])
