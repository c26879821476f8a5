"""Sends several statements to rqlited that take effect together or not at all.

A transaction that only reads sees one state of the database. A transaction that writes happens as a
whole or not at all, whatever fails. rqlited (8.26) rolls back when a statement fails, but with
three gaps, which are closed here:

- After a statement with RETURNING has failed, rqlited continues. So RETURNING is refused when there
  are several statements.
- Only ``/db/request`` returns the rows of reads among writes, and it continues after a statement
  that could not be *prepared*. So all statements are prepared in advance (:class:`Preflight`), and
  the transaction first checks that the schema is still the same.
- A read in a transaction that writes has no timeout, and runs again when the log is replayed. So it
  must be one that certainly ends (F90).
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import Any, Final

import orjson
from attrs import frozen

from runtime.gateway.problems import Refusal
from runtime.gateway.sql import last_ids
from runtime.gateway.sql.answers import failure, results_of, statement_error
from runtime.gateway.sql.arguments import Bound
from runtime.gateway.sql.idempotency import NO_EFFECT, TAKEN, TRIGGERS, Key
from runtime.gateway.sql.pieces import FAILED, FAILS
from runtime.gateway.sql.rules import OURS
from runtime.gateway.sql.settling import KEPT, LAST_ID
from runtime.gateway.sql.statements import (
    EXECUTE,
    REQUEST,
    body_of,
    check_rows,
    counts_of,
    query_target,
)
from runtime.gateway.sql.values import Form, check_names, written
from runtime.gateway.sql.vetting import Read, Write
from runtime.gateway.upstream.connection import Response
from runtime.machine.quota import KEYED, NOTHING

_SCHEMA: Final = f"""SELECT coalesce(group_concat(sql, char(10)), '')
    FROM (SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL AND name NOT GLOB 'sqlite_*'
    AND name NOT GLOB '{OURS}*' ORDER BY type, name)"""
"""This text is the same on every replica. ``PRAGMA schema_version`` is not, because a local VACUUM
or ANALYZE changes it."""
_PINNED: Final = f"{FAILS}({_SCHEMA}) IS NOT ?"
"""This fails and rolls everything back when the schema has changed."""
_PREPARED: Final = "attempt to change database via query operation"
"""rqlited answers this to a write where it expects a read, after it has prepared the write."""


class Undone(Enum):
    """Why a transaction has not happened, when this is not a failure."""

    REPEATED = 1
    """Its idempotency key already exists."""
    MOVED = 2
    """The schema has changed since the statements were prepared."""


@frozen
class ReadAll:
    """Statements that only read."""

    statements: tuple[Bound, ...]
    rows: int
    """The most rows of each."""
    form: Form

    @property
    def body(self) -> bytes:
        return body_of(*self.statements)

    def target(self, seconds_left: float) -> str:
        return query_target(seconds_left, "weak", "&transaction")

    def answer(self, response: Response) -> bytes:
        results = results_of(response, write=False)
        for n, result in enumerate(results):
            if "error" in result:
                raise statement_error(str(result["error"]), write=False, which=f"queries[{n}]: ")
            check_rows(result, self.rows)
        if len(results) != len(self.statements):
            raise failure(
                f"{len(results)} results for {len(self.statements)} statements", write=False
            )
        check_names(results, self.form)
        return done([written(result, self.form) for result in results])


@frozen
class Preflight:
    """Asks whether these statements can be prepared. The answer is the schema for which they
    can."""

    statements: tuple[Bound, ...]

    @property
    def body(self) -> bytes:
        # A request that only reads does not have our temporary table.
        statements = [
            Bound(f"EXPLAIN {s.sql.replace(KEPT, f'{LAST_ID}()')}", s.args) for s in self.statements
        ]
        return body_of(Bound(_SCHEMA, []), *statements)

    def target(self, seconds_left: float) -> str:
        return query_target(seconds_left, "weak", "&transaction")

    def answer(self, response: Response) -> str:
        schema, *explained = results_of(response, write=False)
        for n, result in enumerate(explained):
            error = str(result.get("error", _PREPARED))
            if error != _PREPARED:
                raise statement_error(error, write=False, which=f"queries[{n}]: ")
        if "values" not in schema or len(explained) != len(self.statements):
            raise failure("rqlited's answer is not understood", write=False)
        return schema["values"][0][0]


@frozen
class _Part:
    """One of the statements that are sent."""

    statement: Bound
    of: int | None = None
    """The number of the client's statement; None for one that the gateway has added."""


