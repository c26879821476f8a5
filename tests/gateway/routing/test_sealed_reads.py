"""A real node answers stale reads of a hibernating database without waking it. An answer is never
older than the age that it reports."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import httpx
import pytest

from runtime.machine.directories import matching
from tests.launcher import Node, action, cluster, event, outcome, single_node
from tests.waits import members, until_asleep

pytestmark = pytest.mark.real

ROWS = 20_000
STATE = (
    "SELECT count(*) AS n, min(gen) AS least, max(gen) AS most, sum(length(pad)) AS bytes FROM t"
)


async def filled(w: Node, rows: int = ROWS) -> None:
    await w.execute(
        "users",
        "CREATE TABLE t (id INTEGER PRIMARY KEY, gen INTEGER, pad BLOB, at DATETIME, yes BOOLEAN)",
    )
    await w.execute(
        "users",
        "INSERT INTO t(gen, pad, at, yes) SELECT 0, zeroblob(100), '2024-02-29 "
        "12:00:00', 1 FROM json_each(?)",
        [json.dumps([0] * rows)],
    )


async def query(client: httpx.AsyncClient, sql: str, **members: Any) -> dict[str, Any]:
    reply = await client.post(
        "/v1/database/query", json={"database": "users", "sql": sql} | members
    )
    assert reply.status_code == 200, reply.text
    return reply.json()


async def test_P34_a_sleeping_database_answers_without_waking(tmp_path: Path) -> None:
    async with single_node(tmp_path, hibernation_timeout="2s") as w:
        await filled(w, 100)
        acknowledged = time.monotonic()
        await until_asleep([w], sealed=True)
        at = len(w.lines)
        async with w.client() as client:
            sql = "SELECT id, pad, at, yes FROM t WHERE id = ?"
            old = await query(client, sql, args=[7], max_stale="1m")
            assert 0 < old.pop("age_s") <= time.monotonic() - acknowledged
            began = time.monotonic()
            for _ in range(50):
                rows = await query(client, sql, args=[7], max_stale=60, format="rows")
            each = (time.monotonic() - began) / 50
            assert rows["types"] == ["integer", "blob", "datetime", "boolean"]
            tables = await query(
                client,
                "SELECT count(*) AS n FROM sqlite_schema",
                max_stale="1h",
            )
            assert tables["items"] == [{"n": 1}]
            assert w.count(action("Start"), since=at) == 0
            assert w.count(outcome("DatabaseRequest"), since=at) == 0
            new = await query(client, sql, args=[7], max_stale=0.001, wake=True)
            assert w.count(action("Start"), since=at) == 1
            assert new == old, "the same answer, without an age"
            assert "age_s" not in await query(client, sql, args=[7], max_stale="1m"), "it is awake"
            for wrong in ("soon", "60", -1, 1e999, "-1s"):
                body = '{"database": "users", "sql": "SELECT 1", "max_stale": %s}'
                text = (
                    f'"{wrong}"' if isinstance(wrong, str) else str(wrong).replace("inf", "1e999")
                )
                reply = await client.post("/v1/database/query", content=body % text)
                assert reply.status_code == 400, reply.text
        print(f"each {each * 1000:.2f} ms")


async def test_stale_read_wakes_the_database_if_the_age_of_its_file_is_unknown(
    tmp_path: Path,
) -> None:
    """A node that has restarted since the seal does not know the age. A file that was modified
    since then no longer matches the seal."""
    async with single_node(tmp_path, hibernation_timeout="400ms") as w:
        await filled(w, 10)
        await until_asleep([w], sealed=True)
        await w.killed()
        await w.start()
        async with w.client() as client:
            assert "age_s" not in await query(client, STATE, max_stale="1h")
            await until_asleep([w], sealed=True)
            assert "age_s" in await query(client, STATE, max_stale="1h")
            (path,) = matching(w.data, "**/db.sqlite")
            path.touch()
            at = len(w.lines)
            assert "age_s" not in await query(client, STATE, max_stale="1h")
            assert w.count(action("Start"), since=at) == 1


@pytest.mark.long
async def test_P34_each_member_answers_from_its_own_replica_and_other_nodes_forward(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 4, roomy=True, hibernation_timeout="2s") as nodes:
        await filled(
            nodes[0], 10
        )  # by the first member: who is no member knows the members from its directory alone
        view = await until_asleep(nodes, sealed=True)
        its, (outside,) = members(nodes, view)
        at = {node.peer: len(node.lines) for node in nodes}
        for node in its:
            async with node.client() as client:
                answer = await query(client, STATE, max_stale="1h")
                assert answer["age_s"] > 0
                assert answer["items"][0]["n"] == 10
        async with outside.client() as client:
            old = await query(client, STATE, max_stale="1h")
            assert old.pop("age_s") > 0
            assert [node.count(action("Start"), since=at[node.peer]) for node in its] == [0, 0, 0]
            assert outside.count(outcome("DatabaseRequest"), since=at[outside.peer]) == 0
            new = await query(client, STATE, max_stale=0.001, wake=True)
            assert new == old, "the same answer, without an age"
        assert outside.count(outcome("DatabaseRequest"), since=at[outside.peer]) == 0, (
            "the member has woken it"
        )
        for node in its:
            await node.until(event("woken"), since=at[node.peer])
        assert outside.count(action("Start")) == 0
