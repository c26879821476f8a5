"""A read of a hibernating database that lacks migrations, which its sandbox applies to pages that it
discards. The expected result is that of the same read after the real migration."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from runtime.common.sql.messages import (
    Outcome,
    Reply,
    Request,
    SandboxJob,
    State,
    decode,
    encode,
)
from runtime.common.sql.plans import Plan
from runtime.sandbox.migrations import pending
from runtime.sandbox.migrations.connection import MigratingConnection
from runtime.sandbox.session.runner import Runner
from tests.common.pages.replica import LIMITS, request, rows_of
from tests.node.migrations.sandbox import DATABASE, TOOLS, migrate, numbered, of, ran, script

TABLES = """
    CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, email TEXT, age);
    CREATE TABLE orders (id INTEGER PRIMARY KEY, user_id REFERENCES users ON DELETE CASCADE, cents);
"""
ROWS = """
    WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)
    INSERT INTO users SELECT i, printf('%d@%.*c', i, i, 'x'), nullif(i % 50, 0) FROM n;
    INSERT INTO orders SELECT id, id, 7 * id FROM users WHERE id % 3;
"""
REBUILD = """
    CREATE TABLE new_users (id INTEGER PRIMARY KEY AUTOINCREMENT, email TEXT, age, added {});
    INSERT INTO new_users (id, email, age) SELECT id, email, age FROM users;
    DROP TABLE users;
    ALTER TABLE new_users RENAME TO users;
