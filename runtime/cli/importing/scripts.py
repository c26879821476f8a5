"""Loads an SQL script into a new SQLite file, as ``sqlite3 new.db < script`` does.

It differs from that shell in five ways. The first error ends it. A transaction that is still open
at the end is an error, because that is how a truncated dump looks. A script can reach no other
file. It has to be UTF-8 or UTF-16, because no client could read the texts of another encoding. And
a row may violate a CHECK, as in a file that is imported, where it is reported later.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice, pairwise
from pathlib import Path
from typing import Any, BinaryIO, Final

import apsw
import apsw.ext
from attrs import Factory, define

from runtime.cli.importing.conversions import INSERT, Conversions
from runtime.common.requests.problems import ApiError
from runtime.common.sql import lexer
from runtime.common.sql.import_findings import converted
from runtime.sandbox.files import import_libsql
from runtime.sandbox.files.sqlite_file import connected, count
from torpor import texts
from torpor.cli.progress import progress
from torpor.cli.statements import with_unix_line_endings

_MAY_END: Final = re.compile(r";\s*(?:$|--|/\*)|\*/")
"""Matches a line that may end a statement or a comment. Within a statement of many lines, the check
whether it is complete is skipped after lines that cannot end it, because checking after every line
would take quadratic time."""
_TERMINATORS: Final = ("go", "/")
"""The sqlite3 shell treats a line that has only one of these words as a semicolon."""
_DISPLAY: Final = re.compile(
    r"\.(bail|binary|changes|crlf|crnl|databases|dump|echo|eqp|explain|fullschema|head(ers?)?"
    r"|indexes|indices|mode|nullvalue|print|prompt|schema|separator|show|stats|tables?|timeout"
    r"|timer|version|width|dbconfig\s+(defensive|dqs_d[dm]l|trusted_schema))(\s|$)"
)
"""Matches the dot commands of the sqlite3 shell that have no effect on the database. They are
skipped."""
_QUIT: Final = re.compile(r"\.(q|quit|exit)(\s|$)")

_IGNORED_PRAGMAS: Final = ("encoding", "journal_mode", "locking_mode", "synchronous")
"""Pragmas that are ignored in a script. They choose how the file is stored, which an import does
not preserve."""
_DIRECTORY_PRAGMAS: Final = ("temp_store_directory", "data_store_directory")
_TEMPORARY_NAMES: Final = ("", ":memory:")
"""The file names that denote a temporary database. A script may attach only these, which VACUUM
needs to do."""

_SEQUENCE: Final = re.compile(r'\s*(DELETE FROM|INSERT INTO) "?sqlite_sequence\b')
_HAS_SEQUENCES: Final = "SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_sequence'"

_IGNORE: Final = re.compile(r"\bignore\b", re.IGNORECASE)

_RQLITE_BEGINS: Final = ["PRAGMA foreign_keys=OFF;", "BEGIN TRANSACTION;"]
_NOT_RQLITE: Final = re.compile(r'INSERT INTO [^"]|CREATE TABLE IF NOT EXISTS ')
"""Matches statements which show that a dump was written by sqlite3 or sqld, and not by rqlite. The
first two lines of their dumps are the same."""
_OMITTED_BY_RQLITE: Final = """SELECT t.name FROM pragma_table_list t, pragma_table_info(t.name) c
    WHERE t.type = 'table' GROUP BY t.name
    HAVING count(*) >= 500 OR instr(t.name, char(39)) OR max(instr(c.name, char(34)))"""
"""Finds the tables that have 500 columns or more, a single quote in their name, or a double quote
in a column's name. A dump of rqlite 8.26.7 silently omits the rows of such tables."""
_ADVISE_SHELL: Final = "load it with sqlite3, and import the file that this writes"
_ADVISE_BINARY_FILE: Final = "import the SQLite file itself, or rqlite's backup without fmt=sql"


