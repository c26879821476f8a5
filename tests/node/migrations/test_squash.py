"""The rehearsal of a squash on a new database, which compares it with the replaced migrations."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from runtime.common.sql import plans
from runtime.common.sql.plans import Plan
from runtime.common.tasks.migrations import Task
from runtime.sandbox.migrations.rehearsal import Rehearsal
from tests.common.pages.replica import LIMITS
from tests.node.migrations.sandbox import TOOLS, numbered, of

OLD = numbered(
    """
    CREATE TABLE teams (id INTEGER PRIMARY KEY AUTOINCREMENT, title TEXT, UNIQUE (title));
    CREATE TABLE people (id INTEGER PRIMARY KEY, at DEFAULT CURRENT_TIMESTAMP, token);
    CREATE VIRTUAL TABLE texts USING fts5 (text);
    INSERT INTO teams (title) VALUES ('staff'), ('guests');
    INSERT INTO people (token) VALUES (hex(randomblob(8))), (hex(random()));
    INSERT INTO texts VALUES ('first');
    """,
    """
    ALTER TABLE people RENAME TO users;
    ALTER TABLE texts RENAME TO search;
    ALTER TABLE teams ADD COLUMN plan TEXT NOT NULL DEFAULT "Free" COLLATE NOCASE;
    ALTER TABLE users ADD COLUMN team REFERENCES teams ON DELETE CASCADE;
    ALTER TABLE users ADD COLUMN age INTEGER CHECK (age > 0);
    CREATE INDEX by_age ON users (age);
    CREATE VIEW adults AS SELECT id FROM users WHERE age >= 18;
    CREATE TRIGGER leaves AFTER DELETE ON users BEGIN DELETE FROM search; END;
    INSERT INTO search VALUES ('second');
    UPDATE users SET age = 20 + id;
    PRAGMA user_version = 2;
    """,
)
SQUASH = """
    create table if not exists "Teams" (
        `id` integer primary key autoincrement, -- A comment.
        [title] text,
        plan text not null default 'Free' collate nocase,
        unique(title)
    );
    CREATE TABLE main.users (id INTEGER PRIMARY KEY, at DEFAULT CURRENT_TIMESTAMP, token,
        team REFERENCES "teams" ON DELETE CASCADE, age INTEGER CHECK (age>0));
    CREATE VIRTUAL TABLE IF NOT EXISTS search USING fts5(text);
    CREATE INDEX IF NOT EXISTS by_age ON users (age);
    CREATE VIEW IF NOT EXISTS adults AS SELECT id FROM users WHERE age >= 18;
    CREATE TRIGGER IF NOT EXISTS leaves AFTER DELETE ON users BEGIN DELETE FROM search; END;
    INSERT INTO users (id, token, age) VALUES (2, hex(randomblob(8)), 22);
    INSERT INTO users (id, at, token, age) VALUES (1, '2020-01-01 00:00:00', 'AB', 21);
    INSERT INTO teams (id, title) VALUES (2, 'guests'), (1, 'staff');
    INSERT INTO search VALUES ('first'), ('second');
    PRAGMA user_version = 2;
"""


def error_of(old: Plan, new: Plan) -> str:
    """Rehearse the push of ``new``, whose first migration replaces all of ``old``."""
    plan = Plan(plans.numbered(new.migrations, old.last))
    task = Task(plan, runs=True, pushed=plan.names, replaced=[*old.migrations])
    return Rehearsal(task, LIMITS).run("", []).error


def test_squash_may_be_written_differently_and_be_followed_by_changes() -> None:
    assert error_of(OLD, numbered(SQUASH, "DROP VIEW adults; DELETE FROM users")) == ""


@pytest.mark.parametrize(
    ("text", "changed", "error"),
    [
        ("[title] text", "title blob", "`blob , plan text not null default 'Free'` instead of"),
        ("'Free'", "'free'", "in the table teams"),
        ("'Free'", '"free"', "in the table teams"),
        ("not null", "", "in the table teams"),
        ("collate nocase", "", "in the table teams"),
        ("age>0", "age>1", "in the table users"),
        ("ON DELETE CASCADE", "", "in the table users"),
        ("at DEFAULT CURRENT_TIMESTAMP, token", "token, at DEFAULT CURRENT_TIMESTAMP", "`token ,"),
        ("age>0)", "age>0), extra", "has an extra column extra in the table users"),
        ("CREATE INDEX", "CREATE UNIQUE INDEX", "in the index by_age"),
        ("CREATE INDEX", "-- CREATE INDEX", "lacks the index by_age"),
        (">= 18", "> 18", "in the view adults"),
        ("AFTER DELETE", "BEFORE DELETE", "in the trigger leaves"),
        ("user_version = 2", "user_version = 1", "1 instead of 2 as PRAGMA user_version"),
        ("(1, 'staff')", "(1, 'staff'), (3, 'new')", "3 instead of 2 rows in teams"),
        ("(2, 'guests'), (1, 'staff')", "(1, 'guests'), (2, 'staff')", "the rows of teams"),
        ("'AB', 21", "'AB', 20", "other values in the rows of users"),
        ("'AB'", "NULL", "other values in the rows of users"),
        ("'second'", "'third'", "other values in the rows of search"),
        ("PRAGMA", "UPDATE sqlite_sequence SET seq = 9; PRAGMA", "counter of teams"),
    ],
)
def test_squash_with_another_result_is_rejected(text: str, changed: str, error: str) -> None:
    assert error in error_of(OLD, numbered(SQUASH.replace(text, changed)))


@pytest.mark.parametrize("tool", TOOLS)
def test_tables_of_the_tools_are_not_compared(tool: str) -> None:
    old = of(tool)
    statements = [sql for migration in old.migrations for sql in migration.statements]
    assert error_of(old, numbered(";".join(statements))) == ""
    squash = replace(old.migrations[0], checksum="", statements=tuple(statements))
    assert error_of(old, Plan((squash,))) == ""


def test_random_choice_of_rows_is_the_same_for_the_squash() -> None:
    table = "CREATE TABLE t AS SELECT value FROM json_each('[1, 2, 3, 4, 5, 6, 7, 8, 9]');"
    choice = "DELETE FROM t WHERE random() % 2"
    assert error_of(numbered(table, choice), numbered(table + choice)) == ""


def test_squash_may_replace_migrations_that_no_longer_run() -> None:
    table = "CREATE TABLE t AS SELECT 'a' AS name;"
    assert error_of(numbered(table, "UPDATE t SET name = slug(name)"), numbered(table)) == ""
