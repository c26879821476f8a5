"""Says how much one database and one application may hold, and which writes pass at the limit.

Without a limit one application could fill the disks of all nodes, and then nobody could write
(F144). At the limit its writes are refused before they enter Raft. A limit of SQLite itself would
refuse a statement on one member and carry it out on another (P37).

Only writes pass that make room, so that the application gets out of it by itself. But a delete can
also write rows: that of its idempotency key, and those of triggers. Such deletes pass as long as
the database does not grow by them (F151)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from attrs import define, field, frozen

NOTHING: Final = 0
TRIGGERED: Final = 1
KEYED: Final = 2
ANYTHING: Final = 3
"""What a write may add to its database: nothing (DROP, VACUUM), what triggers write (DELETE), the
row of an idempotency key too, or anything."""

SLACK: Final = 16 << 20
"""By so many bytes deletes may make a full database larger, but by at most an eighth of its
limit."""

AT_ITS_LIMIT: Final = "hold as much as database.max_size_per_app, or torpor app set, allows"


@frozen
class Full:
    """Who holds as much as it may, and which of :data:`NOTHING` to :data:`KEYED` its writes may
    still add."""

    databases: Mapping[str, int] = field(factory=dict[str, int])
    """By incarnation."""
    applications: Mapping[str, int] = field(factory=dict[str, int])


@frozen
class AppLimits:
    """What an operator has set for single applications, by their names (R69)."""

    databases: Mapping[str, int] = field(factory=dict[str, int])
    rates: Mapping[str, int] = field(factory=dict[str, int])
    """Requests in a second."""


@define
class Quota:
    """What each database, or each application, may hold: ``most(who)`` bytes; 0: there is no
    limit."""

    limit: Callable[[str], int]
    _smallest: dict[str, int] = field(factory=dict[str, int], init=False)
    """The least that each has held since it became full."""

    def full(self, held: Mapping[str, int]) -> dict[str, int]:
        """Who of these is full, and what its writes may still add. ``held``: in bytes."""
        full = {who: size for who, size in held.items() if 0 < self.limit(who) <= size}
        self._smallest = {
            who: min(size, self._smallest.get(who, size)) for who, size in full.items()
        }
        return {
            who: KEYED
            if size <= self._smallest[who] + min(SLACK, self.limit(who) // 8)
            else TRIGGERED
            for who, size in full.items()
        }
