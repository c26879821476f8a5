"""What a pull costs, what it leaves alone, and what it does with bad input, on real nodes."""

from __future__ import annotations

import itertools
import select
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import httpx
import pytest

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.pages.protobuf import delimited, integer
from specs.examples.memory_copy import MemoryCopy
from tests.cluster.actions import die
from tests.copies.tenant import FEW_PAGES, NAME, ROWS, TABLE, TOTALS, Tenant, fill, tenant_at
from tests.launcher import Node, blocking, blocking_cluster
from tests.waits import inspected, members, until, until_all, until_asleep

pytestmark = [pytest.mark.real, pytest.mark.tools]


@pytest.fixture
def tenant(three: list[Node], tmp_path: Path) -> Iterator[Tenant]:
    with tenant_at(three[0].gateway, three, tmp_path) as tenant:
        yield tenant


def pull(node: Node, body: bytes, *, token: str = "", name: str = NAME) -> httpx.Response:
    headers = {"Authorization": f"Bearer {token or node.key}"}
    url = f"{node.gateway}/db/{name}/pull-updates"
    return httpx.post(url, content=body, headers=headers, timeout=60, verify=False)


def sync(copy: MemoryCopy, node: Node, name: str = NAME) -> int:
    """Sync a copy, and return the size of the response."""
    response = pull(node, copy.request(), name=name).raise_for_status().content
    copy.apply(response)
    return len(response)


def rows_in(copy: MemoryCopy, sql: str) -> list[list[Any]]:
    with closing(copy.connect()) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return [[*row] for row in connection.execute(sql)]


@pytest.mark.long
def test_one_changed_row_of_50_megabytes_costs_at_most_16_kilobytes(tenant: Tenant) -> None:
    tenant.database.execute(TABLE)
    for prefix in "klmnopq":  # One write of this size would test the speed of the machine.
        tenant.database.execute(fill(7_000, prefix))
    copies = tenant.copies(("libsql", "turso"))
    assert tenant.proxy.downloaded > 2 * 50_000_000
    tenant.database.execute("UPDATE t SET v = hex(randomblob(480)) WHERE id = 'k500'")
    tenant.follow(copies, "SELECT * FROM t WHERE id = 'k500'", at_most=FEW_PAGES)


def test_polls_neither_keep_a_database_awake_nor_start_an_rqlited(tenant: Tenant) -> None:
    nodes = tenant.nodes
    tenant.database.execute(TABLE)
    blocking(node_rpc, nodes[0], "set", app=nodes[0].app, name=NAME, sleep_after=1)
    copy = MemoryCopy()

    def poll_all() -> None:
        for node in nodes:
            sync(copy, node)
            sync(MemoryCopy(), node)

    def has_stopped() -> bool:
        poll_all()
        return not tenant.is_running()

    until(has_stopped)
    epoch = blocking(until_asleep, nodes, NAME, sealed=True)["epoch"]
    for _ in range(20):  # So many ordinary reads would wake it.
        poll_all()
    assert blocking(until_asleep, nodes, NAME)["epoch"] == epoch
    assert rows_in(copy, ROWS) == [["a", 1]]


def test_forged_and_foreign_heads_get_a_full_copy(tenant: Tenant) -> None:
    tenant.database.execute(TABLE + fill(100))
    tenant.client.database("other").execute(TABLE + fill(200))
    foreign = MemoryCopy()
    sync(foreign, tenant.nodes[0], "other")
    for revision in (foreign.revision, b"torpor-1", b"torpor-" + b"9" * 19, b'{"generation":1}'):
        copy = MemoryCopy()
        copy.revision = revision
        copy.pages = foreign.pages[:]
        sync(copy, tenant.nodes[1])
        assert rows_in(copy, TOTALS) == tenant.rows(TOTALS)
    for body in (b"\x1a\x7f", b"\x18\x01", b"\x1a\x01\xff", b"\x20\x00" * 99, delimited(5, b"x")):
        assert pull(tenant.nodes[0], body).status_code == 400


