"""The file that an import builds has exactly the contents of its source, and only what SQL
statements could have created."""

from __future__ import annotations

import asyncio
import math
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from runtime.cli.importing.sources import digest
from runtime.common.machine import uploads
from runtime.common.pages import outer
from runtime.common.requests.problems import ApiError
from runtime.gateway.pool import files
from runtime.sandbox.files.export import export
from runtime.sandbox.files.import_build import build, copy
from runtime.sandbox.files.sqlite_file import connected
from tests.gateway.odd_file import contents, the_file

NAMES = "SELECT type, name FROM sqlite_schema ORDER BY name"
ONE_ROW = "CREATE TABLE t (a); INSERT INTO t VALUES (1)"
EDIT = "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET"
ROWS = "WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT {})"


def made(place: Path, script: str) -> Path:
    with connected(place / uploads.UPLOADED) as database:
        database.execute(script).fetchall()
    return place / uploads.UPLOADED


def exported(built: Path) -> Path:
    with outer.opened(built) as file:
        export(file, plain := built.with_name("exported"))
    return plain


def test_R80_import_copies_all_contents_exactly(tmp_path: Path) -> None:
    """This includes values, rowids, sequences, statistics, and the contents of virtual tables."""
    file = the_file(tmp_path)
    assert build(tmp_path / "given.db", tmp_path / "built").warnings == []
    given, got = contents(tmp_path / "given.db"), contents(exported(tmp_path / "built"))
    assert got.keys() == given.keys()
    for name, expected in given.items():
        assert got[name] == expected, name
    assert (tmp_path / "given.db").read_bytes() == file


@pytest.mark.parametrize(
    "script",
    [
        "CREATE VIRTUAL TABLE f USING fts5(a, content='', contentless_delete=1)",
        "CREATE VIEW v AS SELECT group_concat(a ORDER BY a) FROM t",
        "CREATE INDEX i ON t (concat(a, a), iif(a, max(1, 2), 3))",
        "ALTER TABLE t ADD b REAL NOT NULL DEFAULT 0.5",
        "ALTER TABLE t ADD b TEXT DEFAULT true",
        "CREATE VIEW v AS SELECT rowid, a FROM t WHERE 0; CREATE VIRTUAL TABLE f USING fts4(content=v)",
        "CREATE VIRTUAL TABLE f USING fts4(a, content=''); INSERT INTO f(docid, a) VALUES (1, 'b')",
        "CREATE VIRTUAL TABLE f USING fts5(a); CREATE VIRTUAL TABLE w USING fts5vocab(f, row)",
        "CREATE VIRTUAL TABLE f USING fts5(a, tokenize=trigram, detail=none)",
        "CREATE VIRTUAL TABLE f USING fts3(a); CREATE VIRTUAL TABLE w USING fts4aux(f)",
        "CREATE VIRTUAL TABLE v USING vec0(a float[2]); CREATE VIRTUAL TABLE g USING geopoly(a)",
        "CREATE VIEW v AS SELECT value FROM t, json_each(a), pragma_table_list",
        "CREATE TABLE u (id DEFAULT (hex(randomblob(8))), at DEFAULT CURRENT_TIMESTAMP)",
        "CREATE TABLE f_content (a); CREATE VIRTUAL TABLE f USING fts5(a, content=f_content)",
        "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT RAISE(ABORT, 'no'), RAISE(IGNORE); END",
        "CREATE TABLE j (a CHECK (json_valid(a)), b AS (a ->> 'b')); INSERT INTO j VALUES ('{}')",
        "CREATE TABLE upload (a CHECK (upload.a > 0)); INSERT INTO upload VALUES (1)",
        "PRAGMA journal_mode = WAL",
        "CREATE INDEX i ON t (date(a)) WHERE a > -1 AND a < 2.5 AND lower(a) IS NOT NULL",
        "ALTER TABLE t ADD d AS (date(a)); CREATE INDEX i ON t (a) WHERE d < '2025'",
        "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT RAISE(FAIL, 'a' || 1); END",
        "CREATE TABLE _torpor_mine (key); CREATE TABLE _torpor_ (a); CREATE TABLE pages (n)",
        "CREATE TABLE u (v CHECK (sqrt(v) > 0), w AS (ln(v)) STORED); INSERT INTO u VALUES (4)",
        "CREATE TABLE u (v CHECK (v REGEXP '^a+$')); INSERT INTO u VALUES ('aa')",
        "CREATE TABLE u (v CHECK (vec_length(v) = 2)); INSERT INTO u VALUES ('[1, 2]')",
        "CREATE INDEX i ON t (vec_length(json_array(a)))",
        "CREATE UNIQUE INDEX i ON t (a) WHERE json_extract(a, '$.k') IS NOT NULL",
        "DROP TABLE t",
    ],
)
def test_a_healthy_database_is_not_refused(script: str, tmp_path: Path) -> None:
    source = made(tmp_path, f"{ONE_ROW}; {script}")
    assert build(source, tmp_path / "built").warnings == []
    with connected(source) as given, connected(exported(tmp_path / "built")) as got:
        assert got.execute(NAMES).fetchall() == given.execute(NAMES).fetchall()


