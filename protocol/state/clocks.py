"""The causal context of the directory: which creations this node has seen.

It is a version vector with exceptions (P20). It distinguishes a dropped database from an unknown
one without tombstones: if a node has seen a database's creation but has no record of it, the
database was dropped.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import chain, pairwise

from attrs import Factory, define

from protocol import limits
from protocol.ids import Dot
from protocol.wire.rows import Seen


@define
class Context:
    """The set of the creations that this node has seen, each identified by a :class:`Dot`. For each
    store id, their numbers are kept as sorted ranges (*runs*). An aborted creation leaves a gap for
    ever, but costs only one more range, however many creations follow it."""

    _runs: dict[str, list[tuple[int, int]]] = Factory(dict[str, list[tuple[int, int]]])

    def __contains__(self, dot: Dot) -> bool:
        runs = self._runs.get(dot.store)
        if runs is None:
            return False
        at = bisect_right(runs, (dot.n, dot.n)) - 1
        return (at >= 0 and dot.n <= runs[at][1]) or (
            at + 1 < len(runs) and runs[at + 1][0] == dot.n
        )

    def add(self, dot: Dot) -> bool:
        """Add a dot, and return whether it is new. If so, the caller must store the :meth:`row` of
        ``dot.store`` durably."""
        if dot in self:
            return False
        runs = self._runs.setdefault(dot.store, [])
        at = bisect_right(runs, (dot.n, dot.n))
        first = last = dot.n
        before = at
        after = at
        if at > 0 and runs[at - 1][1] == dot.n - 1:
            first = runs[at - 1][0]
            before = at - 1
        if at < len(runs) and runs[at][0] == dot.n + 1:
            last = runs[at][1]
            after = at + 1
        runs[before:after] = [(first, last)]
        return True

    def row(self, store: str) -> Seen:
        """Return the row that stores which creations of ``store`` this node has seen."""
        runs = self._runs.get(store, [])
        if runs and runs[0][0] == 1:
            return Seen(store, runs[0][1], tuple(chain.from_iterable(runs[1:])))
        return Seen(store, 0, tuple(chain.from_iterable(runs)))

    def load(self, row: Seen) -> None:
        """Add the dots of a stored row, at boot. Raises ValueError if its ranges are not in
        ascending order."""
        ends = (*((1, row.upto) if row.upto else ()), *row.beyond)
        runs = list(zip(ends[::2], ends[1::2], strict=True))
        if any(last < first for first, last in runs) or any(
            after[0] <= before[1] + 1 for before, after in pairwise(runs)
        ):
            raise ValueError(f"the runs of {row.store} are in no order")
        assert row.store not in self._runs, "each store id has one row"
        self._runs[row.store] = runs

    def is_fragmented(self, store: str) -> bool:
        """Return whether the numbers seen of this store's creations have so many gaps that writing
        their row is expensive."""
        return len(self._runs.get(store, ())) > limits.FRAGMENTED_RUNS

    def fragmented_stores(self) -> list[str]:
        return [store for store in sorted(self._runs) if self.is_fragmented(store)]

    def rows(self) -> Iterator[Seen]:
        for store in sorted(self._runs):
            yield self.row(store)
