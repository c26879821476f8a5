"""A node's open ports give an attacker nothing, and its Raft port survives faults of its own."""

from __future__ import annotations

import os
import socket
import ssl
import zlib
from contextlib import ExitStack, suppress
from itertools import product
from pathlib import Path

import psutil
import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.cli.spawned.node import NodeDidNotStart, children
from runtime.node.network import identity
from runtime.node.rqlited import relay_server, tls
from tests.cluster.actions import until_written, write_on
from tests.harness.network import Cable, cable, switch
from tests.launcher import APP, Node, cluster, single_node
from tests.node.rqlited.attacker import client
from tests.node.rqlited.raft_messages import TIMEOUT_NOW
from tests.ports import free_port
from tests.waits import inspected, until_all, until_rows

pytestmark = [pytest.mark.real, pytest.mark.slow]

RAFT, JOIN = 7000, 9345
_CLUSTER_SERVICE = b"\x02"
_BACKUP = b"\x08\x0b\x2a\x04\x08\x02\x18\x01"
ATTACKS = {
    # rqlited answers "unauthorized", and then sends the database.
    "backup": _CLUSTER_SERVICE + len(_BACKUP).to_bytes(8, "little") + _BACKUP,
    # rqlited tries to allocate this length, and panics.
    "impossible length": _CLUSTER_SERVICE + (2**63).to_bytes(8, "little"),
    # rqlited obeys Raft's messages from anybody. This one deposes the leader.
    "election": TIMEOUT_NOW,
    "export": b"GET /v1/database/export?database=users HTTP/1.1\r\nHost: node\r\n\r\n",
}


def open_ports(machine: Cable) -> set[int]:
    """The ports at which anything on this machine listens, except on loopback."""
    found: set[int] = set()
    for table in ("tcp", "tcp6", "udp", "udp6"):
        for row in Path(f"/proc/{machine.keeper}/net/{table}").read_text().splitlines()[1:]:
            _, local, _, state, *_ = row.split()
            host, _, port = local.partition(":")
            if state in ("0A", "07") and host != "0100007F":  # LISTEN, or an unconnected UDP socket
                found.add(int(port, 16))
    return found


async def attack(
    address: tuple[str, int], context: ssl.SSLContext | None, name: str, message: bytes
) -> bytes:
    """Send the message, with TLS unless ``context`` is None. Returns what arrives within a second,
    and what that holds in gzip's format."""
    received = b""
    stream: trio.abc.Stream = await trio.open_tcp_stream(*address)
    if context is not None:
        stream = trio.SSLStream(stream, context, server_hostname=name, https_compatible=True)
    with trio.move_on_after(1), suppress(trio.BrokenResourceError):
        await stream.send_all(message)
        async for more in stream:
            received += more
    await trio.aclose_forcefully(stream)
    _, magic, rest = received.partition(b"\x1f\x8b")
    with suppress(zlib.error):
        received += zlib.decompressobj(31).decompress(magic + rest)
    return received


