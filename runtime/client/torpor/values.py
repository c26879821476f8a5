"""Converts values between Python and the gateway's JSON, and defines the results of calls.

Python gets what SQLite stores, and SQLite stores what Python gives, whatever the declared type of
the column: integers of 64 bits, floats, str, bytes and None. A value that SQLite cannot store
exactly is rejected before anything is sent.
"""

from __future__ import annotations

import base64
import json
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, cast

import orjson
from attrs import field, frozen

type Value = int | float | str | bytes | None
"""A value that SQLite can store, as it appears in a result row or as an argument of a statement."""
type Row = tuple[Value, ...]
type Arguments = Sequence[Any] | Mapping[str, Any] | None
"""The arguments of a statement: a sequence for ``?``, or a mapping for ``:name``. Besides the types
of :data:`Value`, bool, bytearray and memoryview are allowed."""

_BLOB: Final = "base64"
_REAL: Final = "real"
_MIN_INTEGER = -(1 << 63)
_MAX_INTEGER = (1 << 63) - 1


@frozen
class Rows:
    """The result of a read. Iterate over it or index it to get rows as tuples."""

    columns: tuple[str, ...]
    """The column names. A name may appear more than once."""
    types: tuple[str, ...]
    """The declared type of each column, or "" for a column that has none."""
    rows: tuple[Row, ...]
    asleep: bool = False
    """Whether the rows were read from a hibernating database. They are up to date all the same."""

    def __len__(self) -> int:
        return len(self.rows)

    def __iter__(self) -> Iterator[Row]:
        return iter(self.rows)

    def __getitem__(self, index: int) -> Row:
        return self.rows[index]

    def dicts(self) -> list[dict[str, Value]]:
        """Return each row as a dict from column names to values. If several columns have the same
        name, the dict has the value of the last one."""
        return [dict(zip(self.columns, row, strict=True)) for row in self.rows]

    def first(self) -> dict[str, Value] | None:
        """The first row as a dict with the names of the columns, or None when there is no row."""
        return dict(zip(self.columns, self.rows[0], strict=True)) if self.rows else None

    def scalar(self) -> Value:
        """The first value of the first row, or None when there is no row."""
        return self.rows[0][0] if self.rows else None


@frozen
class Written:
    """The result of a write."""

    rows_affected: int
    last_insert_id: int = 0
    """The rowid of the last inserted row. It is 0 unless an INSERT has inserted a row."""
    returned: Rows | None = None
    """The rows of the statement's RETURNING clause, or None if it has no such clause."""
    repeated: bool = False
    """Whether the write had already run with this idempotency key, so that it was not run again."""


@frozen
class Settings:
    """The settings of a database."""

    foreign_keys: bool
    """Whether foreign keys are enforced, unless a connection's own pragma says otherwise."""


@frozen
class Token:
    """A token for one database. Use ``text`` wherever an API key is accepted."""

    text: str = field(repr=False)
    expires_at: int | None
    """When the token expires, in Unix seconds. None means that it is valid until it is revoked."""


@frozen
class Info:
    """A database's id, and whether it is hibernating."""

    id: str
    """The database's id, which differs from that of every earlier or later database of the same
    name."""
    hibernating: bool


@frozen
class DatabaseRows:
    """The result of one database in a query across databases."""

    database: str
    rows: Rows | None
    """The rows from one snapshot of this database, or None if the query has failed on it."""
    error: str | None = None
    collations: tuple[str, ...] = ()
    """The declared collation of each column, in lower case. An expression has ``binary``."""


@frozen
class RowsPage:
    """One page of the results of a query across databases. ``total`` counts the matching databases
    on this page and on all later pages."""

    items: tuple[DatabaseRows, ...]
    total: int
    next_cursor: str | None


@frozen
class HistoryWrite:
    """One write in an entry of a database's history: a single request, or one transaction of a
    session. ``request`` is the request's id, and ``key`` the id of the API key that sent it."""

    request: str
    key: str
    statements: list[str]
    tables: dict[str, dict[str, int]] | None
    """For each table, how many rows the write has ``inserted``, ``updated`` and ``deleted``,
    including by triggers and foreign keys. None if the rows were not counted, as for a restore."""
    schema: bool
    """Whether the write has changed the schema."""


@frozen
class HistoryEntry:
    """One entry of a database's log. Requests that were committed together share it."""

    position: str
    """The entry's position in the log, such as ``"3.1042"``."""
    time: float
    """The entry's time in Unix seconds, by the cluster's time."""
    statements: list[str]
    """The beginning of each statement's text, without arguments."""
    keys: list[str]
    """The ids of the API keys that sent the requests."""
    requests: list[str]
    """The ids of the requests, as in the gateways' logs."""
    writes: list[HistoryWrite]
    """The details of each request in this entry, listed separately."""


@frozen
class History:
    """One page of a database's log."""

    entries: tuple[HistoryEntry, ...]
    """The entries, newest first."""
    gaps: tuple[str, ...]
    """The ranges of the database's history that could not be searched, so that entries in them are
    missing here."""
    next_cursor: str | None
    """The cursor for the next page, or None on the last page."""


@frozen
class Forked:
    """A new database that is a copy of another one."""

    database: str
    id: str
    position: str
    """The position in the source's history that the fork has copied."""
    expires_at: int | None
    """When the fork expires, in Unix seconds. None means that it never expires."""


