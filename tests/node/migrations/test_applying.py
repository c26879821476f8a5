"""The folders that the real tools have written (``generate.sh``), and one migration on one database.

The expected database is the one that the tool itself has made, or plain SQLite."""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from runtime.common.sql import lexer
from runtime.common.sql.messages import Outcome, Request, Statement
from runtime.common.tasks.migrations import Task
from runtime.sandbox.files import import_build
from runtime.sandbox.migrations.rehearsal import Rehearsal
from tests.common.pages.replica import LIMITS, Replica, replica_with_sandbox
from tests.node.migrations.sandbox import (
    DATABASE,
    FOLDERS,
    TOOLS,
    migrate,
    numbered,
    of,
    plan_of,
    ran,
    record,
    rehearsed,
    rejected,
    rows,
    run,
    script,
)

UNMARKED = ("golang-migrate", "sqlx")
"""The tools that cannot be recognized from their files. The table of such a tool is kept only where
it exists."""
ROWS = """INSERT INTO users VALUES (1, 'a@x'), (2, 'b@x');
    INSERT INTO orders VALUES (10, 1, 5), (11, 2, 6)"""
MIGRATED_ORDERS = [(10, 1, 6), (11, 2, 7)]
TABLES = """CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT);
    CREATE TABLE orders (id INTEGER PRIMARY KEY, user_id REFERENCES users ON DELETE CASCADE, cents)"""
NEW_USERS = """DROP TABLE IF EXISTS main.users; CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT);
    INSERT INTO users (email) VALUES ('c@x'), ('d@x')"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "db.sqlite"


def error(outcome: Outcome) -> str:
    assert outcome.error is not None
    return outcome.error.detail


def as_the_tool_sees_it(file: Path) -> list[Any]:
    """The schema, and the tool's own rows without their times and random ids."""
    own = {
        "__drizzle_migrations": "*",
        "_prisma_migrations": "checksum, migration_name, finished_at NOT NULL, rolled_back_at, logs",
        "schema_migrations": "*",
        "alembic_version": "*",
        "goose_db_version": "id, version_id, is_applied",
        "d1_migrations": "id, name",
        "_sqlx_migrations": "version, description, success, checksum",
        "__diesel_schema_migrations": "version",
    }
    schema = rows(file, "SELECT name, sql FROM sqlite_schema")
    (table,) = own.keys() & dict(schema)
    if "applied_at TEXT" in dict(schema)[table]:  # Drizzle 1
        own[table] = "id, hash, created_at, name"
    definitions = sorted(
        (name, [*map(lexer.unquoted, lexer.tokens(sql or ""))]) for name, sql in schema
    )
    return [definitions, rows(file, f"SELECT {own[table]} FROM {table} ORDER BY rowid")]


def by_the_tool(tool: str, directory: Path) -> list[Any]:
    script(directory / "theirs", (FOLDERS / f"{tool}.last.sql").read_text())
    return as_the_tool_sees_it(directory / "theirs")


@pytest.mark.parametrize("tool", TOOLS)
def test_migration_folder_gives_the_same_database_as_its_tool_and_keeps_child_rows(
    tool: str, file: Path
) -> None:
    assert ran(file, of(tool), 1) == 1
    script(file, ROWS)
    assert (ran(file, of(tool)), ran(file, of(tool))) == (2, 0)
    assert rows(file, "SELECT * FROM orders") == MIGRATED_ORDERS
    if tool not in UNMARKED:
        assert as_the_tool_sees_it(file) == by_the_tool(tool, file.parent)


@pytest.mark.parametrize("tool", TOOLS)
def test_migration_that_the_tool_has_applied_is_not_applied_again(
    tool: str, tmp_path: Path
) -> None:
    for stage, runs, orders in (
        ("first", 2, MIGRATED_ORDERS),
        ("last", 0, [(10, 1, 5), (11, 2, 6)]),
    ):
        file = tmp_path / stage
        script(file, (FOLDERS / f"{tool}.{stage}.sql").read_text(), ROWS)
        assert rehearsed(file, of(tool), runs=False).number == 3 - runs, "the status counts them"
        assert ran(file, of(tool)) == runs
        assert rows(file, "SELECT * FROM orders") == orders
    assert as_the_tool_sees_it(tmp_path / "first") == by_the_tool(tool, tmp_path)


