"""Loads an SQL script into a new SQLite file, as ``sqlite3 new.db < script`` does.

It differs from that shell in four ways. The first error ends it. A transaction that is still open
at the end is an error, because that is how a truncated dump looks. A script can reach no other
file. And a row may violate a CHECK, as in a file that is imported, where it is reported later.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

import apsw
import apsw.ext
from attrs import Factory, define

from runtime.cli.importing.conversions import INSERT, Conversions
from runtime.common.requests.problems import ApiError
from runtime.common.sql import lexer
from runtime.common.sql.import_findings import converted
from runtime.sandbox.files import import_libsql
from runtime.sandbox.files.sqlite_file import connected, count
from torpor.cli.progress import progress

_MAY_END: Final = re.compile(r";\s*(?:$|--|/\*)|\*/")
"""Only such a line can end a statement or a comment. Asking SQLite after every line would take
quadratic time for a long statement."""
_TERMINATORS: Final = ("go", "/")
"""The shell takes a line with only one of these for a semicolon."""
_DISPLAY: Final = re.compile(
    r"\.(bail|binary|changes|crlf|crnl|databases|dump|echo|eqp|explain|fullschema|head(ers?)?"
    r"|indexes|indices|mode|nullvalue|print|prompt|schema|separator|show|stats|tables?|timeout"
    r"|timer|version|width|dbconfig\s+(defensive|dqs_d[dm]l|trusted_schema))(\s|$)"
)
"""The shell's commands that have no effect on the database."""
_QUIT: Final = re.compile(r"\.(q|quit|exit)(\s|$)")
_NOT_UTF_8: Final = re.compile("[\udc80-\udcff]")
"""The characters that stand for undecodable bytes, with Python's ``surrogateescape``."""

_IGNORED_PRAGMAS: Final = ("encoding", "journal_mode", "locking_mode", "synchronous")
"""These choose how the file is stored, which an import does not keep."""
_DIRECTORY_PRAGMAS: Final = ("temp_store_directory", "data_store_directory")
_SCRATCH: Final = ("", ":memory:")
"""The names of temporary databases. VACUUM attaches one."""

_SEQUENCE: Final = re.compile(r'\s*(DELETE FROM|INSERT INTO) "?sqlite_sequence\b')
_HAS_SEQUENCES: Final = "SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_sequence'"

_IGNORE: Final = re.compile(r"\bignore\b", re.IGNORECASE)

_RQLITE_BEGINS: Final = b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n"
_NOT_RQLITE: Final = re.compile(r'INSERT INTO [^"]|CREATE TABLE IF NOT EXISTS ')
"""Dumps of sqlite3 and sqld begin like those of rqlite, but only they have such statements."""
_NOT_DUMPED: Final = """SELECT t.name FROM pragma_table_list t, pragma_table_info(t.name) c
    WHERE t.type = 'table' GROUP BY t.name
    HAVING count(*) >= 500 OR instr(t.name, char(39)) OR max(instr(c.name, char(34)))"""
"""Finds the tables that have 500 columns or more, or quotes in their names. A dump of rqlite 8.26.7
silently omits the rows of such tables."""
_BY_SHELL: Final = "load it with sqlite3, and import the file that this writes"
_BINARY: Final = "import the SQLite file itself, or rqlite's backup without fmt=sql"


def load(script: Path, into: Path) -> list[str]:
    """Run ``script`` on the new database ``into``. Returns a sentence for each definition that had
    to be changed, and for each column whose values were converted. Raises :class:`ApiError`,
    apsw.Error and OSError."""
    with (
        connected(into) as database,
        script.open("rb") as file,
        progress("Running the script", script.stat().st_size, unit="bytes") as advance,
    ):

        def lines() -> Iterator[str]:
            for line in file:
                advance(len(line))
                yield line.decode(errors="surrogateescape")

        conversions = Conversions(database)
        may_be_rqlite = file.peek().startswith(_RQLITE_BEGINS)
        loader = _Loader(database, conversions, may_be_rqlite=may_be_rqlite)
        loader.prepare()
        for number, statement in _statements(lines()):
            loader.run(number, statement)
        loader.finish()
    return loader.changes + [converted(column) for column in sorted(conversions.columns)]


