"""The installed command reads files as people save them, and its output is complete and the same in
every locale. The ``sqlite3`` program is the oracle for that output."""

from __future__ import annotations

import csv
import io
import os
import pty
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.launcher import Node
from tests.shared_cluster import Shared

pytestmark = pytest.mark.real

SCRIPT = "CREATE TABLE t (name);\nINSERT INTO t VALUES ('Ada');\nINSERT INTO t VALUES ('Zoë');\n"
WINDOWS = {"PYTHONIOENCODING": "cp1252"}
ASCII = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
SCHEMA = """
CREATE TABLE Users (id INTEGER PRIMARY KEY AUTOINCREMENT, email UNIQUE, note DEFAULT 'a\tb');
CREATE VIEW emails AS SELECT email FROM Users -- a comment
;
CREATE TABLE "audit log" (what);
CREATE UNIQUE INDEX by_note ON Users (lower(note)) WHERE note NOT NULL;
CREATE TRIGGER audited AFTER DELETE ON users BEGIN INSERT INTO "audit log" VALUES (1); END;
CREATE TRIGGER added INSTEAD OF INSERT ON emails BEGIN SELECT 1; END;
"""


@pytest.fixture(scope="module")
def one_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shared]:
    with closing(Shared(tmp_path_factory, size=1)) as cluster:
        yield cluster


@pytest.fixture
def node(
    one_node: Shared, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Node]:
    for (only,) in one_node.lend(request):
        monkeypatch.setenv("TORPOR_KEY", only.key)
        yield only


def command(node: Node, *words: str | bytes | Path) -> list[str | bytes | Path]:
    return [sys.executable, "-m", "torpor", "--data-dir", node.data, *words]


def torpor(
    node: Node, *words: str | bytes | Path, stdin: bytes = b"", env: dict[str, str] | None = None
) -> tuple[int, str, str]:
    """Run the command with pipes as its input and output, and with ``env`` in its environment."""
    environment = os.environ | (env or {})
    done = subprocess.run(
        command(node, *words), input=stdin, env=environment, capture_output=True, check=False
    )
    return done.returncode, done.stdout.decode(), done.stderr.decode()


def from_sqlite3(script: str) -> str:
    return subprocess.check_output(["sqlite3", "-bail"], input=script.encode()).decode()


@pytest.mark.parametrize(
    ("encoding", "locale"), [("utf-8", WINDOWS), ("utf-8-sig", ASCII), ("utf-16", ASCII)]
)
def test_script_stores_and_prints_the_same_text_in_any_locale(
    encoding: str, locale: dict[str, str], node: Node
) -> None:
    script = f".mode csv\n{SCRIPT}SELECT name, hex(name) AS bytes, '上' AS wide FROM t LIMIT 1, 1;"
    saved = script.replace("\n", "\r\n").encode(encoding)
    printed = torpor(node, "sql", f"{node.app}/{encoding}", stdin=saved, env=locale)
    assert printed == (0, "name,bytes,wide\nZoë,5A6FC3AB,上\n", "")


def test_script_in_windows_1252_is_rejected_before_anything_is_written(
    node: Node, tmp_path: Path
) -> None:
    name = f"{node.app}/rejected"
    # The comments put the wrong line beyond every buffer.
    script = SCRIPT.replace("('Ada');\n", "('Ada');\n" + f"-- {'x' * 1000}\n" * 2000)
    (file := tmp_path / "script.sql").write_bytes(script.encode("cp1252"))
    for words, line in (
        (("sql", name), 2003),
        (("sql", name, "--dry-run"), 2003),
        (("sql", name, "-c", "CREATE TABLE u (a)", "-c", SCRIPT.encode("cp1252")), 3),
        (("import", file, name), 2003),
        (("import", file, name, "--dry-run"), 2003),
    ):
        code, out, errors = torpor(node, *words, stdin=file.read_bytes())
        assert (code, out, errors.count("\n")) == (1, "", 1), errors
        assert f"line {line} is not UTF-8 text: save the file as UTF-8" in errors
    assert "rejected" not in torpor(node, "databases")[1]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_key_may_have_a_byte_order_mark(encoding: str, node: Node, tmp_path: Path) -> None:
    name = f"{node.app}/key-{encoding}"
    (key := tmp_path / "key").touch(0o600)
    key.write_bytes(f"{node.key}\r\n".encode(encoding))
    assert torpor(node, "create", name)[0] == 0
    export = ("--key-file", key, "export", name, tmp_path / "exported")
    assert torpor(node, *export, env={"TORPOR_KEY": ""})[::2] == (0, "")
    login = [sys.executable, "-m", "torpor", "login", node.gateway]
    environment = os.environ | {"XDG_CONFIG_HOME": str(tmp_path)}
    assert b"logged in" in subprocess.check_output(login, input=key.read_bytes(), env=environment)


