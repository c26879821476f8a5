"""What a rehearsal finds in one database. ``test_rehearsal.py`` has the real nodes."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from runtime.gateway.session.rehearsal import Rehearsal
from runtime.gateway.sql.messages import Finding, Migration, Plan
from tests.migrations.sandbox import FOLDERS, LIMITS, migrate, numbered, of, script

TOOLS = ("drizzle", "prisma", "dbmate", "alembic")


def rehearsed(file: Path, migrations: list[Migration], seconds: float = 60) -> Finding:
    rehearsal, before = Rehearsal(Plan(migrations, seconds), LIMITS), file.read_bytes()
    rehearsal.run([])
    finding = rehearsal.run([os.open(file, os.O_RDWR)])
    assert file.read_bytes() == before
    return finding


@pytest.mark.parametrize("tool", TOOLS)
def test_F462_a_database_that_its_tool_has_migrated_has_not_drifted(
    tool: str, tmp_path: Path
) -> None:
    script(file := tmp_path / "db", (FOLDERS / f"{tool}.first.sql").read_text())
    found = rehearsed(file, of(tool))
    assert (found.number, found.adopts, found.runs, found.error, found.drift) == (0, 1, 2, "", [])
    migrate(file, of(tool))
    found = rehearsed(file, of(tool))
    assert (found.number, found.adopts, found.runs, found.error, found.drift) == (3, 0, 0, "", [])
    assert rehearsed(file, []).checksum == of(tool)[2].checksum
    assert "it has 3 migrations" in rehearsed(file, of(tool)[:2]).error
    assert "another migration 3" in rehearsed(file, numbered("", "", "")).error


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
def test_F462_drift_is_reported_and_is_a_failure_if_a_rebuild_would_lose_a_column(
    by_hand: str, drift: str, error: str, tmp_path: Path
) -> None:
    migrate(file := tmp_path / "db", of("drizzle")[:1])
    script(file, by_hand)
    found = rehearsed(file, of("drizzle"))
    assert (found.drift, bool(found.error)) == ([drift], bool(error))
    assert error in found.error


def test_F459_a_database_that_is_behind_the_baseline_is_a_failure(tmp_path: Path) -> None:
    script(file := tmp_path / "db", "create table A ( x )")
    texts = "CREATE TABLE a (x)", "ALTER TABLE a ADD y"
    assert rehearsed(file, numbered(*texts, baseline="1")).drift == []
    assert "behind the baseline" in rehearsed(file, numbered(*texts, baseline="2")).error


def test_F462_a_migration_that_never_ends_is_a_failure(tmp_path: Path) -> None:
    script(file := tmp_path / "db", "CREATE TABLE a (x)")
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n"
    assert "timeout" in rehearsed(file, numbered(endless), seconds=0.2).error
