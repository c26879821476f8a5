"""The messages between a node and :mod:`runtime.sandbox.query`."""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from runtime.common.sql.plans import Plan
from runtime.common.tasks.scans import Finding, Program


class Query(Struct):
    """A SELECT, to run after the migrations of ``plan`` up to the number ``schema``. ``args`` have
    the form that they have in the HTTP API."""

    sql: str
    args: list[Any] | dict[str, Any]
    plan: Plan
    schema: int
    seconds: float
    """How long one database may take."""
    result_bytes: int
    """The largest result of one database, as JSON."""
    big_integers_as_text: bool = False

    @property
    def runs(self) -> bool:
        return True


class QueryFinding(Finding):
    """The result of a :class:`Query` for one database."""

    result: bytes = b""
    """The JSON object with the ``columns``, ``types``, ``collations`` and ``rows``."""
    too_large: bool = False
    """The query has failed because its result exceeds :attr:`Query.result_bytes`."""


QUERY: Final = Program(
    name="query-all",
    module="runtime.sandbox.query",
    task=Query,
    finding=QueryFinding,
    wakes=False,
    result_bytes=lambda query: query.result_bytes,
)