def load(script: Path, into: Path) -> list[str]:
    """Run ``script`` on the new database ``into``. Returns a sentence for each definition that had
    to be changed, and for each column whose values were converted. Raises :class:`ApiError`,
    apsw.Error and OSError."""
    with (
        connected(into) as database,
        script.open("rb") as file,
        progress("Running the script", script.stat().st_size, unit="bytes") as advance,
    ):
        lines = _lines(file, advance)
        first_lines = [*islice(lines, len(_RQLITE_BEGINS))]
        conversions = Conversions(database)
        may_be_rqlite = [line.rstrip() for line in first_lines] == _RQLITE_BEGINS
        loader = _Loader(database, conversions, may_be_rqlite=may_be_rqlite)
        loader.prepare()
        for number, statement in _statements(chain(first_lines, lines)):
            loader.run(number, statement)
        loader.finish()
    return loader.changes + [converted(column) for column in sorted(conversions.columns)]


def _lines(file: BinaryIO, advance: Callable[[int], object]) -> Iterator[str]:
    """Yield the lines of a script, and call ``advance`` with each number of bytes that was read."""
    position = 0
    try:
        for line in texts.lines(file):
            advance(file.tell() - position)
            position = file.tell()
            yield line
    except texts.NotText as error:
        detail = f"it is not an SQLite database, and {error}. To keep a dump's bytes as they are"
        raise ApiError("invalid-file", f"{detail}, {_ADVISE_SHELL}") from None


