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
import re
import zlib
from binascii import a2b_base64, b2a_base64
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple, cast

import apsw
import orjson
from attrs import frozen

from runtime.sql import lexer
from runtime.sql.lexer import quoted
from runtime.sql.messages import EFFECT_BYTES, EFFECT_NAME, EFFECT_TABLES, Counts, Effect

VECTOR_CHUNKS: Final = re.compile(r"_vector_chunks\d\d\Z", re.IGNORECASE)
"""Shadow tables that sqlite-vec does not declare as such, so SQLite would not protect them."""
_EVENTS: Final = 10_000
"""The most changes that are noted. More would not fit into :data:`EFFECT_BYTES` anyway."""
_HELD_BYTES: Final = 16 << 20
"""The most bytes of touched rows that are held, before and after the request together."""
_FEW_BYTES: Final = 1 << 20
"""If a request has written more, the size of each row is checked before it is read again."""
_EXTERNAL_CONTENT: Final = re.compile(
    r"""\bUSING\s+fts[45]\b.*[(,]\s*content\s*=\s*['"`\[]?[^\s'"`\],)]""", re.IGNORECASE | re.DOTALL
)
_PLACE: Final = {apsw.SQLITE_INSERT: 0, apsw.SQLITE_UPDATE: 1, apsw.SQLITE_DELETE: 2}
_OPS: Final = ("insert", "update", "delete")
_FAULTS: Final = (apsw.Error, UnicodeDecodeError, MemoryError, LookupError)
_TRIGGERS: Final = (
    "SELECT sql FROM main.sqlite_schema WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE "
    "ORDER BY name"
)

Row = dict[str, Any]
"""The values of a row, by the names of their columns."""


class Unrecordable(Exception):
    """The rows of a table cannot be told apart."""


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


@frozen
class Table:
    """An ordinary table of the main schema."""

    name: str
    definition: int
    """A checksum of the CREATE statements of the table and its triggers."""
    places: dict[str, int]
    """The columns that are not generated, each with its place in a row of the preupdate hook."""
    key: tuple[str, ...]
    """The columns of its primary key. Without one, this is a name of its row id."""
    rowid: str
    """A name of its row id, or an empty string if it has none."""
    collations: dict[str, str]
    """Those of the primary key's index, which may differ from those of its columns."""

    @classmethod
    def of(cls, db: Any, name: str) -> Table | None:
        """Read a table's definition. Returns None if there is no such table. Raises
        :class:`Unrecordable`."""
        find = "SELECT sql FROM main.sqlite_schema WHERE type = 'table' AND name = ?"
        if not (found := db.execute(find, (name,)).fetchall()):
            return None
        columns = db.execute(f"PRAGMA main.table_xinfo({quoted(name)})").fetchall()
        ((*_, without_rowid, _strict),) = _listed(db, name)
        taken = {column[1].lower() for column in columns}
        rowid = next((alias for alias in lexer.ROWIDS if alias not in taken), "")
        if not (rowid or without_rowid):
            raise Unrecordable
        places = {column[1]: column[0] for column in columns if not column[6]}
        key = tuple(column[1] for column in sorted(columns, key=lambda c: c[5]) if column[5])
        texts = [*found, *db.execute(_TRIGGERS, (name,))]
        definition = zlib.crc32("".join(sql for (sql,) in texts).encode())
        collations = {
            column[2]: column[4]
            for index in db.execute(f"PRAGMA main.index_list({quoted(name)})").fetchall()
            if index[3] == "pk"
            for column in db.execute(f"PRAGMA main.index_xinfo({quoted(index[1])})")
            if column[5]
        }
        return cls(
            name, definition, places, key or (rowid,), "" if without_rowid else rowid, collations
        )

    @property
    def columns(self) -> list[str]:
        """The columns that :meth:`read` returns. The row id is among them if it is the key."""
        return [*dict.fromkeys((*self.key, *self.places))]

    def read(self, db: Any, by: Sequence[str], values: Sequence[Any]) -> Row | None:
        """Return the row whose columns ``by`` have these values, or None if there is none."""
        columns = self.columns
        found = self._select(db, map(quoted, columns), by, values)
        return dict(zip(columns, found[0], strict=True)) if found else None

    def size(self, db: Any, by: Sequence[str], values: Sequence[Any]) -> int:
        """Return about how many bytes :meth:`read` would return, without reading them."""
        lengths = (f"octet_length({quoted(column)})" for column in self.columns)
        return sum(n or 0 for row in self._select(db, lengths, by, values) for n in row)

    def _select(
        self, db: Any, terms: Iterable[str], by: Sequence[str], values: Sequence[Any]
    ) -> list[tuple[Any, ...]]:
        select = f"SELECT {', '.join(terms)} FROM main.{quoted(self.name)}"
        return db.execute(f"{select} WHERE {self.matching(by)}", values).fetchall()

    def matching(self, columns: Sequence[str]) -> str:
        """Return the condition that these columns equal as many parameters, as the primary key's
        index compares them. So it finds one row, and by that index."""
        collated = {name: f" COLLATE {quoted(one)}" for name, one in self.collations.items()}
        return " AND ".join(f"{quoted(name)} = ?{collated.get(name, '')}" for name in columns)


