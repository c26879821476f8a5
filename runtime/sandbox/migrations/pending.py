"""Applies the pending migrations of a hibernating database to pages that are never replicated, so
that a read need not wake the database.

The read must get the rows that the real migration will store later. So the attempt is abandoned if
a migration uses the clock or randomness, and also if it fails, or exceeds a quota or a budget
of work.

See ``specs/design/migrations.md#reads-without-a-wake``.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Any, Final

import apsw
import msgspec
from attrs import define

from runtime.common.confinement.sql_limits import Limits
from runtime.common.pages.layout import PAGE
from runtime.common.pages.wal_view import Borrowed
from runtime.common.sql.messages import SandboxJob, Statement, decode
from runtime.common.sql.plans import Plan
from runtime.sandbox.inner import Written
from runtime.sandbox.migrations import tool_tables
from runtime.sandbox.migrations.connection import MigratingConnection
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
_VARYING_FUNCTIONS: Final = {"random": 0, "randomblob": 1, "sqlite_version": 0}
"""The functions whose results the real migration might not get again, each with its number of
arguments. Those for dates are not listed, because only some of their calls read the clock."""


class _Abandoned(Exception):
    """The migrations cannot be applied without a wake."""


def _abandon(*_: object) -> None:
    raise _Abandoned


@define
class _Migrated:
    """The result of an attempt."""

    pages: Written
    hidden: set[str]
    """The lower-case names of the tables whose rows will differ after the real migration."""
    grown_to: int
    """The bytes that the database uses afterwards, or 0 if the migrations have taken no pages."""


class _Attempt(MigratingConnection):
    """A connection that applies migrations once, and raises :class:`_Abandoned` as soon as their
    result may differ from that of the real migration, or they have exceeded their budget."""

    def __init__(self, files: Sequence[int], limits: Limits, plan: Plan) -> None:
        super().__init__(Borrowed(files), limits)
        self._scratch.max_bytes = _TEMPORARY_BYTES
        self._steps = 0
        self._tool_tables = tool_tables.names(plan)
        self._statements = {sql for migration in plan.migrations for sql in migration.statements}
        # A function is replaced, instead of denied by the authorizer, which misses the defaults of
        # columns. SQLite cannot bring a built-in one back, so the read needs another connection.
        for name, arguments in _VARYING_FUNCTIONS.items():
            self._db.create_scalar_function(name, _abandon, arguments, flags=apsw.SQLITE_INNOCUOUS)

    def apply(self, migration: Statement, deadline: float) -> _Migrated:
        self.deadline = deadline
        self.refresh()
        self.adopt(None)
        self.file.writable = True
        self._migrate(migration)
        grown_to = self.file.pages_in_use * PAGE if self.file.growth > 0 else 0
        return _Migrated(self.file.written(), self._varying_tables(), grown_to)

    def _varying_tables(self) -> set[str]:
        """Most migration tools store the time of each migration in their table. If that counted as
        a use of the clock, all their migrations would need a wake."""
        return self._tool_tables if self.file.clock_reads else set()

    def run(self, statement: Statement, *arguments: Any, **options: Any) -> Any:
        is_users = statement.sql in self._statements
        clock_reads = self.file.clock_reads
        self.hide(self._varying_tables() if is_users else set())
        result = super().run(statement, *arguments, **options)
        self.hide(set())
        if is_users and self.file.clock_reads != clock_reads:
            raise _Abandoned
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
            plan, _, _ = msgspec.convert(statement.args, tuple[Plan, int, str])
            attempt = _Attempt(connection.files, self._limits, plan)
            # Whatever goes wrong here, the real migration meets it again, and reports it.
            with closing(attempt), suppress(Exception):
                self._migrated = attempt.apply(statement, connection.deadline)
        if self._migrated is not None and not 0 < job.max_size < self._migrated.grown_to:
            connection.show(self._migrated.pages, schema)
            connection.hide(self._migrated.hidden)
