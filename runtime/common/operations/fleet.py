"""Declares the query across databases."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Raw, Struct, field

from runtime.common.operations.declaration import (
    PAGE,
    Argument,
    BigIntegers,
    OfApp,
    Operation,
    Text,
)


class QueryAll(OfApp, frozen=True, kw_only=True):
    """`match`: the names of the databases, with `*` for any characters. `sql`: one SELECT. `args`
    and `big_integers`: as for a query. `timeout`: seconds for each database. `cursor`: the last
    `next_cursor`. A page may have fewer than `limit` databases although more follow."""

    match: Text = "*"
    sql: Annotated[str, Meta(min_length=1, max_length=64 << 10)]
    args: list[Argument] | dict[str, Argument] = field(default_factory=list[Argument])
    big_integers: BigIntegers = "number"
    timeout: Annotated[float, Meta(gt=0, le=60)] = 5.0
    cursor: Text = ""
    limit: Annotated[int, Meta(ge=1, le=PAGE)] = PAGE


class DatabaseRows(Struct, frozen=True):
    """The result of one database, from one snapshot. If `error` is not null, there is none.
    `types` and `collations` are those with which the columns were declared, in lower case. An
    expression has the type `""` and the collation `binary`."""

    database: str
    columns: list[str] = []
    types: list[str] = []
    collations: list[str] = []
    rows: Raw = field(default_factory=lambda: Raw(b"[]"))
    error: str | None = None


class Results(Struct, frozen=True):
    """`items` are in the order of their names. `total` counts the databases that match, from the
    cursor on. `next_cursor` is null on the last page."""

    items: list[DatabaseRows]
    total: int
    next_cursor: str | None


QUERY_ALL: Final = Operation(
    name="query all",
    access="admin",
    takes=QueryAll,
    gives=Results,
    changes=True,
    timeout_s=3600.0,
    path="database/query-all",
    summary="One query on all databases that match a pattern, without waking them",
    example={"match": "docs-*", "sql": "SELECT count(*) FROM sqlite_schema"},
    body_bytes=256 << 10,
    reveals_data=True,
    audited=lambda given: {"app": given.app, "match": given.match},
)
"""It changes nothing, and has ``changes`` only to be a POST. Its handler adds the shape of the SQL
to the audit entry. The text would outlive the erasure of a tenant whose values it has."""
