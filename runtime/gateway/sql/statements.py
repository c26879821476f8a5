"""One statement as a request to rqlited, and rqlited's answer in our own format (R30, R31).

These rules hold:

- Every read has ``db_timeout``, since rqlited does not end a read whose client is gone (F89). A
  write never has it, since the option would go into the log, and replicas could diverge.
- rqlited's counts are passed on only where they have a meaning. It leaves out zeros, and repeats
  the counts of an earlier statement.
"""

from __future__ import annotations

import math
import re
from typing import Any, Final, Protocol, TypeVar

import orjson
from msgspec import Struct

from runtime.gateway.problems import Refusal
from runtime.gateway.sql.answers import result_of
from runtime.gateway.sql.arguments import Bound
from runtime.gateway.sql.last_ids import ZEROED
from runtime.gateway.sql.values import ITEMS, Form, check_names, written
from runtime.gateway.sql.vetting import Write
from runtime.gateway.upstream.connection import Response

EXECUTE: Final = "/db/execute?retries=0&norwrandom"
"""rqlited must not rewrite random() itself: we settle it before, and rqlited's parser changes other
texts or crashes on them. A follower passes a write on to its leader only once. With several tries
it would report only the last one, and nobody would know the outcome of the first."""
REQUEST: Final = "/db/request?retries=0&norwrandom&blob_array"
"""For writes that answer with rows. In an answer of ``/db/execute``, bytes cannot be distinguished
from texts."""
STRONG: Final = "level=strong"
NEAREST: Final = "level=none"
BARRIER: Final = ("/db/query?level=strong", b'["SELECT 1"]')
"""A read that passes through the log. Once it is answered, the leader has everything that was
committed before it."""
_STEP_MS: Final = 250
_LEVEL: Final = re.compile(r"level=\w+")

T_co = TypeVar("T_co", covariant=True)


class Question(Protocol[T_co]):
    """One request to rqlited."""

    @property
    def body(self) -> bytes: ...

    def target(self, seconds_left: float, /) -> str:
        """The path and query string."""
        ...

    def answer(self, response: Response) -> T_co:
        """Read rqlited's answer. Raises :class:`Refusal`."""
        ...


class Change(Question[T_co], Protocol[T_co]):
    """One request to rqlited that writes."""

    @property
    def growth(self) -> int:
        """What it may add to its database (:mod:`runtime.machine.quota`)."""
        ...


def query_target(seconds_left: float, level: str, options: str = "") -> str:
    """The path of a read that rqlited itself ends within ``seconds_left``. The time is rounded, so
    that nearly all queries share one text."""
    steps = max(1, int(seconds_left * 1000) // _STEP_MS)
    return f"/db/query?level={level}&blob_array&db_timeout={steps * _STEP_MS}ms{options}"


def nearest(target: str) -> str:
    """The same read, but answered from the member's own copy, without the leader."""
    return _LEVEL.sub(NEAREST, target)


def by_the_leader(target: str) -> str:
    """The same read, but answered from the leader's copy, without an entry in the log."""
    return _LEVEL.sub("level=weak", target)


def body_of(*statements: Bound) -> bytes:
    """The JSON body for rqlited."""
    return orjson.dumps([statement.array for statement in statements])


class ReadOne(Struct, frozen=True):
    """A statement that reads. Its answer is the JSON body for a query."""

    statement: Bound
    rows: int
    """The most rows that are returned."""
    level: str = "weak"
    """rqlited's consistency level."""
    form: Form = ITEMS

    @property
    def body(self) -> bytes:
        return body_of(self.statement)

    def target(self, seconds_left: float) -> str:
        return query_target(seconds_left, self.level)

    def answer(self, response: Response) -> bytes:
        return read_answer(response, self.rows, self.form)

    def asleep(self, result: dict[str, Any], age_s: float | None) -> bytes:
        """The answer for a result from the copy of a sleeping database, with its age, unless it is
        current."""
        check_names([result], self.form)
        origin = {"asleep": True} if age_s is None else {"age_s": math.ceil(age_s * 1000) / 1000}
        return orjson.dumps(written(result, self.form) | origin)


class WriteOne(Struct, frozen=True):
    """A statement that writes. Its answer is the JSON body for an exec."""

    statement: Bound
    verdict: Write
    form: Form = ITEMS

    @property
    def body(self) -> bytes:
        return body_of(*self._before, self.statement)

    @property
    def _before(self) -> tuple[Bound, ...]:
        return () if self.verdict.definition else ZEROED

    @property
    def growth(self) -> int:
        return self.verdict.growth

    @property
    def joins(self) -> bool:
        """It may go to rqlited together with other writes: it changes rows, and answers with
        counts."""
        return not self.verdict.returning and not self.verdict.definition

    def target(self, _seconds_left: float) -> str:
        return REQUEST if self.verdict.returning else EXECUTE

    def answer(self, response: Response) -> bytes:
        result = result_of(response, write=True, before=len(self._before))
        return orjson.dumps(counts_of(result, self.verdict, self.form))


def read_answer(response: Response, rows: int, form: Form) -> bytes:
    """The JSON body for a query, with at most so many rows. Raises :class:`Refusal`."""
    result = result_of(response, write=False)
    check_rows(result, rows)
    check_names([result], form)
    return orjson.dumps(written(result, form))


def check_rows(result: dict[str, Any], most: int, *, write: bool = False) -> None:
    """Raises :class:`Refusal` when there are too many rows. ``write``: something was written in
    spite of that."""
    rows = len(result.get("values") or ())
    if rows > most:
        raise Refusal(
            "too-many-rows", f"{rows} rows; at most {most} are returned: use LIMIT", write
        )


def counts_of(result: dict[str, Any], verdict: Write, form: Form) -> dict[str, Any]:
    """The members of an exec's answer, ``{rows_affected, last_insert_id}``, and the rows if it has
    RETURNING.

    The last insert id is 0 unless an INSERT has inserted a row. A change of the schema affects 0
    rows. With RETURNING, rqlited gives no counts, so the rows returned count as the rows affected,
    and the id is 0 (return it instead). rqlited needs its own parser to recognize a RETURNING. When
    this parser fails, the statement is carried out, but the answer has no rows, and the counts of
    an earlier statement. Raises :class:`Refusal` in that case."""
    if verdict.returning:
        if "columns" not in result:
            detail = (
                "the statement was carried out, but rqlite does not understand its "
                "RETURNING: leave that out"
            )
            raise Refusal("value-not-exact", detail, may_have_committed=True)
        check_names([result], form, write=True)
        affected = len(result.get("values") or ())
        return {"rows_affected": affected, "last_insert_id": 0} | written(result, form, write=True)
    affected = 0 if verdict.definition else result.get("rows_affected", 0)
    inserted = result.get("last_insert_id", 0) if verdict.insert and affected else 0
    return {"rows_affected": affected, "last_insert_id": inserted}
