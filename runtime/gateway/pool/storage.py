"""Enforces storage quotas before a write enters Raft.

If SQLite rejected the write instead, that could happen on one member alone, and the replicas would
diverge (P37). The node measures sizes and notifies its workers which databases and applications are
at their limits, so the check needs no I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from attrs import define, field

from runtime.common.machine.quota import ANYTHING, AT_ITS_LIMIT, KEYED, NOTHING, AppLimits, Full
from runtime.common.pages.layout import PAGE
from runtime.common.requests.calls import Call
from runtime.common.requests.problems import ApiError
from runtime.common.sql.messages import ChangeSet, Effect, Failure

_WHAT_TO_DO: Final = {
    ANYTHING: "delete rows or drop tables, and then write again",
    KEYED: "it has grown by idempotency keys, so a write with one must free at least a page",
}


@define
class Storage:
    """The state of the disk and of the storage quotas, as the node has last reported it to this
    worker."""

    takes_writes: bool = True
    """Whether this node's disk has room for ordinary writes. It is False when the disk is nearly
    full."""
    short_of_disk: frozenset[str] = frozenset()
    """The incarnations of the databases whose quorum depends on a member with a nearly full disk.
    They accept only deletes."""
    full: Full = field(factory=Full)
    limits: AppLimits = field(factory=AppLimits)
    max_sizes: dict[str, int] = field(factory=dict[str, int])
    """The size limit in bytes of each awake database that has an individual limit, by
    incarnation."""

    def is_full(self, app: str) -> bool:
        """Return whether the application has reached its storage quota."""
        return app in self.full.applications

    def check_new(self, call: Call) -> None:
        """Explain why a call that should have created its database found none. Raises
        :class:`ApiError` (``quota-reached``) if the application is at its storage quota, or if the
        caller may write and the application has a limit on its number of databases. That limit is
        assumed to be the cause: the databases are not counted here."""
        self.check_quota(call.app)
        if (limit := self.limits.databases.get(call.app)) and call.caller.may("write"):
            detail = (
                f"this application may have {limit} databases: drop one, or have the limit raised"
            )
            raise ApiError("quota-reached", detail)

    def check_quota(self, app: str) -> None:
        """Raises :class:`ApiError` if this application has no room for another database. This
        node's disk does not matter, because a new database's replicas go to healthy nodes."""
        if (failure := self.over_quota(app, "", ANYTHING)) is not None:
            raise ApiError(failure.type, failure.detail)

    def disk_failure(self, incarnation: str) -> Failure | None:
        """Return a ``storage-low`` error if this node's disk, or a disk that the database's quorum
        needs, is nearly full. Otherwise return None. The caller exempts deletes from this error."""
        if self.takes_writes and incarnation not in self.short_of_disk:
            return None
        return Failure(
            "storage-low",
            "the database's disks are nearly full: delete rows, drop tables or databases, or make "
            "room, and then write again",
        )

    def over_max_size(self, incarnation: str, changes: ChangeSet | None) -> Failure | None:
        """Return the error for a change set that would take a database beyond its own limit, or
        None. The sandboxes themselves know only ``database.max_size``."""
        limit = self.max_sizes.get(incarnation)
        if limit and changes is not None and changes.growth > 0 and changes.in_use * PAGE > limit:
            detail = f"the database would grow beyond its limit of {limit} bytes"
            return Failure("quota-reached", f"{detail}: {_WHAT_TO_DO[ANYTHING]}", "SQLITE_FULL")
        return None

    def over_quota(self, app: str, incarnation: str, growth: int) -> Failure | None:
        """Return a ``quota-reached`` error if the quota of the database or of its application
        forbids a write, and otherwise None. ``growth`` is what the write adds, as :func:`growth_of`
        returns it."""
        of_database = self.full.databases.get(incarnation, ANYTHING)
        of_application = self.full.applications.get(app, ANYTHING)
        if growth > min(of_database, of_application):
            cause = "the database holds as much as database.max_size allows"
            if limit := self.max_sizes.get(incarnation):
                cause = f"the database holds as much as its limit of {limit} bytes allows"
            if of_database == ANYTHING:
                cause = f"the databases of this application {AT_ITS_LIMIT} (VACUUM may help)"
            return Failure("quota-reached", f"{cause}: {_WHAT_TO_DO[growth]}")
        return None


def only_deletes(changes: ChangeSet | None, effects: Sequence[Effect | None]) -> bool:
    """Return whether a batch may use the disk reserve. ``effects`` has one entry for each request,
    or None if unknown. A batch may if one of these holds:

    - It frees pages.
    - All its writes are DELETE statements. They may take pages, because a full-text index records a
      deletion by adding to itself, and a trigger may insert.
    - It takes no page, and each of its requests leaves some table with fewer rows.

    At a quota, any write that takes no page is accepted. The rule for the reserve is stricter,
    because every write grows the logs, so an application's ordinary updates would use up the
    reserve before an operator could delete anything."""
    if changes is None or changes.growth < 0 or changes.by_deletes:
        return True
    return changes.growth == 0 and all(
        effect is not None and any(rows.deleted > rows.inserted for rows in effect.tables.values())
        for effect in effects
    )


def growth_of(changes: ChangeSet | None, *, keyed: bool) -> int:
    """Return what a batch adds to its database: :data:`ANYTHING` if it takes more pages,
    :data:`KEYED` if it stores a new idempotency key (``keyed``) and frees no page, and otherwise
    :data:`NOTHING`."""
    pages = 0 if changes is None else changes.growth
    if pages > 0:
        return ANYTHING
    return KEYED if keyed and not pages else NOTHING
