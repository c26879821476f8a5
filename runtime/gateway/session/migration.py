"""Applies one migration in one transaction, exactly once (decision 0066).

It follows steps 1, 2, 10 and 11 of https://sqlite.org/lang_altertable.html#otheralter: foreign keys
are off, so that dropping a rebuilt table deletes no child rows, and are checked before the commit.
The row in ``_torpor_migrations`` is part of the same transaction, so a repeat finds it.
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import apsw
import msgspec

from runtime.gateway.session.errors import Aborted, Failed, failed
from runtime.gateway.session.recorder import Recorder
from runtime.gateway.sql import lexer
from runtime.gateway.sql.lexer import literal, quoted
from runtime.gateway.sql.messages import MIGRATIONS, MIGRATIONS_SQL, Migration, Statement

_SHOWN: Final = 80
"""The most characters of a statement or a key in an error."""
_REMEMBERED: Final = 10_000
"""Of the rows that had no parent before a migration, this many are not named as its fault."""
_COPY: Final = re.compile(r"""INSERT INTO ["`]?(?:__new_|new_|_alembic_tmp_)""")
"""How drizzle-kit, Prisma and Alembic begin to copy the rows of a table that they rebuild."""
_BY_ROW: Final = tuple(
    f"SQLITE_CONSTRAINT_{kind}" for kind in ("NOTNULL", "CHECK", "UNIQUE", "PRIMARYKEY")
)
_NOTE: Final = "_torpor_note"

Orphan = tuple[str, int | None, str]
"""The table and the row id of a row without a parent, and the table that should have the parent."""


