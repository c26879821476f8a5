"""Finds the values of a script that SQLite converts to the type of their column.

After libSQL's ALTER COLUMN, a dump may insert ``'01234'`` into an INTEGER column, which stores
1234. SQLite does not report that, and the loaded file no longer shows it. So the literals of each
INSERT are compared with their columns' affinities (https://sqlite.org/datatype3.html, section 3).
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from attrs import Factory, define

from runtime.common.sql import lexer
from runtime.sandbox.files.sqlite_file import Database

_NAME: Final = r"""(?:"[^"]*")+|(?:'[^']*')+|`[^`]*`|\[[^]]*]|[\w$]+"""
INSERT: Final = re.compile(
    rf"\s*INSERT INTO\s+(?P<table>{_NAME})\s*(?:\((?P<columns>.*?)\)\s*)??VALUES\s*(?=\()",
    re.IGNORECASE,
)
"""Matches the beginning of an INSERT statement as dumps write it, up to the first row of values."""
_DIGITS: Final = r"[-+]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?"
_NUMBER: Final = re.compile(_DIGITS)
_NUMBER_AS_TEXT: Final = re.compile(rf"'\s*{_DIGITS}\s*'")
_COLUMNS: Final = """SELECT c.name, upper(c.type), t.strict
    FROM pragma_table_list(?1) AS t, pragma_table_info(?1) AS c WHERE t.type = 'table'"""

_Column = tuple[str, re.Pattern[str] | None]
"""A column's name as ``table.column``, and a pattern for the literals that SQLite converts when it
stores them there. The pattern is None if the column converts none."""


@define
class Conversions:
    """Observes the statements that a script runs on ``database``, and collects the columns in which
    SQLite has converted an inserted value between text and number."""

    database: Database
    columns: set[str] = Factory(set[str])
    """Each ``table.column`` in which a value was converted."""
    _targets: dict[str, list[_Column]] = Factory(dict[str, list[_Column]])
    """A cache of the columns that an INSERT fills, keyed by the statement's text before its first
    row."""

    def observe(self, sql: str) -> None:
        """Inspect a statement that has succeeded. If it is an INSERT, add each column that has
        converted one of its literals to :attr:`columns`. Raises apsw.Error."""
        insert = INSERT.match(sql)
        if insert is None:
            self._targets.clear()  # The statement may have changed a table.
            return
        if insert[0] not in self._targets:
            self._targets[insert[0]] = self._columns_of(insert)
        for row in _rows(sql, insert.end()):
            for (column, converts), value in zip(self._targets[insert[0]], row, strict=False):
                if converts and converts.fullmatch(value):
                    self.columns.add(column)

    def _columns_of(self, insert: re.Match[str]) -> list[_Column]:
        table = lexer.unquoted(insert["table"])
        columns = {
            name.lower(): (f"{table}.{name}", _converted_by(declared, strict=strict))
            for name, declared, strict in self.database.execute(_COLUMNS, [table]).fetchall()
        }
        if insert["columns"] is None:
            return [*columns.values()]
        names = [lexer.unquoted(token) for token in lexer.tokens(insert["columns"]) if token != ","]
        return [columns.get(name.lower(), (name, None)) for name in names]


def _converted_by(declared: str, *, strict: bool) -> re.Pattern[str] | None:
    """Return a pattern for the literals that a column with this declared type converts between text
    and number, or None if it converts none. ``strict`` says that the table is STRICT."""
    if "INT" in declared:
        return _NUMBER_AS_TEXT
    if any(word in declared for word in ("CHAR", "CLOB", "TEXT")):
        return _NUMBER
    if not declared or "BLOB" in declared or (strict and declared == "ANY"):
        return None
    return _NUMBER_AS_TEXT


def _rows(sql: str, start: int) -> Iterator[list[str]]:
    """Yield each row of a VALUES clause, as a list with the SQL text of each value. ``start`` is
    the offset of the first row in ``sql``."""
    depth = 0
    row = [""]
    for token in lexer.tokens(sql, start):
        if token == ")":
            depth -= 1
        if depth == 1 and token == ",":
            row.append("")
        elif depth > 0:
            row[-1] += token
        elif token == ")":
            yield row
            row = [""]
        elif token not in ("(", ","):
            return
        if token == "(":
            depth += 1
