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
    """A larger write-ahead log gets a snapshot that copies the whole database; 0 means never."""

    @property
    def cache_bytes(self) -> int:
        """The most that the page caches of one database get in addition to ``memory_bytes``."""
        return self.memory_bytes // 4

    @property
    def worker_cache_bytes(self) -> int:
        """The most that the page caches of all databases get together."""
        return self.memory_bytes // 2

    @property
    def scratch_bytes(self) -> int:
        """The limit for the temporary files of one connection; 0 means no limit. VACUUM needs the
        most, because it has a copy of the database, a journal and the written pages."""
        return 4 * self.database_bytes
