"""Writes a database as SQL, in the form of the ``sqlite3`` shell's ``.dump --preserve-rowids``.

The ``sqlite3`` shell, libSQL and ``torpor import`` all load the result. apsw's shell could write a
dump too, but it loses row ids, on which a full-text index may depend, and names this machine.

The shell runs a line that begins with a dot as a command, such as ``.shell``, if it believes that
the statement before it has ended. So it must never see the end of a statement where SQLite sees
none. Names and values are quoted, and :func:`_for_shell` rewrites definitions.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from runtime.common.sql import lexer
from runtime.common.sql.lexer import literal, quoted
from runtime.sandbox.files.sqlite_file import Database, stored_columns
from runtime.sandbox.vectors import index

_DEFINITIONS: Final = """
    SELECT type, name, sql FROM sqlite_schema
    WHERE sql NOT NULL AND (name NOT GLOB 'sqlite_*' OR name = 'sqlite_sequence')
    ORDER BY type != 'table', name = 'sqlite_sequence', rowid"""
"""Selects the definitions in the order of the dump. Indexes, triggers and views come after all
tables and their rows, so that no trigger fires while the dump is loaded."""
_LITERAL: Final = """CAST(iif(
    typeof({0}) = 'text' AND (instr(CAST({0} AS BLOB), x'00') OR instr(CAST({0} AS BLOB), x'0d')),
    'CAST(' || quote(CAST({0} AS BLOB)) || ' AS TEXT)', quote({0})) AS BLOB)"""
"""An SQL expression that gives the literal for the value of the column ``{0}``. The result is a
blob, since a text may not be UTF-8. A text with a zero byte or a carriage return is written in
hexadecimal, because quote() ends a text at a zero byte, and the shell removes a carriage return at
the end of a line."""
_MISREAD: Final = re.compile(
    r"""
      '[^']*+' | "[^"]*+" | `[^`]*+` | \[[^\]]*+\] | --[^\n]*+ | /\*.*?(?:\*/|\Z)
    | (?![$\ufeff]) [\w$\x80-\U0010ffff]++
    | (?P<parameter> [$@:\#] (?:[\w$\x80-\U0010ffff]|::)++ (?:\([^)]*+\))? )
    | (?P<indentation> \n [ \t\v\f\r]*+ ) (?= [^\S\n]*+ (?:go\b|/(?!\*)|\.) )
    """,
    re.VERBOSE | re.DOTALL | re.IGNORECASE,
)
"""The named groups match the parts of a definition that the ``sqlite3`` shell may read differently
from SQLite; see :func:`_for_shell`. The other alternatives only skip over quoted texts, comments
and words."""


def dump(database: Database) -> Iterator[bytes]:
    """Yield the lines of the dump. Raises apsw.Error."""
    yield b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n"
    for pragma in ("user_version", "application_id"):
        if value := database.execute(f"PRAGMA {pragma}").get:
            yield f"PRAGMA {pragma}={value};\n".encode()
    has_virtual_tables = False
    for kind, name, sql in database.execute(_DEFINITIONS).fetchall():
        if lexer.words(sql, 2)[1] == "virtual":
            # CREATE VIRTUAL TABLE would create the shadow tables, which are dumped with their rows.
            has_virtual_tables = True
            yield (
                "PRAGMA writable_schema=ON;\n"
                "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)"
                f"VALUES('table',{literal(name)},{literal(name)},0,{literal(sql)});\n"
            ).encode()
            continue
        if name == "sqlite_sequence":
            yield from _sequences(database)
            continue
        definition = _for_shell(sql)
        if kind == "table":
            # libSQL's server also writes IF NOT EXISTS. An import recognizes by this clause that a
            # dump does not come from rqlite.
            yield f"CREATE TABLE IF NOT EXISTS{definition[len('CREATE TABLE') :]};\n".encode()
            yield from _rows(database, name)
        else:
            yield f"{index.as_exported(definition)};\n".encode()
    yield b"PRAGMA writable_schema=OFF;\nCOMMIT;\n" if has_virtual_tables else b"COMMIT;\n"


def _for_shell(sql: str) -> str:
    """Return a definition with the same meaning, which the shell reads as one statement.

    The shell takes a line with only ``go`` or ``/`` for a semicolon. So a line that begins with one
    of these, or with a dot, gets an empty comment first.

    To SQLite, ``$a(';)`` is one parameter, but the shell sees a quote and a semicolon. A definition
    can have a parameter only where it has no effect, as in ``$a IN ()``, so it becomes NULL.
    """

    def rewritten(match: re.Match[str]) -> str:
        if match["parameter"]:
            return " NULL "
        return f"{match[0]}/**/" if match["indentation"] else match[0]

    (statement, _verb), *_ = lexer.split(_MISREAD.sub(rewritten, sql), 1)
    *_, (_, end) = lexer.spans(statement)  # A comment at the end would hide the semicolon.
    return statement[:end]


def _sequences(database: Database) -> Iterator[bytes]:
    """Yield the statements that restore the AUTOINCREMENT counters. If there are none, yield
    nothing, not even a DELETE: ``sqlite_sequence`` may then not exist when the dump is loaded,
    because SQLite creates it only with the first table that needs it."""
    if rows := [*_rows(database, "sqlite_sequence")]:
        yield b"DELETE FROM sqlite_sequence;\n"
        yield from rows


def _rows(database: Database, table: str) -> Iterator[bytes]:
    columns = stored_columns(database, table)
    stored = [*map(quoted, columns)]
    declared = database.execute("SELECT name FROM pragma_table_info(?)", [table]).fetchall()
    if len(columns) > len(declared):  # The first column is the row id, which INSERT must name.
        insert = f"INSERT INTO {quoted(table)}({','.join([columns[0], *stored[1:]])}) VALUES("
    else:
        insert = f"INSERT INTO {quoted(table)} VALUES("
    literals = ",".join(map(_LITERAL.format, stored))
    for row in database.execute(f"SELECT {literals} FROM {quoted(table)}"):
        yield b"%b%b);\n" % (insert.encode(), b",".join(map(_as_utf_8, row)))


def _as_utf_8(value: bytes) -> bytes:
    """Return a literal in hexadecimal if its text is not UTF-8, because an import would reject the
    dump."""
    try:
        value.decode()
    except UnicodeDecodeError:
        return b"CAST(X'%b' AS TEXT)" % value[1:-1].replace(b"''", b"'").hex().encode()
    return value
