"""``torpor import`` on real nodes: all of it or nothing, whatever its size."""

from __future__ import annotations

import base64
import os
import shutil
import sqlite3
import subprocess
import sys
import tracemalloc
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import evolve

from runtime.cli.importing.reading import read
from runtime.cli.importing.sending import send
from runtime.cli.importing.sources import opened
from runtime.cli.target import Failed, Target
from runtime.cli.transfers import export
from tests.cluster.cluster_world import cluster
from tests.gateway.odd_file import contents, the_file
from tests.node.node_world import APP
from torpor import Client, TorporError, calls

pytestmark = pytest.mark.real

NEW = "CREATE TABLE t (a CHECK (t.a > 0)); INSERT INTO t VALUES (2), (3); CREATE INDEX i ON t (a)"


def made(place: Path, script: str) -> Path:
    file = place / f"{len(list(place.iterdir()))}.db"
    with closing(sqlite3.connect(file)) as database:
        database.executescript(script)
    return file


def bring(where: Target, file: Path, **options: Any) -> None:
    with opened(file) as source:
        send(where, source, read(source.database), replace=True, **options)


def values(where: Target, sql: str = "SELECT a FROM t") -> list[Any]:
    with where.client() as client:
        return [row[0] for row in client.database(where.database).query(sql).rows]


def execute(where: Target, sql: str) -> None:
    with where.client() as client:
        client.database(where.database).execute(sql)


def hidden(where: Target) -> list[str]:
    return values(where, "SELECT name FROM sqlite_schema WHERE name GLOB '*torpor_import*'")


def command(where: Target, *words: object) -> tuple[int, str]:
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "runtime.cli.torpor",
            "import",
            *map(str, words),
            f"{APP}/{where.database}",
        ],
        env=os.environ | {"TORPOR_URL": where.url, "TORPOR_KEY": where.key},
        capture_output=True,
        text=True,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


def everything_comes_in_exactly(where: Target, place: Path) -> None:
    the_file(place)
    for _replaces_itself in range(2):
        bring(where, place / "given.db")
    for file in place.glob("node*/data/*/*/rqlite/db.sqlite*"):  # an export would give new rowids
        shutil.copy(file, place)
    given, got = contents(place / "given.db"), contents(place / "db.sqlite")
    for one in (given, got):
        # A table that was renamed has its name in quotes.
        one["schema"] = [
            str(row).replace('"', "").replace("'", "").replace("\\", "") for row in one["schema"]
        ]
    assert got.keys() == given.keys()
    for name in given:
        assert got[name] == given[name], name
    for table in ("inside", "bare", "older"):
        execute(where, f"INSERT INTO {table}(rowid, body) VALUES (1000, 'word7 again')")
        assert values(where, f"SELECT count(*) FROM {table} WHERE {table} MATCH 'word7'") == [2]
    execute(where, f"INSERT INTO boxes VALUES (1000{10 * ', 7'})")
    assert sorted(values(where, "SELECT id FROM boxes WHERE a >= 7 AND b <= 7")) == [7, 1000]


def a_file_is_larger_than_a_request_and_than_the_memory(where: Target, place: Path) -> None:
    rows = "WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 1600) SELECT hex(zeroblob(5000))"
    file = made(place, f"CREATE TABLE t AS {rows} AS a FROM n")
    tracemalloc.start()
    try:
        bring(where, file)
        _now, most = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert most < file.stat().st_size
    assert values(where, "SELECT sum(length(a)) FROM t") == [16_000_000]


def the_command_says_what_it_does(where: Target, place: Path) -> None:
    file = made(place, "CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    assert command(where, file, "--dry-run", "--replace") == (
        0,
        "would drop table t\nwould create table t, rows: 1\n",
    )
    code, said = command(where, file)
    assert (code, said.count("\n"), "--replace" in said) == (1, 1, True)
    assert values(where, "SELECT count(*) FROM t") == [1600]
    assert "created table t, rows: 1" in command(where, file, "--replace")[1]
    assert values(where) == [1]