@pytest.mark.parametrize("tool", TOOLS)
def test_a_baseline_adopts_tables_without_a_record_and_creates_those_of_a_new_database(
    tool: str, file: Path
) -> None:
    first = of(tool).migrations[0]
    script(file, ";".join(first.statements), ROWS)
    assert "no record of the first migration" in rejected(file, of(tool))
    assert ran(file, of(tool, baseline=first.name)) == 2
    if tool not in UNMARKED:
        assert as_the_tool_sees_it(file) == by_the_tool(tool, file.parent)
    assert ran(file.with_name("new"), of(tool, baseline=first.name)) == 3


def test_a_baseline_does_not_override_the_record_of_the_tool(file: Path) -> None:
    script(file, (FOLDERS / "dbmate.first.sql").read_text())
    assert ran(file, of("dbmate", of("dbmate").names[2])) == 2


@pytest.mark.parametrize(
    ("tool", "damage", "said"),
    [
        ("prisma", "UPDATE _prisma_migrations SET finished_at = NULL", "prisma migrate resolve"),
        ("prisma", "UPDATE _prisma_migrations SET rolled_back_at = 1", "no record of the first"),
        ("alembic", "UPDATE alembic_version SET version_num = 'f00'", "revision f00, which is not"),
        ("golang-migrate", "UPDATE schema_migrations SET dirty = 1", "version 1, which is dirty"),
        ("golang-migrate", "UPDATE schema_migrations SET version = 77", "77, which is not in the"),
        ("sqlx", "UPDATE _sqlx_migrations SET success = 0", "20260101000000 in part"),
        ("sqlx", "UPDATE _sqlx_migrations SET checksum = x'00'", "another text"),
        ("goose", "INSERT INTO goose_db_version VALUES (9, 1, 0, 0)", "no record of the first"),
        ("diesel", "DELETE FROM __diesel_schema_migrations", "no record of the first"),
        ("wrangler", "UPDATE d1_migrations SET name = 'other.sql'", "no record of the first"),
    ],
)
def test_a_failed_or_reverted_migration_of_a_tool_does_not_count(
    tool: str, damage: str, said: str, file: Path
) -> None:
    script(file, (FOLDERS / f"{tool}.first.sql").read_text(), damage)
    assert said in rejected(file, of(tool))
    assert said in rehearsed(file, of(tool), runs=False).error


RENAMES = {
    "dbmate": "schema_migrations SET version = '77'",
    "diesel": "__diesel_schema_migrations SET version = '77'",
    "drizzle": "__drizzle_migrations SET hash = '77', created_at = 77",
    "drizzle-1": "__drizzle_migrations SET name = '77'",
    "goose": "goose_db_version SET version_id = 77",
    "prisma": "_prisma_migrations SET migration_name = '77'",
    "sqlx": "_sqlx_migrations SET version = 77",
    "wrangler": "d1_migrations SET name = '77'",
}


@pytest.mark.parametrize("tool", RENAMES)
def test_migration_that_the_tool_has_applied_under_another_name_does_not_run(
    tool: str, file: Path
) -> None:
    table = RENAMES[tool].split()[0]
    rename = f"UPDATE {RENAMES[tool]} WHERE rowid = (SELECT max(rowid) FROM {table})"
    script(file, (FOLDERS / f"{tool}.last.sql").read_text(), rename)
    plan = of(tool)
    assert f"{table} lists 77, which is not in the folder" in rejected(file, plan)
    # The row does not matter as long as nothing has to run.
    assert ran(file, replace(plan, migrations=plan.migrations[:2])) == 0


def test_baseline_replaces_a_tools_table_from_before_a_squash(file: Path) -> None:
    script(file, (FOLDERS / "dbmate.first.sql").read_text(), f"UPDATE {RENAMES['dbmate']}")
    plan = of("dbmate", of("dbmate").names[0])
    assert (ran(file, plan, 2), ran(file, plan)) == (1, 1)


def test_migration_that_goose_has_skipped_does_not_run(file: Path) -> None:
    gap = "INSERT INTO goose_db_version (version_id, is_applied) VALUES (3, 1)"
    script(file, (FOLDERS / "goose.first.sql").read_text(), gap)
    assert "lists 00003_trigger, but not 00002_email_is_required" in rejected(file, of("goose"))


