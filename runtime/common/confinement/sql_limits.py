"""The limits on SQL that a node gives to its workers, and that they pass on to their sandboxes."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

DEPTH: Final = 1_000
"""How deeply an expression may be nested. This is SQLite's default (SQLITE_MAX_EXPR_DEPTH)."""
PARAMETERS: Final = 32_766
"""The most parameters of a statement. This is SQLite's default (SQLITE_MAX_VARIABLE_NUMBER)."""


class Limits(Struct, frozen=True):
    """The limits of every sandbox of a worker. Sizes are in bytes."""

    rows: int
    """The most rows in one result."""
    result_bytes: int
    """The largest total size of one request's results, as JSON."""
    memory_bytes: int
    database_bytes: int
    """The largest size of a database file; 0 means no limit."""
    scratch: str = ""
    """The directory for temporary files. If it is empty, a sandbox keeps them in memory."""
    keep_free: int = 0
    """The space that temporary files must leave free on their disk."""
    largest_incremental: int = 0
    """The size of the largest write-ahead log for which rqlited takes an incremental Raft snapshot.
    With a larger one, the snapshot copies the whole database. 0 means no limit."""
    double_quoted_strings: bool = False
    """Whether a name in double quotes that is not a column is a string, as it is in SQLite."""

    @property
    def cache_bytes(self) -> int:
        """The most memory that the SQLite page caches of one database may get in addition to
        ``memory_bytes``."""
        return self.memory_bytes // 4

    @property
    def worker_cache_bytes(self) -> int:
        """The most additional memory that the SQLite page caches of all databases in one worker may
        get together."""
        return self.memory_bytes // 2

    @property
    def scratch_bytes(self) -> int:
        """The limit for the temporary files of one connection; 0 means no limit. VACUUM needs the
        most, because it has a copy of the database, a journal and the written pages."""
        return 4 * self.database_bytes
