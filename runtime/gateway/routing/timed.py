"""Sends the present time along with writes whose defaults or triggers need it (R26).

A worker does not know schemas. It sends a write as it is, and learns from its failure that the
database needs the time (:mod:`runtime.gateway.sql.present`). So other databases pay nothing, and
nothing that a worker remembers can be out of date in a way that harms.

The same statements that make SQLite forget the time also end each request that may change what its
planner knows. Otherwise a connection would keep old statistics in memory, and put rows in another
order than one that was opened later and applies the same log (F266).
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Any, Final

import msgspec
import orjson
from attrs import define, field

from runtime.gateway.sql import present
from runtime.gateway.sql.answers import failure
from runtime.gateway.sql.rules import OURS, STATISTICS
from runtime.gateway.upstream.connection import Response

_NEEDED: Final = present.NEEDED.encode()
_REMEMBERED: Final = 10_000
"""Of so many databases a worker remembers that they need the time. Then it forgets all."""
_DEFINES: Final = re.compile(
    rf'\["(?i:CREATE|DROP|ANALYZE)(?![A-Z ]{{,12}} IF NOT EXISTS {OURS})'.encode()
)


def _changes_plans(body: bytes) -> bool:
    """A yes too many only costs time. The plain texts of an import read their statistics anew."""
    return body.startswith(b"[[") and (
        _DEFINES.search(body) is not None or STATISTICS.encode() in body.lower()
    )


@define(eq=False)
class Timed:
    """One request to rqlited."""

    moment: datetime | None
    """None: no time is set."""
    _ours: set[int] = field(factory=set[int], init=False)
    """The places of the statements that were added."""

    def request(self, body: bytes) -> bytes:
        """The body, with the time set for each of its changes."""
        replans = _changes_plans(body)
        if self.moment is None and not replans:
            return body
        setting = present.setting(self.moment) if self.moment else ()
        sent: list[Any] = []
        if replans:
            self._add(sent, present.ON_ROLLBACK)
        is_set = False
        for statement in orjson.loads(body):
            wanted = present.wanted_by(statement if isinstance(statement, str) else statement[0])
            if setting and wanted is not None and wanted != is_set:
                is_set = wanted
                self._add(sent, setting if is_set else present.FORGETTING)
            sent.append([statement] if isinstance(statement, str) else statement)
        if is_set or replans:
            self._add(sent, present.FORGETTING)
        return orjson.dumps(sent)

    def _add(self, sent: list[Any], ours: tuple[str, ...]) -> None:
        self._ours.update(range(len(sent), len(sent) + len(ours)))
        sent += ([sql] for sql in ours)

    def response(self, response: Response) -> Response:
        """The answer without the results of what was added. Raises :class:`Refusal`."""
        if not self._ours or response.status != 200:
            return response
        try:
            # The others stay the bytes that they are: these show whether a value is exact.
            answer: dict[str, Any] = msgspec.json.decode(response.body, type=dict[str, msgspec.Raw])
            results = msgspec.json.decode(answer["results"], type=list[msgspec.Raw])
        except (msgspec.MsgspecError, KeyError):
            return response  # a failure of rqlited, which the question reports
        for n in self._ours:
            if n < len(results) and b'"error"' in bytes(results[n]):
                raise failure(f"the schema was not read: {bytes(results[n]).decode()}", write=True)
        answer["results"] = [one for n, one in enumerate(results) if n not in self._ours]
        return Response(200, msgspec.json.encode(answer))


@define(eq=False)
class Moments:
    """Which databases need the time, by incarnation."""

    _needing: set[str] = field(factory=set[str], init=False)

    def of(self, incarnation: str) -> datetime | None:
        """The time for a write to this database, if it is known to need one."""
        return datetime.now(UTC) if incarnation in self._needing else None

    def missed(self, incarnation: str, response: Response) -> bool:
        """Whether a write has failed, with no effect, because it had no time."""
        if response.status != 200 or _NEEDED not in response.body:
            return False
        results: list[dict[str, Any]] = orjson.loads(response.body).get("results") or []
        if not any(present.NEEDED in one.get("error", "") for one in results):
            return False
        if len(self._needing) >= _REMEMBERED:
            self._needing.clear()
        self._needing.add(incarnation)
        return True