@pytest.mark.parametrize(
    ("script", "warning"),
    [
        (
            "CREATE TABLE u (id TEXT PRIMARY KEY DEFAULT (uuid4()), v)",
            "writes to table u fail (INSERT): unknown function: uuid4()",
        ),
        (
            "CREATE TRIGGER g AFTER UPDATE OF a ON t BEGIN SELECT uuid4(); END",
            "writes to table t fail (UPDATE): no such function: uuid4",
        ),
        (
            "CREATE TRIGGER g AFTER DELETE ON t BEGIN DELETE FROM lost; END",
            "writes to table t fail (DELETE): no such table: main.lost",
        ),
        (
            (
                "CREATE VIEW v AS SELECT a FROM t; "
                "CREATE TRIGGER g INSTEAD OF INSERT ON v BEGIN SELECT uuid4(); END"
            ),
            "writes to view v fail (INSERT): no such function: uuid4",
        ),
        ("CREATE VIEW v AS SELECT uuid4()", "view v cannot be read: no such function: uuid4"),
        ("CREATE VIEW v AS SELECT a FROM t ORDER BY a COLLATE lost", "no such collation sequence"),
        ("CREATE VIEW v AS SELECT * FROM dbstat", "view v cannot be read: no such table"),
        ("CREATE VIEW v AS SELECT load_extension(a) FROM t", "view v cannot be read"),
        ("CREATE VIRTUAL TABLE w USING fts5vocab(lost, row)", "table w cannot be read"),
        (
            (
                "CREATE VIRTUAL TABLE f USING fts5(a); "
                f"{EDIT} sql = 'CREATE VIRTUAL TABLE f USING fts5(a, tokenize=icu)' WHERE name = 'f'"
            ),
            "no such tokenizer: icu",
        ),
        ("CREATE VIRTUAL TABLE f USING fts5(a, content=lost)", "no such table: main.lost"),
        ("CREATE VIRTUAL TABLE f USING fts4(a, content=lost)", "f cannot read its content"),
        (
            (
                "CREATE TABLE u (a CHECK (a ->> 'b')); PRAGMA ignore_check_constraints = ON; "
                "INSERT INTO u VALUES ('{')"
            ),
            "the CHECK constraints of table u cannot be evaluated",
        ),
        (
            "INSERT INTO t VALUES ('{'); ALTER TABLE t ADD b TEXT AS (a ->> 'b'); ALTER TABLE t ADD c",
            "the generated column t.b cannot be computed for some rows",
        ),
    ],
)
def test_database_that_does_not_work_is_imported_with_a_warning(
    script: str, warning: str, tmp_path: Path
) -> None:
    """The export of that database is imported again, with the same result."""
    source = made(tmp_path, f"{ONE_ROW}; {script}")
    findings = build(source, tmp_path / "built")
    assert warning in "\n".join(findings.warnings)
    file = exported(tmp_path / "built")
    assert digest(file) == digest(source)
    assert build(file, tmp_path / "again") == findings


@pytest.mark.parametrize("module", ["fts4", "fts5"])
def test_search_index_that_points_to_other_rows_is_reported(module: str, tmp_path: Path) -> None:
    """A dump without row ids leaves this state if a row had been deleted."""
    script = f"""CREATE TABLE docs (id TEXT PRIMARY KEY, body);
        INSERT INTO docs VALUES ('b', 'cats'), ('c', 'dogs');
        CREATE VIRTUAL TABLE f USING {module}(body, content=docs);
        INSERT INTO f (rowid, body) VALUES (2, 'cats'), (3, 'dogs')"""
    (warning,) = build(made(tmp_path, script), tmp_path / "built").warnings
    assert warning.startswith("the full-text index f does not match its content")
    _, _, remedy = warning.partition("run: ")
    assert build(made(tmp_path, remedy), tmp_path / "rebuilt").warnings == []


