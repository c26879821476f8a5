"""Records which rows a request has changed, for history, reverts and the change feed.

The method is that of SQLite's session extension, which cannot be used itself
(``specs/design/history.md#changed-rows``). The preupdate hook notes each row as it was before the
request first touched it. At the end of the request those rows are read again, and the differences
are its :class:`Effect`. So whatever was rolled back in between needs no rule, and triggers and
cascades are included.

A fault here never fails a write. A table whose rows could not be recorded is listed in
:attr:`Effect.reload`, and has the counts of the hook.
"""

from __future__ import annotations

import math
from binascii import a2b_base64, b2a_base64
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, cast

import apsw
import orjson

from runtime.common.sql import lexer
from runtime.common.sql.lexer import quoted
from runtime.common.sql.messages import (
    EFFECT_BYTES,
    EFFECT_NAME,
    EFFECT_TABLES,
    Counts,
    Effect,
    Statement,
)
from runtime.sandbox.session import tables
from runtime.sandbox.session.tables import Row, Table, Unrecordable, Virtual

_EVENTS: Final = 10_000
"""The most changes that are noted. More would not fit into :data:`EFFECT_BYTES` anyway."""
_HELD_BYTES: Final = 16 << 20
"""The most bytes of touched rows that are held, before and after the request together."""
_FEW_BYTES: Final = 1 << 20
"""If a request has written more, the size of each row is checked before it is read again."""
_PLACE: Final = {apsw.SQLITE_INSERT: 0, apsw.SQLITE_UPDATE: 1, apsw.SQLITE_DELETE: 2}
_MOVED: Final = 3
_OPS: Final = ("insert", "update", "delete")
_FAULTS: Final = (apsw.Error, UnicodeDecodeError, MemoryError, LookupError)
_ROW_SHADOWS: Final = ("content", "docsize")
"""The shadow tables that have one row for each row of a full-text table. Either may be absent
(https://sqlite.org/fts5.html, section 9)."""
_ALTERING: Final = (apsw.SQLITE_ALTER_TABLE, apsw.SQLITE_CREATE_TRIGGER, apsw.SQLITE_DROP_TRIGGER)
"""The authorizer's actions that have the name of their table in the second argument."""
DROPPING: Final = (apsw.SQLITE_DROP_TABLE, apsw.SQLITE_DROP_VTABLE)
"""The authorizer's actions that drop the table in their first argument."""
DEFINING: Final = frozenset((*_ALTERING, *DROPPING))
"""The authorizer's actions that :meth:`Effects.authorized` needs."""

_Place = tuple[Any, ...]
"""Where a row is stored: its row id, or its key in a table without row ids. See :func:`exact`."""


def to_json(value: Any) -> Any:
    """Return a value in the form that an argument has in the HTTP API."""
    if type(value) is bytes:
        return {"base64": b2a_base64(value, newline=False).decode()}
    if type(value) is float and math.isinf(value):
        return {"real": "Infinity" if value > 0 else "-Infinity"}
    return value


def from_json(value: Any) -> Any:
    """Undo :func:`to_json`."""
    if type(value) is not dict:
        return value
    tagged = cast("dict[str, str]", value)
    return a2b_base64(tagged["base64"]) if "base64" in tagged else float(tagged["real"])


def exact(values: Iterable[Any]) -> tuple[Any, ...]:
    """Return a key for these values under which 1 and 1.0 differ, as they do in SQLite's files."""
    return tuple([(type(value), value) for value in values])


class _Event(NamedTuple):
    """One call of the preupdate hook."""

    opcode: int
    rowid: int
    new_rowid: int
    old: tuple[Any, ...] | None
    new: tuple[Any, ...] | None
    """This is noted only if the table may have no row ids, in which case it has the key."""


class _Touched(NamedTuple):
    """What the events of one table say about its places."""

    before: dict[_Place, Row | None]
    """What each place had before its first event, or None if it was free."""
    vacated: set[_Place]
    """The places whose row was deleted, or was moved to another place."""
    inserted: set[_Place]


