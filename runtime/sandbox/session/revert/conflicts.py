"""Finds the changes that cannot be undone without harm to a later write.

Conflicts come from what later writes have changed, and never from the present values. A value may
be the same again because somebody has set it on purpose, and a key may belong to another row.

A *change* is one row that a request has inserted, updated or deleted. Its *mask* is a string with a
1 for each changed column (:mod:`runtime.sandbox.session.revert.changes`).

A change that is left out stays in the database, as a later write does. So it is added to the later
changes, and the same rules then find what depends on it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from typing import Any, NamedTuple

from runtime.common.sql.lexer import literal, quoted
from runtime.sandbox.session.revert.changes import OVERLAP, Changes


class Conflicts(NamedTuple):
    """The changes of one table that cannot be undone for one reason. ``numbers`` are their values
    of ``n`` in ``changes.undo``. ``cause`` is the reason, worded to follow the name of a row, such
    as "would have no parent in users"."""

    changes: Changes
    numbers: list[int]
    cause: str


class ForeignKey(NamedTuple):
    """A declared foreign key. ``parent_columns`` is empty if they are the parent's primary key."""

    child: str
    columns: list[str]
    parent: str
    parent_columns: list[str]


def foreign_keys(db: Any, tables: Iterable[str]) -> Iterator[ForeignKey]:
    """Yield the foreign keys of these tables."""
    for child in tables:
        parts = db.execute(f"PRAGMA main.foreign_key_list({quoted(child)})").fetchall()
        for _, (*of_key,) in groupby(parts, key=lambda part: part[0]):
            parent_columns = [part[4] for part in of_key if part[4] is not None]
            yield ForeignKey(child, [part[3] for part in of_key], of_key[0][2], parent_columns)


def mark(db: Any, conflicts: Conflicts) -> None:
    """Store the cause of a conflict with each of these changes, so that the revert leaves them out.
    A change that already has a cause keeps it."""
    update = f"UPDATE {conflicts.changes.undo} SET conflict = coalesce(conflict, ?) WHERE n = ?"
    db.executemany(update, ((conflicts.cause, number) for number in conflicts.numbers))


def mark_overwritten(db: Any, changes: Changes, *, any_column: str) -> None:
    """Mark the changes whose rows a later write has changed too, so that the revert leaves them
    out. Two updates conflict only if they have a column in common, or if the change to undo, under
    the alias ``u``, meets the SQL condition ``any_column``."""
    overlaps = f"({OVERLAP}(l.mask, u.mask) OR {any_column})"
    matching = f"FROM {changes.later} l WHERE {changes.same_key('l', 'u')} AND {overlaps}"
    cause = """iif(l.request IS NULL, 'has the key of another row that is left out', format(
        'was %s by the later write at %s',
        CASE l.op WHEN 'insert' THEN 'inserted again' ELSE l.op || 'd' END,
        substr(l.request, 1, instr(l.request, '/') - 1)))"""
    newest = f"SELECT {cause} {matching} ORDER BY l.request IS NULL, l.rowid DESC LIMIT 1"
    while True:
        db.execute(
            f"DELETE FROM {changes.later} WHERE request IS NULL; "
            f"INSERT INTO {changes.later} SELECT NULL, op, mask, {changes.identity} "
            f"FROM {changes.undo} WHERE conflict NOT NULL; "
            f"UPDATE {changes.undo} AS u SET conflict = ({newest}) "
            f"WHERE conflict IS NULL AND EXISTS (SELECT 1 {matching})"
        )
        marked = db.changes()
        # A change of a key is stored as a delete and an insert. Undoing only one of the two would
        # lose the row, or duplicate it.
        if changes.rekeyed and changes.count("conflict NOT NULL AND op != 'update'"):
            db.execute(
                f"UPDATE {changes.undo} SET conflict = ? WHERE conflict IS NULL AND op != 'update'",
                ["may be a row that is left out, because the write has changed keys"],
            )
            marked += db.changes()
        if not marked:
            return


