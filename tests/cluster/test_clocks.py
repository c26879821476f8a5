"""One machine's wall clock is really wrong, in its node, its workers and its rqlited.

See ``specs/design/cluster.md#time``.
"""

from __future__ import annotations

import json
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import trio

from runtime.cli.spawned.cluster import formed, node_rpc
from runtime.common.pages import boltdb
from tests.cli.command import answer
from tests.clocks import DAY, wall_clocks
from tests.launcher import POLL_INTERVAL, WAIT_TIMEOUT, Node, cluster, event
from tests.node.history.bucket.backups import settings
from tests.waits import inspected, until_asleep, until_leader

pytestmark = pytest.mark.real

MONTH = 30 * DAY
TABLE = "CREATE TABLE t (n)"


async def post(node: Node, what: str, database: str = "users", key: str = "", **body: Any) -> Any:
    headers = {"Authorization": f"Bearer {key or node.key}"}
    async with node.client() as client:
        body["database"] = database
        reply = await client.post(f"/v1/database/{what}", json=body, headers=headers)
    assert reply.status_code == 200, reply.text
    return reply.json()


async def numbers(node: Node, database: str = "users", **more: Any) -> list[int]:
    result = await post(node, "query", database, sql="SELECT n FROM t", **more)
    return [row["n"] for row in result["items"]]


async def wrong_clocks(node: Node) -> list[str]:
    problems = (await node_rpc(node, "cluster status"))["problems"]
    return [problem["node"] for problem in problems if problem["kind"] == "clock-wrong"]


async def until_dropped(node: Node, database: str) -> None:
    with trio.fail_after(WAIT_TIMEOUT):
        while await inspected(node, database):  # noqa: ASYNC110
            await trio.sleep(POLL_INTERVAL)


@pytest.mark.parametrize("offset", [MONTH, -MONTH])
async def test_a_leader_with_a_wrong_clock_changes_no_answer_and_is_named(
    three: list[Node], offset: int
) -> None:
    await three[0].execute("users", f"{TABLE}; INSERT INTO t VALUES (1)", key="once")
    leader = await until_leader(three)
    other = next(node for node in three if node is not leader)
    earlier_token = await post(other, "create-token", expires_in="1h")
    moments = [time.time()]
    with wall_clocks() as clocks:
        clocks.set(leader, offset)
        await leader.execute("users", "INSERT INTO t VALUES (2)")
        moments.append(time.time())
        (log,) = leader.data.glob(f"{leader.app}_users/*/rqlite/raft.db")
        *_, entry = boltdb.between(log, 1, 1 << 62)
        assert entry.time() / 1e9 == pytest.approx(time.time() + offset, abs=60)

        assert await numbers(leader, key=earlier_token["token"]) == [1, 2]
        token = await post(leader, "create-token", expires_in="1h")
        assert token["expires_at"] == pytest.approx(time.time() + 3600, abs=60)
        assert await numbers(leader, at="1ms") == [1, 2]
        assert await wrong_clocks(other) == [(await node_rpc(leader, "status"))["name"]]
        figures = await node_rpc(leader, "figures")
        assert figures["clock_offset_seconds"] == pytest.approx(offset, abs=1)
    assert await wrong_clocks(other) == []

    await leader.execute("users", "INSERT INTO t VALUES (3)")
    moments.append(time.time())
    repeated = await leader.execute("users", f"{TABLE}; INSERT INTO t VALUES (1)", key="once")
    assert repeated["repeated"]
    await leader.execute("users", "DELETE FROM t")
    assert [await numbers(other, at=str(at)) for at in moments] == [[1], [1, 2], [1, 2, 3]]


@pytest.mark.long
async def test_a_command_counts_durations_from_the_time_of_the_cluster(
    three: list[Node], tmp_path: Path
) -> None:
    node = three[0]
    program = (
        f"import os, tests.clocks; tests.clocks.shift(os.getpid(), {-MONTH}); "
        "from torpor.cli.main import main; main()"
    )
    command = [sys.executable, "-c", program, "--data-dir", node.data]
    await node.execute("users", f"{TABLE}; INSERT INTO t VALUES (1)")

    await trio.run_process(
        [*command, "export", "--match", f"{node.app}/*", "--at", "1ms", tmp_path]
    )
    with closing(sqlite3.connect(tmp_path / "users.db")) as exported:
        assert exported.execute("SELECT n FROM t").fetchall() == [(1,)]

    create = ["--json", "key", "create", "--app", node.app, "--expires", "1h"]
    created = await trio.run_process([*command, *create], capture_stdout=True)
    assert json.loads(created.stdout)["expires"] == pytest.approx(time.time() + 3600, abs=60)

    command[2] = program.replace(str(-MONTH), str(MONTH))
    listed = await trio.run_process(
        [*command, "key", "list", "--app", node.app], capture_stdout=True
    )
    assert b"good" in listed.stdout
    assert b"expired" not in listed.stdout


@pytest.mark.long
async def test_only_a_majority_of_the_clocks_lets_anything_expire(tmp_path: Path) -> None:
    bucket = tmp_path / "bucket"
    bucket.mkdir()
    async with cluster(tmp_path, history=settings(tmp_path, str(bucket))) as nodes:
        # The node with the lowest peer id does the background jobs.
        wrong, other, _ = sorted(nodes, key=lambda node: node.peer)
        for database in ("users", "gone", "missed"):
            await other.execute(database, f"{TABLE}; INSERT INTO t VALUES (1)")
        moment = str(time.time())
        await other.execute("users", "DELETE FROM t")
        await post(other, "fork", name="preview", ttl="14d")
        await node_rpc(other, "sleep", all=True)
        views = [await until_asleep(nodes, database) for database in ("users", "gone", "missed")]
        places = [wrong.data / ".history", *bucket.glob("*/db")]
        histories = [place / view["incarnation"] for place in places for view in views]
        with trio.fail_after(WAIT_TIMEOUT):
            while not all([*history.glob("*")] for history in histories):  # noqa: ASYNC110
                await trio.sleep(POLL_INTERVAL)
        await post(other, "drop", "gone")

        with wall_clocks() as clocks:
            # The node learns of a drop just after a start with a clock that is behind.
            await wrong.close()
            await post(other, "drop", "missed")
            clocks.set(wrong, -MONTH)
            await clocks.start(wrong)
            await until_dropped(wrong, "missed")
            await wrong.close()

            files = [file for history in histories for file in history.iterdir()]
            files = [file for file in files if file.stat().st_size]
            clocks.set(wrong, MONTH)
            await clocks.start(wrong)
            await formed(nodes)
            assert wrong.count(event("time adjusted to the majority of the clocks")) == 2
            # This fork expires after the sweeps that follow a start, so its drop marks their end.
            await post(wrong, "fork", name="brief", ttl="8s")
            await until_dropped(wrong, "brief")

            assert [file for file in files if not file.exists()] == []
            assert await inspected(other, "preview")
            assert await numbers(wrong, at=moment) == [1]
            for row in await answer(wrong, "databases", "--dropped"):
                assert row["dropped"] == pytest.approx(time.time(), abs=600)

            clocks.set(other, MONTH)
            await until_dropped(other, "preview")