@define
class _Loader:
    """Runs the statements of a script on a new database, and remembers what is needed to tell at
    the end whether the script was complete."""

    database: Any
    conversions: Conversions
    may_be_rqlite: bool
    has_committed: bool = False
    postponed: list[tuple[int, str]] = Factory(list[tuple[int, str]])
    """Statements on sqlite_sequence, with their line numbers, that run at the end of the script. A
    dump may fill that table before any table with AUTOINCREMENT has created it."""
    changes: list[str] = Factory(list[str])

    def prepare(self) -> None:
        # Without these pragmas, a script that has no BEGIN would wait for the disk after each row.
        self.database.execute(
            "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = MEMORY; PRAGMA synchronous = 0"
        ).fetchall()
        self.database.execute("PRAGMA ignore_check_constraints = ON")
        ext: Any = apsw.ext
        ext.make_virtual_module(self.database, "generate_series", ext.generate_series_sqlite)
        self.database.authorizer = self._authorize

    def _authorize(self, action: int, subject: str | None, *_details: object) -> int:
        """The SQLite authorizer for the script. It denies ATTACH and the pragmas that could reach
        other files; no SQL function on this connection opens a file. It also ignores
        :data:`_IGNORED_PRAGMAS`, and records each COMMIT."""
        if action == apsw.SQLITE_ATTACH and subject not in _TEMPORARY_NAMES:  # also VACUUM INTO
            return apsw.SQLITE_DENY
        if action == apsw.SQLITE_PRAGMA and str(subject).lower() in _DIRECTORY_PRAGMAS:
            return apsw.SQLITE_DENY
        if action == apsw.SQLITE_PRAGMA and str(subject).lower() in _IGNORED_PRAGMAS:
            return apsw.SQLITE_IGNORE
        if action == apsw.SQLITE_TRANSACTION and subject == "COMMIT":
            self.has_committed = True
        return apsw.SQLITE_OK

    def run(self, number: int, statement: str) -> None:
        """Run one statement of the script, unless it has to be skipped or postponed. ``number`` is
        its first line's number, for error messages."""
        if self.may_be_rqlite and _NOT_RQLITE.match(statement):
            self.may_be_rqlite = False
        # Skip the rows of libSQL's table of vector indexes. After a VACUUM they have duplicate
        # keys, and the import drops that table anyway.
        if _inserts_only_into(import_libsql.VECTOR_INDEXES, statement):
            return
        # A statement with OR IGNORE may rely on a CHECK to skip rows, so checks are enforced from
        # here on. That does not affect dumps: they have OR IGNORE only in triggers, which come
        # after their rows.
        if _has_or_ignore(statement):
            self.database.execute("PRAGMA ignore_check_constraints = OFF")
        is_only_sequence = _SEQUENCE.match(statement) and len(lexer.split(statement, 1)) == 1
        if is_only_sequence and (self.postponed or not self._returns_rows(_HAS_SEQUENCES)):
            self.postponed.append((number, statement))
        else:
            self._execute(number, statement)

    def _execute(self, number: int, statement: str) -> None:
        sql, changes = import_libsql.translated(statement)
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
                advice = f"correct the script, or if rqlite wrote it, {_ADVISE_BINARY_FILE}"
            else:
                advice = f"correct the script, or {_ADVISE_SHELL}"
            raise _invalid(number, f"{error}: {advice}", sql) from None
        self.conversions.observe(sql)

    def finish(self) -> None:
        """Run the postponed statements at the end of the script. Raises :class:`ApiError` if the
        script was truncated or empty, or may be an rqlite dump that has omitted the rows of a
        table."""
        if self.database.in_transaction:
            raise ApiError("invalid-file", "it is cut short: it has a BEGIN without a COMMIT")
        # A dump that is cut before its BEGIN, or ends with ROLLBACK, is not an empty database.
        if not self.has_committed and not self._returns_rows("SELECT 1 FROM sqlite_schema"):
            raise ApiError("invalid-file", "it is empty or cut short: it creates no table")
        # If the last table with AUTOINCREMENT was dropped, there is no sqlite_sequence to fill.
        if self._returns_rows(_HAS_SEQUENCES):
            for number, statement in self.postponed:
                self._execute(number, statement)
        # SQLite leaves a new file empty until something is written, so force it to write the
        # header.
        if not self._returns_rows("SELECT 1 FROM pragma_page_count WHERE page_count"):
            self.database.execute("PRAGMA user_version = 0")
        if self.may_be_rqlite:
            for (table,) in self.database.execute(_OMITTED_BY_RQLITE).fetchall():
                if not count(self.database, table):
                    detail = f"table {table} is empty, and rqlite dumps no rows of such a table"
                    raise ApiError("invalid-file", f"{detail}: {_ADVISE_BINARY_FILE}")

    def _returns_rows(self, query: str) -> bool:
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
    """Group a script's lines as the sqlite3 shell does, and yield the number of each group's first
    line with the group's text. A group ends with the first line that ends with a complete
    statement."""
    pending: list[str] = []
    first_number = 1
    in_literal = False
    for number, raw_line in enumerate(lines, 1):
        line = raw_line if pending else raw_line.removeprefix("\ufeff")
        if not pending:
            first_number = number
            if _QUIT.match(line):
                return
            if line.startswith("#") or _DISPLAY.match(line):
                continue
            if line.startswith("."):
                raise _invalid(
                    number, f"an import does not run this command: {_ADVISE_SHELL}", line
                )
        # This line lies wholly within a string literal. Checking the statement after each such line
        # would take quadratic time.
        if in_literal and "'" not in line.replace("''", ""):
            pending.append(line)
            continue
        is_terminator = line.strip().lower() in _TERMINATORS and _is_complete(
            "".join([*pending, ";"])
        )
        pending.append(re.sub(r"\S+", ";", line) if is_terminator else line)
        in_literal = False
        if is_terminator or len(pending) == 1 or _MAY_END.search(line):
            if _is_complete(text := "".join(pending)):
                yield first_number, with_unix_line_endings(text, line)
                pending = []
            else:
                tokens = list(lexer.tokens(text))
                last = tokens[-1] if tokens else ""
                in_literal = last.startswith("'") and last.count("'") % 2 == 1
    if pending:
        yield first_number, with_unix_line_endings("".join(pending), pending[-1])


def _is_complete(text: str) -> bool:
    """Return whether the text has only complete statements, comments and white space."""
    return apsw.complete(f";{text}")


def _invalid(number: int, problem: str, text: str) -> ApiError:
    return ApiError("invalid-file", f"line {number}, {text.strip()[:80]!r}: {problem}")
