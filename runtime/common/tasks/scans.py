"""The types with which a feature defines a *scan*, which runs one task on many databases in
sandboxes without changing them, and the types of a scan's results."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from attrs import define, frozen
from msgspec import Struct

RESULT_BYTES: Final = 512 << 10
"""The default limit on the size of a scan's result for one database; see
:attr:`Program.result_bytes`."""


class Task(Protocol):
    """Describes what a scan is to do with each database. It must be a msgspec struct, because it is
    sent to each sandbox."""

    @property
    def seconds(self) -> float:
        """The time limit for the task on one database."""
        ...

    @property
    def runs(self) -> bool:
        """Whether the task runs a tenant's SQL. A task that does not is quick, and its result for a
        hibernating database is cached."""
        ...


class Finding(Struct):
    """The result of a scan's task for one database. Each feature subclasses this, and adds fields
    that must all have defaults."""

    database: str = ""
    """The name of the database, without that of its application."""
    readable: bool = False
    """Whether the database could be read. If so, the scan does not try another node's replica, even
    if the task has ended with an ``error``."""
    error: str = ""
    """Why the database could not be read, or why the task has failed on it. It is empty after a
    success."""


@frozen(kw_only=True)
class Program[T: Task, F: Finding]:
    """Declares one kind of scan: the code that its sandboxes run, and the types of its task and its
    results."""

    name: str
    """The name that identifies this kind of scan in requests between nodes."""
    module: str
    """The Python module that the scan's sandboxes run; see :mod:`runtime.sandbox.scan`."""
    task: type[T]
    finding: type[F]
    wakes: bool
    """Whether the scan wakes a database whose replicas have all stopped uncleanly, so that no file
    is known to be current. Otherwise the scan reports an error for that database."""
    result_bytes: Callable[[T], int] = lambda _task: RESULT_BYTES
    """A function that returns, for a given task, the size limit of the result for one database."""


@define
class Report[F: Finding]:
    """The result of a scan."""

    databases: list[F]
    """One result for each scanned database that still exists, ordered by name."""
    on_empty: str = ""
    """The error with which the task fails on a new, empty database. It is empty if there is
    none."""
    seconds: float = 0.0
    """How long the whole scan took."""
