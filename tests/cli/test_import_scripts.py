"""``torpor import`` loads the scripts that SQLite's shell loads, and the files and dumps of libSQL.
It rejects a dump that is cut short, and a script that would use another file."""

from __future__ import annotations

import gzip
import io
import subprocess
from collections.abc import Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import apsw
import apsw.shell
import libsql
import pytest

from runtime.cli.importing.download import Remote
from runtime.cli.importing.folders import tenants
from runtime.cli.importing.report import report
from runtime.cli.importing.sources import digest, opened
from runtime.sandbox.files.import_build import copy
from runtime.sandbox.files.sqlite_file import connected
from tests.common.sql.movies import MOVIES
from torpor.cli.errors import Failed

TABLE = b"CREATE TABLE t (a);\nINSERT INTO t VALUES('one');\n"
DUMP = b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n" + TABLE + b"COMMIT;\n"
D1 = rb"""PRAGMA defer_foreign_keys=TRUE;
CREATE TABLE d1_migrations(id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE);
INSERT INTO "d1_migrations" VALUES(1,'0001_init.sql');
CREATE TABLE child (parent REFERENCES parent);
INSERT INTO "child" VALUES(1);
CREATE TABLE parent (id INTEGER PRIMARY KEY, note);
INSERT INTO "parent" VALUES(1,replace('a\nb','\n',char(10)));
DELETE FROM sqlite_sequence;
INSERT INTO "sqlite_sequence" VALUES('d1_migrations',4);
"""
SEARCHABLE = "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES ('one word'), ('two')"
SQLD = b"""PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE IF NOT EXISTS t (a) RANDOM ROWID;
INSERT INTO t(rowid,a) VALUES(4611686018427387904,'one');
CREATE TABLE IF NOT EXISTS u (id INTEGER PRIMARY KEY AUTOINCREMENT);
INSERT INTO u(rowid,id) VALUES(3,3);
DELETE FROM sqlite_sequence;
INSERT INTO sqlite_sequence(rowid,name,seq) VALUES(1,'u',9);
CREATE INDEX i ON t (a);
COMMIT;
"""
"""A dump in the format of sqld's ``connection/dump/exporter.rs``, with row ids."""

needs_shell = pytest.mark.tools


def imported(origin: Path | Remote, into: Path) -> list[str]:
    """Build the database that an import would create, and return its warnings and notes."""
    with opened(origin) as source:
        notes = report(source, "app/name", foreign_keys=True).notes
        findings = copy(source.file, into, 0, foreign_keys=True, admin=True)
    return findings.warnings + findings.notes + notes


def load(place: Path, script: bytes) -> list[str]:
    (place / "script").write_bytes(script)
    return imported(place / "script", place / "got")


def select(file: Path, sql: str) -> list[Any]:
    with connected(file) as database:
        return database.execute(sql).fetchall()


SCRIPTS = {
    "D1": D1,
    "empty dump": b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCOMMIT;\n",
    "comments": b"/* a;\n.shell b\n*/\n-- it's\n# c\n" + DUMP + b"-- done\n/* open",
    "byte order mark": b"\xef\xbb\xbf" + DUMP,
    "CRLF": DUMP.replace(b"one", b"two\nlines").replace(b"\n", b"\r\n"),
    "commands": b".headers on\n.mode column\n" + TABLE + b".print it's\n.quit\nDROP TABLE t;\n",
    "command in a text": TABLE.replace(b"one", b";\n.quit\n#\ngo\n"),
    "terminators": b"CREATE TABLE t (a)\nGO\nINSERT INTO t VALUES (4\n/2)\n/\nINSERT INTO t SELECT 3",
    "mark in a text": TABLE.replace(b"one", b"a;\n\xef\xbb\xbfit''s;\n'';\nb"),
    "one line": b"BEGIN; CREATE TABLE t (a); SELECT 1; INSERT INTO t VALUES (1); END; VACUUM;",
    "pragmas": b"PRAGMA journal_mode = PERSIST;\nPRAGMA user_version = 7;\n" + TABLE,
    "trigger": TABLE + b"CREATE TRIGGER g AFTER DELETE ON t BEGIN\nSELECT 1;\nEND;\n",
    "series": b"CREATE TABLE t (a);\nINSERT INTO t SELECT value FROM generate_series(1, 5);\n",
    "scratch": b"ATTACH ':memory:' AS m;\nCREATE TABLE m.u (a);\n" + TABLE,
    "skipped by a check": b"CREATE TABLE t (a CHECK (a));\nINSERT OR IGNORE INTO t VALUES (0), (1);",
    "quote in a name": DUMP.replace(b"COMMIT", b'CREATE TABLE "it\'s" (a);\nCOMMIT'),
    "reset sequence": D1
    + b"DELETE FROM sqlite_sequence;\nINSERT INTO d1_migrations(name) SELECT 2;",
}


