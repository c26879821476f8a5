"""The rest of the HTTP interface: transactions, the schema, tables, forms of values, consistency;
real workers, real rqlited."""

from __future__ import annotations

from pathlib import Path

import httpx
import pytest

from tests.gateway.gateway_world import ENDLESS, World, gateway, kind_of, post, prepare, rqliteds

pytestmark = pytest.mark.real


@pytest.fixture
async def served(empty: World) -> World:
    await prepare(empty, "CREATE TABLE t (id INTEGER PRIMARY KEY, v, b BLOB, u UNIQUE)")
    return empty


async def count(client: httpx.AsyncClient) -> int:
    return (await post(client, "query", sql="SELECT count(*) AS n FROM t")).json()["items"][0]["n"]


async def test_R32_transaction_endpoint_returns_the_result_of_each_statement(served: World) -> None:
    async with served.client() as client:
        done = await post(
            client,
            "transaction",
            queries=[
                "INSERT INTO t(v) VALUES (1), (2)",
                {"sql": "UPDATE t SET v = :v WHERE id = :id", "args": {"v": 5, "id": 2}},
                {"sql": "INSERT INTO t(b) VALUES (?)", "args": [{"base64": "AAH/"}]},
                "CREATE TABLE other (x)",
            ],
        )
        assert done.json() == {
            "success": True,
            "results": [
                {"rows_affected": 2, "last_insert_id": 2},
                {"rows_affected": 1, "last_insert_id": 0},
                {"rows_affected": 1, "last_insert_id": 3},
                {"rows_affected": 0, "last_insert_id": 0},
            ],
        }
        read = await post(
            client,
            "transaction",
            queries=["SELECT v FROM t WHERE id = 2", "SELECT b FROM t WHERE id = 3"],
        )
        assert [r["items"] for r in read.json()["results"]] == [
            [{"v": 5}],
            [{"b": {"base64": "AAH/"}}],
        ]


async def test_R32_a_transaction_may_read_what_it_writes(served: World) -> None:
    async with served.client() as client:
        done = await post(
            client,
            "transaction",
            queries=[
                "SELECT count(*) AS n FROM t",
                {
                    "sql": "INSERT INTO t(v, b) VALUES (:v, :b)",
                    "args": {"v": 1, "b": {"base64": "AP8="}},
                },
                {"sql": "SELECT v, b FROM t WHERE v = ?", "args": [1]},
                "VALUES (1)",
            ],
        )
        assert done.json()["results"] == [
            {"items": [{"n": 0}], "count": 1},
            {"rows_affected": 1, "last_insert_id": 1},
            {"items": [{"v": 1, "b": {"base64": "AP8="}}], "count": 1},
            {"items": [{"column1": 1}], "count": 1},
        ]


async def test_R32_a_transaction_that_fails_leaves_nothing(served: World) -> None:
    async with served.client() as client:
        await post(client, "exec", sql="INSERT INTO t(u) VALUES (1)")
        for failing, kind, detail in (
            ("SELECT * FROM nope", "sql-error", "queries[2]: no such table"),
            ("INSERT INTO nope VALUES (1)", "sql-error", "queries[2]: no such table"),
            ("INSERT INTO t(u) VALUES (1)", "sql-error", "queries[2]: UNIQUE"),
            ("INSERT OR FAIL INTO t(u) VALUES (4), (1)", "sql-error", "queries[2]: UNIQUE"),
            ("SELECT abs(-9223372036854775808)", "sql-error", "queries[2]: integer overflow"),
            ({"sql": "SELECT ?", "args": []}, "sql-error", "queries[2]: "),
            ({"sql": "DELETE FROM t WHERE id = ?", "args": []}, "sql-error", "queries[2]: "),
            ("BEGIN", "sql-refused", "queries[2]: "),
            ("COMMIT", "sql-refused", "queries[2]: "),
            ("nonsense", "sql-error", "queries[2]: "),
            ({"sql": "SELECT 1", "nonsense": 1}, "bad-request", "nonsense"),
        ):
            queries = ["INSERT INTO t(u) VALUES (2)", "SELECT 1", failing, "DELETE FROM t"]
            failed = await post(client, "transaction", queries=queries)
            assert kind_of(failed) == kind, failing
            assert detail in failed.json()["detail"]
            assert "may_have_committed" not in failed.json()
            assert await count(client) == 1


