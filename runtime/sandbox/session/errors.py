"""Maps SQLite's errors to problem types, and says which of them abort a transaction."""

from __future__ import annotations

from typing import Final

import apsw

from runtime.common.pages.vfs import NoRoom
from runtime.common.sql.messages import Failure

TIMEOUT: Final = Failure(
    "query-timeout", "the statement was ended by its timeout", "SQLITE_INTERRUPT"
)
NO_MEMORY: Final = Failure(
    "limit-exceeded",
    "it needs more memory than gateway.max_session_memory allows: do less at a time",
    "SQLITE_NOMEM",
)
_LIMIT_BY_TEXT: Final = (
    ("Expression tree is too large", "depth"),
    ("Recursion limit", "depth"),
    ("parser stack overflow", "depth"),
    ("too many SQL variables", "parameters"),
)
_READ_ONLY_TABLE: Final = (" may not be modified", " may not be dropped", " may not be altered")


class Failed(Exception):
    """A statement has failed. Its transaction goes on, unless SQLite has rolled it back."""

    def __init__(self, type: str, detail: str, code: str = "", limit: str = "") -> None:
        self.failure = Failure(type, detail, code, limit)
        super().__init__(self.failure.detail)


class Aborted(Failed):
    """A statement has failed, and everything that is not replicated yet has to be discarded."""


class NeedsLock(Exception):
    """The statement would write, but the session does not hold the write lock or is read-only. The
    statement has had no effect."""


def no_room(error: NoRoom) -> Failure:
    if error.disk:
        return Failure("storage-low", str(error), "SQLITE_FULL")
    return Failure("quota-reached", f"{error} (four times database.max_size)", "SQLITE_FULL")


def failed(error: apsw.Error) -> Failed:
    """Translate an SQLite error into the client's error."""
    text = str(error)
    if isinstance(error, apsw.BindingsError):
        return Failed("sql-error", text, "SQLITE_RANGE")
    number: int = getattr(error, "extendedresult", apsw.SQLITE_ERROR)
    names = apsw.mapping_extended_result_codes, apsw.mapping_result_codes
    code = str(names[0].get(number) or names[1].get(number & 0xFF, ""))
    if isinstance(error, apsw.InterruptError):
        return Failed(TIMEOUT.type, TIMEOUT.detail, code)
    if isinstance(error, apsw.NoMemError):
        return Aborted(NO_MEMORY.type, NO_MEMORY.detail, code)
    if isinstance(error, apsw.FullError):
        return Failed("quota-reached", f"{text}: it would grow beyond database.max_size", code)
    if code in ("SQLITE_CORRUPT", "SQLITE_NOTADB") or isinstance(error, apsw.IOError):
        return Failed("storage-failed", text, code)
    if code == "SQLITE_ERROR" and text.endswith(_READ_ONLY_TABLE):
        return Failed("sql-refused", text, code)
    for beginning, limit in _LIMIT_BY_TEXT:
        if text.startswith(beginning):
            return Failed("too-large", text, code, limit)
    return Failed("sql-error", text, code)
