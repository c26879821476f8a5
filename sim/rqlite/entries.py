"""The log entries that change a database, and the state row that fences its writers.

A writer computes a batch from its local replica, so the batch is valid only on top of exactly the
batches that this replica had. The model reports a lost update as soon as a batch is applied
anywhere else, without waiting for a read to notice.
"""

from __future__ import annotations

from attrs import define, frozen

from sim.violation import Violation


@frozen
class StateRow:
    """The row in which a database records its current writer's epoch, and counts the batches of
    writes that it has applied."""

    epoch: int = 0
    """The fencing token, which each takeover increments."""
    batches: int = 0
    """How many batches were applied."""
    began: int = 0
    """The value of ``batches`` when this epoch began."""


@define(eq=False)
class Entry:
    """An entry of the Raft log. This base class inserts its rows without checking a writer's epoch,
    and only the tests of the model use it directly."""

    rows: tuple[int, ...] = ()
    result: StateRow = StateRow()
    """The state row after this entry, as rqlited's response reports it. It is valid only after the
    outcome ``ok``."""

    def apply(self, state: StateRow) -> tuple[StateRow, tuple[int, ...]]:
        """Return the state row after this entry is applied to ``state``, and the rows that the
        entry inserts."""
        return state, self.rows

    def rebase(self, state: StateRow) -> None:
        """Treat this entry as if it had been computed from ``state``, so that it passes the check
        for lost updates. This is needed once a rollback has made the database's history diverge
        (P71)."""


@define(eq=False, kw_only=True)
class Takeover(Entry):
    """The entry with which a writer invalidates the batches of all earlier writers, by incrementing
    the epoch. If ``where`` is set, the entry has an effect only if the stored epoch equals it."""

    where: int | None = None

    def apply(self, state: StateRow) -> tuple[StateRow, tuple[int, ...]]:
        if self.where in (None, state.epoch):
            state = StateRow(state.epoch + 1, state.batches, state.batches)
        return state, ()


@define(eq=False, kw_only=True)
class Batch(Entry):
    """The entry that carries one or more clients' writes. It has no effect if another writer has
    taken over, so that the stored epoch is above its ``epoch``."""

    epoch: int
    base: int
    """How many batches the writer's replica had applied when this batch was computed. Only the
    check for lost updates reads this."""

    def fenced(self, state: StateRow) -> bool:
        return state.epoch > self.epoch

    def rebase(self, state: StateRow) -> None:
        self.base = state.batches

    def apply(self, state: StateRow) -> tuple[StateRow, tuple[int, ...]]:
        if self.fenced(state):
            return state, ()
        if self.base != state.batches:
            raise Violation(
                "write-once",
                f"lost update: writes {list(self.rows)} were computed from a replica with "
                f"{self.base} batches, and are applied after {state.batches}",
            )
        return StateRow(state.epoch, state.batches + 1, state.began), self.rows