"""


class Sleeper:
    """The sandbox of a sealed file. Like the real one, it opens the file anew for each read."""

    def __init__(self, file: Path) -> None:
        self._file = file

    def run(self, plan: Plan, read: Request) -> Reply:
        read = replace(read, schema=(plan.last, plan.digest(plan.last)))
        migration = encode(plan.statement(plan.last, DATABASE))
        attempted = self._reply(SandboxJob("", [request()], migration=migration))
        return self._reply(SandboxJob("", [read], migrated=attempted.migrated))

    def _reply(self, job: SandboxJob) -> Reply:
        before = self._file.read_bytes()
        connection = MigratingConnection([os.open(self._file, os.O_RDWR)], LIMITS)
        with closing(Runner(connection, LIMITS, pytest.fail, None, pending.attempt)) as runner:  # pyright: ignore[reportArgumentType]
            reply = runner.run(decode(encode(job), SandboxJob))
        assert (self._file.read_bytes(), reply.changes) == (before, None)
        return reply

    def read(self, plan: Plan, *texts: str) -> Outcome:
        return self.run(plan, request(*texts)).outcomes[0]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return with_rows(tmp_path / "db.sqlite")


def with_rows(file: Path) -> Path:
    ran(file, numbered(TABLES))
    script(file, ROWS)
    return file


STEPS = (
    REBUILD.format("DEFAULT 'free'"),
    REBUILD.format("DEFAULT CURRENT_TIMESTAMP"),
    REBUILD.format("DEFAULT (hex(randomblob(4)))"),
    "ALTER TABLE users ADD COLUMN plan DEFAULT 'free'",
    "ALTER TABLE users ADD COLUMN double AS (2 * age)",
    "ALTER TABLE users DROP COLUMN age",
    "ALTER TABLE users RENAME COLUMN email TO address",
    "ALTER TABLE users ALTER COLUMN age TO age INTEGER NOT NULL",
    "ALTER TABLE orders RENAME TO purchases",
    "CREATE INDEX by_cents ON orders (cents DESC)",
    "CREATE UNIQUE INDEX by_age ON users (age)",
    "CREATE VIEW adults AS SELECT * FROM users WHERE age >= 18",
    (
        "CREATE TRIGGER counts AFTER UPDATE ON users BEGIN UPDATE orders SET cents = cents + 1 "
        "WHERE id = new.id; END"
    ),
    (
        "CREATE TRIGGER rolls AFTER INSERT ON users BEGIN UPDATE users SET age = random() "
        "WHERE id = new.id; END"
    ),
    "CREATE VIRTUAL TABLE search USING fts5 (text); INSERT INTO search SELECT email FROM users",
    "UPDATE users SET age = coalesce(age, 0) + 1",
    "UPDATE users SET age = unixepoch('2020-01-01') - id",
    "UPDATE users SET age = unixepoch('subsec') WHERE id = 7",
    "INSERT INTO users (age) VALUES (changes()), (last_insert_rowid()), (total_changes())",
    "INSERT INTO orders (cents) VALUES (5)",
    "PRAGMA foreign_keys = ON; DELETE FROM users WHERE id > 20",
    "DELETE FROM orders WHERE id % 2",
    "DROP TABLE orders",
    "PRAGMA user_version = 7",
    "ANALYZE",
)
READS = (
    "SELECT * FROM sqlite_schema",
    "SELECT rowid, * FROM users",
    "SELECT rowid, * FROM orders",
    "SELECT * FROM purchases",
    'SELECT "plan" FROM users',
    'SELECT "age" FROM users',
    "SELECT * FROM adults",
    "SELECT rowid FROM search ('7')",
    "SELECT * FROM sqlite_sequence",
    "SELECT * FROM sqlite_stat1",
    "EXPLAIN QUERY PLAN SELECT * FROM orders ORDER BY cents",
    "PRAGMA table_xinfo(users)",
    "PRAGMA user_version",
    "PRAGMA page_count",
    "PRAGMA integrity_check",
)
VARYING = ("CURRENT_TIMESTAMP", "random", "subsec")


@pytest.mark.slow
@given(st.lists(st.lists(st.sampled_from(STEPS), min_size=1, max_size=2), min_size=1, max_size=3))
@pytest.mark.long
def test_read_before_the_wake_equals_the_same_read_after_it(
    migrations: list[Sequence[str]],
) -> None:
    texts = [";".join(steps) for steps in migrations]
    plan = numbered(TABLES, *texts)
    with tempfile.TemporaryDirectory() as directory:
        file = with_rows(Path(directory, "db.sqlite"))
        sleeper = Sleeper(file)
        before = [sleeper.read(plan, sql) for sql in READS]
        # The writer gives each migration of a push a commit of its own.
        fails = any(migrate(file, plan, number).error for number in range(2, plan.last + 1))
        after = [Sleeper(file).read(plan, sql) for sql in READS]
    if before[0].behind:
        assert fails or any(word in text for word in VARYING for text in texts)
    else:
        assert (before, fails) == (after, False)


@pytest.mark.parametrize("tool", TOOLS)
def test_folder_of_each_tool_is_applied_although_the_tool_stores_the_time(
    tool: str, tmp_path: Path
) -> None:
    file = tmp_path / "db.sqlite"
    ran(file, of(tool), 1)
    script(file, "INSERT INTO users VALUES (1, 'a@x'); INSERT INTO orders VALUES (10, 1, 5)")
    reply = Sleeper(file).run(of(tool), request("SELECT * FROM orders"))
    assert rows_of(reply) == [(10, 1, 6)]


@pytest.mark.parametrize(
    ("tool", "table", "needs_wake"),
    [
        ("prisma", "_Prisma_Migrations", True),
        ("goose", "goose_db_version", True),
        ("dbmate", "schema_migrations", False),
    ],
)
def test_table_of_a_tool_is_read_only_if_it_has_no_times(
    tool: str, table: str, needs_wake: bool, tmp_path: Path
) -> None:
    file = tmp_path / "db.sqlite"
    ran(file, of(tool), 1)
    assert Sleeper(file).read(of(tool), f"SELECT * FROM {table}").behind == needs_wake


def test_migration_that_copies_the_times_of_its_tool_needs_a_wake(tmp_path: Path) -> None:
    file = tmp_path / "db.sqlite"
    plan = of("prisma")
    ran(file, plan, 1)
    copy = "CREATE TABLE times AS SELECT finished_at FROM _prisma_migrations"
    last = replace(plan.migrations[-1], statements=(copy,))
    plan = replace(plan, migrations=(*plan.migrations[:-1], last))
    assert Sleeper(file).read(plan, "SELECT * FROM times").behind
    assert ran(file, plan) == 2


def test_trigger_on_the_table_of_a_tool_needs_a_wake(tmp_path: Path) -> None:
    file = tmp_path / "db.sqlite"
    ran(file, of("goose"), 1)
    script(
        file,
        "CREATE TABLE log (at); CREATE TRIGGER logs AFTER INSERT ON goose_db_version "
        "BEGIN INSERT INTO log VALUES (new.tstamp); END",
    )
    assert Sleeper(file).read(of("goose"), "SELECT * FROM log").behind


@pytest.mark.parametrize(
    "sql",
    [
        REBUILD.format("DEFAULT CURRENT_TIMESTAMP"),
        REBUILD.format("DEFAULT (random())"),
        "UPDATE users SET age = hex(randomblob(8))",
        "UPDATE users SET age = sqlite_version()",
        "DELETE FROM orders WHERE date() < '2000'",
        (
            "CREATE TRIGGER stamp AFTER UPDATE OF email ON users BEGIN UPDATE users SET age = "
            "julianday('now') WHERE id = new.id; END; UPDATE users SET email = 'a' WHERE id = 1"
        ),
        f"INSERT INTO orders (id) VALUES ({2**63 - 1}); INSERT INTO orders (cents) VALUES (1)",
        f"CREATE TABLE large AS SELECT zeroblob({pending.WRITTEN_BYTES})",
    ],
    ids=lambda sql: sql[:60],
)
def test_migration_needs_a_wake_if_its_result_varies_or_it_writes_too_much(
    file: Path, sql: str
) -> None:
    plan = numbered(TABLES, sql)
    assert Sleeper(file).read(plan, "SELECT 1").behind
    assert ran(file, plan) == 1


def test_migration_that_fails_needs_a_wake(file: Path) -> None:
    plan = numbered(TABLES, "CREATE TABLE first (a)", "CREATE UNIQUE INDEX one ON users (age)")
    assert Sleeper(file).read(plan, "SELECT 1").behind


def test_read_may_use_the_clock_and_randomness_and_a_migration_may_declare_them(file: Path) -> None:
    plan = numbered(
        TABLES, "CREATE TABLE log (at DEFAULT CURRENT_TIMESTAMP, id DEFAULT (random()))"
    )
    sql = "SELECT count(*), typeof(random()), date() > '2020' FROM log"
    assert rows_of(Sleeper(file).run(plan, request(sql))) == [(0, "integer", 1)]


def test_limits_and_pragmas_of_the_reader_do_not_apply_to_the_migration(file: Path) -> None:
    plan = numbered(TABLES, "UPDATE users SET age = email LIKE '%X'")
    state = State({"case_sensitive_like": "ON", "query_only": "ON"})
    read = replace(request("SELECT sum(age) FROM users"), read_only=True, row_limit=1, state=state)
    assert rows_of(Sleeper(file).run(plan, read)) == [(300,)]


def test_reader_cannot_write_to_the_migrated_pages(file: Path) -> None:
    plan = numbered(TABLES, "CREATE TABLE log (text)")
    write = replace(request("INSERT INTO log VALUES (1)"), read_only=True)
    error = Sleeper(file).run(plan, write).outcomes[0].error
    assert error is not None
    assert error.type == "forbidden"
