"""A database or an application that holds as much as it may: what its clients can still do through
real workers, and how they get out of it."""

from __future__ import annotations

import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from runtime.gateway.frames import DatabaseRequest
from runtime.machine.quota import KEYED, NOTHING, TRIGGERED, Full
from tests.gateway.gateway_world import World, gateway, kind_of, post, rqliteds
from tests.gateway.pair_world import USERS, certificate, pair
from tests.gateway.proxy import behind_proxy
from tests.gateway.transactions_world import rows

USERS_FULL = Full({"one-users": KEYED})
"""By the incarnation that the keeper gives."""
KEY = {"Idempotency-Key": "k"}


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[World]:
    """One rqlited for each of two applications."""
    with rqliteds(tmp_path, "one", "two") as running:
        for each in running.values():
            await each.ready()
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
async def test_F144_a_full_database_takes_only_writes_that_make_room(served: World) -> None:
    full = Full({"one-users": KEYED})
    served.host.limit(full)
    async with served.client() as client, served.client("two") as neighbour:
        for endpoint, members in (
            ("exec", {"sql": "INSERT INTO t(v) VALUES (1)"}),
            ("exec", {"sql": "INSERT INTO t(v) VALUES (1) RETURNING id"}),
            ("exec", {"sql": "UPDATE t SET v = 'much longer'"}),
            ("exec", {"sql": "CREATE INDEX i ON t(v)"}),
            ("transaction", {"queries": ["DELETE FROM t", "INSERT INTO t(v) VALUES (1)"]}),
            ("create-table", {"schema": "CREATE TABLE u (n)"}),
        ):
            for key in (False, True):
                assert await outcome(client, endpoint, key, **members) == "quota-reached", members
        refused = await post(client, "exec", sql="INSERT INTO t(v) VALUES (1)")
        assert (refused.status_code, kind_of(refused)) == (409, "quota-reached")
        assert "database.max_size allows: delete rows or drop tables" in refused.json()["detail"]
        by_rqlite = await client.post(
            f"{served.host.rqlite_url}/db/execute",
            auth=("users", served.keys["one"]),
            json=["INSERT INTO t(v) VALUES (1)"],
        )
        assert (by_rqlite.status_code, by_rqlite.text[:14]) == (409, "quota-reached:")

        await write(neighbour, "INSERT INTO t(v) VALUES (7)")
        await served.host.restart()  # a new worker gets the limits too
        assert await outcome(client, "exec", False, sql="UPDATE t SET v = 1") == "quota-reached"
        assert await outcome(client, "query", False, sql="SELECT * FROM t") == "done"
        for endpoint, members in (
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
async def test_F151_what_deletes_add_is_refused_when_the_database_has_grown_by_it(
    served: World,
) -> None:
    delete = {"sql": "DELETE FROM t WHERE id = 1"}
    async with served.client() as client:
        for still, plain, keyed in (
            (NOTHING, "quota-reached", "quota-reached"),
            (TRIGGERED, "done", "quota-reached"),
            (KEYED, "done", "done"),
        ):
            served.host.limit(Full({"one-users": still}))
            assert await outcome(client, "exec", False, **delete) == plain
            assert await outcome(client, "exec", True, **delete) == keyed
        served.host.limit(Full({"one-users": NOTHING}))
        assert await outcome(client, "drop-table", False, table_name="t") == "done"


@pytest.mark.real
async def test_F144_a_full_application_creates_no_more_databases(
    served: World, tmp_path: Path
) -> None:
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
        insert = {"sql": "INSERT INTO t(v) VALUES (1)"}
        assert await outcome(client, "exec", False, **insert) == "quota-reached"
        assert await outcome(neighbour, "exec", False, **insert) == "done"


@pytest.mark.real
async def test_F152_a_write_that_is_repeated_at_the_limit_gets_its_first_answer(
    served: World,
) -> None:
    insert = {"database": "users", "sql": "INSERT INTO t(v) VALUES (7)"}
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
async def test_F144_a_write_through_the_gateway_of_another_node_meets_the_limit(
    tmp_path: Path,
) -> None:
    certificates = [certificate(tmp_path, name) for name in ("outside", "member", "third")]
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        async with pair(certificates, running["one"].url) as two, two.outside.client() as client:
            await write(client, "CREATE TABLE t (n)")
            two.member.host.limit(Full({"-".join(USERS): KEYED}))
            refused = await post(client, "exec", sql="INSERT INTO t VALUES (1)")
            assert kind_of(refused) == "quota-reached"
            await write(client, "DELETE FROM t")


@pytest.mark.real
async def test_F144_writes_that_wait_when_their_database_becomes_full_are_not_sent(
    tmp_path: Path,
) -> None:
    """A thousand clients may wait. What they would add has passed the limit once already."""
    outcomes: dict[str, str] = {}
    expected = {
        "INSERT INTO t VALUES (1), (2)": "done",
        "INSERT INTO t VALUES (3)": "quota-reached",
        "CREATE TABLE u (n)": "quota-reached",
        "DELETE FROM t WHERE n = 1": "done",
    }

    async def send(sql: str) -> None:
        outcomes[sql] = await outcome(client, "exec", False, sql=sql)

    async with behind_proxy(tmp_path, "CREATE TABLE t (n)") as (world, client, proxy):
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
        assert await rows(client, "SELECT n FROM t") == [[2]]
