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
    """The `limit` databases, and as many statements, with the highest `sort`. `name`: only the
    database of this name."""

    name: Text = ""
    sort: Figure = "seconds"
    limit: Annotated[int, Meta(ge=1, le=100)] = 10


class DatabaseLoad(Struct, frozen=True):
    """The SQL `requests` to a database, and how many were `errors`. `seconds`: their total time at
    the gateway, waiting included."""

    app: str
    name: str
    requests: int
    errors: int
    seconds: float
    mean_seconds: float
    max_seconds: float


class StatementLoad(DatabaseLoad, frozen=True):
    """The requests with one normalized `statement`, which has no values. Until one of them has
    succeeded, it has `_` for each name. `id` is the `statement_id` of the slow-query log."""

    id: str
    statement: str


class OverShare(Struct, frozen=True):
    """A database that has reached its share `of` these resources of a node in the last minute. Its
    requests have waited or failed, so that other databases were served."""

    app: str
    name: str
    of: list[str]


class Top(Struct, frozen=True):
    """Sums over all nodes since each has started, highest first. `missing`: the nodes that did not
    respond, whose clients' requests are not counted here."""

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
