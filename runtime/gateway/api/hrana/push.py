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
LAST_PUSH: Final = f"SELECT pull_gen, change_id FROM {lexer.SYNC_TABLE} WHERE client_id = ?"  # noqa: S608
"""Each ``push()`` begins with this, also if it has nothing to send."""
_IN_TRANSACTION: Final = Condition("not", cond=Condition("is_autocommit"))


def is_empty(steps: list[BatchStep]) -> bool:
    """Return whether this is a push without rows, which an idle client sends after each pull."""
    return len(steps) == 3 and is_push(steps) and steps[2].stmt.sql == "COMMIT"


def is_push(steps: list[BatchStep]) -> bool:
    return len(steps) > 2 and (steps[1].stmt.sql or "").startswith(_CREATES_TABLE)


def atomic(steps: list[BatchStep]) -> list[BatchStep]:
    """Return the steps with conditions that stop at the first error, followed by a ROLLBACK. The
    client ignores the errors of ADD COLUMN, since another client may have added the column.

    The client sends a statement as its rows, one at a time, so only the commit can check foreign
    keys. That takes one more step, at the index 1."""
    guarded = [steps[0]]
    required = 0
    defers = BatchStep(Stmt(sql="PRAGMA defer_foreign_keys = ON"))
    for place, step in enumerate([defers, *steps[1:]], 1):
        condition = Condition("and", conds=[_IN_TRANSACTION, Condition("ok", required)])
        guarded.append(BatchStep(_only_if_newer(step.stmt), condition))
        if not _adds_column(step.stmt.sql or ""):
            required = place
    return [*guarded, BatchStep(Stmt(sql="ROLLBACK"), _IN_TRANSACTION)]


def _only_if_newer(stmt: Stmt) -> Stmt:
    """Make the client's note fail if it is not later than the stored one. A push that was delayed
    can arrive after its own retry."""
    if not (stmt.sql or "").startswith(f"INSERT INTO {lexer.SYNC_TABLE}("):
        return stmt
    is_newer = "(excluded.pull_gen, excluded.change_id) > (pull_gen, change_id)"
    # Outside of a trigger, a bad JSON path is the way to raise an error with a message.
    fails = "json_extract('{}', 'these rows were pushed already: push again')"
    return Stmt(stmt.args, sql=f"{stmt.sql} WHERE iif({is_newer}, 1, {fails})")


def _adds_column(sql: str) -> bool:
    if sql[:5].lower() != "alter":
        return False
    words = lexer.words(sql, 6)
    return words[5 if words[3] == "." else 3] == "add"
