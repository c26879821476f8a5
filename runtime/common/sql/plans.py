"""The migrations of a set, as nodes store them and as sandboxes apply them.

See ``specs/design/migrations.md#applying-a-migration``.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from runtime.common.sql.lexer import MIGRATE
from runtime.common.sql.messages import Statement

NO_MIGRATION: Final = "none"
"""The baseline of a database whose tables come from none of the migrations, so that all run."""
LARGEST: Final = 1 << 20
"""The largest total size of one application's migration sets, in bytes."""
TOO_LARGE: Final = (
    f"the migrations of one application may have {LARGEST >> 20} MiB: import large data instead"
)


class Migration(Struct, frozen=True, omit_defaults=True):
    """One step of a schema, as :func:`runtime.sandbox.migrations.folders.parse` gives it. ``name``
    and ``checksum`` identify it. The other fields may change when its folder grows."""

    name: str
    checksum: str
    """SHA-256 of the statements, in hexadecimal."""
    statements: tuple[str, ...]
    """None of them begins or ends a transaction."""
    tool: str = ""
    """The tool that has written the folder, if the files show that. Its table is created."""
    keys: dict[str, dict[str, str]] = {}
    """For each tool that may have applied the migration, how that tool's table identifies it; see
    :mod:`runtime.sandbox.migrations.tool_tables`."""
    number: int = 0
    """The number of the schema that it leads to. :func:`numbered` sets this and ``digest``."""
    digest: str = ""
    """SHA-256 of the names and checksums of this migration and all before it."""


def numbered(migrations: Iterable[Migration], first: int = 1) -> tuple[Migration, ...]:
    """Return the migrations with their numbers and digests, for this order."""
    result: list[Migration] = []
    digest = ""
    for number, migration in enumerate(migrations, first):
        digest = hashlib.sha256(
            f"{digest} {migration.checksum} {migration.name}".encode()
        ).hexdigest()
        result.append(replace(migration, number=number, digest=digest))
    return tuple(result)


class Squash(Struct, frozen=True):
    """The first migrations of a plan, up to the one named ``through``, stand for older ones. A
    database has them if its record has the ``digest`` of the last of the older ones."""

    through: str
    digest: str
    replaced: tuple[tuple[str, str], ...] = ()
    """The names and checksums of the older ones, also those of earlier squashes. Empty if the set
    began with the squash, since only the databases' records have them then."""


class Plan(Struct, frozen=True, omit_defaults=True):
    """Migrations in the order in which they run, and where databases without a record start."""

    migrations: tuple[Migration, ...] = ()
    """Their numbers are consecutive. The first is 1, unless they were squashed."""
    baseline: str = ""
    """A database with tables and no record of the first migration has all up to this one."""
    baselines: dict[str, str] = {}
    """The baselines of single databases, by their names. These take precedence over
    ``baseline``."""
    squash: Squash | None = None

    @property
    def names(self) -> list[str]:
        return [migration.name for migration in self.migrations]

    @property
    def last(self) -> int:
        """The number of the newest schema; 0 without migrations."""
        return self.migrations[-1].number if self.migrations else 0

    def at(self, number: int) -> Migration | None:
        index = number - self.migrations[0].number if self.migrations else -1
        return self.migrations[index] if 0 <= index < len(self.migrations) else None

    def digest(self, number: int) -> str:
        """Return the digest of the migration with this number, or an empty string if there is
        none."""
        return migration.digest if (migration := self.at(number)) else ""

    def through(self, name: str) -> list[str]:
        """Return the names of the migrations up to and including this one. The list is empty if
        there is no such migration."""
        names = self.names
        return names[: names.index(name) + 1] if name in names else []

    def statement(self, number: int, database: str) -> Statement:
        """The statement that brings ``database`` (``APP/NAME``) to the schema ``number``.

        Each migration is a transaction of its own, so the statement must not be sent within one.
        Its ``rows_affected`` is how many migrations have run."""
        migration = self.at(number)
        assert migration is not None
        return Statement(title(migration), MIGRATE, [self, number, database], 0)


def repetition(pending: Iterable[Migration], replaced: Iterable[tuple[str, str]]) -> str:
    """Return an error message if a pending migration repeats one that a squash has replaced, or
    else an empty string. ``replaced`` holds pairs of a name and a checksum."""
    names = {checksum: name for name, checksum in replaced}
    for migration in pending:
        if migration.statements and migration.checksum in names:
            return (
                f"{migration.name} has the statements of {names[migration.checksum]}, which was "
                "squashed, so they would run twice: keep the names of the migrations that follow a "
                "squash. If they are meant to run again, add a statement such as `SELECT 1`"
            )
    return ""


def title(migration: Migration) -> str:
    """The text of :meth:`Plan.statement`, by which an undo finds the migration in a history."""
    return f"-- migration {migration.number}: {migration.name}"
