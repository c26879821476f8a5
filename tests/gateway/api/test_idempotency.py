"""A write that is repeated with its idempotency key takes effect once, whatever happened to the
first response. These tests use real workers and a real rqlited."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from runtime.common.sql.batch import Batch, Key
from runtime.common.sql.messages import GROUP
from runtime.gateway.database.write_lock import STORED_BYTES
from tests.common.pages.replica import Replica
from tests.gateway.gateway_world import (
    World,
    gateway,
    keyed,
    kind_of,
    prepare,
    rqliteds,
)

pytestmark = pytest.mark.real


@pytest.fixture
async def served(empty: World) -> World:
    await prepare(empty, "CREATE TABLE t (id INTEGER PRIMARY KEY, v, u UNIQUE)")
    return empty


async def rows(
    client: httpx.AsyncClient, sql: str = "SELECT count(*) AS n FROM t"
) -> list[dict[str, Any]]:
    return (await keyed(client, "", "query", sql=sql)).json()["items"]


async def test_repeated_write_has_no_effect_and_gets_the_same_response(served: World) -> None:
    returned = {"items": [{"v": 7}, {"v": 8}], "count": 2}
    cases = {
        "DELETE FROM t": {"rows_affected": 0, "last_insert_id": 0},
        "INSERT INTO t(v) VALUES (1), (2)": {"rows_affected": 2, "last_insert_id": 2},
        "CREATE TABLE x (y)": {"rows_affected": 0, "last_insert_id": 0},
        "INSERT INTO t(v) VALUES (7), (8) RETURNING v": {"rows_affected": 2, "last_insert_id": 4}
        | returned,
    }
    async with served.client() as client:
        for key in ("with a space", "k" * 129):
            assert kind_of(await keyed(client, key, "exec", sql="DELETE FROM t")) == "bad-request"
        for n, (sql, first) in enumerate(cases.items()):
            assert (await keyed(client, f"key-{n}", "exec", sql=sql)).json() == first
        for n, (sql, first) in enumerate(cases.items()):
            again = await keyed(client, f"key-{n}", "exec", sql=sql)
            assert again.json() == first | {"repeated": True}
        assert await rows(client) == [{"n": 4}]


async def test_a_repeat_of_a_large_result_has_only_its_counts(served: World) -> None:
    sql = f"INSERT INTO t(v) VALUES (hex(zeroblob({STORED_BYTES}))) RETURNING v"
    async with served.client() as client:
        assert (await keyed(client, "key", "exec", sql=sql)).json()["count"] == 1
        again = await keyed(client, "key", "exec", sql=sql)
        assert again.json() == {"rows_affected": 1, "last_insert_id": 1, "repeated": True}


async def test_a_repeat_is_recognized_after_the_schema_has_changed(served: World) -> None:
    sql = "INSERT INTO t(v) VALUES (random()) RETURNING v"
    async with served.client() as client:
        first = await keyed(client, "key", "exec", sql=sql)
        await keyed(client, "", "exec", sql="DROP TABLE t")
        again = await keyed(client, "key", "exec", sql=sql)
        assert again.json() == first.json() | {"repeated": True}


async def test_idempotency_key_cannot_be_reused_for_another_request(served: World) -> None:
    async with served.client() as client:
        await keyed(client, "key", "exec", sql="INSERT INTO t(v) VALUES (?)", args=[1])
        for endpoint, members in (
            ("exec", {"sql": "INSERT INTO t(v) VALUES (?)", "args": [2]}),
            ("exec", {"sql": "DELETE FROM t"}),
            ("transaction", {"queries": [{"sql": "INSERT INTO t(v) VALUES (?)", "args": [1]}]}),
        ):
            refused = await keyed(client, "key", endpoint, **members)
            assert (kind_of(refused), refused.status_code) == ("idempotency-key-reused", 422)
        assert await rows(client) == [{"n": 1}]


async def test_repeat_of_a_failed_write_fails_again_even_if_it_could_now_succeed(
    served: World,
) -> None:
    async with served.client() as client:
        await keyed(client, "", "exec", sql="INSERT INTO t(u) VALUES (1)")
        failing = (
            "INSERT INTO t(u) VALUES (1)",
            "INSERT INTO t(u) VALUES (1) RETURNING id",
            "INSERT INTO t(u) VALUES (2), (1) RETURNING id",
            "INSERT OR ROLLBACK INTO t(u) VALUES (2), (1) RETURNING id",
            "INSERT INTO nope VALUES (1)",
            "INSERT INTO nope VALUES (1) RETURNING id",
            "INSERT INTO t(u) VALUES (?) RETURNING id",
        )
        requests = [("exec", {"sql": sql}) for sql in failing] + [
            ("transaction", {"queries": ["INSERT INTO t(u) VALUES (3)", failing[0]]}),
            ("transaction", {"queries": ["DELETE FROM t", "DELETE FROM nope"]}),
        ]

        async def failures() -> list[str]:
            answers = [
                await keyed(client, str(n), to, **body) for n, (to, body) in enumerate(requests)
            ]
            assert {kind_of(response) for response in answers} == {"sql-error"}
            assert not any(response.json().get("may_have_committed") for response in answers)
            assert await rows(client) == [{"n": 1}]
            return [response.json()["detail"] for response in answers]

        first = await failures()
        await keyed(
            client, "", "transaction", queries=["UPDATE t SET u = 9", "CREATE TABLE nope (a)"]
        )
        assert await failures() == first


async def test_repeat_of_a_returning_write_that_changed_nothing_changes_nothing(
    served: World,
) -> None:
    async with served.client() as client:
        for _ in range(2):
            answer = await keyed(client, "key", "exec", sql="DELETE FROM t RETURNING id")
            assert answer.json()["rows_affected"] == 0
            await keyed(client, "", "exec", sql="INSERT INTO t(v) VALUES (1)")
        assert await rows(client) == [{"n": 2}]


async def test_a_write_through_a_view_happens_once(served: World) -> None:
    """SQLite does not count the rows that an INSTEAD OF trigger changes."""
    schema = """CREATE VIEW w AS SELECT v FROM t;
        CREATE TRIGGER g INSTEAD OF INSERT ON w BEGIN INSERT INTO t(v) VALUES (NEW.v); END"""
    async with served.client() as client:
        assert (await keyed(client, "", "exec", sql=schema)).status_code == 200
        for _ in range(2):
            answer = await keyed(client, "key", "exec", sql="INSERT INTO w VALUES (1) RETURNING v")
            assert (answer.json()["rows_affected"], answer.json()["items"]) == (0, [{"v": 1}])
        assert await rows(client) == [{"n": 1}]


async def test_R32_transactions_are_repeated_as_a_whole(served: World) -> None:
    async with served.client() as client:
        queries = [
            "INSERT INTO t(v) VALUES (1), (2)",
            "SELECT v FROM t ORDER BY id",
            "UPDATE t SET v = v + 1",
            {"sql": "SELECT sum(v) AS s FROM t WHERE v > ?", "args": [0]},
        ]
        first = await keyed(client, "key", "transaction", queries=queries)
        assert first.json() == {
            "success": True,
            "results": [
                {"rows_affected": 2, "last_insert_id": 2},
                {"items": [{"v": 1}, {"v": 2}], "count": 2},
                {"rows_affected": 2, "last_insert_id": 0},
                {"items": [{"s": 5}], "count": 1},
            ],
        }
        again = await keyed(client, "key", "transaction", queries=queries)
        assert again.json() == first.json() | {"repeated": True}
        assert await rows(client, "SELECT v FROM t ORDER BY id") == [{"v": 2}, {"v": 3}]


async def test_R34_create_table_and_drop_table_are_idempotent_with_a_key(served: World) -> None:
    async with served.client() as client:
        for endpoint, members in (
            ("create-table", {"schema": "CREATE TABLE x (y)"}),
            ("drop-table", {"table_name": "x"}),
        ):
            assert (await keyed(client, endpoint, endpoint, **members)).json() == {
                "rows_affected": 0
            }
            again = await keyed(client, endpoint, endpoint, **members)
            assert again.json() == {"rows_affected": 0, "repeated": True}
            assert kind_of(await keyed(client, f"{endpoint}2", endpoint, **members)) == "sql-error"


async def test_many_repeats_at_once_have_one_effect(served: World) -> None:
    answers: list[httpx.Response] = []
    async with served.client(limits=httpx.Limits(max_connections=30)) as client:

        async def one() -> None:
            answers.append(await keyed(client, "key", "exec", sql="INSERT INTO t(v) VALUES (1)"))

        async with trio.open_nursery() as nursery:
            for _ in range(30):
                nursery.start_soon(one)
        assert await rows(client) == [{"n": 1}]
    assert [a.status_code for a in answers] == [200] * 30
    assert sum("repeated" not in a.json() for a in answers) == 1


async def test_tenant_tables_do_not_collide_with_the_tables_of_the_outer_file(
    served: World,
) -> None:
    insert = "INSERT INTO t(v) VALUES (1)"
    async with served.client() as client:
        await keyed(client, "key", "exec", sql=insert)
        assert await rows(client, "SELECT DISTINCT tbl_name FROM sqlite_schema") == [
            {"tbl_name": "t"}
        ]
        for name in ("keys", "state", "pages"):
            missing = await keyed(client, "", "exec", sql=f"DELETE FROM {name}")
            assert f"no such table: {name}" in missing.json()["detail"]
            await prepare(served, f"CREATE TABLE {name} (a)", f"DROP TABLE {name}")
        assert (await keyed(client, "key", "exec", sql=insert)).json()["repeated"] is True


async def test_expired_idempotency_keys_are_deleted_a_few_per_write(tmp_path: Path) -> None:
    """The clock of the gateway that writes decides which keys have expired."""
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        url = running["one"].url
        async with (
            gateway({("one", "users"): url}, idempotency_ttl_s=3600.0) as world,
            world.client() as client,
        ):
            await keyed(client, "first", "exec", sql="CREATE TABLE t (v)")
            old = [f"('old-{n}', 1, 'd', x'')" for n in range(20)]
            async with httpx.AsyncClient(base_url=url) as rqlited:
                made = await rqlited.post(
                    "/db/execute", json=[f"INSERT INTO keys VALUES {','.join(old)}"]
                )
                assert made.json()["results"][0]["rows_affected"] == 20
                left: list[int] = []
                for n in range(3):
                    await keyed(client, f"new-{n}", "exec", sql="INSERT INTO t VALUES (1)")
                    found = await rqlited.post(
                        "/db/query", json=["SELECT count(*) FROM keys WHERE at = 1"]
                    )
                    left.append(found.json()["results"][0]["values"][0][0])
                assert left == [4, 0, 0]
                rest = await rqlited.post("/db/query", json=["SELECT count(*) FROM keys"])
                assert rest.json()["results"][0]["values"] == [[4]], "the younger ones stay"


def test_a_full_batch_stores_its_keys_with_one_statement_and_its_sweep_keeps_up(
    tmp_path: Path,
) -> None:
    def store(at: int, expired: int) -> list[Key]:
        keys = [Key(f'"{at}\\{n}', str(n), bytes([n, 0]), at, expired) for n in range(GROUP)]
        statements = Batch((), keys=keys).statements(replica.writer_state)
        assert len(statements) == 3, "the fence, the keys and the sweep"
        assert replica.apply(statements)
        return keys

    with closing(Replica(tmp_path / "db")) as replica:
        for at in range(1, 5):
            store(at, expired=0)
        expected = {(key.key, key.now, key.digest, key.outcome) for key in store(9, expired=5)}
        assert {*replica.db.execute("SELECT * FROM keys")} == expected


def test_idempotency_key_survives_clock_skew_between_gateways(tmp_path: Path) -> None:
    """The gateway that stores the key is two days behind, and keys are kept for one day."""
    now, day = 1_800_000_000, 86_400
    with closing(Replica(tmp_path / "db")) as replica:
        for key, at in (("other", now), ("key", now - 2 * day), ("another", now + 1)):
            batch = Batch((), keys=[Key(key, "digest", b"", at, at - day)])
            assert replica.apply(batch.statements(replica.writer_state))
        assert replica.db.execute("SELECT 1 FROM keys WHERE key = 'key'").fetchall()