def test_revocation_ends_a_long_poll(tenant: Tenant) -> None:
    tenant.database.execute(TABLE)
    token = tenant.database.create_token(scope="read").text
    copy = MemoryCopy()
    sync(copy, tenant.nodes[0])
    with ThreadPoolExecutor() as pool:
        poll = pool.submit(pull, tenant.nodes[0], copy.request() + integer(4, 200_000), token=token)
        with pytest.raises(TimeoutError):
            poll.result(0.5)
        tenant.database.revoke_tokens()
        tenant.database.execute("INSERT INTO t VALUES ('b', 'after the revocation')")
        assert poll.result().status_code == 401


@pytest.mark.long
def test_long_polls_end_long_before_the_wait_that_their_clients_ask_for(tenant: Tenant) -> None:
    node = tenant.nodes[0]
    tenant.database.execute(TABLE)
    copy = MemoryCopy()
    sync(copy, node)
    cursor = tenant.database.changes().cursor
    with ThreadPoolExecutor() as pool:
        pulled = pool.submit(pull, node, copy.request() + integer(4, 300_000))
        followed = pool.submit(tenant.database.changes, cursor, wait=300)
        assert pulled.result(30).status_code == 200
        assert followed.result(5).batches == ()


@pytest.mark.long
def test_clients_that_never_read_do_not_stop_another_tenants_copy(tenant: Tenant) -> None:
    node = tenant.nodes[0]
    names = [NAME, *(f"slow{number}" for number in range(6))]
    for name in names:
        tenant.client.database(name).execute(TABLE + "INSERT INTO t VALUES ('z', zeroblob(9e6))")
    tenant.client.database("quiet").execute(TABLE + fill(2000))
    head = f"Host: x\r\nAuthorization: Bearer {node.key}\r\nContent-Length: 0\r\n\r\n"
    with ExitStack() as stack:
        connections = [stack.enter_context(socket.socket()) for _ in range(40)]
        for connection, name in zip(connections, itertools.cycle(names)):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            connection.connect(("127.0.0.1", httpx.URL(node.gateway).port))
            connection.sendall(f"POST /db/{name}/pull-updates HTTP/1.1\r\n{head}".encode())
        assert select.select(connections, [], [], 60)[0]
        copy = MemoryCopy()
        sync(copy, node, "quiet")
        assert rows_in(copy, "SELECT count(*) FROM t") == [[2001]]
    # The slots are free again when their clients have left.
    sync(copy, node)
    assert rows_in(copy, "SELECT id, length(v) FROM t") == [["a", 1], ["z", 9_000_000]]


@pytest.mark.long
def test_copies_follow_a_repair_without_history_with_few_pages(tmp_path: Path) -> None:
    settings = {"database": {"replace_after": "5s"}, "history": {"keep": 0}}
    with blocking_cluster(tmp_path, 4, gateway={"workers": 2}, **settings) as nodes:
        blocking(nodes[0].execute, NAME, TABLE + fill(2000))
        (lost, *kept), (spare,) = members(nodes, blocking(inspected, nodes[0]))
        with tenant_at(spare.gateway, [spare, *kept], tmp_path) as tenant:
            copies = tenant.copies()
            tenant.database.execute("UPDATE t SET v = 2 WHERE id = 'k7'")
            tenant.hibernate()
            tenant.follow(tenant.copies(("turso",)))  # This node has no replica yet.
            blocking(die, lost)
            blocking(until_all, tenant.nodes, lambda view: lost.peer not in str(view["members"]))
            blocking(until_asleep, tenant.nodes, NAME)
            tenant.follow(copies, at_most=FEW_PAGES)
            tenant.follow(tenant.copies())
            assert not tenant.is_running()
            tenant.database.execute("UPDATE t SET v = 3 WHERE id = 'k9'")
            tenant.follow(copies, at_most=FEW_PAGES)
