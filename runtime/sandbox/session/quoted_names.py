"""Makes a name in double quotes a name, in the statements that clients send.

SQLite reads ``"role"`` as the string ``'role'`` if no column has that name. So on a database that
lacks a migration, ``DELETE FROM users WHERE "deleted_at" IS NOT NULL`` would delete every row.

SQLite has options that switch this off, but they also break the stored views, triggers and
constraints that rely on it, and each change of them discards all prepared statements. So the
options stay on. SQLite logs a warning whenever it reads a name as a string
(https://sqlite.org/quirks.html#dblquote), and only then is the statement compiled again, with its
names in backticks, which never make a string. If that succeeds, the string was in a stored
definition.

See ``specs/design/writes.md#names-in-double-quotes``.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import takewhile
from typing import Any, Final

import apsw

from runtime.common.sql import lexer
from runtime.common.sql.lexer import quoted, unquoted
from runtime.sandbox.session.errors import Failed, failed

_WARNINGS: Final = ("double-quoted string literal", "apsw_write_unraisable")
"""The beginnings of the messages that :class:`_Log` counts. apsw logs the second in place of a
message that it cannot decode, as when SQLite has cut a long one in the middle of a character."""
NO_COLUMN: Final = "no such column: "


class _Log:
    """Receives SQLite's log, of which a process has only one."""

    strings = 0
    """How often SQLite may have read a name as a string, in any connection."""
    messages: list[str] | None = None
    """While this is a list, it collects those warnings."""

    def receive(self, _code: int, message: str) -> None:
        if message.startswith(_WARNINGS):
            self.strings += 1
            if self.messages is not None:
                self.messages.append(message)


LOG: Final = _Log()
apsw.config(apsw.SQLITE_CONFIG_LOG, LOG.receive)


class MissingColumn(Failed):
    """A name in double quotes is not a column. The statement has had no effect."""


def _names(sql: str) -> list[tuple[int, int]]:
    """Return the offsets at which each name in double quotes begins and ends. The message in
    ``RAISE(ABORT, "message")`` is left out, because libSQL takes it for a string too."""
    names: list[tuple[int, int]] = []
    preceding = ["", "", "", ""]
    for start, end in lexer.spans(sql):
        if sql[start] == '"' and preceding[:2] != ["raise", "("]:
            names.append((start, end))
        preceding = [*preceding[1:], sql[start:end].lower()]
    return names


def in_backticks(sql: str) -> str:
    """Return ``sql`` with backticks in place of the double quotes around its names. That text is
    only for checking, because SQLite would store it, and name the columns of a result after it."""
    parts: list[str] = []
    copied = 0
    for start, end in _names(sql):
        name = unquoted(sql[start:end]).replace("`", "``")
        parts += [sql[copied:start], f" `{name}` "]
        copied = end
    return "".join([*parts, sql[copied:]])


def explained(error: Failed, sql: str) -> Failed:
    """Return :class:`MissingColumn`, in SQLite's own words, if ``error`` says that one of the names
    which ``sql`` has in double quotes is not a column. Otherwise return ``error``."""
    for start, end in _names(sql):
        if str(error) == NO_COLUMN + unquoted(sql[start:end]):
            advice = "should this be a string literal in single-quotes?"
            detail = f"{NO_COLUMN}{sql[start:end]} - {advice}"
            return MissingColumn("sql-error", detail, "SQLITE_ERROR")
    return error


def copies_into_itself(sql: str, missing: MissingColumn) -> bool:
    """Return whether ``sql`` is an INSERT … SELECT that also lists the missing column among its
    targets, as in the rebuild of a table. Nobody means a string by that name."""
    tokens = [*lexer.tokens(sql)]
    targets = [*takewhile(lambda token: token.lower() != "select", tokens)]
    if lexer.verb(sql) != "insert" or len(targets) == len(tokens):
        return False
    return any(str(missing).startswith(f"{NO_COLUMN}{quoted(unquoted(name))} ") for name in targets)


def _compile(db: Any, sql: str) -> None:
    """Prepare a statement without running it. Raises apsw.Error."""
    cursor = db.cursor()
    cursor.exec_trace = _do_not_run
    # apsw looks for the arguments only after it has prepared the statement.
    with suppress(apsw.ExecTraceAbort, apsw.BindingsError):
        cursor.execute(sql, can_cache=False)


def _do_not_run(*_: object) -> bool:
    return False


def error_of(db: Any, sql: str) -> Failed | None:
    """Return the error with which the statement ``sql`` fails to compile if its names in double
    quotes cannot be strings, or None if it compiles."""
    try:
        _compile(db, in_backticks(sql))
    except apsw.Error as error:
        return explained(failed(error), sql)
    return None


def is_checked_when_used(sql: str) -> bool:
    """Return whether ``sql`` creates a view or a trigger with names in double quotes. SQLite
    resolves those only when it compiles a statement that uses the view or fires the trigger."""
    return _kind(sql) in ("view", "trigger") and bool(_names(sql))


def _kind(definition: str) -> str:
    """Return the word after CREATE or CREATE TEMP, in lower case."""
    _, second, third = lexer.words(definition, 3)
    return third if second in ("temp", "temporary") else second


def compile_use(db: Any, definition: str) -> None:
    """Compile a statement that uses the view, or fires the trigger, which the statement
    ``definition`` has just created. Raises :class:`Failed`."""
    tokens = [*lexer.tokens(definition)]
    words = [*map(str.lower, tokens)]
    try:
        if _kind(definition) == "view":
            after_name = next(at for at, word in enumerate(words) if word in ("(", "as"))
            return _compile(db, f"SELECT * FROM {tokens[after_name - 1]}")
        at = words.index("on") + 1
        table = tokens[at + 2 if words[at + 1] == "." else at]
        match next(word for word in words if word in lexer.DML):
            case "insert":
                _compile(db, f"INSERT INTO {table} DEFAULT VALUES")
            case "delete":
                _compile(db, f"DELETE FROM {table}")
            case _:
                columns = db.execute(f"PRAGMA table_info({table})").fetchall()
                assignments = ", ".join(f"{quoted(column[1])} = NULL" for column in columns)
                _compile(db, f"UPDATE {table} SET {assignments}")
    except apsw.Error as error:
        raise failed(error) from None


def stored_strings(db: Any) -> dict[str, str]:
    """Return the names, in their double quotes, that SQLite reads as strings when it uses the views
    and triggers of a database. Each is mapped to a definition whose use needs it, such as ``view
    adults``. Raises apsw.Error."""
    strings: dict[str, str] = {}
    definitions = "SELECT type, name, sql FROM main.sqlite_schema WHERE type IN ('view', 'trigger')"
    for kind, name, sql in db.execute(definitions).fetchall():
        messages = LOG.messages = []
        try:
            with suppress(Failed):  # A definition that cannot be used gives no wrong rows.
                compile_use(db, sql)
                strings |= {message.partition(": ")[2]: f"{kind} {name}" for message in messages}
        finally:
            LOG.messages = None
    return strings