class Effects:
    """The changes of one connection since the last :meth:`take` or :meth:`clear`."""

    def __init__(self, db: Any) -> None:
        self._db = db
        self._known: dict[str, Table | Virtual | None] = {}
        """What each table is, in the schema ``_age``."""
        self._age = -1
        self.clear()

    def clear(self) -> None:
        self._counts = defaultdict[str, list[int]](lambda: [0, 0, 0, 0])
        self._events = defaultdict[str, list[_Event]](list)
        self._lost: set[str] = set()
        """The tables of which some event is missing."""
        self._selected: set[str] = set()
        """The tables for which :meth:`_select_old` has stood in for the hook."""
        self._targets: set[frozenset[str]] = set()
        """See :meth:`has_written`."""
        self._definitions: dict[str, str] | None = None
        """The tables before the first statement that could change them."""
        self._high_counters: set[tuple[Any, ...]] | None = None
        """See :meth:`note_counters`."""
        self._altered: set[str] = set()
        self._verbs: set[str] = set()
        self._noted = self._held = 0
        self._redefined = self._adds_column = self._large = False
        self._max_events = _EVENTS
        self._max_held = _HELD_BYTES
        self._max_bytes = EFFECT_BYTES
        self.reverts = ""
        """See :attr:`Effect.reverts`."""

    def enlarge(self, rows: int, size: int) -> None:
        """Record up to so many rows, and bytes of JSON, in the next effect. It must not be
        logged."""
        self._max_events = max(_EVENTS, rows)
        self._max_held = max(_HELD_BYTES, 2 * size)
        self._max_bytes = size

    # What the connection reports.

    def will_define(self, statement: Statement) -> None:
        """Prepare for a write that is no INSERT, UPDATE or DELETE. Raises apsw.Error."""
        if self._definitions is None:
            self._definitions = tables.definitions(self._db)
        self._verbs.add(statement.verb)
        words = lexer.words(statement.sql, 6)
        self._adds_column = words[5 if words[3] == "." else 3] == "add"

    def note_counters(self) -> None:
        """Prepare a complete effect for a write. An INSERT can use up the ids of a table, even if
        its row is ignored, and the preupdate hook does not report that. Raises apsw.Error."""
        if self._high_counters is None:
            self._high_counters = tables.high_counters(self._db)

    def dropped_tables(self) -> set[str]:
        """Return the tables that existed at the beginning of this effect, and no longer do. Their
        names are in lower case. Raises apsw.Error."""
        before = {name.lower() for name in self._definitions or ()}
        return before - {name.lower() for name in tables.definitions(self._db)}

    def authorized(self, action: int, first: str, second: str) -> None:
        """Take a call of the authorizer with one of the actions :data:`DEFINING`."""
        # Even if the statement is rolled back, some events may be of another definition.
        self._redefined |= action == apsw.SQLITE_ALTER_TABLE or action in DROPPING
        if action != apsw.SQLITE_ALTER_TABLE or not self._adds_column:
            self._altered.add(first if action in DROPPING else second)

    def has_written(self, names: Iterable[str]) -> None:
        """Note a statement that has changed rows. ``names`` are the tables in which it has done so
        without a trigger. If all are shadow tables, it has written a virtual table."""
        self._targets.add(frozenset(names))

    def will_drop(self, name: str) -> None:
        """Count the rows of a table as deleted, since DROP TABLE does not call the preupdate hook.
        This scans the table. Raises apsw.Error."""
        with suppress(apsw.SQLError):  # An FTS4 table without contents cannot be scanned.
            if rows := self._db.execute(f"SELECT count(*) FROM main.{quoted(name)}").get:
                self._counts[name][_PLACE[apsw.SQLITE_DELETE]] += rows

    def note(self, change: Any) -> None:
        """Take one call of the preupdate hook, for the main schema."""
        table = change.table_name
        opcode = change.opcode
        counts = self._counts[table]
        counts[_PLACE[opcode]] += 1
        if opcode == apsw.SQLITE_UPDATE and change.rowid != change.rowid_new:
            counts[_MOVED] += 1
        if self._noted >= self._max_events or self._held > self._max_held:
            self._lost.add(table)
        elif type(self._known.get(table)) is Virtual:
            self._lost.add(table)  # Its rows are never shown, so they should not use up the limits.
        else:
            try:
                try:
                    old = change.old
                    new = None if change.rowid_new else change.new
                except apsw.RangeError:
                    old = self._select_old(change)
                    new = None
            except _FAULTS:
                self._lost.add(table)
                return
            self._events[table].append(_Event(opcode, change.rowid, change.rowid_new, old, new))
            self._noted += 1
            for row in (old, new):
                self._held += sum([len(v) for v in row or () if type(v) in (str, bytes)])

    def _select_old(self, change: Any) -> tuple[Any, ...] | None:
        """Read the row that is about to change. apsw's hook has no values for a table with a
        VIRTUAL generated column."""
        if change.opcode == apsw.SQLITE_INSERT:
            return None
        self._selected.add(change.table_name)
        select = f"SELECT * FROM main.{quoted(change.table_name)} WHERE _rowid_ = ?"
        return self._db.execute(select, (change.rowid,)).fetchall()[0]

    # The effect.

    def take(self, age: int, *, schema_changed: bool, written_bytes: int, complete: bool) -> Effect:
        """Return what has changed, and begin anew. No transaction may be open.

        Args:
            age: A number that changes whenever the schema may have changed.
            schema_changed: Whether the request has changed the schema cookie.
            written_bytes: The size of the pages that the request has written.
            complete: The effect is for a dry run or a row limit, and must not be logged. It also
                has SQLite's own tables, and the counts of full-text tables. Its ``virtual`` then
                has only the tables whose rows could not be counted.
        """
        if age != self._age:
            self._known = {}
            self._age = age
        self._large = written_bytes > _FEW_BYTES
        try:
            if self._high_counters is not None:
                self._count_high_counters(self._high_counters)
            names = [name for name in self._counts if complete or not tables.is_internal(name)]
            effect = self._effect(names, schema_changed=schema_changed)
            if complete:
                self._count_virtual_rows(effect)
            return effect
        except (Unrecordable, *_FAULTS):
            return Effect(schema=True)
        finally:
            self.clear()

    def _effect(self, names: list[str], *, schema_changed: bool) -> Effect:
        """Raises :class:`Unrecordable` if not even the tables can be listed."""
        effect = Effect(schema=schema_changed or "pragma header" in self._verbs)
        if not (names or effect.schema):
            return effect
        effect.version = 1
        effect.reverts = self.reverts
        effect.same_tables = effect.schema
        if schema_changed:
            self._compare_definitions(effect)
        listed = {*names, *effect.altered}
        if len(listed) > EFFECT_TABLES or any(len(name) > EFFECT_NAME for name in listed):
            raise Unrecordable
        if self._redefined or "vacuum" in self._verbs:
            self._lost.update(names)
        changes = list[Row]()
        left = self._max_bytes
        for name in names:
            of_table = self._add_table(effect, name)
            if not of_table:
                continue
            if (size := len(orjson.dumps(of_table))) > left:
                effect.reload.append(name)
                effect.tables[name] = Counts(*self._counts[name])
            else:
                changes, left = changes + of_table, left - size
        effect.direct = bool(effect.virtual) and any(
            all(type(self._known.get(name)) is Virtual for name in target)
            for target in self._targets
        )
        # With the deletes first, a consumer that applies these in order meets no duplicate key.
        changes.sort(key=lambda change: -_OPS.index(change["op"]))
        effect.rows = orjson.dumps(changes).decode() if changes else ""
        return effect

    def _count_high_counters(self, before: set[tuple[Any, ...]]) -> None:
        if raised := len(tables.high_counters(self._db) - before):
            counts = self._counts["sqlite_sequence"]
            updated = _PLACE[apsw.SQLITE_UPDATE]
            counts[updated] = max(counts[updated], raised)
            self._lost.add("sqlite_sequence")

    def _count_virtual_rows(self, effect: Effect) -> None:
        """The preupdate hook sees only the shadow tables of a virtual table. Those of a full-text
        table show an update as a delete and an insert. Those of other modules give no counts."""
        effect.reload += effect.indexes
        effect.indexes = []
        for name in effect.virtual:
            for shadow in (f"{name}_{ending}" for ending in _ROW_SHADOWS):
                if shadow in self._counts and isinstance(self._known.get(shadow), Virtual):
                    effect.tables.setdefault(name, Counts(*self._counts[shadow]))

    def _compare_definitions(self, effect: Effect) -> None:
        """Add to an effect how the schema has changed. Raises :class:`Unrecordable`."""
        before = self._definitions
        after = tables.definitions(self._db)
        if before is None:
            raise Unrecordable
        vacuumed = "vacuum" in self._verbs
        altered = self._altered | (after.keys() - before.keys())
        for name in after if vacuumed else ():
            with suppress(Unrecordable):
                table = Table.of(self._db, name)
                if table is not None and not table.has_primary_key:
                    altered.add(name)
        effect.altered = sorted(altered)
        effect.same_tables = before == after and not (vacuumed or self._redefined)

    def _add_table(self, effect: Effect, name: str) -> list[Row]:
        """Add one table to the effect, and return its changes."""
        try:
            if name not in self._known:
                self._known[name] = tables.owner(self._db, name) or Table.of(self._db, name)
            table = self._known[name]
            if isinstance(table, Virtual):
                listed = effect.indexes if table.is_index else effect.reload
                listed += [] if table.name in listed else [table.name]
                return []
            if table is None or name in self._lost:
                raise Unrecordable
            if name in self._selected and "_rowid_" in table.sql.lower():
                raise Unrecordable  # A column may have that name.
            changes, moved = self._changes(table)
        except (Unrecordable, *_FAULTS):
            effect.tables[name] = Counts(*self._counts[name])
            effect.reload.append(name)
            return []
        if changes:
            ops = [change["op"] for change in changes]
            inserted, updated, deleted = map(ops.count, _OPS)
            effect.tables[name] = Counts(inserted, updated, deleted, moved)
        return changes

    def _changes(self, table: Table) -> tuple[list[Row], int]:
        """Compare the touched rows of a table with what they were. Returns the changes, and how
        many rows have got another key. Raises :class:`Unrecordable`."""
        touched = self._touched(table)
        by = (table.rowid,) if table.rowid else table.key
        places = {place: [value for _, value in place] for place in touched.before}
        for values in places.values() if self._large else ():
            self._held += table.size(self._db, by, values)
            if self._held > self._max_held:
                raise Unrecordable
        after = {place: table.read(self._db, by, values) for place, values in places.items()}
        old_places = _places_by_key(table, touched.before)
        new_places = _places_by_key(table, after)
        changes = list[Row]()
        moved = 0
        for key in old_places | new_places:
            old_place = old_places.get(key, ())
            new_place = new_places.get(key, ())
            old = touched.before.get(old_place)
            new = after.get(new_place)
            change = _change(table, old, new)
            if old_place == new_place and not change["row"]:
                continue
            changes.append(change)
            if old_place == new_place and old_place not in touched.vacated:
                continue
            moved += new is not None and new_place not in touched.inserted
            if old is not None and table.has_separate_rowid:
                change["rowid"] = places[old_place][0]
            if old is not None and new is not None:
                equal = [column for column in table.places if column not in change["old"]]
                change["replaced"] = {column: to_json(old[column]) for column in equal}
        return changes, moved

    def _touched(self, table: Table) -> _Touched:
        def place(rowid: int, values: Sequence[Any]) -> _Place:
            if table.rowid:
                return exact([rowid])
            return exact(values[table.places[column]] for column in table.key)

        touched = _Touched({}, set(), set())
        for opcode, rowid, new_rowid, old, new in self._events[table.name]:
            new_place = None if opcode == apsw.SQLITE_DELETE else place(new_rowid, new or ())
            if old is not None:
                old_place = place(rowid, old)
                if old_place not in touched.before:
                    touched.before[old_place] = _old_row(table, rowid, old)
                if old_place != new_place:
                    touched.vacated.add(old_place)
            if new_place is not None:
                touched.before.setdefault(new_place, None)
                if old is None:
                    touched.inserted.add(new_place)
        return touched


