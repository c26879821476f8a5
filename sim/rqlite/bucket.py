"""A model of the backup bucket, an object store that all clusters of a simulated world share.

It has a *history* of each database, which is an archive of Raft entries and snapshots. The
continuous upload of an awake database's writes, and the expiry of old ones, are not modelled.
"""

from __future__ import annotations

from attrs import Factory, define

from sim.rqlite.history import History
from sim.violation import Violation


@define
class Bucket:
    histories: dict[str, History] = Factory(dict[str, History])
    """The history that the bucket has of each incarnation."""
    down: bool = False
    slowness: int = 1
    """Every request takes this many times as long."""
    lost_answers: int = 0
    """How many of the next puts are stored, but reported as failed."""
    lost_puts: int = 0
    """How many of the next puts are acknowledged, but not stored."""
    requests: int = 0
    """The number of uploads, verifications and downloads so far."""

    def history(self, incarnation: str) -> History:
        return self.histories.setdefault(incarnation, History())

    def put(self, incarnation: str, history: History) -> bool:
        """Merge ``history`` into the bucket, except for its ``tails`` and ``origins``, which may
        never become final. Returns whether the put is reported as successful. Raises Violation if
        the bucket has other writes at one of the same Raft indexes (H8)."""
        stored = self.history(incarnation)
        if position := stored.conflict(history):
            raise Violation("H8", f"the bucket has other contents at {position} of {incarnation}")
        if self.lost_puts:
            self.lost_puts -= 1
            return True
        stored.merge(history)
        if self.lost_answers:
            self.lost_answers -= 1
            return False
        return True