class Reference:
    """Finds the conflicts that one foreign key causes: after a revert, each child row must have the
    same parent row as when it was written. ``altered`` maps the lower-case name of a table to the
    position of the later write that has altered it."""

    def __init__(
        self, db: Any, key: ForeignKey, child: Changes, parent: Changes, altered: Mapping[str, str]
    ) -> None:
        self._db = db
        self.child = child
        self.parent = parent
        self._altered = altered
        parent_columns = key.parent_columns or parent.table.key
        self._child_mask = mask_of(child, key.columns)
        self._parent_mask = mask_of(parent, parent_columns)
        # As in SQLite's own check, the parent's affinity and collation apply.
        self._joined = " AND ".join(
            f"p.{quoted(of_parent)} = +c.{quoted(of_child)}"
            for of_parent, of_child in zip(parent_columns, key.columns, strict=False)
        )
        self._refers = " AND ".join(f"c.{quoted(column)} NOT NULL" for column in key.columns)

    def parents_in_use(self) -> Iterator[Conflicts]:
        """Yield the changes of parent rows that cannot be undone, because that would remove a key
        to which a later write has made a child row refer. Call this before rows are put back."""
        child = self.child
        parent = self.parent
        loses_key = f"op != 'delete' AND conflict IS NULL AND {has_any(self._parent_mask)}"
        if not parent.count(loses_key):
            return
        is_later = _written_later(child, "c", self._child_mask)
        if child.table.name.lower() in self._altered:
            is_later = "TRUE"
        numbers = self._numbers(
            f"{child.name} c CROSS JOIN {parent.name} p CROSS JOIN "
            f"(SELECT * FROM {parent.undo} WHERE {loses_key}) u "
            f"WHERE {is_later} AND {self._joined} AND {parent.is_of('u', 'p')}"
        )
        if numbers:
            cause = f"is the parent of a row of {child.table.name} that a later write has put there"
            yield Conflicts(parent, numbers, cause)

    def children_without_parents(self, *, enforced: bool) -> Iterator[Conflicts]:
        """Yield the changes of restored child rows that now refer to a different parent row than
        originally, or to none if foreign keys are ``enforced``. Call this after rows were put
        back."""
        child = self.child
        parent = self.parent
        name = parent.table.name
        restored = (
            f"(SELECT * FROM {child.undo} WHERE op != 'insert' AND conflict IS NULL "
            f"AND {has_any(self._child_mask)}) u CROSS JOIN {child.name} c"
        )
        located = f"{child.locates('c', 'u')} AND {self._refers}"
        parents = f"SELECT 1 FROM {parent.name} p WHERE {self._joined}"
        causes: dict[str, str] = {}
        if position := self._altered.get(name.lower()):
            cause = f"refers to {name}, which the later write at {position} has altered"
            causes[cause] = "TRUE"
        elif self._db.execute(f"SELECT 1 FROM {parent.later} LIMIT 1").fetchall():
            cause = f"would get another parent in {name}, because its key was given to another row"
            is_later = _written_later(parent, "p", self._parent_mask)
            causes[cause] = f"EXISTS ({parents} AND {is_later})"
        if enforced:
            causes[f"would have no parent in {name}"] = f"NOT EXISTS ({parents})"
        for cause, condition in causes.items():
            if numbers := self._numbers(f"{restored} WHERE {located} AND {condition}"):
                yield Conflicts(child, numbers, cause)

    def _numbers(self, source: str) -> list[int]:
        return [number for (number,) in self._db.execute(f"SELECT DISTINCT u.n FROM {source}")]


def mask_of(changes: Changes, columns: Iterable[str]) -> str:
    """Return the mask that has a 1 for each of these columns. If one of them is generated, all
    columns are set, because it may depend on any other."""
    stored = {column.lower(): column for column in changes.columns}
    names = [column.lower() for column in columns]
    if not stored.keys() >= {*names}:
        return changes.all
    return changes.mask({stored[name] for name in names})


def has_any(mask: str, change: str = "") -> str:
    """Return the SQL condition that a stored change has changed at least one of the columns in
    ``mask``. ``change`` is its alias in the query, if it needs one."""
    column = f"{change}.mask" if change else "mask"
    places = [place for place, bit in enumerate(mask, 1) if bit == "1"]
    if len(places) == 1:  # For one column, which is usual, avoid calling the Python function.
        return f"substr({column}, {places[0]}, 1) = '1'"
    return f"{OVERLAP}({column}, {literal(mask)})"


def _written_later(changes: Changes, row: str, mask: str) -> str:
    """Return the SQL condition that a later write has inserted or deleted the row with the alias
    ``row``, or has updated one of its columns in ``mask``."""
    return (
        f"EXISTS (SELECT 1 FROM {changes.later} l "
        f"WHERE {changes.is_of('l', row)} AND {has_any(mask, 'l')})"
    )
