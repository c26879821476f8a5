"""A query's plan does not depend on which connection runs it. These tests need no cluster."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from tests.common.pages.replica import Sandbox, replica_with_sandbox, request, rows_of
from tests.common.sql.database import plain
from tests.common.sql.scripts import COUNT

SCHEMA = (
    "CREATE TABLE t (a, b)",
    "CREATE INDEX by_a ON t (a)",
    "CREATE INDEX by_b ON t (b)",
    f"{COUNT.format(500)} INSERT INTO t SELECT i, 1 FROM n",
)
QUERY = "SELECT rowid FROM t WHERE a = 1 AND b = 1"
PLAN = f"EXPLAIN QUERY PLAN {QUERY}"


@pytest.mark.parametrize("analyze", ["ANALYZE", "PRAGMA optimize = 0x10002"])
def test_statistics_change_the_plan_of_another_connection(tmp_path: Path, analyze: str) -> None:
    """Only the first analysis creates a table, which makes any connection read the schema again."""
    swap = f"{COUNT.format(20_000)} INSERT INTO t SELECT 1, -i FROM n"
    with (
        replica_with_sandbox(tmp_path / "db") as (replica, writer),
        closing(Sandbox(replica)) as reader,
        closing(plain()) as sqlite,
    ):
        for steps, index in ((SCHEMA, "by_b"), ([analyze], "by_a"), ([swap, analyze], "by_b")):
            assert writer.write(request(*steps)).outcomes[0].error is None
            sqlite.execute(";".join(steps)).fetchall()
            ((*_, plan),) = rows_of(reader.read(QUERY, PLAN))
            assert plan == sqlite.execute(PLAN).get[-1]
            assert index in plan


def test_optimize_with_nothing_to_do_writes_nothing(tmp_path: Path) -> None:
    with replica_with_sandbox(tmp_path / "db") as (_, sandbox):
        sandbox.write(request(*SCHEMA))
        assert sandbox.write(request(QUERY, "PRAGMA optimize")).changes is not None
        for optimize in ("PRAGMA optimize", "PRAGMA optimize = 0x10002"):
            reply = sandbox.write(request(QUERY, optimize))
            assert (reply.outcomes[0].error, reply.changes) == (None, None)
