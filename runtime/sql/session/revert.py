"""Undoes the :class:`Effect` of one request, and keeps all later writes.

A row is put back only if it is still as the request left it. For an update, only the columns that
it changed count, and its key must not have been given to another row. Any other row is a
*conflict*, and then nothing is changed.

The effect already has the rows that triggers and foreign keys changed, so both are off meanwhile.
Foreign keys are checked afterwards, and full-text indexes of other tables are rebuilt.

See ``specs/design/history.md#changed-rows``.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any, Final, NamedTuple

import apsw
import orjson

from runtime.sql.lexer import quoted
from runtime.sql.messages import Effect, Reused
from runtime.sql.session.effects import Row, Table, Unrecordable, exact, from_json, to_json
from runtime.sql.session.errors import Failed

_NAMED: Final = 10
"""The most conflicts that an error names."""
_KEY_CHARACTERS: Final = 120
_CONDITION: Final = re.compile(r"\b(WHEN|SELECT)\b", re.IGNORECASE)


class _Step(NamedTuple):
    """How one row is put back."""

    table: Table
    key: Row
    shown: str
    """The table and the key, for an error."""
    present: Row | None
    """The row as it is now, or None if there is none."""
    wanted: Row | None


def check(db: Any, effect: Effect, reused: Reused) -> int:
    """Return how many rows a revert would change. Raises :class:`Failed` for conflicts, except
    those that only a constraint would show. Raises apsw.Error."""
    return len(_steps(db, effect, reused))


def apply(db: Any, effect: Effect, reused: Reused, *, foreign_keys: bool) -> int:
    """Revert an effect in a transaction of its own, and return how many rows have changed. The
    caller has to apply its setting of foreign keys again. Raises :class:`Failed` and apsw.Error."""
    steps = _steps(db, effect, reused)
    checked = _related_tables(db, effect.tables) if foreign_keys else []
    db.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 0)
    db.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
    try:
        db.execute("BEGIN")
        orphans = _orphans(db, checked)
        _replace_rows(db, steps)
        if new := _orphans(db, checked) - orphans:
            raise _conflict(
                f"{count} of the rows of {table} would have no parent in {parent}"
                for (table, parent), count in new.items()
            )
        for index in map(quoted, effect.indexes):
            db.execute(f"INSERT INTO main.{index} ({index}) VALUES ('rebuild')")
        db.execute("COMMIT")
    finally:
        db.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 1)
    return len(steps)


def _steps(db: Any, effect: Effect, reused: Reused) -> list[_Step]:
    """Compare the effect with the present rows. Raises :class:`Failed`."""
    tables = {name: _table(db, name, counts.definition) for name, counts in effect.tables.items()}
    steps, conflicts = list[_Step](), list[str]()
    _check_indexes(db, effect.indexes)
    for change in orjson.loads(effect.rows or "[]"):
        table = tables[change["table"]]
        key, left, old = (_values(change.get(member)) for member in ("key", "row", "old"))
        shown = f"{table.name} {orjson.dumps(change['key']).decode()[:_KEY_CHARACTERS]}"
        present = table.read(db, [*key], [*key.values()])
        # The key's collation may find a row under another key, which a constraint then has to
        # judge.
        if present is not None and not _has(present, key):
            present = None
        if change["op"] == "delete":
            steps.append(_Step(table, key, shown, None, key | old))
            conflicts += [] if present is None else [f"{shown} exists again"]
        elif present is None:
            conflicts.append(f"{shown} was deleted")
        elif _is_reused(reused, table, present):
            conflicts.append(f"{shown} may be another row by now")
        elif not _has(present, left):
            conflicts.append(f"{shown} was changed")
        else:
            wanted = present | old if change["op"] == "update" else None
            steps.append(_Step(table, key, shown, present, wanted))
    if conflicts := conflicts or [*_with_other_parents(db, steps, reused)]:
        raise _conflict(conflicts)
    return steps


def _is_reused(reused: Reused, table: Table, row: Row) -> bool:
    key = orjson.dumps({column: to_json(row[column]) for column in table.key}).decode()
    return table.name in reused.tables or key in reused.keys.get(table.name, ())


def _with_other_parents(db: Any, steps: list[_Step], reused: Reused) -> Iterator[str]:
    """Yield a conflict for each row that would get a parent whose key was reused."""
    names = {name.lower(): name for name in (*reused.keys, *reused.tables)}
    for child in {step.table.name for step in steps} if names else ():
        keys = db.execute(f"PRAGMA main.foreign_key_list({quoted(child)})").fetchall()
        for _, (*parts,) in groupby(keys, key=lambda part: part[0]):
            name = names.get(parts[0][2].lower())
            if name is None or (parent := Table.of(db, name)) is None:
                continue
            by: list[str] = [part[4] or parent.key[part[1]] for part in parts]
            for step in (step for step in steps if step.table.name == child and step.wanted):
                wanted, present = (
                    [(row or {}).get(part[3]) for part in parts]
                    for row in (step.wanted, step.present)
                )
                row = parent.read(db, by, wanted) if wanted != present else None
                if row is not None and _is_reused(reused, parent, row):
                    yield f"the parent of {step.shown} in {name} may be another row by now"


def _check_indexes(db: Any, indexes: list[str]) -> None:
    """Raise :class:`Failed` if triggers put only some rows into one of these full-text indexes,
    because a rebuild would put all of them there."""
    triggers = "SELECT sql FROM main.sqlite_schema WHERE type = 'trigger' AND instr(lower(sql), ?)"
    for index in indexes:
        if any(
            _CONDITION.search(sql) for (sql,) in db.execute(triggers, (index.lower(),)).fetchall()
        ):
            detail = (
                f"triggers choose the rows of the full-text index {index}, so it cannot be rebuilt"
            )
            raise Failed("sql-refused", f"this write cannot be reverted: {detail}")


def _table(db: Any, name: str, definition: int) -> Table:
    try:
        table = Table.of(db, name)
    except Unrecordable:
        table = None
    if table is None or table.definition != definition:
        raise _conflict([f"the table {name} or one of its triggers was altered or dropped"])
    return table


def _values(members: Row | None) -> Row:
    return {column: from_json(value) for column, value in (members or {}).items()}


def _has(row: Row, values: Row) -> bool:
    return exact(row[column] for column in values) == exact(values.values())


def _replace_rows(db: Any, steps: list[_Step]) -> None:
    """Delete all present rows, and then insert the wanted ones. Updates would break a unique index
    on the way if two rows have swapped their values."""
    inserts: list[tuple[_Step, Row]] = []
    for step in steps:
        table, row = step.table, step.wanted
        if step.present is not None:
            # An updated row keeps its row id, which decides its place in a query without ORDER BY.
            kept = table.rowid if table.rowid not in table.key else ""
            delete = f"DELETE FROM main.{quoted(table.name)} WHERE {table.matching(table.key)}"
            returning = f" RETURNING {kept}" if kept else ""
            deleted = db.execute(delete + returning, [*step.key.values()]).fetchall()
            if kept and row is not None:
                row = {kept: deleted[0][0]} | row
        if row is not None:
            inserts.append((step, row))
    # Rows with a row id go first, so that no other row is given that id.
    for step, row in sorted(inserts, key=lambda insert: insert[0].present is None):
        columns, marks = ", ".join(map(quoted, row)), ", ".join("?" * len(row))
        insert = f"INSERT OR ABORT INTO main.{quoted(step.table.name)} ({columns}) VALUES ({marks})"
        try:
            db.execute(insert, [*row.values()])
        except apsw.ConstraintError as error:
            raise _conflict([f"{step.shown} cannot be put back ({error})"]) from None


def _related_tables(db: Any, changed: Iterable[str]) -> list[str]:
    """Return the tables whose foreign keys a change of these tables can break."""
    names = {name.lower() for name in changed}
    tables = "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND rootpage"
    related: list[str] = []
    for (table,) in db.execute(tables).fetchall():
        keys = db.execute(f"PRAGMA main.foreign_key_list({quoted(table)})").fetchall()
        if keys and not names.isdisjoint({table.lower(), *(key[2].lower() for key in keys)}):
            related.append(table)
    return related


def _orphans(db: Any, tables: list[str]) -> Counter[tuple[str, str]]:
    """Count the rows that have no parent, by their table and that of the parent."""
    return Counter(
        (table, parent)
        for table in tables
        for _, _, parent, _ in db.execute(f"PRAGMA main.foreign_key_check({quoted(table)})")
    )


def _conflict(conflicts: Iterable[str]) -> Failed:
    named = [*conflicts]
    if len(named) > _NAMED:
        named[_NAMED:] = [f"and {len(named) - _NAMED} more"]
    return Failed(
        "conflict", f"later writes are in the way, so nothing was changed: {'; '.join(named)}"
    )
