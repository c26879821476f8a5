"""A name in double quotes is a name. libSQL's embedded engine says what a new statement gives, and
plain SQLite what a stored definition gives."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw
import libsql
import pytest
from msgspec.structs import replace

from runtime.common.sql import lexer
from runtime.common.sql.messages import Form, Outcome, Request, Statement
from runtime.sandbox.files import import_build
from runtime.sandbox.session import quoted_names
from tests.common.pages.replica import LIMITS, Sandbox, replica_with_sandbox, request, stored
from tests.common.sql import hrana
from tests.common.sql.database import Database, Problem, Session
from tests.launcher import blocking_cluster

USERS = [
    'CREATE TABLE "users" ("id" INTEGER PRIMARY KEY, "name" TEXT, "a""b`c")',
    "INSERT INTO users VALUES (1, 'Ada', 7), (2, 'Bo', 8)",
    "CREATE TABLE log (entry)",
]
DELETE = 'delete from "users" where "deleted_at" is not null'
MISSING = 'no such column: "{}" - should this be a string literal in single-quotes?'

TEMPLATES = [
    "SELECT {}, id FROM users",
    "SELECT count({}) FROM users",
    "SELECT id FROM users WHERE {} IS NOT NULL",
    "SELECT id FROM users ORDER BY {} DESC",
    "SELECT count(*) FROM users GROUP BY {}",
    "SELECT count(*) FROM users GROUP BY id HAVING {} > 0",
    "SELECT sum(id) OVER (PARTITION BY {}) FROM users",
    "SELECT (SELECT {} FROM log) FROM users",
    "SELECT {} FROM (SELECT id, name AS role FROM users)",
    "SELECT id FROM users LEFT JOIN (SELECT 1 AS one) ON one = {}",
    "SELECT {0} FROM users UNION SELECT 1 ORDER BY {0}",
    "SELECT json_extract('[1]', '$[0]'), {} FROM users /* \"x\" */ WHERE '\"y\"' <> ''",
    "SELECT 1 AS role FROM users WHERE {} = 1",
    "WITH u AS (SELECT {} FROM users) SELECT * FROM u",
    "VALUES ({})",
    "INSERT INTO log VALUES ({})",
    "INSERT INTO log SELECT {} FROM users",
    "INSERT INTO users (id) VALUES (1) ON CONFLICT ({}) DO NOTHING",
    "INSERT INTO users (id) VALUES (1) ON CONFLICT DO UPDATE SET name = {}",
    "INSERT INTO users (id) VALUES (3) RETURNING {}",
    "UPDATE users SET name = {}",
    "UPDATE users SET name = 'x' WHERE {} <> 'y'",
    "DELETE FROM users WHERE {} IS NOT NULL",
    "CREATE TABLE t AS SELECT {} FROM users",
    "CREATE TABLE t (id, name, CHECK ({} <> ''))",
    "CREATE TABLE t (id, name, g AS ({} || ''))",
    "CREATE TABLE t (id, name, UNIQUE ({}))",
    "CREATE TABLE t (id, name DEFAULT {})",
    "CREATE INDEX i ON users ({})",
    "CREATE UNIQUE INDEX i ON users (id) WHERE {} IS NULL",
    "ALTER TABLE users ADD more CHECK (more <> {})",
]
NAMES = ['"id"', '"NAME"', '"a""b`c"', '"rowid"', '"users"."name"', '"role"', '"true"', '""']


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
    """A connection that has not changed the schema, after which it would use its cache less."""
    with replica_with_sandbox(stored(tmp_path / "db", *USERS)) as (_, sandbox):
        yield sandbox


def outcome_of(sandbox: Sandbox, *texts: str) -> Outcome:
    return sandbox.write(request(*texts)).outcomes[0]


def error_of(sandbox: Sandbox, *texts: str) -> str:
    error = outcome_of(sandbox, *texts).error
    return error.detail if error else ""


def rows_of(sandbox: Sandbox, *texts: str) -> list[tuple[Any, ...]]:
    outcome = outcome_of(sandbox, *texts)
    assert outcome.error is None
    return [*map(tuple, json.loads(outcome.results[-1].json()).get("rows", []))]


def embedded() -> Any:
    connection = libsql.connect(":memory:", isolation_level=None)
    for sql in USERS:
        connection.execute(sql)
    return connection


@pytest.mark.parametrize("template", TEMPLATES)
def test_statement_agrees_with_libsql(sandbox: Sandbox, template: str) -> None:
    tables = "SELECT id, name FROM users UNION ALL SELECT entry, 0 FROM log"
    for sql in map(template.format, NAMES):
        oracle = embedded()
        try:
            wanted = oracle.execute(sql).fetchall() or []
        except ValueError as error:
            is_missing = "no such column" in str(error)
            # Twice, because the second attempt may find the statement in a cache.
            for found in (error_of(sandbox, sql), error_of(sandbox, sql)):
                assert found, sql
                assert ("no such column" in found) == is_missing, sql
        else:
            outcome = outcome_of(sandbox, "BEGIN", sql, tables, "ROLLBACK")
            assert outcome.error is None, sql
            rows = [json.loads(result.json()).get("rows", []) for result in outcome.results[1:3]]
            assert [*map(tuple, rows[0])] == wanted, sql
            assert [*map(tuple, rows[1])] == oracle.execute(tables).fetchall(), sql


def test_error_names_the_column_and_mentions_single_quotes(sandbox: Sandbox) -> None:
    assert error_of(sandbox, DELETE) == MISSING.format("deleted_at")
    assert rows_of(sandbox, "SELECT count(*) FROM users") == [(2,)]
    described = sandbox.write(Request([Statement(DELETE, lexer.DESCRIBE)], Form(), seconds=60))
    assert described.outcomes[0].error == outcome_of(sandbox, DELETE).error


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_name_is_checked_when_sqlite_cuts_its_warning_within_a_character(sandbox: Sandbox) -> None:
    for length in range(600, 720):
        name = "x" * (length % 2) + "я" * (length // 2)
        assert error_of(sandbox, f'SELECT "{name}"').startswith("no such column")


def test_statement_with_wrong_arguments_is_not_cached_unchecked(sandbox: Sandbox) -> None:
    for args in ([], [1]):
        statement = Statement('SELECT "role" FROM users WHERE id = ?', "select", args)
        error = sandbox.write(Request([statement], seconds=60)).outcomes[0].error
    assert error is not None
    assert error.detail == MISSING.format("role")


@pytest.mark.parametrize(
    "script",
    [
        ["ALTER TABLE users ADD role", DELETE, "ALTER TABLE users DROP role", DELETE],
        ["BEGIN", "ALTER TABLE users ADD role", DELETE, "ROLLBACK", DELETE],
        ["SAVEPOINT s", "ALTER TABLE users ADD role", DELETE, "ROLLBACK TO s", DELETE],
        ["CREATE TEMP TABLE users (role)", DELETE, "DROP TABLE users", DELETE],
    ],
)
def test_cached_statement_is_checked_when_its_column_has_gone(
    sandbox: Sandbox, script: list[str]
) -> None:
    outcome = outcome_of(sandbox, *(sql.replace("deleted_at", "role") for sql in script))
    assert outcome.error is not None
    assert (len(outcome.results), outcome.error.detail) == (len(script) - 1, MISSING.format("role"))


def test_right_statement_is_compiled_once(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(quoted_names, "in_backticks")
    query = 'SELECT "name" FROM "users" JOIN "log" ON "entry" = "name"'
    assert rows_of(sandbox, 'INSERT INTO "log" ("entry") VALUES (\'Bo\')', query) == [("Bo",)]


# New views and triggers.

DEFINITIONS = [
    ('CREATE VIEW "v" AS SELECT {} FROM users', "SELECT * FROM v"),
    ("CREATE VIEW IF NOT EXISTS main.v (c) AS SELECT {} FROM users", "SELECT * FROM v"),
    ("CREATE TEMP VIEW v AS SELECT {} FROM users", "SELECT * FROM v"),
    (
        "CREATE TRIGGER t AFTER INSERT ON log BEGIN DELETE FROM users WHERE {} NOT NULL; END",
        "INSERT INTO log VALUES (1)",
    ),
    (
        (
            'CREATE TRIGGER "on" BEFORE UPDATE OF name ON main."users" '
            "BEGIN INSERT INTO log SELECT {} FROM users; END"
        ),
        "UPDATE users SET name = 'x'",
    ),
    (
        (
            "CREATE TEMP TRIGGER view DELETE ON users WHEN (SELECT {} FROM users) = 'nobody' "
            'BEGIN SELECT RAISE(ABORT, "not allowed"); END'
        ),
        "DELETE FROM users",
    ),
]


@pytest.mark.parametrize(("definition", "use"), DEFINITIONS)
@pytest.mark.parametrize("begin", [[], ["BEGIN", "INSERT INTO log VALUES (0)"]])
def test_new_view_or_trigger_is_checked_when_it_is_created(
    sandbox: Sandbox, definition: str, use: str, begin: list[str]
) -> None:
    wrong = definition.format('"role"')
    oracle = embedded()
    oracle.execute(wrong)
    with pytest.raises(ValueError, match="no such column: role"):
        oracle.execute(use)
    reply = sandbox.write(request(*begin, wrong, use))
    assert reply.outcomes[0].error is not None
    assert (reply.outcomes[0].error.detail, reply.changes) == (MISSING.format("role"), None)

    right = [*begin, definition.format('"name"'), use, *(["COMMIT"] if begin else [])]
    oracle = embedded()
    for sql in right:
        oracle.execute(sql)
    state = (
        "SELECT sql FROM sqlite_schema UNION ALL SELECT sql FROM temp.sqlite_schema "
        "UNION ALL SELECT * FROM log UNION ALL SELECT name FROM users"
    )
    assert rows_of(sandbox, *right, state) == oracle.execute(state).fetchall()


def test_view_is_not_created_if_its_check_cannot_run(tmp_path: Path) -> None:
    """With backticks the view is longer, so only its check fills the database."""
    columns = ",".join(['"no"'] * 1900)
    limits = replace(LIMITS, database_bytes=5 * 4096)
    with replica_with_sandbox(stored(tmp_path / "db", *USERS), limits) as (_, sandbox):
        view = f"CREATE VIEW v AS SELECT {columns} FROM users"
        assert "database.max_size" in error_of(sandbox, view)


def test_another_missing_column_does_not_hide_a_name_in_a_new_trigger(sandbox: Sandbox) -> None:
    trigger = f'CREATE TRIGGER t AFTER INSERT ON log WHEN new."typo" BEGIN {DELETE}; END'
    assert error_of(sandbox, trigger) == "no such column: new.typo"


def test_view_may_be_created_before_its_table(sandbox: Sandbox) -> None:
    early = 'CREATE VIEW v AS SELECT "c" FROM "later"'
    assert rows_of(sandbox, early, "CREATE TABLE later AS SELECT 1 c", "SELECT * FROM v") == [(1,)]


# Stored definitions.

STORED = [
    'CREATE TABLE orders (id INTEGER PRIMARY KEY, state CHECK (state IN ("new", "paid")), note)',
    "CREATE TABLE log (entry)",
    'CREATE INDEX unpaid ON orders (id) WHERE state = "new"',
    'CREATE VIEW IF NOT EXISTS paid AS SELECT id, "yes" AS done FROM orders WHERE state = "paid"',
    'CREATE TRIGGER noted AFTER INSERT ON orders BEGIN INSERT INTO log VALUES ("orders"); END',
    "INSERT INTO orders VALUES (1, 'paid', NULL)",
]


@pytest.fixture
def imported(tmp_path: Path) -> Iterator[tuple[Sandbox, Any]]:
    """An imported database with strings in double quotes, and plain SQLite on the same file."""
    with closing(apsw.Connection(str(tmp_path / "plain"))) as oracle:
        oracle.execute(";".join(STORED))
        import_build.build(tmp_path / "plain", tmp_path / "db")
        with replica_with_sandbox(tmp_path / "db") as (_, sandbox):
            yield sandbox, oracle


def test_stored_definitions_keep_their_strings(imported: tuple[Sandbox, Any]) -> None:
    sandbox, oracle = imported
    for sql in [
        'SELECT "id", "done" || \'!\' FROM "paid"',
        'INSERT INTO "orders" ("state") VALUES (\'new\') RETURNING "id"',
        STORED[3],
        'CREATE VIEW more AS SELECT "done" FROM "paid"',
        'CREATE TRIGGER also AFTER INSERT ON "orders" BEGIN INSERT INTO "log" VALUES (2); END',
        "INSERT INTO orders (state) VALUES ('paid')",
        "VACUUM",
        'ALTER TABLE "orders" RENAME TO "sales"',
        "ALTER TABLE sales ADD total",
        "ALTER TABLE sales DROP note",
        "REINDEX",
        "PRAGMA integrity_check",
        "SELECT * FROM more, log",
    ]:
        assert rows_of(sandbox, sql) == oracle.execute(sql).fetchall(), sql


def test_stored_string_does_not_excuse_the_statement(imported: tuple[Sandbox, Any]) -> None:
    sandbox, _ = imported
    assert error_of(sandbox, 'SELECT "yes" FROM paid') == MISSING.format("yes")
    assert error_of(sandbox, 'INSERT INTO orders (state) VALUES ("new")') == MISSING.format("new")
    assert "CHECK constraint failed" in error_of(sandbox, "UPDATE orders SET state = 'lost'")


def test_alter_column_checks_only_the_new_definition(imported: tuple[Sandbox, Any]) -> None:
    sandbox, _ = imported
    alter = "ALTER TABLE orders ALTER COLUMN note TO note TEXT CHECK ({} <> '')"
    assert error_of(sandbox, alter.format('"remark"')) == MISSING.format("remark")
    assert error_of(sandbox, alter.format('"note"')) == ""
    assert rows_of(sandbox, "INSERT INTO orders VALUES (2, 'new', 'x')", "SELECT * FROM log") == [
        ("orders",),
        ("orders",),
    ]


def test_setting_restores_strings(tmp_path: Path) -> None:
    limits = replace(LIMITS, double_quoted_strings=True)
    with replica_with_sandbox(tmp_path / "db", limits) as (_, sandbox):
        assert error_of(sandbox, *STORED) == ""
        assert rows_of(sandbox, 'SELECT "role", done FROM paid') == [("role", "yes")]


# Through the interfaces of a cluster.


@pytest.mark.real
def test_each_interface_reports_a_missing_column(db: Database) -> None:
    db.run(*USERS)
    select = 'select "id", "role" from "users"'
    for sql, name in ((DELETE, "deleted_at"), (select, "role")):
        for send in (db.run, db.batch, Session(db).run):
            with pytest.raises(Problem) as raised:
                send(sql)
            assert raised.value.type == "sql-error"
            assert raised.value.detail.endswith(MISSING.format(name))
        with pytest.raises(hrana.Failed, match="single-quotes"):
            hrana.Stream(db).run(sql)
    assert db.run("SELECT count(*) FROM users") == [(2,)]


@pytest.mark.real
def test_setting_reaches_the_sandboxes_of_a_node(tmp_path: Path) -> None:
    with (
        blocking_cluster(tmp_path, 1, gateway={"double_quoted_strings": True}) as nodes,
        closing(Database(nodes, "old", nodes[0].key)) as db,
    ):
        assert db.run(*STORED, 'SELECT "role" FROM paid') == [("role",)]
