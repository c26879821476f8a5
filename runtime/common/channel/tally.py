"""Statistics of the requests for one statement or one database, which workers and nodes add up."""

from __future__ import annotations

from typing import Final

from attrs import define, frozen

NO_STATEMENT: Final = ""
"""The statement id under which a request is counted if it belongs in its database's totals, but not
in those of any statement."""


@define
class Tally:
    """The number and duration of the requests for one statement or one database. ``text`` is the
    statement without its values, and with its names masked too until one request has succeeded. It
    is empty for a database."""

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
    """The statistics of one database in a worker's report. ``by_id`` maps the id of each normalized
    statement to its counts."""

    app: str
    name: str
    by_id: dict[str, Tally]