async def test_R32_a_transaction_may_mix_definitions_pragmas_and_returning(served: World) -> None:
    queries = ["CREATE TABLE x (y)", "PRAGMA table_info(x)", "INSERT INTO x VALUES (5) RETURNING y"]
    async with served.client() as client:
        _, columns, row = (await post(client, "transaction", queries=queries)).json()["results"]
        assert [column["name"] for column in columns["items"]] == ["y"]
        assert row == {"rows_affected": 1, "last_insert_id": 1, "items": [{"y": 5}], "count": 1}


async def test_OR_FAIL_keeps_the_rows_before_the_error(served: World) -> None:
    async with served.client() as client:
        failed = await post(client, "exec", sql="INSERT OR FAIL INTO t(u) VALUES (1), (2), (1)")
        assert kind_of(failed) == "sql-error"
        assert await count(client) == 2


async def test_last_insert_id_is_never_that_of_an_earlier_statement(served: World) -> None:
    async with served.client() as client:
        await post(client, "exec", sql="CREATE TABLE w (k PRIMARY KEY) WITHOUT ROWID")
        for n, sql in enumerate(
            (
                "INSERT INTO t(u) VALUES (0) ON CONFLICT DO UPDATE SET v = 1",
                "INSERT OR IGNORE INTO t(u) VALUES (0)",
                "REPLACE INTO w VALUES (1)",
                "UPDATE t SET v = 2",
            )
        ):
            queries = [f"INSERT INTO t(u) VALUES ({n})", sql]
            results = (await post(client, "transaction", queries=queries)).json()["results"]
            results.append((await post(client, "exec", sql=sql)).json())
            assert [result["last_insert_id"] for result in results] == [n + 1, 0, 0], sql


async def test_the_statements_of_a_transaction_are_bounded(served: World) -> None:
    async with served.client() as client:
        assert (
            kind_of(await post(client, "transaction", queries=["DELETE FROM t"] * 1001))
            == "too-large (statements)"
        )
        assert kind_of(await post(client, "transaction", queries=[])) == "bad-request"
        assert (
            await post(client, "transaction", queries=["DELETE FROM t"] * 1000)
        ).status_code == 200


async def test_R33_R34_tables_are_created_listed_in_the_schema_and_dropped(served: World) -> None:
    async with served.client() as client:
        odd = 'a "b"; DROP TABLE t; --'
        quoted = '"' + odd.replace('"', '""') + '"'
        await post(client, "create-table", schema=f'CREATE TABLE {quoted} (x, "y z")')
        expected = {
            "tables": [
                {"name": odd, "columns": ["x", "y z"], "sql": f'CREATE TABLE {quoted} (x, "y z")'},
                {
                    "name": "t",
                    "columns": ["id", "v", "b", "u"],
                    "sql": "CREATE TABLE t (id INTEGER PRIMARY KEY, v, b BLOB, u UNIQUE)",
                },
            ]
        }
        assert (await post(client, "schema")).json() == expected
        assert (await client.get("/v1/database/schema?database=users")).json() == expected
        assert kind_of(await client.get("/v1/database/schema?database=users&x=1")) == "bad-request"
        assert kind_of(await client.get("/v1/database/schema")) == "bad-request"
        assert (await post(client, "drop-table", table_name=odd)).json() == {"rows_affected": 0}
        assert [t["name"] for t in (await post(client, "schema")).json()["tables"]] == ["t"]
        for name, kind in (
            ("", "bad-request"),
            ("nope", "sql-error"),
            ("a\0b", "bad-request"),
        ):
            assert kind_of(await post(client, "drop-table", table_name=name)) == kind
        for schema in ("DROP TABLE t", "SELECT 1", "CREATE INDEX i ON t(v)"):
            assert kind_of(await post(client, "create-table", schema=schema)) == "wrong-endpoint"


