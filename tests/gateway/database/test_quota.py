"""When a database or an application has reached its size limit, its clients can still read and free
space. These tests use real workers."""

from __future__ import annotations

import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from protocol.workers import DatabaseRequest
from runtime.common.machine.quota import KEYED, NOTHING, Full
from tests.gateway.gateway_world import World, gateway, kind_of, post, rows, rqliteds
from tests.gateway.pair_world import USERS, certificate, pair
from tests.gateway.proxy import behind_proxy
from tests.gateway.transaction import Transaction, failure_of

USERS_FULL = Full({"one-users": KEYED})
"""Marks the database ``users`` as full, under the incarnation that the fake engine gives it."""
KEY = {"Idempotency-Key": "k"}
GROWS = "INSERT INTO t(v) VALUES (zeroblob(5000))"
"""A write that needs another page. A full database still accepts a row that fits into a page that
it has."""


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[World]:
    """One rqlited for each of two applications."""
    with rqliteds(tmp_path, "one", "two") as running:
        for rqlited in running.values():
            await rqlited.ready()
        urls = {("one", "users"): running["one"].url, ("two", "users"): running["two"].url}
        async with gateway(urls) as world:
            for app in ("one", "two"):
                async with world.client(app) as client:
                    await write(client, "CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
                    await write(client, "INSERT INTO t(v) VALUES (1), (2), (3), (4), (5), (6)")
            yield world


async def write(client: httpx.AsyncClient, sql: str) -> None:
    answer = await post(client, "exec", sql=sql)
    assert answer.status_code == 200, answer.text


async def outcome(client: httpx.AsyncClient, endpoint: str, key: bool, **members: Any) -> str:
    """``done``, or the kind of the problem."""
    body = {"database": "users"} | members
    headers = KEY if key else {}
    answer = await client.post(f"/v1/database/{endpoint}", json=body, headers=headers)
    return "done" if answer.status_code == 200 else kind_of(answer)


def sqlite_file(directory: Path) -> bytes:
    path = directory / "file.sqlite"
    with closing(sqlite3.connect(path)) as file:
        file.execute("CREATE TABLE t (n)")
    return path.read_bytes()


@pytest.mark.real
async def test_full_database_accepts_only_writes_that_need_no_more_space(served: World) -> None:
    full = Full({"one-users": KEYED})
    served.host.limit(full)
    async with served.client() as client, served.client("two") as neighbour:
        for endpoint, members in (
            ("exec", {"sql": GROWS}),
            ("exec", {"sql": f"{GROWS} RETURNING id"}),
            ("exec", {"sql": "UPDATE t SET v = zeroblob(1000)"}),
            ("exec", {"sql": "CREATE INDEX i ON t(v)"}),
            ("transaction", {"queries": ["DELETE FROM t", GROWS]}),
            ("create-table", {"schema": "CREATE TABLE u (n)"}),
        ):
            for key in (False, True):
                assert await outcome(client, endpoint, key, **members) == "quota-reached", members
        refused = await post(client, "exec", sql=GROWS)
        assert (refused.status_code, kind_of(refused)) == (409, "quota-reached")
        assert "database.max_size allows: delete rows or drop tables" in refused.json()["detail"]
        transaction = Transaction(client)
        await transaction.do("UPDATE t SET v = 0")
        await transaction.do(GROWS)
        assert failure_of(await transaction.send("COMMIT")) == "quota-reached"
        assert failure_of(await transaction.send("COMMIT")) == "transaction-gone"
        step = await post(client, "session", queries=["BEGIN", GROWS, "COMMIT"], n=1)
        assert kind_of(step) == "quota-reached"

        await write(neighbour, GROWS)
        await served.host.restart()  # a new worker gets the limits too
        assert await outcome(client, "exec", False, sql=GROWS) == "quota-reached"
        assert await rows(client, "SELECT v FROM t") == [[1], [2], [3], [4], [5], [6]]
        assert await rows(client, "SELECT name FROM sqlite_schema") == [["t"]]
        for endpoint, members in (
            ("exec", {"sql": "INSERT INTO t(v) VALUES ('it fits')"}),
            ("exec", {"sql": "DELETE FROM t WHERE id = 1"}),
            ("exec", {"sql": "DELETE FROM t WHERE id = 2 RETURNING v"}),
            ("exec", {"sql": "WITH c AS (SELECT 3 AS n) DELETE FROM t WHERE id IN c"}),
            ("transaction", {"queries": ["DELETE FROM t WHERE id = 4", "SELECT * FROM t"]}),
            ("exec", {"sql": "VACUUM"}),
            ("drop-table", {"table_name": "t"}),
        ):
            assert await outcome(client, endpoint, False, **members) == "done", members
        served.host.limit(Full())
        await write(client, "CREATE TABLE t (n)")


@pytest.mark.real
async def test_database_beyond_its_slack_stores_an_idempotency_key_only_for_a_write_that_frees_a_page(
    served: World,
) -> None:
    async def stored_keys() -> int:
        async with served.client("", base_url=served.engine.urls["one", "users"]) as rqlited:
            answer = await rqlited.post("/db/query", json=["SELECT count(*) FROM keys"])
        return answer.json()["results"][0]["values"][0][0]

    async def commit(sql: str) -> str | None:
        """The outcome of a transaction is stored as a key too."""
        transaction = Transaction(client)
        await transaction.do(sql)
        return failure_of(await transaction.send("COMMIT"))

    small = "DELETE FROM t WHERE id = 1"
    async with served.client() as client:
        await write(client, f"{GROWS}; {GROWS}")
        served.host.limit(Full({"one-users": NOTHING}))
        for sql in (small, "DELETE FROM t WHERE 0", "DELETE FROM nowhere"):
            assert await outcome(client, "exec", True, sql=sql) == "quota-reached", sql
        assert await commit(small) == "quota-reached"
        assert await stored_keys() == 0
        assert await outcome(client, "exec", False, sql=small) == "done"
        assert await outcome(client, "exec", True, sql="DELETE FROM t WHERE id = 7") == "done"
        assert await commit("DELETE FROM t WHERE id = 8") is None
        served.host.limit(USERS_FULL)
        assert await commit("DELETE FROM t WHERE id = 2") is None
        assert await stored_keys() == 3


@pytest.mark.real
async def test_a_full_application_creates_no_more_databases(served: World, tmp_path: Path) -> None:
    served.host.limit(Full({}, {"one": KEYED}))
    async with served.client() as client, served.client("two") as neighbour:
        for endpoint, more in (("exec", {"sql": "CREATE TABLE t (n)"}), ("create", {})):
            refused = await post(client, endpoint, database="new", **more)
            assert kind_of(refused) == "quota-reached"
            assert "database.max_size_per_app" in refused.json()["detail"]
            await post(neighbour, endpoint, database="new", **more)
        refused = await client.post(
            "/v1/database/import?database=new", content=sqlite_file(tmp_path)
        )
        assert (kind_of(refused), served.engine.imported) == ("quota-reached", [])
        asked = {(ask.app, ask.name) for ask in served.engine.of(DatabaseRequest) if ask.creates}
        assert (("one", "new") in asked, ("two", "new") in asked) == (False, True)
        assert await outcome(client, "exec", False, sql="DELETE FROM t") == "done"
        insert = {"sql": GROWS}
        assert await outcome(client, "exec", False, **insert) == "quota-reached"
        assert await outcome(neighbour, "exec", False, **insert) == "done"


@pytest.mark.real
async def test_a_write_that_is_repeated_at_the_limit_gets_its_first_answer(
    served: World,
) -> None:
    insert = {"database": "users", "sql": GROWS}
    async with served.client() as client:
        served.host.limit(USERS_FULL)
        refused = await client.post("/v1/database/exec", json=insert, headers=KEY)
        assert kind_of(refused) == "quota-reached"
        served.host.limit(Full())
        first = await client.post("/v1/database/exec", json=insert, headers=KEY)
        assert first.json() == {"rows_affected": 1, "last_insert_id": 7}
        served.host.limit(USERS_FULL)
        again = await client.post("/v1/database/exec", json=insert, headers=KEY)
        assert again.json() == first.json() | {"repeated": True}


@pytest.mark.real
async def test_forwarded_write_is_subject_to_the_size_limit(
    tmp_path: Path,
) -> None:
    certificates = [certificate(tmp_path, name) for name in ("outside", "member", "third")]
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        async with pair(certificates, running["one"].url) as two, two.outside.client() as client:
            await write(client, "CREATE TABLE t (v)")
            two.member.host.limit(Full({"-".join(USERS): KEYED}))
            refused = await post(client, "exec", sql=GROWS)
            assert kind_of(refused) == "quota-reached"
            await write(client, "DELETE FROM t")


@pytest.mark.real
async def test_queued_writes_that_need_space_fail_when_the_database_becomes_full(
    tmp_path: Path,
) -> None:
    """Many clients may be waiting when the limit is reached. Their writes run as one group, and
    only those that need new pages fail."""
    outcomes: dict[str, str] = {}
    expected = {
        "INSERT INTO t VALUES (1), (2)": "done",
        "UPDATE t SET v = 3 WHERE v = 2": "done",
        GROWS: "quota-reached",
        "CREATE TABLE u (n)": "quota-reached",
        "DELETE FROM t WHERE v = 1": "done",
    }

    async def send(sql: str) -> None:
        outcomes[sql] = await outcome(client, "exec", False, sql=sql)

    async with behind_proxy(tmp_path, "CREATE TABLE t (v)") as (world, client, proxy):
        batch = proxy.inject(hold="request")
        async with trio.open_nursery() as nursery:
            for sql in expected:
                nursery.start_soon(send, sql)
                await batch.held.wait()
            await trio.sleep(0.2)
            world.host.limit(USERS_FULL)
            await world.engine.acknowledged(world.engine.gate("one", "users", is_open=True))
            batch.release.set()
        assert outcomes == expected
        assert await rows(client, "SELECT v FROM t") == [[3]]