class Migrator:
    """``db``: a connection with the write lock, without foreign keys and outside a transaction.
    ``run`` runs and records a statement on it as a client's. ``statement``: from
    :meth:`Migration.statement`."""

    def __init__(
        self, db: Any, recorder: Recorder, run: Callable[[str], None], statement: Statement
    ) -> None:
        self._db, self._recorder, self._run = db, recorder, run
        number, migration = [*(statement.args or ())]
        self._number, self._migration = int(number), msgspec.convert(migration, Migration)

    def apply(self) -> bool:
        """Returns whether the migration's statements have run. Raises :class:`Failed` or
        :class:`Aborted`, with the migration's name; the caller then has to roll back."""
        try:
            try:
                return self._apply()
            except apsw.Error as error:
                raise failed(error) from None
        except Failed as error:
            raise _reworded(error, f"migration {self._migration.name}: {error}") from None

    def _apply(self) -> bool:
        migration = self._migration
        if self._is_recorded():
            return False
        self._run("BEGIN")
        for sql in migration.prepare:
            self._run(sql)
        applied = self._value(migration.applied) if migration.applied else None
        if isinstance(applied, str):
            raise Failed("sql-error", applied, "SQLITE_ERROR")
        by = "tool" if applied else "baseline" if self._is_in_baseline() else "torpor"
        if by == "torpor":
            before = self._orphans()
            for n, sql in enumerate(migration.statements, 1):
                self._statement(n, sql)
            self._check_foreign_keys(*before)
            self._drop_temporary()
        for sql in () if applied else migration.record:
            self._run(sql)
        self._record(by)
        self._run("COMMIT")
        return by == "torpor"

    def _value(self, sql: str, *args: Any) -> Any:
        rows = self._db.execute(sql, args).fetchall()
        return rows[0][0] if rows else None

    # Exactly once.

    def _has_table(self) -> bool:
        return bool(self._value("SELECT 1 FROM main.sqlite_schema WHERE name = ?", MIGRATIONS))

    def _is_recorded(self) -> bool:
        sql = f"SELECT number, name, checksum FROM main.{MIGRATIONS} WHERE number <= ? ORDER BY 1"
        found: list[tuple[int, str, str]] = []
        if self._has_table():
            found = self._db.execute(f"{sql} DESC LIMIT 1", (self._number,)).fetchall()
        last, name, checksum = found[0] if found else (0, "", "")
        if last < self._number - 1:
            raise Failed(
                "sql-refused", f"the database lacks migration {last + 1}, which is earlier"
            )
        if last == self._number and checksum != self._migration.checksum:
            raise Failed(
                "sql-refused",
                f"the database has another migration {last} ({name}, checksum {checksum[:12]})",
            )
        return last == self._number

    def _is_in_baseline(self) -> bool:
        """The first migration decides for a database, and the others follow it."""
        if not self._migration.baseline:
            return False
        if self._number > 1:
            sql = f"SELECT applied_by FROM main.{MIGRATIONS} WHERE number = 1"
            return self._value(sql) == "baseline"
        tables = "type = 'table' AND name NOT GLOB 'sqlite_*'"
        count = self._value(f"SELECT count(*) FROM main.sqlite_schema WHERE {tables}")
        return count > len(self._migration.prepare)

    def _record(self, by: str) -> None:
        name, checksum = literal(self._migration.name), literal(self._migration.checksum)
        self._recorder.privileged = True
        try:
            if not self._has_table():
                self._run(MIGRATIONS_SQL)
            values = f"{self._number}, {name}, {checksum}, datetime(), '{by}'"
            self._run(f"INSERT INTO main.{MIGRATIONS} VALUES ({values})")
        finally:
            self._recorder.privileged = False

    # Statements.

    def _statement(self, n: int, sql: str) -> None:
        verb = lexer.verb(sql)
        # SQLite reads an unknown "column" as a string, and would fill the new table with its name.
        strings = self._db.config(apsw.SQLITE_DBCONFIG_DQS_DML, -1)
        self._db.config(apsw.SQLITE_DBCONFIG_DQS_DML, int(strings and not _COPY.match(sql)))
        try:
            switches = verb == "pragma" and lexer.pragma(sql)[0] == "foreign_keys"
            if verb in lexer.BEGINS | lexer.ENDS or switches:
                raise Failed("sql-refused", "a migration is one transaction, without foreign keys")
            self._run(sql)
        except Failed as error:
            detail = str(error)
            if error.failure.code in _BY_ROW and self._db.in_transaction:
                with suppress(apsw.Error, ValueError, IndexError):  # the constraint has to do then
                    detail += self._duplicates(sql) if verb == "create" else self._failing_row(sql)
            shown = _short(" ".join(sql.split()))
            raise _reworded(error, f"{detail} (statement {n}: {shown})") from None
        finally:
            self._db.config(apsw.SQLITE_DBCONFIG_DQS_DML, int(strings))

    def _drop_temporary(self) -> None:
        """The next migration must not depend on whether it runs in the same request."""
        sql = "SELECT type, name FROM temp.sqlite_schema WHERE type <> 'index' AND sql NOT NULL"
        for kind, name in self._db.execute(sql).fetchall():
            if not name.startswith("sqlite_"):
                self._run(f"DROP {kind} IF EXISTS temp.{quoted(name)}")

    # Foreign keys.

    def _orphans(self, known: set[Orphan] | None = None) -> tuple[Counter[str], set[Orphan]]:
        """How many rows of each table have no parent, and some of them that are not ``known``. A
        foreign key that names no unique index is counted under SQLite's error."""
        counts, some = Counter[str](), set[Orphan]()
        tables = "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND rootpage"
        for (name,) in self._db.execute(f"{tables} AND sql LIKE '%references%'").fetchall():
            try:
                for row in self._db.execute(f"PRAGMA main.foreign_key_check({quoted(name)})"):
                    counts[name] += 1
                    if counts[name] <= _REMEMBERED or known is not None:
                        if row[:3] not in (known or ()) and len(some) < _REMEMBERED:
                            some.add(row[:3])
            except apsw.SQLError as error:
                counts[str(error)] = 1
        return counts, some

    def _check_foreign_keys(self, counts: Counter[str], known: set[Orphan]) -> None:
        """A database may have had such rows for years. Only more of them are an error."""
        now, new = self._orphans(known)
        for name, more in (now - counts).items():
            if name.startswith("foreign key mismatch"):
                raise Failed("sql-error", name, "SQLITE_ERROR")
            own = sorted((one for one in new if one[0] == name), key=lambda one: one[1] or 0)
            _, rowid, parent = own[0] if own else (name, None, "the table that it references")
            row = "a row" if rowid is None else f"the row {self._key_of(name, rowid)}"
            raise Failed(
                "sql-error",
                f"FOREIGN KEY constraint failed: {row} of {name} has no parent in {parent} "
                f"({more} in all; ON DELETE and ON UPDATE do not act within a migration)",
                "SQLITE_CONSTRAINT_FOREIGNKEY",
            )

    # Naming the row.

    def _key(self, table: str, row: str = "") -> str:
        """An expression for a row's primary key as text, such as ``id = 7``. A table without one
        has its first columns instead: the row ids of a rebuilt table mean nothing to the reader."""
        columns = self._db.execute(f"PRAGMA main.table_info({quoted(table)})").fetchall()
        key = [one[1] for one in columns if one[5]] or [one[1] for one in columns[:3]]
        parts = (f"{literal(f'{name} = ')} || quote({row}{quoted(name)})" for name in key)
        return " || ', ' || ".join(parts)

    def _key_of(self, table: str, rowid: int) -> str:
        sql = f"SELECT {self._key(table)} FROM main.{quoted(table)} WHERE _rowid_ = ?"
        return f"({_short(str(self._value(sql, rowid)))})"

    def _failing_row(self, sql: str) -> str:
        """Run an INSERT or UPDATE again, with a trigger that notes each row before its checks."""
        verb, words = lexer.verb(sql), [*lexer.tokens(sql)]
        lowered = [*map(str.lower, words)]
        at = lowered.index("into" if verb == "insert" else "update") + 1
        at += 2 * (lowered[at] == "or")
        table = lexer.unquoted(words[at + 2 * (words[at + 1] == ".")])
        key = self._key(table, "new." if verb == "insert" else "old.")
        last = deque[str](maxlen=1)
        self._db.create_scalar_function(_NOTE, last.append, 1)
        try:
            self._db.execute(
                f"CREATE TEMP TRIGGER {_NOTE} BEFORE {verb} ON main.{quoted(table)} "
                f"BEGIN SELECT {_NOTE}({key}); END"
            )
            self._db.execute(sql).fetchall()
        except apsw.ConstraintError:
            return f", in the row ({_short(last[0])})"
        finally:
            self._db.create_scalar_function(_NOTE, None, 1)
        return ""

    def _duplicates(self, sql: str) -> str:
        """Two rows that keep a CREATE UNIQUE INDEX from succeeding."""
        spans = [*lexer.spans(sql)]
        words = [sql[slice(*span)].lower() for span in spans]
        at = words.index("(")
        table = lexer.unquoted(sql[slice(*spans[at - 1])])
        terms, depth = [list[tuple[int, int]]()], 1
        while depth := depth + (words[at := at + 1] == "(") - (words[at] == ")"):
            if (words[at], depth) == (",", 1):
                terms.append([])
            elif depth > 1 or words[at] not in ("asc", "desc"):
                terms[-1].append(spans[at])
        values = [sql[term[0][0] : term[-1][1]] for term in terms]
        partial = [sql[spans[at + 2][0] : spans[-1][1]]] if spans[at + 2 :] else []
        where = " AND ".join([*(f"({v}) NOT NULL" for v in values), *(f"({p})" for p in partial)])
        key = self._key(table)
        first, last = self._db.execute(
            f"SELECT min({key}), max({key}) FROM main.{quoted(table)} WHERE {where} "
            f"GROUP BY {', '.join(values)} HAVING count(*) > 1 LIMIT 1"
        ).fetchall()[0]
        return f", in the rows ({_short(first)}) and ({_short(last)})"


def _short(text: str) -> str:
    return text if len(text) <= _SHOWN else f"{text[: _SHOWN - 1]}…"


def _reworded(error: Failed, detail: str) -> Failed:
    kind = Aborted if isinstance(error, Aborted) else Failed
    return kind(error.failure.type, detail, error.failure.code)
