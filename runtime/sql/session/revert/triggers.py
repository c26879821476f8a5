"""Decides which triggers fire during a revert.

The changes to undo include the rows that triggers have written, so triggers are off. But the rows
of a virtual table are not recorded. So the triggers that only keep a virtual table in step with an
ordinary one do fire, as temporary copies, which SQLite runs although triggers are off.

SQLite's authorizer says what a trigger writes. Its text is read only to rule a trigger out.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Iterable
from contextlib import contextmanager
from itertools import groupby
from typing import Any, Final, NamedTuple

import apsw

from runtime.sql import lexer
from runtime.sql.lexer import quoted
from runtime.sql.session.tables import Table, virtual_tables

_WRITING: Final = (apsw.SQLITE_INSERT, apsw.SQLITE_UPDATE, apsw.SQLITE_DELETE)
_ORDERED: Final = 4
"""Up to this many temporary triggers fire in the order of their creation. With more, the order is
that of a hash table."""


class _Trigger(NamedTuple):
    name: str
    sql: str
    table: str
    op: str
    writes: frozenset[str]


class Triggers:
    """The triggers of some tables. ``only_updated`` names those in which the revert only updates
    rows. Foreign keys must be off. Methods raise apsw.Error."""

    def __init__(self, db: Any, tables: Iterable[Table], only_updated: Collection[str]) -> None:
        self._db = db
        self._all = [trigger for table in tables for trigger in _triggers_of(db, table)]
        self.maintained = {*virtual_tables(db)}
        """The virtual tables that :meth:`firing` keeps in step."""
        for table in {trigger.table for trigger in self._all}:
            if table not in only_updated:
                self.maintained -= self._one_sided(table)
            self.maintained -= self._one_way(table)
            for op in ("insert", "update", "delete"):
                if len(self._of(table, op)) > _ORDERED:
                    self.maintained -= self._written(table, op)
        # A trigger fires whole or not at all, so its other tables must be maintained too.
        for _ in self._all:
            for trigger in self._all:
                if not trigger.writes <= self.maintained:
                    self.maintained -= trigger.writes
        self.maintained &= {name for trigger in self._all for name in trigger.writes}

    def _of(self, table: str, op: str) -> list[_Trigger]:
        return [trigger for trigger in self._all if (trigger.table, trigger.op) == (table, op)]

    def _written(self, table: str, op: str) -> set[str]:
        return {name for trigger in self._of(table, op) for name in trigger.writes}

    def _one_sided(self, table: str) -> set[str]:
        """Return what the triggers of a table write, but not at both an insert and a delete."""
        inserted, updated, deleted = (
            self._written(table, op) for op in ("insert", "update", "delete")
        )
        return (inserted | updated | deleted) - (inserted & deleted)

    def _one_way(self, table: str) -> set[str]:
        """Return what an update of a table writes under a condition that no trigger has the other
        way round. For example, publishing a row adds it to an index, and nothing takes it out."""
        updates = self._of(table, "update")
        return {
            name
            for trigger in updates
            for name in trigger.writes
            if _conditions(trigger.sql, swapped=True)
            not in [_conditions(other.sql) for other in updates if name in other.writes]
        }

    def allows_reinsertion(self, table: str) -> bool:
        """Return whether a delete and an insert may stand in for an update of a table."""
        return self.maintained.isdisjoint(self._one_sided(table))

    def derives_rows(self, table: str) -> bool:
        """Return whether an update of a table may write something that a revert does not follow."""
        return not self._written(table, "update") <= self.maintained

    @contextmanager
    def firing(self, table: str, op: str) -> Generator[None]:
        """Let the triggers of the maintained tables fire for one kind of statement. A transaction
        must be open, whose rollback removes the copies after an error."""
        copies = [trigger for trigger in self._of(table, op) if trigger.writes <= self.maintained]
        for trigger in copies:
            self._db.execute(trigger.sql.replace("CREATE", "CREATE TEMP", 1))
        yield
        for trigger in copies:
            self._db.execute(f"DROP TRIGGER temp.{quoted(trigger.name)}")


def _conditions(sql: str, *, swapped: bool = False) -> set[tuple[str, ...]]:
    """Return the terms of a trigger's WHEN clause, and of each WHERE clause that has both ``old``
    and ``new``. A term has its tokens in sorted order, so ``old.a != new.a`` is its own opposite.
    With ``swapped``, the two rows change places."""
    swaps = {"old": "new", "new": "old"} if swapped else {}
    tokens = [swaps.get(token, token) for token in map(str.lower, lexer.tokens(sql))]
    begin = tokens.index("begin")
    wheres = [_after("where", statement) for statement in _split(tokens[begin:], {";"})]
    clauses = [_after("when", tokens[:begin]), *(it for it in wheres if {"old", "new"} <= {*it})]
    terms = (term for clause in clauses for term in _split(clause, {"and", "or"}))
    return {tuple(sorted(token for token in term if token not in ("(", ")"))) for term in terms}


def _after(keyword: str, tokens: list[str]) -> list[str]:
    return tokens[tokens.index(keyword) + 1 :] if keyword in tokens else []


def _split(tokens: list[str], separators: set[str]) -> list[list[str]]:
    parts = groupby(tokens, key=separators.__contains__)
    return [[*part] for is_separator, part in parts if not is_separator]


def _triggers_of(db: Any, table: Table) -> list[_Trigger]:
    """Return the triggers of a table that write, in the order in which they fire."""
    select = (
        "SELECT name, sql FROM main.sqlite_schema "
        "WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE"
    )
    texts: dict[str, str] = dict(db.execute(select, (table.name,)).fetchall())
    if not texts:
        return []
    name = f"main.{quoted(table.name)}"
    assignments = ", ".join(f"{column} = {column}" for column in map(quoted, table.places))
    statements = {
        "insert": f"INSERT INTO {name} DEFAULT VALUES",
        "update": f"UPDATE {name} SET {assignments}",
        "delete": f"DELETE FROM {name}",
    }
    return [
        _Trigger(trigger, texts[trigger], table.name, op, frozenset(writes))
        for op, statement in statements.items()
        for trigger, writes in _writes(db, statement, texts).items()
    ]


def _writes(db: Any, statement: str, triggers: Collection[str]) -> dict[str, set[str]]:
    """Compile a statement, and return the tables that each of these triggers would write."""
    found: dict[str, set[str]] = {}

    def note(action: int, table: str, _column: str, _schema: str, trigger: str | None) -> int:
        if action in _WRITING and trigger is not None and trigger in triggers:
            found.setdefault(trigger, set()).add(table)
        return apsw.SQLITE_OK

    usual, db.authorizer = db.authorizer, note
    try:
        db.execute(f"EXPLAIN {statement}", can_cache=False).fetchall()
    finally:
        db.authorizer = usual
    return found
