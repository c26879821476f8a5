"""The answers that the clients of one database got, in numbers.

Each answer is also passed to ``sim.checks.client_history``, which checks that it stays true.
"""

from __future__ import annotations

from abc import ABC, abstractmethod

from sim.world.query import Query


class Answers(ABC):
    """All answers about one database, over its sleeps, crashes and restarts, whichever machine the
    clients used."""

    def __init__(self, database: str) -> None:
        self.database = database
        self.sent: set[int] = set()
        """Every value that a client has tried to write."""
        self.acknowledged = 0
        self.answered = 0
        self.attempted = 0
        self.failed: list[tuple[int, Query]] = []
        """All queries that failed, each with the time at which it ended."""
        self.stale = 0
        """How many reads were answered from sealed copies."""
        self.slowest_stale = 0
        """The longest wait for such an answer, µs."""
        self.slowest = 0
        """The longest wait for an answer, µs."""

    # ``source``: the incarnation that has answered.

    @abstractmethod
    def acknowledge(self, value: int, now: int, source: str = "", begun: int = 0) -> None:
        """A write that began at ``begun`` was acknowledged to its client: from now on the value has
        to be there."""

    @abstractmethod
    def saw(
        self, rows: list[int], count: int, begun: int, ended: int | None = None, source: str = ""
    ) -> None:
        """A read that began at ``begun`` saw the first ``count`` of ``rows``. ``ended``: when a
        strong read ended; None for other reads."""

    @abstractmethod
    def saw_sealed(self, rows: list[int], as_of: int, source: str = "") -> None:
        """A read was answered from the copy of a sleeping database. The copy lacks nothing that was
        written before ``as_of``."""

    @abstractmethod
    def saw_newest(self, count: int, begun: int, ended: int, source: str = "") -> None:
        """A sleeping database has answered a client that wanted its newest rows, with so many."""

    # Operators.

    @abstractmethod
    def dropping(self, incarnation: str) -> None:
        """An operator wants to drop this database."""

    @abstractmethod
    def dropped(self, incarnation: str, now: int, done: bool) -> None:
        """The operator was told that it is dropped, or that it is not."""

    @property
    @abstractmethod
    def exists(self) -> bool:
        """Whether clients have got answers since the last drop: so the name has a database."""

    @property
    @abstractmethod
    def dropped_incarnations(self) -> set[str]:
        """The incarnations that operators have dropped."""
