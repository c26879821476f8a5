"""Runs the steps of one revert (:mod:`runtime.sql.reverts`) on a sandbox's connection."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from itertools import chain
from typing import Any, Final

import apsw
import msgspec
import orjson

from runtime.changes.operations import Reverted, Skipped
from runtime.channel.sql_limits import Limits
from runtime.sql.messages import Effect
from runtime.sql.reverts import Apply, Compare, LoggedRequest, Note, Pending, order_of
from runtime.sql.session import tables
from runtime.sql.session.changed_rows import ChangedRows
from runtime.sql.session.errors import Failed
from runtime.sql.session.revert import conflicts
from runtime.sql.session.revert.changes import OVERLAP, Changes, overlap
from runtime.sql.session.revert.conflicts import Conflicts, Reference
from runtime.sql.session.revert.triggers import Triggers
from runtime.sql.session.revert.writes import Writes
from runtime.sql.session.tables import Row, Table, Unrecordable

_CACHE_KIB: Final = 32 << 10
_KEY_CHARACTERS: Final = 120


class Revert:
    """One revert. It leaves temporary tables and settings behind, so its connection must not serve
    a client afterwards. Methods raise :class:`Failed` and apsw.Error."""

    def __init__(self, db: Any, changed: ChangedRows, limits: Limits) -> None:
        self._db, self._changed, self._limits = db, changed, limits
        self._target = LoggedRequest("", 0, None)
        self._effect = Effect()
        """The effect of the request to undo."""
        self._cookie: int | None = None
        """The schema cookie for which the revert was planned."""
        self._tables: dict[str, Changes] = {}
        """The tables of the effect, their parents and their children, by names in lower case."""
        self._own: list[Changes] = []
        """The tables of the effect. Parents come before their children."""
        self._shadows: list[Changes] = []
        """The shadow tables of the effect's virtual tables, unless triggers maintain those."""
        self._references: list[Reference] = []
        self._triggers: Triggers | None = None
        """This is set once the recorded changes of the request are loaded."""
        self._pending: dict[str, LoggedRequest] = {}
        """The requests that need a :class:`Compare`, by their names."""

        # What the other requests in the log have done.
        self._shared: set[str] = set()
        """The tables that other requests of the same batch have changed."""
        self._altered: dict[str, str] = {}
        """The position of the later write that has altered a table, by its name in lower case."""
        self._redefined: dict[str, str] = {}
        """The same, without the tables that have only got other triggers."""
        self._virtual_writes: dict[str, str] = {}
        """For each later request that has changed one of the effect's virtual tables, that
        table."""
        self._cancelled: set[str] = set()
        """The later requests that were reverted, and their reverts."""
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
        """Write the temporary tables in one transaction."""
        self._db.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 0)
        with self._changed.ignored(), self._db:
            yield

    def _begin(self, target: LoggedRequest) -> None:
        db = self._db
        self._target, self._effect = target, target.effect or Effect()
        db.create_scalar_function(OVERLAP, overlap, 2, deterministic=True)
        for schema in ("main", "temp"):
            db.execute(f"PRAGMA {schema}.cache_size = -{_CACHE_KIB}")
        self._tables, self._references = {}, []
        own = {name.lower() for name in self._effect.tables}
        for key in conflicts.foreign_keys(db, tables.definitions(db)):
            if own.isdisjoint((key.child.lower(), key.parent.lower())):
                continue
            child, parent = self._track(key.child), self._track(key.parent)
            if child is not None and parent is not None:
                self._references.append(Reference(db, key, child, parent, self._redefined))
        found = filter(None, map(self._track, self._effect.tables))
        self._own = _parents_first([*found], self._references)

    def _track(self, name: str) -> Changes | None:
        """Return the changes of a table, or None if there is no such table."""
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
        target, effect = self._target, request.effect
        if request.position == target.position and request.place != target.place:
            self._shared.update(() if effect is None else (*effect.tables, *effect.virtual))
        if request.position == target.position and request.place <= target.place:
            return
        if effect is None or (effect.schema and not effect.version):
            effect = Effect(altered=[*self._tables, *self._effect.tables, *self._effect.virtual])
        for name in effect.altered:
            self._altered.setdefault(name.lower(), request.position)
            if not effect.same_tables:
                self._redefined.setdefault(name.lower(), request.position)
        is_cancelled = bool(effect.reverts) and self._cancels(request.name, effect)
        # Triggers do not put the same bytes back into a virtual table, as a direct revert does.
        if is_cancelled and effect.direct:
            self._virtual_writes.pop(effect.reverts, None)
        elif both := {*effect.virtual} & {*self._effect.virtual}:
            self._virtual_writes[request.name] = min(both)
        if is_cancelled or self._tables.keys().isdisjoint(map(str.lower, effect.tables)):
            return
        for change in orjson.loads(effect.rows or "[]"):
            if (changes := self._tables.get(change["table"].lower())) is not None:
                changes.add_later(request.name, change, may_be_replaced=not effect.version)
        if self._comparable(effect):
            self._pending[request.name] = request

    def _cancels(self, name: str, effect: Effect) -> bool:
        """Take a later revert. If it has undone a later write, forget both, and return True."""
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
        """Return the tables of this revert in which a later effect has unrecorded changes."""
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
        """Load the recorded changes of the request, and decide what else is needed."""
        effect = self._effect
        recorded = defaultdict[str, list[Row]](list)
        for change in orjson.loads(effect.rows or "[]") if effect.version else ():
            recorded[change["table"]].append(change)
        only_updated: list[str] = []
        for changes in self._own:
            name = changes.table.name
            counts = effect.tables[name]
            changes.add_recorded(recorded[name])
            changes.rekeyed = counts.moved > 0
            moves_rows = counts.inserted or counts.deleted or counts.moved
            if not (moves_rows or changes.count("op != 'update'")):
                only_updated.append(name)
        triggers = Triggers(self._db, (changes.table for changes in self._own), only_updated)
        compared = self._unrecorded()
        if effect.direct or not triggers.maintained >= {*effect.virtual}:
            # The only exact way that is left is to put back the bytes of the virtual tables.
            triggers.maintained = set()
            self._shadows = [*filter(None, map(self._track, self._shadow_tables()))]
            compared += effect.virtual
        if shared := self._shared.intersection(compared):
            because = f"other requests at its position have also changed {min(shared)}"
            raise self._irreversible(f"{because}, and their rows cannot be told from its own")
        if compared:
            self._pending = {self._target.name: self._target} | self._pending
        return triggers

    def _unrecorded(self) -> list[str]:
        """Return the tables whose changes have to be found by comparing states. The effects of
        Torpor 0.3.0 have neither row ids nor replaced rows, so they are of no use."""
        return self._effect.unrecorded if self._effect.version else [*self._effect.tables]

    def _shadow_tables(self) -> list[str]:
        owners = {name: tables.owner(self._db, name) for name in tables.definitions(self._db)}
        virtual = self._effect.virtual
        return [name for name, owner in owners.items() if owner and owner.name in virtual]

    def _progress(self) -> Pending:
        if self._shadows and self._virtual_writes:
            name, table = next(iter(self._virtual_writes.items()))
            because = "no triggers would undo all its changes of virtual tables"
            if self._effect.direct:
                because = "it has written a virtual table without a trigger"
            because += f", and the later write at {order_of(name)[0]} has changed {table} too"
            raise self._irreversible(because, "conflict")
        rows = sum(counts.total for counts in self._effect.tables.values())
        return Pending(len(self._pending), next(iter(self._pending), ""), rows)

    def compare(self, step: Compare) -> Pending:
        """The states around the request must be attached, as ``past`` and ``next``."""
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
            for changes in self._shadows if is_target else ():
                changes.add_difference(None, None)
        del self._pending[step.request]
        return self._progress()

    # Putting rows back.

    def apply(self, step: Apply, cookie: int, *, foreign_keys: bool) -> Reverted:
        """Commit the revert, unless it is a dry run. ``foreign_keys`` says whether the database
        enforces them. After an error the caller has to roll back."""
        db, triggers = self._db, self._triggers
        assert triggers is not None
        assert not self._pending
        self._check_later_writes(cookie)
        with self._planning():
            self._forget_statistics()
            for changes in (*self._own, *self._shadows):
                changes.find_rowids()
        (effects,) = self._changed.recorders
        db.config(apsw.SQLITE_DBCONFIG_ENABLE_TRIGGER, 0)
        db.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, int(not self._shadows))
        found: list[Conflicts] = []
        # Leaving out a row can cause further conflicts, for example for its children.
        while True:
            self._mark(found, triggers, skip=step.skip_conflicts)
            db.execute("BEGIN")
            with self._changed.ignored():
                self._forget_statistics()
            writes = Writes(db, triggers)
            if not (found := self._attempt(writes, foreign_keys=foreign_keys)):
                break
            db.execute("ROLLBACK")
            effects.clear()
        result = self._result(writes.renumbered)
        if self._shadows and (result.skipped_rows or result.renumbered):
            because = "not all its rows can be put back as they were, and no triggers maintain"
            raise self._irreversible(f"{because} {self._effect.virtual[0]}", "conflict")
        if step.dry_run:
            db.execute("ROLLBACK")
            return result
        db.execute("COMMIT")
        effects.reverts = "" if result.skipped_rows else self._target.name
        if self._shadows:
            effects.has_written(())
        return result

    def _forget_statistics(self) -> None:
        """Make the query planner take all tables for large ones, until the schema is loaded again.
        After an ANALYZE of the emptied tables, it would scan them for each row that is put back."""
        select = "SELECT name FROM main.sqlite_schema WHERE name GLOB 'sqlite_stat[14]'"
        if names := [name for (name,) in self._db.execute(select)]:
            emptied = "".join(f"DELETE FROM main.{name}; " for name in names)
            self._db.execute(
                f"SAVEPOINT planner; {emptied} INSERT INTO main.sqlite_stat1 "
                "SELECT name, NULL, '1000000' FROM main.sqlite_schema WHERE type = 'table'; "
                "ANALYZE main.sqlite_schema; ROLLBACK TO planner; RELEASE planner"
            )

    def _mark(self, found: Iterable[Conflicts], triggers: Triggers, *, skip: bool) -> None:
        """Leave out these changes, and all that later writes have overwritten. Without ``skip``,
        raise :class:`Failed` for the first."""
        with self._planning():
            for each in found:
                conflicts.mark(self._db, each)
                self._check_conflicts(skip=skip)
            for changes in self._own:
                any_column = triggers.derives_rows(changes.table.name)
                conflicts.mark_overwritten(self._db, changes, any_column=any_column)
            self._check_conflicts(skip=skip)

    def _attempt(self, writes: Writes, *, foreign_keys: bool) -> list[Conflicts]:
        """Put back all rows that are not left out, or return new conflicts."""
        references = self._references
        if found := [*chain.from_iterable(each.parents_in_use() for each in references)]:
            return found
        if found := writes.undo([*self._own, *self._shadows]):
            return found
        return [
            *chain.from_iterable(
                each.children_without_parents(enforced=foreign_keys) for each in references
            )
        ]

    def _check_conflicts(self, *, skip: bool) -> None:
        for changes in self._shadows:
            if changes.count("conflict NOT NULL"):
                raise self._irreversible(f"{changes.table.name} has changed since", "conflict")
        skipped = () if skip else chain.from_iterable(changes.skipped() for changes in self._own)
        # The cause of a row that only follows another one is of no help.
        if (first := next((it for it in skipped if "left out" not in it.cause), None)) is None:
            return
        key = orjson.dumps(first.key).decode()[:_KEY_CHARACTERS]
        others = self._count("conflict NOT NULL") - 1
        more = f" (and {others} more rows have a conflict)" if others else ""
        raise Failed(
            "conflict",
            f"nothing was changed, because {first.table} {key} {first.cause}{more}: "
            "--skip-conflicts puts back the other rows, and lists those that it leaves out",
        )

    def _count(self, condition: str) -> int:
        return sum(changes.count_rows(condition) for changes in self._own)

    def _result(self, renumbered: int) -> Reverted:
        skipped: list[Skipped] = []
        left = self._limits.result_bytes
        for row in chain.from_iterable(changes.skipped() for changes in self._own):
            left -= len(msgspec.json.encode(row))
            if left < 0 or len(skipped) == self._limits.rows:
                break
            skipped.append(row)
        return Reverted(
            rows=self._count("conflict IS NULL"),
            renumbered=renumbered,
            virtual_tables=self._effect.virtual,
            skipped_rows=self._count("conflict NOT NULL"),
            skipped=skipped,
        )

    def _irreversible(self, because: str, problem: str = "rejected") -> Failed:
        instead = f"a restore to before {self._target.position} undoes it, with all later writes"
        return Failed(problem, f"this write cannot be reverted, because {because}: {instead}")


def _parents_first(own: list[Changes], references: list[Reference]) -> list[Changes]:
    """Sort tables, so that a trigger that reads a row's parent finds it. A cycle is broken
    anywhere."""
    ordered: list[Changes] = []
    left = [*own]
    while left:
        waiting = {it.child for it in references if it.parent in left and it.parent is not it.child}
        ready = [changes for changes in left if changes not in waiting] or left[:1]
        ordered += ready
        left = [changes for changes in left if changes not in ready]
    return ordered
