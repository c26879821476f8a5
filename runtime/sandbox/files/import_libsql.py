"""Translates libSQL's extensions into plain SQLite, in imported SQL scripts and database files.

libSQL's ALTER COLUMN needs no translation. It leaves the rows as they were, and an import inserts
them again, so they get the column's new type and are checked against its new constraints.

libSQL keeps a vector index in shadow tables, and leaves the index's own b-tree empty, which SQLite
reports as corruption. So those tables are dropped, and the index becomes a placeholder until it is
created again (:mod:`runtime.sandbox.vectors.index`)."""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from typing import Final

import apsw

from runtime.common.sql import lexer
from runtime.sandbox.files.sqlite_file import connected, immutable
from runtime.sandbox.vectors import index

VIOLATION: Final = (
    "the source has rows that violate this constraint, as libSQL's ALTER COLUMN can leave them; "
    "correct or delete them there, and import it again"
)
"""The advice that is appended to SQLite's error when an imported row violates a constraint."""
_RANDOM: Final = re.compile("random", re.IGNORECASE)
_WRITABLE: Final = "PRAGMA writable_schema = ON"
"""With this pragma, SQLite reads ``sqlite_schema`` even if it cannot parse all of its
definitions."""
_DEFINITIONS: Final = "SELECT rowid, name, sql FROM sqlite_schema WHERE typeof(sql) = 'text'"
VECTOR_INDEXES: Final = "libsql_vector_meta_shadow"
"""The table in which libSQL lists its vector indexes."""


def translated(sql: str) -> tuple[str, list[str]]:
    """Return ``sql`` in SQLite's dialect, and a sentence for each change. Every statement of a
    script and every definition of a file passes through here."""
    if not _RANDOM.search(sql):
        return sql, []
    statements = [text for text, _verb in lexer.split(sql, len(sql))]
    plain = [_without_random_rowid(text) for text in statements]
    changes = [
        f"removed RANDOM ROWID from table {_table_name(before)}: its rows keep their ids, and "
        "new rows get ascending ones"
        for before, after in zip(statements, plain, strict=True)
        if before != after
    ]
    return "\n;".join(plain) if changes else sql, changes


def normalised(file: Path, copy: Path) -> tuple[Path, list[str]]:
    """Return a file that SQLite can read, and a sentence for each change. That is ``file`` itself
    unless a definition has to be translated, which is then done in the new file ``copy``. Raises
    apsw.Error and OSError."""
    edits: list[tuple[str, int]] = []
    all_changes: list[str] = []
    with connected(immutable(file)) as database:
        database.execute(_WRITABLE)
        definitions: list[tuple[int, str, str]] = database.execute(_DEFINITIONS).fetchall()
    tables = {name for _, name, sql in definitions if lexer.words(sql, 2) == ["create", "table"]}
    shadows = tables & {VECTOR_INDEXES}
    for rowid, name, sql in definitions:
        plain, changes = translated(sql)
        if shadows and (placeholder := _placeholder(name, sql)) != sql:
            shadows |= tables & {f"{name}_shadow"}
            plain = placeholder
            changes = [f"left out the graph of the vector index {name}: a search scans its table"]
        if changes:
            edits.append((plain, rowid))
            all_changes += changes
    if not edits and not shadows:
        return file, []
    with file.open("rb") as original, copy.open("xb") as written:
        shutil.copyfileobj(original, written)
    with connected(copy) as database:
        # A sandbox cannot map the shared memory that a file in WAL mode would otherwise need.
        database.execute(f"{_WRITABLE}; PRAGMA locking_mode = EXCLUSIVE").fetchall()
        database.execute("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF").fetchall()
        database.executemany("UPDATE sqlite_schema SET sql = ? WHERE rowid = ?", edits)
        database.execute("PRAGMA writable_schema = RESET")
        for table in shadows:
            database.execute(f"DROP TABLE {lexer.quoted(table)}")
    return copy, all_changes


def _placeholder(name: str, sql: str) -> str:
    try:
        return index.as_exported(sql) if index.Definition.read(sql) else sql
    except apsw.SQLError as error:
        raise apsw.SQLError(f"{error}: drop the index {name} in the source") from None


def _without_random_rowid(sql: str) -> str:
    """Remove libSQL's table option RANDOM ROWID from a CREATE TABLE statement. Any other statement
    is returned unchanged."""
    if lexer.words(sql, 2) != ["create", "table"]:
        return sql
    spans = [*lexer.spans(sql)]
    words = [sql[begin:end].lower() for begin, end in spans]
    if "(" not in words or ")" not in words or "as" in words[: words.index("(")]:
        return sql
    # The options follow the last parenthesis, and have commas between them.
    last = len(words) - 1 - words[::-1].index(")")
    options = " ".join(words[last + 1 :]).upper().split(" , ")
    if "RANDOM ROWID" not in options:
        return sql
    kept = ", ".join(option for option in options if option != "RANDOM ROWID")
    return f"{sql[: spans[last][1]]} {kept}".rstrip()


def _table_name(create: str) -> str:
    """Return the name of the table that a CREATE TABLE statement creates."""
    tokens = [*lexer.tokens(create)]
    return lexer.unquoted(tokens[tokens.index("(") - 1])
