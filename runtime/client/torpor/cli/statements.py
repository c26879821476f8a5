"""Splits text into SQL statements.

SQLite itself decides where a statement ends. So a semicolon in a text, a comment or a trigger does
not end it.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from typing import Final

_ROW: Final = re.compile(
    r"""(INSERT INTO (?:\w++|(?:"[^"]*+")++) VALUES)"""
    r"(\((?:[Xx]?'[^']*+'|[-+.,()\deE]|NULL|replace\(|char\()++);"
)
"""A row as a dump of sqlite3 writes it. It has only constants, so no row depends on another."""
_COMMENTS: Final = re.compile(r"\A(?:\s++|--[^\n]*+|/\*.*?\*/)*+", re.DOTALL)
_JOINED: Final = 30_000
"""The most characters of rows in one statement. In UTF-8 that is less than a gateway accepts."""


def complete(text: str) -> bool:
    """Whether the text ends with a complete statement."""
    return sqlite3.complete_statement(text)


def statements(lines: Iterable[str]) -> Iterator[str]:
    """Give each statement as soon as it is complete. The last one may lack its semicolon. A line
    that begins with a dot, between two statements, is a command of the shell."""
    held = ""
    for line in (line for text in lines for line in text.splitlines(keepends=True)):
        if line.lstrip().startswith(".") and not _bare(held):
            yield line.strip()
            held = ""
        else:
            *ended, held = _split(held + line)
            yield from ended
    if last := _bare(held):
        yield last


def _bare(text: str) -> str:
    """The text without the comments before it."""
    return _COMMENTS.sub("", text).strip()


def joined(script: Iterable[str], in_transaction: Callable[[], bool]) -> Iterator[str]:
    """Yield the statements of a script, joining consecutive rows of a dump into one INSERT. One
    request for each row would take longer than a transaction may last. Outside a transaction
    nothing is joined, because each row must commit by itself."""
    into = ""
    rows = ""
    for statement in script:
        row = _ROW.fullmatch(statement) if in_transaction() else None
        if rows and (row is None or row[1] != into or len(rows) + len(row[2]) > _JOINED):
            yield into + rows
            rows = ""
        if row is None:
            yield statement
        else:
            into, rows = row[1], f"{rows},{row[2]}" if rows else row[2]
    if rows:
        yield into + rows


def _split(text: str) -> Iterator[str]:
    """The complete statements, and then the rest of the text."""
    begin = 0
    at = text.find(";")
    while at >= 0:
        if complete(text[begin : at + 1]):
            if _bare(text[begin:at]):
                yield _bare(text[begin : at + 1])
            begin = at + 1
        at = text.find(";", at + 1)
    yield text[begin:]