@needs_shell
@pytest.mark.parametrize("script", SCRIPTS.values(), ids=SCRIPTS)
def test_script_gives_the_database_that_the_sqlite_shell_gives(
    script: bytes, tmp_path: Path
) -> None:
    shell = ["sqlite3", "-bail", tmp_path / "expected"]
    subprocess.run(shell, input=script, check=True, capture_output=True)
    load(tmp_path, script)
    assert digest(tmp_path / "got") == digest(tmp_path / "expected")


@pytest.mark.parametrize("shell", [pytest.param("sqlite3", marks=needs_shell), "apsw"])
def test_dump_with_a_full_text_table_is_searchable(shell: str, tmp_path: Path) -> None:
    with connected(tmp_path / "given") as database:
        database.execute(SEARCHABLE)
        if shell == "apsw":
            given: Any = database
            apsw.shell.Shell(stdout=(text := io.StringIO()), db=given).process_command(".dump")
            dump = text.getvalue().encode()
        else:
            dump = subprocess.check_output([shell, tmp_path / "given", ".dump"])
    warning = b"/* WARNING: Script requires that SQLITE_DBCONFIG_DEFENSIVE be disabled */\n"
    assert load(tmp_path, gzip.compress(warning + dump)) == []
    assert select(tmp_path / "got", "SELECT a FROM f('word')") == [("one word",)]


def test_carriage_return_in_a_text_is_kept_if_the_lines_end_without_one(tmp_path: Path) -> None:
    load(tmp_path, DUMP.replace(b"one", b"a\r\nb\rc"))
    assert select(tmp_path / "got", "SELECT a FROM t") == [("a\r\nb\rc",)]


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_script_in_utf_16_is_imported(encoding: str, tmp_path: Path) -> None:
    script = "\ufeff" + DUMP.decode().replace("one", "Zoë\n上🦔").replace("\n", "\r\n")
    load(tmp_path, gzip.compress(script.encode(encoding)))
    assert select(tmp_path / "got", "SELECT a FROM t") == [("Zoë\n上🦔",)]


def test_dump_with_text_that_is_not_utf_8_is_rejected_with_both_cures(tmp_path: Path) -> None:
    with pytest.raises(Failed, match=r"line 4 is not UTF-8 text: .*iconv.*load it with sqlite3"):
        load(tmp_path, DUMP.replace(b"one", b"Zo\xeb"))


def test_dump_of_rqlite_is_recognized_after_windows_has_saved_it(tmp_path: Path) -> None:
    script = DUMP.decode().replace("INSERT INTO t VALUES('one')", 'CREATE TABLE "it\'s" (a)')
    with pytest.raises(Failed, match="rqlite dumps no rows of such a table"):
        load(tmp_path, script.replace("\n", "\r\n").encode("utf-8-sig"))


def test_dump_that_is_cut_at_any_byte_is_rejected(tmp_path: Path) -> None:
    for size in range(len(DUMP) - len(b";\n")):
        with pytest.raises(Failed, match="cut short"):
            load(tmp_path, DUMP[:size])
    with pytest.raises(Failed, match="creates no table"):
        load(tmp_path, DUMP.replace(b"COMMIT;", b"ROLLBACK; -- due to errors"))


@pytest.mark.parametrize(
    "line",
    [
        "ATTACH '{}' AS other; CREATE TABLE other.t (a);",
        "ATTACH '' || '{}' AS other; CREATE TABLE other.t (a);",
        "VACUUM INTO '{}';",
        "PRAGMA TEMP_STORE_DIRECTORY = '{0.parent}';",
        "SELECT writefile('{}', 'a');",
        "SELECT load_extension('{}');",
        ".shell touch {}",
        ".read {}",
        ".output {}",
        ".import {} t",
    ],
)
def test_script_cannot_use_another_file(line: str, tmp_path: Path) -> None:
    reasons = "may not use other files|does not run this|no such function|not authorized"
    with pytest.raises(Failed, match=f"line 3, .*({reasons})"):
        load(tmp_path, TABLE + line.format(tmp_path / "other").encode())
    assert [file.name for file in tmp_path.iterdir()] == ["script"]


def test_placeholder_of_a_vector_index_cannot_smuggle_in_statements(tmp_path: Path) -> None:
    index = "CREATE INDEX i ON v (libsql_vector_idx(e))"
    for smuggled in (f"ATTACH ''{tmp_path}/other'' AS o", "CREATE TABLE smuggled (a)"):
        placeholder = f"CREATE INDEX i ON v (\"e\") WHERE NULL = '{index}; {smuggled}'"
        (tmp_path / "got").unlink(missing_ok=True)
        load(tmp_path, f"CREATE TABLE v (e F32_BLOB(2)); {placeholder};".encode())
        assert select(tmp_path / "got", "SELECT sql FROM sqlite_schema")[1:] == [(placeholder,)]
    assert not (tmp_path / "other").exists()


