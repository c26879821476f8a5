"""Size limits for databases and applications, and the writes that are still allowed at a limit.

Without limits one application could fill all disks. Writes are rejected before they enter
Raft, because a limit in SQLite could fail a statement on some replicas only (P37).

A full database accepts writes that take no further pages, so that the application can recover by
itself. Their idempotency keys take space too. Those are accepted as long as the database does not
grow by more than :data:`SLACK`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from attrs import define, field, frozen

NOTHING: Final = 0
KEYED: Final = 1
ANYTHING: Final = 2
"""What a write may add to its database: nothing, the row of an idempotency key, or anything."""

SLACK: Final = 16 << 20
"""The bytes by which idempotency keys may enlarge a full database. The slack is at most an eighth
of the database's limit."""

AT_ITS_LIMIT: Final = "hold as much as database.max_size_per_app, or torpor app set, allows"


@frozen
class Full:
    """The databases and applications at their limit, each with what its writes may still add:
    :data:`NOTHING` or :data:`KEYED`."""

    databases: Mapping[str, int] = field(factory=dict[str, int])
    """The full databases, by incarnation."""
    applications: Mapping[str, int] = field(factory=dict[str, int])


@frozen
class AppLimits:
    """What an operator has set for single applications, by their names (R69)."""

    databases: Mapping[str, int] = field(factory=dict[str, int])
    rates: Mapping[str, int] = field(factory=dict[str, int])
    """The limit on each application's requests per second."""


@define
class Quota:
    """Limits for databases, or for applications: ``limit(key)`` bytes, where 0 means unlimited."""

    limit: Callable[[str], int]
    _smallest: dict[str, int] = field(factory=dict[str, int], init=False)
    """The smallest size in bytes that each database or application has had since it became full."""

    def full(self, held: Mapping[str, int]) -> dict[str, int]:
        """Given sizes in bytes, return the full ones, and what their writes may still add."""
        full = {who: size for who, size in held.items() if 0 < self.limit(who) <= size}
        self._smallest = {
            who: min(size, self._smallest.get(who, size)) for who, size in full.items()
        }
        return {
            who: KEYED
            if size <= self._smallest[who] + min(SLACK, self.limit(who) // 8)
            else NOTHING
            for who, size in full.items()
        }