def _old_row(table: Table, rowid: int, values: Sequence[Any]) -> Row:
    row = {table.key[0]: rowid} | {name: values[at] for name, at in table.places.items()}
    # For a row that is older than its column, the hook gives a default of 0.0 as an integer.
    for name in table.reals:
        if type(row.get(name)) is int:
            row[name] = float(row[name])
    return row


def _places_by_key(table: Table, rows: dict[_Place, Row | None]) -> dict[tuple[Any, ...], _Place]:
    """Raises :class:`Unrecordable` if a key has NULL, which SQLite allows in several rows."""
    places: dict[tuple[Any, ...], _Place] = {}
    for place, row in rows.items():
        if row is not None:
            key = [row[column] for column in table.key]
            if None in key:
                raise Unrecordable
            places[exact(key)] = place
    return places


def _change(table: Table, old: Row | None, new: Row | None) -> Row:
    """Return the JSON of :class:`runtime.common.operations.changes.Change`. An update has only the
    columns that differ, which may be none."""
    either = old or new
    assert either is not None
    key = {column: to_json(either[column]) for column in table.key}
    change: Row = {"op": "insert" if old is None else "delete", "table": table.name, "key": key}
    columns = [*table.places]
    if old is not None and new is not None:
        columns = [name for name in columns if exact([old[name]]) != exact([new[name]])]
        change["op"] = "update"
    for member, row in (("row", new), ("old", old)):
        if row is not None:
            change[member] = {column: to_json(row[column]) for column in columns}
    return change
