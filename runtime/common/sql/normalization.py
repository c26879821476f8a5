"""Removes the values from SQL, so that statements that differ only in those are counted together.

Nothing is kept unless it is known not to be a value:

- Only SELECT, INSERT, UPDATE and DELETE keep their text. Elsewhere even a bare word can be a value,
  as in ``DEFAULT word`` or ``PRAGMA name = word``, so other statements keep only their verb.
- SQLite takes ``"word"`` for a string if there is no such column. It is kept only in places where
  the grammar requires a name.
- In a text that SQLite has not accepted, any word may be part of a badly quoted value. So each
  statement also has a *shape*, in which all names are masked.

The expressions are possessive, and only :data:`READ` characters of a statement are read, so the
time for one request is bounded (``specs/design/security.md#linear-cost``).
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, Protocol

from attrs import frozen

from runtime.common.channel.tally import NO_STATEMENT

READ: Final = 4096
"""At most this many characters of a statement are read. No further statement of a request is read
once the earlier ones have this many in total."""
TEXT_BYTES: Final = 1000
"""The maximum size of a normalized text, in bytes of UTF-8. A longer one is truncated."""
_STATEMENTS: Final = 64
"""At most this many statements of a request are read."""

_LETTER: Final = r"[\w$\x80-\U0010ffff]"
_TOKEN: Final = re.compile(
    rf"""
    ( (?: [ \t\n\f\r\ufeff]++ | --[^\n]*+ | /\*(?:[^*]++|\*(?!/))*+(?:\*/)? )*+ )
    (?: ( [xX]?(?:'[^']*+'?)++                                    # a string or a blob
        | \.?[0-9](?:[eE][+-][0-9]|\.|{_LETTER})*+                # a number
        | \?[0-9]*+ | [:@$\#](?:{_LETTER}|::)++(?:\([^\s)]*+\)?)? # a parameter
        | (?i:true|false)(?!{_LETTER}) )
      | ( (?:"[^"]*+"?)++ | (?:`[^`]*+`?)++ | \[[^\]]*+\]? | {_LETTER}++ )
      | ( . | \Z ) )
    """,
    re.VERBOSE | re.DOTALL | re.ASCII,
)
"""Matches one token. The first group is the whitespace and comments before it. The other three
capture the token if it is a value, a word or a symbol, in that order."""
_SIGNED: Final = re.compile(r"(?<=[(,=<>])( ?)[-+] ?\?")
_LIST: Final = re.compile(r"\( ?\?(?: ?, ?\?)*+ ?(?:\)|\Z)")
_EQUAL_ROWS: Final = re.compile(r"(\((?:[^()]++|\([^()]*+\))*+\))(?: ?, ?\1)++")

_WITH_TEXT: Final = frozenset({"select", "insert", "update", "delete"})
_BEFORE_NAME: Final = frozenset({".", "AS", "FROM", "INTO", "JOIN", "SET", "UPDATE"})
_KEYWORDS: Final = frozenset(
    """ALL AND AS ASC BETWEEN BY CASE CAST COLLATE CONFLICT CROSS DEFAULT DELETE DESC DISTINCT DO
    ELSE END ESCAPE EXCEPT EXISTS FILTER FROM FULL GLOB GROUP HAVING IGNORE IN INNER INSERT
    INTERSECT INTO IS JOIN LEFT LIKE LIMIT MATCH NOT NOTHING NULL OFFSET ON OR ORDER OUTER OVER
    PARTITION RECURSIVE REGEXP REPLACE RETURNING RIGHT SELECT SET THEN UNION UPDATE USING VALUES
    WHEN WHERE WINDOW WITH""".split()  # noqa: SIM905 (a list would take a line for each)
)


class Statement(Protocol):
    @property
    def sql(self) -> str: ...

    @property
    def verb(self) -> str:
        """The kind of statement, such as ``select``. It is one of a fixed set, and never a word
        that a client has chosen, so it is safe to show."""
        ...


@frozen
class Normalized:
    """The statements of one request, without their values."""

    id: str
    """A hash of the normalized text, in eight hexadecimal digits."""
    text: str
    """The normalized text, with the names of tables and columns. Show it only if SQLite has run the
    statements, because otherwise any word may be part of a value."""
    shape: str
    """The normalized text with ``_`` in place of each name. It is safe to show even if SQLite has
    rejected the statements."""


UNKNOWN: Final = Normalized(NO_STATEMENT, "", "")
"""The placeholder for a request whose statements were not normalized."""


def normalized(statements: Sequence[Statement]) -> Normalized:
    """Return the normalized form of a request. A statement that occurs several times is listed
    once."""
    if len(statements) == 1:
        return _of_statement(statements[0].sql[:READ], statements[0].verb)
    if not statements:
        # This is a step of a session that only fetches rows, or that closes the session.
        return _finished("(no statement)", "(no statement)")
    parts = dict[str, Normalized]()
    characters_read = 0
    for statement in statements[:_STATEMENTS]:
        part = _of_statement(statement.sql[:READ], statement.verb)
        parts[part.id] = part
        if (characters_read := characters_read + len(statement.sql)) >= READ:
            break
    text = "; ".join(part.text for part in parts.values())
    return _finished(text, "; ".join(part.shape for part in parts.values()))


@lru_cache(1024)
def _of_statement(sql: str, verb: str) -> Normalized:
    if verb not in _WITH_TEXT:
        return _finished(verb.upper() or "?", verb.upper() or "?")
    tokens: list[tuple[str, str, str, str]] = _TOKEN.findall(sql)
    if len(sql) == READ:
        # Drop the marker of the text's end, and the last token, which may be incomplete.
        del tokens[-2:]
    text = list[str]()
    shape = list[str]()
    previous = ""
    for index, (space, value, word, symbol) in enumerate(tokens):
        keyword = word.upper()
        if value or (keyword == "NULL" and previous not in ("IS", "NOT")):
            token = masked = "?"
        elif keyword in _KEYWORDS:
            token = masked = keyword
        elif word.startswith('"') and previous not in _BEFORE_NAME:
            qualifies = index + 1 < len(tokens) and tokens[index + 1][3] == "."
            token, masked = (word, "_") if qualifies else ("?", "?")
        else:
            token, masked = (word, "_") if word else (symbol, symbol)
        text.append(f" {token}" if space else token)
        shape.append(f" {masked}" if space else masked)
        # An expression follows IS DISTINCT FROM, and not a table.
        previous = "" if (previous, token) == ("DISTINCT", "FROM") else token
    return _finished(_collapsed("".join(text)), _collapsed("".join(shape)))


def _collapsed(text: str) -> str:
    """Return the text with ``(...)`` for each list of values, and with only one of several equal
    rows."""
    # Strip trailing punctuation, because the text may have been cut within a list.
    text = _SIGNED.sub(r"\1?", text.lstrip().rstrip(" ,(+-"))
    return _EQUAL_ROWS.sub(r"\1", _LIST.sub("(...)", text))


def _finished(text: str, shape: str) -> Normalized:
    digest = hashlib.blake2s(text.encode(errors="replace"), digest_size=4)
    return Normalized(digest.hexdigest(), _displayable(text), _displayable(shape))


def _displayable(text: str) -> str:
    """Return at most :data:`TEXT_BYTES` of the text, without characters that control a terminal."""
    if not text.isprintable():
        text = "".join(letter if letter.isprintable() else "\ufffd" for letter in text)
    if len(encoded := text.encode()) <= TEXT_BYTES:
        return text
    return encoded[: TEXT_BYTES - 3].decode(errors="ignore") + "…"
