"""The id that an INSERT's answer has is that of its own row, or there is none: against a real
rqlited, alone, in transactions, with others, and for clients of rqlite (F117). And what is answered
with an error has not happened (F116)."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from tests.gateway.gateway_world import World, kind_of, one_database, post

pytestmark = pytest.mark.real

UPSERT = "INSERT INTO t (v) VALUES ('a') ON CONFLICT (v) DO UPDATE SET n = n + 1"
SCHEMA = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE, n DEFAULT 0)",
    "CREATE TABLE child (id INTEGER PRIMARY KEY, of)",
    "CREATE TABLE w (k PRIMARY KEY, of) WITHOUT ROWID",
    "CREATE VIEW seen AS SELECT v FROM t",
    "CREATE TRIGGER see INSTEAD OF INSERT ON seen BEGIN INSERT INTO t (v) VALUES (new.v); END",
    "INSERT INTO t (id, v) VALUES (41, 'a')",
)


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[World]:
    async with one_database(tmp_path, *SCHEMA) as world:
        yield world


ALONE = [
    (UPSERT, 0),
    ("INSERT INTO t (v) VALUES ('b') ON CONFLICT (v) DO UPDATE SET n = n + 1", 42),
    ("INSERT INTO w VALUES (1, 2)", 0),
    ("INSERT INTO seen VALUES ('b')", 0),
    ("INSERT OR IGNORE INTO t (v) VALUES ('a')", 0),
    ("INSERT OR REPLACE INTO t (id, v) VALUES (41, 'a')", 41),
    ("REPLACE INTO t (id, v) VALUES (50, 'b'), (45, 'c')", 45),
    ("UPDATE t SET n = 1", 0),
]


@pytest.mark.parametrize(("sql", "expected"), ALONE)
@pytest.mark.parametrize("key", ["", "key"])
async def test_F117_an_answer_never_has_the_id_of_another_row(
    served: World, sql: str, expected: int, key: str
) -> None:
    headers = {"Idempotency-Key": key} if key else {}
    async with served.client() as client:
        await post(client, "exec", sql="INSERT INTO child (id) VALUES (7)")
        for _ in range(2 if key else 1):
            answer = await client.post(
                "/v1/database/exec", json={"database": "users", "sql": sql}, headers=headers
            )
            assert answer.json()["last_insert_id"] == expected, answer.text


async def test_F117_nor_in_a_transaction_which_may_ask_for_the_last_id_itself(
    served: World,
) -> None:
    async with served.client() as client:

        async def ids(*queries: str) -> list[int]:
            answer = await post(client, "transaction", queries=queries)
            assert answer.status_code == 200, answer.text
            return [result.get("last_insert_id", -1) for result in answer.json()["results"]]

        child, w = "INSERT INTO child (of) VALUES (1)", "INSERT INTO w VALUES ({}, 1)"
        assert await ids(
            child, w.format(1), UPSERT, child, child, w.format(2), "DELETE FROM w"
        ) == [
            1,
            0,
            0,
            2,
            3,
            0,
            0,
        ]
        made = "CREATE TABLE child (id PRIMARY KEY DEFAULT 1, of) WITHOUT ROWID"
        assert await ids(child, "DROP TABLE child", made, child) == [4, 0, 0, 0]
        await ids("DROP TABLE child", "CREATE TABLE child (id INTEGER PRIMARY KEY, of)")
        of = "INSERT INTO child (of) VALUES (last_insert_rowid())"
        assert await ids("INSERT INTO t (id) VALUES (1)", of, of, w.format(3), of, UPSERT, of) == [
            1,
            1,
            2,
            0,
            3,
            0,
            4,
        ]
        (items,) = [
            (await post(client, "query", sql="SELECT of FROM child ORDER BY id")).json()["items"]
        ]
        assert [item["of"] for item in items] == [1, 1, 2, 3], (
            "the last id is that of the last row that has one"
        )
        queries = [
            "INSERT INTO t (id) VALUES (60)",
            w.format(4),
            "SELECT last_insert_rowid() AS id",
            of,
        ]
        mixed = await post(client, "transaction", queries=queries)
        assert mixed.json()["results"][2]["items"] == [{"id": 60}]
        assert (await post(client, "query", sql="SELECT of FROM child WHERE id = 5")).json()[
            "items"
        ] == [{"of": 60}]


async def test_F117_nor_when_many_write_at_once(served: World) -> None:
    """They go to rqlited together, into four tables, of which two have no ids."""
    ids: list[tuple[str, int]] = []

    async def writes(client: httpx.AsyncClient, who: int) -> None:
        for n in range(40):
            name = f"{who}-{n}"
            table, sql = [
                ("t", "INSERT INTO t (v) VALUES (?)"),
                ("child", "INSERT INTO child (of) VALUES (?)"),
                ("w", "INSERT INTO w (k) VALUES (?)"),
                (
                    "",
                    (
                        "INSERT INTO t (v) SELECT 'a' WHERE ? > '' ON CONFLICT (v) DO "
                        "UPDATE SET n = n + 1"
                    ),
                ),
            ][(who + n // 10) % 4]
            answer = await post(client, "exec", sql=sql, args=[name])
            assert answer.status_code == 200, answer.text
            found = answer.json()["last_insert_id"]
            if table in ("w", ""):
                assert found == 0, sql
            else:
                ids.append((f"{table} {name}", found))

    async with served.client() as client:
        async with trio.open_nursery() as nursery:
            for who in range(12):
                nursery.start_soon(writes, client, who)
        sql = "SELECT 't ' || v AS name, id FROM t UNION ALL SELECT 'child ' || of, id FROM child"
        there = {
            row["name"]: row["id"] for row in (await post(client, "query", sql=sql)).json()["items"]
        }
    assert len(ids) == 240
    assert all(there[name] == found for name, found in ids)


async def test_F117_nor_for_a_client_of_rqlite(served: World) -> None:
    address = served.host.rqlite_url
    async with httpx.AsyncClient(base_url=address, auth=("users", served.keys["one"])) as client:

        async def results(*statements: str, options: str = "") -> Any:
            answer = await client.post(f"/db/execute?{options}", json=statements)
            return answer.json()["results"]

        child = "INSERT INTO child (of) VALUES (1)"
        both = {"last_insert_id": 1, "rows_affected": 1}
        assert await results(
            child, UPSERT, "INSERT INTO w VALUES (1, 1)", "UPDATE t SET n = 0"
        ) == [
            both,
            *[{"rows_affected": 1}] * 3,
        ]
        failed = await results(
            child, "INSERT INTO w VALUES (1, 1)", child, options="transaction&pretty"
        )
        assert failed == [
            {"last_insert_id": 2, "rows_affected": 1},
            {"error": "UNIQUE constraint failed: w.k"},
        ]
        assert await results(
            "INSERT INTO child (of) VALUES (2)", "INSERT INTO w VALUES (2, last_insert_rowid())"
        ) == [
            {"last_insert_id": 2, "rows_affected": 1},
            {"rows_affected": 1},
        ]
        asked = await client.post("/db/query", json=["SELECT of FROM w WHERE k = 2"])
        assert asked.json()["results"][0]["values"] == [[2]]


async def test_F240_a_trigger_never_sees_the_id_of_an_earlier_request(served: World) -> None:
    """A member that has started since then would see another one."""
    triggers = [
        "CREATE TRIGGER a AFTER INSERT ON w BEGIN UPDATE w SET of = last_insert_rowid() WHERE k = new.k; END",
        "CREATE TRIGGER b AFTER UPDATE ON t BEGIN INSERT INTO w (k) SELECT count(*) FROM w; END",
    ]
    update, rqlite = "UPDATE t SET n = 1", f"{served.host.rqlite_url}/db/execute"
    async with served.client() as client:

        async def many() -> None:
            async with trio.open_nursery() as nursery:
                for _ in range(6):
                    nursery.start_soon(lambda: post(client, "exec", sql=update))

        await post(client, "transaction", queries=triggers)
        for write in (
            many,
            lambda: post(client, "exec", sql="INSERT INTO w (k) VALUES ('k') RETURNING k"),
            lambda: post(client, "transaction", queries=["SELECT 1", update]),
            lambda: client.post(rqlite, json=[update], auth=("users", served.keys["one"])),
        ):
            await post(client, "exec", sql="INSERT INTO child (of) VALUES (1)")
            await write()
        seen = await post(client, "query", sql="SELECT of FROM w")
        assert seen.json()["items"] == [{"of": 0}] * 9


async def test_F243_nobody_is_told_the_count_of_the_gateways_own_statement(served: World) -> None:
    queries = ["INSERT INTO child (of) VALUES (1), (2)", "SELECT changes(), last_insert_rowid()"]
    rqlite = f"{served.host.rqlite_url}/db/request"
    async with served.client() as client:
        for answer in (
            await post(client, "transaction", queries=queries),
            await client.post(rqlite, json=queries, auth=("users", served.keys["one"])),
        ):
            assert "changes() is not certain" in answer.text
        assert (await post(client, "query", sql="SELECT * FROM child")).json()["items"] == []


async def test_F244_a_returning_that_rolls_back_gets_its_own_error(served: World) -> None:
    """First without a table of keys, then with one, then with the present time."""
    insert = "INSERT OR ROLLBACK INTO t (v) VALUES ('{}') RETURNING id".format
    timed = "CREATE TRIGGER x BEFORE INSERT ON t BEGIN UPDATE t SET n = unixepoch(); END"
    async with served.client() as client:
        for key, sql in (("1", insert("b")), ("2", timed), ("3", insert("c"))):
            client.headers["Idempotency-Key"] = f"fails-{key}"
            failed = await post(client, "exec", sql=insert("a"))
            assert failed.json()["detail"] == "UNIQUE constraint failed: t.v"
            client.headers["Idempotency-Key"] = key
            assert (await post(client, "exec", sql=sql)).is_success
        del client.headers["Idempotency-Key"]
        assert (await post(client, "query", sql="SELECT v FROM t")).json()["count"] == 3


async def test_F244_a_full_text_table_does_not_change_the_stored_count(served: World) -> None:
    async with served.client() as client:
        await post(client, "exec", sql="CREATE VIRTUAL TABLE f USING fts5(v)")
        client.headers["Idempotency-Key"] = "key"
        for _ in range(2):
            answer = await post(client, "exec", sql="INSERT INTO f VALUES (1), (2) RETURNING v")
            assert answer.json()["rows_affected"] == 2


FAILS = [
    "INSERT OR FAIL INTO t (v) VALUES ('b'), ('a')",
    "UPDATE OR FAIL t SET v = 'a'",
    "CREATE TABLE x (a UNIQUE ON CONFLICT FAIL)",
    "CREATE TABLE x (a, UNIQUE (a) ON CONFLICT FAIL)",
    "CREATE TRIGGER x BEFORE INSERT ON t WHEN new.v = 'c' BEGIN SELECT RAISE(FAIL, 'no'); END",
    "CREATE TRIGGER x AFTER INSERT ON child BEGIN INSERT OR FAIL INTO t (v) VALUES ('a'); END",
]


@pytest.mark.parametrize("sql", FAILS)
async def test_F116_an_error_means_that_nothing_has_happened(served: World, sql: str) -> None:
    async with served.client() as client:
        refused = await post(client, "exec", sql=sql)
        assert (kind_of(refused), refused.json().get("may_have_committed", False)) == (
            "sql-refused",
            False,
        )
        assert "ABORT" in refused.json()["detail"], "it says what to write instead"
        for how in ("ABORT", "ROLLBACK"):
            await post(client, "exec", sql=sql.replace("FAIL", how))
            await post(client, "exec", sql="INSERT INTO t (v) VALUES ('b'), ('c'), ('a')")
            assert (await post(client, "query", sql="SELECT v FROM t")).json()["items"] == [
                {"v": "a"}
            ], how
            await post(client, "exec", sql="DROP TRIGGER IF EXISTS x")
