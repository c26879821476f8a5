"""The exceptions of DB-API 2.0 (PEP 249), and which failed call raises which one.

Each keeps the gateway's report in ``problem``. So code that catches a DB-API exception can still
find out whether a write may have happened.
"""

from __future__ import annotations

import sqlite3
from typing import Final

from torpor.errors import (
    Conflict,
    MayHaveCommitted,
    Problem,
    ServerFailed,
    SQLRefused,
    TooLarge,
    TorporError,
)


class Warning(Exception):  # noqa: A001  (PEP 249 names it)
    """Part of PEP 249; never raised."""


class Error(Exception):
    """The base of all exceptions of this module."""

    problem: Problem | None = None
    """The problem of the failed call that has caused this error, or None if the driver has raised
    the error without such a call."""
    sqlite_errorname: str | None = None
    """SQLite's extended result code, such as ``SQLITE_CONSTRAINT_UNIQUE``. A transaction conflict
    has ``SQLITE_BUSY``. It is None if SQLite has no code for the error."""
    sqlite_errorcode: int | None = None

    @property
    def may_have_committed(self) -> bool:
        return self.problem is not None and self.problem.may_have_committed


class InterfaceError(Error):
    """The address or the options of a connection are wrong."""


class DatabaseError(Error):
    """The base of all errors that concern the database rather than the driver. This class itself is
    raised if SQLite reports that the database is corrupt."""


class DataError(DatabaseError):
    """The request or its result is larger than the gateway allows."""


class OperationalError(DatabaseError):
    """A call has failed for a reason that has no more specific class. For example, SQLite cannot
    run the statement (syntax, an unknown table), the transaction was rolled back, no gateway
    answered, the key is not valid, or the database is full or missing."""


class IntegrityError(DatabaseError):
    """The statement would break a constraint, or SQLite reports a datatype mismatch."""


class InternalError(DatabaseError):
    """The gateway or the database's storage failed, or the outcome of a write is not known."""


class ProgrammingError(DatabaseError):
    """The program has used the interface wrongly. For example, the arguments do not fit the
    statement, ``execute`` got several statements, or the cursor or connection is closed."""


class NotSupportedError(DatabaseError):
    """The gateway does not allow this statement, or the statement uses a Python function, which the
    server cannot call."""


_BY_CODE: Final[dict[str, type[Error]]] = {
    "CONSTRAINT": IntegrityError,
    "MISMATCH": IntegrityError,
    "TOOBIG": DataError,
    "RANGE": ProgrammingError,
    "INTERNAL": InternalError,
    "CORRUPT": DatabaseError,
}
"""The classes that sqlite3 raises, by primary result code. All others are operational errors."""
_HOW_TO_WAIT: Final = (
    "; to wait for other writers instead, make the first read with_for_update() or "
    "select_for_update(), or add transaction_mode=immediate to the URL"
)


def translated(error: TorporError) -> Error:
    """The DB-API exception for a failed call."""
    code = "SQLITE_BUSY" if isinstance(error, Conflict) else error.code
    match error:
        # These must not become an OperationalError. After that error, programs run their
        # transaction again, which could repeat a write that has committed.
        case MayHaveCommitted() | ServerFailed():
            kind = InternalError
        case SQLRefused():
            kind = NotSupportedError
        # For a statement that is nested too deeply, sqlite3 raises an OperationalError.
        case TooLarge() if error.limit != "depth":
            kind = DataError
        case _:
            primary = (code or "").removeprefix("SQLITE_").partition("_")[0]
            kind = _BY_CODE.get(primary, OperationalError)
    # An error of SQLite keeps its exact message, because programs compare that text.
    message = error.detail if error.type == "sql-error" else str(error)
    exception = kind(message + _HOW_TO_WAIT if error.code == "SQLITE_BUSY_SNAPSHOT" else message)
    exception.problem = error.problem
    exception.sqlite_errorname = code
    exception.sqlite_errorcode = getattr(sqlite3, code or "", None)
    return exception
