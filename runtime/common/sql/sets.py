"""A migration set: the migrations of all databases that match a pattern, and their rollout.

A *push* stores new migrations in a set, after a trial run that is called its *rehearsal*. The
*rollout* then applies them in *waves* of databases. Once they are *released*, a database that still
lacks them is migrated before its next statement. It is *slow* if a client would wait too long for
that.

Nodes store sets (:mod:`runtime.node.migrations.store`) and send them to their workers, which
enforce them (:mod:`runtime.gateway.routing.schema_gate`). See ``specs/design/migrations.md``.
"""

from __future__ import annotations

from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Annotated, Final

import msgspec

from protocol.wire.versions import Since
from runtime.common.operations.migrations import REHEARSED, Fault, RolloutState, Wave
from runtime.common.sql.plans import Migration, Plan

SYSTEM_APP: Final = "torpor-system"
"""The application to which Torpor's own databases belong. Only operators can access it."""
ALL_OTHERS: Final = "*"
"""The key that is added to :attr:`MigrationSet.slow` if the slow databases are too many to list.
All databases of the set then count as slow."""


class MigrationSet(msgspec.Struct, frozen=True, omit_defaults=True):
    match: str
    """The pattern for the names of the set's databases, in which ``*`` stands for any
    characters."""
    plan: Plan = Plan()
    previous: int = 0
    """The number of the last migration that was released before the latest rollout. Undoing the
    push goes back to this number."""
    state: RolloutState = "done"
    wave: Wave = ""
    released: bool = False
    """Whether the latest rollout has completed at least once, so that programs may depend on its
    schema."""
    eager: bool = False
    """Whether the rollout also wakes and migrates all hibernating databases."""
    force: bool = False
    """If this is set, failures do not pause a rollout, and later writes do not prevent an undo."""
    withdrawn: tuple[Migration, ...] = ()
    """The migrations that were removed from ``plan`` when the last push was undone."""
    failures: dict[str, Fault] = {}
    """The failures of the rollout, by the name of their database."""
    slow: Annotated[dict[str, int], Since(5)] = {}
    """The databases whose migration would take too long for a client to wait. Each name is mapped
    to the bytes that its migration will change, as the rehearsal has predicted them."""
    final: Annotated[dict[str, tuple[str, int]], Since(5)] = {}
    """The names in ``failures`` whose migration only a rollout retries, and not a client's
    statement. Each is mapped to its database's incarnation and the generation of its last restore,
    so that a new or restored database of the same name is migrated as usual."""
    undos: Annotated[int, Since(8)] = 0
    """How many pushes were undone."""
    pushed_at: Annotated[int, Since(8)] = 0
    """When the latest push was made, in Unix nanoseconds, or 0 under an older protocol version."""
    has_overflowed: Annotated[bool, Since(9)] = False
    """Whether ``failures`` has been full since all databases were last rehearsed, so that others
    may fail too."""
    is_unannounced: Annotated[bool, Since(9)] = False
    """Whether a node may not know that the application has sets, and so serve its databases without
    a lease and as they are stored. No schema is shown unstored meanwhile."""

    @property
    def rehearsed_failures(self) -> set[str]:
        """The names in ``failures`` on which only a rehearsal has failed."""
        return {name for name, fault in self.failures.items() if fault == REHEARSED}

    @property
    def push(self) -> str:
        """Identifies the latest push that has added or squashed migrations, also once it is undone.
        The time tells two pushes of the same migrations apart."""
        migrations = self.plan.migrations + self.withdrawn
        return f"{self.pushed_at}.{migrations[-1].digest[:16]}" if migrations else ""

    def needs_rollout(self, name: str) -> bool:
        """Return whether a rollout has to migrate this database even if it hibernates. That is so
        if its migration is slow, or has failed in a way that no client's statement retries."""
        return name in self.final or name in self.slow or ALL_OTHERS in self.slow

    @property
    def is_released(self) -> bool:
        """Whether all databases have to have the migrations of the latest push."""
        return self.released or self.wave == "rest"

    @property
    def allowed(self) -> int:
        """The number of the last migration that may be applied now. While the rollout is paused,
        that excludes the migrations of the latest push, unless a statement needs them."""
        return self.previous if self.state == "paused" else self.plan.last

    @property
    def target(self) -> int:
        """The number of the migration to which a database must be brought before its next statement
        runs. Only an undo lowers it."""
        return self.plan.last if self.is_released else self.previous

    @property
    def shown(self) -> str:
        """Identifies the schema that reads of the set's databases show. An undo does not bring an
        earlier value back, because somebody may have read the withdrawn schema in between."""
        return f"{self.undos}.{self.plan.digest(self.target)[:16]}"


def set_of(sets: Iterable[MigrationSet], name: str) -> MigrationSet | None:
    """Return the migration set whose pattern matches the database ``name``, or None. ``sets`` are
    those of the database's application, whose patterns never overlap."""
    return next(
        (migration_set for migration_set in sets if fnmatchcase(name, migration_set.match)), None
    )


def shown_by(sets: Iterable[MigrationSet], name: str) -> str:
    """Return a value that changes whenever reads of the database ``name`` may show another schema,
    although nothing was written. It is empty if they show only what is stored."""
    migration_set = set_of(sets, name)
    return "" if migration_set is None or name in migration_set.failures else migration_set.shown


decode: Final = msgspec.json.Decoder(tuple[MigrationSet, ...]).decode
