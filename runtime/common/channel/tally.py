"""The counts of one statement or of one database, which workers and nodes add up."""

from __future__ import annotations

from typing import Final

from attrs import define, frozen

NO_STATEMENT: Final = ""
"""The statement id for requests that count only towards their database."""


@define
class Tally:
    """The counts of one statement or one database. ``text`` is the normalized statement, or only
    its shape while none of its requests has succeeded. It is empty for a database."""

    text: str = ""
    requests: int = 0
    errors: int = 0
    seconds: float = 0.0
    max_seconds: float = 0.0

    @property
    def mean_seconds(self) -> float:
        return self.seconds / self.requests

    def add(self, other: Tally) -> None:
        """Add the counts of the same statement from another period, worker or node."""
        if self.errors == self.requests:
            self.text = other.text
        self.requests += other.requests
        self.errors += other.errors
        self.seconds += other.seconds
        self.max_seconds = max(self.max_seconds, other.max_seconds)


@frozen
class DatabaseTallies:
    """The SQL requests to one database in a worker's report, by the id of their statement."""

    app: str
    name: str
    by_id: dict[str, Tally]
