"""What a client's session remembers between its requests: its pragmas and its counters.

Several clients use a connection one after another, and none may see what another has left there.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import apsw

from runtime.common.sql.lexer import literal
from runtime.common.sql.messages import (
    PRAGMA_CHARACTERS,
    State,
)
from runtime.sandbox.session import (
    pragmas,
)
from runtime.sandbox.session.changed_rows import ChangedRows
from runtime.sandbox.session.errors import Failed
from runtime.sandbox.session.executor import Executor
from runtime.sandbox.session.page_cache import PageCache


class SessionState:
    """The pragmas and counters of the client that uses ``db`` now. It replaces SQLite's functions
    that read the counters."""

    def __init__(self, db: Any, executor: Executor, cache: PageCache, changed: ChangedRows) -> None:
        self._db = db
        self._executor = executor
        self._cache = cache
        self._changed = changed
        self.foreign_keys = True
        """Whether foreign keys are enforced in a session that has not set the pragma."""
        self.pragmas: Mapping[str, str] = {}
        """The pragmas that the client has set, with their values. Only :meth:`_note_pragmas` may
        change them."""
        self.has_irreversible_pragma = False
        self.has_own_counters = False
        """Whether the present client has written, so that SQLite's counters are its own."""
        self._defaults: dict[str, str] = {}
        self._state: State | None = None
        self._counters_known = False
        self._total_changes_at_adopt = 0
        for counter in (self.last_insert_rowid, self.changes, self.total_changes):
            db.create_scalar_function(counter.__name__, counter, 0, flags=apsw.SQLITE_INNOCUOUS)

    def adopt(self, state: State | None, *, counters_known: bool = True) -> None:
        """Prepare the connection for the next client, with that client's pragmas and counters.
        ``state`` is None if the client has no session. For ``counters_known``, see
        :attr:`Request.counters_known`."""
        self._counters_known = counters_known
        wanted = {} if state is None else state.pragmas
        # Set defer_foreign_keys again in any case, because SQLite switches it off at each commit,
        # also at that of one of Torpor's own statements.
        if wanted != self.pragmas or "defer_foreign_keys" in wanted:
            for name in self.pragmas:
                self._set_pragma(name, self._defaults[name])
            self._note_pragmas({})
            for name in pragmas.SETTINGS.intersection(wanted):
                self._set_pragma(name, wanted[name])
            self.apply_foreign_keys()
        self._state = state
        self.has_own_counters = False
        self._total_changes_at_adopt = self._db.total_changes()
        self._db.set_last_insert_rowid(0 if state is None else state.last_insert_rowid)

    def reset(self) -> None:
        """Go back to the pragmas and counters with which the present client has begun."""
        self.adopt(self._state)
        self.apply_foreign_keys()

    def state(self) -> State | None:
        """Return the state that the client must send with its next request, or None if it has no
        session."""
        if self._state is None:
            return None
        counters = self.last_insert_rowid(), self.changes(), self.total_changes()
        return State(dict(self.pragmas), *counters)

    def _set_pragma(self, name: str, value: str) -> None:
        self.remember_pragma(name, value)
        if name != "foreign_keys":
            self._db.execute(f"PRAGMA {name} = {literal(value.replace(chr(0), ''))}").fetchall()

    def remember_pragma(self, name: str, value: str) -> None:
        """Note a pragma that the client is about to set. Raises :class:`Failed`."""
        if len(value) > PRAGMA_CHARACTERS:
            detail = f"the value of PRAGMA {name} may have {PRAGMA_CHARACTERS} characters"
            raise Failed("sql-refused", detail)
        if name == "cache_size":
            self._cache.shrink()  # A later shrink would overwrite this value.
        if name not in self._defaults:
            rows = self._db.execute(f"PRAGMA {name}").fetchall()
            self._defaults[name] = str(rows[0][0]) if rows else "0"
        self._note_pragmas({**self.pragmas, name: value})
        self.has_irreversible_pragma |= name in pragmas.IRREVERSIBLE

    def _note_pragmas(self, values: Mapping[str, str]) -> None:
        """Replace :attr:`pragmas`, and with them the statements that the client finds prepared. An
        INSERT that was prepared under ``defer_foreign_keys``, for example, would fail for the next
        client without undoing its row."""
        self.pragmas = values
        self._executor.settings = hash(frozenset(values.items())) if values else 0

    def apply_foreign_keys(self) -> None:
        """Switch foreign keys on or off, as the client's pragma or else the default says."""
        value = self.pragmas.get("foreign_keys")
        enabled = self.foreign_keys if value is None else pragmas.is_on(value)
        self._db.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, int(enabled))

    def forget_deferral(self) -> None:
        """Forget ``defer_foreign_keys`` if SQLite has switched it off. It does so at each commit,
        but a statement that touches no table commits nothing."""
        if self._db.execute("PRAGMA defer_foreign_keys").fetchall() == [(0,)]:
            remaining = dict(self.pragmas)
            del remaining["defer_foreign_keys"]
            self._note_pragmas(remaining)

    # Replacements for SQLite's functions of the same names. Clients use a connection one after
    # another, so SQLite's own counters would show one client's writes to the next.

    def last_insert_rowid(self) -> int:
        rowid: int = self._db.last_insert_rowid()
        if not (rowid or self.has_own_counters or self._changed.tables):
            self._remembered("last_insert_rowid")
        return rowid

    def changes(self) -> int:
        if self.has_own_counters or self._changed.nested:
            return self._db.changes()
        return self._remembered("changes").changes

    def total_changes(self) -> int:
        state = self._state if self.has_own_counters else self._remembered("total_changes")
        return (
            self._db.total_changes()
            - self._total_changes_at_adopt
            + (state.total_changes if state else 0)
        )

    def _remembered(self, function: str) -> State:
        if self._state is None or (self._executor.runs_client_sql and not self._counters_known):
            raise Failed(
                "sql-refused",
                f"{function}() does not know of earlier requests: send it in the same request or "
                "transaction as the write, or use the count and the row id in the write's result",
            )
        return self._state
