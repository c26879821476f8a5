"""Writes change sets as requests to rqlited, which only stores them.

A *batch* is one transaction, and one entry of the Raft log.

- It begins with the fence: it fails as a whole if a writer with a higher epoch has taken over. It
  does not require the previous batch, or a replica that missed one would reject all later ones.
  Such a replica marks itself instead, and is not read any more (F464).
- Constraints and triggers have done their work in the session. So rqlited runs without foreign keys
  and CHECK constraints, and its connection does not see triggers.
- All SQL is written here, from names and values. Definitions and large changes are the exception,
  and each has to be one statement of the expected kind.
- Values are parameters in a form that rqlite's JSON cannot alter.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec
import orjson
from msgspec import Raw
from msgspec.msgpack import Ext

from runtime.gateway.sql import lexer
from runtime.gateway.sql.lexer import literal, quoted
from runtime.gateway.sql.messages import (
    KEYS,
    MISSED,
    STATE,
    Change,
    Computed,
    Definition,
    Header,
    Position,
    Rows,
    Schema,
    Sequences,
    Text,
    Vacuum,
)

Sql = list[Any]
"""A statement in rqlite's format: its text, then its arguments."""

FENCED: Final = f"NOT NULL constraint failed: {STATE}.epoch"
"""The error of a batch whose writer has been replaced."""
POSITION: Final = f"SELECT epoch, batches, began, writer FROM {STATE}"
"""``began``: how many batches there were when the epoch began. ``writer``: a random number that
names the takeover, or :data:`MISSED`."""
FAILS: Final = "SELECT abs(-9223372036854775808) WHERE "
"""Fails with :data:`FAILED` if its condition holds, and so rolls its batch back."""
FAILED: Final = "integer overflow"
DIFFERS: Final = "a computed value differs"
"""In the error of a batch for which rqlited computes other values than the session."""

WRITABLE: Final = "PRAGMA writable_schema = ON"
_RELOAD: Final = "PRAGMA writable_schema = RESET; SELECT 1 FROM sqlite_schema LIMIT 0"
_RELOAD_ON_ROLLBACK: Final = "CREATE TEMP VIEW _torpor_ AS SELECT 1; DROP VIEW temp._torpor_"
"""After a definition, a rollback makes SQLite read the schema again. Otherwise a batch that fails
would leave its schema in memory, except on a member that restarts."""
SCHEMA_EDITED: Final = (
    f"CREATE VIEW _torpor_ AS SELECT 1; DROP VIEW _torpor_; {_RELOAD}; {_RELOAD_ON_ROLLBACK}"
)
"""Follows direct writes to ``sqlite_schema``. It changes the schema cookie, and fails if this
SQLite cannot parse the new rows."""
_HIDE_TRIGGERS: Final = (
    f"SAVEPOINT _torpor_; {WRITABLE}; DELETE FROM sqlite_schema WHERE type = 'trigger'; {_RELOAD}; "
    f"ROLLBACK TO _torpor_; RELEASE _torpor_; {_RELOAD_ON_ROLLBACK}"
)
"""Gives the connection a schema in memory that the file never has."""
_SHOW_TRIGGERS: Final = f"PRAGMA writable_schema = RESET; {_RELOAD_ON_ROLLBACK}"
CHECKS_ON: Final = "PRAGMA ignore_check_constraints = OFF"
_CHECKS_OFF: Final = "PRAGMA ignore_check_constraints = ON"

_MARKS: Final = {
    f"(json_extract('0','_torpor_present {form}'))": "'now'" if form == "now" else form.upper()
    for form in ("current_timestamp", "current_date", "current_time", "now")
}
"""Earlier versions stored these in place of the current time in defaults and triggers."""
TABLES: Final = {
    STATE: f"CREATE TABLE {STATE} (epoch NOT NULL, batches, began, writer, foreign_keys)",
    # SQLite indexes a table with such a name only by its constraints.
    KEYS: f"CREATE TABLE {KEYS} (key PRIMARY KEY, at, digest, outcome, UNIQUE (at, key)) "
    "WITHOUT ROWID",
}
"""Our own entries of ``sqlite_schema``, by their names."""

