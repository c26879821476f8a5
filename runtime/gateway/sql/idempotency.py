"""Idempotency keys, with which a write may be repeated but takes effect only once.

These rules hold:

- The key is a row in the database itself, inserted in the same transaction as the statements. So
  the key exists if they have happened (F86), on every replica, and after every restart, sleep and
  export. If they have failed, it is stored afterwards, with that failure (F271).
- When the same key comes with another request, it is refused. It never gets the answer to the first
  request.
- Keys are kept for at least ``ttl_s``. Then they are deleted, at most :data:`SWEPT` with each write
  that has a key. So the table does not grow beyond what is written within that time.

The counts of the first answer are kept with the key, its rows are not. Right after a statement,
SQLite's ``changes()`` is the same on every replica. So is ``last_insert_rowid()``, since each such
transaction begins without one (:mod:`runtime.gateway.sql.transactions`). The table has no rowid, so
the row of the key does not change the last id.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Any, Final

import orjson
from attrs import frozen

from runtime.gateway.problems import Refusal
from runtime.gateway.sql.answers import result_of, results_of, statement_error
from runtime.gateway.sql.arguments import Bound
from runtime.gateway.sql.statements import EXECUTE, body_of, query_target
from runtime.gateway.sql.vetting import Read, Write
from runtime.gateway.upstream.connection import Response
from runtime.machine.quota import KEYED

TABLE: Final = "_torpor_idempotency"
CREATE: Final = (
    f"CREATE TABLE IF NOT EXISTS {TABLE} (key TEXT PRIMARY KEY, at INTEGER NOT NULL, "
    "digest TEXT NOT NULL, counts TEXT NOT NULL) WITHOUT ROWID"
)
INDEX: Final = f"CREATE INDEX IF NOT EXISTS {TABLE}_at ON {TABLE} (at)"
_SWEEP: Final = (
    f"DELETE FROM {TABLE} WHERE key IN (SELECT key FROM {TABLE} WHERE at < ? ORDER BY at LIMIT ?)"
)
_INSERT: Final = (
    f"INSERT INTO {TABLE} VALUES (?, max(?, coalesce((SELECT max(at) FROM {TABLE}), 0)), ?, '')"
)
"""A key is never older than those before it. Otherwise one that came through a gateway whose clock
is behind would be deleted at once by the next gateway."""
_COUNT: Final = f"UPDATE {TABLE} SET counts = counts || changes() || ' 0;' WHERE key = ?"
_COUNT_INSERT: Final = (
    f"UPDATE {TABLE} SET counts = counts || changes() || ' ' || iif(changes(), "
    "last_insert_rowid(), 0) || ';' WHERE key = ?"
)
_NO_CHANGE: Final = f"DELETE FROM {TABLE} WHERE 0"
"""This sets ``changes()`` to zero."""
_COUNT_OR_FAIL: Final = (
    f"UPDATE {TABLE} SET counts = counts || nullif(changes(), 0) || ' 0;' WHERE key = ?"
)
"""This fails and rolls everything back when the statement before it has changed no row. It is
needed because rqlited continues after a RETURNING that has failed."""
_SAVEPOINT: Final = Bound(f"SAVEPOINT {TABLE}", [])
"""A RETURNING that fails may roll the transaction back itself. Then this begins an empty one.
Otherwise rqlited's commit would fail, and hide the error of the statement (F244). It comes after
the count, because it makes a full-text table write rows of its own."""
TRIGGERS: Final = "SELECT count(*) FROM sqlite_schema WHERE type = 'trigger'"
"""With triggers, a statement that changed no row may still have had an effect."""
_STORED: Final = f"SELECT digest, counts FROM {TABLE} WHERE key = ?"
_END: Final = f"UPDATE {TABLE} SET counts = ? WHERE key = ?"
_FAILED: Final = "!"
"""In place of counts, this begins the type and the detail of a failure."""
_DETAIL: Final = 300
FINAL: Final = ("sql-error", "sql-refused")
"""Failures that use up a key. After any other one the request may be tried again."""

SWEPT: Final = 16
TAKEN: Final = f"UNIQUE constraint failed: {TABLE}.key"
NO_EFFECT: Final = f"NOT NULL constraint failed: {TABLE}.counts"


def digest_of(endpoint: str, statements: Sequence[Bound]) -> str:
    """Two requests are the same when their statements and arguments are, however their JSON was
    written."""
    return hashlib.sha256(orjson.dumps([endpoint, [s.array for s in statements]])).hexdigest()


@frozen
class Key:
    """The idempotency key of one request."""

    key: str
    digest: str
    at: int
    """The present time, in Unix seconds. Every replica stores this value."""
    ttl_s: int

    def before(self) -> list[Bound]:
        """The statements to add before the client's. They fail when the key already
        exists."""
        return [
            Bound(CREATE, []),
            Bound(INDEX, []),
            # First of all: a repeated request must meet its key, however old that seems.
            Bound(_INSERT, [self.key, self.at, self.digest]),
            Bound(_SWEEP, [self.at - self.ttl_s, SWEPT]),
        ]

    def around(self, verdict: Read | Write) -> tuple[list[Bound], list[Bound]]:
        """The statements to add before and after one of the client's."""
        if isinstance(verdict, Read) or verdict.definition:
            return [], []
        if verdict.returning:
            after = [Bound(_COUNT_OR_FAIL, [self.key]), _SAVEPOINT]
            return [Bound(TRIGGERS, []), Bound(_NO_CHANGE, [])], after
        return [], [Bound(_COUNT_INSERT if verdict.insert else _COUNT, [self.key])]