def test_statement_after_a_failing_one_on_its_line_is_not_dropped(tmp_path: Path) -> None:
    with pytest.raises(Failed, match="no such table: sqlite_sequence"):
        load(tmp_path, TABLE + b"DELETE FROM sqlite_sequence; INSERT INTO t VALUES (2);")


def test_violated_and_mismatched_foreign_keys_are_reported(tmp_path: Path) -> None:
    script = b"""CREATE TABLE p (id INTEGER PRIMARY KEY); INSERT INTO p VALUES (1);
        CREATE TABLE fine (p REFERENCES P); INSERT INTO fine VALUES (1), (NULL);
        CREATE TABLE orphans (p REFERENCES p); INSERT INTO orphans VALUES (1), (2), (3);
        CREATE TABLE by_rowid (p REFERENCES p (rowid));
        CREATE TABLE lost (p REFERENCES dropped);"""
    *findings, enforced = load(tmp_path, script)
    for expected in (
        "table orphans violates its foreign key to p, rows without a parent: 2",
        "writes to table by_rowid fail (INSERT, UPDATE, DELETE): foreign key mismatch",
        "writes to table lost fail (INSERT, UPDATE, DELETE): no such table: main.dropped; correct",
    ):
        assert any(finding.startswith(expected) for finding in findings), findings
    assert not any("table fine" in finding for finding in findings)
    assert enforced.startswith("foreign keys (4) are enforced")
    assert enforced.endswith("torpor set app/name --foreign-keys off")


def test_only_a_table_that_is_left_out_is_mentioned(tmp_path: Path) -> None:
    (left_out, _enforced) = load(tmp_path, D1 + b"ANALYZE;")
    assert left_out.startswith("left out the table sqlite_stat4")


def libsql_file(place: Path, script: str) -> Path:
    module: Any = libsql
    with closing(module.connect(str(place / "given"), isolation_level=None)) as database:
        for statement in script.split(";"):
            database.execute(statement)
    return place / "given"


@pytest.mark.parametrize("options", ["RANDOM ROWID", "STRICT, random /**/ rowid"])
def test_libsql_table_with_random_row_ids_keeps_them(options: str, tmp_path: Path) -> None:
    script = f"""PRAGMA journal_mode = WAL; CREATE TABLE t (a INT) {options};
        INSERT INTO t VALUES (0); UPDATE t SET a = rowid"""
    (note,) = imported(libsql_file(tmp_path, script), tmp_path / "got")
    assert note.startswith("removed RANDOM ROWID from table t")
    query = "SELECT a = t.rowid, a > 1, strict FROM t, pragma_table_list('t')"
    assert select(tmp_path / "got", query) == [(1, 1, "STRICT" in options)]


@pytest.mark.parametrize("as_dump", [False, pytest.param(True, marks=needs_shell)])
def test_libsql_vector_indexes_are_imported_without_their_graphs(
    as_dump: bool, tmp_path: Path
) -> None:
    file = libsql_file(tmp_path, ";".join(MOVIES))
    if as_dump:
        notes = load(tmp_path, subprocess.check_output(["sqlite3", file, ".dump"]))
    else:
        notes = imported(file, tmp_path / "got")
    assert sum("vector index" in note for note in notes) == 4
    tables = "SELECT name FROM sqlite_schema WHERE type = 'table'"
    search = "SELECT id FROM vector_top_k('recent', '[1,0,0]', 1)"
    found = select(tmp_path / "got", f"{tables}; {search}; PRAGMA integrity_check")
    assert found == [("movies",), ("keyed",), (2,), ("ok",)]
    with pytest.raises(apsw.SQLError, match="dimensions are different"):
        select(tmp_path / "got", "INSERT INTO movies (e) VALUES ('[1]')")


def test_libsql_column_with_a_changed_type_is_converted_and_reported(tmp_path: Path) -> None:
    script = """CREATE TABLE t (a TEXT); CREATE INDEX i ON t (a);
        INSERT INTO t VALUES ('12'), ('x'); ALTER TABLE t ALTER COLUMN a TO a INTEGER"""
    (note,) = imported(libsql_file(tmp_path, script), tmp_path / "got")
    assert note.startswith("converted values in t.a")
    assert select(tmp_path / "got", "SELECT a FROM t; PRAGMA integrity_check") == [
        (12,),
        ("x",),
        ("ok",),
    ]


