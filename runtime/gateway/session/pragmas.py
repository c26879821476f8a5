"""What each pragma does in a session (https://sqlite.org/pragma.html).

Reading a pragma always works. Setting one that is not listed here has no effect: those are about
storage, which is the business of the node.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from runtime.gateway.session.errors import Failed
from runtime.gateway.sql import lexer
from runtime.gateway.sql.messages import Statement


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


INSPECTING: Final = _names(
    """table_info table_xinfo table_list index_list index_info index_xinfo foreign_key_list
    foreign_key_check integrity_check quick_check"""
)
"""These only read, whatever their argument is."""
_FOR_WRITES: Final = _names(
    """foreign_keys defer_foreign_keys recursive_triggers ignore_check_constraints
    legacy_alter_table"""
)
_FOR_ALL: Final = _names("case_sensitive_like query_only reverse_unordered_selects")
SEMANTIC: Final = _FOR_WRITES | _FOR_ALL
"""Switches of the connection that change what statements do. All but ``foreign_keys`` begin off."""
SETTINGS: Final = SEMANTIC | _names(
    """analysis_limit automatic_index busy_timeout cache_size cell_size_check synchronous
    trusted_schema"""
)
"""The pragmas that a session remembers."""
ANSWERED: Final = {
    "journal_mode": "SELECT 'wal' AS journal_mode",
    "locking_mode": "SELECT 'normal' AS locking_mode",
    "wal_checkpoint": "SELECT 0 AS busy, 0 AS log, 0 AS checkpointed",
}
"""These answer for the replica's file, with or without a value."""
ACTIONS: Final = _names("optimize incremental_vacuum wal_checkpoint")
"""These act although they have no value."""
FORBIDDEN: Final = _names("schema_version temp_store_directory data_store_directory")
_HOW_TO_KEEP: Final = "send it in the same request as the statements that need it, or use a session"


def is_on(value: str) -> bool:
    """A value as SQLite reads a boolean."""
    number = value.partition(".")[0]
    return int(number[:9]) != 0 if number.isdecimal() else value.lower() in ("on", "yes", "true")


def check_nothing_is_forgotten(statements: Sequence[Statement], foreign_keys: bool) -> None:
    """Raises :class:`Failed` if a request without a session ends with something that is meant for
    later requests. After a lost ``PRAGMA foreign_keys = OFF``, DROP TABLE would delete child rows.
    ``foreign_keys``: the database's default."""
    waiting = set(SEMANTIC)
    last = True
    for statement in reversed(statements):
        if statement.verb == "pragma":
            name, value = lexer.pragma(statement.sql)
            if value is not None and name in waiting:
                if is_on(value) != (name == "foreign_keys" and foreign_keys):
                    detail = f"PRAGMA {name} = {value} would be forgotten when this request ends"
                    raise Failed("sql-refused", f"{detail}: {_HOW_TO_KEEP}")
                waiting.remove(name)
        elif statement.verb == "create temp" and last:
            detail = "a temporary object would be forgotten when this request ends"
            raise Failed("sql-refused", f"{detail}: {_HOW_TO_KEEP}")
        elif statement.verb not in lexer.CONTROL:
            if statement.verb in lexer.WRITES:
                return
            waiting -= _FOR_ALL
            last = False
