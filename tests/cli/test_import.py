"""An import on real nodes takes all of a file or none of it, whatever the size of the file."""

from __future__ import annotations

import os
import re
import shutil
import sqlite3
import tracemalloc
from contextlib import closing
from itertools import cycle
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
from attrs import evolve

from runtime.common.machine import uploads
from tests.fork_server import run_command
from tests.gateway.odd_file import contents, the_file
from tests.launcher import APP, Node, cluster
from torpor import TorporError, dbapi
from torpor.cli import rpc
from torpor.cli.remote import Gateways
from torpor.cli.target import Target
from torpor.cli.transfers import export

pytestmark = [pytest.mark.real, pytest.mark.slow]

NEW = "CREATE TABLE t (a CHECK (t.a > 0)); INSERT INTO t VALUES (2), (3); CREATE INDEX i ON t (a)"
SEARCHABLE = """
    CREATE TABLE parent (id INTEGER PRIMARY KEY);
    CREATE TABLE child (parent REFERENCES parent);
    CREATE VIRTUAL TABLE notes USING fts5(body);
    CREATE VIRTUAL TABLE vectors USING vec0(v float[2], chunk_size=8);
    INSERT INTO notes VALUES ('first note'), ('second note');
    INSERT INTO vectors(rowid, v) VALUES (1, '[0, 0]'), (2, '[5, 5]');
"""


def made(place: Path, script: str) -> Path:
    file = place / f"{len(list(place.iterdir()))}.db"
    with closing(sqlite3.connect(file)) as database:
        database.executescript(script)
    return file


def bring(where: Target, file: Path, **options: Any) -> str | None:
    with where.client() as client:
        return client.database(where.database).import_file(file, **options).undo


def values(where: Target, sql: str = "SELECT a FROM t") -> list[Any]:
    with where.client() as client:
        return [row[0] for row in client.database(where.database).query(sql).rows]


def post(where: Target, path: str, once: str = "", **body: Any) -> httpx.Response:
    headers = {"authorization": f"Bearer {where.gateways.key}"} | (
        {"idempotency-key": once} if once else {}
    )
    given = {"database": where.database} | body
    return httpx.post(
        f"{where.gateways.urls[0]}/v1/database/{path}", json=given, headers=headers, timeout=60
    )


def execute(where: Target, sql: str) -> None:
    assert (reply := post(where, "exec", sql=sql)).is_success, reply.text


def command(where: Target, *words: object) -> tuple[int | None, str]:
    environment = os.environ | {
        "TORPOR_URL": where.gateways.urls[0],
        "TORPOR_KEY": where.gateways.key,
    }
    code, out, errors = run_command([*map(str, words)], environment)
    return code, out + errors


def everything_comes_in_exactly(where: Target, place: Path) -> None:
    the_file(place)
    assert bring(where, place / "given.db") is None
    assert values(where, "SELECT count(*) FROM inside('word7')") == [1]
    export(where, place / "got.db")
    given, got = contents(place / "given.db"), contents(place / "got.db")
    assert got.keys() == given.keys()
    for name in given:
        assert got[name] == given[name], name
    for table in ("inside", "bare", "older"):
        execute(where, f"INSERT INTO {table}(rowid, body) VALUES (1000, 'word7 again')")
        assert values(where, f"SELECT count(*) FROM {table} WHERE {table} MATCH 'word7'") == [2]
    execute(where, f"INSERT INTO boxes VALUES (1000{10 * ', 7'})")
    assert sorted(values(where, "SELECT id FROM boxes WHERE a >= 7 AND b <= 7")) == [7, 1000]
    assert "FOREIGN KEY" in post(where, "exec", sql="INSERT INTO seen VALUES ('new')").text
    post(where, "settings", foreign_keys=False)
    execute(where, "INSERT INTO seen VALUES ('new')")
    assert values(where, "SELECT id FROM counted WHERE v = 'new'") == [4], "no id is given twice"


