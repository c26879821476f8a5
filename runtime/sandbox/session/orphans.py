"""Finds the rows that have lost their parent while foreign keys were not enforced.

This is step 10 of https://sqlite.org/lang_altertable.html#otheralter. Without it, the children of a
dropped table, or of a row that a rebuild has not copied, would be *adopted* by the next row that
gets their parent's key.
"""

from __future__ import annotations

from collections import Counter
from itertools import dropwhile, islice
from typing import Any, Final, NamedTuple

import apsw

from runtime.common.sql import lexer
from runtime.common.sql.lexer import literal, quoted
from runtime.sandbox.session.errors import Failed

_QUOTED_CHARACTERS: Final = 80
"""The maximum number of characters of a statement or a row's key that an error message quotes."""
_REMEMBERED: Final = 10_000
"""The maximum number of orphans that a scan remembers for one table and its parent. The first scan
remembers the old ones, so that an error can name a new one."""
_ADOPTION_ADVICE: Final = (
    "a new row could adopt them: delete these rows or drop their table first, or begin with "
    "PRAGMA foreign_keys = OFF if you insert the same parents again"
)


class _Orphan(NamedTuple):
    table: str
    rowid: int | None
    parent: str


class Orphans:
    """Remembers the *orphans*, the rows that violate a foreign key, at the time of its creation, so
    that :meth:`check` can find new ones. A database may have had orphans for years, so only an
    increase is an error. All methods may raise apsw.Error."""

    def __init__(self, db: Any) -> None:
        self._db = db
        self._counts, self._known = self._find(set())
        self._has_dropped = False
        self._adoptable: dict[str, Failed] | None = {}
        """For each table in which a drop has left children without a parent, by its name in lower
        case, the error for inserting into it. It is None if that takes another scan."""

    def check(self, advice: str) -> None:
        """Raise :class:`Failed` if a table has more orphans now. The error names one of them, and
        ends with ``advice``."""
        for error in self._errors(advice).values():
            raise error

    def will_drop_parent(self) -> None:
        self._has_dropped = True
        self._adoptable = None

    def check_adoption(self, verb: str, sql: str) -> None:
        """Call this before each statement. Raises :class:`Failed` if it inserts new rows into a
        table that lacks the parents of some children since a drop. :meth:`check` would find no
        orphan afterwards. Rows that come FROM a table are not new: that is how a rebuild copies."""
        if not self._has_dropped:
            return
        if verb != "insert" or "from" in map(str.lower, lexer.tokens(sql)):
            # Once all children have their parents, only a rollback can bring the orphans back.
            if self._adoptable or verb.startswith("rollback"):
                self._adoptable = None
            return
        if self._adoptable is None:
            self._adoptable = self._errors(_ADOPTION_ADVICE)
        if self._adoptable and (error := self._adoptable.get(target_of(sql).lower())):
            raise error

    def _errors(self, advice: str) -> dict[str, Failed]:
        """Return an error for each table that new orphans reference, by its name in lower case."""
        counts, new = self._find(self._known)
        errors: dict[str, Failed] = {}
        for name, more in (counts - self._counts).items():
            if name.startswith("foreign key mismatch"):
                errors[name] = Failed("sql-error", name, "SQLITE_ERROR")
                continue
            of_table = [orphan for orphan in new if orphan.table == name]
            of_table.sort(key=lambda orphan: orphan.rowid or 0)
            for orphan in of_table or [_Orphan(name, None, "the table that it references")]:
                if orphan.parent.lower() not in errors:
                    errors[orphan.parent.lower()] = self._error(orphan, f"{more} in all; {advice}")
        return errors

    def _error(self, orphan: _Orphan, note: str) -> Failed:
        table, rowid, parent = orphan
        row = "a row" if rowid is None else f"the row ({self._key_of(table, rowid)})"
        return Failed(
            "sql-error",
            f"FOREIGN KEY constraint failed: {row} of {table} has no parent in {parent} ({note})",
            "SQLITE_CONSTRAINT_FOREIGNKEY",
        )

    def _find(self, known: set[_Orphan]) -> tuple[Counter[str], set[_Orphan]]:
        """Return how many orphans each table has, and some of those that are not ``known``. If
        SQLite cannot check a table, as when a foreign key names no unique index, its error message
        is counted in place of the table's name."""
        counts = Counter[str]()
        examples = set[_Orphan]()
        sampled = Counter[tuple[str, str]]()

        def scan(argument: str) -> None:
            for row in self._db.execute(f"PRAGMA main.foreign_key_check{argument}"):
                orphan = _Orphan(*row[:3])
                counts[orphan.table] += 1
                if orphan not in known and sampled[orphan.table, orphan.parent] < _REMEMBERED:
                    sampled[orphan.table, orphan.parent] += 1
                    examples.add(orphan)

        # One statement for all tables is much faster if they are small, but one of them can fail
        # it. Tables without rows cannot be left out, because their keys may be wrong too.
        try:
            scan("")
        except apsw.SQLError:
            counts.clear()
            for name in _children(self._db):
                try:
                    scan(f"({quoted(name)})")
                except apsw.SQLError as error:
                    counts[str(error)] = 1
        return counts, examples

    def _key_of(self, table: str, rowid: int) -> str:
        key = key_expression(self._db, table)
        select = f"SELECT {key} FROM main.{quoted(table)} WHERE _rowid_ = ?"
        return abbreviated(str(self._db.execute(select, (rowid,)).get))


def is_parent(db: Any, table: str) -> bool:
    """Return whether a table exists, and a foreign key references it."""
    return db.table_exists("main", table) and any(
        key[2].lower() == table.lower()
        for child in _children(db)
        for key in db.execute(f"PRAGMA main.foreign_key_list({quoted(child)})").fetchall()
    )


def _children(db: Any) -> list[str]:
    """Return the tables that may have a foreign key."""
    tables = "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND rootpage"
    return [name for (name,) in db.execute(f"{tables} AND instr(lower(sql), 'references')")]


def target_of(sql: str) -> str:
    """Return the table that an INSERT, UPDATE or DROP TABLE names, or else an empty string."""
    rest = dropwhile(lambda it: it.lower() not in ("into", "update", "table"), lexer.tokens(sql))
    tokens = [*islice(rest, 1, 6), *[""] * 5]
    if tokens[0].lower() == "or" or tokens[1].lower() == "exists":
        del tokens[:2]  # Skip the conflict clause of UPDATE OR REPLACE and the like, or IF EXISTS.
    return lexer.unquoted(tokens[2] if tokens[1] == "." else tokens[0])


def key_expression(db: Any, table: str, row: str = "") -> str:
    """Return an expression for a row's primary key as text, such as ``id = 7``. A table without one
    has its first columns instead, because the row ids of a rebuilt table mean nothing to the
    reader. ``row`` is a prefix for the columns, such as ``new.``."""
    columns = db.execute(f"PRAGMA main.table_info({quoted(table)})").fetchall()
    key = [column[1] for column in columns if column[5]] or [column[1] for column in columns[:3]]
    parts = (f"{literal(f'{name} = ')} || quote({row}{quoted(name)})" for name in key)
    return " || ', ' || ".join(parts)


def abbreviated(text: str) -> str:
    """Truncate a statement or a key for an error message."""
    return text if len(text) <= _QUOTED_CHARACTERS else f"{text[: _QUOTED_CHARACTERS - 1]}…"
