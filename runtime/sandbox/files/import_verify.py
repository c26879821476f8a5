"""Finds out whether the database that an import has built works.

SQLite accepts a default, a view or a trigger without resolving its names, and does not compare a
full-text index with its content. So a file that is copied without an error may still fail at its
first INSERT, or return wrong rows from a search. Nothing that is found here rejects the file,
because a database of Torpor can be in the same state, and its export has to be accepted.

Statements are compiled but not run, so an error that depends on a new row's values is not found.
"""

from __future__ import annotations

import codecs
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import apsw

from runtime.common.sql import lexer
from runtime.common.sql.import_findings import Findings
from runtime.common.sql.lexer import quoted
from runtime.sandbox.files.import_check import Definition, Kinds, module_of
from runtime.sandbox.files.sqlite_file import STORED, Database, connected, generated_columns
from runtime.sandbox.functions import FORBIDDEN_FUNCTIONS, QUERYABLE_MODULES

_CODECS: Final = {name: codecs.lookup(name) for name in ("UTF-8", "UTF-16le", "UTF-16be")}
"""The codec for each result of ``PRAGMA encoding``. A confined process could not import them."""

_FULL_TEXT: Final = ("fts3", "fts4", "fts5")
_READ_ONLY: Final = ("fts4aux", "fts5vocab")
_STATEMENT_ERRORS: Final = (apsw.SQLError, apsw.AuthError, apsw.CorruptError, apsw.TooBigError)
"""The errors that a definition or a row can cause, unlike those of the disk or the memory."""
_ORPHANS: Final = "SELECT parent, count(*) FROM pragma_foreign_key_check(?) GROUP BY parent"
_MAX_VIOLATIONS: Final = 100
"""SQLite ends the check of one table after this many findings."""


def verify(
    source: Database, built: Path, kinds: Kinds, findings: Findings, *, foreign_keys: bool
) -> None:
    """Check the new file ``built`` without changing it, and add the results to ``findings``.

    Args:
        source: The database from which the file was copied.
        built: The new file.
        kinds: The definitions of both.
        findings: What the copy has found so far.
        foreign_keys: The setting that the database will have.

    Raises:
        apsw.Error: A file cannot be read.
    """
    with connected(built) as database:
        _restrict_like_a_session(database)
        findings.checked.append("whether reads and writes of each table and view compile")
        for definition in (*kinds["table"], *kinds["virtual"], *kinds["view"]):
            findings.warnings += _failing_statements(database, definition, foreign_keys)

        findings.checked.append("the rows against CHECK constraints and generated columns")
        for table in kinds["table"]:
            _check_constraints(database, table, findings)
            findings.notes += _recomputed_values(source, database, table.name)

        if foreign_keys:
            findings.checked.append("the rows against foreign keys")
            for table in kinds["table"]:
                findings.notes += _orphans(database, table.name)

        for table in kinds["virtual"]:
            if module_of(table.sql) in _FULL_TEXT:
                _check_full_text(database, table, findings)


def _restrict_like_a_session(database: Any) -> None:
    """Restrict a connection as that of a client is restricted, so that the statements that would
    fail for a client fail here too."""

    def authorize(action: int, _first: object, function: object, *_rest: object) -> int:
        is_forbidden = action == apsw.SQLITE_FUNCTION and function in FORBIDDEN_FUNCTIONS
        return apsw.SQLITE_DENY if is_forbidden else apsw.SQLITE_OK

    database.drop_modules(QUERYABLE_MODULES)
    database.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 1)
    database.authorizer = authorize


def _error_of(database: Database, sql: str) -> str | None:
    """Run a statement up to its first row, and return the text of its error, if it has one."""
    try:
        database.execute(sql).close()
    except _STATEMENT_ERRORS as error:
        return str(error)
    return None


def _failing_statements(
    database: Database, definition: Definition, foreign_keys: bool
) -> list[str]:
    """Return a warning for each error of the statements that use a table or a view."""
    subject = f"{definition.kind} {definition.name}"
    name = quoted(definition.name)
    module = module_of(definition.sql)
    # Only a query that runs makes these modules look for their table or for their tokenizer.
    # The search has one letter, since a longer word is a phrase of trigrams, which some reject.
    if module in _FULL_TEXT:
        read_sql = f"SELECT rowid FROM {name} WHERE {name} MATCH 'a'"
    elif module in _READ_ONLY:
        read_sql = f"SELECT * FROM {name}"
    else:
        read_sql = f"EXPLAIN SELECT * FROM {name}"
    if error := _error_of(database, read_sql):
        return [f"{subject} cannot be read: {error}"]
    if module in _READ_ONLY:
        return []

    verbs_by_error = defaultdict[str, list[str]](list)
    for verb, sql in _writes(database, definition.name).items():
        if error := _error_of_write(database, sql, foreign_keys):
            verbs_by_error[error].append(verb)
    # A view accepts only the writes for which it has an INSTEAD OF trigger, so this error is no
    # defect.
    verbs_by_error.pop(f"cannot modify {definition.name} because it is a view", None)
    return [
        f"writes to {subject} fail ({', '.join(verbs)}): {error}"
        for error, verbs in verbs_by_error.items()
    ]


def _writes(database: Database, table: str) -> dict[str, str]:
    """Return an INSERT, an UPDATE and a DELETE for a table or a view, keyed by their verbs.
    Compiling the three involves every default, constraint, index and trigger that it has."""
    columns = database.execute("SELECT name FROM pragma_table_info(?)", [table]).fetchall()
    assignments = ", ".join(f"{quoted(column)} = NULL" for (column,) in columns)
    return {
        "INSERT": f"INSERT INTO {quoted(table)} DEFAULT VALUES",
        "UPDATE": f"UPDATE {quoted(table)} SET {assignments}",
        "DELETE": f"DELETE FROM {quoted(table)}",
    }