def test_closed_pipe_ends_the_command_without_a_traceback(node: Node, tmp_path: Path) -> None:
    name = f"{node.app}/closed"
    (script := tmp_path / "script.sql").write_text(SCRIPT, "utf-8")
    for words in (
        ("import", script, name),
        ("sql", name, "-c", "SELECT 1"),
        ("sql", name, "-c", "SELECT 1", "--mode", "table"),
        ("sql", name, "-c", ".schema"),
        ("databases",),
    ):
        reading, writing = os.pipe()
        os.close(reading)
        with os.fdopen(writing, "wb") as pipe:
            done = subprocess.run(
                command(node, *words), stdout=pipe, stderr=subprocess.PIPE, check=False
            )
        assert (done.returncode, done.stderr) == (1, b""), words


def test_terminal_shows_an_escape_for_a_character_that_its_encoding_lacks(node: Node) -> None:
    words = command(node, "sql", f"{node.app}/terminal", "--mode", "csv", "-c", "SELECT '上' AS a")
    assert torpor(node, "create", f"{node.app}/terminal")[0] == 0
    screen, terminal = pty.openpty()
    with os.fdopen(screen, "rb") as shown, os.fdopen(terminal, "wb") as output:
        subprocess.run(words, stdout=output, env=os.environ | ASCII, check=True)
        assert [shown.readline(), shown.readline()] == [b"a\r\n", b"\\u4e0a\r\n"]


def test_path_that_the_locale_cannot_encode_is_reported_with_its_setting(tmp_path: Path) -> None:
    (file := tmp_path / "node.yaml").write_text("node:\n  data_dir: Zoë\n", "utf-8")
    check = [sys.executable, "-m", "torpor", "start", "--config", file, "--check"]
    done = subprocess.run(check, env=os.environ | ASCII, capture_output=True, check=False)
    (error,) = done.stderr.decode().splitlines()
    assert "node.yaml:2: node.data_dir: has a character that this locale lacks" in error


def definitions(script: str) -> list[tuple[str, str, str]]:
    """Run a script in plain SQLite, and return what it has created, in its order."""
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(script)
        query = "SELECT type, name, rtrim(sql, ' ' || char(10)) FROM sqlite_schema ORDER BY rowid"
        return database.execute(query).fetchall()


@pytest.mark.tools
def test_schema_has_the_definitions_that_sqlite3_shows(node: Node) -> None:
    name = f"{node.app}/schema"
    code, tables, _ = torpor(node, "sql", name, stdin=f"{SCHEMA}.tables".encode())
    assert (code, tables) == (0, "Users\naudit log\nemails\n")
    assert sorted(tables.split()) == sorted(from_sqlite3(f"{SCHEMA}.tables").split())
    for table, options in (("", ()), ("", ("--at", "now")), ("USERS", ())):
        code, shown, _ = torpor(node, "sql", name, *options, "-c", f".schema {table}")
        expected = from_sqlite3(f"{SCHEMA}.schema --nosys {table}")
        # sqlite3 adds the columns of a view as a comment.
        expected = expected.replace("/* emails(email) */", "")
        assert (code, definitions(shown)) == (0, definitions(expected))


@pytest.mark.tools
def test_csv_has_the_values_that_sqlite3_writes(node: Node) -> None:
    script = """
        SELECT NULL AS a, '' AS b, ' ' AS c, 'Zoë, "x"' AS d, char(13, 10) AS e, -1.5 AS "f,g";
        SELECT column1 AS alone FROM (VALUES (NULL), (''), ('NULL'), (7));
    """

    def records(text: str) -> list[list[str]]:
        return [*csv.reader(io.StringIO(text, newline=""), quoting=csv.QUOTE_NOTNULL)]

    assert torpor(node, "create", f"{node.app}/csv")[0] == 0
    code, written, _ = torpor(node, "sql", f"{node.app}/csv", stdin=script.encode())
    assert (code, records(written)) == (
        0,
        records(from_sqlite3(f".mode csv\n.headers on\n{script}")),
    )
    assert records(written)[1][:2] == [None, ""]
