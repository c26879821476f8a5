"""One client's query. It ends exactly once, and a write counts as acknowledged only if the client
has seen the acknowledgement."""

from __future__ import annotations

from typing import Literal, Protocol

Verdict = Literal["ok", "problem", "unknown", "timeout"]
"""How a query has ended. ``ok`` means that it was answered, which acknowledges a write. ``problem``
means that it was rejected and had no effect. ``unknown`` means that the connection broke, and
``timeout`` that no answer came within the 30 s of R37. After either of the last two, a write may
have happened."""


class QueryClient(Protocol):
    """The client that waits for the answer."""

    database: tuple[str, str]
    """The database that the client queries, as (application, name)."""

    def ended(self, query: Query, rows: list[int], count: int) -> None:
        """Receive the end of a query. The result of a read is the first ``count`` of ``rows``."""


class Query:
    """A write of one unique number (``value``), or a read of all numbers. Times are in
    microseconds."""

    __slots__ = (
        "at_member",
        "at_rqlited",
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
        "number",
        "paused",
        "relay",
        "rerouted",
        "sealed",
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
        cold: bool = False,
    ) -> None:
        self.client = client
        self.database = client.database
        """The database to which the query is sent, as (application, name)."""
        self.number = number
        self.value = value
        """The number that the query writes, or 0 for a read."""
        self.strong = strong
        self.lasts = lasts
        """How long the statement runs, in µs, or 0 for the usual time."""
        self.begun = begun
        """The time at which the client sent the query."""
        self.cold = cold
        """Whether this read may be answered without a wake, from a hibernating database's sealed
        copy, provided that the copy is current (P35)."""
        self.current = not cold
        """Whether the query has to go to an awake database. This is true unless the query is
        ``cold``, and becomes true once an attempt to read a sealed copy has failed."""
        self.paused = 0
        """The sum of the query's pauses between attempts to read a sealed copy, in µs."""
        self.sealed = False
        """Whether the query was answered from a hibernating database's sealed copy."""
        self.forwarded = False
        """Whether the query came from another node's gateway (``sim.world.forwarding``)."""
        self.tries = 0
        """How often the query was retried after a backoff."""
        self.searching_since = -1
        """When the query's gateway began to search for the leader, or -1 if it has not begun."""
        self.at_member = False
        """Whether the gateway that searches for the leader has its own replica of the database, and
        has tried the query there first in this round of the search."""
        self.at_rqlited = False
        """Whether the query is running on the local replica and depends on a response of rqlited,
        so that a long wait suggests a failed leader. It is false for a read of the local files."""
        self.followers: tuple[str, ...] = ()
        """The members that have answered ``not-leading`` in this round of the search."""
        self.relay = False
        """Whether the member that receives the query is to forward it to the leader."""
        self.stand_in = False
        """Whether the member that receives the query is to run it even as a follower."""
        self.rerouted = False
        """Whether the gateway has requested the query's route a second time."""
        self.incarnation = ""
        """The incarnation of the database that has answered the query."""
        self.generation = 1
        """The generation of the Raft group that has answered the query."""
        self.verdict: Verdict | None = None
        self.detail: str

    @property
    def over(self) -> bool:
        """Whether the query has ended, successfully or not."""
        return self.verdict is not None

    def end(self, verdict: Verdict, detail: str, rows: list[int], count: int) -> None:
        """Give the client its answer: the verdict, and for a read the rows that it saw (the first
        ``count`` of ``rows``)."""
        assert self.verdict is None, f"query {self.number} ended twice"
        self.verdict = verdict
        self.detail = detail
        self.client.ended(self, rows, count)