def _error_of_write(database: Any, sql: str, foreign_keys: bool) -> str | None:
    """Compile a write without running it, and return the text of its error, or None. It is compiled
    with foreign keys off and then, if ``foreign_keys`` is set, with them on, so that an error that
    they cause gets its own advice."""
    database.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 0)
    error = _error_of(database, f"EXPLAIN {sql}")
    if error or not foreign_keys:
        return error
    database.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 1)
    # The SQL comment makes the text differ from the one above. Otherwise apsw would take the
    # statement from its cache, and SQLite does not recompile a cached EXPLAIN.
    error = _error_of(database, f"EXPLAIN {sql} -- with foreign keys")
    return error and f"{error}; correct the foreign key, or switch foreign keys off"


def _check_constraints(database: Database, table: Definition, findings: Findings) -> None:
    """Add a note to ``findings`` if rows of a table violate a CHECK. That is no error, because a
    condition such as ``until > CURRENT_TIMESTAMP`` held when the row was written, and need not hold
    now."""
    if "check" not in map(str.lower, lexer.tokens(table.sql)):
        return
    query = "SELECT count(*) FROM pragma_quick_check(?) WHERE quick_check = ?"
    try:
        ((rows,),) = database.execute(
            query, [table.name, f"CHECK constraint failed in {table.name}"]
        )
    except _STATEMENT_ERRORS as error:
        findings.warnings.append(
            f"the CHECK constraints of table {table.name} cannot be evaluated, so writes can "
            f"fail: {error}"
        )
        return
    if rows:
        amount = f"{rows} or more" if rows >= _MAX_VIOLATIONS else rows
        findings.notes.append(
            f"table {table.name} violates a CHECK constraint, rows: {amount}; they are imported, "
            "and an UPDATE of the checked columns has to correct them"
        )


def _recomputed_values(source: Database, built: Database, table: str) -> list[str]:
    """Return a note for each STORED generated column that has other values in the new file than in
    the source, because the import has computed them again. For example, this SQLite turns a REAL
    into text with more digits than libSQL does."""
    notes: list[str] = []
    for column in generated_columns(built, table, STORED):
        pairs = zip(_literals(source, table, column), _literals(built, table, column), strict=True)
        changed = ((before, after) for before, after in pairs if before != after)
        if example := next(changed, None):
            before, after = example
            notes.append(
                f"computed the generated column {table}.{column} again, rows with another value: "
                f"{1 + sum(1 for _ in changed):,}, such as {after[:60]} in place of {before[:60]}"
            )
    return notes


def _literals(database: Database, table: str, column: str) -> Iterator[str]:
    """Yield the values of a column as SQL literals, in the order of the table's key."""
    ((encoding,),) = database.execute("PRAGMA encoding")
    # For the name of a table, index_info returns the primary key if the table is WITHOUT ROWID, and
    # otherwise nothing.
    key = database.execute("SELECT name FROM pragma_index_info(?)", [table]).fetchall()
    order = f"ORDER BY {', '.join(quoted(name) for (name,) in key)}" if key else ""
    # The literals are read as bytes, because a text need not be Unicode.
    select = f"SELECT CAST(quote({quoted(column)}) AS BLOB) FROM {quoted(table)} NOT INDEXED"
    for (value,) in database.execute(f"{select} {order}"):
        yield _CODECS[encoding].decode(value, "replace")[0]


def _orphans(database: Database, table: str) -> list[str]:
    """Return a note for each parent table in which rows of ``table`` lack their parent row. If
    SQLite cannot check the foreign keys, the only note says so."""
    try:
        orphans = database.execute(_ORPHANS, [table]).fetchall()
    except apsw.SQLError as error:
        return [f"the foreign keys of table {table} were not checked: {error}"]
    return [
        f"table {table} violates its foreign key to {parent}, rows without a parent: {rows:,}"
        for parent, rows in orphans
    ]


def _check_full_text(database: Database, table: Definition, findings: Findings) -> None:
    """Compare a full-text index with its content. ``PRAGMA integrity_check`` does not do that for
    external content. A wrong index is not rebuilt, because it may have only some rows on purpose,
    and a rebuild would make the others searchable."""
    if _is_contentless(table.sql):
        findings.notes.append(
            f"the full-text index {table.name} was not checked, because it has no content table"
        )
        return
    findings.checked.append(f"the full-text index {table.name} against its content")
    name = quoted(table.name)
    if module_of(table.sql) == "fts5":
        command = f"INSERT INTO {name}({name}, rank) VALUES ('integrity-check', 1)"
    else:
        command = f"INSERT INTO {name}({name}) VALUES ('integrity-check')"
    try:
        database.execute(command)
    except apsw.CorruptError:
        findings.warnings.append(
            f"the full-text index {table.name} does not match its content, so a search can miss "
            "rows or return wrong ones. A dump without row ids can cause this. If the index should "
            f"have all rows as they are, run: INSERT INTO {name}({name}) VALUES ('rebuild')"
        )
    except _STATEMENT_ERRORS as error:
        findings.warnings.append(
            f"the full-text index {table.name} cannot read its content, so searches can fail: "
            f"{error}"
        )


def _is_contentless(sql: str) -> bool:
    """Whether a full-text table has the option ``content`` with an empty value."""
    tokens = [lexer.unquoted(token).lower() for token in lexer.tokens(sql)]
    return any(
        tokens[at : at + 2] == ["content", "="] and tokens[at + 2] in ("", ",", ")")
        for at in range(len(tokens) - 2)
    )
