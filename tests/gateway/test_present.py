"""Defaults and triggers that use the present time (R26), and give the same rows whenever and
wherever the log is played (F221)."""

from __future__ import annotations

import sqlite3
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from runtime.gateway.sql.present import MARKS, NEEDED, unmarked
from runtime.gateway.sql.settling import settled_now
from runtime.gateway.sql.vetting import Refused, Write, vet
from tests.gateway.gateway_world import World, gateway, kind_of, post, rqliteds
from tests.gateway.transactions_world import Tx, rows

NOW = "unixepoch('now', 'subsec')"
SCHEMA = (
    (
        f"CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE, at NOT NULL DEFAULT ({NOW}), "
        "stamp DEFAULT CURRENT_TIMESTAMP, day DEFAULT (CURRENT_DATE), hour DEFAULT CURRENT_TIME)"
    ),
    f"CREATE TABLE log (what, at DEFAULT ({NOW}))",
    "CREATE TABLE plain (a)",
    "CREATE TABLE documents (a CHECK (json_valid(a)), b AS (a ->> 'b'))",
    "CREATE VIRTUAL TABLE five USING fts5(a)",
    "CREATE VIRTUAL TABLE four USING fts4(a)",
    (
        "CREATE TRIGGER found AFTER INSERT ON t BEGIN INSERT INTO five VALUES (new.a); "
        "INSERT INTO four VALUES (new.a); END"
    ),
    f"CREATE TRIGGER touched AFTER UPDATE OF a ON t BEGIN UPDATE t SET at = {NOW} WHERE id = new.id; END",
    "CREATE TRIGGER logged AFTER INSERT ON plain BEGIN INSERT INTO log(what) VALUES (new.a); END",
)
INSERT = "INSERT INTO t(a) VALUES ('{}')".format
MIGRATION = (
    "CREATE TABLE m (a, at DEFAULT CURRENT_TIMESTAMP)",
    "INSERT INTO m(a) VALUES (1)",
    "INSERT INTO t(a) SELECT 'before ' || count(*) FROM t",
    "ALTER TABLE m ADD COLUMN b",
    "ALTER TABLE m RENAME COLUMN at TO made",
    "INSERT INTO m(b) VALUES (2)",
    "INSERT INTO t(a) SELECT 'after ' || count(*) FROM t",
    "DROP TABLE m",
)


@pytest.mark.parametrize("sql", SCHEMA)
def test_R26_a_definition_comes_back_as_it_was_written(sql: str) -> None:
    verdict = vet(sql)
    assert isinstance(verdict, Write)
    stored = settled_now(sql, verdict.open, (), first=True)
    assert "'now'" not in stored
    assert "CURRENT_" not in stored
    assert (unmarked(stored), vet(stored)) == (sql, verdict)


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE t (a DEFAULT CURRENT_DATE CHECK (a <= CURRENT_DATE))",
        "CREATE TABLE t (a, b AS (date()))",
        "CREATE TABLE t AS SELECT CURRENT_TIME",
        "CREATE TABLE t (a DEFAULT (datetime('now', 'localtime')))",
        "CREATE TABLE t (a DEFAULT (CURRENT_TIME || random()))",
        "CREATE VIEW v AS SELECT date('now')",
        f"CREATE INDEX i ON t (a || {MARKS['current_time']})",
        f"CREATE TABLE t (a DEFAULT '{NEEDED}')",
    ],
)
def test_F221_the_present_is_refused_where_no_write_can_give_it(sql: str) -> None:
    verdict = vet(sql)
    assert isinstance(verdict, Refused)
    assert not verdict.syntax


async def done(client: httpx.AsyncClient, endpoint: str, **members: Any) -> Any:
    answer = await post(client, endpoint, **members)
    assert answer.is_success, answer.text
    return answer.json()


async def _each_way_in(world: World, client: httpx.AsyncClient) -> None:
    """Each has a name of its own for the database, so the worker has yet to learn that it needs
    the time. The trigger fails after the first row: none may come twice."""
    sql = "INSERT INTO plain VALUES (1), (2)"
    for n in range(8):
        world.keeper.urls["one", f"n{n}"] = world.keeper.urls["one", "users"]
    assert await done(client, "exec", database="n0", sql=sql) == {
        "rows_affected": 2,
        "last_insert_id": 2,
    }
    assert (await done(client, "exec", database="n1", sql=f"{sql} RETURNING a"))["count"] == 2
    await done(client, "transaction", database="n2", queries=[sql, "SELECT * FROM log"])
    for name, text in 2 * (("n3", sql), ("n4", f"{sql} RETURNING a")):
        keyed = await client.post(
            "/v1/database/exec",
            json={"database": name, "sql": text},
            headers={"Idempotency-Key": name},
        )
        assert keyed.json()["rows_affected"] == 2
    for name, path in (("n5", "execute"), ("n6", "execute?transaction"), ("n7", "request")):
        answer = await client.post(
            f"{world.host.rqlite_url}/db/{path}",
            json=["INSERT INTO log VALUES (0, NULL)", sql],
            auth=(name, world.keys["one"]),
        )
        assert [one["rows_affected"] for one in answer.json()["results"]] == [1, 2]
    assert await rows(client, "SELECT count(*) FROM plain") == [[16]]
    assert await rows(client, "SELECT count(*), count(at) FROM log") == [[19, 16]]


