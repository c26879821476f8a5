"""Applies the pending migrations of a hibernating database to pages that are never replicated, so
that a read need not wake the database.

The attempt is abandoned if their result may vary (:mod:`runtime.sandbox.migrations.provisional`),
and also if they fail, or exceed a quota or a budget of work.

See ``specs/design/migrations.md#reads-without-a-wake``.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Any, Final

import msgspec
from attrs import define

from runtime.common.confinement.sql_limits import Limits
from runtime.common.pages.layout import PAGE
from runtime.common.pages.wal_view import Borrowed
from runtime.common.sql.messages import SandboxJob, Statement, decode
from runtime.common.sql.plans import Plan
from runtime.sandbox.inner import Written
from runtime.sandbox.migrations.provisional import ProvisionalConnection
from runtime.sandbox.session.connection import Connection

WRITTEN_BYTES: Final = 4 << 20
"""The most that the migrations may write. The sandbox keeps these pages in its memory."""
STEPS: Final = 500
"""The most work that the migrations may take. A step is a statement, or the instructions between
two calls of SQLite's progress handler. Either takes about half a millisecond, so the budget is less
than the CPU time of a wake. Unlike a time, it gives the same verdict on every machine."""
_TEMPORARY_BYTES: Final = 4 * WRITTEN_BYTES
"""The limit for temporary files. It ends a single instruction that writes much, such as the one
that drops a large table."""


class _Abandoned(Exception):
    """The migrations cannot be applied without a wake."""


@define
class _Migrated:
    """The result of an attempt."""

    pages: Written
    hidden: set[str]
    """The lower-case names of the tables whose rows will differ after the real migration."""
    grown_to: int
    """The bytes that the database uses afterwards, or 0 if the migrations have taken no pages."""


class _Attempt(ProvisionalConnection):
    """A connection that raises :class:`_Abandoned` as soon as it has exceeded its budget."""

    def __init__(self, files: Sequence[int], limits: Limits, plan: Plan) -> None:
        super().__init__(Borrowed(files), limits, plan)
        self._scratch.max_bytes = _TEMPORARY_BYTES
        self._steps = 0

    def apply(self, number: int, database: str, deadline: float) -> _Migrated:
        self.deadline = deadline
        self.refresh()
        self.adopt(None)
        self.file.writable = True
        self.apply_pending(self.migrator(), number, database)
        grown_to = self.file.pages_in_use * PAGE if self.file.growth > 0 else 0
        return _Migrated(self.file.written(), self.varying_tables, grown_to)

    def run(self, statement: Statement, *arguments: Any, **options: Any) -> Any:
        result = super().run(statement, *arguments, **options)
        self._take_step()
        return result

    def _on_progress(self) -> bool:
        self._take_step()
        return super()._on_progress()

    def _take_step(self) -> None:
        self._steps += 1
        if self._steps > STEPS or self.file.written_bytes > WRITTEN_BYTES:
            raise _Abandoned


@define
class PendingMigrations:
    """Lets the connections of one sandbox read its database as if it were migrated. It keeps the
    result of the last attempt, because one page of an application makes many reads."""

    _limits: Limits
    _attempted: tuple[int | None, bytes] | None = None
    """The database's head and the encoded migration of the last attempt."""
    _migrated: _Migrated | None = None

    def show(self, connection: Connection, job: SandboxJob, schema: tuple[int, str]) -> None:
        """Have the connection show its database with ``schema``, by applying the job's migration,
        if that needs no wake. Otherwise the database stays behind."""
        migration = job.migration
        if self._attempted != (connection.file.head, migration):
            self._attempted = connection.file.head, migration
            self._migrated = None
            statement = decode(migration, Statement)
            plan, number, database = msgspec.convert(statement.args, tuple[Plan, int, str])
            attempt = _Attempt(connection.files, self._limits, plan)
            # Whatever goes wrong here, the real migration meets it again, and reports it.
            with closing(attempt), suppress(Exception):
                self._migrated = attempt.apply(number, database, connection.deadline)
        if self._migrated is not None and not 0 < job.max_size < self._migrated.grown_to:
            connection.show(self._migrated.pages, schema)
            connection.hide(self._migrated.hidden)
