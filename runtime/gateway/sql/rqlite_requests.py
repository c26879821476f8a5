"""Translates requests in rqlite's own format for rqlited, and its answers back.

These rules hold:

- Statements are vetted as everywhere (F85, F88, F90). Reads go to ``/db/query`` with ``db_timeout``
  (F89), and writes to ``/db/execute``. A request with both goes to ``/db/request``
  without a timeout, so all its reads must be certain to end.
- When one statement of a request is refused, none of them is carried out.
- rqlited does not accept bytes. So an array of numbers among the parameters is sent as hexadecimal
  text (:mod:`arguments`).
- The answer to a write contains only its own results. rqlited repeats the count and the last id of
  an earlier statement, and these are left out (F117).
- Options that change the form of the answer or the age of a read are passed on. Options that could
  make replicas differ, or acknowledge a write that is not yet stored (``queue``), are not.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import Enum
from typing import Any, Final, cast

import orjson
from attrs import frozen

from runtime.gateway.problems import Refusal
from runtime.gateway.sql import last_ids
from runtime.gateway.sql.answers import NOT_TEXT, failure
from runtime.gateway.sql.arguments import Arguments, Blob, Bound
from runtime.gateway.sql.statements import EXECUTE, body_of, query_target
from runtime.gateway.sql.transactions import NO_COUNT
from runtime.gateway.sql.values import exact
from runtime.gateway.sql.vetting import Read, Write
from runtime.gateway.upstream.connection import Response
from runtime.machine.quota import NOTHING

FORMS: Final = ("timings", "associative", "blob_array", "raft_index", "pretty")
"""Options that change the form of an answer."""
_BOTH: Final = EXECUTE.replace("execute", "request")
_LEVELS: Final = {
    "none": "none",
    "weak": "weak",
    "strong": "strong",
    "linearizable": "strong",
    "auto": "weak",
}
"""rqlite's consistency levels, and the ones that we send instead. Not every version of rqlited that
we run knows all of them, and a stronger one is always correct."""
_DURATION: Final = re.compile(r"[0-9]{1,6}(\.[0-9]{1,3})?(ms|s|m|h)")
_SCALARS: Final = (str, int, float, bool, type(None))

Options = Mapping[str, str]


@frozen
class Given:
    """One statement of a request, and its parameters."""

    sql: str
    args: Arguments


def statements_of(body: bytes, most: int) -> list[Given]:
    """Read the statements from a JSON body: an array of texts, and of arrays that begin with a
    text. Raises :class:`Refusal`."""
    try:
        members: Any = orjson.loads(body)
    except orjson.JSONDecodeError as error:
        raise Refusal("bad-request", f"the body is no JSON: {error}") from None
    if not isinstance(members, list) or not members:
        raise Refusal("bad-request", "the body must be an array of statements")
    given = [_statement(each) for each in cast("list[Any]", members)]
    if len(given) > most:
        raise Refusal("too-many-statements", f"{len(given)} statements; at most {most} are allowed")
    return given


def _statement(member: Any) -> Given:
    match member:
        case str():
            return Given(member, [])
        case [str(sql), {**named}]:
            return Given(sql, {str(name): _value(value) for name, value in named.items()})
        case [str(sql), *values]:
            return Given(sql, [_value(value) for value in values])
        case _:
            raise Refusal(
                "bad-request",
                'a statement is a text, or ["text", parameter, …], or ["text", {"name": …}]',
            )


def _value(value: Any) -> Any:
    """A parameter. An array of numbers stands for bytes."""
    if isinstance(value, _SCALARS):
        if type(value) is int and not -(1 << 63) <= value < 1 << 63:
            raise Refusal("bad-request", "an integer is beyond 64 bits")
        return value
    if isinstance(value, list) and all(
        type(octet) is int and 0 <= octet < 256 for octet in cast("list[Any]", value)
    ):
        return Blob(bytes(cast("list[int]", value)))
    raise Refusal(
        "bad-request", "a parameter is null, a boolean, a number, a text, or an array of bytes"
    )


class _Own(Enum):
    """Whose result it is, and whether it has an id."""

    OURS = 0
    """The gateway has added this statement, and the client does not know it."""
    NO_ID = 1
    """A statement that makes no row with an id."""
    ID = 2


@frozen
class Passed:
    """One request to rqlited. Its answer goes to the client unchanged, except for the results that
    :class:`_Own` marks."""

    body: bytes
    own: tuple[_Own, ...]
    writes: bool
    both: bool
    options: str
    level: str
    rows: int
    """The most rows of one statement."""
    longest_s: float
    growth: int
    """What its writes may add to the database (:mod:`runtime.machine.quota`)."""

    def target(self, seconds_left: float) -> str:
        if self.writes:
            return (_BOTH if self.both else EXECUTE) + self.options
        return query_target(min(seconds_left, self.longest_s), self.level, self.options)

    def answer(self, response: Response) -> bytes:
        if response.status != 200:
            raise failure(response.body.decode("utf-8", "replace").strip(), write=self.writes)
        if not self.writes and not exact(response.body):
            # Refuse it on the leader too: a follower could not give this answer, because the leader
            # cannot send it there.
            raise Refusal("value-not-exact", NOT_TEXT)
        try:
            answer = orjson.loads(response.body)
            error = answer.get("error")
            rows = max(
                (
                    len(one.get("values") or one.get("rows") or ())
                    for one in answer.get("results", ())
                ),
                default=0,
            )
        except (ValueError, AttributeError, TypeError):
            raise failure("rqlited's answer is not understood", write=self.writes) from None
        if error:
            raise failure(str(error), write=self.writes)
        if rows > self.rows:
            raise Refusal(
                "too-many-rows",
                f"{rows} rows; at most {self.rows} are returned: use LIMIT",
                self.writes,
            )
        return self._without_ours(answer) if self.writes else response.body

    def _without_ours(self, answer: dict[str, Any]) -> bytes:
        results: list[dict[str, Any]] = []
        certain = True
        for own, result in zip(self.own, answer["results"], strict=False):
            if own is _Own.OURS:
                certain = certain and "error" not in result
                continue
            if own is _Own.NO_ID or not certain or not result.get("rows_affected"):
                result.pop("last_insert_id", None)
            results.append(result)
        if not certain and "&transaction" in self.options:
            raise failure("the last id could not be kept", write=True)
        return orjson.dumps(
            answer | {"results": results},
            option=orjson.OPT_INDENT_2 if "&pretty" in self.options else None,
        )


def passed(
    given: list[Bound], verdicts: list[Read | Write], options: Options, rows: int, longest_s: float
) -> Passed:
    """Make the request to rqlited. Raises :class:`Refusal` for what rqlited could not do, or could
    not roll back."""
    writes = [verdict for verdict in verdicts if isinstance(verdict, Write)]
    together = "transaction" in options and len(given) > 1  # one alone is a transaction anyway
    both = 0 < len(writes) < len(verdicts)
    if both and together:
        raise Refusal(
            "sql-refused",
            "a transaction either reads or writes: when a read of it failed, rqlite "
            "would not roll back",
        )
    if both and not all(isinstance(verdict, Write) or verdict.ends for verdict in verdicts):
        raise Refusal(
            "sql-refused",
            "a read that may never end cannot be in one request with a write: send the two apart",
        )
    if both and any(isinstance(verdict, Read) and verdict.counts for verdict in verdicts):
        raise Refusal("sql-refused", NO_COUNT)
    if together and any(verdict.returning for verdict in writes):
        raise Refusal(
            "sql-refused",
            "RETURNING is not possible in a transaction: if it failed, rqlite would not roll back",
        )
    flags = [name for name in FORMS if name in options] + ["transaction"] * together
    level = _LEVELS.get(options.get("level", ""), "weak")
    if level == "none" and _DURATION.fullmatch(options.get("freshness", "")):
        flags.append(f"freshness={options['freshness']}")
    statements, own = given, list[_Own]()
    if writes:
        statements = list[Bound]()
        for statement, verdict, (before, after) in zip(
            given, verdicts, last_ids.around(verdicts), strict=True
        ):
            statements += [*before, statement, *after]
            own += (
                [_Own.OURS] * len(before)
                + [_Own.NO_ID if last_ids.into(verdict) is None else _Own.ID]
                + [_Own.OURS] * len(after)
            )
    return Passed(
        body_of(*statements),
        tuple(own),
        bool(writes),
        both,
        "".join(f"&{flag}" for flag in flags),
        level,
        rows,
        longest_s,
        max((write.growth for write in writes), default=NOTHING),
    )


def seconds(text: str, otherwise: float) -> float:
    """The seconds of a duration in Go's format (``500ms``, ``1.5s``), or ``otherwise`` for any
    other text."""
    if not _DURATION.fullmatch(text):
        return otherwise
    number, unit = re.split(r"(?<=[0-9])(?=[a-z])", text)
    return float(number) * {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}[unit]


def refused(count: int, at: int, reason: str) -> bytes:
    """Rqlite's answer to ``count`` statements when number ``at`` is refused and none was sent."""
    others = {"error": f"not carried out: statement {at} of this request is refused"}
    return orjson.dumps(
        {"results": [{"error": reason} if n == at else others for n in range(count)]}
    )


def unknown(count: int, reason: str) -> bytes:
    """Rqlite's answer to ``count`` statements when nobody knows whether they happened: an error for
    each, with HTTP 200. Clients of rqlite would repeat the request after any other status (F86)."""
    return orjson.dumps({"results": [{"error": reason}] * count})
