"""A migration set: the migrations of all databases that match a pattern, and their rollout.

Nodes store sets (:mod:`runtime.node.migrations.store`) and send them to their workers, which
enforce them (:mod:`runtime.gateway.routing.schema_gate`). See ``specs/design/migrations.md``.
"""

from __future__ import annotations

from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Annotated, Final

import msgspec

from protocol.wire.versions import Since
from runtime.common.operations.migrations import Fault, RolloutState, Wave
from runtime.common.sql.plans import Migration, Plan

SYSTEM_APP: Final = "torpor-system"
"""The application of Torpor's own databases. Only operators reach it."""
ALL_OTHERS: Final = "*"
"""A key of :attr:`MigrationSet.slow` if the slow databases are too many to list."""


class MigrationSet(msgspec.Struct, frozen=True, omit_defaults=True):
    match: str
    """The names of its databases. ``*`` stands for any characters."""
    plan: Plan = Plan()
    previous: int = 0
    """The schema that was released before the last rollout. An undo goes back to this."""
    state: RolloutState = "done"
    wave: Wave = ""
    released: bool = False
    """The last rollout was done once, so programs may depend on its schema."""
    eager: bool = False
    force: bool = False
    """If this is set, failures do not pause a rollout, and later writes do not prevent an undo."""
    withdrawn: tuple[Migration, ...] = ()
    """The migrations that an undo has removed."""
    failures: dict[str, Fault] = {}
    """The failures of the rollout, by the name of their database."""
    slow: Annotated[dict[str, int], Since(5)] = {}
    """The databases whose migration takes too long for a client to wait, by name. Each has the
    bytes of its change set, as the rehearsal has predicted them."""
    final: Annotated[dict[str, tuple[str, int]], Since(5)] = {}
    """Those of the ``failures`` after which only a rollout tries again, and no client's statement.
    Each has its database's incarnation, and the generation of its last restore. So a new or
    restored database of the same name is migrated as usual."""

    def needs_rollout(self, name: str) -> bool:
        """Return whether a rollout has to migrate this database even if it hibernates, because it
        is slow or has failed."""
        return name in self.final or name in self.slow or ALL_OTHERS in self.slow

    @property
    def allowed(self) -> int:
        """The highest migration that may be applied now."""
        return self.previous if self.state == "paused" else self.plan.last

    @property
    def target(self) -> int:
        """The migration that a database has to reach before its next statement."""
        return self.allowed if self.released or self.wave == "rest" else self.previous


def set_of(sets: Iterable[MigrationSet], name: str) -> MigrationSet | None:
    """Return the set of a database, among those of its application. No two of them overlap."""
    return next(
        (migration_set for migration_set in sets if fnmatchcase(name, migration_set.match)), None
    )


decode: Final = msgspec.json.Decoder(tuple[MigrationSet, ...]).decode
