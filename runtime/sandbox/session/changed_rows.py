"""Notes what the current statement has changed, for the counters that clients see, and passes each
changed row on to :class:`Effects`."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

import apsw

from runtime.sandbox.session.effects import Effects


class ChangedRows:
    """Installs itself as a connection's preupdate hook, and tracks the changes of rows in the main
    schema."""

    def __init__(self, db: Any, effects: Effects) -> None:
        self._db = db
        self.recorders = [effects]
        """The :class:`Effects` to which each changed row is passed."""
        self.reset()
        db.preupdate_hook(self._on_change)

    def reset(self) -> None:
        """Forget the previous statement's changes, before the next statement runs."""
        self.tables: set[str] = set()
        """The tables in which the statement has changed rows."""
        self.targets: set[str] = set()
        """The tables that the statement has changed directly, and not through a trigger or a
        foreign key. An empty name stands for any temporary table."""
        self.nested = False
        """Whether a trigger or the action of a foreign key has changed rows during the
        statement."""
        self.inserted: int | None = None
        """The row id of the last row that the statement has inserted directly, and not through a
        trigger."""

    @contextmanager
    def ignored(self) -> Generator[None]:
        """Remove the preupdate hook within the ``with`` block, so that changes are not tracked.
        That makes large writes to temporary tables faster."""
        self._db.preupdate_hook(None)
        try:
            yield
        finally:
            self._db.preupdate_hook(self._on_change)

    def _on_change(self, change: Any) -> None:
        if change.database_name != "main":
            self.targets.add("")
            return
        for recorder in self.recorders:
            recorder.note(change)
        table = change.table_name
        self.tables.add(table)
        if change.depth:
            self.nested = True
            return
        self.targets.add(table)
        if change.opcode == apsw.SQLITE_INSERT:
            self.inserted = change.rowid_new
