"""Undoes the changes of a reverted request that have no conflict. Foreign keys and triggers must be
off.

A *change* is one row that the request has inserted, updated or deleted. The changes are numbered
rows of temporary tables (:mod:`runtime.sandbox.session.revert.changes`)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import apsw

from runtime.common.sql import lexer
from runtime.common.sql.lexer import literal, quoted
from runtime.sandbox.session.revert.changes import Changes
from runtime.sandbox.session.revert.conflicts import Conflicts
from runtime.sandbox.session.revert.triggers import Triggers

_CHUNK: Final = 1024
"""The number of changes that one statement undoes. If the statement violates a constraint, each of
its changes is tried alone."""
_IN_CHUNK: Final = "u.n BETWEEN ?1 AND ?2 AND u.conflict IS NULL"
_DUPLICATE: Final = "UNIQUE constraint failed"

_Failures = dict[int, str]
"""Maps the number of each change whose undoing has violated a constraint to SQLite's error
message."""


class Writes:
    """One attempt to undo the changes, within an open transaction. It also writes the revert's
    temporary tables, so after a conflict the whole transaction has to be rolled back. Methods raise
    apsw.Error."""

    def __init__(self, db: Any, triggers: Triggers) -> None:
        self._db = db
        self._triggers = triggers
        self.renumbered = 0
        """How many rows have got a new row id, because a later row has their old one."""

    def undo(self, tables: Sequence[Changes]) -> list[Conflicts]:
        """Undo the changes of these tables, in which parents come before their children. Returns
        the changes that have violated a constraint."""
        failures = {changes: _Failures() for changes in tables}
        for changes in reversed(tables):
            failures[changes] |= self._delete(changes, "insert")
        # Update these tables last. For example, a trigger that checks a restored order against the
        # stock must not see a stock from which that order is already deducted.
        deferred = [it for it in tables if self._triggers.validates_before_writing(it.table.name)]
        for changes in tables:
            if changes not in deferred:
                failures[changes] |= self._update(changes)
            failures[changes] |= self._restore(changes)
        for changes in deferred:
            failures[changes] |= self._update(changes)
        return [
            conflicts for changes in tables for conflicts in _by_error(changes, failures[changes])
        ]

    def _delete(self, changes: Changes, op: str) -> _Failures:
        table = changes.table
        if table.has_separate_rowid:
            columns = table.rowid
            stored_key = "rid"
        else:
            columns = ", ".join(quoted(column) + table.collate(column) for column in table.key)
            stored_key = ", ".join(changes.keys)
        rows = f"SELECT {stored_key} FROM {changes.undo} u WHERE {_IN_CHUNK} AND op = '{op}'"
        with self._triggers.firing(table.name, "delete"):
            return self._run(
                changes, op, f"DELETE FROM {changes.name} WHERE ({columns}) IN ({rows})"
            )

    def _update(self, changes: Changes) -> _Failures:
        failures = _Failures()
        of_chunk = f"FROM {changes.undo} u WHERE {_IN_CHUNK} AND op = 'update'"
        with self._triggers.firing(changes.table.name, "update"):
            for chunk in self._chunks(changes, "update"):
                for (mask,) in self._db.execute(
                    f"SELECT DISTINCT mask {of_chunk}", chunk
                ).fetchall():
                    assignments = ", ".join(
                        f"{quoted(column)} = u.{value}"
                        for column, value, bit in _with_bits(changes, mask)
                        if bit == "1"
                    )
                    update = (
                        f"UPDATE {_resolution(changes)} {changes.name} AS t SET {assignments} "
                        f"{of_chunk} AND u.mask = {literal(mask)} AND {changes.locates('t', 'u')}"
                    )
                    failures |= self._run_chunk(update, chunk)
        duplicates = {number for number, error in failures.items() if error.startswith(_DUPLICATE)}
        if duplicates and self._triggers.allows_reinsertion(changes.table.name):
            others = {number: failures[number] for number in failures.keys() - duplicates}
            return others | self._reinsert(changes, duplicates)
        return failures

    def _reinsert(self, changes: Changes, numbers: Iterable[int]) -> _Failures:
        """Undo updates by deleting all their rows, and inserting them again. Rows that have swapped
        their values in a unique index cannot be updated one after another."""
        values = ", ".join(
            f"iif(substr(u.mask, {place}, 1) = '1', u.{value}, t.{quoted(column)})"
            for place, (column, value, _) in enumerate(_with_bits(changes, changes.all), 1)
        )
        row = f"SELECT {values} FROM {changes.name} t WHERE {changes.locates('t', 'u')}"
        self._db.executemany(
            f"UPDATE {changes.undo} AS u SET op = 'reinsert', "
            f"({', '.join(changes.values)}) = ({row}) WHERE n = ?",
            ((number,) for number in numbers),
        )
        return self._delete(changes, "reinsert") | self._insert(
            changes, "reinsert", changes.columns
        )

    def _restore(self, changes: Changes) -> _Failures:
        """Insert the deleted rows again. Columns that were added since get their defaults."""
        if changes.table.has_separate_rowid:
            self._renumber(changes)
        return self._insert(changes, "delete", changes.old_columns)

    def _renumber(self, changes: Changes) -> None:
        rowid = changes.table.rowid
        highest = (
            f"max((SELECT max({rowid}) FROM {changes.name}), (SELECT max(rid) FROM {changes.undo}))"
        )
        taken = (
            f"SELECT n, {highest} + row_number() OVER (ORDER BY rid) AS rid FROM {changes.undo} u "
            "WHERE op = 'delete' AND conflict IS NULL "
            f"AND EXISTS (SELECT 1 FROM {changes.name} t WHERE t.{rowid} = u.rid)"
        )
        self._db.execute(
            f"UPDATE {changes.undo} AS u SET rid = new.rid FROM ({taken}) new WHERE u.n = new.n"
        )
        self.renumbered += self._db.changes()

    def _insert(self, changes: Changes, op: str, columns: Sequence[str]) -> _Failures:
        table = changes.table
        values = dict(zip(changes.columns, changes.values, strict=True))
        terms = {quoted(column): values[column] for column in columns}
        if table.has_separate_rowid:
            terms[table.rowid] = "rid"
        elif not table.has_primary_key:
            terms[table.rowid] = "k0"
        insert = (
            f"INSERT {_resolution(changes)} INTO {changes.name} ({', '.join(terms)}) "
            f"SELECT {', '.join(terms.values())} FROM {changes.undo} u "
            f"WHERE {_IN_CHUNK} AND op = '{op}'"
        )
        with self._triggers.firing(table.name, "insert"):
            return self._run(changes, op, insert)

    # Chunks.

    def _chunks(self, changes: Changes, op: str) -> list[tuple[int, int]]:
        """Divide the numbers of the changes of the kind ``op`` that have no conflict into ranges of
        at most :data:`_CHUNK`, and return the first and last number of each range."""
        select = f"SELECT min(n), max(n) FROM {changes.undo} WHERE op = ? AND conflict IS NULL"
        first, last = self._db.execute(select, (op,)).get
        starts = () if first is None else range(first, last + 1, _CHUNK)
        return [(start, min(last, start + _CHUNK - 1)) for start in starts]

    def _run(self, changes: Changes, op: str, sql: str) -> _Failures:
        failures = _Failures()
        for chunk in self._chunks(changes, op):
            failures |= self._run_chunk(sql, chunk)
        # A trigger may accept a row only after another one, such as its parent in a tree.
        while True:
            remaining = _Failures()
            for number in reversed(failures):
                remaining |= self._run_chunk(sql, (number, number))
            if len(remaining) == len(failures):
                return failures
            failures = remaining

    def _run_chunk(self, sql: str, chunk: tuple[int, int]) -> _Failures:
        first, last = chunk
        try:
            self._db.execute(sql, chunk)
        except apsw.ConstraintError as error:
            if not self._db.in_transaction:  # A trigger's OR ROLLBACK has ended the transaction.
                raise
            if first == last:
                return {first: str(error)}
            singles = (self._run_chunk(sql, (n, n)) for n in range(first, last + 1))
            return {number: text for failures in singles for number, text in failures.items()}
        return {}


def _with_bits(changes: Changes, mask: str) -> Iterator[tuple[str, str, str]]:
    return zip(changes.columns, changes.values, mask, strict=True)


def _resolution(changes: Changes) -> str:
    """Return ``OR ABORT`` if the table declares an ON CONFLICT clause, because REPLACE could delete
    a row that was written later. Otherwise return an empty string, because ``OR ABORT`` would also
    override the conflict clauses in triggers."""
    has_conflict_clause = any(
        token.lower() == "conflict" for token in lexer.tokens(changes.table.sql)
    )
    return "OR ABORT" if has_conflict_clause else ""


def _by_error(changes: Changes, failures: _Failures) -> Iterator[Conflicts]:
    numbers = defaultdict[str, list[int]](list)
    for number, error in failures.items():
        numbers[error].append(number)
    for error, of_error in numbers.items():
        yield Conflicts(changes, of_error, f"would now violate a constraint ({error})")
