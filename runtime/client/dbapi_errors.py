"""The exceptions of DB-API 2.0 (PEP 249), and which failed call raises which one.

Each keeps the gateway's report in ``problem``. So code that catches a DB-API exception can still
find out whether a write may have happened.
"""

from __future__ import annotations

from typing import Final

from runtime.client.errors import (
    Problem,
    Refused,
    ServerFailed,
    SQLError,
    SQLRefused,
    TooLarge,
    TorporError,
)


class Warning(Exception):  # noqa: A001  (PEP 249 names it)
    """Part of PEP 249; never raised."""


class Error(Exception):
    """The base of all exceptions of this module."""

    problem: Problem | None = None
    """What the gateway reported; None when it was not asked."""

    @property
    def may_have_committed(self) -> bool:
        return self.problem is not None and self.problem.may_have_committed


class InterfaceError(Error):
    """This module was used in a wrong way, such as with a closed cursor or a value that SQLite
    cannot store."""


class DatabaseError(Error):
    pass


class DataError(DatabaseError):
    """The request or its result is larger than the gateway allows."""


class OperationalError(DatabaseError):
    """No gateway was reached, the answer did not come in time, the key is not valid, the database
    is full or not there, or the outcome of a write is not known."""


class IntegrityError(DatabaseError):
    """The statement would break a constraint."""


class InternalError(DatabaseError):
    """The gateway or the database's storage failed, or the outcome of a commit is not known."""


class ProgrammingError(DatabaseError):
    """The statement is wrong: not SQL, an unknown table, or a wrong number of arguments."""


class NotSupportedError(DatabaseError):
    """The gateway does not allow this statement, or cannot do what a method asks."""


_CONSTRAINTS: Final = ("constraint failed", "datatype mismatch")


def translated(error: TorporError, otherwise: type[Error] = OperationalError) -> Error:
    """The DB-API exception for a failed call."""
    match error:
        case SQLError() if any(words in error.detail.lower() for words in _CONSTRAINTS):
            kind = IntegrityError
        case SQLRefused():
            kind = NotSupportedError
        case TooLarge():
            kind = DataError
        case ServerFailed():
            kind = InternalError
        case SQLError():
            kind = ProgrammingError
        case Refused() if error.status not in (401, 403, 404) and error.type != "quota-reached":
            kind = ProgrammingError
        case _:
            kind = otherwise
    made = kind(str(error))
    made.problem = error.problem
    return made