def test_migration_that_goose_has_rolled_back_runs_again(file: Path) -> None:
    rolled_back = "INSERT INTO goose_db_version (version_id, is_applied) VALUES (2, 1), (2, 0)"
    rolled_back += ", (77, 1), (77, 0)"  # and its file was deleted
    script(file, (FOLDERS / "goose.first.sql").read_text(), rolled_back)
    assert ran(file, of("goose")) == 2


def test_records_that_contradict_each_other_are_an_error(file: Path) -> None:
    ran(file, of("goose"), 2)
    script(file, "DROP INDEX users_email; DELETE FROM goose_db_version WHERE version_id = 2")
    assert "goose_db_version does not list it" in rejected(file, of("goose"))


def test_wranglers_table_counts_for_a_folder_of_drizzle(file: Path) -> None:
    renamed = "UPDATE d1_migrations SET name = '0000_tables.sql'"
    script(file, (FOLDERS / "wrangler.first.sql").read_text(), renamed)
    assert ran(file, of("drizzle")) == 2
    assert rows(file, "SELECT count(*) FROM d1_migrations") == [(3,)]


def test_table_of_drizzle_0_counts_for_a_folder_of_drizzle_1(file: Path) -> None:
    """``drizzle-kit up`` names each folder by the time in the journal, without milliseconds."""
    script(file, (FOLDERS / "drizzle.first.sql").read_text())
    ((name,),) = rows(
        file,
        "SELECT strftime('%Y%m%d%H%M%S', created_at / 1000, 'unixepoch') FROM __drizzle_migrations",
    )
    files = {
        f"{name}_tables/migration.sql": TABLES,
        f"{name}_tables/snapshot.json": "",
        "29990101000000_more/migration.sql": "CREATE TABLE more (x)",
    }
    assert ran(file, plan_of(files)) == 1
    assert rows(file, "SELECT count(*) FROM __drizzle_migrations") == [(2,)]


def test_the_branches_of_alembic_are_adopted_in_any_order(file: Path) -> None:
    steps = (("", "a"), ("a", "b"), ("a", "c"), ("b, c", "d"))
    text = "CREATE TABLE alembic_version (version_num PRIMARY KEY);\n" + "".join(
        f"-- Running upgrade {old} -> {new}\nCREATE TABLE {new} (x);\n" for old, new in steps
    )
    script(file, text.partition(";")[0], "INSERT INTO alembic_version VALUES ('c')")
    plan = plan_of({"up.sql": text})
    assert ran(file, plan, 3) == 1
    assert sorted(rows(file, "SELECT * FROM alembic_version")) == [("b",), ("c",)]
    assert ran(file, plan) == 1
    assert rows(file, "SELECT * FROM alembic_version") == [("d",)]


@pytest.mark.parametrize("tool", ["drizzle", "prisma", "dbmate", "alembic"])
@pytest.mark.parametrize(
    ("bad", "said"),
    [
        ("(7, NULL)", r"NOT NULL constraint failed: \w+\.email, in the row \(id = 7\)"),
        ("(7, 'b@x')", r"UNIQUE .*: users.email, in the rows \(id = 2\) and \(id = 7\)"),
    ],
)
def test_failed_migration_names_the_offending_row_and_changes_nothing(
    tool: str, bad: str, said: str, file: Path
) -> None:
    plan = of(tool)
    ran(file, plan, 1)
    script(file, ROWS, f"INSERT INTO users VALUES {bad}, (8, 'c@x')")
    assert re.match(rf"migration {plan.names[1]}: {said} \(statement \d+: ", rejected(file, plan))


@pytest.mark.parametrize(
    ("sql", "said"),
    [
        ("DELETE FROM users WHERE id = 2", "the row (id = 11) of orders has no parent in users"),
        ("DROP TABLE users", "the row (id = 10) of orders has no parent in users (2 in all"),
        (NEW_USERS, "of orders has no parent in users (2 in all; a new row could adopt them"),
        ("CREATE TABLE t (e REFERENCES users (email))", "foreign key mismatch"),
        ("UPDATE orders SET id = 11", "orders.id, in the row (id = 10)"),
        ("UPDATE OR ABORT main.orders SET id = 11", "orders.id, in the row (id = 10)"),
        ("INSERT OR ROLLBACK INTO users VALUES (1, '')", "UNIQUE constraint failed: users.id"),
        ("INSERT OR FAIL INTO users VALUES (5, ''), (1, '')", "UNIQUE constraint failed"),
        (
            "CREATE UNIQUE INDEX i ON users (substr(email, 2) DESC) WHERE id > 0",
            "in the rows (id = 1) and (id = 2)",
        ),
        ("SAVEPOINT s; RELEASE s; SELECT nothing_at_all()", "no such function"),
    ],
)
def test_a_migration_that_fails_late_changes_nothing(sql: str, said: str, file: Path) -> None:
    plan = numbered(f"{TABLES}; {ROWS}", f"CREATE TABLE early (x); COMMIT; {sql}")
    ran(file, plan, 1)
    assert said in rejected(file, plan)