async def _each_kind_of_write(client: httpx.AsyncClient) -> None:
    for sql in (
        "INSERT INTO t DEFAULT VALUES",
        "REPLACE INTO t(id, at) VALUES (1, NULL)",
        "UPDATE OR REPLACE t SET at = NULL",
        "UPDATE t SET a = 'first'",
        f"{INSERT('first')} ON CONFLICT DO UPDATE SET at = excluded.at",
    ):
        before = time.time()
        await done(client, "exec", sql=sql)
        ((at,),) = await rows(client, "SELECT at FROM t")
        assert before - 0.002 <= at <= time.time(), sql
    await done(client, "transaction", queries=MIGRATION)
    async with trio.open_nursery() as nursery:
        for n in range(20):
            nursery.start_soon(partial(done, client, "exec", sql=INSERT(n)))
    agree = "stamp = day || ' ' || hour AND stamp = datetime(CAST(at AS INT), 'unixepoch')"
    assert await rows(client, f"SELECT count(*) FROM t WHERE id > 1 AND {agree}") == [[22]]


async def _an_open_transaction(client: httpx.AsyncClient) -> None:
    tx = Tx(client)
    await tx.do("INSERT INTO log(rowid) VALUES (77)")
    await tx.do("INSERT INTO plain VALUES (last_insert_rowid())")
    assert await tx.do("SELECT a FROM plain WHERE rowid > 16") == [[77]]
    told = await tx.do(f"{INSERT('told')} RETURNING id, at")
    assert "UNIQUE" in (await tx.send(INSERT("told"))).text
    for sql in (
        "SAVEPOINT s",
        INSERT("no"),
        "ROLLBACK TO s",
        INSERT("yes"),
        "PRAGMA table_info(t)",
        *MIGRATION,
        "SELECT * FROM t",
    ):
        await tx.do(sql)
    await tx.commit()
    assert await rows(client, "SELECT id, at FROM t WHERE a = 'told'") == told


async def _no_time_stays_behind(client: httpx.AsyncClient, rqlited: str) -> None:
    """A member that starts later would not have it."""
    twice = INSERT("first")
    for endpoint, members in (
        ("exec", {"sql": twice}),
        ("exec", {"sql": f"{twice.replace('INTO', 'OR ROLLBACK INTO')} RETURNING a"}),
        ("transaction", {"queries": [INSERT("new"), twice]}),
        ("transaction", {"queries": [INSERT("new"), "INSERT INTO nowhere VALUES (1)"]}),
        ("transaction", {"queries": ["SELECT 1", twice]}),
        ("exec", {"sql": "UPDATE sqlite_schema SET sql = ''"}),
    ):
        assert kind_of(await post(client, endpoint, **members)) == "sql-error"
        assert NEEDED in (await client.post(f"{rqlited}/db/execute", json=[INSERT("raw")])).text


@pytest.mark.real
async def test_R26_F221_F246_defaults_and_triggers_get_the_time_of_their_write(
    tmp_path: Path,
) -> None:
    with closing(sqlite3.connect(":memory:")) as source:
        source.executescript(";".join(SCHEMA))
        file = source.serialize()
    with rqliteds(tmp_path, "one") as running:
        member = running["one"]
        await member.ready()
        async with gateway({("one", "users"): member.url}) as world, world.client() as client:
            imported = await client.post("/v1/database/import?database=users", content=file)
            assert imported.is_success, imported.text
            assert (await done(client, "schema"))["tables"][-1]["sql"] == SCHEMA[0]
            await _each_way_in(world, client)
            await _each_kind_of_write(client)
            await _an_open_transaction(client)
            await _no_time_stays_behind(client, member.url)
            for table in ("five", "four"):
                await done(
                    client, "exec", sql=f"INSERT INTO {table}({table}) VALUES ('integrity-check')"
                )
                found = f"SELECT count(*) FROM {table} WHERE a MATCH 'before OR after'"
                assert await rows(client, found) == [[4]]
            everything = [f"SELECT * FROM {table}" for table in ("t", "log", "plain", "five_data")]
            before = await done(client, "transaction", queries=everything)
            member.kill()
            member.start()
            await member.ready()
            assert await done(client, "transaction", queries=everything) == before
            file = (await client.get("/v1/database/export?database=users")).content
    with closing(sqlite3.connect(":memory:")) as exported:
        exported.deserialize(file)
        assert {sql for (sql,) in exported.execute("SELECT sql FROM sqlite_schema")} >= set(SCHEMA)
