"""Smoke tests: the life of a database on three real nodes, through the public HTTP API."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

from runtime.cli.spawned.cluster import node_rpc
from tests.cluster.actions import die
from tests.launcher import Node, blocking
from tests.waits import until_asleep, until_leader, until_live

pytestmark = [pytest.mark.real, pytest.mark.smoke]

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT)"
INSERT = "INSERT INTO t (name) VALUES (?)"


def send(node: Node, method: str, path: str, **options: Any) -> httpx.Response:
    headers = {"Authorization": f"Bearer {node.key}"} | options.pop("headers", {})
    url = f"{node.gateway}/v1/{path}"
    return httpx.request(method, url, headers=headers, timeout=35, verify=False, **options)


def post(node: Node, path: str, **body: Any) -> dict[str, Any]:
    reply = send(node, "POST", path, json=body)
    assert reply.status_code == 200, reply.text
    return reply.json()


def execute(node: Node, database: str, sql: str, *args: Any) -> dict[str, Any]:
    return blocking(node.execute, database, sql, [*args])


def names(node: Node, database: str) -> list[str]:
    found = post(node, "database/query", database=database, sql="SELECT name FROM t ORDER BY id")
    return [row["name"] for row in found["items"]]


def test_the_first_write_creates_a_database_that_every_node_serves(three: list[Node]) -> None:
    first, second, _ = three
    unknown = send(first, "POST", "database/query", json={"database": "new", "sql": "SELECT 1"})
    assert unknown.status_code == 404, unknown.text
    execute(first, "new", TABLE)
    written = execute(second, "new", INSERT, "ada")
    assert (written["rows_affected"], written["last_insert_id"]) == (1, 1)
    for node in three:
        assert names(node, "new") == ["ada"]
        assert "new" in send(node, "GET", "database/list").json()["databases"]


def test_a_hibernating_database_answers_reads_and_a_write_wakes_it(three: list[Node]) -> None:
    first, second, third = three
    execute(first, "idle", TABLE)
    execute(first, "idle", INSERT, "ada")
    blocking(node_rpc, first, "sleep", app=first.app, name="idle")
    blocking(until_asleep, three, "idle", sealed=True)
    assert names(second, "idle") == ["ada"]
    execute(third, "idle", INSERT, "grace")
    assert names(first, "idle") == ["ada", "grace"]


def test_a_batch_is_atomic(three: list[Node]) -> None:
    first, second, _ = three
    execute(first, "batch", TABLE)
    ada, grace = "INSERT INTO t VALUES (1, 'ada')", "INSERT INTO t VALUES (2, 'grace')"
    twice = {"database": "batch", "queries": [ada, grace, ada]}
    failed = send(second, "POST", "database/transaction", json=twice)
    assert failed.is_client_error, failed.text
    assert names(first, "batch") == []
    post(second, "database/transaction", database="batch", queries=[ada, grace])
    assert names(first, "batch") == ["ada", "grace"]


def test_a_transaction_is_visible_only_after_its_commit(three: list[Node]) -> None:
    first, second, third = three
    execute(first, "open", TABLE)
    step = partial(post, path="database/session", database="open")
    for end, name, after in (("ROLLBACK", "ada", []), ("COMMIT", "grace", ["grace"])):
        insert = f"INSERT INTO t (name) VALUES ('{name}')"
        begun = step(first, queries=["BEGIN", insert], n=1)["session"]
        read = step(second, session=begun, n=2, queries=["SELECT name FROM t"])
        assert read["results"][0]["items"] == [{"name": name}]
        assert names(third, "open") == []
        assert "error" not in step(third, session=begun, n=3, queries=[end])
        assert names(second, "open") == after


def test_an_imported_file_is_served_and_exported(three: list[Node], tmp_path: Path) -> None:
    first, second, third = three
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


def test_a_drop_frees_the_name(three: list[Node]) -> None:
    first, second, _ = three
    execute(first, "dropped", TABLE)
    execute(first, "dropped", INSERT, "ada")
    post(second, "database/drop", database="dropped")
    assert "dropped" not in send(second, "GET", "database/list").json()["databases"]
    execute(second, "dropped", TABLE)
    assert names(second, "dropped") == []


def test_writes_continue_when_the_leaders_machine_dies(three: list[Node]) -> None:
    execute(three[0], "failover", TABLE)
    execute(three[0], "failover", INSERT, "ada")
    leader = blocking(until_leader, three, "failover")
    one, other = (node for node in three if node is not leader)
    blocking(die, leader)
    # With an idempotency key, the gateway repeats the write for the next leader.
    blocking(one.execute, "failover", INSERT, ["grace"])
    assert names(other, "failover") == ["ada", "grace"]
    blocking(leader.start)
    blocking(until_live, three)
    assert names(leader, "failover") == ["ada", "grace"]