@pytest.mark.parametrize(
    "sql",
    [
        f"PRAGMA foreign_keys = OFF; {NEW_USERS}",
        f"DELETE FROM orders; {NEW_USERS}",
        # A dump has its tables in any order.
        (
            "CREATE TABLE a (b REFERENCES b); INSERT INTO a VALUES (1); DROP TABLE IF EXISTS b; "
            "CREATE TABLE b (id INTEGER PRIMARY KEY); INSERT INTO b VALUES (1)"
        ),
    ],
)
def test_a_migration_may_insert_parents_after_a_drop(sql: str, file: Path) -> None:
    ran(file, numbered(f"{TABLES}; {ROWS}", sql), 2)
    assert rows(file, "PRAGMA foreign_key_check") == []


@pytest.mark.parametrize(
    "sql",
    [
        # drizzle-kit writes this for a new column, and SQLite would store the text "nick".
        'CREATE TABLE __new_u (nick); INSERT INTO `__new_u`("nick") SELECT "nick" FROM users',
        'CREATE INDEX nicks ON users ("nick")',
        'CREATE VIEW nicks AS SELECT "nick" FROM users',
    ],
)
def test_push_is_rejected_for_a_missing_column_in_double_quotes(sql: str) -> None:
    plan = numbered(TABLES, sql)
    finding = Rehearsal(Task(plan, runs=True, pushed=plan.names[1:]), LIMITS).run("", [])
    assert 'no such column: "nick" - should this be a string literal in single' in finding.error


@pytest.mark.parametrize("first", [0, 1], ids=["new database", "database that is behind"])
def test_stored_migration_keeps_its_strings_in_double_quotes(file: Path, first: int) -> None:
    strings = """CREATE TABLE plans (name CHECK (name <> "none"));
        CREATE VIEW emails AS SELECT email, "user" AS role FROM users;
        PRAGMA foreign_keys = ON; UPDATE users SET email = "hidden" WHERE id = 1"""
    plan = numbered(f"{TABLES}; {ROWS}", strings, "ALTER TABLE users RENAME TO people")
    pushed = Task(plan, runs=True, pushed=plan.names[2:])
    assert Rehearsal(pushed, LIMITS).run("", []).error == ""
    if first:
        ran(file, plan, first)
    ran(file, plan)
    assert rows(file, "SELECT * FROM emails") == [("hidden", "user"), ("b@x", "user")]


def test_stored_migration_fails_on_a_database_that_lacks_its_column(file: Path) -> None:
    plan = numbered(
        f"{TABLES}; {ROWS}",
        'UPDATE users SET email = "hidden"; DELETE FROM orders WHERE "cents" IS NULL OR "cents" > 9',
    )
    ran(file, plan, 1)
    script(file, "ALTER TABLE orders DROP cents")
    assert 'no such column: "cents"' in rejected(file, plan)


def test_stored_migration_does_not_fill_a_column_with_its_name(file: Path) -> None:
    rebuild = (
        'CREATE TABLE new (id, nick); INSERT INTO new (id, `nick`) SELECT id, "nick" FROM users'
    )
    plan = numbered(TABLES, rebuild)
    assert ran(file.with_name("without rows"), plan) == 2
    ran(file, plan, 1)
    script(file, ROWS)
    assert 'no such column: "nick"' in rejected(file, plan)
    assert ran(file, numbered(TABLES, rebuild.replace('"nick"', '"anonymous"'))) == 1


SWEEP = """CREATE TRIGGER sweep AFTER INSERT ON orders BEGIN
    DELETE FROM "users" WHERE "email" NOT NULL; END"""


