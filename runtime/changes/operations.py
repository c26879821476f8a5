"""Declares the rows of a write, and the change feed (:mod:`runtime.requests.operations`)."""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal

from msgspec import Meta, Struct

from runtime.requests.operations import COPY_S, Named, OfApp, Operation, Text

LONGEST_WAIT_S: Final = 300.0
_DATABASE: Final = {"database": "docs-example"}

Wait = Annotated[
    float,
    Meta(ge=0, le=LONGEST_WAIT_S, description="Seconds to wait if there is nothing new yet."),
]


class Change(Struct, frozen=True, omit_defaults=True):
    """One changed row, or a notice.

    `key` has the columns of the table's primary key, or else its `rowid`. `row` has the values
    after an insert or update, and `old` those before an update or delete. An update has only the
    columns that it changed. Values have the form of arguments.

    `reload` means that rows of `table` have changed which are not listed. Without a `table`, any
    table may have changed, and so may the schema."""

    op: Literal["insert", "update", "delete", "reload"]
    table: str | None = None
    key: dict[str, Any] | None = None
    row: dict[str, Any] | None = None
    old: dict[str, Any] | None = None


class OneWrite(Named, frozen=True):
    """The write at a `position` of the history. `request`: the id of one of its requests, which is
    needed only if several of them have changed rows."""

    position: Text
    request: Text = ""


class WrittenRows(Struct, frozen=True):
    """The `changes` of one request, with those of its triggers and foreign keys. `irreversible`
    says why they cannot be reverted, and is empty if they can."""

    request: str
    changes: list[Change]
    irreversible: str


ROWS: Final = Operation(
    name="history rows",
    access="database",
    takes=OneWrite,
    gives=WrittenRows,
    timeout_s=COPY_S,
    path="history-rows",
    summary="The rows that one write has changed, before and after",
    example=_DATABASE | {"position": "1.1"},
    problems=("not-in-history",),
    heavy=True,
)


class Recorded(Struct, frozen=True):
    request: str
    effect: Any
    reused: Any


REVERTIBLE: Final = Operation(
    name="revertible",
    access="database",
    takes=OneWrite,
    gives=Recorded,
    timeout_s=COPY_S,
    heavy=True,
)
"""Returns the arguments of a write's revert, and rejects a write that cannot be reverted."""


class Follow(Named, frozen=True):
    """Without `after`, the response has no changes, and the cursor of the present. Without
    `wait`, the pages reach every write that was acknowledged before the request."""

    after: Annotated[
        str, Meta(max_length=256, description="The `cursor` of the last response.")
    ] = ""
    wait: Wait = 0


class Batch(Struct, frozen=True):
    """The changes of whole transactions, which were committed together. `time`: Unix seconds."""

    position: str
    time: float
    changes: list[Change]


class Changes(Struct, frozen=True):
    """`batches` are in the order of their commits. `cursor` is the next request's `after`. If
    `more` is true, further changes may be ready."""

    batches: list[Batch]
    cursor: str
    more: bool


CHANGES: Final = Operation(
    name="changes",
    access="database",
    scope="read",
    takes=Follow,
    gives=Changes,
    timeout_s=COPY_S,
    path="changes",
    summary="The changed rows since a cursor",
    example=_DATABASE,
    problems=("cursor-reset",),
    waits=True,
)


class Since(OfApp, frozen=True, kw_only=True):
    """`match`: a pattern of names, with `*`. `since`: the `token` of the last response."""

    match: Text = "*"
    since: Text = ""
    wait: Wait = 0


class ChangedDatabases(Struct, frozen=True):
    """The `databases` that may have been written, created or dropped since the token. If `all` is
    true, the token was empty or of another node, and these are all databases that exist."""

    databases: list[str]
    all: bool
    token: str


CHANGED: Final = Operation(
    name="changed",
    access="any",
    takes=Since,
    gives=ChangedDatabases,
    timeout_s=LONGEST_WAIT_S + 30,
    path="database/changed",
    summary="The databases whose changes are worth requesting",
    example={},
    waits=True,
)
