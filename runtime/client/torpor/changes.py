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
from torpor.errors import TorporError, Unavailable
from torpor.values import Arguments, Value, json_of

WAIT_S: Final = 25.0
"""The seconds for which one long poll of ``follow`` or ``live`` waits for a change. Proxies give up
on a silent request after 30 or 60 s by default."""
RETRY_S: Final = 1.0
"""The seconds for which ``follow`` and ``live`` pause before they try again."""


@frozen
class Change:
    """One changed row, or a notice about a whole table or database (``reload`` or ``drop``).

    ``reload`` means that rows of ``table`` have changed which are not listed, so that the table has
    to be read again. Without a table, that holds for all tables and for the schema. ``drop`` means
    that the database is gone."""

    op: Literal["insert", "update", "delete", "reload", "drop"]
    table: str | None = None
    key: dict[str, Value] | None = None
    """The values of the row's primary key by column name, or its ``rowid`` if the table has no
    primary key."""
    row: dict[str, Value] | None = None
    """The new values by column name: the whole row for an insert, and only the changed columns for
    an update."""
    old: dict[str, Value] | None = None
    """The old values by column name: the whole row for a delete, and only the changed columns for
    an update."""


@frozen
class Batch:
    """The changes of one or more complete transactions that were committed together."""

    changes: tuple[Change, ...]
    position: str | None = None
    time: float | None = None
    """The time of the commit, in Unix seconds. This and ``position`` are None if the batch is only
    a ``reload`` or ``drop`` notice that no write has caused."""


@frozen
class Changes:
    """What has happened in one database since a cursor."""

    database: str
    batches: tuple[Batch, ...]
    """The batches of changes, in the order in which they were committed."""
    cursor: str | None
    """The cursor with which to request the changes after these batches. It is None if the database
    was dropped."""
    more: bool = False
    """Whether further changes may be ready."""


@frozen
class WrittenRows:
    """The rows that one request has changed, including the changes by triggers and foreign keys."""

    request: str
    changes: tuple[Change, ...]
    irreversible: str
    """Why the request cannot be reverted, or an empty string."""


@frozen
class Preview:
    """The result of a dry run: what the statements would have changed."""

    changes: tuple[Change, ...]
    """The rows that would change, including by triggers and foreign keys. If a table's changed rows
    are too many for a result, or cannot be listed, one ``reload`` change takes their place."""
    tables: dict[str, dict[str, int]]
    """How many rows would be ``inserted``, ``updated`` and ``deleted`` in each table."""
    schema: bool
    """Whether the schema would change."""
    altered: list[str]
    """The tables that would be created, dropped or redefined."""


@frozen
class Skipped:
    """A change of one row that a revert has not undone, because it conflicts with later writes."""

    change: Change
    """The change that was not undone. Its ``row`` is None, and its ``old`` has the values that the
    revert would have put back."""
    cause: str
    """Why the row was skipped, as the rest of a sentence about the row, such as "was updated by the
    later write at 3.1042"."""


@frozen
class Reverted:
    """The result of a revert."""

    request: str
    rows: int
    """How many rows the revert has put back, or would put back if it was a dry run."""
    repeated: bool
    """Whether an earlier request with the same idempotency key had already done the revert."""
    renumbered: int
    """How many of the rows that were put back have a new ``rowid``, because a later row has taken
    their old one."""
    virtual_tables: list[str]
    """The virtual tables whose changes were undone with the rows."""
    skipped_rows: int
    """How many rows were not put back, because they conflict with later writes."""
    skipped: tuple[Skipped, ...]
    """The rows that were not put back. The list is cut off at the size limit of a result, so it may
    have fewer than ``skipped_rows``."""


@frozen
class ChangedDatabases:
    """The names of the databases that may have changed since the previous request. If ``all`` is
    true, the node could not tell, and has listed every matching database. Pass ``token`` to the
    next request."""

    databases: list[str]
    all: bool
    token: str


def written_rows(database: str, position: str, request: str) -> Call[WrittenRows]:
    def read(body: bytes) -> WrittenRows:
        members = orjson.loads(body)
        changes = tuple(map(_change, members["changes"]))
        return WrittenRows(members["request"], changes, members["irreversible"])

    parameters = {"database": database, "position": position, "request": request}
    return Call("GET", f"/v1/database/history-rows?{urlencode(parameters)}", read)


def dry_run(database: str, sql: str, args: Arguments) -> Call[Preview]:
    def read(body: bytes) -> Preview:
        members = orjson.loads(body)["preview"]
        return calls.from_json(
            Preview, members | {"changes": tuple(map(_change, members["changes"]))}
        )

    parameters = {"database": database, "sql": sql, "args": json_of(args), "format": "rows"}
    return Call("POST", "/v1/database/sql", read, orjson.dumps(parameters | {"dry_run": True}))


def revert(
    database: str, position: str, request: str, *, skip_conflicts: bool, dry_run: bool, key: Key
) -> Call[Reverted]:
    def read(body: bytes) -> Reverted:
        members = orjson.loads(body)
        skipped = tuple(Skipped(_change(row), row["cause"]) for row in members["skipped"])
        return calls.from_json(Reverted, members | {"skipped": skipped})

    parameters = {"database": database, "position": position, "request": request}
    return Call(
        "POST",
        "/v1/database/revert",
        read,
        orjson.dumps(parameters | {"skip_conflicts": skip_conflicts, "dry_run": dry_run}),
        writes=not dry_run,
        idempotency_key=calls.key_of(key),
    )


def revert_progress(database: str) -> Call[str]:
    path = f"/v1/database/revert-progress?{urlencode({'database': database})}"
    return Call("GET", path, lambda body: orjson.loads(body)["doing"])


def is_transient(error: TorporError, *, forever: bool = True) -> bool:
    """Return whether a consumer of the change feed pauses and tries again after this error. It
    always does so at a rate limit, but in an outage only if it runs ``forever``."""
    return error.type == "rate-limited" or (forever and isinstance(error, Unavailable))


def since(database: str, after: str | None, wait: float) -> Call[Changes]:
    def read(body: bytes) -> Changes:
        members = orjson.loads(body)
        batches = tuple(
            Batch(tuple(map(_change, batch["changes"])), batch["position"], batch["time"])
            for batch in members["batches"]
        )
        return Changes(database, batches, members["cursor"], members["more"])

    parameters = {"database": database, "after": after or "", "wait": wait}
    return Call("GET", f"/v1/database/changes?{urlencode(parameters)}", read)


def changed(app: str | None, match: str, token: str, wait: float) -> Call[ChangedDatabases]:
    parameters = {"app": app, "match": match, "since": token, "wait": wait}
    return calls.manage(
        "GET",
        "database/changed",
        parameters,
        lambda body: calls.from_json(ChangedDatabases, orjson.loads(body)),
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
