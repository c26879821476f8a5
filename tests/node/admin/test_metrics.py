"""The metrics of real nodes agree with what their clients did (R62), and a flood of scrapes does no
harm."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path

import httpx
import psutil
import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.cli.spawned.node import children
from runtime.gateway.metrics_server.__main__ import CONNECTIONS
from runtime.gateway.metrics_server.cache import Shared
from runtime.node.admin.monitor import NAMES
from runtime.node.statistics.feature import FILE as USAGE
from tests.cli.command import answer, torpor
from tests.cluster.actions import die
from tests.common.sql import hrana
from tests.console.console_world import CONFIGS, TABLE, promtool, until_metrics
from tests.launcher import APP, Node, cluster, single_node
from tests.waits import inspected, members, until_asleep, until_named

EACH = 30


async def use(w: Node, counted: Counter[object]) -> None:
    """Writes, reads and mistakes, on one connection."""
    async with w.client() as client:
        for what, sql in EACH * (
            ("exec", "INSERT INTO t VALUES (1)"),
            ("query", "SELECT count(*) FROM t"),
            ("query", "SELECT nothing FROM t"),
        ):
            reply = await client.post(
                f"/v1/database/{what}", json={"database": "users", "sql": sql}
            )
            counted.update({reply.status_code: 1, "all": 1})
            counted.update(sent=len(reply.request.content), got=len(reply.content))


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.tools
@pytest.mark.long
async def test_R62_metrics_agree_with_clients_over_workers_hops_and_restarts(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 4, hibernation_timeout="1h", gateway={"workers": 2}) as nodes:
        await nodes[0].execute("users", TABLE)
        (member, *others), (outsider,) = members(nodes, await inspected(nodes[0]))
        before = await until_metrics(
            outsider, lambda m: m("requests_total") == (outsider is nodes[0])
        )
        counted = Counter[object]()
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(use, outsider, counted)
            nursery.start_soon(use, member, Counter())
            await node_rpc(outsider, "restart-gateway")
        total = before("requests_total") + counted["all"]
        after = await until_metrics(outsider, lambda m: m("requests_total") >= total)
        for name, labels, expected in (
            ("requests_total", {"code": "200"}, counted[200]),
            ("requests_total", {"code": "400"}, counted[400]),
            ("request_duration_seconds_count", {}, counted["all"]),
            ("request_bytes_total", {}, counted["sent"]),
            ("response_bytes_total", {}, counted["got"]),
        ):
            assert after(name, **labels) - before(name, **labels) == expected > 0, name

        await node_rpc(member, "sleep", all=True)
        await until_asleep(nodes)
        assert await torpor(outsider, "wake", f"{APP}/users") == (0, f"{APP}/users is awake\n")
        its = await until_metrics(member, lambda m: m("wake_duration_seconds_count") == 1)
        assert its("requests_total") == 3 * EACH + (member is nodes[0]), "a hop does not count"
        each = [its, *[await until_metrics(other) for other in others]]
        assert sum(metrics("sleep_duration_seconds_count") for metrics in each) == 1
        assert its("database_hourly_wakes_max") == 1
        assert its("rqlited_resident_memory_bytes") > 1 << 20
        promtool("check", "metrics", given=its.text)
        used = set(re.findall(r"torpor_\w+", "".join(f.read_text() for f in CONFIGS.iterdir())))
        assert used - {sample.name for sample in its.samples} == {
            "torpor_certificate_expiry_timestamp_seconds",
            "torpor_bucket_lag_seconds",
            "torpor_bucket_faults",
            "torpor_peer_unhealthy",  # it has a series only for a node that is unhealthy
        }
        (row,) = await answer(outsider, "databases", "--sort", "queries")
        assert (row["queries"], row["wakes"], row["size"] > 0) == (1 + 15 * EACH, 1, True)

        await until_named(member, "node0", "node1", "node2", "node3")
        await die(*others)
        await member.stop()
        await member.start()
        lost = await until_metrics(member, lambda m: m("peers_live") == 2)
        assert lost("databases_without_quorum") == lost("databases_underreplicated") == 1
        assert f"! {others[0].directory.name} is down" in (await torpor(member, "status"))[1]
        (row,) = await answer(member, "databases")
        assert (row["queries"] >= 3 * EACH, row["wakes"]) == (True, 1), "they outlive the process"


@pytest.mark.real
async def test_hostile_clients_of_the_metrics_endpoint_do_not_disturb_the_node(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path) as w:
        await w.execute("users", TABLE)
        assert children(w.pid, "runtime.gateway.metrics_server") == [], "nobody has looked yet"
        url = httpx.URL((await node_rpc(w, "status"))["metrics"])
        async with w.client() as client:
            for number in range(20):
                await client.get(f"/made-up-{number}")
        assert "made-up" not in (await until_metrics(w, lambda m: m("requests_total") == 21)).text

        async with AsyncExitStack() as mute:
            for _ in range(CONNECTIONS + 20):
                await mute.enter_async_context(await trio.open_tcp_stream("127.0.0.1", url.port))
            assert await w.rows("users", "SELECT n FROM t") == []
            await until_metrics(w)
        (first,) = children(w.pid, "runtime.gateway.metrics_server")
        first.kill()
        await w.until(lambda line: line.get("event") == "metrics ended")
        await until_metrics(w)
        (second,) = children(w.pid, "runtime.gateway.metrics_server")
        await w.killed()
        _, left = await trio.to_thread.run_sync(psutil.wait_procs, [second], 20)
        assert all(process.status() == psutil.STATUS_ZOMBIE for process in left)

        (w.data / USAGE).write_bytes(b'{"a": [')
        (w.data / NAMES).write_bytes(b'{"\xff": 1}')
        await w.start()
        assert [database["name"] for database in await answer(w, "databases")] == ["users"]


def test_concurrent_scrapes_share_one_request_to_the_node() -> None:
    asked: list[int] = []

    async def make() -> int:
        asked.append(1)
        return len(asked)

    async def look() -> list[int]:
        shared = Shared(make)
        return await asyncio.gather(*(shared.get() for _ in range(1000)))

    assert set(asyncio.run(look())) == {1}


@pytest.mark.long
@pytest.mark.real
async def test_cluster_status_shows_the_problems_of_other_nodes(tmp_path: Path) -> None:
    default = {"health_check_interval": "10s"}  # A dead node counts as live for three of these.
    async with cluster(tmp_path, hibernation_timeout="1h", discovery=default) as (first, second, _):

        async def until_shown(text: str) -> None:
            with trio.fail_after(60):
                while text not in str(await node_rpc(first, "cluster status")):  # noqa: ASYNC110
                    await trio.sleep(0.2)

        await first.execute("users", "CREATE TABLE t AS SELECT zeroblob(2000000) AS n")
        await second.stop()
        second.configure(database={"max_size": "1MiB"})
        await second.start()
        await until_shown(f"node1: {APP}/users holds as much")
        await die(second)
        await until_shown("node1 is unreachable")


@pytest.mark.real
async def test_R62_errors_within_responses_are_counted_and_long_polls_are_no_latency(
    tmp_path: Path,
) -> None:
    def pipeline(sql: str) -> dict[str, object]:
        return {"requests": [hrana.execute(sql)]}

    async with single_node(tmp_path) as node, node.client() as client:
        await node.execute("users", "CREATE TABLE t (n UNIQUE); INSERT INTO t VALUES (1)")
        duplicate = "INSERT INTO t VALUES (1)"
        for path, body in (
            ("/db/users/v2/pipeline", pipeline(duplicate)),
            ("/v1/database/session", {"database": "users", "queries": [duplicate]}),
            ("/db/users/v2/pipeline", pipeline("SELECT 1; SELECT 2")),
        ):
            assert (await client.post(path, json=body)).status_code == 200
        with hrana.Socket(node.gateway, "users") as socket:
            socket.send({"type": "hello", "jwt": node.key})
            socket.receive()
            socket.request({"type": "open_stream"})
            socket.post(hrana.execute(duplicate))
            assert socket.receive()["type"] == "response_error"
        client.headers["X-Torpor-Schema"] = "7"
        assert (await client.post("/db/users/v2/pipeline", json=pipeline(duplicate))).is_success
        del client.headers["X-Torpor-Schema"]
        await client.get("/v1/database/changes", params={"database": "users"})

        metrics = await until_metrics(
            node, lambda m: m("requests_total", endpoint="/v1/database/changes") == 1
        )
        assert metrics("requests_total", code="400", problem="sql-error") == 3
        assert metrics("requests_total", code="400", problem="bad-request") == 1
        assert metrics("requests_total", code="503", problem="schema-behind") == 1
        assert metrics("request_duration_seconds_count") == metrics("requests_total") - 1