def a_file_is_larger_than_a_request_and_than_the_memory(where: Target, place: Path) -> None:
    rows = "WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 1600) SELECT hex(zeroblob(5000))"
    file = made(place, f"CREATE TABLE t AS {rows} AS a FROM n")
    tracemalloc.start()
    try:
        assert bring(where, file, replace=True)
        _now, most = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert most < file.stat().st_size
    assert values(where, "SELECT sum(length(a)) FROM t") == [16_000_000]
    assert post(where, "settings").json() == {"foreign_keys": False}


def the_command_prints_an_undo_that_works(where: Target, place: Path) -> None:
    given = ("import", made(place, "CREATE TABLE t AS SELECT 1 AS a"), f"{APP}/users")
    listed = "would drop table t\nwould create table t, rows: 1\n"
    code, said = command(where, *given, "--dry-run", "--replace")
    assert (code, said.startswith(listed), said.endswith(": would be replaced\n")) == (
        0,
        True,
        True,
    )
    code, said = command(where, *given)
    assert (code, said.count("\n"), "--replace" in said) == (1, 1, True), said
    code, said = command(where, *given, "--replace")
    assert (code, "created table t, rows: 1" in said, values(where)) == (0, True, [1]), said
    (undo,) = re.findall(r"to undo it: torpor (.*)", said)
    code, said = command(where, *undo.split())
    assert (code, values(where, "SELECT count(*) FROM t")) == (0, [1600]), said


def what_fails_changes_nothing(where: Target, place: Path) -> None:
    file = made(place, NEW)
    with pytest.raises(ValueError, match="was changed while it was read"):
        bring(where, file, replace=True, progress=lambda _sent: os.utime(file, (1, 1)))
    unique = "UPDATE sqlite_schema SET sql = 'CREATE UNIQUE INDEX i ON t (a)' WHERE name = 'i'"
    twice = made(place, f"{NEW}; INSERT INTO t VALUES (2); PRAGMA writable_schema = ON; {unique}")
    with pytest.raises(TorporError, match="UNIQUE constraint failed"):
        bring(where, twice, replace=True)
    with pytest.raises(TorporError, match="the database has the table 't'"):
        bring(where, file)
    assert values(where, "SELECT count(*) FROM t") == [1600]
    assert not [
        *place.glob("node*/data/.uploads/*/*"),
        *place.glob("node*/data/.history/staged*"),
    ]


def an_export_keeps_vectors_and_settings_but_no_keys(where: Target, place: Path) -> None:
    one, two = (evolve(where, database=name) for name in ("one", "two"))
    orphan = "INSERT INTO child VALUES (7)"
    execute(one, SEARCHABLE)
    post(one, "settings", foreign_keys=False)
    assert post(one, "exec", "exported", sql=orphan).is_success
    export(one, place / "export.db")
    assert post(two, "exec", "replaced", sql="CREATE TABLE old (v)").is_success
    bring(two, place / "export.db", replace=True)
    assert post(two, "settings").json() == {"foreign_keys": False}
    assert post(two, "exec", "exported", sql=orphan).json() == {
        "rows_affected": 1,
        "last_insert_id": 2,
    }
    more = "INSERT INTO notes VALUES ('third note'); "
    more += f"{orphan}; INSERT INTO vectors(rowid, v) VALUES (3, '[4, 4]')"
    written = post(two, "exec", "replaced", sql=more)
    assert (written.status_code, written.json().get("repeated")) == (200, None), written.text
    assert values(two, "SELECT rowid FROM vectors WHERE v MATCH '[3, 3]' AND k = 2") == [3, 2]
    assert values(two, "SELECT count(*) FROM notes('note')") == [3]
    assert values(two, "SELECT count(*) FROM child") == [3]
    assert values(two, "PRAGMA integrity_check") == ["ok"]