def test_rows_that_violate_a_check_are_imported_and_counted(tmp_path: Path) -> None:
    script = """CREATE TABLE holds (until CHECK (until > CURRENT_TIMESTAMP));
        PRAGMA ignore_check_constraints = ON;
        INSERT INTO holds VALUES ('2001-01-01'), ('2002-01-01'), ('9999-01-01')"""
    source = made(tmp_path, script)
    findings = build(source, tmp_path / "built")
    (note,) = findings.notes
    assert note.startswith("table holds violates a CHECK constraint, rows: 2;")
    assert findings.warnings == []
    assert digest(exported(tmp_path / "built")) == digest(source)


def test_number_of_warnings_is_bounded(tmp_path: Path) -> None:
    views = "".join(f"CREATE VIEW v{number} AS SELECT lost();" for number in range(105))
    findings = build(made(tmp_path, f"BEGIN; {views} COMMIT"), tmp_path / "built")
    assert findings.warnings[100:] == ["5 more are not listed"]


def test_export_of_0_2_0_is_imported_without_its_own_tables(tmp_path: Path) -> None:
    own = """PRAGMA writable_schema = ON;
        CREATE TABLE sqlite_torpor (epoch NOT NULL, batches, began, writer, foreign_keys);
        CREATE TABLE sqlite_torpor_keys (key PRIMARY KEY, at, digest, outcome, UNIQUE (at, key))
            WITHOUT ROWID;
        INSERT INTO sqlite_torpor VALUES (1, 2, 0, 3, 1);
        INSERT INTO sqlite_torpor_keys VALUES ('key', 1, 'digest', x'00')"""
    build(made(tmp_path, f"{ONE_ROW}; {own}"), tmp_path / "built")
    with connected(exported(tmp_path / "built")) as got:
        assert got.execute("SELECT name, a FROM sqlite_schema, t").fetchall() == [("t", 1)]


def test_largest_floating_point_numbers_are_imported_exactly(tmp_path: Path) -> None:
    largest = (sys.float_info.max, -sys.float_info.max, math.nextafter(sys.float_info.max, 0))
    with connected(tmp_path / "file") as given:
        given.execute("CREATE TABLE t AS SELECT ? AS a, ? AS b, ? AS c", largest)
    build(tmp_path / "file", tmp_path / "built")
    with connected(exported(tmp_path / "built")) as got:
        assert got.execute("SELECT * FROM t").fetchall() == [largest]


def test_file_in_utf_16_is_imported(tmp_path: Path) -> None:
    table = 'CREATE TABLE "tü" (v); INSERT INTO "tü"(rowid, v) VALUES (7, \'grüße 🦊\')'
    build(made(tmp_path, f"PRAGMA encoding = 'UTF-16le'; {table}"), tmp_path / "built")
    with closing(sqlite3.connect(exported(tmp_path / "built"))) as got:
        found = got.execute('SELECT rowid, CAST(v AS BLOB) FROM "tü"').fetchall()
    assert found == [(7, "grüße 🦊".encode())]


def test_sandbox_compares_the_generated_columns_of_a_file_in_utf_16(tmp_path: Path) -> None:
    """A confined process cannot import a codec."""
    table = "CREATE TABLE t (a, b AS (a || 'x') STORED); INSERT INTO t VALUES ('a')"
    made(tmp_path, f"PRAGMA encoding = 'UTF-16be'; {table}")
    findings = asyncio.run(files.build(tmp_path, 1 << 30, foreign_keys=True, admin=True))
    assert findings.warnings == []


def test_deleted_data_in_an_uploaded_file_is_not_imported(tmp_path: Path) -> None:
    """The import rebuilds the database and keeps no page of the upload, whose free space may still
    contain deleted rows."""
    source = made(tmp_path, f"{ONE_ROW}, ('a deleted secret'), (2); DELETE FROM t WHERE rowid = 2")
    build(source, tmp_path / "built")
    assert b"deleted secret" in source.read_bytes()
    assert b"deleted secret" not in (tmp_path / "built").read_bytes()


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("CREATE VIRTUAL TABLE pages USING dbstat", "not available"),
        # The rows break their constraints.
        (
            (
                "INSERT INTO t VALUES (1); CREATE INDEX i ON t (a); "
                f"{EDIT} sql = 'CREATE UNIQUE INDEX i ON t (a)' WHERE name = 'i'"
            ),
            "UNIQUE constraint failed",
        ),
        (
            f"INSERT INTO t VALUES (NULL); {EDIT} sql = 'CREATE TABLE t (a NOT NULL ON CONFLICT IGNORE)'",
            "NOT NULL constraint failed",
        ),
        # The definitions need a function or a collation that Torpor lacks.
        (f"{EDIT} sql = 'CREATE TABLE t (a CHECK (lost(a)))'", "no such function: lost"),
        (f"{EDIT} sql = 'CREATE TABLE t (a, b INT AS (lost(a)))'", "no such function: lost"),
        (f"{EDIT} sql = 'CREATE TABLE t (a COLLATE lost)'", "no such collation sequence: lost"),
        (
            f"CREATE INDEX i ON t (a); {EDIT} sql = 'CREATE INDEX i ON t (lost(a))' WHERE name = 'i'",
            "its index 'i' cannot be created: no such function: lost",
        ),
    ],
)
def test_schema_that_sql_statements_could_not_create_is_rejected(
    script: str, reason: str, tmp_path: Path
) -> None:
    with pytest.raises(ApiError) as rejected:
        build(made(tmp_path, f"{ONE_ROW}; {script}"), tmp_path / "built")
    assert (rejected.value.type, reason in rejected.value.detail) == ("invalid-file", True)


