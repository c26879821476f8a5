"""Describes every call as a value, with what is sent and how its answer is read.

The synchronous and the asynchronous client both use these values. So they send the same bytes and
return the same results.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Generic, Literal, TypeAlias, TypeVar, cast
from urllib.parse import quote

import orjson
from attrs import frozen

from runtime.client.values import (
    Arguments,
    Rows,
    Schema,
    Table,
    Written,
    decoded,
    json_of,
    rows_of,
    written_of,
)

T = TypeVar("T")

Consistency: TypeAlias = Literal["weak", "strong", "none"]
Statement: TypeAlias = "str | tuple[str, Arguments]"
"""One statement of a transaction: alone, or with its arguments."""
Key: TypeAlias = "bool | str"
"""An idempotency key: a text, or True for a new one."""

_KEY: Final = re.compile(r"[!-~]{1,128}")
OWN_TABLES: Final = "_torpor_"
"""The names of the gateway's own tables begin so. No client may name them."""
_BASE: Final = "/v1/database/"
_OPEN: Final = "/v1/transaction/"


@frozen
class Call(Generic[T]):
    """One request to a gateway."""

    method: Literal["GET", "POST"]
    path: str
    read: Callable[[bytes], T]
    """Reads the result from the body of a good answer."""
    body: bytes = b""
    kind: str = "application/json"
    writes: bool = False
    """It may change something, so without an idempotency key it is sent only once."""
    idempotency_key: str | None = None
    once: bool = False
    """However often it is sent, it happens once."""

    @property
    def headers(self) -> dict[str, str]:
        """The headers of this call, in addition to those of every request."""
        given = {"content-type": self.kind} if self.body else {}
        if self.idempotency_key is not None:
            given["idempotency-key"] = self.idempotency_key
        return given

    @property
    def repeatable(self) -> bool:
        """Whether it may be sent again when nobody knows if it has happened."""
        return not self.writes or self.once or self.idempotency_key is not None


def query(
    database: str,
    sql: str,
    args: Arguments,
    consistency: Consistency | None,
    max_stale: float | str | None,
    wake: bool | None = None,
) -> Call[Rows]:
    members: dict[str, Any] = {
        "database": database,
        "sql": sql,
        "args": json_of(args),
        "format": "rows",
    }
    if consistency is not None:
        members["consistency"] = consistency
    if max_stale is not None:
        members["max_stale"] = max_stale
    if wake is not None:
        members["wake"] = wake
    return Call("POST", f"{_BASE}query", _rows, orjson.dumps(members))


def execute(database: str, sql: str, args: Arguments, idempotency_key: Key) -> Call[Written]:
    members = {"database": database, "sql": sql, "args": json_of(args), "format": "rows"}
    return Call(
        "POST",
        f"{_BASE}exec",
        _written,
        orjson.dumps(members),
        writes=True,
        idempotency_key=_key(idempotency_key),
    )


def transaction(
    database: str, statements: Iterable[Statement], idempotency_key: Key
) -> Call[tuple[Rows | Written, ...]]:
    queries = _queries(statements)
    body = orjson.dumps({"database": database, "queries": queries, "format": "rows"})
    return Call(
        "POST",
        f"{_BASE}transaction",
        _results,
        body,
        writes=True,
        idempotency_key=_key(idempotency_key),
    )


@frozen
class Stepped:
    """Some statements of an open transaction were carried out."""

    transaction: str
    results: tuple[Rows | Written, ...]


def step(
    database: str,
    transaction: str | None,
    number: int,
    statements: Iterable[Statement],
    consistency: Consistency | None = None,
) -> Call[Stepped]:
    """``transaction``: None begins one. ``number``: that of the step, so that it may be sent
    again."""
    members: dict[str, Any] = {"queries": _queries(statements), "n": number, "format": "rows"}
    if transaction is None:
        members["database"] = database
        if consistency == "strong":
            members["consistency"] = consistency
    else:
        members["transaction"] = transaction
    return Call("POST", f"{_OPEN}step", _stepped, orjson.dumps(members))