def turso_uploads_into_an_empty_database(where: Target, place: Path) -> None:
    """The definitions in an uploaded file can do no more than those of a statement."""
    script = f"{NEW}; CREATE VIEW w AS SELECT load_extension('x')"
    file, where = made(place, script).read_bytes(), evolve(where, database="up")
    api, key = (
        f"/v1/organizations/{APP}/databases",
        {"authorization": f"Bearer {where.gateways.key}"},
    )
    with httpx.Client(base_url=where.gateways.urls[0], headers=key, timeout=60) as http:

        def upload(token: str) -> int:
            given = {"authorization": f"Bearer {token}"}
            return http.post("/db/up/v1/upload", content=file, headers=given).status_code

        assert http.post(api, json={"name": "up", "seed": {"type": "database_upload"}}).is_success
        reads = http.post(f"{api}/up/auth/tokens?authorization=read-only").json()["jwt"]
        writes = http.post(f"{api}/up/auth/tokens").json()["jwt"]
        assert [upload(reads), upload(writes), upload(writes)] == [403, 200, 409]
        assert values(where) == [2, 3]
        assert post(where, "query", sql="SELECT * FROM w").status_code == 400
        assert http.delete(f"{api}/up").is_success
        assert upload(writes) == 401, "a token creates nothing"


def a_write_during_the_last_step_stays(where: Target, place: Path) -> None:
    """These are the steps of a gateway that has found the database empty, and has died since."""
    where, data = evolve(where, database="late"), min(place.glob("node*/data"))
    named, file = {"app": APP, "name": "late"}, made(place, NEW)
    assert post(where, "create").is_success
    with where.client() as client:
        empty = client.database("late").position()
    with uploads.place(data / uploads.DIRECTORY) as upload:
        shutil.copy(file, upload / uploads.BUILT)
        staged = rpc.request(data, "import stage", upload=upload.name, **named)
    execute(where, "CREATE TABLE t AS SELECT 'mine' AS a")
    with pytest.raises(rpc.Rejected, match="was used meanwhile"):
        rpc.request(data, "import", replace=True, unless_after=empty, **named, **staged)
    assert values(where) == ["mine"]
    execute(where, "DROP TABLE t")
    assert bring(where, file), "it fills the database that exists, and can be undone"
    assert values(where) == [2, 3]


async def test_R80_import_is_atomic(tmp_path: Path) -> None:
    """Each step continues with the state that the previous step has left. One of the two nodes has
    no replica of the database."""
    settings = {"database": {"replication_factor": 1}}
    async with cluster(tmp_path, 2, hibernation_timeout="10m", **settings) as nodes:
        stories = (
            everything_comes_in_exactly,
            a_file_is_larger_than_a_request_and_than_the_memory,
            the_command_prints_an_undo_that_works,
            what_fails_changes_nothing,
            an_export_keeps_vectors_and_settings_but_no_keys,
            turso_uploads_into_an_empty_database,
            a_write_during_the_last_step_stays,
        )
        for story, node in zip(stories, cycle(nodes)):
            where = Target(APP, "users", Gateways((node.gateway,), node.key))
            await trio.to_thread.run_sync(story, where, tmp_path)