@pytest.mark.parametrize(
    ("pushed", "message"),
    [
        (
            "DROP TABLE users; CREATE TABLE users (id PRIMARY KEY)",
            '"email", which is needed by the trigger sweep',
        ),
        (
            'CREATE VIEW later AS SELECT "total" FROM sums; CREATE TABLE sums (id)',
            '"total", which is needed by the view later',
        ),
        ("DROP TABLE users; CREATE TABLE users (id PRIMARY KEY, email)", ""),
    ],
)
def test_push_is_rejected_if_it_turns_a_name_of_a_stored_definition_into_a_string(
    pushed: str, message: str
) -> None:
    old_string = 'CREATE VIEW roles AS SELECT "user" FROM orders'
    plan = numbered(f"{TABLES}; {SWEEP}; {old_string}", pushed)
    finding = Rehearsal(Task(plan, runs=True, pushed=plan.names[1:]), LIMITS).run("", [])
    assert finding.error.partition("no such column: ")[2] == message
    assert bool(finding.error) == bool(message)


def test_client_does_not_get_the_cached_statement_of_a_stored_migration(file: Path) -> None:
    update = 'UPDATE users SET email = "hidden"'
    plan = numbered(TABLES, update)
    ran(file, plan, 1)
    outcome = run(file, [plan.statement(2, DATABASE), Statement(update, "update")])
    assert 'no such column: "hidden"' in error(outcome)


def test_rows_that_had_no_parent_before_do_not_stop_a_migration(file: Path) -> None:
    plan = numbered(TABLES, "ALTER TABLE orders ADD note", "DELETE FROM users WHERE id = 2")
    ran(file, plan, 1)
    script(file, ROWS, "INSERT INTO orders VALUES (3, 99, 0)")
    assert "the row (id = 11)" in error(migrate(file, plan))
    assert rehearsed(file, plan, runs=False).number == 2


ROLES = """CREATE TABLE roles (id INTEGER PRIMARY KEY, name);
    CREATE TABLE grants (who, role REFERENCES roles ON DELETE CASCADE ON UPDATE CASCADE);
    INSERT INTO roles (name) VALUES ('admin'), ('guest'); INSERT INTO grants VALUES ('eve', 2);"""
NEW_ROLE = "DELETE FROM roles WHERE name = 'guest'; INSERT INTO roles (name) VALUES ('owner');"
SWAP = "UPDATE roles SET id = id + 2; UPDATE roles SET id = 5 - id;"
GRANTS = "SELECT who, name FROM grants LEFT JOIN roles ON id = role"


@pytest.mark.parametrize(
    "change",
    [
        *(f"PRAGMA foreign_keys = {on}; {sql}" for on in ("ON", "OFF") for sql in (NEW_ROLE, SWAP)),
        f"PRAGMA foreign_keys = 1; BEGIN; PRAGMA foreign_keys = OFF; {NEW_ROLE} COMMIT;",
        "DELETE FROM roles WHERE id = 2; DELETE FROM grants WHERE role = 2;",
        "DELETE FROM roles WHERE id = 1; UPDATE roles SET name = 'visitor';",
    ],
)
def test_foreign_keys_act_as_in_sqlite(change: str, file: Path) -> None:
    assert ran(file, numbered(ROLES, change)) == 2
    script(plain := file.with_name("plain"), ROLES, change)
    assert rows(file, GRANTS) == rows(plain, GRANTS)


@pytest.mark.parametrize("change", [NEW_ROLE, SWAP, "REPLACE INTO roles VALUES (2, 'owner')"])
def test_migration_that_depends_on_the_default_of_foreign_keys_is_rejected(
    change: str, file: Path
) -> None:
    ran(file, plan := numbered(ROLES, change), 1)
    assert "rows of grants only if foreign keys are on" in rejected(file, plan)


@pytest.mark.parametrize(
    "first", ["PRAGMA foreign_keys = ON", "ALTER TABLE orders ALTER COLUMN cents TO cents INT"]
)
def test_rebuild_keeps_child_rows_after_foreign_keys_were_on(first: str, file: Path) -> None:
    rebuild = """CREATE TABLE u (id INTEGER PRIMARY KEY, email TEXT);
        INSERT INTO u SELECT * FROM users; DROP TABLE users; ALTER TABLE u RENAME TO users"""
    ran(file, numbered(f"{TABLES}; {ROWS}", f"{first}; {rebuild}"))
    assert rows(file, "SELECT count(*) FROM orders") == [(2,)]