def test_a_damaged_file_is_rejected(tmp_path: Path) -> None:
    whole = made(tmp_path, ONE_ROW).read_bytes()
    for n, (file, reason) in enumerate(
        (
            (b"", "not an SQLite"),
            (b"SQLite format 3\0garbage" * 100, ""),
            (whole[:-4096], "malformed"),
            (whole[:4096] + bytes(100) + whole[4196:], "damaged"),
            (whole[:-1000], "cut short"),
            (whole[:18] + b"\xff\xff" + whole[20:], "Turso's MVCC mode"),
        )
    ):
        (tmp_path / "damaged").write_bytes(file)
        with pytest.raises(ApiError) as rejected:
            build(tmp_path / "damaged", tmp_path / f"built-{n}")
        assert (rejected.value.type, reason in rejected.value.detail) == ("invalid-file", True)


@pytest.mark.parametrize("module", ["fts5(a)", "fts4(a)", "rtree(id, x, y)", "vec0(a float[2])"])
def test_only_an_admin_imports_shadow_tables(tmp_path: Path, module: str) -> None:
    source = made(tmp_path, f"CREATE VIRTUAL TABLE v USING {module}")
    with pytest.raises(ApiError, match="the virtual table 'v' needs the scope admin"):
        copy(source, tmp_path / "rejected", 0, foreign_keys=True, admin=False)
    copy(source, tmp_path / "accepted", 0, foreign_keys=True, admin=True)


def test_scope_is_checked_before_a_virtual_table_parses_its_pages(tmp_path: Path) -> None:
    filled = "CREATE VIRTUAL TABLE v USING fts5(a); INSERT INTO v VALUES ('word')"
    source = made(tmp_path, f"{filled}; UPDATE v_data SET block = x'ffffffffffff' WHERE id > 1")
    for admin, problem in ((False, "forbidden"), (True, "invalid-file")):
        with pytest.raises(ApiError) as rejected:
            copy(source, tmp_path / f"copy-{admin}", 0, foreign_keys=True, admin=admin)
        assert rejected.value.type == problem


@pytest.mark.slow
def test_confined_import_sorts_on_disk_and_enforces_its_size_limit(tmp_path: Path) -> None:
    """The default of an added column makes a small file large."""
    table = f"CREATE TABLE t AS {ROWS.format(3000)} SELECT i FROM n"
    grown = f"ALTER TABLE t ADD b DEFAULT '{2000 * 'x'}'; CREATE INDEX i ON t (i)"
    made(tmp_path, f"{table}; {grown}; {EDIT} sql = 'CREATE INDEX i ON t (b)' WHERE name = 'i'")
    with pytest.raises(ApiError) as rejected:
        asyncio.run(files.build(tmp_path, 1 << 20, foreign_keys=True, admin=True))
    assert (rejected.value.type, rejected.value.limit) == ("too-large", "file")
    asyncio.run(files.build(tmp_path, 1 << 30, foreign_keys=True, admin=True))
    assert contents(exported(tmp_path / uploads.BUILT))["integrity_check"] == [(("text", b"ok"),)]


def test_only_the_uploads_of_a_dead_worker_are_swept(tmp_path: Path) -> None:
    (tmp_path / "dead").mkdir()
    made(tmp_path / "dead", ONE_ROW)
    with uploads.place(tmp_path) as used:
        made(used, ONE_ROW)
        uploads.sweep(tmp_path)
        assert [*tmp_path.iterdir()] == [used]
    assert not [*tmp_path.iterdir()]
