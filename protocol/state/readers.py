"""Remembers which workers may read the copy of a sleeping database on this node.

A worker counts as a reader from the moment when it gets permission. It stops counting when it has
acknowledged, for the newest generation, that the copy is closed and no reader is left in it; or
when the worker is gone. Only then may rqlited start on the copy (P34).
"""

from __future__ import annotations

from attrs import Factory, define

from protocol.wire.records import Seal


@define
class Readers:
    """The readers of one database. Volatile: a new process takes the epoch and the index from
    the record at the first read, and does not know how old the copy is."""

    epoch: int = 0
    """The epoch of the sleep whose clean stop left the copy, or 0."""
    index: int = -1
    """The applied index of the copy."""
    current_at: int = 0
    """The copy certainly contains everything that was acknowledged until then (µs, the node's own
    clock). 0: unknown."""
    pristine: Seal | None = None
    """No rqlited has run here since the clean stop that this names, except one that is starting
    now. It outlasts the closing for that start (F392)."""
    generation: int = 1
    closing: bool = False
    workers: set[int] = Factory(set[int])
    """Workers that have permission, and so may have a reader or start one."""

    def keep(self, epoch: int, index: int, current_at: int) -> None:
        """A clean stop has left this copy."""
        self.epoch, self.index, self.current_at = epoch, index, current_at
        self.pristine = Seal(epoch, index)

    def admit(self, worker: int) -> None:
        """Permit this worker to read. Acknowledgements of an earlier closing no longer count."""
        if self.closing:
            self.generation += 1
            self.closing = False
        self.workers.add(worker)

    def close(self) -> tuple[int, ...]:
        """End all reading of the database file. Returns the workers that must be informed."""
        self.epoch, self.index, self.current_at = 0, -1, 0
        if not self.workers:
            return ()
        self.generation += 1
        self.closing = True
        return tuple(sorted(self.workers))

    def acknowledge(self, worker: int, generation: int, in_flight: int) -> None:
        """A worker has closed the copy, as ``generation`` ordered, and has ``in_flight`` readers
        left in it."""
        if self.closing and generation == self.generation and not in_flight:
            self.workers.discard(worker)