@frozen
class Fence:
    """Stores the key of a request that was rolled back together with it. Otherwise an earlier
    try, which still waits in a member that stands still, could take effect later (F271). The answer
    is False if another try has stored the key first."""

    key: Key
    failure: Refusal | None
    """None: it was a RETURNING that changed no row."""
    growth: int = KEYED

    @property
    def body(self) -> bytes:
        failure = self.failure
        outcome = f"{_FAILED}{failure.type} {failure.detail[:_DETAIL]}" if failure else "0 0;"
        return body_of(*self.key.before(), Bound(_END, [outcome, self.key.key]))

    def target(self, _seconds_left: float) -> str:
        return f"{EXECUTE}&transaction"

    def answer(self, response: Response) -> bool:
        error = results_of(response, write=True)[-1].get("error")
        if error not in (None, TAKEN):
            raise statement_error(str(error), write=True)
        return error is None


@frozen
class Stored:
    """Asks what is stored for a key. The answer is the counts of each statement, in their order."""

    key: Key
    verdicts: tuple[Read | Write, ...]
    """One for each statement."""

    @property
    def body(self) -> bytes:
        return body_of(Bound(_STORED, [self.key.key]))

    def target(self, seconds_left: float) -> str:
        # The leader at that time has seen the key. A new leader may not have applied it yet when it
        # answers a weak read.
        return query_target(seconds_left, "strong")

    def answer(self, response: Response) -> list[dict[str, Any]]:
        rows = result_of(response, write=False).get("values") or ()
        if not rows:
            raise Refusal("unavailable", "the idempotency key has just been swept")
        digest, counts = rows[0]
        if digest != self.key.digest:
            raise Refusal("idempotency-key-reused", "this key was given for another request")
        if counts.startswith(_FAILED):
            raise Refusal(*counts.removeprefix(_FAILED).split(" ", 1))
        kept = iter(counts.split(";"))
        return [_counts(verdict, kept) for verdict in self.verdicts]


def _counts(verdict: Read | Write, kept: Any) -> dict[str, Any]:
    if isinstance(verdict, Read):
        return {}
    if verdict.definition:
        return {"rows_affected": 0, "last_insert_id": 0}
    affected, last = map(int, next(kept).split(" "))
    return {"rows_affected": affected, "last_insert_id": last if verdict.insert and affected else 0}