@frozen
class Atomic:
    """Statements of which at least one writes. The answer is their results."""

    statements: tuple[Bound, ...]
    verdicts: tuple[Read | Write, ...]
    """One for each statement."""
    rows: int
    """The most rows of each read."""
    form: Form
    key: Key | None = None
    """The request's idempotency key."""
    schema: str | None = None
    """From the preflight, when some statements read."""

    @property
    def growth(self) -> int:
        writes = (one.growth for one in self.verdicts if isinstance(one, Write))
        return max(*writes, KEYED if self.key else NOTHING)

    def lost_its_key(self, results: Sequence[dict[str, Any]]) -> bool:
        """Whether it was rolled back though it has succeeded: a RETURNING has changed no row."""
        first = self.verdicts[0]
        return isinstance(first, Write) and first.returning and not results[0]["rows_affected"]

    def _parts(self) -> list[_Part]:
        # Check the key before the schema: a repeated request must be recognized even if the schema
        # has changed since.
        parts = [_Part(statement) for statement in (self.key.before() if self.key else ())]
        if self.schema is not None:
            parts.append(_Part(Bound(_PINNED, [self.schema])))
        ids = last_ids.around(self.verdicts)
        for n, (statement, verdict) in enumerate(zip(self.statements, self.verdicts, strict=True)):
            before, after = self.key.around(verdict) if self.key else ([], [])
            parts += [
                *map(_Part, (*ids[n][0], *before)),
                _Part(statement, n),
                *map(_Part, (*after, *ids[n][1])),
            ]
        return parts

    @property
    def body(self) -> bytes:
        return body_of(*(part.statement for part in self._parts()))

    def target(self, _seconds_left: float) -> str:
        answers_rows = any(isinstance(v, Read) or v.returning for v in self.verdicts)
        return f"{REQUEST if answers_rows else EXECUTE}&transaction"

    def answer(self, response: Response) -> list[dict[str, Any]] | Undone:
        results = results_of(response, write=True)
        parts = self._parts()
        for part, result in zip(parts, results, strict=False):
            if "error" not in result:
                continue
            error = str(result["error"])
            if part.of is None and error == TAKEN:
                return Undone.REPEATED
            if self.schema is not None and part.statement.sql == _PINNED and error == FAILED:
                return Undone.MOVED
            if part.of is None and error == NO_EFFECT:
                _check_no_effect(parts, results)
                return self._answers(parts, results)
            which = (
                f"queries[{part.of}]: " if part.of is not None and len(self.statements) > 1 else ""
            )
            raise statement_error(error, write=True, which=which)
        if len(results) != len(parts):
            raise failure(f"{len(results)} results for {len(parts)} statements", write=True)
        return self._answers(parts, results)

    def _answers(
        self, parts: Sequence[_Part], results: Sequence[dict[str, Any]]
    ) -> list[dict[str, Any]]:
        answers: list[dict[str, Any]] = []
        check_names(results, self.form, write=True)
        for part, result in zip(parts, results, strict=False):
            if part.of is None:
                continue
            verdict = self.verdicts[part.of]
            if isinstance(verdict, Read):
                check_rows(result, self.rows, write=True)
                answers.append(written(result, self.form, write=True))
            else:
                answers.append(counts_of(result, verdict, self.form))
        return answers


def _check_no_effect(parts: Sequence[_Part], results: Sequence[dict[str, Any]]) -> None:
    """A statement with RETURNING changed no row, so it was rolled back together with its key.
    Nothing is lost by that, unless a trigger has done something. Raises :class:`Refusal` in that
    case."""
    triggers = next(r for p, r in zip(parts, results, strict=False) if p.statement.sql == TRIGGERS)
    if triggers["values"] != [[0]]:
        detail = (
            "where there are triggers, a RETURNING that changes no row cannot have an "
            "Idempotency-Key: nothing was done"
        )
        raise Refusal("sql-refused", detail)


def done(results: list[dict[str, Any]], *, repeated: bool = False) -> bytes:
    """The JSON body of a transaction's answer."""
    answer: dict[str, Any] = {"success": True, "results": results}
    return orjson.dumps(answer | {"repeated": True} if repeated else answer)


def check(verdicts: Sequence[Read | Write]) -> None:
    """Raises :class:`Refusal` for statements that cannot be carried out all or none."""
    mixed = any(isinstance(verdict, Read) for verdict in verdicts) and any(
        isinstance(v, Write) for v in verdicts
    )
    for n, verdict in enumerate(verdicts):
        if isinstance(verdict, Read) and mixed and verdict.counts:
            reason = NO_COUNT
        elif isinstance(verdict, Read):
            reason = _NO_READ if mixed and not verdict.ends else ""
        elif verdict.returning:
            reason = (
                "RETURNING is not possible in a transaction: if it failed, rqlite would "
                "not roll back"
            )
        else:
            reason = (
                "the schema cannot change in a transaction that also reads"
                if mixed and verdict.definition
                else ""
            )
        if reason:
            raise Refusal("sql-refused", f"queries[{n}]: {reason}")


NO_COUNT: Final = "changes() is not certain here: the answer to each write has its rows_affected"
"""It would count the rows of a statement that the gateway has added (F243)."""
_NO_READ: Final = (
    "in a transaction that also writes, only SELECT and VALUES are possible, and no "
    "recursive table expression"
)
