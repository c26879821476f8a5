"""The oracle: what plain SQLite makes of a tenant's writes, now and at each earlier moment."""

from __future__ import annotations

import math
import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import Any

from attrs import define

SCHEMA = (
    "CREATE TABLE account (id INTEGER PRIMARY KEY, mark INTEGER, value)",
    "CREATE TABLE ledger (id INTEGER PRIMARY KEY AUTOINCREMENT, mark INTEGER, value)",
    "INSERT INTO account VALUES (1, 0, 0)",
)
"""Each write adds a row to ``ledger``, with a *mark* that no other write of any tenant has. So the
rows show which writes have happened, how often, and in which order."""
EVERYTHING = "SELECT 'account', * FROM account UNION ALL SELECT 'ledger', * FROM ledger"

Rows = dict[tuple[str, int], tuple[int, Any]]
"""The mark and the value of each row, by its table and id."""


def rows_from(result: Iterable[Sequence[Any]]) -> Rows:
    return {(table, row_id): (mark, value) for table, row_id, mark, value in result}


def migration(number: int) -> str:
    """Return the script of a migration. Applying one twice, or skipping one, changes a row."""
    if number == 1:
        return ";\n".join(SCHEMA)
    return f"CREATE TABLE new{number} (n); UPDATE account SET mark = 3 * mark + {number}"


@define(eq=False)
class State:
    """The contents of a database between two writes."""

    image: bytes
    """The SQLite file, whose ``user_version`` counts its migrations."""
    rows: Rows
    seen: float | None = None
    """When the cluster was first seen to have this state, in Unix seconds."""
    until: float = math.inf
    """When the first request was sent that may have ended it."""
    position: str = ""

    @classmethod
    def after(cls, image: bytes | None, script: str) -> State:
        with closing(sqlite3.connect(":memory:")) as db:
            if image is not None:
                db.deserialize(image)
            db.executescript(script)
            return cls(db.serialize(), rows_from(db.execute(EVERYTHING)))

    @classmethod
    def first(cls) -> State:
        return cls.after(None, f"{migration(1)}; PRAGMA user_version = 1")

    @property
    def migrations(self) -> int:
        return int.from_bytes(self.image[60:64])


@define
class Mirror:
    """A follower of the change feed, which has reached ``state``."""

    cursor: str
    rows: Rows
    state: State
    restored: bool = False

    def apply(self, change: dict[str, Any]) -> None:
        key = change["table"], change["key"]["id"]
        assert (key in self.rows) == (change["op"] != "insert"), f"the mirror cannot apply {change}"
        row = dict(zip(("mark", "value"), self.rows.pop(key, ()), strict=False))
        if change["op"] != "delete":
            row |= change["row"]
            self.rows[key] = row["mark"], row["value"]


class Tenant:
    """One database, from its creation to its drop."""

    def __init__(self, name: str, first: State) -> None:
        self.name = name
        self.id = ""
        self.states = [State(first.image, first.rows)]
        self.writes: dict[int, tuple[State, State]] = {}
        """The states before and after each write, by its mark."""
        self.mirror: Mirror | None = None
        self.dropped_at = math.inf

    @property
    def now(self) -> State:
        return self.states[-1]

    def seen(self, number: int) -> State:
        """Choose one of the states that have a known time and position, counted from the last."""
        states = [state for state in reversed(self.states) if state.seen is not None]
        return states[number % len(states)]

    def may_change(self, time: float) -> None:
        self.now.until = min(self.now.until, time)

    def run(self, script: str) -> None:
        self.states.append(State.after(self.now.image, script))

    def write(self, mark: int, statements: Iterable[str]) -> None:
        self.run(";".join(statements))
        self.writes[mark] = self.states[-2], self.now

    def migrate(self, last: int) -> None:
        for number in range(self.now.migrations + 1, last + 1):
            self.run(f"{migration(number)}; PRAGMA user_version = {number}")

    def restore(self, state: State) -> None:
        self.states.append(State(state.image, state.rows))
        self.writes.clear()
        if self.mirror is not None:
            self.mirror.restored = True

    def revert(self, mark: int) -> None:
        """Undo one write. The columns that it has changed must still have its values."""
        before, after = (state.rows for state in self.writes.pop(mark))
        statements = []
        for key in sorted(before.keys() | after.keys()):
            old, new, present = before.get(key), after.get(key), self.now.rows.get(key)
            if old == new:
                continue
            # A write updates only the column `value`, and a migration only `mark`.
            updated = old and new and present and new[1] == present[1]
            assert updated or present == new, f"a revert has overwritten a later write to {key}"
            table, row_id = key
            if old is None:
                statements.append(f"DELETE FROM {table} WHERE id = {row_id}")
            elif new is None:
                statements.append(f"INSERT INTO {table} VALUES ({row_id}, {old[0]}, {old[1]!r})")
            else:
                statements.append(f"UPDATE {table} SET value = {old[1]!r} WHERE id = {row_id}")
        self.run(";".join(statements))