def what_fails_changes_nothing(where: Target, place: Path) -> None:
    file = made(place, NEW)

    def interrupt(_rows: int) -> None:
        assert hidden(where)
        assert values(where) == [1]
        with pytest.raises(TorporError, match="may not be modified"):
            execute(where, f"DELETE FROM {hidden(where)[-1]}")
        raise KeyboardInterrupt

    with pytest.raises(Failed, match="nothing was imported: it was interrupted"):
        bring(where, file, progress=interrupt)
    assert hidden(where) == []
    with pytest.raises(Failed, match="was changed while it was read"):
        bring(where, file, progress=lambda _rows: os.utime(file, (1, 1)))
    with pytest.raises(Failed, match="nothing was imported: import-over"):
        bring(where, file, progress=lambda _rows: command(where, "--abandon"))
    with opened(file) as source, pytest.raises(Failed, match="not got exactly 3 rows"):
        send(where, source, evolve(read(source.database), counts={"t": 3}), replace=True)
    # This fails in the last transaction, after it has dropped the old table.
    unique = "UPDATE sqlite_schema SET sql = 'CREATE UNIQUE INDEX i ON t (a)' WHERE name = 'i'"
    twice = made(place, f"{NEW}; INSERT INTO t VALUES (2); PRAGMA writable_schema = ON; {unique}")
    with pytest.raises(Failed, match="UNIQUE constraint failed"):
        bring(where, twice)
    assert (values(where), hidden(where)) == ([1], [])


def an_interrupted_finish_is_told_as_it_was(where: Target, place: Path) -> None:
    request = Client.request

    def interrupted(*, arrives: bool) -> Callable[..., Any]:
        first = iter([True])

        def instead(client: Client, call: calls.Call[Any], *more: Any) -> Any:
            if b'"do":"finish"' in call.body and next(first, False):
                if arrives:
                    request(client, call)
                    execute(where, "INSERT INTO t VALUES (4)")
                raise KeyboardInterrupt
            return request(client, call, *more)

        return instead

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Client, "request", interrupted(arrives=False))
        with pytest.raises(Failed, match="nothing was imported"):
            bring(where, made(place, NEW))
        assert values(where) == [1]
        patch.setattr(Client, "request", interrupted(arrives=True))
        bring(where, made(place, NEW))
    assert values(where) == [2, 3, 4]


def a_hostile_client_brings_in_nothing_else(where: Target, place: Path) -> None:
    def step(do: str, script: str = NEW, **members: Any) -> str:
        if do != "rows":
            members["outline"] = base64.b64encode(made(place, script).read_bytes()).decode()
        usual = {"id": 16 * "a", "table": "t", "columns": ["rowid", "a"], "counts": {"t": 1}}
        try:
            client.request(calls.import_step("other", do, **usual | members))
        except TorporError as error:
            return error.type
        return "done"

    where = evolve(where, database="other")
    with where.client() as client:
        assert step("begin", "CREATE TABLE t (a CHECK (sqrt(a)))") == "invalid-file"
        assert step("abandon") == "no-such-database"
        assert step("begin", id="a (a); --") == "bad-request"
        assert step("begin") == "done"
        for text in (
            "",
            "(",
            "()",
            "(1,random())",
            "(1,1);SELECT(1)",
            "(1,'\0')",
            "(1,1)--)",
            "(1,'a'')",
            "(1,1),(",
            "'1,1)",
        ):
            assert step("rows", values=text) == "bad-request", text
        assert step("rows", columns=["a"], values="(1)") == "invalid-file"
        assert step("rows", values="(1,1)") == "done"
        assert step("finish", "CREATE TABLE t (b)") == "import-over"
        execute(where, "CREATE TABLE meanwhile (a)")
        assert step("finish") == "not-empty"
        # Its client is gone. What it has left is not imported with an export, and is removed.
        export(where, place / "unfinished.db")
        bring(where, place / "unfinished.db")
        assert step("finish", replace=True) == "import-over"
    assert (hidden(where), values(where, "SELECT count(*) FROM meanwhile")) == ([], [0])


@pytest.mark.slow
async def test_R80_F232_F85_an_import_in_steps_happens_whole_or_not_at_all(tmp_path: Path) -> None:
    """Each story goes on with what the one before has left. One of the two nodes has no copy."""
    settings = {"database": {"replication_factor": 1}, "gateway": {"max_import": "1MiB"}}
    async with cluster(tmp_path, 2, hibernation_timeout="10m", **settings) as nodes:
        stories = (
            everything_comes_in_exactly,
            a_file_is_larger_than_a_request_and_than_the_memory,
            the_command_says_what_it_does,
            what_fails_changes_nothing,
            an_interrupted_finish_is_told_as_it_was,
            a_hostile_client_brings_in_nothing_else,
        )
        for story, node in zip(stories, 3 * nodes, strict=True):
            where = Target(APP, "users", node.node.gateway, node.key)
            await trio.to_thread.run_sync(story, where, tmp_path)