def _listed(db: Any, name: str) -> list[tuple[Any, ...]]:
    return db.execute(f"PRAGMA main.table_list({quoted(name)})").fetchall()


class _Virtual(NamedTuple):
    """The virtual table that keeps its contents in a shadow table."""

    name: str
    is_index: bool
    """It is a full-text index of another table, and can be rebuilt from that."""


def _owner(db: Any, name: str) -> _Virtual | None:
    """Return the virtual table of a shadow table, or None for any other table."""
    if not VECTOR_CHUNKS.search(name) and [kind for _, _, kind, *_ in _listed(db, name)] != [
        "shadow"
    ]:
        return None
    virtual = "SELECT name, sql FROM main.sqlite_schema WHERE type = 'table' AND rootpage = 0"
    owners = [row for row in db.execute(virtual) if name.lower().startswith(f"{row[0].lower()}_")]
    if not owners:
        return None
    owner, sql = max(owners, key=lambda row: len(row[0]))
    return _Virtual(owner, _EXTERNAL_CONTENT.search(sql) is not None)


class _Event(NamedTuple):
    """One call of the preupdate hook."""

    opcode: int
    rowid: int
    new_rowid: int
    old: tuple[Any, ...] | None
    new: tuple[Any, ...] | None
    """This is noted only if the table may have no row ids, in which case it has the key."""