@pytest.mark.private_network
async def test_attacker_gets_nothing_from_any_open_port(tmp_path: Path) -> None:
    """This process is the attacker: it has a network namespace and an address of its own."""
    switch()
    with ExitStack() as stack:
        cables = [stack.enter_context(cable(number)) for number in (1, 2, 3)]
        node = {"raft_port": RAFT, "join_listen": f"0.0.0.0:{JOIN}"}
        async with cluster(tmp_path, cables=cables, node=node) as nodes:
            value = os.urandom(16).hex()
            await nodes[0].execute("other", "CREATE TABLE t (n)")
            await nodes[0].execute("users", f"CREATE TABLE t AS SELECT '{value}' AS n")
            # A restore begins generation 2.
            now = await node_rpc(nodes[0], "resolve", app=APP, database="users")
            await node_rpc(nodes[0], "restore", app=APP, database="users", at=now["position"])
            await node_rpc(nodes[0], "wake", app=APP, name="users")
            for member_node in nodes:
                assert await member_node.rows("users", "SELECT n FROM t") == [{"n": value}]
            await until_all(nodes, lambda view: view["open"])
            secret = identity.load(nodes[0].data).secret
            users = (await inspected(nodes[0]))["incarnation"]
            other = (await inspected(nodes[0], "other"))["incarnation"]

            def holder(incarnation: str, generation: int) -> ssl.SSLContext:
                file = tmp_path / f"{incarnation}-{generation}.pem"
                file.write_bytes(tls.derive(secret, incarnation, generation))
                return client(file)

            def processes() -> set[psutil.Process]:
                """Return the processes that serve the nodes' ports."""
                relays = [children(member_node.pid, relay_server.__name__) for member_node in nodes]
                others = [[psutil.Process(n.pid), *n.workers(), *n.rqliteds()] for n in nodes]
                return {process for group in (*relays, *others) for process in group}

            async def check(
                address: tuple[str, int], how: ssl.SSLContext | None, what: str
            ) -> None:
                received = await attack(address, how, tls.server_name(users), ATTACKS[what])
                assert value.encode() not in received, (address, what)
                assert address[1] != RAFT or how is None or not received, (address, what)

            before, attackers = (
                processes(),
                (None, client(None), holder(other, 1), holder(users, 1)),
            )
            for machine in cables:
                assert open_ports(machine) == {4001, RAFT, 8080, 8443, JOIN}
                for port in open_ports(machine):
                    async with trio.open_nursery() as nursery:
                        for how, what in product(attackers, ATTACKS):
                            nursery.start_soon(check, (machine.host, port), how, what)

            assert processes() == before
            for member_node in nodes:
                assert await member_node.rows("users", "SELECT n FROM t") == [{"n": value}]
            # The attack is real: with the present identity, it does get the database.
            member, name = holder(users, 2), tls.server_name(users)
            stolen = await attack((cables[0].host, RAFT), member, name, ATTACKS["backup"])
            assert value.encode() in stolen


@pytest.mark.long
async def test_killing_the_relays_under_load_loses_no_write(three: list[Node]) -> None:
    await three[0].execute("users", "CREATE TABLE t (n)")
    written: list[int] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(write_on, three[0], written)
        for victims in (*([node] for node in three), three):
            await until_written(written, 5)
            for node in victims:
                for relay in children(node.pid, relay_server.__name__):
                    relay.kill()
        await until_written(written, 5)
        nursery.cancel_scope.cancel()
    for node in three:
        rows = await node.rows("users", "SELECT n FROM t ORDER BY n")
        assert [row["n"] for row in rows] == written


@pytest.mark.long
async def test_P79_databases_keep_working_when_nodes_change_their_raft_ports(
    tmp_path: Path,
) -> None:
    """First one node gets a new port. Then each takes one that another member has had."""
    async with cluster(tmp_path) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t AS SELECT 0 AS n")
        first, second, third = (node.settings["node"]["raft_port"] for node in nodes)
        steps = ({nodes[0]: free_port()}, dict(zip(nodes, (second, third, first), strict=True)))
        for number, movers in enumerate(steps, 1):
            for node, port in movers.items():
                await node.close()
                node.configure(node={"raft_port": port})
            async with trio.open_nursery() as nursery:
                for node in movers:
                    nursery.start_soon(node.start)
            ports = {node.settings["node"]["raft_port"] for node in nodes}
            await until_all(
                nodes,
                lambda view, ports=ports: {member["raft"] for member in view["members"]} == ports,
            )
            await nodes[0].execute("users", "INSERT INTO t VALUES (?)", [number])
            for node in nodes:
                await until_rows(node, range(number + 1))

        # A node takes the port of one that is down, and the two that run are a quorum.
        before = (await inspected(nodes[0]))["members"]
        for node in nodes[1:]:
            await node.close()
        nodes[1].configure(node={"raft_port": first})
        await nodes[1].start()
        await until_all(nodes[:2], lambda view: view["members"] != before)
        await nodes[0].execute("users", "INSERT INTO t VALUES (3)")
        nodes[2].configure(node={"raft_port": third})
        await nodes[2].start()
        await until_rows(nodes[2], range(4))


@pytest.mark.long
async def test_node_does_not_start_while_its_raft_port_is_taken(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(NodeDidNotStart):
        async with single_node(tmp_path, node={"raft_port": taken.getsockname()[1]}):
            pass
    assert "the port is taken; stop the program that uses it, or set node.raft_port" in (
        (tmp_path / "node.log").read_text()
    )
