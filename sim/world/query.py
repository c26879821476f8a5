"""One client's query. It ends exactly once, and a write is acknowledged only if the client saw
that."""

from __future__ import annotations

from typing import Literal, Protocol

Verdict = Literal["ok", "problem", "unknown", "timeout"]
"""``ok``: answered; a write is acknowledged. ``problem``: rejected, nothing happened. ``unknown``:
the connection broke, and a write may have happened. ``timeout``: no answer came within the 30
s of R37, and a write may have happened."""


class QueryClient(Protocol):
    """The client that waits for the answer."""

    database: tuple[str, str]
    """(application, name)."""

    def ended(self, query: Query, rows: list[int], count: int) -> None: ...


class Query:
    """A write of one unique number (``value``), or a read of all numbers. Times are in
    microseconds."""

    __slots__ = (
        "as_of",
        "at_member",
        "begun",
        "client",
        "cold",
        "current",
        "database",
        "detail",
        "followers",
        "forwarded",
        "generation",
        "incarnation",
        "lasts",
        "max_stale",
        "number",
        "relay",
        "rerouted",
        "searching_since",
        "stand_in",
        "strong",
        "tries",
        "value",
        "verdict",
    )

    def __init__(
        self,
        client: QueryClient,
        number: int,
        value: int,
        strong: bool,
        lasts: int,
        begun: int,
        max_stale: int = 0,
        cold: bool = False,
    ) -> None:
        self.client = client
        self.database = client.database
        """(application, name)."""
        self.number = number
        self.value = value
        """The number that it writes; 0 for a read."""
        self.strong = strong
        self.lasts = lasts
        """How long the statement takes; 0: the usual time."""
        self.begun = begun
        self.max_stale = max_stale
        """While the database sleeps, the client accepts a copy that is no older than this. 0: the
        answer has to be current."""
        self.cold = cold
        """While the database sleeps, its sealed copy may answer, if it is current (P35)."""
        self.current = not (max_stale or cold)
        """No sealed copy may answer it any more: it needs an awake rqlited."""
        self.as_of = -1
        """When a sealed copy answered: the time of the world since which the copy may lack
        something. -1: rqlited answered."""
        self.forwarded = False
        """It came from another node's gateway (``sim.world.forwarding``)."""
        self.tries = 0
        """How often it was retried after a backoff."""
        self.searching_since = -1
        """When its gateway began to search for the leader. -1: it has not."""
        self.at_member = False
        """In this round of the search it has passed the gate of its own node."""
        self.followers: tuple[str, ...] = ()
        """The members that have answered ``not-leading`` in this round of the search."""
        self.relay = False
        """The member that gets it forwards it to the leader."""
        self.stand_in = False
        """The member that gets it runs it even as a follower."""
        self.rerouted = False
        """Its gateway has requested its route a second time."""
        self.incarnation = ""
        self.generation = 1
        """The database that has answered it, and its Raft group."""
        self.verdict: Verdict | None = None
        self.detail: str

    @property
    def over(self) -> bool:
        """Whether its client has an answer."""
        return self.verdict is not None

    def end(self, verdict: Verdict, detail: str, rows: list[int], count: int) -> None:
        """Give the client its answer: the verdict, and for a read the rows that it saw (the first
        ``count`` of ``rows``)."""
        assert self.verdict is None, f"query {self.number} ended twice"
        self.verdict, self.detail = verdict, detail
        self.client.ended(self, rows, count)
