"""Declares the operation behind ``torpor top``."""

from __future__ import annotations

from typing import Annotated, Final, Literal, get_args

from msgspec import Meta, Struct

from runtime.common.operations.declaration import (
    OfApp,
    Operation,
    Text,
)

Figure = Literal["requests", "errors", "seconds", "mean_seconds", "max_seconds"]
FIGURES: Final[tuple[Figure, ...]] = get_args(Figure)


class ReadTop(OfApp, frozen=True, kw_only=True):
    """Requests the `limit` databases, and as many statements, that have the highest value of the
    figure `sort`. If `name` is given, only that database is included."""

    name: Text = ""
    sort: Figure = "seconds"
    limit: Annotated[int, Meta(ge=1, le=100)] = 10


class DatabaseLoad(Struct, frozen=True):
    """The load on one database: the number of its SQL `requests`, and how many of them were
    `errors`. `seconds` is their total time at the gateway, including the time that they have
    waited."""

    app: str
    name: str
    requests: int
    errors: int
    seconds: float
    mean_seconds: float
    max_seconds: float


class StatementLoad(DatabaseLoad, frozen=True):
    """The load from one `statement` of a database. Its text is normalized, and has no values. Until
    it has succeeded once, each name in it is replaced by `_` too. `id` is the `statement_id` in the
    slow-query log."""

    id: str
    statement: str


class OverShare(Struct, frozen=True):
    """A database that has used up its fair share of some of a node's resources in the last minute.
    `of` names those resources. Its requests have waited or failed, so that other databases could be
    served."""

    app: str
    name: str
    of: list[str]


class Top(Struct, frozen=True):
    """The busiest databases and statements, highest first, summed over all nodes since each has
    started. `missing` names the nodes that did not respond, whose clients' requests are not
    counted."""

    databases: list[DatabaseLoad]
    statements: list[StatementLoad]
    missing: list[str]
    over_share: list[OverShare]


TOP: Final = Operation(
    name="top",
    access="admin",
    takes=ReadTop,
    gives=Top,
    path="top",
    summary="The databases and normalized statements that take the most time",
)
