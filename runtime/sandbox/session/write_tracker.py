"""Tracks what a connection writes, for each request's effect, for the client's row limit, and for
the checks after DROP TABLE."""

from __future__ import annotations

import math
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

import apsw
from msgspec.structs import astuple

from runtime.common.confinement.sql_limits import Limits
from runtime.common.sql import lexer
from runtime.common.sql.messages import (
    Effect,
    Statement,
)
from runtime.sandbox.inner import InnerFile
from runtime.sandbox.session import (
    row_limit,
)
from runtime.sandbox.session.changed_rows import ChangedRows
from runtime.sandbox.session.effects import Effects
from runtime.sandbox.session.errors import Aborted, Failed, failed
from runtime.sandbox.session.executor import Executor
from runtime.sandbox.session.orphans import Orphans, is_parent

_DROP_ADVICE: Final = (
    "nothing was changed: delete these rows or drop their table first, or copy their parents to a "
    "table that replaces the dropped one in the same transaction"
)


class _Mark(NamedTuple):
    """The counters of the :class:`InnerFile` at one moment. Comparing two marks shows whether the
    schema or any page was changed between them."""

    schema_cookie: int = 0
    written_bytes: int = 0
    change_counter: int = 0


class WriteTracker:
    """Decides from when to when the changes of ``file`` are recorded, and checks them. ``effects``
    is the recorder to which ``changed`` passes each changed row."""

    def __init__(
        self, db: Any, file: InnerFile, executor: Executor, changed: ChangedRows, effects: Effects
    ) -> None:
        self._db = db
        self._file = file
        self._executor = executor
        self._changed = changed
        self._effects = effects
        self._before_effect = _Mark()
        self._is_dry_run = False
        self.row_limit = 0
        self._row_limit_effects = Effects(db)
        """Records the changes of the present transaction, so that they can be checked against the
        client's row limit. It is unused if there is no limit."""
        self._before_transaction = _Mark()
        """The file's counters when ``_row_limit_effects`` began to record."""
        self._before_drop: tuple[Orphans, int] | None = None
        """The rows without a parent, and the file's change counter, just before this request first
        dropped a table that a foreign key references. It is None if the request has dropped no such
        table."""
        self._orphans_checked_at: int | None = None
        """The file's change counter when :meth:`check_drops` last passed. As long as the counter
        stays the same, the tables need not be scanned again."""

    def restart(self) -> int:
        """Measure the next changes from the file's present state, and return its schema cookie."""
        self._before_effect = self._before_transaction = self._mark()
        return self._before_effect.schema_cookie

    def record_dry_run(self, limits: Limits) -> None:
        """Until :meth:`clear`, record changed rows up to the limits of a query's result."""
        self._is_dry_run = True
        self._effects.enlarge(limits.rows, limits.result_bytes)

    def clear(self) -> None:
        """Forget all that was recorded, because the writes are discarded."""
        self._effects.clear()
        self._row_limit_effects.clear()
        self._before_drop = None
        self._is_dry_run = False
        self._effects.restore_limits()

    def will_write(self, statement: Statement) -> None:
        """Prepare the recorders for a statement that writes. Raises :class:`Failed`."""
        try:
            for recorder in self._changed.recorders:
                if statement.verb not in lexer.DML:
                    recorder.will_define(statement)
                if self._is_dry_run or recorder is self._row_limit_effects:
                    recorder.note_counters()
        except apsw.Error as error:
            raise failed(error) from None

    def will_drop(self, name: str, *, suspends_keys: bool) -> None:
        """Before a table is dropped, record what cannot be determined afterwards: the number of its
        rows for a dry run, and the rows that had no parent even before the drop. Raises
        apsw.Error. ``suspends_keys`` is whether foreign keys are off just for this statement."""
        if self._is_dry_run:
            self._effects.will_drop(name)
        if suspends_keys and is_parent(self._db, name):
            self._before_drop = self._before_drop or (Orphans(self._db), self._file.change_counter)
            self._before_drop[0].will_drop_parent()
            self._orphans_checked_at = None

    def effect(self) -> Effect:
        """Return the changes of rows and of the schema that were committed under the write lock
        since the last call. No transaction may be open. Raises :class:`Failed`."""
        now = self._mark()
        effect = self._take(self._effects, self._before_effect, now, complete=self._is_dry_run)
        self._before_effect = now
        self._before_drop = None
        return effect

    def _mark(self) -> _Mark:
        return _Mark(self._file.schema_cookie, self._file.written_bytes, self._file.change_counter)

    def _take(self, recorder: Effects, before: _Mark, now: _Mark, *, complete: bool) -> Effect:
        """Return the changes that ``recorder`` has collected between the marks ``before`` and
        ``now``, and clear it. For ``complete``, see :meth:`Effects.take`."""
        if complete and now.change_counter == before.change_counter:
            recorder.clear()  # Nothing was committed, so the rows that it counted were rolled back.
            return Effect()
        deadline = self._executor.deadline
        # The work is bounded, and the request has succeeded already.
        self._executor.deadline = math.inf
        try:
            with self._executor.read_lock():
                return recorder.take(
                    self._executor.schema_age,
                    schema_changed=now.schema_cookie != before.schema_cookie,
                    written_bytes=now.written_bytes - before.written_bytes,
                    complete=complete,
                )
        finally:
            self._executor.deadline = deadline

    def limit_rows(self, limit: int) -> None:
        """Set the maximum number of rows that a transaction of the next client may change. 0 means
        no limit."""
        if limit != self.row_limit:
            self.row_limit = limit
            self._changed.recorders = (
                [self._effects, self._row_limit_effects] if limit else [self._effects]
            )
            self._before_transaction = self._before_effect

    def check_row_limit(self) -> None:
        """If the last statement has ended a writing transaction, check that transaction against the
        client's row limit. Raises :class:`Aborted` if it exceeds the limit, and :class:`Failed`."""
        if self.row_limit and self._file.writable and not self._db.in_transaction:
            now = self._mark()
            effect = self._take(
                self._row_limit_effects, self._before_transaction, now, complete=True
            )
            self._before_transaction = now
            row_limit.check(self.row_limit, effect)

    def check_adoption(self, statement: Statement) -> None:
        """Raise :class:`Aborted` if a statement would give new parents to the children of a table
        that the request has dropped while foreign keys were on."""
        if self._before_drop is not None:
            with _aborting():
                self._before_drop[0].check_adoption(statement.verb, statement.sql)

    def check_drops(self) -> None:
        """Raise :class:`Aborted` if the request has dropped a referenced table while foreign keys
        were on, and more rows lack their parent row than before. This does nothing while a
        transaction is open."""
        if self._before_drop is None or self._db.in_transaction:
            return
        orphans, change_counter = self._before_drop
        if change_counter == self._file.change_counter:  # The drop was rolled back.
            self._before_drop = None
            return
        if self._orphans_checked_at == self._file.change_counter:
            return
        with _aborting():
            orphans.check(_DROP_ADVICE)
        self._orphans_checked_at = self._file.change_counter


@contextmanager
def _aborting() -> Generator[None]:
    """Turn any error into :class:`Aborted`, since SQLite may have committed the drop already."""
    try:
        yield
    except apsw.Error as error:
        raise Aborted(*astuple(failed(error).failure)) from None
    except Failed as error:
        raise Aborted(*astuple(error.failure)) from None