class Effects:
    """The changes of one connection since the last :meth:`take` or :meth:`clear`."""

    def __init__(self, db: Any) -> None:
        self._db = db
        self._known: dict[str, Table | _Virtual | None] = {}
        """What each table is, in the schema ``_age``."""
        self._age = -1
        self.clear()

    def clear(self) -> None:
        self._counts = defaultdict[str, list[int]](lambda: [0, 0, 0])
        self._events = defaultdict[str, list[_Event]](list)
        self._lost: set[str] = set()
        """The tables of which some event is missing."""
        self._dropped: set[str] = set()
        self._noted = self._held = 0
        self._redefined = self._large = False

    def redefining(self, *, dropped: str | None) -> None:
        """Note that a table is altered, or that the table ``dropped`` is dropped. Even if that is
        rolled back, some events may then be of another definition."""
        self._redefined = True
        if dropped is not None:
            self._dropped.add(dropped)

    def note(self, change: Any) -> None:
        """Take one call of the preupdate hook, for the main schema."""
        table, opcode = change.table_name, change.opcode
        self._counts[table][_PLACE[opcode]] += 1
        if self._noted >= _EVENTS or self._held > _HELD_BYTES:
            self._lost.add(table)
        elif type(self._known.get(table)) is _Virtual:
            self._lost.add(table)  # Its rows are never shown, so they should not use up the limits.
        else:
            try:
                old, new = change.old, None if change.rowid_new else change.new
            except _FAULTS:  # apsw also fails for any table with a VIRTUAL generated column.
                self._lost.add(table)
                return
            self._events[table].append(_Event(opcode, change.rowid, change.rowid_new, old, new))
            self._noted += 1
            for row in (old, new):
                self._held += sum([len(v) for v in row or () if type(v) in (str, bytes)])

    def take(self, age: int, *, schema_changed: bool, written_bytes: int) -> Effect:
        """Return what has changed, and begin anew. No transaction may be open.

        Args:
            age: A number that changes whenever the schema may have changed.
            schema_changed: Whether the request has changed the schema. Its events may then be of
                tables and columns that no longer exist, so they are only counted.
            written_bytes: The size of the pages that the request has written.
        """
        if age != self._age:
            self._known, self._age = {}, age
        names = [name for name in self._counts if not name.lower().startswith("sqlite_")]
        dropped = sorted(self._dropped) if schema_changed else []
        listed = {*names, *dropped}
        if len(listed) > EFFECT_TABLES or any(len(name) > EFFECT_NAME for name in listed):
            self.clear()
            return Effect(schema=True)
        if schema_changed or self._redefined:
            self._lost.update(names)
        self._large = written_bytes > _FEW_BYTES
        effect = Effect(schema=schema_changed, dropped=dropped)
        changes, left = list[Row](), EFFECT_BYTES
        for name in names:
            of_table = self._add_table(effect, name)
            if not of_table:
                continue
            if (size := len(orjson.dumps(of_table))) > left:
                effect.reload.append(name)
            else:
                changes, left = changes + of_table, left - size
        self.clear()
        # With the deletes first, a consumer that applies these in order meets no duplicate key.
        changes.sort(key=lambda change: -_OPS.index(change["op"]))
        effect.rows = orjson.dumps(changes).decode() if changes else ""
        return effect

    def _add_table(self, effect: Effect, name: str) -> list[Row]:
        """Add one table to the effect, and return its changes."""
        try:
            if name not in self._known:
                self._known[name] = _owner(self._db, name) or Table.of(self._db, name)
            table = self._known[name]
            if isinstance(table, _Virtual):
                listed = effect.indexes if table.is_index else effect.reload
                listed += [] if table.name in listed else [table.name]
                return []
            if table is None or name in self._lost:
                raise Unrecordable
            changes = self._changes(table)
        except (Unrecordable, *_FAULTS):
            effect.tables[name] = Counts(*self._counts[name])
            effect.reload.append(name)
            return []
        if changes:
            ops = [change["op"] for change in changes]
            inserted, updated, deleted = map(ops.count, _OPS)
            effect.tables[name] = Counts(inserted, updated, deleted, table.definition)
        return changes

    def _changes(self, table: Table) -> list[Row]:
        """Compare the touched rows of a table with what they were. Raises :class:`Unrecordable`."""
        before = self._before(table)
        by = (table.rowid,) if table.rowid else table.key
        places = [[value for _, value in place] for place in before]
        for place in places if self._large else ():
            self._held += table.size(self._db, by, place)
            if self._held > _HELD_BYTES:
                raise Unrecordable
        after = [table.read(self._db, by, place) for place in places]
        old, new = _by_key(table, before.values()), _by_key(table, after)
        changes = [_change(table, old.get(key), new.get(key)) for key in old | new]
        return [change for change in changes if change is not None]

    def _before(self, table: Table) -> dict[tuple[Any, ...], Row | None]:
        """Return what each touched place had before its first event, or None if it was free. A
        place is a row id, or the key in a table that has none."""

        def place(rowid: int, values: Sequence[Any]) -> tuple[Any, ...]:
            if table.rowid:
                return exact([rowid])
            return exact(values[table.places[column]] for column in table.key)

        before: dict[tuple[Any, ...], Row | None] = {}
        for opcode, rowid, new_rowid, old, new in self._events[table.name]:
            if old is not None:
                row = {table.key[0]: rowid} | {name: old[at] for name, at in table.places.items()}
                before.setdefault(place(rowid, old), row)
            if opcode != apsw.SQLITE_DELETE:
                before.setdefault(place(new_rowid, new or ()), None)
        return before


def _by_key(table: Table, rows: Iterable[Row | None]) -> dict[tuple[Any, ...], Row]:
    """Raises :class:`Unrecordable` if a key has NULL, which SQLite allows in several rows."""
    found: dict[tuple[Any, ...], Row] = {}
    for row in filter(None, rows):
        key = [row[column] for column in table.key]
        if None in key:
            raise Unrecordable
        found[exact(key)] = row
    return found


def _change(table: Table, old: Row | None, new: Row | None) -> Row | None:
    """Return the JSON of :class:`runtime.changes.operations.Change`, or None if the rows are
    equal. An update has only the columns that differ."""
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
    return change if columns else None
