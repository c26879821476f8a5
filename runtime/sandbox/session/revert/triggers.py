"""Lets some triggers, or parts of them, fire during a revert.

The changes to undo include the rows that triggers have written, so triggers are off. Two kinds fire
all the same, as temporary copies, which SQLite runs although triggers are off:

- A trigger that raises errors is a constraint. Its copy lacks the statements that write.
- A trigger that writes only virtual tables fires whole if the revert checks their contents
  afterwards (:mod:`runtime.sandbox.session.revert.contents`).

SQLite's authorizer says what a trigger reads and writes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Generator, Iterable, Mapping
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

import apsw

from runtime.common.sql import lexer
from runtime.common.sql.lexer import literal, quoted
from runtime.sandbox.session.tables import Table

_WRITING: Final = (apsw.SQLITE_INSERT, apsw.SQLITE_UPDATE, apsw.SQLITE_DELETE)
_WRITE_VERBS: Final = ("insert", "replace", "update", "delete")
_VERBS: Final = (*_WRITE_VERBS, "select", "values", "with")
"""The words with which a statement of a trigger can begin."""


class Trigger(NamedTuple):
    name: str
    sql: str
    table: str
    op: str
    writes: set[str]
    reads: defaultdict[str, set[str]]
    """The columns that the trigger reads, keyed by their table. A row id that has no column as its
    alias is listed as ``ROWID``."""

    @property
    def validates(self) -> bool:
        return "raise" in map(str.lower, lexer.tokens(self.sql))

    @property
    def is_after(self) -> bool:
        return lexer.words(self.sql, 4)[3] == "after"


class Triggers:
    """The triggers of the tables that a revert writes, with what each reads and writes. Foreign
    keys must be off. Methods raise apsw.Error."""

    def __init__(self, db: Any, tables: Iterable[Table]) -> None:
        self._db = db
        self._all = [trigger for table in tables for trigger in _triggers_of(db, table)]
        self.checked: set[str] = set()
        """The virtual tables whose contents the revert verifies afterwards. :meth:`firing` lets
        triggers write only these."""

    def _of(self, table: str, op: str) -> list[Trigger]:
        return [trigger for trigger in self._all if (trigger.table, trigger.op) == (table, op)]

    def writing(self, table: str) -> list[Trigger]:
        return [trigger for trigger in self._all if table in trigger.writes]

    def joined(self, table: str) -> set[str]:
        """Return the tables that are read by the triggers that write ``table``, leaving out the
        table on which each trigger is defined."""
        return {name for it in self.writing(table) for name in it.reads if name != it.table}

    def allows_reinsertion(self, table: str) -> bool:
        """Return whether an update of ``table`` that has violated a unique index may be replaced by
        a delete and an insert. That is not so if an AFTER UPDATE trigger validates rows, because
        only the BEFORE triggers have run for the failed update."""
        return not any(it.validates and it.is_after for it in self._of(table, "update"))

    def validates_before_writing(self, table: str) -> bool:
        """Return whether another table has both a trigger that reads ``table`` to validate rows,
        and one that writes ``table``, as when an order is checked against the stock and then
        deducted from it."""
        readers = {it.table for it in self._all if it.validates and table in it.reads}
        return any(it.table in readers - {table} for it in self.writing(table))

    def derives_rows(self, table: str) -> bool:
        """Return whether an UPDATE trigger of ``table`` writes any table other than the virtual
        tables in ``checked``. A later update may then have derived other rows from the values that
        are being reverted."""
        return any(trigger.writes - self.checked for trigger in self._of(table, "update"))

    @contextmanager
    def firing(self, table: str, op: str) -> Generator[None]:
        """Within the ``with`` block, let temporary copies of the table's triggers for ``op``
        (``insert``, ``update`` or ``delete``) fire, as far as they validate rows or write only
        ``checked`` tables. A transaction must be open, whose rollback removes the copies after an
        error."""
        copies = [it for it in self._of(table, op) if it.validates or it.writes <= self.checked]
        for trigger in copies:
            sql = _aborting(trigger)
            if trigger.writes - self.checked:
                sql = _without_writes(trigger.name, sql)
            self._db.execute(sql.replace("CREATE", "CREATE TEMP", 1))
        yield
        for trigger in copies:
            self._db.execute(f"DROP TRIGGER temp.{quoted(trigger.name)}")


def _aborting(trigger: Trigger) -> str:
    """Return a trigger's text, in which each RAISE that rejects a row has the action ABORT. FAIL
    would keep half a statement, ROLLBACK would end the revert, and IGNORE would go unnoticed."""
    sql = trigger.sql
    words = [*map(str.lower, lexer.tokens(sql))]
    actions = {"fail": "ABORT", "rollback": "ABORT"}
    if not trigger.is_after:
        actions["ignore"] = "ABORT, " + literal(f"the trigger {trigger.name} ignores it")
    for at, (start, end) in reversed([*enumerate(lexer.spans(sql))]):
        if words[at] in actions and words[at - 2 : at] == ["raise", "("]:
            sql = sql[:start] + actions[words[at]] + sql[end:]
    return sql


def _without_writes(name: str, sql: str) -> str:
    """Return a trigger's text without the statements that write. If such a statement contains a
    RAISE, it is unknown whether the trigger would accept the row, so the returned trigger rejects
    it."""
    words = [*map(str.lower, lexer.tokens(sql))]
    starts = [start for start, _ in lexer.spans(sql)]
    # A column, or the trigger itself, can also have the name "begin".
    first = next(
        at for at in range(4, len(words)) if words[at - 1] == "begin" and words[at] in _VERBS
    )
    parts = [sql[: starts[first]], "SELECT NULL;"]
    while words[first] != "end":
        following = words.index(";", first) + 1
        if words[first] not in _WRITE_VERBS:
            parts.append(sql[starts[first] : starts[following]])
        elif "raise" in words[first:following]:
            error = literal(f"the trigger {name} cannot check it without writing")
            parts.append(f"SELECT RAISE(ABORT, {error});")
        first = following
    return " ".join([*parts, "END"])


def _triggers_of(db: Any, table: Table) -> list[Trigger]:
    """Return the triggers of a table, in the order in which they fire."""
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
    return [it for op, sql in statements.items() for it in _fired(db, table.name, op, sql, texts)]


def _fired(db: Any, table: str, op: str, statement: str, texts: Mapping[str, str]) -> list[Trigger]:
    """Compile a statement, and return those of the triggers in ``texts`` that it would fire."""
    fired: dict[str, Trigger] = {}

    def note(action: int, accessed: str, column: str, _schema: str, name: str | None) -> int:
        if name is not None and name in texts:
            fired.setdefault(name, Trigger(name, texts[name], table, op, set(), defaultdict(set)))
            if action in _WRITING:
                fired[name].writes.add(accessed)
            elif action == apsw.SQLITE_READ:
                fired[name].reads[accessed].add(column)
        return apsw.SQLITE_OK

    previous_authorizer, db.authorizer = db.authorizer, note
    try:
        db.execute(f"EXPLAIN {statement}", can_cache=False).fetchall()
    finally:
        db.authorizer = previous_authorizer
    return [*fired.values()]