@frozen
class Imported:
    """The result of an import."""

    checked: list[str]
    """The checks that have run on the imported database."""
    warnings: list[str]
    """Descriptions of what does not work in the imported database: statements that fail, and
    searches that return wrong rows."""
    notes: list[str]
    """What the import has changed or left out, and rows that violate a constraint."""
    undo: str | None
    """To undo the import, restore the database to this position. None if the import has created the
    database."""


@frozen
class Restored:
    """The result of a restore."""

    position: str
    """The position in the database's history to which it was restored."""
    undo: str
    """To undo the restore, restore the database to this position."""
    repeated: bool
    """Whether an earlier request with the same idempotency key had already done the restore."""


@frozen
class Table:
    """A table's name, the names of its columns, and its CREATE TABLE statement."""

    name: str
    columns: tuple[str, ...]
    sql: str = ""


@frozen
class Schema:
    """The tables of a database. Supports ``schema[name]`` and ``name in schema``."""

    tables: tuple[Table, ...]

    def __getitem__(self, name: str) -> Table:
        """Return the table with this name. Raises KeyError if there is none."""
        for table in self.tables:
            if table.name == name:
                return table
        raise KeyError(name)

    def __contains__(self, name: object) -> bool:
        return any(table.name == name for table in self.tables)


def json_of(arguments: Arguments) -> list[Any] | dict[str, Any]:
    """Convert arguments to the gateway's format. Raises TypeError or ValueError for a value that
    SQLite cannot store."""
    if arguments is None:
        return []
    if isinstance(arguments, Mapping):
        return {name: json_value(stored(value)) for name, value in arguments.items()}
    if isinstance(arguments, (str, bytes, bytearray, memoryview)):
        raise TypeError("the arguments must be a sequence or a mapping, not a single value")
    return [json_value(stored(value)) for value in arguments]


def stored(value: Any) -> Value:
    """Return what SQLite stores for this value. Raises TypeError for an unsupported type, and
    ValueError for an integer beyond 64 bits."""
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, int):
        number = int(value)
        if not _MIN_INTEGER <= number <= _MAX_INTEGER:
            raise ValueError("the integer is too large for SQLite, whose integers have 64 bits")
        return number
    if isinstance(value, float):
        return None if math.isnan(value) else float(value)  # SQLite itself stores NaN as NULL.
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(cast("bytes", value))
    raise TypeError(f"SQLite cannot store a value of the type {type(value).__name__}")


def json_value(value: Value) -> Any:
    """Convert a value to the gateway's JSON format. JSON has no bytes and no infinity, so those
    become objects such as ``{"base64": …}``."""
    if isinstance(value, bytes):
        return {_BLOB: base64.b64encode(value).decode()}
    if isinstance(value, float) and math.isinf(value):
        return {_REAL: "Infinity" if value > 0 else "-Infinity"}
    return value


def row_bytes(row: Row) -> bytes:
    """Encode a row for a digest. The encoding distinguishes 1 from 1.0, and is the same in all
    versions of Python, because the server computes such digests too."""
    return ascii(row).encode()


def rows_of(members: Mapping[str, Any], *, tagged: bool) -> Rows:
    """Build :class:`Rows` from the decoded JSON of one result. ``tagged`` says whether a value may
    be a blob in the form ``{"base64": …}``. If it is false, the values are not examined, which is
    faster."""
    rows = cast("list[list[Any]]", members["rows"])
    return Rows(
        tuple(members["columns"]),
        tuple(members["types"]),
        tuple(tuple(map(_value, row)) for row in rows) if tagged else tuple(map(tuple, rows)),
        "asleep" in members,
    )


def result_of(members: Mapping[str, Any], *, tagged: bool) -> Rows | Written:
    """Build the result of one statement from its decoded JSON: :class:`Written` for a write, and
    :class:`Rows` for a read. ``tagged`` is as for :func:`rows_of`."""
    if "rows_affected" not in members:
        return rows_of(members, tagged=tagged)
    return Written(
        members["rows_affected"],
        members["last_insert_id"],
        rows_of(members, tagged=tagged) if "columns" in members else None,
        repeated=members.get("repeated") is True,
    )


def as_rows(result: Rows | Written) -> Rows:
    """Return a statement's result as :class:`Rows`. For a write, these are its RETURNING rows, if
    any."""
    if isinstance(result, Written):
        return Rows((), (), ()) if result.returned is None else result.returned
    return result


def as_written(result: Rows | Written) -> Written:
    """Return a statement's result as :class:`Written`. For a read, no rows are affected, and its
    rows are in ``returned``."""
    return result if isinstance(result, Written) else Written(0, returned=result)


def decoded(body: bytes) -> tuple[Any, bool]:
    """Decode a JSON body. Also return whether it may contain blobs in the form ``{"base64":
    …}``."""
    try:
        return orjson.loads(body), b'"base64"' in body
    except orjson.JSONDecodeError:  # orjson rejects 9e999, which stands for infinity.
        return json.loads(body), True


def _value(cell: Any) -> Value:
    if type(cell) is not dict:
        return cell
    return base64.b64decode(cast("dict[str, str]", cell)[_BLOB])
