"""Runs the steps of one revert (:mod:`runtime.common.sql.reverts`) on a sandbox's connection.

A *revert* undoes one earlier request, and keeps all later ones. A request's *effect* is the log's
record of the rows that it has changed. History has only the states between batches. A row has a
*conflict* if it cannot be put back, for example because a later request has changed it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Generator, Iterable
from contextlib import contextmanager, suppress
from itertools import chain
from typing import Any, Final

import apsw
import msgspec
import orjson

from runtime.common.confinement.sql_limits import Limits
from runtime.common.operations.changes import Reverted, Skipped
from runtime.common.sql.messages import Effect
from runtime.common.sql.reverts import Apply, Compare, LoggedRequest, Note, Pending, order_of
from runtime.sandbox.session import tables
from runtime.sandbox.session.changed_rows import ChangedRows
from runtime.sandbox.session.errors import Failed, failed
from runtime.sandbox.session.revert import conflicts
from runtime.sandbox.session.revert.changes import OVERLAP, Changes, overlap
from runtime.sandbox.session.revert.conflicts import Conflicts, Reference
from runtime.sandbox.session.revert.contents import Contents
from runtime.sandbox.session.revert.triggers import Triggers
from runtime.sandbox.session.revert.writes import Writes
from runtime.sandbox.session.tables import Row, Table, Unrecordable

_CACHE_KIB: Final = 32 << 10
_KEY_CHARACTERS: Final = 120


class Revert:
    """The state of one revert, from reading the log to putting the rows back. It leaves temporary
    tables and settings behind, so its connection must not serve a client afterwards. Methods raise
    :class:`Failed` and apsw.Error."""

    def __init__(self, db: Any, changed: ChangedRows, limits: Limits) -> None:
        self._db = db
        self._changed = changed
        self._limits = limits
        self._target = LoggedRequest("", 0, None)
        self._effect = Effect()
        """The effect of the request to undo."""
        self._cookie: int | None = None
        """The schema cookie for which the revert was planned."""
        self._tables: dict[str, Changes] = {}
        """The changes of each table that the reverted request has written, and of the tables that
        foreign keys link to those, keyed by the table's name in lower case."""
        self._own: list[Changes] = []
        """The changes of the tables that the reverted request has written. A table comes before
        those whose foreign keys refer to it."""
        self._shadows: dict[str, list[Changes]] = {}
        """The shadow tables of each virtual table that only this request has changed."""
        self._contents: list[Contents] = []
        """The virtual tables that the request has changed, or that its tables' triggers write."""
        self._references: list[Reference] = []
        self._triggers: Triggers | None = None
        """The triggers of the tables in ``_own``. It is None until the recorded changes of the
        reverted request are loaded."""
        self._pending: dict[str, LoggedRequest] = {}
        """The requests whose changed rows were not recorded, by name. Each still needs a
        :class:`Compare` step, which compares the states before and after it."""

        # What the other requests in the log have done.
        self._shared: set[str] = set()
        """The tables that other requests of the reverted request's batch have changed too, so that
        comparing the states around the batch cannot show which changes are whose."""
        self._altered: dict[str, str] = {}
        """Maps the lower-case name of a table to the position of the first later write that has
        altered it or its triggers."""
        self._redefined: dict[str, str] = {}
        """Like ``_altered``, but without the writes that have changed only triggers."""
        self._virtual_writes = defaultdict[str, set[str]](set)
        """For each virtual table, the other requests of this batch or a later one that wrote it."""
        self._written_later: set[str] = set()
        """The ordinary tables that later requests have changed."""
        self._cancelled: set[str] = set()
        """The names of the later requests that were reverted, and of their reverts. Such a pair
        cancels out, and causes no conflict."""
        self._reverted_by = ""

    # Reading the log.

    def note(self, step: Note, cookie: int) -> Pending:
        with self._planning():
            if self._cookie is None:
                self._begin(next(it for it in step.requests if it.name == step.target))
                self._cookie = cookie
        with self._planning():
            for request in step.requests:
                self._note(request)
        if not step.last:
            return Pending()
        self._check_later_writes(cookie)
        if self._triggers is None:
            with self._planning():
                self._triggers = self._load()
        return self._progress()

    @contextmanager
    def _planning(self) -> Generator[None]:
        """Run a block that writes only the revert's temporary tables: in one transaction, with
        foreign keys off, and without recording changes."""
        self._db.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 0)
        with self._changed.ignored(), self._db:
            yield

    def _begin(self, target: LoggedRequest) -> None:
        db = self._db
        self._target = target
        self._effect = target.effect or Effect()
        db.create_scalar_function(OVERLAP, overlap, 2, deterministic=True)
        for schema in ("main", "temp"):
            db.execute(f"PRAGMA {schema}.cache_size = -{_CACHE_KIB}")
        self._tables = {}
        self._references = []
        own = {name.lower() for name in self._effect.tables}
        for key in conflicts.foreign_keys(db, tables.definitions(db)):
            if own.isdisjoint((key.child.lower(), key.parent.lower())):
                continue
            child = self._track(key.child)
            parent = self._track(key.parent)
            if child is not None and parent is not None:
                self._references.append(Reference(db, key, child, parent, self._redefined))
        tracked = filter(None, map(self._track, self._effect.tables))
        self._own = _parents_first([*tracked], self._references)

    def _track(self, name: str) -> Changes | None:
        """Return the :class:`Changes` for a table, which is created at the first call. Returns None
        if there is no such table."""
        if name.lower() not in self._tables:
            try:
                table = Table.of(self._db, name)
            except Unrecordable:
                raise self._irreversible(f"the columns of {name} hide its row id") from None
            if table is None:
                return None
            self._tables[name.lower()] = Changes(self._db, table, len(self._tables))
        return self._tables[name.lower()]

    def _note(self, request: LoggedRequest) -> None:
        target = self._target
        effect = request.effect
        if request.position == target.position and request.place != target.place and effect:
            self._note_beside(request.name, effect)
        if request.position == target.position and request.place <= target.place:
            return
        if effect is None or (effect.schema and not effect.version):
            effect = Effect(altered=[*self._tables, *self._effect.tables, *self._effect.virtual])
        self._written_later.update(effect.tables)
        for name in effect.altered:
            self._altered.setdefault(name.lower(), request.position)
            if not effect.same_tables:
                self._redefined.setdefault(name.lower(), request.position)
        is_cancelled = bool(effect.reverts) and self._cancels(request.name, effect)
        # A later write to a virtual table is cancelled only by a revert that has restored the
        # shadow tables directly. One that has used triggers leaves other bytes in them.
        for name in effect.virtual:
            if is_cancelled and effect.direct:
                self._virtual_writes[name].discard(effect.reverts)
            else:
                self._virtual_writes[name].add(request.name)
        if is_cancelled or self._tables.keys().isdisjoint(map(str.lower, effect.tables)):
            return
        for change in orjson.loads(effect.rows or "[]"):
            if (changes := self._tables.get(change["table"].lower())) is not None:
                changes.add_other(
                    changes.later, request.name, change, may_be_replaced=not effect.version
                )
        if self._comparable(effect):
            self._pending[request.name] = request

    def _note_beside(self, request: str, effect: Effect) -> None:
        """Record the effect of another request in the reverted request's batch. Its changes also
        appear when the states before and after that batch are compared."""
        self._shared.update(effect.tables)
        both = {*effect.virtual} & {*self._effect.virtual}
        if effect.direct or effect.schema or self._effect.direct or not effect.version:
            self._shared |= both
        for name in both:
            self._virtual_writes[name].add(request)
        for change in orjson.loads(effect.rows or "[]") if both else ():
            if (changes := self._tables.get(change["table"].lower())) is not None:
                changes.add_other(changes.beside, request, change, may_be_replaced=False)

    def _cancels(self, name: str, effect: Effect) -> bool:
        """Handle the later request ``name``, which is itself a revert. If it has undone a write
        that came after the one being reverted now, the two cancel out: forget both, and return
        True."""
        undone = effect.reverts
        if undone == self._target.name:
            self._reverted_by = name
        if order_of(undone) <= order_of(self._target.name) or undone in self._cancelled:
            return False
        for changes in self._tables.values():
            self._db.execute(f"DELETE FROM {changes.later} WHERE request = ?", (undone,))
        self._pending.pop(undone, None)
        self._cancelled |= {undone, name}
        if undone == self._reverted_by:
            self._reverted_by = ""
        return True

    def _comparable(self, effect: Effect) -> list[str]:
        """Return the tables that matter to this revert and in which a later request has changed
        rows without recording them. Those rows have to be found by comparing states."""
        names = self._tables.keys() - self._redefined.keys()
        return [name for name in effect.unrecorded if name.lower() in names]

    def _check_later_writes(self, cookie: int) -> None:
        """Raise :class:`Failed` if later writes rule out the whole revert."""
        if self._reverted_by:
            position, _ = order_of(self._reverted_by)
            raise Failed("conflict", f"this write was already reverted, by the one at {position}")
        for name in (*self._effect.tables, *self._effect.virtual):
            if position := self._altered.get(name.lower()):
                because = f"the later write at {position} has altered or dropped the table {name}"
                raise self._irreversible(because, "conflict")
        if cookie != self._cookie:
            raise Failed("conflict", "the schema has changed during the revert: run it again")

    def _load(self) -> Triggers:
        """Store the recorded changes of the reverted request in the temporary tables, and add the
        request to ``_pending`` if others must be found by comparing states. Returns the triggers of
        its tables."""
        effect = self._effect
        recorded = defaultdict[str, list[Row]](list)
        for change in orjson.loads(effect.rows or "[]") if effect.version else ():
            recorded[change["table"]].append(change)
        for changes in self._own:
            name = changes.table.name
            changes.add_recorded(recorded[name])
            changes.rekeyed = effect.tables[name].moved > 0
        triggers = Triggers(self._db, (changes.table for changes in self._own))
        self._contents = [
            Contents(self._db, name, triggers.writing(name), self._own, number)
            for number, name in enumerate(tables.virtual_tables(self._db))
            if name in effect.virtual or triggers.writing(name)
        ]
        # Restoring the shadow tables directly would give stale contents if triggers copy values
        # from a table that has changed since.
        self._shadows = {
            name: self._shadow_tables(name)
            for name in effect.virtual
            if not (self._virtual_writes[name] or triggers.joined(name) & self._written_later)
        }
        self._shared.update(it.name for it in self._contents if it.shares_rows())
        compared = self._unrecorded() + effect.virtual
        if shared := self._shared.intersection(compared):
            because = f"other requests at its position have also changed {min(shared)}"
            raise self._irreversible(f"{because}, and their rows cannot be told from its own")
        if compared:
            self._pending = {self._target.name: self._target} | self._pending
        return triggers

    def _unrecorded(self) -> list[str]:
        """Return the tables in which the reverted request's changes have to be found by comparing
        the states before and after it. If Torpor 0.3.0 has recorded the request, these are all of
        its tables, because that release recorded neither row ids nor replaced rows."""
        return self._effect.unrecorded if self._effect.version else [*self._effect.tables]

    def _shadow_tables(self, virtual: str) -> list[Changes]:
        owners = {name: tables.owner(self._db, name) for name in tables.definitions(self._db)}
        names = [name for name, owner in owners.items() if owner and owner.name == virtual]
        return [*filter(None, map(self._track, names))]

    def _progress(self) -> Pending:
        rows = sum(counts.total for counts in self._effect.tables.values())
        return Pending(len(self._pending), next(iter(self._pending), ""), rows)

    def compare(self, step: Compare) -> Pending:
        """Find the unrecorded changes of one request, by comparing the states before and after it,
        which must be attached as ``past`` and ``next``. Returns which requests still need this."""
        request = self._pending[step.request]
        effect = request.effect
        assert effect is not None
        is_target = request is self._target
        with self._planning():
            for name in self._unrecorded() if is_target else self._comparable(effect):
                counts = effect.tables[name] if effect.version else None
                self._tables[name.lower()].add_difference(
                    counts, None if is_target else step.request
                )
            for changes in chain(*self._shadows.values()) if is_target else ():
                changes.add_difference(None, None)
            for contents in self._contents if is_target else ():
                if contents.is_checkable and contents.name in effect.virtual:
                    contents.compare()
        del self._pending[step.request]
        return self._progress()

    # Putting rows back.

    def apply(self, step: Apply, cookie: int, *, foreign_keys: bool) -> Reverted:
        """Commit the revert. ``foreign_keys`` says whether the database enforces them. The caller
        has to discard the commit of a dry run, and to roll back after an error."""
        db = self._db
        assert not self._pending
        self._check_later_writes(cookie)
        with self._planning():
            self._forget_statistics()
            for changes in chain(self._own, *self._shadows.values()):
                changes.find_rowids()
        db.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)

        # If no other request has written a virtual table, its shadow tables are restored directly,
        # which needs no check. But that is correct only if all rows come back as they were.
        # Otherwise triggers have to update the virtual table.
        untouched = {it.name for it in self._contents if not self._virtual_writes[it.name]}
        untouched -= {*self._effect.virtual} - self._shadows.keys()
        result = None
        if untouched:
            result = self._put_back_whole(untouched, foreign_keys=foreign_keys)
        has_old_bytes = result is not None and untouched >= {*self._effect.virtual}
        if result is None:
            result = self._put_back(set(), skip=step.skip_conflicts, foreign_keys=foreign_keys)
        if step.rows not in (None, result.rows):
            raise Failed(
                "conflict",
                f"nothing was changed, because the number of rows to put back is now "
                f"{result.rows}, and not {step.rows}: review the revert again",
            )
        db.execute("COMMIT")
        (effects,) = self._changed.recorders
        effects.reverts = "" if result.skipped_rows else self._target.name
        if has_old_bytes:
            effects.has_written(())
        return result

    def _put_back_whole(self, untouched: set[str], *, foreign_keys: bool) -> Reverted | None:
        """Try to put all rows back exactly as they were, with :meth:`_put_back`. If a row has a
        conflict or would get another row id, roll the attempt back, clear its conflicts, and return
        None."""
        with suppress(Failed):
            result = self._put_back(untouched, skip=False, foreign_keys=foreign_keys)
            if not result.renumbered:
                return result
        self._roll_back()
        with self._planning():
            for changes in self._tables.values():
                self._db.execute(
                    f"UPDATE {changes.undo} SET conflict = NULL WHERE conflict NOT NULL"
                )
        return None

    def _put_back(self, untouched: set[str], *, skip: bool, foreign_keys: bool) -> Reverted:
        """Put the rows back, in a transaction that stays open. The shadow tables of the virtual
        tables in ``untouched`` are restored directly. Triggers write the other virtual tables,
        whose checksums are then verified."""
        db = self._db
        triggers = self._triggers
        assert triggers is not None
        shadows = [changes for name in sorted(untouched) for changes in self._shadows.get(name, ())]
        checked = [it for it in self._contents if it.is_checkable and it.name not in untouched]
        triggers.checked = {contents.name for contents in checked}
        db.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, int(not shadows))
        self._mark([], triggers, skip=skip)
        if unchecked := {*self._effect.virtual} - untouched - triggers.checked:
            raise self._not_undone(min(unchecked))
        checksums = {contents: contents.checksum() for contents in checked}
        # Leaving out a row can cause further conflicts, for example for its children.
        while True:
            db.execute("BEGIN")
            with self._changed.ignored():
                self._forget_statistics()
            writes = Writes(db, triggers)
            if not (new_conflicts := self._attempt(writes, shadows, foreign_keys=foreign_keys)):
                break
            self._roll_back()
            self._mark(new_conflicts, triggers, skip=skip)
        for contents, before in checksums.items():
            if contents.checksum() - before != contents.expected_change():
                raise self._not_undone(contents.name)
        return self._result(writes.renumbered)

    def _roll_back(self) -> None:
        if self._db.in_transaction:
            self._db.execute("ROLLBACK")
        (effects,) = self._changed.recorders
        effects.clear()

    def _forget_statistics(self) -> None:
        """Make the query planner take all tables for large ones, until the schema is loaded again.
        If the reverted request has emptied a table, and ANALYZE has run since, SQLite would
        otherwise scan that table for each row that is put back."""
        select = "SELECT name FROM main.sqlite_schema WHERE name GLOB 'sqlite_stat[14]'"
        if names := [name for (name,) in self._db.execute(select)]:
            emptied = "".join(f"DELETE FROM main.{name}; " for name in names)
            self._db.execute(
                f"SAVEPOINT planner; {emptied} INSERT INTO main.sqlite_stat1 "
                "SELECT name, NULL, '1000000' FROM main.sqlite_schema WHERE type = 'table'; "
                "ANALYZE main.sqlite_schema; ROLLBACK TO planner; RELEASE planner"
            )

    def _mark(self, new_conflicts: Iterable[Conflicts], triggers: Triggers, *, skip: bool) -> None:
        """Mark the changes in ``new_conflicts``, and all whose rows later writes have overwritten,
        so that the revert leaves them out. Unless ``skip`` is set, raise :class:`Failed` if there
        is any such change."""
        with self._planning():
            for of_table in new_conflicts:
                conflicts.mark(self._db, of_table)
                self._check_conflicts(skip=skip)
            for changes in self._own:
                copied = [contents.may_have_copied(changes) for contents in self._contents]
                any_column = " OR ".join([str(triggers.derives_rows(changes.table.name)), *copied])
                conflicts.mark_overwritten(self._db, changes, any_column=any_column)
            self._check_conflicts(skip=skip)

    def _attempt(
        self, writes: Writes, shadows: list[Changes], *, foreign_keys: bool
    ) -> list[Conflicts]:
        """Try to put back all rows that have no conflict so far. Returns the new conflicts that
        this has found. If there are any, the caller must roll the attempt back."""
        references = self._references
        if new_conflicts := [
            *chain.from_iterable(reference.parents_in_use() for reference in references)
        ]:
            return new_conflicts
        try:
            if new_conflicts := writes.undo([*self._own, *shadows]):
                return new_conflicts
        except (apsw.SQLError, apsw.CorruptError) as error:
            # This is how vec0 reports a duplicate key, and FTS5 the removal of an absent document.
            if (failure := failed(error).failure).type != "sql-error":
                raise
            because = f"a trigger or a virtual table rejects its rows ({failure.detail})"
            raise self._irreversible(because, "conflict") from None
        return [
            *chain.from_iterable(
                reference.children_without_parents(enforced=foreign_keys)
                for reference in references
            )
        ]

    def _check_conflicts(self, *, skip: bool) -> None:
        for changes in chain(*self._shadows.values()):
            if changes.count("conflict NOT NULL"):
                raise self._irreversible(f"{changes.table.name} has changed since", "conflict")
        skipped = () if skip else chain.from_iterable(changes.skipped() for changes in self._own)
        # Report a row with a conflict of its own, and not one that is left out only because another
        # row is.
        if (first := next((it for it in skipped if "left out" not in it.cause), None)) is None:
            return
        key = orjson.dumps(first.key).decode()[:_KEY_CHARACTERS]
        others = self._count("conflict NOT NULL") - 1
        more = f" (and {others} more rows have a conflict)" if others else ""
        raise Failed(
            "conflict",
            f"nothing was changed, because {first.table} {key} {first.cause}{more}: "
            "skip the conflicts to put back only the other rows",
        )

    def _count(self, condition: str) -> int:
        return sum(changes.count_rows(condition) for changes in self._own)

    def _result(self, renumbered: int) -> Reverted:
        skipped: list[Skipped] = []
        bytes_left = self._limits.result_bytes
        for row in chain.from_iterable(changes.skipped() for changes in self._own):
            bytes_left -= len(msgspec.json.encode(row))
            if bytes_left < 0 or len(skipped) == self._limits.rows:
                break
            skipped.append(row)
        return Reverted(
            rows=self._count("conflict IS NULL"),
            renumbered=renumbered,
            virtual_tables=self._effect.virtual,
            skipped_rows=self._count("conflict NOT NULL"),
            skipped=skipped,
        )

    def _not_undone(self, virtual: str) -> Failed:
        cause = "not all its rows can be put back as they were"
        if others := self._virtual_writes[virtual]:
            position, _ = max(map(order_of, others))
            cause = f"another write at {position} has changed {virtual}"
        because = (
            f"{cause}, and no triggers are known to restore the virtual table {virtual} exactly"
        )
        return self._irreversible(because, "conflict")

    def _irreversible(self, because: str, problem: str = "rejected") -> Failed:
        instead = f"a restore to before {self._target.position} undoes it, with all later writes"
        return Failed(problem, f"this write cannot be reverted, because {because}: {instead}")


def _parents_first(own: list[Changes], references: list[Reference]) -> list[Changes]:
    """Sort tables so that each comes after those to which its foreign keys refer. A trigger that
    reads a row's parent then finds it. A cycle of references is broken at an arbitrary table."""
    ordered: list[Changes] = []
    remaining = [*own]
    while remaining:
        waiting = {
            it.child for it in references if it.parent in remaining and it.parent is not it.child
        }
        ready = [changes for changes in remaining if changes not in waiting] or remaining[:1]
        ordered += ready
        remaining = [changes for changes in remaining if changes not in ready]
    return ordered
