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
    """The row that every database has for its writers."""

    epoch: int = 0
    """The fencing token, which each takeover increments."""
    batches: int = 0
    """How many batches were applied."""
    began: int = 0
    """The value of ``batches`` when this epoch began."""


@define(eq=False)
class Entry:
    """A log entry. This base class inserts its rows without a fence. Only tests of the model
    append one."""

    rows: tuple[int, ...] = ()
    result: StateRow = StateRow()
    """The state row after this entry, as rqlited's response reports it. It is valid only after the
    outcome ``ok``."""

    def apply(self, state: StateRow) -> tuple[StateRow, tuple[int, ...]]:
        """Return the new state row, and the rows to insert."""
        return state, self.rows

    def rebase(self, state: StateRow) -> None:
        """Exempt this entry from the check for lost updates, because it may have been computed in
        another past of the database (P71)."""


@define(eq=False, kw_only=True)
class Takeover(Entry):
    """The entry with which a writer fences all earlier writers: ``epoch += 1, began = batches``. If
    ``where`` is set, the entry has an effect only if that is the stored epoch."""

    where: int | None = None

    def apply(self, state: StateRow) -> tuple[StateRow, tuple[int, ...]]:
        if self.where in (None, state.epoch):
            state = StateRow(state.epoch + 1, state.batches, state.batches)
        return state, ()


@define(eq=False, kw_only=True)
class Batch(Entry):
    """The change set of one or more writes. It has no effect if another takeover has ended its
    ``epoch``."""

    epoch: int
    base: int
    """How many batches the replica had when this one was computed. Only the check for lost updates
    reads it."""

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