def test_old_migration_may_call_an_application_function_if_no_row_needs_it(file: Path) -> None:
    texts = TABLES, "UPDATE users SET email = normalize(email, region())", "CREATE TABLE more (x)"
    assert "no such function" in error(migrate(file.with_name("no baseline"), numbered(*texts)))
    assert ran(file.with_name("new"), numbered(*texts, baseline="2")) == 3
    script(file, TABLES, ROWS)
    assert ran(file, numbered(*texts, baseline="2")) == 1
    seeded = numbered(f"{TABLES}; {ROWS}", *texts[1:], baseline="2")
    assert "a row needs it" in error(migrate(file.with_name("seeded"), seeded))


def test_a_migration_that_differs_from_the_recorded_one_is_an_error(file: Path) -> None:
    ran(file, numbered("CREATE TABLE a (x)"))
    other = numbered("CREATE TABLE b (x)", "CREATE TABLE c (x)")
    assert "has other statements there" in rejected(file, other)
    within = [Statement("BEGIN", "begin"), other.statement(2, DATABASE)]
    assert "another transaction" in error(run(file, within))


def test_a_client_can_neither_forge_nor_change_the_record(file: Path) -> None:
    def client(sql: str) -> Outcome:
        return run(file, [Statement(sql, lexer.verb(sql))])

    ran(file, plan := numbered(TABLES, "CREATE TABLE more (x)"), 1)
    before = record(file)
    assert rows(file, "SELECT name FROM sqlite_schema") == [("users",), ("orders",)]
    assert "no such table" in error(client("DELETE FROM migrations"))
    assert client("CREATE TABLE migrations AS SELECT '2' AS name, 2 AS number").error is None
    assert "syntax error" in error(client(lexer.MIGRATE))
    assert (record(file), ran(file, plan)) == (before, 1)


@pytest.mark.parametrize("sql", ["CREATE TABLE more (x)", "SELECT 'changes no page'"])
def test_migration_is_not_recorded_if_its_change_set_is_lost(sql: str, file: Path) -> None:
    ran(file, plan := numbered(TABLES, sql), 1)
    migration = Request([plan.statement(2, DATABASE)], seconds=60)
    needs_it = Request([Statement("SELECT 1", "select")], seconds=60, schema=(2, ""))
    with replica_with_sandbox(file) as (replica, sandbox):
        recorded = "SELECT max(number) FROM migrations"
        assert sandbox.prepare(migration).changes is not None
        assert replica.db.execute(recorded).get == 1
        # The connection that has run the migration must not remember it either.
        assert sandbox.prepare(needs_it).outcomes[0].behind
        assert b'"rows_affected":1' in sandbox.write(migration).outcomes[0].results[0].counts
        assert replica.db.execute(recorded).get == 2
        assert sandbox.prepare(needs_it).outcomes[0].error is None


def test_an_exported_and_imported_database_keeps_its_migrations(file: Path) -> None:
    ran(file, plan := numbered(TABLES))
    with closing(Replica(file)) as replica:
        exported = replica.export(file.with_name("exported"))
    import_build.build(exported, built := file.with_name("built"))
    assert (record(built), rehearsed(built, plan, runs=False).recorded) == (record(file), 1)


def test_a_migration_leaves_no_setting_and_no_temporary_table_behind(file: Path) -> None:
    leaves = "PRAGMA legacy_alter_table = ON; CREATE TEMP TABLE t (x)"
    plan = numbered(f"{TABLES}; {ROWS}; {leaves}", f"ALTER TABLE users RENAME TO u; {leaves}")
    delete = Statement("DELETE FROM u WHERE id = 1", "delete")
    assert run(file, [plan.statement(2, DATABASE), delete]).error is None
    assert rows(file, "SELECT id FROM orders") == [(11,)]


@pytest.mark.parametrize("first", ["PRAGMA journal_mode = WAL", "DROP TABLE IF EXISTS old"])
def test_first_migration_may_write_no_page(tmp_path: Path, first: str) -> None:
    file, plan = tmp_path / "new", numbered(first, "CREATE TABLE t (n)")
    assert [ran(file, plan, 1), ran(file, plan), ran(file, plan)] == [1, 1, 0]