@define
class _Loader:
    """The connection on which a script runs, and what its statements have shown so far."""

    database: Any
    conversions: Conversions
    may_be_rqlite: bool
    has_committed: bool = False
    postponed: list[tuple[int, str]] = Factory(list[tuple[int, str]])
    """A dump may fill sqlite_sequence before a table has created it. Those statements run last."""
    changes: list[str] = Factory(list[str])

    def prepare(self) -> None:
        # Without these, a script that has no BEGIN would wait for the disk after each row.
        self.database.execute(
            "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = MEMORY; PRAGMA synchronous = 0"
        ).fetchall()
        self.database.execute("PRAGMA ignore_check_constraints = ON")
        ext: Any = apsw.ext
        ext.make_virtual_module(self.database, "generate_series", ext.generate_series_sqlite)
        self.database.authorizer = self._authorize

    def _authorize(self, action: int, subject: str | None, *_details: object) -> int:
        """Keep the script away from other files. The connection has no function that opens one."""
        if action == apsw.SQLITE_ATTACH and subject not in _SCRATCH:  # also VACUUM INTO
            return apsw.SQLITE_DENY
        if action == apsw.SQLITE_PRAGMA and str(subject).lower() in _DIRECTORY_PRAGMAS:
            return apsw.SQLITE_DENY
        if action == apsw.SQLITE_PRAGMA and str(subject).lower() in _IGNORED_PRAGMAS:
            return apsw.SQLITE_IGNORE
        if action == apsw.SQLITE_TRANSACTION and subject == "COMMIT":
            self.has_committed = True
        return apsw.SQLITE_OK

    def run(self, number: int, statement: str) -> None:
        """Run the statement that begins in the line ``number``."""
        if self.may_be_rqlite and _NOT_RQLITE.match(statement):
            self.may_be_rqlite = False
        # After a VACUUM, libSQL has duplicate keys in this table, which the import drops anyway.
        if _inserts_only_into(import_libsql.VECTOR_INDEXES, statement):
            return
        # A script with OR IGNORE may rely on a CHECK to skip rows. Dumps have it only in triggers,
        # which come after their rows.
        if _has_or_ignore(statement):
            self.database.execute("PRAGMA ignore_check_constraints = OFF")
        is_only_sequence = _SEQUENCE.match(statement) and len(lexer.split(statement, 1)) == 1
        if is_only_sequence and (self.postponed or not self._finds(_HAS_SEQUENCES)):
            self.postponed.append((number, statement))
        else:
            self._execute(number, statement)

    def _execute(self, number: int, statement: str) -> None:
        sql, changes = import_libsql.translated(_as_unicode(number, statement))
        self.changes += changes
        try:
            for _row in self.database.execute(sql):
                pass
        except apsw.AuthError:
            raise _invalid(number, "a script may not use other files: remove this", sql) from None
        except apsw.Error as error:
            if not _is_complete(sql):
                raise _invalid(
                    number, f"it is cut short within this statement ({error})", sql
                ) from None
            if isinstance(error, apsw.ConstraintError):
                advice = import_libsql.VIOLATION
            elif self.may_be_rqlite:
                advice = f"correct the script, or if rqlite wrote it, {_BINARY}"
            else:
                advice = f"correct the script, or {_BY_SHELL}"
            raise _invalid(number, f"{error}: {advice}", sql) from None
        self.conversions.observe(sql)

    def finish(self) -> None:
        """Raise :class:`ApiError` if the script shows that a part of the database is missing."""
        if self.database.in_transaction:
            raise ApiError("invalid-file", "it is cut short: it has a BEGIN without a COMMIT")
        # A dump that is cut before its BEGIN, or ends with ROLLBACK, is not an empty database.
        if not self.has_committed and not self._finds("SELECT 1 FROM sqlite_schema"):
            raise ApiError("invalid-file", "it is empty or cut short: it creates no table")
        # If the last table with AUTOINCREMENT was dropped, there is no sqlite_sequence to fill.
        if self._finds(_HAS_SEQUENCES):
            for number, statement in self.postponed:
                self._execute(number, statement)
        # SQLite leaves the file empty until something is written.
        if not self._finds("SELECT 1 FROM pragma_page_count WHERE page_count"):
            self.database.execute("PRAGMA user_version = 0")
        if self.may_be_rqlite:
            for (table,) in self.database.execute(_NOT_DUMPED).fetchall():
                if not count(self.database, table):
                    detail = f"table {table} is empty, and rqlite dumps no rows of such a table"
                    raise ApiError("invalid-file", f"{detail}: {_BINARY}")

    def _finds(self, query: str) -> bool:
        return bool(self.database.execute(query).fetchall())