_VALUES: Final = 500
"""The most parameters of one statement, unless one row has more."""
_KEYS_DELETED: Final = 100
_KEYS_SWEPT: Final = 16
_PLAIN: Final = frozenset({int, float, str, type(None)})
_decode: Final = msgspec.msgpack.Decoder(Change).decode


class Invalid(Exception):
    """A change set that no intact sandbox would send."""


def unmarked(sql: str) -> str:
    """A definition of an earlier version, as its author wrote it."""
    for mark, original in _MARKS.items():
        sql = sql.replace(mark, original)
    return sql


def _set_up() -> str:
    unmark = "sql"
    for mark, original in _MARKS.items():
        unmark = f"replace({unmark}, {literal(mark)}, {literal(original)})"
    return "; ".join(
        (
            "DROP TABLE IF EXISTS _torpor_idempotency",
            WRITABLE,
            *(sql.replace(f" {STATE}", f" IF NOT EXISTS {STATE}", 1) for sql in TABLES.values()),
            f"UPDATE sqlite_schema SET sql = {unmark} WHERE instr(sql, '_torpor_present ')",
            "PRAGMA writable_schema = RESET",
            f"INSERT INTO {STATE} SELECT 0, 0, 0, 0, 1 WHERE NOT EXISTS (SELECT 1 FROM {STATE})",
        )
    )


_SET_UP: Final = _set_up()
_NEXT_EPOCH: Final = f"UPDATE {STATE} SET epoch = epoch + 1, began = batches, writer = ?"


def takeover(writer: int) -> list[Sql]:
    """Begins the next epoch. After it, no earlier batch can take effect any more. The last result
    is the row of :data:`POSITION`."""
    return [[_SET_UP], [_NEXT_EPOCH, writer], [POSITION]]


def end_of(epoch: int) -> list[Sql]:
    """Ends this epoch, unless another writer has. The last result is the row of
    :data:`POSITION`."""
    return [[f"{_NEXT_EPOCH} WHERE epoch = ?", 0, epoch], [POSITION]]


def fence(after: Position, origin: Sequence[object]) -> Sql:
    """The first statement of the batch that follows this position of its writer. ``origin`` has no
    effect: it is there to be found in the log, as JSON."""
    mark = f"writer = iif(batches < {after.batches}, {MISSED}, writer)"
    count = f"UPDATE {STATE} SET batches = batches + 1, epoch = iif(epoch > ?, NULL, ?), {mark}"
    return [
        f"{_CHECKS_OFF}; {count} WHERE ? IS NOT NULL",
        after.epoch,
        after.epoch,
        orjson.dumps(origin).decode(),
    ]


def void(after: Position) -> Sql:
    """A batch of its own, which follows one that rqlited has rejected. It changes no row. History
    replays the log with the sessions' SQLite, which might accept that batch (F405)."""
    return fence(after, ["void"])


def vacuum(after: Position) -> Sql:
    """A batch of its own, outside a transaction. VACUUM may renumber rows, so it is fenced too."""
    sql, *args = fence(after, ())
    return [f"{sql}; VACUUM", *args]


def store_key(key: str, digest: str, outcome: bytes, now: int, ttl_s: int) -> list[Sql]:
    """Stores an idempotency key, and deletes some that have expired. ``now``: Unix seconds."""
    # A key is never older than those before it, or the next writer would delete the keys of one
    # whose clock is behind.
    at = f"max(?, coalesce((SELECT max(at) FROM {KEYS}), 0))"
    expired = f"SELECT key FROM {KEYS} WHERE at < ? LIMIT {_KEYS_SWEPT}"
    return [
        [f"REPLACE INTO {KEYS} VALUES (?, {at}, ?, unhex(?))", key, now, digest, outcome.hex()],
        [f"DELETE FROM {KEYS} WHERE key IN ({expired})", now - ttl_s],
    ]


