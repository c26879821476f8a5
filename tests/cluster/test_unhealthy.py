"""Real nodes that are up but cannot host replicas (P78), or are back at new addresses (P79)."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.machine import signed_tcp
from runtime.common.machine.directories import ReplicaFiles
from runtime.node.rqlited.binary import find_binary
from runtime.node.rqlited.credentials import password_of
from runtime.node.rqlited.raft import client_context
from tests.cli.command import torpor
from tests.cluster.actions import die, write_on
from tests.launcher import DEBUG, POLL_INTERVAL, Line, Node, cluster, event, joining
from tests.node.rqlited.raft_messages import TIMEOUT_NOW
from tests.waits import inspected, members, until_asleep, until_leader, until_one, until_rows

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

GIB = 1 << 30


async def create(node: Node, database: str) -> None:
    await node.execute(database, "CREATE TABLE t (n INT)")
    await node.execute(database, "INSERT INTO t VALUES (1)")


async def until_unhealthy(node: Node, expected: dict[str, str]) -> None:
    """``node`` shows exactly these peers as unhealthy, each with this kind of condition."""
    with trio.fail_after(60):
        while True:
            views: list[dict[str, Any]] = await node_rpc(node, "nodes")
            if {view["peer"]: view["unhealthy"] for view in views if view["unhealthy"]} == expected:
                return
            await trio.sleep(POLL_INTERVAL)


async def test_a_node_whose_rqlited_breaks_is_named_avoided_and_replaced(
    tmp_path: Path,
) -> None:
    each: list[dict[str, Any]] = []
    for number in range(4):
        binary = tmp_path / f"bin{number}" / "rqlited"
        binary.parent.mkdir()
        shutil.copy2(find_binary().path, binary)
        each.append({"rqlite": {"binary": str(binary)}})
    database = {"replace_after": "3s"}
    async with cluster(tmp_path, 4, each=each, database=database) as nodes:
        await create(nodes[0], "users")
        (broken, *_), (spare,) = members(nodes, await inspected(nodes[0]))
        binary = Path(each[nodes.index(broken)]["rqlite"]["binary"])
        binary.rename(binary.with_name("away"))
        await until_unhealthy(spare, {broken.peer: "rqlited"})
        assert "unhealthy: rqlited" in (await torpor(spare, "nodes"))[1]
        assert "It cannot start rqlited" in " ".join((await torpor(spare, "status"))[1].split())

        await create(broken, "orders")
        assert members(nodes, await inspected(broken, "orders"))[1] == [broken]
        await broken.until(event("replaced here"), within=60)
        await spare.until(event("copy complete"), within=60)
        await until_rows(spare, [1])

        binary.with_name("away").rename(binary)
        await until_unhealthy(spare, {})

        # On a disk that is short, the replica that has moved is deleted at once.
        (aside,) = broken.data.glob(".history/*/aside/*")
        await die(broken)
        broken.configure(node={"disk_reserve": "1024GiB"})
        await broken.start()
        await until_unhealthy(spare, {broken.peer: "disk"})
        with trio.fail_after(60):
            while aside.exists():  # noqa: ASYNC110 (another process)
                await trio.sleep(POLL_INTERVAL)


def allocate(path: Path, size: int) -> None:
    with path.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, size)


def campaign(node: Node) -> None:
    """Have this node's rqlited start an election, as Raft's own timer might."""
    (process,) = node.rqliteds()
    flags = dict(word.split("=", 1) for word in process.cmdline() if "=" in word)
    host, port = flags["-raft-addr"].rsplit(":", 1)
    context, name = client_context(Path(flags["-node-cert"])), flags["-node-verify-server-name"]
    files = ReplicaFiles.around(Path(process.cmdline()[-1], "db.sqlite"))
    signed = signed_tcp.client(int(port), password_of(files))
    signed.setblocking(True)
    signed.connect((host, int(port)))
    with context.wrap_socket(signed, server_hostname=name) as raft:
        raft.sendall(TIMEOUT_NOW)
        raft.recv(1)


async def elect(node: Node) -> None:
    """Return once the rqlited of ``node`` has won an election. It loses if its log is behind."""
    since = len(node.lines)

    def won(line: Line) -> bool:
        return line.get("line", "").endswith(") is now Leader")

    with trio.fail_after(30):
        while not node.count(won, since=since):
            campaign(node)
            await trio.sleep(0.5)


async def test_leader_below_its_disk_reserve_hands_over_and_no_write_fails(tmp_path: Path) -> None:
    """All nodes share one disk. One has a reserve that the first ballast violates, and the second
    ballast violates those of the others."""
    free = shutil.disk_usage(tmp_path).free
    each = [{"node": {"disk_reserve": f"{free - room * GIB}B"}} for room in (1, 3, 3)]
    ballast = [tmp_path / "first ballast", tmp_path / "second ballast"]
    async with cluster(tmp_path, each=each, logging=DEBUG) as nodes:
        short, *healthy = nodes
        await short.execute("users", "CREATE TABLE t (n INT)")
        await until_one(short, lambda view: view["state"] in ("active", "idle"))
        if await until_leader(nodes) is not short:
            await elect(short)
        written: list[int] = []
        try:
            async with trio.open_nursery() as nursery:
                for node in nodes:
                    nursery.start_soon(write_on, node, written)
                allocate(ballast[0], 2 * GIB)
                await until_unhealthy(healthy[0], {short.peer: "disk"})
                await until_leader(healthy)
                nursery.cancel_scope.cancel()
            await elect(short)
            for node in nodes:
                await node.execute("users", "DELETE FROM t WHERE n < 0")
            await until_leader(healthy)
            rows = await short.rows("users", "SELECT n FROM t ORDER BY n")
            assert [row["n"] for row in rows] == written
            async with short.client() as client:
                fork = await client.post(
                    "/v1/database/fork", json={"database": "users", "name": "b"}
                )
                assert fork.is_success, fork.text

            allocate(ballast[1], 2 * GIB)
            for node in nodes:
                await until_unhealthy(node, {other.peer: "disk" for other in nodes})
            for node in nodes:
                rejected = await node.post("exec", "users", "INSERT INTO t VALUES (-1)")
                assert rejected.json()["type"].endswith("storage-low")
            status = " ".join((await torpor(short, "status"))[1].split())
            assert "writes fail with storage-low" in status
        finally:
            for path in ballast:
                path.unlink(missing_ok=True)


async def test_all_machines_are_back_at_new_addresses_and_keep_their_replicas(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as nodes:
        await create(nodes[0], "asleep")
        await torpor(nodes[0], "sleep", "shop/asleep")
        await until_asleep(nodes, "asleep", sealed=True)
        await create(nodes[0], "users")
        await die(*nodes)
        since = [len(node.lines) for node in nodes]
        for number, node in enumerate(nodes):
            node.configure(node={"listen_addresses": [f"/ip4/127.0.0.{number + 2}/tcp/0"]})
            if number:
                node.configure(discovery=joining(nodes[0])["discovery"])
            await node.start()
        hosts = {"127.0.0.2", "127.0.0.3", "127.0.0.4"}
        for database in ("users", "asleep"):
            with trio.fail_after(60):
                while True:
                    view = await inspected(nodes[0], database)
                    if {member["host"] for member in view["members"]} == hosts:
                        break
                    await trio.sleep(POLL_INTERVAL)
            await nodes[2].execute(database, "INSERT INTO t VALUES (2)")
            assert await nodes[1].rows(database, "SELECT n FROM t") == [{"n": 1}, {"n": 2}]
        for node, at in zip(nodes, since, strict=True):
            await until_rows(node, [1, 2])
            assert not node.count(event("copy begun"), since=at)


async def test_P79_busy_databases_adopt_the_new_address_of_a_member(tmp_path: Path) -> None:
    async with cluster(tmp_path) as (one, other, moved):
        written = dict.fromkeys(("a", "b", "c", "d"), 1)

        async def write() -> None:
            """Write a row to each database. The write has an idempotency key, because the members
            may stop while it is being committed."""
            for database in written:
                key = f"row-{written[database]}"
                await one.execute(database, "INSERT INTO t VALUES (1)", key=key)
                written[database] += 1

        for database in written:
            await create(one, database)
        await die(moved)
        await write()
        moved.configure(node={"listen_addresses": ["/ip4/127.0.0.2/tcp/0"]})
        await moved.start()
        with trio.fail_after(50):  # before they would hibernate, even without these writes
            for database in written:
                while "127.0.0.2" not in str((await inspected(one, database))["members"]):
                    await write()
        await write()
        assert (await torpor(one, "node", "wait"))[0] == 0
        await die(other)
        for database, count in written.items():
            assert await moved.rows(database, "SELECT count(*) AS n FROM t") == [{"n": count}]


def ip(arguments: str) -> None:
    subprocess.run(["ip", *arguments.split()], check=True)


@pytest.mark.private_network
async def test_a_node_behind_a_firewall_is_named_and_gets_no_replica(tmp_path: Path) -> None:
    """Routing rules play the part of the firewall."""
    for command in ("link set lo up", "rule add pref 100 lookup local", "rule del pref 0"):
        ip(command)
    each = [{"node": {"listen_addresses": [f"/ip4/127.0.0.{n}/tcp/4001"]}} for n in (2, 3, 4)]
    async with cluster(tmp_path, each=each, node={"raft_port": 7000}) as (one, other, closed):
        await create(one, "users")
        await until_rows(closed, [1])
        ip("rule add pref 10 to 127.0.0.4 ipproto tcp dport 7000 prohibit")
        for node in (one, other, closed):
            await until_unhealthy(node, {closed.peer: "raft-ports"})
        await create(closed, "orders")
        assert (
            sum(bool(member["raft"]) for member in (await inspected(one, "orders"))["members"]) == 2
        )
        await closed.execute("users", "INSERT INTO t VALUES (2)")

        ip("rule del pref 10")
        await until_unhealthy(one, {})
        await closed.until(event("copy complete"), within=60)
        await until_one(closed, lambda view: view["state"] in ("active", "idle"))
        await until_rows(closed, [1, 2])


@pytest.mark.private_network
async def test_a_node_whose_gateway_port_is_closed_is_named_and_gives_up_its_leader(
    tmp_path: Path,
) -> None:
    for command in ("link set lo up", "rule add pref 100 lookup local", "rule del pref 0"):
        ip(command)
    each = [{"gateway": {"internal_listen": f"127.0.0.1:{port}"}} for port in (8441, 8442, 8443)]
    async with cluster(tmp_path, each=each, hibernation_timeout="1h") as nodes:
        await create(nodes[0], "users")
        closed = await until_leader(nodes)
        port = 8441 + nodes.index(closed)
        ip(f"rule add pref 10 ipproto tcp dport {port} prohibit")
        for node in nodes:
            await until_unhealthy(node, {closed.peer: "gateway-port"})
        status = str(await node_rpc(nodes[0], "problems"))
        assert f"gateway port at 127.0.0.1:{port}. Open gateway.internal_listen" in status
        await until_leader([node for node in nodes if node is not closed])
        for node in nodes:
            await node.execute("users", "INSERT INTO t VALUES (2)")

        ip("rule del pref 10")
        await until_unhealthy(closed, {})