async def test_R31_rows_and_values_are_returned_in_the_requested_format(served: World) -> None:
    async with served.client() as client:
        big = 2**53
        await post(
            client,
            "exec",
            sql="INSERT INTO t(id, v, b) VALUES (?, ?, ?)",
            args=[1, big, {"base64": "AP8="}],
        )
        await post(
            client,
            "exec",
            sql="INSERT INTO t(id, v, b) VALUES (:i, :n, :b)",
            args={"i": 2, "n": None, "b": {"base64": ""}},
        )
        await post(
            client, "exec", sql="INSERT INTO t(id, v, b) VALUES (3, 1.5, 'text in a BLOB column')"
        )
        sql = "SELECT id, v, b, v FROM t ORDER BY id"
        items = (await post(client, "query", sql=sql)).json()["items"]
        assert items == [
            {"id": 1, "v": big, "b": {"base64": "AP8="}, "v:1": big},
            {"id": 2, "v": None, "b": {"base64": ""}, "v:1": None},
            {"id": 3, "v": 1.5, "b": "text in a BLOB column", "v:1": 1.5},
        ]
        rows = (await post(client, "query", sql=sql, format="rows", big_integers="text")).json()
        assert rows["columns"] == ["id", "v", "b", "v"]
        assert len(rows["types"]) == 4
        assert rows["count"] == 3
        assert rows["rows"][0] == [1, str(big), {"base64": "AP8="}, str(big)]
        returned = await post(
            client, "exec", sql="UPDATE t SET v = 2 WHERE id = 1 RETURNING id, b", format="rows"
        )
        assert returned.json()["rows"] == [[1, {"base64": "AP8="}]]


async def test_R31_text_that_is_not_utf_8_gives_value_not_exact(served: World) -> None:
    sql = "INSERT INTO t(id, v) VALUES (1, CAST(x'00ff' AS TEXT)), (2, ?), (3, x'00ff')"
    async with served.client() as client:
        await post(client, "exec", sql=sql, args=["\\ufffd \ufffd \\"])
        refused = await post(client, "query", sql="SELECT v FROM t WHERE id = 1")
        assert (kind_of(refused), refused.status_code) == ("value-not-exact", 422)
        cast = await post(client, "query", sql="SELECT CAST(v AS BLOB) AS v FROM t WHERE id = 1")
        assert cast.json()["items"] == [{"v": {"base64": "AP8="}}]
        others = await post(client, "query", sql="SELECT v FROM t WHERE id > 1")
        assert others.json()["items"] == [{"v": "\\ufffd \ufffd \\"}, {"v": {"base64": "AP8="}}]
        deleted = await post(client, "exec", sql="DELETE FROM t RETURNING v")
        assert kind_of(deleted) == "value-not-exact"
        assert await count(client) == 3


async def test_query_accepts_each_consistency_level_and_rejects_unknown_ones(served: World) -> None:
    async with served.client() as client:
        for level in ("weak", "strong", "none"):
            assert (await post(client, "query", sql="SELECT 1 AS x", consistency=level)).json()[
                "items"
            ] == [{"x": 1}]
        assert (
            kind_of(await post(client, "query", sql="SELECT 1", consistency="linear"))
            == "bad-request"
        )


async def test_R37_transaction_has_its_own_timeout(tmp_path: Path) -> None:
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        users = {("one", "users"): running["one"].url}
        async with gateway(users, transaction_timeout_s=1.0) as world, world.client() as client:
            late = await post(client, "transaction", queries=["SELECT 1", ENDLESS])
            assert (kind_of(late), late.status_code) == ("query-timeout", 504)
            assert "may_have_committed" not in late.json()
            await world.engine.drained(world.engine.gate("one", "users", is_open=False))


async def test_misspelled_named_argument_is_an_error_instead_of_null(served: World) -> None:
    async with served.client() as client:
        await post(client, "exec", sql="CREATE TABLE named (a, b)")
        sql = "INSERT INTO named VALUES (:one, @two)"
        refused = await post(client, "exec", sql=sql, args={"one": 1, "tow": 2})
        assert kind_of(refused) == "sql-error"
        assert "two" in refused.json()["detail"]
        unnamed = await post(client, "exec", sql=sql.replace("@two", "?"), args={"one": 1})
        assert kind_of(unnamed) == "sql-error"
        assert (await post(client, "query", sql="SELECT * FROM named")).json()["count"] == 0
        for args in ({"one": 1, "two": None}, {"one": 1, "two": 2, "unused": 3}):
            assert (await post(client, "exec", sql=sql, args=args)).status_code == 200


async def test_R61_path_with_a_line_break_or_nul_is_not_found(served: World) -> None:
    async with served.client() as client:
        for path in ("exec%0A", "exec%0D", "exec%00"):
            answer = await client.post(f"/v1/database/{path}", json={"database": "a", "sql": "b"})
            assert kind_of(answer) == "not-found"
