"""What a feature gives to a scan, and what it gets back."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Generic, Protocol, TypeVar

from attrs import define, frozen
from msgspec import Struct

RESULT_BYTES: Final = 512 << 10
"""The most bytes of data in one finding, unless its program has another limit."""


class Task(Protocol):
    """What to find out about each database. It is a struct, which is sent to each sandbox."""

    @property
    def seconds(self) -> float:
        """How long one database may take."""
        ...

    @property
    def runs(self) -> bool:
        """Whether the task runs a tenant's SQL. If not, it is quick, and its finding about a
        hibernating database is remembered."""
        ...


class Finding(Struct):
    """The result of a task for one database. A feature adds fields, which all have defaults."""

    database: str = ""
    """Its name within its application."""
    readable: bool = False
    """The database could be read, so no other member needs to try, even after an ``error``."""
    error: str = ""
    """Why it could not be read, or why the task has failed on it."""


T = TypeVar("T", bound=Task)
F = TypeVar("F", bound=Finding)


@frozen(kw_only=True)
class Program(Generic[T, F]):
    """One kind of scan."""

    name: str
    """The kind of its requests between nodes."""
    module: str
    """What its sandboxes run; see :mod:`runtime.sandbox.scan`."""
    task: type[T]
    finding: type[F]
    wakes: bool
    """If all members of a database have stopped uncleanly, no file is known to be current. This
    says whether the scan then wakes the database, or fails for it."""
    result_bytes: Callable[[T], int] = lambda _task: RESULT_BYTES
    """Returns the most bytes of data in one finding of a task."""


@define
class Report(Generic[F]):
    """The result of a scan."""

    databases: list[F]
    """One for each database that still exists, in the order of their names."""
    on_empty: str = ""
    """The error of the task on a new database, if any."""
    seconds: float = 0.0
    """How long the whole scan took."""
