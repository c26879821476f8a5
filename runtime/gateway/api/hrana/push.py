"""Makes a push of Turso Sync atomic.

A push is a batch: BEGIN, the creation of the client's own table, the changed rows, and COMMIT. Each
step only requires that the transaction is open. So if one row violated a constraint, the others
would commit, together with the note that the client need not send any of them again.
"""

from __future__ import annotations

from typing import Final

from runtime.gateway.api.hrana.messages import BatchStep, Condition, Stmt
from runtime.sql import lexer

_CREATES_TABLE: Final = f"CREATE TABLE IF NOT EXISTS {lexer.SYNC_TABLE}"
_IN_TRANSACTION: Final = Condition("not", cond=Condition("is_autocommit"))


def is_push(steps: list[BatchStep]) -> bool:
    return len(steps) > 2 and (steps[1].stmt.sql or "").startswith(_CREATES_TABLE)


def atomic(steps: list[BatchStep]) -> list[BatchStep]:
    """Return the steps with conditions that stop at the first error, followed by a ROLLBACK. The
    client ignores the errors of ADD COLUMN, since another client may have added the column."""
    guarded = [steps[0]]
    required = 0
    for place, step in enumerate(steps[1:], 1):
        condition = Condition("and", conds=[_IN_TRANSACTION, Condition("ok", required)])
        guarded.append(BatchStep(step.stmt, condition))
        if not _adds_column(step.stmt.sql or ""):
            required = place
    return [*guarded, BatchStep(Stmt(sql="ROLLBACK"), _IN_TRANSACTION)]


def _adds_column(sql: str) -> bool:
    if sql[:5].lower() != "alter":
        return False
    words = lexer.words(sql, 6)
    return words[5 if words[3] == "." else 3] == "add"
