"""Reads once from the file of a sleeping database.

The file must stay as it is, and an answer from it must be right (F53, P34). So these rules hold:

- The file is open for reading alone. SQLite takes no lock, creates or writes nothing beside it, and
  leaves its times unchanged.
- Before the first byte is read *and* after the last one, the file must be the one that the node saw
  at the clean stop, with an empty WAL. An immutable reader of a file that is being written sees
  torn pages without any error, so in that case its result is thrown away.
- Rows, bytes and memory are limited here. The time is limited by whoever runs the process.
- When the copy gives no answer, or an SQL error, rqlited has to answer instead.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Final

import apsw
from attrs import frozen

from runtime.gateway.sql import allowed as sql_allowed
from runtime.gateway.untrusted.sealed_values import Inexact, Table

HEAP_BYTES: Final = 64 << 20
"""The most memory that SQLite may take for one read. Sorts happen in memory, since a reader can
write no files."""
_VALUE_BYTES: Final = 16
"""What each value counts in addition to its text or bytes."""


@frozen
class Stamp:
    """The attributes of a file that change when it is written, and stay the same when it is
    read."""

    inode: int
    size: int
    modified: int
    changed: int

    @classmethod
    def of(cls, file: str | int) -> Stamp:
        """Of a file with this path, or open with this number. Raises OSError."""
        found = os.stat(file)  # noqa: PTH116 (a Path has no number)
        return cls(found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns)


@frozen
class Copy:
    """A sealed copy."""

    file: int
    """The number under which it is open."""
    path: str
    stamp: Stamp
    """Its attributes after the clean stop."""


@frozen
class Bounds:
    """The limits for one read."""

    rows: int
    result_bytes: int


class Unreadable(Exception):
    """The copy gave no answer that can be trusted, so the query goes the ordinary way. The text is
    for the log."""


class TooLarge(Exception):
    """The result has more bytes than allowed."""


class TooMany(Exception):
    """The result has more rows than allowed."""


class _File:
    """An open file as SQLite reads it. It says that nobody writes to it, so SQLite asks for no lock
    and for no other file."""

    def __init__(self, number: int) -> None:
        self._number = number

    def xRead(self, amount: int, offset: int) -> bytes:  # noqa: N802 (apsw's names)
        return os.pread(self._number, amount, offset)

    def xFileSize(self) -> int:  # noqa: N802
        return os.fstat(self._number).st_size

    def xDeviceCharacteristics(self) -> int:  # noqa: N802
        return apsw.SQLITE_IOCAP_IMMUTABLE

    def xSectorSize(self) -> int:  # noqa: N802
        return 4096

    def xFileControl(self, _operation: int, _pointer: int) -> bool:  # noqa: N802
        return False

    def xClose(self) -> None:  # noqa: N802
        """Whoever has opened the file closes it."""


class _Files(apsw.VFS):
    """Gives SQLite files that are open already: their names are their numbers."""

    def __init__(self) -> None:
        super().__init__(_FILES, "")

    def xFullPathname(self, name: str) -> str:  # noqa: N802
        return name

    def xOpen(self, name: Any, flags: list[int]) -> Any:  # noqa: N802
        flags[1] = apsw.SQLITE_OPEN_READONLY
        return _File(int(name.filename()))


_FILES: Final = "open files"
_files: Final = _Files()


def read(copy: Copy, sql: str, args: list[Any] | dict[str, Any], bounds: Bounds) -> dict[str, Any]:
    """One result in rqlited's format. Raises :class:`Unreadable`, :class:`TooLarge`,
    :class:`TooMany`."""
    check(copy)
    try:
        connection = _open(copy, bounds)
        try:
            result = _read(connection, sql, args, bounds)
        finally:
            connection.close(True)
    except (apsw.Error, Inexact, TypeError, OverflowError, UnicodeError) as error:
        raise Unreadable(f"{type(error).__name__}: {error}") from error
    check(copy)
    return result


def check(copy: Copy) -> None:
    """Make sure that the file is as the node saw it."""
    try:
        unfolded = Path(f"{copy.path}-wal").stat().st_size
    except FileNotFoundError:
        unfolded = 0
    if Stamp.of(copy.file) != copy.stamp or unfolded:
        raise Unreadable("it is not the file any more that the clean stop left")


def _open(copy: Copy, bounds: Bounds) -> apsw.Connection:
    connection = apsw.Connection(str(copy.file), flags=apsw.SQLITE_OPEN_READONLY, vfs=_FILES)
    connection.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 1)
    connection.config(apsw.SQLITE_DBCONFIG_TRUSTED_SCHEMA, 0)
    connection.limit(apsw.SQLITE_LIMIT_LENGTH, bounds.result_bytes)
    connection.limit(apsw.SQLITE_LIMIT_ATTACHED, 0)
    connection.limit(apsw.SQLITE_LIMIT_WORKER_THREADS, 0)
    settings: Any = connection.cursor()  # apsw's own hints name a class that Python 3.11 has not
    settings.execute("PRAGMA temp_store = MEMORY")
    connection.authorizer = _authorize
    return connection


def _read(
    connection: apsw.Connection, sql: str, args: list[Any] | dict[str, Any], bounds: Bounds
) -> dict[str, Any]:
    described: list[tuple[str, str | None]] = []

    def before(cursor: apsw.Cursor, _sql: str, _bindings: Any) -> bool:
        described[:] = [
            (name, declared) for name, declared in cursor.get_description()
        ]  # also when no row comes
        return True

    cursor: Any = connection.cursor()
    cursor.exec_trace = before
    table: Table | None = None
    size = 0
    for row in cursor.execute(sql, args, can_cache=False):
        table = table or Table(described)
        size += sum(
            len(value) if isinstance(value, str | bytes) else 0 for value in row
        ) + _VALUE_BYTES * len(row)
        if len(table.rows) >= bounds.rows:
            raise TooMany(f"more than {bounds.rows} rows are not returned: use LIMIT")
        if size > bounds.result_bytes:
            raise TooLarge(f"more than {bounds.result_bytes} bytes: use LIMIT")
        table.add(row)
    return (table or Table(described)).result


def _authorize(
    operation: int, first: str | None, second: str | None, _database: str | None, _by: str | None
) -> int:
    """Allow only what a read needs. The statement was already vetted as a read, so this is a second
    defence. A function that rqlited does not have, or that depends on the connection, is denied, so
    that rqlited answers it."""
    if operation in _READS:
        return apsw.SQLITE_OK
    if operation == apsw.SQLITE_FUNCTION and second in _FUNCTIONS:
        return apsw.SQLITE_OK
    if (
        operation == apsw.SQLITE_PRAGMA
        and first is not None
        and first.lower() in sql_allowed.PRAGMAS_WITH_ARGUMENT
    ):
        return apsw.SQLITE_OK
    return apsw.SQLITE_DENY


_READS: Final = frozenset({apsw.SQLITE_SELECT, apsw.SQLITE_READ, apsw.SQLITE_RECURSIVE})
_FUNCTIONS: Final = frozenset(
    """
    -> ->> abs avg char coalesce concat concat_ws count cume_dist current_date current_time
    current_timestamp date datetime dense_rank first_value format glob group_concat hex
    ifnull instr iif json json_array json_array_length json_error_position json_extract
    json_group_array json_group_object json_insert json_object json_patch json_quote
    json_remove json_replace json_set json_type json_valid jsonb jsonb_array jsonb_extract
    jsonb_group_array jsonb_group_object jsonb_insert jsonb_object jsonb_patch jsonb_remove
    jsonb_replace jsonb_set julianday lag last_value lead length like likelihood likely
    lower ltrim max min nth_value ntile nullif octet_length percent_rank printf quote rank replace
    round row_number rtrim sign strftime string_agg substr substring sum time
    timediff total trim typeof unhex unicode unixepoch unlikely upper zeroblob
    """.split()  # noqa: SIM905 (a list would take a line for each)
)
"""What rqlited's SQLite has, too, and what gives the same result on every connection. Ours has more
functions, such as ``sqrt``. Full-text search is left to rqlited."""
