"""The messages between a node and :mod:`runtime.sandbox.migrations.rehearsal`."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Struct, field

from protocol.wire.versions import Since
from runtime.common.sql.plans import Migration, Plan
from runtime.common.tasks import scans as tasks

REPLICATED_BYTES_PER_S: Final = 3e6
"""How fast a large change set reaches three replicas; see the guide's page on capacity."""
WOKEN_BYTES_PER_S: Final = 50e6
"""How fast the members of a large database copy it when it wakes."""
SLOW_S: Final = 3.0
"""A database is *slow* if a client would wait longer than this for its wake and its migration."""


class Folder(Struct, tag=True):
    """A folder to parse; see :func:`runtime.sandbox.migrations.folders.parse`."""

    files: dict[str, str]


class Parsed(Struct):
    """The migrations of a :class:`Folder`, or why it is rejected."""

    migrations: list[Migration] = []
    error: str = ""
    too_large: bool = False
    """They have more than :data:`runtime.common.sql.plans.LARGEST` bytes, so they are not sent."""


class Task(Struct, tag=True):
    """What to find out about each database."""

    plan: Plan
    runs: bool
    """Whether to run the pending migrations. A status only reads which ones a database has."""
    seconds: float = 60.0
    """How long one database may take."""
    folder_order: list[str] = []
    """The names of the migrations in their folder's order, if that is not the plan's."""


class Finding(tasks.Finding):
    """The result of a :class:`Task` for one database. Its ``error`` also says why it cannot be
    migrated, or why its next migration would fail."""

    number: int | None = None
    """The schema that it has, by Torpor's record, its tool's table or a baseline. None: it could
    not be read, and ``error`` says why."""
    recorded: int = 0
    """The schema that it has by Torpor's record alone."""
    unknown: tuple[int, str] = (0, "")
    """The number and digest of the last migration in its record that the plan lacks, if any."""
    seconds: float = 0.0
    """How long the migrations took, without replication."""
    changed_bytes: int = 0
    """The size of their change set."""
    drift: list[str] = field(default_factory=list[str])
    """How its schema differs from what the migrations that it has give on an empty database."""
    file_bytes: Annotated[int, Since(5)] = 0
    """The size of the database."""
    staged_bytes: Annotated[int, Since(5)] = 0
    """How much it has replicated of a large change set that is not committed yet."""

    @property
    def expected_seconds(self) -> float:
        """An estimate of how long the migrations will hold the write lock."""
        return self.seconds + self.changed_bytes / REPLICATED_BYTES_PER_S

    @property
    def is_slow(self) -> bool:
        return self.expected_seconds + self.file_bytes / WOKEN_BYTES_PER_S > SLOW_S


REHEARSAL: Final = tasks.Program(
    name="rehearse",
    module="runtime.sandbox.migrations.rehearsal",
    task=Task,
    finding=Finding,
    wakes=True,
)
