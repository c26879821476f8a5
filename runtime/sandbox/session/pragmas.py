"""What each pragma does in a session (https://sqlite.org/pragma.html).

Reading a pragma always works. Setting one that is not listed here has no effect: those configure
storage, which the node manages."""

from __future__ import annotations

from typing import Final

from runtime.common.sql import lexer
from runtime.common.sql.messages import Failure, Request


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


INSPECTING: Final = _names(
    """table_info table_xinfo table_list index_list index_info index_xinfo foreign_key_list
    foreign_key_check integrity_check quick_check"""
)
"""The pragmas that only read, even if they are given an argument."""
_FOR_WRITES: Final = _names(
    """foreign_keys defer_foreign_keys recursive_triggers ignore_check_constraints
    legacy_alter_table"""
)
_FOR_ALL: Final = _names("case_sensitive_like query_only reverse_unordered_selects")
SEMANTIC: Final = _FOR_WRITES | _FOR_ALL
"""The boolean pragmas that change what a connection's statements do. All are off by default, except
``foreign_keys``, whose default is a setting of the database."""
SETTINGS: Final = SEMANTIC | _names(
    """analysis_limit automatic_index busy_timeout cache_size cell_size_check synchronous
    trusted_schema"""
)
"""The pragmas that a client can set, and whose values its session keeps from one request to the
next."""
IRREVERSIBLE: Final = _names("case_sensitive_like reverse_unordered_selects")
"""The pragmas after which a connection cannot be reused, because setting them back does not restore
its behaviour. With any value, ``case_sensitive_like`` registers a LIKE that is not deterministic,
so a schema with LIKE in an index becomes malformed. Under ``reverse_unordered_selects``, SQLite
loads the samples of ``sqlite_stat4`` in the wrong order, and goes on planning with them."""
ANSWERED: Final = {
    "journal_mode": "SELECT 'wal' AS journal_mode",
    "locking_mode": "SELECT 'normal' AS locking_mode",
    "wal_checkpoint": "SELECT 0 AS busy, 0 AS log, 0 AS checkpointed",
}
"""Maps a pragma to the query that runs in its place, whether or not the pragma has a value. The
constant results describe the replica's file, which is in WAL mode."""
ACTIONS: Final = _names("optimize incremental_vacuum wal_checkpoint")
"""The pragmas that do something even without a value, unlike the others, which then only read."""
FORBIDDEN: Final = _names("schema_version temp_store_directory data_store_directory")
_HOW_TO_KEEP: Final = (
    "send it in the same request as the statements that need it (with libSQL's clients, use "
    "migrate() or executeMultiple()), or use a session"
)


def is_on(value: str) -> bool:
    """Interpret a pragma's value as a boolean, as SQLite does."""
    number = value.partition(".")[0]
    return int(number[:9]) != 0 if number.isdecimal() else value.lower() in ("on", "yes", "true")


def forgotten(request: Request, foreign_keys: bool) -> Failure | None:
    """Return an error if a request ends by setting a pragma or creating a temporary object, which
    can only be meant for later requests. Call this if the connection's state ends with the request,
    so that either would be lost. For example, after a lost ``PRAGMA foreign_keys = OFF``, a DELETE
    would delete child rows. ``foreign_keys`` is the database's default."""
    waiting = set(SEMANTIC)
    if request.form.hrana:
        # libSQL's server accepts this pragma on a stream that closes, and ORMs depend on that.
        waiting.remove("foreign_keys")
    is_last = True
    for statement in reversed(request.statements):
        if statement.verb == "pragma":
            name, value = lexer.pragma(statement.sql)
            if value is not None and name in waiting:
                if name != "foreign_keys":
                    harmless = not is_on(value)
                elif is_on(value):
                    harmless = foreign_keys or _has_switched_keys_off(request)
                else:
                    harmless = not foreign_keys
                if not harmless:
                    detail = f"PRAGMA {name} = {value} would be forgotten when this request ends"
                    return Failure("sql-refused", f"{detail}: {_HOW_TO_KEEP}")
                waiting.remove(name)
        elif statement.verb == "create temp" and is_last:
            detail = "a temporary object would be forgotten when this request ends"
            return Failure("sql-refused", f"{detail}: {_HOW_TO_KEEP}")
        elif statement.verb not in lexer.CONTROL:
            if statement.verb in lexer.WRITES:
                break
            waiting -= _FOR_ALL
            is_last = False
    return None


def _has_switched_keys_off(request: Request) -> bool:
    """Return whether this request or its session has switched foreign keys off. If so, a final
    ``PRAGMA foreign_keys = ON`` is taken for the usual end of a script that rebuilds a table, and
    not for a setting that later requests need."""
    settings = [lexer.pragma(step.sql) for step in request.statements if step.verb == "pragma"]
    settings += request.state.pragmas.items() if request.state else ()
    return any(name == "foreign_keys" and value and not is_on(value) for name, value in settings)
