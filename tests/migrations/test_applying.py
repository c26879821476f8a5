"""The folders that the real tools have written (``generate.sh``), and one migration on one database.

The expected database is the one that the tool itself has made, or plain SQLite."""

from __future__ import annotations

import re
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from runtime.gateway.sandbox import import_build
from runtime.gateway.sql import lexer
from runtime.gateway.sql.messages import Outcome, Statement
from runtime.migrations.folders import FolderError, parse
from tests.migrations.sandbox import FOLDERS, files_of, migrate, numbered, of, run, script

TOOLS = ("drizzle", "prisma", "dbmate", "alembic")
ROWS = """INSERT INTO users VALUES (1, 'a@x'), (2, 'b@x');
    INSERT INTO orders VALUES (10, 1, 5), (11, 2, 6)"""
MIGRATED_ORDERS = [(10, 1, 6), (11, 2, 7)]
TABLES = """CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT);
    CREATE TABLE orders (id INTEGER PRIMARY KEY, user_id REFERENCES users ON DELETE CASCADE, cents)"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "db.sqlite"


def rows(file: Path, sql: str) -> list[Any]:
    with closing(sqlite3.connect(file)) as db:
        return db.execute(sql).fetchall()


def dump(file: Path) -> list[str]:
    with closing(sqlite3.connect(file)) as db:
        return [*db.iterdump()]


def ran(outcome: Outcome) -> list[bool]:
    assert outcome.error is None
    return [b'"rows_affected":1' in result.counts for result in outcome.results]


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
    }
    schema = rows(file, "SELECT name, sql FROM sqlite_schema WHERE name NOT GLOB '_torpor_*'")
    (table,) = own.keys() & dict(schema)
    definitions = sorted((name, [*lexer.tokens(sql or "")]) for name, sql in schema)
    return [definitions, rows(file, f"SELECT {own[table]} FROM {table} ORDER BY rowid")]


def by_the_tool(tool: str, directory: Path) -> list[Any]:
    script(directory / "theirs", (FOLDERS / f"{tool}.last.sql").read_text())
    return as_the_tool_sees_it(directory / "theirs")


@pytest.mark.parametrize("tool", TOOLS)
def test_F458_a_folder_gives_what_its_tool_gives_and_a_rebuild_keeps_child_rows(
    tool: str, file: Path
) -> None:
    assert ran(migrate(file, of(tool)[:1])) == [True]
    script(file, ROWS)
    assert ran(migrate(file, of(tool))) == [False, True, True]
    assert ran(migrate(file, of(tool))) == [False] * 3
    assert rows(file, "SELECT * FROM orders") == MIGRATED_ORDERS
    assert as_the_tool_sees_it(file) == by_the_tool(tool, file.parent)


@pytest.mark.parametrize("tool", TOOLS)
def test_F459_what_the_tool_has_applied_is_not_applied_again(tool: str, tmp_path: Path) -> None:
    for stage, runs, orders in (
        ("first", [False, True, True], MIGRATED_ORDERS),
        ("last", [False] * 3, [(10, 1, 5), (11, 2, 6)]),
    ):
        file = tmp_path / stage
        script(file, (FOLDERS / f"{tool}.{stage}.sql").read_text(), ROWS)
        assert ran(migrate(file, of(tool))) == runs
        assert rows(file, "SELECT * FROM orders") == orders
    assert as_the_tool_sees_it(tmp_path / "first") == by_the_tool(tool, tmp_path)


@pytest.mark.parametrize("tool", TOOLS)
def test_F459_a_baseline_adopts_tables_without_a_record_and_creates_those_of_a_new_database(
    tool: str, file: Path
) -> None:
    script(file, ";".join(of(tool)[0].statements), ROWS)
    assert "already exists" in error(migrate(file, of(tool)))
    migrations = of(tool, baseline=of(tool)[0].name)
    assert ran(migrate(file, migrations)) == [False, True, True]
    assert as_the_tool_sees_it(file) == by_the_tool(tool, file.parent)
    assert ran(migrate(file.with_name("new"), migrations)) == [True] * 3


def test_F459_a_baseline_does_not_override_the_record_of_the_tool(file: Path) -> None:
    script(file, (FOLDERS / "dbmate.first.sql").read_text())
    assert ran(migrate(file, of("dbmate", of("dbmate")[2].name))) == [False, True, True]


@pytest.mark.parametrize(
    ("tool", "damage", "said"),
    [
        ("prisma", "UPDATE _prisma_migrations SET finished_at = NULL", "prisma migrate resolve"),
        ("alembic", "UPDATE alembic_version SET version_num = 'f00'", "revision f00, which is not"),
    ],
)
def test_F459_a_state_that_the_tool_would_stop_at_is_an_error(
    tool: str, damage: str, said: str, file: Path
) -> None:
    script(file, (FOLDERS / f"{tool}.first.sql").read_text(), damage)
    before = dump(file)
    assert said in error(migrate(file, of(tool)))
    assert dump(file) == before


def test_F459_the_branches_of_alembic_are_adopted_in_any_order(file: Path) -> None:
    steps = (("", "a"), ("a", "b"), ("a", "c"), ("b, c", "d"))
    text = "CREATE TABLE alembic_version (version_num PRIMARY KEY);\n" + "".join(
        f"-- Running upgrade {old} -> {new}\nCREATE TABLE {new} (x);\n" for old, new in steps
    )
    script(file, text.partition(";")[0], "INSERT INTO alembic_version VALUES ('c')")
    migrations = parse({"up.sql": text})
    assert ran(migrate(file, migrations[:3])) == [False, True, False]
    assert sorted(rows(file, "SELECT * FROM alembic_version")) == [("b",), ("c",)]
    assert ran(migrate(file, migrations))[-1]
    assert rows(file, "SELECT * FROM alembic_version") == [("d",)]


@pytest.mark.parametrize("tool", TOOLS)
@pytest.mark.parametrize(
    ("bad", "said"),
    [
        ("(7, NULL)", r"NOT NULL constraint failed: \w+\.email, in the row \(id = 7\)"),
        ("(7, 'b@x')", r"UNIQUE .*: users.email, in the rows \(id = 2\) and \(id = 7\)"),
    ],
)
def test_F460_a_failure_names_its_row_and_changes_nothing(
    tool: str, bad: str, said: str, file: Path
) -> None:
    migrate(file, of(tool)[:1])
    script(file, ROWS, f"INSERT INTO users VALUES {bad}, (8, 'c@x')")
    before = dump(file)
    outcome = migrate(file, of(tool))
    assert re.match(rf"migration {of(tool)[1].name}: {said} \(statement \d: ", error(outcome))
    assert (len(outcome.results), dump(file)) == (1, before)


@pytest.mark.parametrize(
    ("sql", "said"),
    [
        ("DELETE FROM users WHERE id = 2", "the row (id = 11) of orders has no parent in users"),
        ("DROP TABLE users", "the row (id = 10) of orders has no parent in users (2 in all"),
        ("CREATE TABLE t (e REFERENCES users (email))", "foreign key mismatch"),
        ("UPDATE orders SET id = 11", "orders.id, in the row (id = 10)"),
        ("INSERT OR ROLLBACK INTO users VALUES (1, '')", "UNIQUE constraint failed: users.id"),
        ("INSERT OR FAIL INTO users VALUES (5, ''), (1, '')", "UNIQUE constraint failed"),
        (
            "CREATE UNIQUE INDEX i ON users (substr(email, 2) DESC) WHERE id > 0",
            "in the rows (id = 1) and (id = 2)",
        ),
        (  # drizzle-kit writes this for a new column, and SQLite would store the text "nick"
            'CREATE TABLE __new_u (nick); INSERT INTO `__new_u`("nick") SELECT "nick" FROM users',
            "no such column",
        ),
        ("DELETE FROM _torpor_migrations", "may not be modified"),
        ("CREATE TABLE _torpor_x (a)", "reserved"),
        ("SAVEPOINT s; RELEASE s; SELECT nothing_at_all()", "no such function"),
    ],
)
def test_F460_a_migration_that_fails_late_changes_nothing(sql: str, said: str, file: Path) -> None:
    migrations = numbered(f"{TABLES}; {ROWS}", f"CREATE TABLE early (x); COMMIT; {sql}")
    migrate(file, migrations[:1])
    before = dump(file)
    assert said in error(migrate(file, migrations))
    assert dump(file) == before


def test_F460_rows_that_had_no_parent_before_do_not_stop_a_migration(file: Path) -> None:
    migrations = numbered(TABLES, "ALTER TABLE orders ADD note", "DELETE FROM users WHERE id = 2")
    migrate(file, migrations[:1])
    script(file, ROWS, "INSERT INTO orders VALUES (3, 99, 0)")
    outcome = migrate(file, migrations)
    assert (len(outcome.results), "the row (id = 11)" in error(outcome)) == (2, True)


def test_F461_a_migration_needs_the_one_before_it_and_the_same_checksum(file: Path) -> None:
    first, second = numbered("CREATE TABLE a (x)", "CREATE TABLE b (x)")
    assert "lacks migration 1" in error(run(file, [second.statement(2)]))
    migrate(file, [first])
    assert "another migration 1" in error(run(file, [second.statement(1)]))
    assert "another transaction" in error(
        run(file, [Statement("BEGIN", "begin"), second.statement(2)])
    )
    assert rows(file, "SELECT number, name FROM _torpor_migrations") == [(1, "1")]


def test_F461_a_client_can_neither_forge_nor_change_the_record(file: Path) -> None:
    def client(sql: str) -> Outcome:
        return run(file, [Statement(sql, lexer.verb(sql))])

    assert "reserved" in error(client("CREATE TABLE _torpor_migrations (number)"))
    migrate(file, numbered(TABLES))
    assert "may not be modified" in error(client("DROP TABLE _torpor_migrations"))
    assert "syntax error" in error(client(lexer.MIGRATE))


def test_F461_an_imported_database_keeps_its_migrations(file: Path) -> None:
    migrate(file, migrations := numbered(TABLES))
    import_build.build(file, built := file.with_name("built"))
    assert rows(built, "SELECT checksum FROM _torpor_migrations") == [(migrations[0].checksum,)]


def test_a_migration_leaves_no_setting_and_no_temporary_table_behind(file: Path) -> None:
    leaves = "PRAGMA legacy_alter_table = ON; CREATE TEMP TABLE t (x)"
    migrations = numbered(f"{TABLES}; {ROWS}; {leaves}", f"ALTER TABLE users RENAME TO u; {leaves}")
    delete = Statement("DELETE FROM u WHERE id = 1", "delete")
    ran(run(file, [migrations[0].statement(1), migrations[1].statement(2), delete]))
    assert rows(file, "SELECT id FROM orders") == [(11,)]


def test_numbered_files_are_ordered_by_their_numbers() -> None:
    names = ["V1__a", "V1.2__b", "2_c.up", "9-d", "10_e"]
    files = dict.fromkeys([*(f"{name}.sql" for name in names), "2_c.down.sql", "README.md"], "")
    assert [one.name for one in parse(files)] == ["V1__a", "V1.2__b", "2_c", "9-d", "10_e"]


def test_a_byte_order_mark_does_not_hide_a_file_of_dbmate() -> None:
    text = "\ufeff-- migrate:up\nCREATE TABLE t (x);\n-- migrate:down\nDROP TABLE t;"
    (one,) = parse({"1_a.sql": text})
    assert [sql for sql in one.statements if "TABLE t" in sql] == ["CREATE TABLE t (x)"]


@pytest.mark.parametrize("tool", TOOLS)
def test_a_checkout_with_other_line_endings_has_the_same_checksums(tool: str) -> None:
    files = {name: text.replace("\n", "\r\n") for name, text in files_of(FOLDERS / tool).items()}
    assert [one.checksum for one in parse(files)] == [one.checksum for one in of(tool)]


JOURNAL = '{"dialect": "%s", "entries": [{"tag": "0000_a", "when": 1}]}'


@pytest.mark.parametrize(
    ("files", "said"),
    [
        ({}, "no migrations"),
        ({"1_a.sql": "", "01_b.sql": ""}, "same number"),
        ({"1_a.sql": "", "seed.sql": ""}, "seed.sql has no number"),
        ({"1_a.sql": "CREATE TABLE t (x);\n-- +goose Down\nDROP TABLE t"}, "undoes it"),
        ({"1_a.sql": "ROLLBACK"}, "cannot have ROLLBACK"),
        ({"1_a.sql": "-- migrate:up", "2_b.sql": "SELECT 1"}, "2_b.sql has to begin with"),
        ({"meta/_journal.json": JOURNAL % "sqlite"}, "not in the folder"),
        ({"meta/_journal.json": JOURNAL % "sqlite", "1.sql": ""}, "not in the journal"),
        ({"meta/_journal.json": JOURNAL % "postgresql"}, "is for postgresql"),
        ({"meta/_journal.json": "<<<<<<< HEAD"}, "malformed"),
        ({"1_a/migration.sql": "", "1_a/snapshot.json": ""}, "drizzle-kit 1"),
        ({"up.sql": "-- Running upgrade a -> b\nSELECT 1;"}, "the whole output"),
    ],
)
def test_a_folder_that_could_be_misread_is_rejected(files: dict[str, str], said: str) -> None:
    with pytest.raises(FolderError, match=said):
        parse(files)