def test_values_that_a_dump_converts_are_reported(tmp_path: Path) -> None:
    script = b"""CREATE TABLE t (zip INTEGER, "a b" TEXT, same REAL, untyped, word INT);
        INSERT INTO t VALUES('01234','1',2,'3','4 or 5');
        INSERT INTO "t"(rowid,"a b",word) VALUES(7,replace('1,',',',2),5),(8,-1.5e+3,6);"""
    notes = load(tmp_path, script)
    assert [note.partition(" to ")[0] for note in notes] == [
        "converted values in t.a b",
        "converted values in t.zip",
    ]


@pytest.mark.parametrize("options", ["", "WITHOUT ROWID"])
def test_libsql_stored_values_that_change_are_reported(options: str, tmp_path: Path) -> None:
    script = f"""CREATE TABLE t (price REAL PRIMARY KEY, label TEXT AS (price * 3) STORED,
        same AS (price * 3) STORED) {options}; INSERT INTO t VALUES (2), (1.1)"""
    (note,) = imported(libsql_file(tmp_path, script), tmp_path / "got")
    assert "t.label" in note
    assert note.endswith("1, such as '3.3000000000000003' in place of '3.3'")


def test_libsql_rows_that_violate_a_new_not_null_are_not_called_damaged(tmp_path: Path) -> None:
    script = "CREATE TABLE t (a); INSERT INTO t VALUES (NULL); ALTER TABLE t ALTER COLUMN a TO a"
    with pytest.raises(Failed, match=r"constraint failed.*libSQL's ALTER COLUMN"):
        imported(libsql_file(tmp_path, f"{script} NOT NULL"), tmp_path / "got")


def test_dump_with_a_row_that_violates_a_check_is_imported(tmp_path: Path) -> None:
    (note,) = load(tmp_path, DUMP.replace(b"(a)", b"(a CHECK (a = 'two'))"))
    assert note.startswith("table t violates a CHECK constraint, rows: 1;")


@needs_shell
def test_dump_of_a_vacuumed_libsql_database_is_imported(tmp_path: Path) -> None:
    file = libsql_file(tmp_path, ";".join([*MOVIES, "VACUUM"]))
    load(tmp_path, subprocess.check_output(["sqlite3", file, ".dump"]))
    assert select(tmp_path / "got", "SELECT id FROM vector_top_k('recent', '[1,0,0]', 1)") == [(2,)]


class Sqld(BaseHTTPRequestHandler):
    """Serves a dump. Below ``/cut`` the connection breaks, and below ``/ended`` the response ends
    early in an orderly way."""

    def do_GET(self) -> None:
        database, _, rest = self.path.rpartition("/")
        if self.headers["authorization"] != "Bearer secret":
            self.send_error(401)
        elif rest != "dump?preserve_row_ids=true":
            self.send_error(404)
        else:
            body = SQLD.removesuffix(b"COMMIT;\n") if database else SQLD
            self.send_response(200)
            self.send_header("content-length", str(len(body if database == "/ended" else SQLD)))
            self.end_headers()
            self.wfile.write(body)


@pytest.fixture
def sqld() -> Iterator[str]:
    with HTTPServer(("127.0.0.1", 0), Sqld) as server:
        Thread(target=server.serve_forever, args=[0.01]).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def test_libsql_url_is_imported_by_its_dump(sqld: str, tmp_path: Path) -> None:
    imported(Remote.of(f"libsql://{sqld}/?tls=0&authToken=secret", None), tmp_path / "got")
    found = select(tmp_path / "got", "SELECT t.rowid, a, id, seq FROM t, u, sqlite_sequence")
    assert found == [(1 << 62, "one", 3, 9)]


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("http://{}/cut", "the download from .* has failed"),
        ("http://{}/ended", "BEGIN without a COMMIT"),
        ("http://{}?authToken=old-secret", "401 .* --token"),
        ("libsql://{}", "the download from https://.*SSL"),
    ],
)
def test_failed_download_imports_nothing_and_shows_no_token(
    url: str, reason: str, sqld: str, tmp_path: Path
) -> None:
    with pytest.raises(Failed, match=reason) as failure:
        imported(Remote.of(url.format(sqld), "secret"), tmp_path / "got")
    assert "secret" not in str(failure.value)


def test_files_of_a_folder_get_distinct_valid_names(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for name in ("a.db", "a.db-wal", "b.sql.gz", ".hidden.db", "notes.txt"):
        (tmp_path / name).touch()
    assert tenants(tmp_path, "app", "t-*") == {
        "t-a": tmp_path / "a.db",
        "t-b": tmp_path / "b.sql.gz",
    }
    (skipped,) = capsys.readouterr().err.splitlines()
    assert "notes.txt" in skipped
    for name, reason in (("a.sql", "would both become app/a"), ("no name.sql", "Rename the file")):
        (tmp_path / name).touch()
        with pytest.raises(Failed, match=reason):
            tenants(tmp_path, "app", "*")
        (tmp_path / name).unlink()