@pytest.mark.long
def test_import_of_a_folder_resumes_and_keeps_a_database_that_differs(
    three: list[Node], tmp_path: Path
) -> None:
    node = three[0]
    a, b, c = (Target(node.app, f"t-{name}", Gateways((node.gateway,), node.key)) for name in "abc")
    given = ("import", tmp_path, f"{node.app}/t-*")
    the_file(tmp_path)
    (tmp_path / "given.db").rename(tmp_path / "a.db")
    (tmp_path / "b.sql").write_text(f"BEGIN; {NEW};")
    (tmp_path / "c.sql").write_text(f"{SEARCHABLE}; INSERT INTO child VALUES (7)")
    code, said = command(a, *given)
    assert (code, re.findall(r"t-(.): imported", said)) == (1, ["a", "c"]), said
    assert ("cut short" in said, "rows without a parent: 1" in said) == (True, True), said

    (tmp_path / "b.sql").write_text(f"BEGIN; {NEW}; COMMIT;")
    code, said = command(a, *given)
    assert (code, re.findall(r"t-(.): already imported", said)) == (0, ["a", "c"]), said
    assert (values(b), values(c, "SELECT count(*) FROM notes('note')")) == ([2, 3], [2])

    execute(b, "UPDATE t SET a = 4 WHERE a = 3")
    code, said = command(a, *given)
    assert (code, "t-b: not-empty: its contents differ" in said, values(b)) == (1, True, [2, 4])
    code, said = command(a, *given, "--replace")
    assert (code, said.count("to undo it"), values(b)) == (0, 1, [2, 3]), said


def test_import_reports_a_database_that_does_not_work(three: list[Node], tmp_path: Path) -> None:
    where = Target(three[0].app, "broken-a", Gateways((three[0].gateway,), three[0].key))
    script = """CREATE TABLE t (id DEFAULT (uuid4()), a CHECK (a > 0));
        CREATE VIRTUAL TABLE f USING fts5(a, content=t);
        PRAGMA ignore_check_constraints = ON; INSERT INTO t VALUES (1, 0)"""
    file = made(tmp_path, script).rename(tmp_path / "a.db")
    one = ("import", file, f"{where.app}/broken-a")
    folder = ("import", tmp_path, f"{where.app}/broken-*")
    for words, exit_code, action in (
        ((*one, "--dry-run"), 1, "would be imported"),
        ((*folder, "--dry-run"), 1, "would be imported"),
        (one, 0, "imported"),
        (folder, 0, "already imported"),
    ):
        code, said = command(where, *words)
        assert code == exit_code, said
        assert f"broken-a: {action}, but parts of it do not work" in said
        assert "checked the full-text index f against its content" in said
        assert "warning: writes to table t fail (INSERT): unknown function: uuid4()" in said
        assert "warning: the full-text index f does not match" in said
        assert "table t violates a CHECK constraint, rows: 1" in said

    export(where, tmp_path / "export")
    with where.client() as client:
        imported = client.database("broken-b").import_file(tmp_path / "export")
    assert (len(imported.warnings), len(imported.notes), imported.undo) == (2, 1, None)


def test_upload_of_a_libsql_file_is_translated_in_the_sandbox(
    three: list[Node], tmp_path: Path
) -> None:
    where = Target(three[0].app, "random", Gateways((three[0].gateway,), three[0].key))
    edit = "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = sql || ' RANDOM ROWID'"
    script = f"PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT 1 AS a; {edit}"
    bring(where, made(tmp_path, script))
    assert values(where) == [1]


def test_piped_script_that_begins_with_pragmas_creates_its_database(three: list[Node]) -> None:
    where = Target(three[0].app, "piped", Gateways((three[0].gateway,), three[0].key))
    pragmas = "PRAGMA defer_foreign_keys=TRUE; PRAGMA journal_mode = WAL; PRAGMA foreign_keys=OFF"
    script = f"{pragmas}; CREATE TABLE t (a REFERENCES missing); INSERT INTO t VALUES (1)"
    assert command(where, "sql", f"{where.app}/piped", "-c", script) == (0, "")
    assert values(where) == [1]
    peers = [where.gateways.urls[0]]
    with closing(
        dbapi.connect(
            app=where.app,
            database="new",
            key=where.gateways.key,
            peers=peers,
            must_exist=True,
            autocommit=True,
        )
    ) as connection:
        connection.execute("PRAGMA writable_schema = ON")
        with pytest.raises(dbapi.Error, match="writable_schema"):
            connection.execute("CREATE TABLE t (a)")
        connection.execute("CREATE TABLE t (a)")
