"""A Django connection that writes Torpor's SQL, but to a database in memory."""

# Django carries no annotations.
# pyright: basic, reportGeneralTypeIssues=false, reportOptionalMemberAccess=false, reportArgumentType=false

from __future__ import annotations

import sqlite3
from collections.abc import Generator
from contextlib import closing, contextmanager
from datetime import date, datetime
from pathlib import Path
from typing import Any, Final

from django.db.backends.sqlite3 import base as sqlite
from django.utils import timezone

from torpor import recorder
from torpor.django import base, diagnosis

_SAME_FOR_ALL: Final = (dict, list, str, bytes, int, timezone.now, datetime.now, date.today)
"""The functions that may be the default of a field which a recorded migration fills."""


class _RecordingCursor(sqlite.SQLiteCursorWrapper, recorder.Cursor):
    """Converts Django's placeholders, and then records the statement."""


class _SchemaEditor(diagnosis.SchemaEditor):
    def execute(self, sql: Any, params: Any = ()) -> None:
        # Django defers some statements until a migration's operations have ended.
        with self.connection.recording(is_on=self.connection.is_in_migration):
            super().execute(sql, params)

    def effective_default(self, field: Any) -> Any:
        if field.has_default() and callable(field.default) and field.default not in _SAME_FOR_ALL:
            self.connection.object_to(f"calls a function for the default of {field.name}")
        return super().effective_default(field)


class Scratch(base.DatabaseWrapper):
    """A copy of the SQLite ``file``, in place of the connection ``real``.

    It records until it has an ``obstacle``, which says why a tenant might need other statements.
    From then on it is an ordinary database."""

    Database = sqlite3
    SchemaEditorClass = _SchemaEditor

    def __init__(self, real: Any, file: Path, obstacle: str) -> None:
        super().__init__(real.settings_dict, real.alias)
        self.obstacle = obstacle
        self.is_in_migration = False
        self._is_recording = False
        self.recorder = recorder.Recorder(detect_types=sqlite3.PARSE_DECLTYPES)
        self.recorder.autocommit = sqlite3.LEGACY_TRANSACTION_CONTROL
        with closing(sqlite3.connect(file)) as source:
            source.backup(self.recorder)

    def object_to(self, obstacle: str) -> None:
        self.obstacle = self.obstacle or obstacle

    @contextmanager
    def recording(self, *, is_on: bool) -> Generator[None]:
        """Switch the recording on or off within this block."""
        was_on = self._is_recording
        self._switch(is_on=is_on)
        try:
            yield
        finally:
            self._switch(is_on=was_on)

    def _switch(self, *, is_on: bool) -> None:
        if self._is_recording:
            self.object_to(self.recorder.dependency)
        self.recorder.dependency = ""
        self._is_recording = is_on

    def rows(self, sql: str) -> list[tuple[Any, ...]]:
        """Return the rows of a query, which is not recorded."""
        return sqlite3.Cursor(self.recorder).execute(sql).fetchall()

    def create_cursor(self, name: str | None = None) -> Any:
        if self._is_recording and not self.obstacle:
            return self.recorder.cursor(_RecordingCursor)
        return sqlite.SQLiteCursorWrapper(self.recorder)

    def get_new_connection(self, conn_params: dict[str, Any]) -> Any:
        return self.recorder

    def ensure_connection(self) -> None:
        sqlite.DatabaseWrapper.ensure_connection(self)

    def _savepoint(self, sid: str) -> None:
        sqlite.DatabaseWrapper._savepoint(self, sid)

    def _close(self) -> None:
        """Keep the database, also if a migration closes its connection."""
