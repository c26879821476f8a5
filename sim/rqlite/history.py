"""A model of one database's history: archived ranges of its Raft logs, and checkpoints.

Each disk has one for each incarnation, and so has the bucket. The model keeps rows instead of
files, so segments that overlap simply merge. Retention is not modelled: nothing expires.

A generation is *published* once the nodes have agreed on it, and begins with the rows of its
origin.
"""

from __future__ import annotations

from typing import Final

from attrs import Factory, define, frozen

from protocol.wire.records import Generation, LogEnd, Origin, Position
from sim.violation import Violation

Rows = tuple[int, ...]
Writes = dict[int, Rows]
"""Raft index → the rows that this entry inserts. Entries without rows are left out."""


class Gap(Exception):
    """A history lacks something that is needed to restore a position. The message names what is
    missing (H3)."""


@frozen
class Tail:
    """The writes after the index ``after`` in the log of a stopped replica. Some of them may not be
    committed."""

    after: int
    writes: Writes


@define
class Log:
    """The archived part of one generation's log."""

    ranges: list[tuple[int, int]] = Factory(list[tuple[int, int]])
    """The ranges ``(after, through]`` of Raft indexes that are archived completely. They are sorted
    and disjoint."""
    writes: Writes = Factory(dict[int, Rows])
    checkpoints: dict[int, Rows] = Factory(dict[int, Rows])
    """Raft index → all rows that the database had at that index. One checkpoint has the rows with
    which the generation began."""

    def has(self, index: int) -> bool:
        """Return whether the entry of this index is archived."""
        return any(after < index <= last for after, last in self.ranges)

    def reach(self, index: int) -> int:
        """Return the last index up to which the archive continues from ``index`` without a gap."""
        return next((last for after, last in self.ranges if after <= index <= last), index)

    def add(self, after: int, through: int, writes: Writes) -> None:
        """Archive the range ``(after, through]``. Those of ``writes`` that lie outside the range
        are ignored."""
        if through <= after:
            return
        self.writes |= {at: rows for at, rows in writes.items() if after < at <= through}
        disjoint: list[tuple[int, int]] = []
        for first, last in self.ranges:
            if last < after or through < first:
                disjoint.append((first, last))
            else:
                after, through = min(after, first), max(through, last)
        self.ranges = sorted([*disjoint, (after, through)])

    def rows(self, position: Position) -> Rows:
        """Return the rows at ``position``, which are the newest checkpoint up to there and the
        writes after it. Raises Gap if there is no such checkpoint, or if some of the writes are
        missing."""
        index = position.index
        base = max((at for at in self.checkpoints if at <= index), default=None)
        if base is None:
            raise Gap(f"history has no checkpoint up to {position}")
        if not complete(self, base, index):
            missing = Position(position.generation, self.reach(base) + 1)
            raise Gap(f"history lacks {missing}, which {position} needs")
        return self.checkpoints[base] + _between(self.writes, base, index)


def _between(writes: Writes, after: int, through: int) -> Rows:
    return tuple(row for at in sorted(writes) if after < at <= through for row in writes[at])


_NO_LOG: Final = Log()


@define
class History:
    """One incarnation's history, as one disk or the bucket has it."""

    logs: dict[int, Log] = Factory(dict[int, Log])
    """The archived log of each generation, by the generation's number."""
    chain: dict[int, Generation] = Factory(dict[int, Generation])
    """The generations that were recorded here after their publication in the database's record, by
    number."""
    origins: dict[Origin, Rows] = Factory(dict[Origin, Rows])
    """The rows of each origin (the contents with which a generation begins) that was fetched, even
    if its generation was never published."""
    tails: dict[LogEnd, Tail] = Factory(dict[LogEnd, Tail])
    """The end of a stopped replica's log → its entries that are not archived, and may not be
    committed. Such a tail is archived once a published generation names that end as its
    predecessor's."""

    def log(self, generation: int) -> Log:
        return self.logs.setdefault(generation, Log())

    def rows(self, position: Position, term: int = 0) -> Rows:
        """Return the database's rows at ``position``, or raise Gap. If one of the ``tails`` ends at
        this position in the Raft term ``term``, its writes are used too."""
        tail = self.tails.get(LogEnd(position.generation, term, position.index))
        if tail is None:
            return self.logs.get(position.generation, _NO_LOG).rows(position)
        before = self.rows(Position(position.generation, tail.after))
        return before + _between(tail.writes, tail.after, position.index)

    def holds(self, position: Position, term: int = 0) -> bool:
        """Return whether :meth:`rows` can restore this position."""
        try:
            self.rows(position, term)
        except Gap:
            return False
        return True

    def head(self) -> Position | None:
        """Return the newest position that can be restored, or None if there is no checkpoint."""
        ends = [
            Position(number, log.reach(index))
            for number, log in self.logs.items()
            for index in log.checkpoints
        ]
        return max(ends, default=None)

    def origin_rows(self, origin: Origin) -> Rows | None:
        """Return the rows of an origin that was fetched, or with which a generation in this history
        begins. Returns None for any other origin."""
        if origin in self.origins:
            return self.origins[origin]
        for generation in self.chain.values():
            if generation.origin == origin and self.holds(generation.start):
                return self.rows(generation.start)
        return None

    def covers(self, other: History) -> bool:
        """Return whether this history has all writes of ``other``, and can restore all its
        checkpoints. It need not have the checkpoints themselves, which only save time."""
        for number, theirs in other.logs.items():
            log = self.logs.get(number, _NO_LOG)
            if not theirs.writes.keys() <= log.writes.keys():
                return False
            if not all(self.holds(Position(number, at)) for at in theirs.checkpoints):
                return False
        return True

    def conflict(self, other: History) -> Position | None:
        """Return a position that both histories have archived with different writes, or None."""
        for number in self.logs.keys() & other.logs.keys():
            mine = self.logs[number]
            theirs = other.logs[number]
            for index, _rows in sorted(mine.writes.items() ^ theirs.writes.items()):
                if mine.has(index) and theirs.has(index):
                    return Position(number, index)
        return None

    def begin(self, generation: Generation) -> None:
        """Record a published generation: store its origin's rows as its first checkpoint, and
        archive the tail that ends the previous generation. Either step is skipped if this history
        lacks the data. Raises Violation if the generation is already recorded with another origin
        (H1)."""
        if self.chain.setdefault(generation.number, generation).origin != generation.origin:
            first = self.chain[generation.number]
            raise Violation("H1", f"a generation has two origins: {first}, {generation}")
        rows = self.origins.get(generation.origin) if generation.origin.history else ()
        if rows is not None:
            self.log(generation.number).checkpoints[generation.index] = rows
        if (end := generation.end) is not None and (tail := self.tails.get(end)) is not None:
            self.log(end.generation).add(tail.after, end.index, tail.writes)

    def merge(self, other: History, *, provisional: bool = False) -> None:
        """Copy the logs and the generations of ``other``. With ``provisional``, also copy its tails
        and fetched origins."""
        for number, theirs in other.logs.items():
            log = self.log(number)
            for after, through in theirs.ranges:
                log.add(after, through, theirs.writes)
            log.checkpoints |= theirs.checkpoints
        self.chain |= other.chain
        if provisional:
            self.tails |= other.tails
            self.origins |= other.origins

    def copy(self) -> History:
        copy = History()
        copy.merge(self, provisional=True)
        return copy


# This guard is a separate function so that ``tests.ablations.history`` can disable it.


def complete(log: Log, after: int, through: int) -> bool:
    """Return whether all entries in the range ``(after, through]`` are archived."""
    return log.reach(after) >= through
