"""The changed rows of writes, and the calls that return them."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any, Final, Literal, cast
from urllib.parse import urlencode

import orjson
from attrs import frozen

from torpor import calls
from torpor.calls import Call, Key
from torpor.values import Arguments, Value, json_of

WAIT_S: Final = 120.0
"""How long one request of a follower waits for news."""
RETRY_S: Final = 1.0


@frozen
class Change:
    """One changed row, or a notice.

    ``reload`` means that rows of ``table`` have changed which are not listed, so that the table has
    to be read again. Without a table, that holds for all tables and for the schema. ``drop`` means
    that the database is gone."""

    op: Literal["insert", "update", "delete", "reload", "drop"]
    table: str | None = None
    key: dict[str, Value] | None = None
    """The columns of the table's primary key, or else its ``rowid``."""
    row: dict[str, Value] | None = None
    """The values after an insert, or those that an update has changed."""
    old: dict[str, Value] | None = None
    """The values before a delete, or those that an update has replaced."""


@frozen
class Batch:
    """The changes of whole transactions, which were committed together."""

    changes: tuple[Change, ...]
    position: str | None = None
    time: float | None = None
    """In Unix seconds. This and ``position`` are None for a notice that is no write."""


@frozen
class Changes:
    """What has happened in one database since a cursor."""

    database: str
    batches: tuple[Batch, ...]
    """In the order of their commits."""
    cursor: str | None
    """The cursor after these batches. It is None if the database was dropped."""
    more: bool = False
    """Whether further changes may be ready."""


@frozen
class WrittenRows:
    """The rows that one request has changed, with those of its triggers and foreign keys."""

    request: str
    changes: tuple[Change, ...]
    irreversible: str
    """Why the request cannot be reverted, or an empty string."""


@frozen
class Preview:
    """What a dry run would have changed."""

    changes: tuple[Change, ...]
    """The rows, with those of triggers and foreign keys. A ``reload`` stands for a table whose rows
    are more than a result may have, or cannot be listed."""
    tables: dict[str, dict[str, int]]
    """How many rows would be ``inserted``, ``updated`` and ``deleted`` in each table."""
    schema: bool
    """Whether the schema would change."""
    altered: list[str]
    """The tables that would be created, dropped or redefined."""


@frozen
class Skipped:
    """A change that a revert has left out."""

    change: Change
    """It has no ``row``, but ``old`` has the values that were not put back."""
    cause: str
    """Continues a sentence whose subject is the row."""


@frozen
class Reverted:
    """The result of a revert."""

    request: str
    rows: int
    """How many rows were put back, or would be."""
    repeated: bool
    """Whether an earlier request with the same idempotency key had already done this."""
    renumbered: int
    """How many of the rows have a new ``rowid``, because a later row has their old one."""
    virtual_tables: list[str]
    """The virtual tables whose changes were undone with the rows."""
    skipped_rows: int
    """How many rows were left out."""
    skipped: tuple[Skipped, ...]
    """As many of those as a result may have."""


@frozen
class ChangedDatabases:
    """The databases that may have changed. With ``all``, these are all that exist."""

    databases: list[str]
    all: bool
    token: str


def written_rows(database: str, position: str, request: str) -> Call[WrittenRows]:
    def read(body: bytes) -> WrittenRows:
        members = orjson.loads(body)
        changes = tuple(map(_change, members["changes"]))
        return WrittenRows(members["request"], changes, members["irreversible"])

    given = {"database": database, "position": position, "request": request}
    return Call("GET", f"/v1/database/history-rows?{urlencode(given)}", read)


def dry_run(database: str, sql: str, args: Arguments) -> Call[Preview]:
    def read(body: bytes) -> Preview:
        members = orjson.loads(body)["preview"]
        return calls.made(Preview, members | {"changes": tuple(map(_change, members["changes"]))})

    given = {"database": database, "sql": sql, "args": json_of(args), "format": "rows"}
    return Call("POST", "/v1/database/sql", read, orjson.dumps(given | {"dry_run": True}))


def revert(
    database: str, position: str, request: str, *, skip_conflicts: bool, dry_run: bool, key: Key
) -> Call[Reverted]:
    def read(body: bytes) -> Reverted:
        members = orjson.loads(body)
        skipped = tuple(Skipped(_change(row), row["cause"]) for row in members["skipped"])
        return calls.made(Reverted, members | {"skipped": skipped})

    given = {"database": database, "position": position, "request": request}
    return Call(
        "POST",
        "/v1/database/revert",
        read,
        orjson.dumps(given | {"skip_conflicts": skip_conflicts, "dry_run": dry_run}),
        writes=not dry_run,
        idempotency_key=calls.key_of(key),
    )


def revert_progress(database: str) -> Call[str]:
    path = f"/v1/database/revert-progress?{urlencode({'database': database})}"
    return Call("GET", path, lambda body: orjson.loads(body)["doing"])


def since(database: str, after: str | None, wait: float) -> Call[Changes]:
    def read(body: bytes) -> Changes:
        members = orjson.loads(body)
        batches = tuple(
            Batch(tuple(map(_change, batch["changes"])), batch["position"], batch["time"])
            for batch in members["batches"]
        )
        return Changes(database, batches, members["cursor"], members["more"])

    given = {"database": database, "after": after or "", "wait": wait}
    return Call("GET", f"/v1/database/changes?{urlencode(given)}", read)


def changed(app: str | None, match: str, token: str, wait: float) -> Call[ChangedDatabases]:
    given = {"app": app, "match": match, "since": token, "wait": wait}
    return calls.manage(
        "GET",
        "database/changed",
        given,
        lambda body: calls.made(ChangedDatabases, orjson.loads(body)),
    )


def _change(members: Mapping[str, Any]) -> Change:
    key, row, old = (_values(members.get(name)) for name in ("key", "row", "old"))
    return Change(members["op"], members.get("table"), key, row, old)


def _values(members: dict[str, Any] | None) -> dict[str, Value] | None:
    return None if members is None else {name: _value(value) for name, value in members.items()}


def _value(value: Any) -> Value:
    if not isinstance(value, dict):
        return value
    tagged = cast("dict[str, str]", value)
    return base64.b64decode(tagged["base64"]) if "base64" in tagged else float(tagged["real"])