def statements(changes: Iterable[Raw]) -> tuple[list[Sql], bool]:
    """The statements that store a change set, and whether :func:`vacuum` has to follow. Raises
    :class:`Invalid`."""
    found: list[Sql] = []
    pending, vacuums = _Pending(), False
    try:
        for change in map(_decode, changes):
            match change:
                case Rows() | Computed() | Sequences():
                    pending.add(change)
                case Header():
                    found.append([f"PRAGMA {change.name} = {change.value}"])
                case Vacuum():
                    vacuums = True
                case _:
                    found += pending.statements()
                    pending = _Pending()
                    found += _schema(change) if isinstance(change, Schema) else _text(change)
        found += pending.statements()
    except (msgspec.MsgspecError, ValueError, TypeError, ZeroDivisionError) as error:
        raise Invalid(str(error)) from None
    return found, vacuums


class _Pending:
    """The changed rows between two definitions. Without foreign keys and triggers, tables are
    independent, so the rows of each are sent together."""

    def __init__(self) -> None:
        self._tables: dict[str, list[Rows | Computed]] = {}
        self._sequences: dict[Any, list[tuple[int, Any, Any]]] = {}
        self._all_sequences = False

    def add(self, change: Rows | Computed | Sequences) -> None:
        if isinstance(change, Sequences):
            if change.names is None:
                self._sequences, self._all_sequences = {}, True
            self._sequences |= {name: [] for name in change.names or ()}
            for row in change.rows:
                self._sequences.setdefault(row[1], []).append(row)
            return
        earlier = self._tables.setdefault(change.table, [])
        last = earlier[-1] if earlier else None
        if isinstance(change, Rows) and change.deleted == [] and isinstance(last, Rows):
            last.values += change.values
        else:
            earlier.append(change)

    def statements(self) -> Iterator[Sql]:
        hides = any(isinstance(one, Rows) and one.triggered for one, *_ in self._tables.values())
        if hides:
            yield [_HIDE_TRIGGERS]
        for changes in self._tables.values():
            for rows in changes:
                if isinstance(rows, Computed):
                    yield from _compare(rows)
                    continue
                yield from _delete(rows.table, rows.key, rows.deleted)
                yield from _replace(rows.table, rows.columns, rows.values)
        if hides:
            yield [_SHOW_TRIGGERS]
        # Last, because storing a row of an AUTOINCREMENT table changes its sequence too.
        names = None if self._all_sequences else [*self._sequences]
        yield from _delete("sqlite_sequence", [("name", "BINARY")], names)
        values = [value for rows in self._sequences.values() for row in rows for value in row]
        yield from _replace("sqlite_sequence", ["rowid", "name", "seq"], values)


def _parameters(values: list[Any]) -> tuple[list[str], list[Any]]:
    """An expression for each value, and the arguments of these."""
    if _PLAIN.issuperset(map(type, values)) and math.inf not in values and -math.inf not in values:
        return ["?"] * len(values), values
    expressions: list[str] = []
    args: list[Any] = []
    for value in values:
        if isinstance(value, bytes):
            expressions.append("unhex(?)")
            args.append(value.hex())
        elif isinstance(value, Ext):
            expressions.append("CAST(unhex(?) AS TEXT)")
            args.append(bytes(value.data).hex())
        elif value in (math.inf, -math.inf):
            expressions.append("9e999" if value > 0 else "-9e999")
        elif value is None or isinstance(value, int | float | str):
            expressions.append("?")
            args.append(value)
        else:
            raise Invalid("a value that SQLite does not have")
    return expressions, args


def _chunks(values: list[Any], width: int, rows: int) -> Iterator[tuple[list[list[str]], Sql]]:
    """At most this many rows at a time: the expressions of each, and the arguments of all."""
    for at in range(0, len(values), width * rows):
        expressions, args = _parameters(values[at : at + width * rows])
        yield [expressions[n : n + width] for n in range(0, len(expressions), width)], args


