"""A database on a real cluster is created through one node, used through the others, hibernates on
all of them and is woken through any. No acknowledged write is lost on the way."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from tests.launcher import APP, DEBUG, ELSE, Node, action, cluster, event
from tests.waits import inspected, listening, until_asleep

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.long
async def test_R1_R2_R3_R40_R41_R42_R43_two_databases_are_created_used_hibernated_and_woken_on_three_nodes(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, hibernation_timeout="600ms") as nodes:
        first, second, third = nodes
        await first.execute("users", "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT)")
        await first.execute("users", "CREATE TABLE t (id INTEGER PRIMARY KEY, cake TEXT)", app=ELSE)
        await second.execute("users", "INSERT INTO t (name) VALUES ('ada')")
        await third.execute("users", "INSERT INTO t (cake) VALUES ('opera')", app=ELSE)
        for node in nodes:
            assert await node.rows("users", "SELECT * FROM t") == [{"id": 1, "name": "ada"}]
            assert await node.rows("users", "SELECT * FROM t", app=ELSE) == [
                {"id": 1, "cake": "opera"}
            ]
        started = [
            await node.until(event("instance started", database=f"{app}/users"))
            for node in nodes
            for app in (APP, ELSE)
        ]
        ports = {line["http_port"] for line in started}
        assert len(ports) == 6
        assert len({line["raft_port"] for line in started}) == 3

        for app in (APP, ELSE):
            view = await until_asleep(
                nodes, app=app, sealed=True
            )  # all stopped cleanly, at latest index
            assert sorted(member["peer"] for member in view["members"]) == sorted(
                node.peer for node in nodes
            )
            for node in nodes:
                latest = await inspected(node, app=app)
                assert (latest["seal"], latest["epoch"], latest["state"]) == (
                    view["seal"],
                    view["epoch"],
                    "hibernating",
                )
                assert "sleep committed" in [why["event"] for why in latest["decisions"]]
        assert [port for port in ports if listening(port)] == []
        for node in nodes:
            status = await node_rpc(node, "status")
            assert (status["awake"], status["replicas"], status["problems"]) == (0, 2, [])

        since = [len(node.lines) for node in nodes]
        assert await third.rows("users", "SELECT name FROM t") == [{"name": "ada"}]
        for node, seen in zip(nodes, since, strict=True):
            woken = await node.until(event("woken", database="shop/users"), since=seen)
            before = await node.until(event("instance started", database="shop/users"))
            assert woken["http_port"] == before["http_port"]  # R43: the original ports
            assert node.rqliteds("bakery_users") == []  # nobody requested that latest
            async with node.client() as client:
                assert (await client.get("/v1/database/list")).json() == {"databases": ["users"]}


@pytest.mark.long
async def test_concurrent_clients_create_a_database_once_and_wake_it_once(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, hibernation_timeout="2s", logging=DEBUG) as nodes:
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(node.execute, "users", "CREATE TABLE IF NOT EXISTS t (n INT)")
        await nodes[0].execute("users", "INSERT INTO t VALUES (7)")
        (incarnation,) = {view["incarnation"] for view in [await inspected(node) for node in nodes]}
        for node in nodes:
            assert [place.name for place in (node.data / "shop_users").iterdir()] == [incarnation]
            assert node.count(action("Start", mode="bootstrap")) == 1
            assert node.count(action("Start", mode="restart")) == 1
        await until_asleep(nodes)

        since = [len(node.lines) for node in nodes]
        async with nodes[0].client() as one, nodes[1].client() as two, nodes[2].client() as three:

            async def query(client: Any) -> None:
                body = {"database": "users", "sql": "SELECT n FROM t", "wake": True}
                reply = await client.post("/v1/database/query", json=body)
                assert (reply.status_code, reply.text) == (200, '{"items":[{"n":7}],"count":1}')

            async with trio.open_nursery() as nursery:
                for _ in range(100):
                    for client in (one, two, three):
                        nursery.start_soon(query, client)
        for node, seen in zip(nodes, since, strict=True):
            await node.until(event("woken"), since=seen)
            assert node.count(event("wakeup request received"), since=seen) == 1
            assert node.count(action("Start"), since=seen) == 1
            assert len(node.rqliteds()) <= 1  # it may sleep again by now


@pytest.mark.long
async def test_writers_to_more_databases_than_slots_wait_and_get_no_error(
    tmp_path: Path,
) -> None:
    async def write(nodes: list[Node], rng: random.Random) -> None:
        for number in rng.sample(range(16), 5):
            await nodes[number % 3].execute(f"d{number}", "CREATE TABLE IF NOT EXISTS t (n)")

    async with (
        cluster(tmp_path, database={"max_databases": 6}) as nodes,
        trio.open_nursery() as nursery,
    ):
        for seed in range(4):
            nursery.start_soon(write, nodes, random.Random(seed))
