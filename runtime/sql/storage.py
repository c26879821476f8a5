"""Enforces storage quotas before a write enters Raft.

If SQLite rejected the write instead, that could happen on one member alone, and the replicas would
diverge (P37). The node measures sizes and sends its workers what is full, so the check is free.
"""

from __future__ import annotations

from typing import Final

from attrs import define, field

from runtime.calls import Call
from runtime.machine.quota import ANYTHING, AT_ITS_LIMIT, KEYED, NOTHING, AppLimits, Full
from runtime.problems import ApiError
from runtime.sql.messages import ChangeSet, Failure

_WHAT_TO_DO: Final = {
    ANYTHING: "delete rows or drop tables, and then write again",
    KEYED: "it has grown by idempotency keys, so a write with one must free at least a page",
}


@define
class Storage:
    """What the node of this worker has room for."""

    takes_writes: bool = True
    """False when the disk is nearly full."""
    full: Full = field(factory=Full)
    limits: AppLimits = field(factory=AppLimits)

    def is_full(self, app: str) -> bool:
        """Whether the databases of this application hold as much as they may."""
        return app in self.full.applications

    def check_new(self, call: Call) -> None:
        """Raise :class:`ApiError` if a limit is the reason why this call created no database."""
        self.check(call.app, "", ANYTHING)
        if (limit := self.limits.databases.get(call.app)) and call.caller.may("write"):
            detail = (
                f"this application may have {limit} databases: drop one, or have the limit raised"
            )
            raise ApiError("quota-reached", detail)

    def check(self, app: str, incarnation: str, growth: int) -> None:
        """Raises :meth:`failure` as a :class:`ApiError`."""
        if (failure := self.failure(app, incarnation, growth)) is not None:
            raise ApiError(failure.type, failure.detail)

    def check_quota(self, app: str) -> None:
        """Raises :class:`ApiError` if this application has no room for another database. This
        node's disk does not matter, because a new database's replicas go to healthy nodes."""
        if (failure := self.over_quota(app, "", ANYTHING)) is not None:
            raise ApiError(failure.type, failure.detail)

    def failure(self, app: str, incarnation: str, growth: int) -> Failure | None:
        """Return the reason why a write may not add this much to the database, or None if it may.
        ``growth`` is one of the levels from :data:`NOTHING` to :data:`ANYTHING`."""
        if not self.takes_writes:
            return Failure("storage-low", "the leader's node takes no writes until there is room")
        return self.over_quota(app, incarnation, growth)

    def over_quota(self, app: str, incarnation: str, growth: int) -> Failure | None:
        """Like :meth:`failure`, but check only the quotas and not the free space of the disk."""
        of_database = self.full.databases.get(incarnation, ANYTHING)
        of_application = self.full.applications.get(app, ANYTHING)
        if growth > min(of_database, of_application):
            cause = "the database holds as much as database.max_size allows"
            if of_database == ANYTHING:
                cause = f"the databases of this application {AT_ITS_LIMIT} (VACUUM may help)"
            return Failure("quota-reached", f"{cause}: {_WHAT_TO_DO[growth]}")
        return None


def growth_of(changes: ChangeSet | None, *, keyed: bool) -> int:
    """Return the level of growth that a batch causes. ``keyed`` says whether the batch stores a new
    idempotency key."""
    pages = 0 if changes is None else changes.growth
    if pages > 0:
        return ANYTHING
    return KEYED if keyed and not pages else NOTHING