def _replace(table: str, columns: list[str], values: list[Any]) -> Iterator[Sql]:
    for rows, args in _chunks(values, len(columns), max(1, _VALUES // len(columns))):
        listed = "),(".join(map(",".join, rows))
        into = f"{quoted(table)}({','.join(map(quoted, columns))})"
        yield [f"REPLACE INTO {into} VALUES ({listed})", *args]


def _delete(table: str, key: list[tuple[str, str]], deleted: list[Any] | None) -> Iterator[Sql]:
    if deleted is None:
        yield [f"DELETE FROM {quoted(table)}"]
    if not deleted:
        return
    columns = [f"{quoted(name)} COLLATE {quoted(collation)}" for name, collation in key]
    # Long chains of OR may make SQLite scan the table, so a composite key has its own statement.
    for rows, args in _chunks(deleted, len(key), _KEYS_DELETED if len(key) == 1 else 1):
        if len(key) == 1:
            where = f"{columns[0]} IN ({','.join(value for (value,) in rows)})"
        else:
            where = " AND ".join(map(" = ".join, zip(columns, rows[0], strict=True)))
        yield [f"DELETE FROM {quoted(table)} WHERE {where}", *args]


def _compare(change: Computed) -> Iterator[Sql]:
    """Fails with :data:`DIFFERS` unless rqlited computes the same values."""
    width = len(change.key) + len(change.expressions)
    names = [f"_torpor_{n}" for n in range(width)]
    pairs = zip(change.key, names, strict=False)
    same_row = " AND ".join(f"{quoted(c)} = {name} COLLATE {quoted(by)}" for (c, by), name in pairs)
    expected = zip(change.expressions, names[len(change.key) :], strict=True)
    differs = " OR ".join(f"+({value}) COLLATE BINARY IS NOT {name}" for value, name in expected)
    for rows, args in _chunks(change.values, width, max(1, _VALUES // width)):
        listed = "),(".join(map(",".join, rows))
        sql = (
            f"WITH _torpor_({','.join(names)}) AS (VALUES ({listed})) "
            f"SELECT json_extract('0', '{DIFFERS}') FROM _torpor_ "
            f"CROSS JOIN {quoted(change.table)} ON {same_row} WHERE ({differs}) LIMIT 1"
        )
        yield [single(sql, ("select",)), *args]


def single(sql: str, verbs: Iterable[str]) -> str:
    """This text, as exactly one statement with one of these verbs. Raises :class:`Invalid`."""
    (text, verb), *more = lexer.split(sql, 1)
    if more or verb not in verbs or "\0" in sql:
        raise Invalid("it is not one statement of the expected kind")
    return text


def entry(definition: Definition) -> Sql:
    """Stores a view, trigger or virtual table, which has no pages of its own. So rqlited needs
    neither its module nor its functions. It belongs between :data:`WRITABLE` and
    :data:`SCHEMA_EDITED`."""
    values = (definition.type, definition.name, definition.table, definition.sql)
    return ["INSERT INTO sqlite_schema VALUES (?, ?, ?, 0, ?)", *values]


def dropping(definitions: Sequence[Definition]) -> Iterator[Sql]:
    """Drop these. A shadow table can only be dropped after its virtual table."""
    yield [WRITABLE]
    for one in definitions:
        if not one.root:
            yield ["DELETE FROM sqlite_schema WHERE type = ? AND name = ?", one.type, one.name]
    yield [f"{_RELOAD}; {WRITABLE}"]
    for one in definitions:
        if one.root and one.sql:
            yield [f"DROP {one.type} IF EXISTS {quoted(one.name)}"]


def _schema(change: Schema) -> Iterator[Sql]:
    yield from dropping(change.dropped) if change.dropped else [[WRITABLE]]
    if change.dropped_column:
        table, column = map(quoted, change.dropped_column)
        yield [f"ALTER TABLE {table} DROP COLUMN {column}"]
    for name, now in change.edited:
        yield [
            "UPDATE sqlite_schema SET name = ?, tbl_name = ?, sql = ? WHERE type = ? AND name = ?",
            *(now.name, now.table, now.sql, now.type, name),
        ]
    for one in change.created:
        if not one.root:
            yield entry(one)
        elif one.sql and one.name != "sqlite_sequence":  # the others come with their table
            yield [single(one.sql, ("create",))]
    yield [SCHEMA_EDITED]


def _text(change: Text) -> Iterator[Sql]:
    expressions, args = _parameters(change.args)
    if {*expressions} - {"?"}:
        raise Invalid("an argument that JSON does not have")
    yield [CHECKS_ON]  # they decide which rows OR IGNORE leaves out
    yield [single(change.sql, lexer.DML), *args]
    yield [f"{FAILS}changes() <> ?", change.count]
    yield [_CHECKS_OFF]