def commit(transaction: str) -> Call[bool]:
    body = orjson.dumps({"transaction": transaction})
    return Call("POST", f"{_OPEN}commit", _committed, body, writes=True, once=True)


def rollback(transaction: str) -> Call[bool]:
    return Call("POST", f"{_OPEN}rollback", _success, orjson.dumps({"transaction": transaction}))


def outcome(transaction: str) -> Call[bool]:
    """Whether it has committed. If not, it never will."""
    return Call("POST", f"{_OPEN}outcome", _committed, orjson.dumps({"transaction": transaction}))


def create(database: str) -> Call[bool]:
    return Call("POST", f"{_BASE}create", _success, orjson.dumps({"database": database}))


def create_table(database: str, schema: str, idempotency_key: Key) -> Call[int]:
    body = orjson.dumps({"database": database, "schema": schema})
    key = _key(idempotency_key)
    return Call("POST", f"{_BASE}create-table", _affected, body, writes=True, idempotency_key=key)


def drop_table(database: str, table: str, idempotency_key: Key) -> Call[int]:
    body = orjson.dumps({"database": database, "table_name": table})
    key = _key(idempotency_key)
    return Call("POST", f"{_BASE}drop-table", _affected, body, writes=True, idempotency_key=key)


def schema(database: str) -> Call[Schema]:
    return Call("GET", f"{_BASE}schema?database={quote(database, safe='')}", _schema)


def databases() -> Call[tuple[str, ...]]:
    return Call("GET", f"{_BASE}list", _names)


def import_step(database: str, do: str, **members: object) -> Call[bool]:
    """One step of an import. However often this call is sent, it happens once."""
    body = orjson.dumps({"database": database, "do": do, **members})
    return Call(
        "POST", f"{_BASE}import-step", _success, body, writes=True, idempotency_key=_key(True)
    )


def backup(database: str) -> Call[bytes]:
    """A whole database as a SQLite file. If its size matters, read the answer piece by piece."""
    return Call("GET", f"{_BASE}export?database={quote(database, safe='')}", bytes)


def _queries(statements: Iterable[Statement]) -> list[Any]:
    return [
        one if isinstance(one, str) else {"sql": one[0], "args": json_of(one[1])}
        for one in statements
    ]


def _key(given: Key) -> str | None:
    """Raises ValueError."""
    if given is True:
        return secrets.token_hex(16)
    if given is False:
        return None
    if not _KEY.fullmatch(given):
        raise ValueError("an idempotency key has 1 to 128 printable ASCII characters, and no space")
    return given


def _rows(body: bytes) -> Rows:
    members, blobs = decoded(body)
    return rows_of(members, blobs=blobs)


def _written(body: bytes) -> Written:
    members, blobs = decoded(body)
    return written_of(members, blobs=blobs)


def _results(body: bytes) -> tuple[Rows | Written, ...]:
    members, blobs = decoded(body)
    results = cast("list[Mapping[str, Any]]", members["results"])
    return tuple(
        written_of(one, blobs=blobs) if "rows_affected" in one else rows_of(one, blobs=blobs)
        for one in results
    )


def _stepped(body: bytes) -> Stepped:
    return Stepped(orjson.loads(body)["transaction"], _results(body))


def _committed(body: bytes) -> bool:
    return orjson.loads(body)["committed"] is True


def _success(body: bytes) -> bool:
    return orjson.loads(body)["success"] is True


def _affected(body: bytes) -> int:
    return orjson.loads(body)["rows_affected"]


def _schema(body: bytes) -> Schema:
    tables = orjson.loads(body)["tables"]
    return Schema(
        tuple(Table(one["name"], tuple(one["columns"]), one.get("sql", "")) for one in tables)
    )


def _names(body: bytes) -> tuple[str, ...]:
    return tuple(orjson.loads(body)["databases"])
