"""A dump gives the same database when SQLite loads it."""

from __future__ import annotations

import asyncio
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from runtime.cli.importing import scripts
from runtime.common.requests.problems import ApiError
from runtime.common.sql import lexer
from runtime.gateway.pool import files
from runtime.sandbox.files.dump import dump
from tests.common.pages.replica import replica_with_sandbox, request, rows_of, stored
from tests.common.sql.database import contents, plain
from tests.common.sql.movies import MOVIES

SCHEMA = (
    "PRAGMA user_version = 7",
    'CREATE TABLE "a {0} b" (id INTEGER PRIMARY KEY AUTOINCREMENT, "it\'s", twice AS (id * 2))',
    (
        "INSERT INTO \"a {0} b\" VALUES (1, 'a''b'), (2, 0.1), (3, -9e999), (4, x''), (5, NULL), (6, 2.0),"
        " (7, char(97, 0, 98)), (8, char(13, 10)), (9, CAST(x'e9' AS TEXT)), (10, 1)"
    ),
    'DELETE FROM "a {0} b" WHERE id = 10',
    "CREATE TABLE notes (name TEXT PRIMARY KEY, text)",
    "CREATE TABLE keyed (a, b, PRIMARY KEY (a, b)) WITHOUT ROWID",
    "CREATE VIRTUAL TABLE search USING fts5(text, content=notes)",
    (
        "CREATE TRIGGER added AFTER INSERT ON notes BEGIN INSERT INTO keyed VALUES (new.name, 1);"
        " INSERT INTO search (rowid, text) VALUES (new.rowid, new.text); END"
    ),
    "INSERT INTO notes (rowid, name, text) VALUES (70, 'first', 'a rare word')",
    "CREATE VIEW names AS SELECT name FROM notes",
    "CREATE UNIQUE INDEX by_text ON notes (text)",
)


def dumped(directory: Path, *texts: str) -> bytes:
    (file := directory / "rqlite" / "db.sqlite").parent.mkdir()
    with asyncio.run(files.exported([str(stored(file, *texts))], as_sql=True)) as script:
        return script.read()


def test_sqlite_loads_a_dump_with_all_values_and_row_ids(tmp_path: Path) -> None:
    script = dumped(tmp_path, *SCHEMA).decode()
    with closing(plain(str(tmp_path / "copy"))) as copy:
        copy.execute(script).fetchall()
    with closing(plain(str(tmp_path / "copy"))) as copy, closing(plain()) as expected:
        expected.execute(";".join(SCHEMA))
        assert contents(copy) == contents(expected)
        assert copy.execute("SELECT text FROM search('rare')").get == "a rare word"


COMMAND = "\n.shell 'date>marker'\n"
TERMINATORS = (
    "go",
    "GO",
    " \t\v\f\rgo",
    "go\r",
    "go -- a",
    "go /* a */",
    "-- a\n\ngo",
    "/* ' */\ngo",
)


@pytest.mark.tools
@pytest.mark.parametrize(
    "script",
    [
        *(
            f"CREATE VIEW w AS SELECT\n{terminator}{COMMAND}FROM (SELECT 1 AS shell) go"
            for terminator in TERMINATORS
        ),
        f"CREATE VIEW w AS SELECT 4\n/\n/*{COMMAND}*/ 2",
        "CREATE TABLE t (a CHECK (a\n / -- a\n.5), b AS (a\n/\n2)); INSERT INTO t VALUES (4)",
        "CREATE TABLE t (\ngo\n); CREATE INDEX i ON t (\ngo\n)",
        f"CREATE TABLE t (a CHECK ($a(;--) IN () /*{COMMAND}*/))",
        "CREATE TABLE t (a DEFAULT (@a::b(') IN ())); INSERT INTO t VALUES (';\n.shell date>marker\n')",
        f'CREATE TABLE "\ngo{COMMAND}" ([;{COMMAND}] DEFAULT "\ngo\n", `\n/\n`)',
        "CREATE TABLE a$b(c); INSERT INTO a$b VALUES ('a'';\ngo\n.shell date>marker\n')",
    ],
)
def test_shell_loads_a_hostile_dump_and_runs_no_command(script: str, tmp_path: Path) -> None:
    tables = "SELECT name FROM sqlite_schema WHERE type != 'index'"
    with closing(plain()) as original:
        original.execute(script, {"a(;--)": 1, "a::b(')": 1})
        shell = ["sqlite3", "-bail", "copy"]
        subprocess.run(shell, input=b"".join(dump(original)), cwd=tmp_path, check=True)
        assert not (tmp_path / "marker").exists()
        with closing(plain(str(tmp_path / "copy"))) as copy:
            for (table,) in original.execute(tables).fetchall():
                rows = f"SELECT * FROM {lexer.quoted(table)}"
                assert copy.execute(rows).fetchall() == original.execute(rows).fetchall()


def test_vector_index_is_harmless_in_plain_sqlite_and_returns_in_torpor(tmp_path: Path) -> None:
    script = dumped(tmp_path, *MOVIES).decode()
    with closing(sqlite3.connect(":memory:")) as copy:
        copy.executescript(f"{script} DELETE FROM movies WHERE year = 1990")
    search = "SELECT id FROM vector_top_k('recent', '[1,0,0]', 1)"
    statements = [sql for sql, _ in lexer.split(script, 100)]
    with replica_with_sandbox(tmp_path / "again") as (_, sandbox):
        assert rows_of(sandbox.write(request(*statements, search))) == [(2,)]


def test_import_takes_a_dump_back(tmp_path: Path) -> None:
    (script := tmp_path / "dump").write_bytes(dumped(tmp_path, *SCHEMA, "CREATE TABLE [it's] (a)"))
    scripts.load(script, tmp_path / "copy")
    with closing(plain(str(tmp_path / "copy"))) as copy:
        assert copy.execute("SELECT text FROM search('rare')").get == "a rare word"


def test_small_database_cannot_fill_the_disk_with_its_dump(tmp_path: Path) -> None:
    rows = "WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 5000) SELECT i FROM s"
    with pytest.raises(ApiError, match=r"too-large.*as SQL the database has over"):
        dumped(tmp_path, f"CREATE TABLE {'t' * 10_000} AS {rows}")
