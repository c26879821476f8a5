"""The messages between a node and the sandbox that runs one query on many databases
(:mod:`runtime.sandbox.query`)."""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from runtime.common.sql.plans import Plan
from runtime.common.tasks.scans import Finding, Program


class Query(Struct):
    """A SELECT to run on each database. If a database lacks migrations of ``plan`` up to the number
    ``schema``, the sandbox applies them first, and discards them afterwards. ``args`` are encoded
    as in the HTTP API."""

    sql: str
    args: list[Any] | dict[str, Any]
    plan: Plan
    schema: int
    seconds: float
    """The time limit for the query on one database."""
    result_bytes: int
    """The size limit for the result of one database, as JSON."""
    big_integers_as_text: bool = False

    @property
    def runs(self) -> bool:
        return True


class QueryFinding(Finding):
    """The result of a :class:`Query` for one database."""

    result: bytes = b""
    """The JSON object with the ``columns``, ``types``, ``collations`` and ``rows``."""
    too_large: bool = False
    """Whether the query has failed because its result exceeds :attr:`Query.result_bytes`."""


QUERY: Final = Program(
    name="query-all",
    module="runtime.sandbox.query",
    task=Query,
    finding=QueryFinding,
    wakes=False,
    result_bytes=lambda query: query.result_bytes,
)
