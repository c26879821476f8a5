"""An operator restarts each node of a busy cluster, and then replaces one. No request fails (R68).

The clients speak libSQL's protocol through HAProxy with the shipped file. Like libSQL's own, they
send no idempotency key, and never retry."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from tests import balancer
from tests.cluster.maintenance import Clients, restart_each, wait
from tests.gateway.tls_world import Authority
from tests.launcher import POLL_INTERVAL, Node, cluster, event, join
from tests.ports import free_port

pytestmark = [pytest.mark.real, pytest.mark.tools]


async def replace_busiest(nodes: list[Node]) -> None:
    """Add a node, and decommission the one that leads the most databases."""
    await join(nodes, 1)
    new = nodes[-1]
    await wait(new)
    views = await node_rpc(new, "nodes")
    peer = max(views, key=lambda view: view["leaders"])["peer"]
    (leaver,) = (node for node in nodes if node.peer == peer)
    since = len(leaver.lines)
    await node_rpc(new, "decommission", peer=peer)
    advice = f"stop it, then torpor node retire {leaver.directory.name}"
    with trio.fail_after(300):
        while advice not in str((await node_rpc(leaver, "status"))["problems"]):  # noqa: ASYNC110
            await trio.sleep(10 * POLL_INTERVAL)
    assert leaver.count(event("handover complete"), since=since)
    assert await leaver.stop() == 0
    await node_rpc(new, "retire", peer=peer)
    problems = (await node_rpc(new, "status"))["problems"]
    assert {problem["kind"] for problem in problems} <= {"secret-exposed"}


async def maintain(directory: Path, tenant_count: int, **settings: Any) -> Clients:
    """Restart and replace nodes under load, and check that no request has failed or was lost."""
    authority = Authority()
    certificate, key = authority.pair(host=balancer.HOST).write(directory)
    tls = {"tls_certificate": str(certificate), "tls_key": str(key), "tls_by_proxy": False}
    each = [{"gateway": {"listen": f"127.0.0.1:{free_port()}"}} for _ in range(3)]
    tenants = [f"t{number}" for number in range(tenant_count)]
    async with cluster(directory, each=each, gateway=tls, replayed=False, **settings) as nodes:
        headers = {"Authorization": f"Bearer {nodes[0].key}"}
        with balancer.haproxy(directory, nodes, authority) as url:
            async with httpx.AsyncClient(base_url=url, headers=headers, timeout=35) as http:
                clients = Clients(http)
                for tenant in tenants:
                    await clients.send(tenant, "CREATE TABLE t (n INT)", close=True)
                clients.seconds.clear()
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(clients.keep_sending, tenants)
                    nursery.start_soon(clients.keep_transacting, tenants[0])
                    await restart_each(nodes)
                    await replace_busiest(nodes)
                    clients.is_over = True
                assert clients.failures == []
                for tenant in tenants:
                    assert await clients.count(tenant) == clients.inserted[tenant]
    return clients


# Beside another test's cluster, its requests can queue for longer than a stopping node waits.
@pytest.mark.long
@pytest.mark.alone
async def test_R68_rolling_restart_and_decommission_fail_no_request(tmp_path: Path) -> None:
    await maintain(tmp_path, 4)


@pytest.mark.long
@pytest.mark.alone
async def test_R68_maintenance_with_60_tenants_delays_no_request_by_3_s(tmp_path: Path) -> None:
    schedules = {"health_check_interval": "10s", "discovery_interval": "30s"}
    clients = await maintain(tmp_path, 60, database={"max_databases": 63}, discovery=schedules)
    slowest = [round(seconds, 2) for seconds in sorted(clients.seconds)[-5:]]
    print(f"{len(clients.seconds)} requests; the slowest took {slowest} s")
    assert max(clients.seconds) <= 3
