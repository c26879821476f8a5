"""The database interface of Python, DB-API 2.0 (PEP 249), on top of the synchronous client.

The first statement begins a transaction, which sees its own writes and ends with ``commit`` or
``rollback``. If others have changed what it has seen, its commit raises :class:`OperationalError`,
and the program has to run it again, as with SERIALIZABLE in other databases (decisions/0038). With
``autocommit=True``, each statement is committed when ``execute`` returns.
"""

from __future__ import annotations

import datetime as dt
import time
from collections.abc import Sequence
from typing import Final

from runtime.client.blocking import Client
from runtime.client.calls import Consistency
from runtime.client.dbapi_connection import Connection, Cursor
from runtime.client.dbapi_errors import (
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    Warning,  # noqa: A004  (PEP 249 names it)
)
from runtime.client.dsn import parsed

__all__ = [
    "BINARY",
    "DATETIME",
    "NUMBER",
    "ROWID",
    "STRING",
    "Binary",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
    "sqlite_version_info",
    "threadsafety",
]

apilevel: Final = "2.0"
threadsafety: Final = 1
"""Threads may share the module, but not a connection, because it has one transaction."""
paramstyle: Final = "qmark"
"""``:name`` works too, with a mapping of arguments."""
sqlite_version_info: Final = (3, 45, 1)
"""The oldest SQLite that a database may have. It comes with rqlite 8.26."""


class _Kind:
    """A type object of PEP 249. It equals the declared types of its columns."""

    def __init__(self, *parts: str) -> None:
        self._parts = parts

    def __eq__(self, declared: object) -> bool:
        if isinstance(declared, _Kind):
            return declared is self
        return isinstance(declared, str) and any(part in declared.upper() for part in self._parts)

    def __hash__(self) -> int:
        return hash(self._parts)


STRING: Final = _Kind("CHAR", "CLOB", "TEXT")
BINARY: Final = _Kind("BLOB", "BINARY")
NUMBER: Final = _Kind("INT", "REAL", "FLOA", "DOUB", "NUM", "DEC", "BOOL")
DATETIME: Final = _Kind("DATE", "TIME")
ROWID: Final = _Kind("INTEGER")

Binary = bytes
Date = dt.date
Time = dt.time
Timestamp = dt.datetime


def DateFromTicks(ticks: float) -> dt.date:  # noqa: N802  (PEP 249 names them)
    return Date(*time.localtime(ticks)[:3])


def TimeFromTicks(ticks: float) -> dt.time:  # noqa: N802
    return Time(*time.localtime(ticks)[3:6])


def TimestampFromTicks(ticks: float) -> dt.datetime:  # noqa: N802
    return Timestamp(*time.localtime(ticks)[:6])


def connect(
    dsn: str | None = None,
    *,
    app: str = "",
    database: str = "",
    key: str = "",
    peers: Sequence[str] = (),
    autocommit: bool = False,
    timeout: float = 40.0,
    consistency: Consistency | None = None,
    create: bool = True,
) -> Connection:
    """Make a connection from a ``dsn`` (:mod:`runtime.client.dsn`) or from its parts. The options
    in a ``dsn`` replace the arguments. This sends nothing yet. ``create``: even a read creates
    the database, if the key may do that. Raises :class:`InterfaceError`."""
    try:
        if dsn is not None:
            where = parsed(dsn)
            app, database, key, peers = where.app, where.database, where.key, where.peers
            autocommit = autocommit if where.autocommit is None else where.autocommit
            timeout = where.timeout or timeout
            consistency = where.consistency or consistency
        client = Client(app, peers, key, timeout=timeout)
    except ValueError as error:
        raise InterfaceError(str(error)) from None
    return Connection(
        client, database, autocommit=autocommit, consistency=consistency, create=create
    )
