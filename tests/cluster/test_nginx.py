"""Clients use three real nodes through nginx with the shipped file."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import httpx
import pytest
import trio
from attrs import frozen

from tests import balancer
from tests.cluster.maintenance import Clients, restart_each
from tests.common.sql.hrana import Socket
from tests.gateway.tls_world import Authority
from tests.launcher import APP, Node, blocking, blocking_cluster
from tests.ports import free_port
from torpor import Client

pytestmark = [pytest.mark.real, pytest.mark.tools, pytest.mark.long]


@frozen
class Site:
    nodes: list[Node]
    url: str
    client: Client


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("nginx")
    authority = Authority()
    certificate, key = authority.pair(host=balancer.HOST).write(directory)
    tls = {"tls_certificate": str(certificate), "tls_key": str(key), "tls_by_proxy": False}
    each = [{"gateway": {"listen": f"127.0.0.1:{free_port()}"}} for _ in range(3)]
    with (
        blocking_cluster(directory, each=each, gateway=tls) as nodes,
        balancer.nginx(directory, nodes, authority) as url,
        Client(APP, [url], nodes[0].key, retry_timeout=0) as client,
    ):
        yield Site(nodes, url, client)


def test_transaction_runs_over_a_websocket(site: Site) -> None:
    with Socket(site.url, "socket", site.nodes[0].key) as socket:
        for sql in ("CREATE TABLE t (n)", "BEGIN", "INSERT INTO t VALUES (1)", "COMMIT"):
            socket.run(sql)
        assert socket.run("SELECT n FROM t") == [["1"]]


def test_file_of_megabytes_is_uploaded(site: Site, tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "large.db")) as made, made:
        made.execute("CREATE TABLE t (v)")
        made.executemany("INSERT INTO t VALUES (randomblob(?))", [(100_000,)] * 30)
    database = site.client.database("uploaded")
    database.import_file(tmp_path / "large.db")
    assert database.query("SELECT sum(length(v)) FROM t").rows == ((3_000_000,),)


def test_long_poll_gets_the_rows_of_a_transaction(site: Site) -> None:
    database = site.client.database("followed")
    database.execute("CREATE TABLE t (n)")
    with ThreadPoolExecutor(1) as threads:
        poll = threads.submit(database.changes, database.changes().cursor, wait=300)
        with database.begin() as transaction:
            for number in range(3):  # Each node gets a step.
                transaction.execute("INSERT INTO t VALUES (?)", [number])
        (batch,) = poll.result().batches
    assert [change.op for change in batch.changes] == ["insert"] * 3


def test_R68_rolling_restart_fails_no_request(site: Site) -> None:
    tenants = ["t0", "t1"]
    headers = {"Authorization": f"Bearer {site.nodes[0].key}"}

    async def run() -> None:
        async with httpx.AsyncClient(base_url=site.url, headers=headers, timeout=35) as http:
            clients = Clients(http)
            for tenant in tenants:
                await clients.send(tenant, "CREATE TABLE t (n INT)", close=True)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(clients.keep_sending, tenants)
                nursery.start_soon(clients.keep_transacting, tenants[0])
                await restart_each(site.nodes)
                clients.is_over = True
            assert clients.failures == []
            for tenant in tenants:
                assert await clients.count(tenant) == clients.inserted[tenant]

    blocking(run)
