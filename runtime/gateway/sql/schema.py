"""Lists the tables of a database, and drops one.

A table's name is data, and is quoted as SQLite quotes names. The gateway's own tables are never
shown (F82).
"""

from __future__ import annotations

from typing import Final

import orjson
from attrs import frozen

from runtime.gateway.problems import Refusal
from runtime.gateway.sql.answers import result_of
from runtime.gateway.sql.arguments import Bound
from runtime.gateway.sql.pieces import quoted
from runtime.gateway.sql.present import unmarked
from runtime.gateway.sql.rules import OURS
from runtime.gateway.sql.statements import body_of, query_target
from runtime.gateway.upstream.connection import Response

_TABLES: Final = """
    SELECT m.name, m.sql, (SELECT json_group_array(name) FROM pragma_table_info(m.name))
    FROM sqlite_schema AS m
    WHERE m.type = 'table' AND m.name NOT GLOB 'sqlite_*' AND m.name NOT GLOB ? ORDER BY m.name"""


@frozen
class SchemaQuestion:
    """Asks for the tables. The answer is the JSON body for a schema (R33)."""

    @property
    def body(self) -> bytes:
        return body_of(Bound(_TABLES, [f"{OURS}*"]))

    def target(self, seconds_left: float) -> str:
        return query_target(seconds_left, "weak")

    def answer(self, response: Response) -> bytes:
        rows = result_of(response, write=False).get("values") or ()
        tables = [
            {"name": name, "columns": orjson.loads(columns), "sql": unmarked(sql)}
            for name, sql, columns in rows
        ]
        return orjson.dumps({"tables": tables})


def drop_table(name: str) -> str:
    """The statement that drops a table of this name. Raises :class:`Refusal`."""
    if not name or "\0" in name:
        raise Refusal("bad-request", "table_name must be the name of a table")
    return f"DROP TABLE {quoted(name)}"