def _inserts_only_into(table: str, sql: str) -> bool:
    insert = INSERT.match(sql)
    if insert is None or lexer.unquoted(insert["table"]) != table:
        return False
    return len(lexer.split(sql, 1)) == 1


def _has_or_ignore(sql: str) -> bool:
    if not _IGNORE.search(sql):  # This saves splitting most statements into tokens.
        return False
    return ("or", "ignore") in pairwise(map(str.lower, lexer.tokens(sql)))


def _statements(lines: Iterable[str]) -> Iterator[tuple[int, str]]:
    """Group the lines as the shell does, and yield each group with the number of its first line. A
    group ends where a line ends with a complete statement."""
    held: list[str] = []
    first = 1
    in_text = False
    for number, given in enumerate(lines, 1):
        line = given if held else given.removeprefix("\ufeff")
        if "\0" in line:
            detail = f"it is not an SQLite database, nor SQL in UTF-8: line {number} has a NUL byte"
            raise ApiError("invalid-file", detail)
        if not held:
            first = number
            if _QUIT.match(line):
                return
            if line.startswith("#") or _DISPLAY.match(line):
                continue
            if line.startswith("."):
                raise _invalid(number, f"an import does not run this command: {_BY_SHELL}", line)
        # Checking the statement after each line of a long text would take quadratic time.
        if in_text and "'" not in line.replace("''", ""):
            held.append(line)
            continue
        ends = line.strip().lower() in _TERMINATORS and _is_complete("".join([*held, ";"]))
        held.append(re.sub(r"\S+", ";", line) if ends else line)
        in_text = False
        if ends or len(held) == 1 or _MAY_END.search(line):
            if _is_complete(text := "".join(held)):
                yield first, _joined(held)
                held = []
            else:
                tokens = list(lexer.tokens(text))
                last = tokens[-1] if tokens else ""
                in_text = last.startswith("'") and last.count("'") % 2 == 1
    if held:
        yield first, _joined(held)


def _is_complete(text: str) -> bool:
    """Whether the text has only complete statements, comments and white space."""
    return apsw.complete(f";{text}".encode(errors="replace").decode())


def _joined(lines: list[str]) -> str:
    """Join the lines of a statement, and turn CRLF into LF as the shell does. But if the statement
    itself ends with a bare LF, a CR within it is data: rqlite dumps text without escaping it."""
    text = "".join(lines)
    if text.endswith("\n") and not text.endswith("\r\n"):
        return text
    return text.replace("\r\n", "\n")


def _as_unicode(number: int, statement: str) -> str:
    """Return a statement that apsw accepts. SQLite stores text that is not UTF-8 as it is, so each
    such literal becomes an expression for the same bytes."""
    if statement.isascii() or not _NOT_UTF_8.search(statement):
        return statement
    pieces: list[str] = []
    done = 0
    for begin, end in lexer.spans(statement):
        token = statement[begin:end]
        if not _NOT_UTF_8.search(token):
            continue
        if not token.startswith("'"):
            raise _invalid(number, "a name is not UTF-8: convert the script with iconv", token)
        text = lexer.unquoted(token).encode(errors="surrogateescape")
        pieces += [statement[done:begin], f"('' || x'{text.hex()}')"]
        done = end
    # The remaining bytes are in comments.
    return _NOT_UTF_8.sub("\ufffd", "".join([*pieces, statement[done:]]))


def _invalid(number: int, problem: str, text: str) -> ApiError:
    return ApiError("invalid-file", f"line {number}, {text.strip()[:80]!r}: {problem}")
