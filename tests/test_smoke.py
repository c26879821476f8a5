"""Smoke tests: the life of a database on three real nodes, through the public HTTP API.

All tests share one cluster. Each uses a database of its own, and leaves three running nodes."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import httpx
import pytest

from runtime.spawned_cluster import node_rpc
from tests.cluster.cluster_world import (
    SharedCluster,
    die,
    shared_cluster,
    until_heard,
    until_leader,
)
from tests.node.node_world import World, until_asleep

pytestmark = [pytest.mark.real, pytest.mark.smoke]

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT)"
INSERT = "INSERT INTO t (name) VALUES (?)"


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory, rqlited_path: Path) -> Iterator[SharedCluster]:
    zones = [{"node": {"zone": zone}} for zone in ("east", "east", "west")]
    directory = tmp_path_factory.mktemp("smoke")
    with shared_cluster(directory, hibernation_timeout="3s", each=zones) as running:
        yield running


def send(node: World, method: str, path: str, **options: Any) -> httpx.Response:
    headers = {"Authorization": f"Bearer {node.key}"} | options.pop("headers", {})
    url = f"{node.node.gateway}/v1/{path}"
    return httpx.request(method, url, headers=headers, timeout=35, verify=False, **options)


def post(node: World, path: str, **body: Any) -> dict[str, Any]:
    reply = send(node, "POST", path, json=body)
    assert reply.status_code == 200, reply.text
    return reply.json()


def execute(node: World, database: str, sql: str, *args: Any) -> dict[str, Any]:
    return post(node, "database/exec", database=database, sql=sql, args=args)


def names(node: World, database: str) -> list[str]:
    found = post(node, "database/query", database=database, sql="SELECT name FROM t ORDER BY id")
    return [row["name"] for row in found["items"]]


def test_the_first_write_creates_a_database_that_every_node_serves(three: SharedCluster) -> None:
    first, second, _ = three.nodes
    unknown = send(first, "POST", "database/query", json={"database": "new", "sql": "SELECT 1"})
    assert unknown.status_code == 404, unknown.text
    execute(first, "new", TABLE)
    written = execute(second, "new", INSERT, "ada")
    assert (written["rows_affected"], written["last_insert_id"]) == (1, 1)
    for node in three.nodes:
        assert names(node, "new") == ["ada"]
        assert "new" in send(node, "GET", "database/list").json()["databases"]


def test_a_hibernating_database_answers_reads_and_a_write_wakes_it(three: SharedCluster) -> None:
    first, second, third = three.nodes
    execute(first, "idle", TABLE)
    execute(first, "idle", INSERT, "ada")
    three.run(until_asleep, three.nodes, "idle", sealed=True)
    assert names(second, "idle") == ["ada"]
    execute(third, "idle", INSERT, "grace")
    assert names(first, "idle") == ["ada", "grace"]


def test_the_status_shows_zones_and_replicas_that_share_one(three: SharedCluster) -> None:
    first, second, third = three.nodes
    execute(first, "zoned", TABLE)
    status = three.run(node_rpc, first.node, "status")
    zones = {peer["peer"]: peer["zone"] for peer in status["peers"]}
    assert zones == {first.peer: "east", second.peer: "east", third.peer: "west"}
    assert any("(east, east, west). Add a node in" in one["text"] for one in status["problems"])


def test_a_batch_is_atomic(three: SharedCluster) -> None:
    first, second, _ = three.nodes
    execute(first, "batch", TABLE)
    ada, grace = "INSERT INTO t VALUES (1, 'ada')", "INSERT INTO t VALUES (2, 'grace')"
    twice = {"database": "batch", "queries": [ada, grace, ada]}
    failed = send(second, "POST", "database/transaction", json=twice)
    assert failed.is_client_error, failed.text
    assert names(first, "batch") == []
    post(second, "database/transaction", database="batch", queries=[ada, grace])
    assert names(first, "batch") == ["ada", "grace"]


def test_a_transaction_is_visible_only_after_its_commit(three: SharedCluster) -> None:
    first, second, third = three.nodes
    execute(first, "open", TABLE)
    for end, name, after in (("rollback", "ada", []), ("commit", "grace", ["grace"])):
        insert = f"INSERT INTO t (name) VALUES ('{name}')"
        begun = post(first, "transaction/step", database="open", queries=[insert])["transaction"]
        read = post(second, "transaction/step", transaction=begun, queries=["SELECT name FROM t"])
        assert read["results"][0]["items"] == [{"name": name}]
        assert names(third, "open") == []
        post(third, f"transaction/{end}", transaction=begun)
        assert names(second, "open") == after


def test_an_imported_file_is_served_and_exported(three: SharedCluster, tmp_path: Path) -> None:
    first, second, third = three.nodes
    source, exported = tmp_path / "source.sqlite", tmp_path / "exported.sqlite"
    with closing(sqlite3.connect(source)) as file:
        file.executescript(f"{TABLE}; INSERT INTO t VALUES (7, 'ada')")
    reply = send(first, "POST", "database/import?database=file", content=source.read_bytes())
    assert reply.status_code == 200, reply.text
    execute(second, "file", INSERT, "grace")
    reply = send(third, "GET", "database/export?database=file")
    assert reply.status_code == 200, reply.text
    exported.write_bytes(reply.content)
    with closing(sqlite3.connect(exported)) as file:
        assert file.execute("SELECT * FROM t").fetchall() == [(7, "ada"), (8, "grace")]


def test_a_drop_frees_the_name(three: SharedCluster) -> None:
    first, second, _ = three.nodes
    execute(first, "dropped", TABLE)
    execute(first, "dropped", INSERT, "ada")
    post(second, "database/drop", database="dropped")
    assert "dropped" not in send(second, "GET", "database/list").json()["databases"]
    execute(second, "dropped", TABLE)
    assert names(second, "dropped") == []


def test_writes_continue_when_the_leaders_machine_dies(three: SharedCluster) -> None:
    execute(three.nodes[0], "failover", TABLE)
    execute(three.nodes[0], "failover", INSERT, "ada")
    leader = three.run(until_leader, three.nodes, "failover")
    one, other = (node for node in three.nodes if node is not leader)
    three.run(die, leader)
    try:
        # A client repeats a write whose outcome is unknown, with the same idempotency key.
        body = {"database": "failover", "sql": INSERT, "args": ["grace"]}
        deadline = time.monotonic() + 60
        while True:
            reply = send(one, "POST", "database/exec", json=body, headers={"Idempotency-Key": "k"})
            if not reply.is_server_error or time.monotonic() > deadline:
                break
            time.sleep(0.1)
        assert reply.status_code == 200, reply.text
        assert names(other, "failover") == ["ada", "grace"]
    finally:
        three.run(leader.start)
        three.run(until_heard, three.nodes)
    assert names(leader, "failover") == ["ada", "grace"]
