"""Checks that writes and strong reads are linearizable.

Every acknowledged write appears exactly once in every read that began after its acknowledgement,
and no read shows a value that nobody wrote. A strong read shows, in the same order,
everything that an earlier strong read showed.

This needs no search, because the table only grows by unique values (Wing and Gong, 1993): the order
of the rows is the order of the writes. A read passes an append-only list and a length, so each row
is checked once, not once for each read.

A database that is created after a drop has a table of its own. A query that begins after a drop was
confirmed must not see the old one, and a failed drop must not take effect later.
A restore or recovery begins a new table too, with exactly the rows of its position (H3).

A *sealed copy* is the file of a hibernating database, which is read without waking it. Each failed
check raises Violation.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from typing import Final

from attrs import define

from protocol.limits import SECOND
from sim.checks.generations import Generations, Lineage
from sim.violation import Violation
from sim.world.answers import FIRST, Answers, Source

DROP_GRACE: Final = 15 * SECOND
"""How long a drop may still be in progress after it was reported as failed."""


class Table:
    """Checks the reads of a database's one table against the writes that were acknowledged. Each
    write inserts a unique integer, and ``sent`` has all those that clients have tried to write."""

    def __init__(self, database: str, sent: set[int], lineage: Lineage) -> None:
        self.database = database
        self.sent = sent
        self._lineage = lineage
        # The rows with which a fork begins were sent to another database, but count as written.
        sent.update(lineage.rows)
        self.written_at = -1
        """The time in µs at which the last write was acknowledged, or -1 if none has been."""
        self._unchecked_writes: deque[tuple[int, int]] = deque()
        """The acknowledged writes that no read has been checked against yet, because none has begun
        after them. Each is a pair (time of the acknowledgement, value)."""
        self._confirmed: list[tuple[int, int]] = []
        """The acknowledged writes that a read has shown, each as (acknowledged at, value)."""
        self._rows: list[int] = []
        self._checked = 0
        self._row_of: dict[int, int] = {}
        """Maps each written value to its position in the table, for the rows that have been checked
        so far."""
        self._required_rows: list[tuple[int, int]] = []
        """Pairs of a time and the highest position in the table of any write that was acknowledged
        by then, in ascending order. A read must show the rows up to the position for the time at
        which it began."""

        self._shown: list[tuple[int, int]] = []
        """Pairs of a time and the number of rows that strong reads had shown by then. Both only
        grow along the list. A strong read that begins later must show at least as many rows."""
        self._order: list[int] = []
        """The values that strong reads have shown, in their order in the last replica that had them
        all. Every other replica must have them in the same order."""

    @property
    def acknowledged(self) -> list[int]:
        return [value for _, value in (*self._confirmed, *self._unchecked_writes)]

    def acknowledge(self, value: int, now: int) -> None:
        self.written_at = now
        self._unchecked_writes.append((now, value))

    def saw(self, rows: list[int], count: int, begun: int, ended: int | None = None) -> None:
        """Check a read that began at the time ``begun``, and saw the first ``count`` of ``rows``.
        ``ended`` is the time at which a strong read ended, and None for other reads. Times are in
        µs."""
        if rows is not self._rows:
            self._switch_rows(rows)
        if count < len(self._lineage.rows):
            self._check_origin(rows, 0, count)
        if count > self._checked:
            self._check_origin(rows, self._checked, count)
            self._check_rows(count)
        due = self._unchecked_writes
        while due and due[0][0] <= begun:
            at, value = due.popleft()
            self._confirmed.append((at, value))
            row = self._row_of.get(value)
            if row is None:
                raise Violation(
                    "consistent-reads",
                    f"{self.database}: write {value}, acknowledged at {at} µs, is lost",
                )
            if not self._required_rows or row > self._required_rows[-1][1]:
                self._required_rows.append((at, row))
        if self._required_rows and count <= self._required_rows[-1][1]:
            self._check_overtaken_read(count, begun)
        if ended is not None:
            self._check_strong_read(count, begun, ended)

    def saw_sealed(self, rows: list[int], as_of: int) -> None:
        """Check the ``rows`` that were read from a hibernating database's file (a sealed copy).
        They must be a prefix of the table, and include all writes that were acknowledged by the
        time ``as_of``."""
        self._check_origin(rows, 0, len(rows))
        common = min(len(rows), self._checked)
        if rows[:common] != self._rows[:common]:
            raise Violation(
                "sealed-reads",
                f"{self.database}: a sealed copy is not a prefix of the table that "
                "reads have shown",
            )
        held = set(rows)
        if not held <= self.sent or len(held) < len(rows):
            raise Violation(
                "sealed-reads",
                f"{self.database}: a sealed copy shows what nobody wrote, or a write twice",
            )
        for at, value in (*self._confirmed, *self._unchecked_writes):
            if at <= as_of and value not in held:
                what = f"write {value}, acknowledged at {at} µs"
                raise Violation(
                    "sealed-reads",
                    f"{self.database}: a sealed copy as of {as_of} µs lacks {what}",
                )

    def saw_newest(self, count: int, begun: int, ended: int) -> None:
        """Check that a read of a hibernating database's file, which the node has declared up to
        date, shows as many rows (``count``) as a strong read would (P35)."""
        known = bisect_right(self._required_rows, (begun, len(self._rows)))
        if known and self._required_rows[known - 1][1] >= count:
            raise Violation(
                "P35",
                f"{self.database}: a copy that was declared current lacks acknowledged writes",
            )
        self._check_strong_read(count, begun, ended)

    def _check_strong_read(self, count: int, begun: int, ended: int) -> None:
        shown = self._shown
        known = bisect_left(shown, (begun, 0))
        if known and shown[known - 1][1] > count:
            at, rows = shown[known - 1]
            raise Violation(
                "consistent-reads",
                f"{self.database}: a strong read begun at {begun} µs shows {count} "
                f"rows, one ended at {at} µs {rows}",
            )
        if not shown or count > shown[-1][1]:
            shown.append((ended, count))

    def _check_origin(self, rows: list[int], first: int, count: int) -> None:
        """Check that after a restore the rows of the restored position come first, and that no
        other write from before the restore appears (H3)."""
        origin = self._lineage.rows
        undone = self._lineage.undone
        if not origin and not undone:
            return
        same = count >= len(origin) and tuple(rows[first : len(origin)]) == origin[first:]
        if not same or not undone.isdisjoint(rows[max(first, len(origin)) : count]):
            what = f"{self.database}: generation {self._lineage.first} shows {rows[:count]}"
            raise Violation("H3", f"{what}, and was restored to {list(origin)}")

    def _check_rows(self, count: int) -> None:
        rows = self._rows
        where = self._row_of
        sent = self.sent
        for row in range(self._checked, count):
            value = rows[row]
            if value not in sent:
                raise Violation(
                    "consistent-reads", f"{self.database}: a read shows {value}, which nobody wrote"
                )
            if value in where:
                raise Violation("write-once", f"{self.database}: write {value} is there twice")
            where[value] = row
        self._checked = count

    def _switch_rows(self, rows: list[int]) -> None:
        """Switch to another list of rows, because the read came from another replica or from
        rebuilt files. Every write that was acknowledged so far must be in the new list too, and the
        rows that strong reads have shown must have the same order."""
        if self._shown:
            shown = self._shown[-1][1]
            # Take the order from the former list, unless it belonged to a replica that lagged
            # behind.
            if len(self._rows) >= shown:
                self._order = self._rows[:shown]
            common = min(len(self._order), len(rows))
            if rows[:common] != self._order[:common]:
                raise Violation(
                    "consistent-reads",
                    f"{self.database}: the first {common} rows are not those that a "
                    "strong read showed",
                )
        self._unchecked_writes = deque([*self._confirmed, *self._unchecked_writes])
        self._confirmed.clear()
        self._rows = rows
        self._checked = 0
        self._row_of = {}
        self._required_rows = []

    def _check_overtaken_read(self, count: int, begun: int) -> None:
        """Check a read whose ``count`` rows lack an acknowledged write that another read has shown
        already. That is correct only if the write was acknowledged after this read had begun."""
        known = bisect_right(self._required_rows, (begun, len(self._rows)))
        if known and self._required_rows[known - 1][1] >= count:
            at = self._required_rows[known - 1][0]
            raise Violation(
                "consistent-reads",
                f"{self.database}: a read begun at {begun} µs lacks a write "
                f"acknowledged at {at} µs",
            )


class ForkedTable(Table):
    """A table whose replicas have diverged after a disk was rolled back (P71). A read may show
    either version, so reads are not checked, and only the acknowledged writes are recorded."""

    def __init__(self, before: Table) -> None:
        super().__init__(before.database, before.sent, before._lineage)
        self._unchecked_writes.extend((*before._confirmed, *before._unchecked_writes))

    def saw(self, rows: list[int], count: int, begun: int, ended: int | None = None) -> None:
        del rows, count, begun, ended

    def saw_sealed(self, rows: list[int], as_of: int) -> None:
        del rows, as_of

    def saw_newest(self, count: int, begun: int, ended: int) -> None:
        del count, begun, ended


@define
class DroppedDatabase:
    """A database whose drop was requested: its tables, and the time in µs at which the drop was
    reported to the operator as done or as failed."""

    tables: dict[int, Table]
    dropped_at: int | None = None
    failed_at: int | None = None


class History(Answers):
    """Checks all responses that clients get for one database name, across the databases
    (incarnations) that have had that name."""

    def __init__(self, database: str, generations: Generations | None = None) -> None:
        super().__init__(database)
        self._generations = generations or Generations()
        self._tables: dict[int, Table] = {}
        """The tables of the database that has this name now. Each restore begins a new table, and
        the key is the number of the generation with which it begins."""
        self._former: dict[str, DroppedDatabase] = {}
        """The databases of this name whose drop was requested, by incarnation."""
        self._exists = True

    def fork(self) -> None:
        """Stop checking reads of the present table, because its replicas have diverged after a disk
        was rolled back (``sim.checks.rollbacks``)."""
        if self._tables:
            self._tables[max(self._tables)] = ForkedTable(self._tables[max(self._tables)])

    @property
    def exists(self) -> bool:
        return self.answered > 0 and self._exists

    @property
    def acknowledged_values(self) -> list[int]:
        return self._tables[max(self._tables)].acknowledged if self._tables else []

    @property
    def dropped_incarnations(self) -> set[str]:
        return {
            incarnation
            for incarnation, former in self._former.items()
            if former.dropped_at is not None
        }

    def dropping(self, incarnation: str) -> None:
        if incarnation not in self._former:
            self._former[incarnation] = DroppedDatabase(self._tables)
            self._tables = {}
        self._former[incarnation].failed_at = None
        self._exists = False

    def dropped(self, incarnation: str, now: int, done: bool) -> None:
        former = self._former[incarnation]
        self._exists = False
        if not done:
            former.failed_at = now
        elif former.dropped_at is None:
            # The first success counts, even if another operator's drop has failed meanwhile.
            former.dropped_at = now
            former.failed_at = None

    def acknowledge(self, value: int, now: int, source: Source = FIRST, begun: int = 0) -> None:
        self.acknowledged += 1
        self._table_of(source, begun).acknowledge(value, now)

    def saw(
        self,
        rows: list[int],
        count: int,
        begun: int,
        ended: int | None = None,
        source: Source = FIRST,
    ) -> None:
        self._table_of(source, begun).saw(rows, count, begun, ended)

    def saw_sealed(self, rows: list[int], as_of: int, source: Source = FIRST) -> None:
        self.sealed_reads += 1
        self._table_of(source, as_of).saw_sealed(rows, as_of)

    def saw_newest(self, count: int, begun: int, ended: int, source: Source = FIRST) -> None:
        self._table_of(source, begun).saw_newest(count, begun, ended)

    def _table_of(self, source: Source, at: int) -> Table:
        """Return the table of the incarnation and generation that have answered. ``at`` is the time
        at which the query began, or the time up to which a sealed copy is current."""
        tables = self._tables_of(source[0], at)
        lineage = self._generations.lineage(*source, at)
        if lineage.first not in tables:
            tables[lineage.first] = Table(self.database, self.sent, lineage)
        return tables[lineage.first]

    def _tables_of(self, source: str, at: int) -> dict[int, Table]:
        if not self._former:
            return self._tables
        former = self._former.get(source)
        if former is None:
            self._exists = True
            self._check_failed_drops(source)
            return self._tables
        if former.dropped_at is not None and at > former.dropped_at:
            what = f"{source} answers a query of {at} µs"
            raise Violation(
                "final-drop", f"{self.database}: {what}, and was dropped at {former.dropped_at}"
            )
        self._exists = former.dropped_at is None
        return former.tables

    def _check_failed_drops(self, source: str) -> None:
        """Check the failed drops when a new incarnation responds, which shows that the old ones
        were dropped after all. None of them may have accepted writes long after its drop was
        reported as failed."""
        for incarnation, former in self._former.items():
            written = max((table.written_at for table in former.tables.values()), default=-1)
            failed = former.failed_at
            if failed is not None and written > failed + DROP_GRACE:
                what = f"{incarnation} was not dropped at {failed} µs, was written at {written}"
                raise Violation("failed-drop", f"{self.database}: {what}, and now {source} answers")
