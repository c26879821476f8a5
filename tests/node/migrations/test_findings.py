"""What a rehearsal finds in one database. ``test_rehearsal.py`` has the real nodes."""

from __future__ import annotations

from pathlib import Path

import pytest

from runtime.common.pages.layout import Edits
from runtime.common.sql.messages import STAGE_BYTES, Request, decode
from runtime.common.tasks.migrations import Finding
from runtime.sandbox.inner import cost
from tests.common.pages.replica import replica_with_sandbox
from tests.common.sql.scripts import COUNT
from tests.node.migrations.sandbox import (
    DATABASE,
    FOLDERS,
    TOOLS,
    migrate,
    numbered,
    of,
    ran,
    rehearsed,
    script,
)


@pytest.mark.parametrize("tool", TOOLS)
def test_status_and_rehearsal_agree_on_a_database_that_its_tool_has_migrated(
    tool: str, tmp_path: Path
) -> None:
    script(file := tmp_path / "db", (FOLDERS / f"{tool}.first.sql").read_text())
    for number, recorded in ((1, 0), (3, 3)):
        for runs in (True, False):
            found = rehearsed(file, of(tool), runs=runs)
            assert (found.number, found.recorded) == (number, recorded)
            assert (found.error, found.drift) == ("", [])
        ran(file, of(tool))


@pytest.mark.parametrize(
    ("by_hand", "drift", "error"),
    [
        ("CREATE INDEX mine ON orders (cents)", "has an extra index mine", ""),
        ("ALTER TABLE orders ADD note", "has an extra column note in the table orders", ""),
        (
            "ALTER TABLE users ADD nick",
            "has an extra column nick in the table users",
            "would delete the column nick of the table users",
        ),
        (
            "ALTER TABLE users DROP email",
            "lacks the column email in the table users",
            "no such col",
        ),
        (
            "DROP TABLE orders; CREATE TABLE orders (id, user_id, cents)",
            "defines the table orders differently",
            "",
        ),
    ],
)
def test_drift_is_reported_and_is_a_failure_if_a_rebuild_would_lose_a_column(
    by_hand: str, drift: str, error: str, tmp_path: Path
) -> None:
    ran(file := tmp_path / "db", of("drizzle"), 1)
    script(file, by_hand)
    found = rehearsed(file, of("drizzle"))
    assert (found.drift, bool(found.error)) == ([drift], bool(error))
    assert error in found.error
    assert (migrate(file, of("drizzle")).error is not None) == bool(error)


def test_a_migration_that_never_ends_is_a_failure(tmp_path: Path) -> None:
    script(file := tmp_path / "db", "CREATE TABLE a (x)")
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n"
    assert "timeout" in rehearsed(file, numbered(endless, baseline="none"), seconds=0.2).error


@pytest.mark.parametrize(
    ("sql", "is_staged"),
    [
        ("ALTER TABLE t ADD note", False),
        ("DROP TABLE t", False),
        ("CREATE INDEX i ON t (v); UPDATE t SET v = v || id", True),
    ],
)
def test_rehearsal_predicts_the_size_of_the_change_set(
    sql: str, is_staged: bool, tmp_path: Path
) -> None:
    fill = f"CREATE TABLE t AS {COUNT.format(2000)} SELECT i AS id, printf('%0300d', i) AS v FROM n"
    ran(file := tmp_path / "db", plan := numbered(fill, sql), 1)
    predicted = rehearsed(file, plan).changed_bytes
    with replica_with_sandbox(file) as (replica, sandbox):
        reply = sandbox.prepare(Request([plan.statement(2, DATABASE)], seconds=60))
        batches = sandbox.batches(reply, replica.writer_state)
        stages = [decode(stage, Edits) for stage in sandbox.stages]
    size = sum(map(cost, [*stages, reply.changes.edits]))
    assert (predicted, len(batches) > 1) == (size, is_staged)
    assert size > 0


def test_status_finds_how_much_of_a_large_change_is_replicated(tmp_path: Path) -> None:
    plan = numbered("CREATE TABLE t (v)", "INSERT INTO t VALUES (randomblob(1200000))")
    ran(file := tmp_path / "db", plan, 1)
    assert rehearsed(file, plan, runs=False).staged_bytes == 0
    with replica_with_sandbox(file) as (replica, sandbox):
        reply = sandbox.prepare(Request([plan.statement(2, DATABASE)], seconds=60))
        *stages, _ = sandbox.batches(reply, replica.writer_state)
        for statements in stages:
            replica.apply(statements)
    found = rehearsed(file, plan, runs=False)
    assert (found.number, found.staged_bytes) == (1, 2 * STAGE_BYTES)


def test_large_database_is_slow_even_for_a_small_change_because_of_its_wake() -> None:
    assert not Finding(seconds=0.1, file_bytes=10**6).is_slow
    assert Finding(seconds=0.1, file_bytes=10**9).is_slow
