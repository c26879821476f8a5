"""Which large changes are replicated as their statement, and which as rows."""

from __future__ import annotations

from contextlib import closing

import pytest

from runtime.gateway.session.connection import Connection
from runtime.gateway.session.recorder import LARGE_ROWS
from runtime.gateway.session.runner import Runner
from runtime.gateway.sql import lexer
from runtime.gateway.sql.messages import Limits, Position, Request, Run, Statement

LIMITS = Limits(10, 1 << 20, 64 << 20, 1 << 30, 0, 1000, 100)
COUNT = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {LARGE_ROWS + 2})"
SCHEMA = (
    "CREATE TABLE t (k TEXT PRIMARY KEY, v)",
    "CREATE TABLE u (k, v)",
    f"{COUNT} INSERT INTO t SELECT i, i FROM n",
)


def is_sent_as_text(sql: str) -> bool:
    statements = [Statement(one, lexer.verb(one)) for one in (*SCHEMA, sql)]
    with closing(Runner(Connection([], LIMITS), LIMITS)) as runner:
        reply = runner.run(Run("empty", [Request(statements, seconds=60)], Position(0, 0)))
    assert (reply.status, reply.outcomes[0].error) == ("done", None)
    return any(sql.encode() in bytes(change) for change in reply.changes)


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE t SET v = replace(v, '1', '2') WHERE k > ''",
        "UPDATE t SET v = v * 1.5",
        "DELETE FROM t WHERE v > 0",
        "INSERT INTO u (k, v) SELECT k, coalesce(v, 0) FROM t",
        f"{COUNT} INSERT INTO u SELECT i, 'x' FROM n",
    ],
)
def test_a_change_that_every_replica_computes_alike_is_sent_as_text(sql: str) -> None:
    assert is_sent_as_text(sql)


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE t SET v = random()",
        "UPDATE t SET v = datetime('now')",
        "UPDATE t SET v = v * 1.1",
        "UPDATE t SET v = v * 1e23",
        "UPDATE OR IGNORE t SET k = k || 'x'",
        "UPDATE t SET v = (SELECT k FROM t AS other)",
        "UPDATE t SET v = other.k FROM t AS other WHERE other.k = t.k",
        "INSERT INTO u SELECT k, v FROM t WHERE k > ''",
        "INSERT INTO u SELECT a.k, b.v FROM t a, t b USING (k)",
        "INSERT INTO u SELECT a.k, b.v FROM t a JOIN t b USING (k)",
        f"{COUNT} INSERT INTO u SELECT a.i, b.i FROM n a, n b WHERE a.i = b.i",
    ],
)
def test_a_change_that_may_depend_on_the_version_or_its_plan_is_sent_as_rows(sql: str) -> None:
    assert not is_sent_as_text(sql)
