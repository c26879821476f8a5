"""The sandbox process of a query across databases; see :mod:`runtime.scans.sandbox`.

It first applies the migrations that a database's next statement would apply, and then discards
them, so that the query sees the same schema as a client would.
"""

from __future__ import annotations

import sys
from functools import partial
from typing import Any

import msgspec

from runtime.channel.sql_limits import Limits
from runtime.fleet.tasks import Query, QueryFinding
from runtime.migrations.sandbox.connection import MigratingConnection
from runtime.migrations.sandbox.standing import Schema
from runtime.scans import sandbox
from runtime.scans.tasks import RESULT_BYTES
from runtime.sql import lexer
from runtime.sql.messages import Form, Statement, encode
from runtime.sql.sandbox.framing import receive, send
from runtime.sql.session.effects import from_json
from runtime.sql.session.errors import Failed, NeedsLock

_Schemas = dict[tuple[str, ...], Schema]
"""The schemas that the migrators of one query have computed, which they share."""


def _run(
    query: Query,
    schemas: _Schemas,
    connection: MigratingConnection,
    database: str,
    finding: QueryFinding,
) -> None:
    """Put the result of a query into ``finding``. Raises :class:`Failed`."""
    finding.readable = True
    parts = lexer.split(query.sql, 2)
    if [verb for _, verb in parts] != ["select"]:
        raise Failed("sql-refused", "a query across databases is one SELECT")
    if query.schema:
        migrator = connection.migrator()
        migrator.schemas = schemas
        migrator.apply(query.plan, query.schema, database)
    connection.read_only = True
    try:
        statement = Statement(parts[0][0], "select", _arguments(query.args))
        _, _, rows = connection.run(statement, Form(rows=True), sys.maxsize, RESULT_BYTES)
    except NeedsLock:
        raise Failed("sql-refused", "this statement writes") from None
    except Failed as error:
        raise _explained(error, query.seconds) from None
    finding.result = b"{%b}" % rows


def _arguments(given: list[Any] | dict[str, Any]) -> list[Any] | dict[str, Any]:
    try:
        if isinstance(given, dict):
            return {name: from_json(value) for name, value in given.items()}
        return [*map(from_json, given)]
    except (KeyError, TypeError, ValueError):
        raise Failed(
            "bad-request", "an argument that is an object has either base64 or real"
        ) from None


def _explained(error: Failed, seconds: float) -> Failed:
    """Name the limits of a query across databases, in place of those of the gateway."""
    if error.failure.limit == "result":
        detail = f"its result exceeds {RESULT_BYTES >> 10} KiB: query this database by itself"
        return Failed("too-large", detail, limit="result")
    if error.failure.type == "query-timeout":
        return Failed(error.failure.type, f"the query takes longer than its timeout, {seconds:g} s")
    return error


def main(bounds: Limits) -> None:
    channel = sandbox.start(bounds)
    query: Query | None = None
    schemas: _Schemas = {}
    while (message := receive(channel)) is not None:
        given = msgspec.msgpack.decode(message, type=Query | str)
        if isinstance(given, Query):
            query = given
            schemas = {}
            send(channel, encode(QueryFinding()))
        else:
            assert query is not None
            connection = MigratingConnection(sandbox.receive_files(channel), bounds)
            work = partial(_run, query, schemas, connection, given)
            send(channel, encode(sandbox.examine(connection, query.seconds, QueryFinding, work)))


if __name__ == "__main__":
    main(msgspec.json.decode(sys.argv[1], type=Limits))
