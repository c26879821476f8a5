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
"""The three levels of what a write may add to its database: ``NOTHING``, only the row of its
idempotency key (``KEYED``), or ``ANYTHING``."""

SLACK: Final = 16 << 20
"""The bytes by which idempotency keys may enlarge a database that has reached its size limit. If an
eighth of that limit is less, it applies instead."""

AT_ITS_LIMIT: Final = "hold as much as database.max_size_per_app, or torpor app set, allows"
"""The end of a message that begins with "the databases of APP"."""


@frozen
class Full:
    """The databases and applications that have reached their size limits. Each is mapped to what
    its writes may still add: :data:`NOTHING`, or only idempotency keys (:data:`KEYED`)."""

    databases: Mapping[str, int] = field(factory=dict[str, int])
    """The databases that have reached their size limits, by their incarnations."""
    applications: Mapping[str, int] = field(factory=dict[str, int])


@frozen
class AppLimits:
    """The limits that an operator has set for individual applications, by the application's name
    (R69)."""

    databases: Mapping[str, int] = field(factory=dict[str, int])
    """The limit on the number of each application's databases."""
    rates: Mapping[str, int] = field(factory=dict[str, int])
    """The limit on each application's requests per second."""


@define
class Quota:
    """Tracks which databases, or which applications, have reached their size limits. ``limit``
    returns the limit of one of them in bytes, or 0 if it has none."""

    limit: Callable[[str], int]
    _smallest: dict[str, int] = field(factory=dict[str, int], init=False)
    """The smallest size in bytes that each database or application has had since it became full."""

    def full(self, held: Mapping[str, int]) -> dict[str, int]:
        """Given the size in bytes of each database or application, return those that have reached
        their limits. Each is mapped to what its writes may still add: :data:`KEYED` or
        :data:`NOTHING`."""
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
