"""The cluster secret is rotated on real nodes, and a retired machine tries to come back (P77)."""

from __future__ import annotations

import shutil
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import jwt
import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.trust import tls
from runtime.common.trust.tokens import signing_key
from runtime.node.admin.rotation import FORCE_AFTER_S, RETRY_S
from runtime.node.network import certificates, identity
from runtime.node.network.identity import DIRECTORY, SECRET
from runtime.node.rqlited import tls as raft_tls
from runtime.node.rqlited.raft import client_context, responds
from tests.cli.command import torpor
from tests.gateway.pair_world import exchange
from tests.gateway.transaction import Transaction, failure_of
from tests.launcher import APP, DEBUG, POLL_INTERVAL, Node, action, cluster, event, is_live, merged
from tests.waits import until_all, until_asleep
from torpor import AsyncAdmin, AsyncClient
from torpor.cli.rpc import Rejected

pytestmark = [pytest.mark.real, pytest.mark.slow]

TABLE = "CREATE TABLE t (n INT)"
ENDED = "a rotation of the cluster secret has ended the token: get a new one"


async def until(node: Node, do: str, seen: Callable[[Any], object]) -> Any:
    answer = None
    with trio.move_on_after(100):
        while not seen(answer := await node_rpc(node, do)):  # noqa: ASYNC110
            await trio.sleep(4 * POLL_INTERVAL)
        return answer
    raise AssertionError(answer)


def settled(status: Any) -> bool:
    return not status["secret"]["lacking"] and not status["secret"]["awake"]


def serves(view: dict[str, Any]) -> bool:
    return view["process"] == "ready" and view["open"]


def kinds(status: Any) -> set[str]:
    return {
        problem["kind"] for problem in status["problems"] if problem["kind"].startswith("secret")
    }


async def stop(*nodes: Node) -> None:
    for node in nodes:
        await node.stop()


async def halts(node: Node) -> str:
    """Start a node that is not admitted. Returns its last line."""
    since = len(node.lines)
    assert await node.run_to_its_end() == 1
    last = await node.until(lambda line: line.get("text", "").startswith("torpor: "), since=since)
    return last["text"]


def as_new_peer(node: Node) -> None:
    """Delete the node's data, so that it starts as a new peer. It keeps only the cluster secret, in
    a file that its node.yaml names."""
    kept = node.directory / SECRET
    shutil.copy(node.data / DIRECTORY / SECRET, kept)
    shutil.rmtree(node.data)
    node.configure(security={"cluster_secret_file": str(kept)})


async def raft_ports(view: dict[str, Any], secret: bytes, directory: Path) -> list[bool]:
    """Whether each member's rqlited responds to the holder of this secret."""
    file = directory / "guest.pem"
    await trio.Path(file).write_bytes(raft_tls.derive(secret, view["incarnation"], 1))
    name, blind = raft_tls.server_name(view["incarnation"]), client_context(file)
    blind.check_hostname, blind.verify_mode = False, ssl.CERT_NONE
    return [
        await responds(f"{member['host']}:{member['raft']}", blind, name)
        for member in view["members"]
    ]


async def forwards(machine: Node, to: Node) -> bool:
    """Whether the port for other gateways responds to the machine's certificate."""
    who = identity.load(machine.data)
    own = certificates.provide(machine.data / DIRECTORY, who.secret, who.peer)
    (peer,) = [view for view in await node_rpc(to, "nodes") if view["me"]]
    host, _, port = peer["gateway"].rpartition(":")
    context = tls.client(str(own.file), own.authority)
    return await trio.to_thread.run_sync(exchange, host, int(port), b"", context) != b""


async def new_token(node: Node) -> str:
    async with AsyncClient(APP, [node.gateway], node.key) as client:
        return (await client.database("users").create_token()).text


async def rejections(nodes: list[Node], token: str) -> list[str | None]:
    found: list[str | None] = []
    for node in nodes:
        async with node.client() as http:
            reply = await http.post(
                "/v1/database/query",
                json={"database": "users", "sql": "SELECT 1"},
                headers={"Authorization": f"Bearer {token}"},
            )
        found.append(reply.json().get("detail"))
    return found


async def test_P77_two_secret_rotations_under_load_lock_out_a_retired_machine(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 4, hibernation_timeout="10m", logging=DEBUG) as (*nodes, gone):
        first, second, _ = nodes
        assert await forwards(gone, first)
        await stop(gone)
        code, text = await torpor(first, "node", "retire", "--yes", "node3")
        assert (code, "until you run: torpor secret rotate" in text) == (0, True), text
        for node in nodes:
            await node.until(event("node retired"))
        assert kinds(await node_rpc(first, "cluster status")) == {"secret-exposed"}
        for name in ("asleep", "users"):
            await first.execute(name, TABLE)
        await node_rpc(first, "sleep", app=APP, name="asleep")
        await until_asleep(nodes, "asleep")
        old, view = identity.load(gone.data).secret, (await until_all(nodes, serves))[0]
        token = await new_token(first)
        claims = jwt.decode(token, options={"verify_signature": False}) | {"iat": 0}
        forged = jwt.encode(claims, jwt.Key.from_secret(signing_key(old)))
        assert await rejections(nodes, forged) == [None] * 3
        assert await raft_ports(view, old, tmp_path) == [True] * 3

        written, over, since = list[int](), trio.Event(), [len(node.lines) for node in nodes]

        async def write(node: Node) -> None:
            """Write and read rows until the test is over. The writes have no idempotency key and no
            retry, so every failure shows."""
            while not over.is_set():
                written.append(n := len(written))
                await node.execute("users", "INSERT INTO t VALUES (?)", [n])
                assert await node.rows("users", "SELECT n FROM t WHERE n = ?", [n])

        async def transact(node: Node) -> None:
            async with node.client() as http:
                while not over.is_set():
                    written.append(n := len(written))
                    transaction = Transaction(http)
                    await transaction.do("INSERT INTO t VALUES (?)", n)
                    await transaction.commit()

        async with trio.open_nursery() as load:
            for node in nodes:
                load.start_soon(write, node)
            load.start_soon(transact, second)
            key = (await node_rpc(first, "key create", scope="operator"))["key"]
            async with AsyncAdmin([first.gateway], key) as admin, trio.open_nursery() as both:
                both.start_soon(admin.rotate_secret)
                both.start_soon(node_rpc, second, "secret rotate")
            for node in nodes:
                await until(node, "cluster status", settled)
            await until_all(nodes, serves)
            over.set()
        rows = await first.rows("users", "SELECT n FROM t ORDER BY n")
        assert [row["n"] for row in rows] == written
        for node, at in zip(nodes, since, strict=True):
            assert node.count(action("Start", internal=f"{APP}_users"), since=at)
            assert not node.count(action("Start", internal=f"{APP}_asleep"), since=at)
        (new,) = {identity.load(node.data).keyring.current.key for node in nodes}
        assert await raft_ports(view, old, tmp_path) == [False] * 3
        assert await raft_ports(view, new, tmp_path) == [True] * 3
        assert not await forwards(gone, first)
        assert kinds(await node_rpc(first, "cluster status")) == set()

        code, text = await torpor(second, "status")
        assert (code, "tokens stay valid" in text) == (0, True), text
        assert await rejections(nodes, token) == [None] * 3
        code, text = await torpor(second, "secret", "rotate", "--yes", "--end-tokens", "0s")
        assert (code, "is on node0, node1, node2\n" in text) == (0, True), text
        assert "tokens" not in text
        assert await rejections(nodes, forged) == await rejections(nodes, token) == [ENDED] * 3
        assert await rejections(nodes, await new_token(second)) == [None] * 3
        await first.execute("asleep", "INSERT INTO t VALUES (1)")
        entries = (await node_rpc(first, "audit", limit=20))["entries"]
        rotations = [entry["outcome"] for entry in entries if entry["operation"] == "secret rotate"]
        assert rotations == ["ok"] * 3

        assert "an operator retired this node" in await halts(gone)
        as_new_peer(gone)
        assert "the cluster secret was rotated" in await halts(gone)
        assert identity.load(gone.data).keyring.rotations == ()
        assert len(await node_rpc(first, "nodes")) == 3


@pytest.mark.long
async def test_P77_node_that_missed_a_rotation_gets_the_new_secret_but_a_peer_that_joined_through_it_does_not(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 4, hibernation_timeout="10m") as (*nodes, gone):
        first, second, late = nodes
        await stop(gone)
        await node_rpc(first, "retire", peer=gone.peer)
        await late.until(event("node retired"))
        await first.execute("users", TABLE)
        await stop(late)
        assert (await node_rpc(first, "secret rotate"))["lacking"] == ["node2"]
        await until(first, "cluster status", lambda status: not status["secret"]["awake"])
        await first.execute("users", "INSERT INTO t VALUES (1)")
        token = await new_token(first)
        await until(first, "cluster status", lambda status: kinds(status) == {"secret-rotating"})

        # The retired machine reaches that node before any member does.
        await stop(first, second)
        await late.start()
        as_new_peer(gone)
        gone.configure(discovery={"bootstrap_peers": late.status()["addresses"]})
        await gone.start()
        await late.until(is_live(gone))
        while not await forwards(gone, late):  # noqa: ASYNC110
            await trio.sleep(POLL_INTERVAL)
        for node in (first, second):
            await node.start()
        assert await gone.process.wait() == 1
        assert identity.load(gone.data).keyring.rotations == ()
        await until(
            late,
            "cluster status",
            lambda status: status["secret"]["number"] == 1 and settled(status),
        )
        assert await rejections(nodes, token) == [None] * 3
        assert await late.rows("users", "SELECT n FROM t") == [{"n": 1}]
        assert [await forwards(gone, node) for node in nodes] == [False] * 3
        await until(first, "cluster status", lambda status: kinds(status) == {"secret-untrusted"})
        with pytest.raises(Rejected, match="may have joined with a secret that a retired"):
            await node_rpc(first, "secret rotate")

        # It was the operator's machine after all.
        await node_rpc(first, "secret rotate", trust=[gone.peer])
        since = len(gone.lines)
        await gone.start()
        await gone.until(merged, since=since)
        await until(first, "cluster status", settled)
        assert identity.load(gone.data).keyring == identity.load(first.data).keyring


@pytest.mark.long
async def test_open_transaction_delays_the_restart_for_a_rotation_only_until_a_deadline(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, hibernation_timeout="10m") as nodes, nodes[0].client() as http:
        first = nodes[0]
        open_ = {name: Transaction(http, database=name) for name in ("short", "endless")}
        for name in ("short", "endless"):
            await first.execute(name, TABLE)
        for transaction in open_.values():
            await transaction.do("INSERT INTO t VALUES (1)")
        began = trio.current_time()
        await node_rpc(first, "secret rotate")
        while (failure := failure_of(await open_["endless"].send("SELECT 1"))) is None:
            for node in nodes:
                assert await node.rows("endless", "SELECT n FROM t") == []
            if "short" in open_ and trio.current_time() > began + 2 * RETRY_S:
                assert (await node_rpc(first, "cluster status"))["secret"]["awake"] == 2
                await open_.pop("short").commit()
            await trio.sleep(0.5)
        assert failure == "transaction-gone"
        assert trio.current_time() > began + FORCE_AFTER_S
        await until(first, "cluster status", settled)
        await first.execute("endless", "INSERT INTO t VALUES (2)")
        assert await first.rows("endless", "SELECT n FROM t") == [{"n": 2}]
        assert await first.rows("short", "SELECT n FROM t") == [{"n": 1}]


@pytest.mark.long
async def test_rotation_requires_explicit_trust_in_a_node_that_joined_after_a_retirement(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, 2) as (first, gone):
        await stop(gone)
        await node_rpc(first, "retire", peer=gone.peer)
        as_new_peer(gone)
        await gone.start()
        await first.until(is_live(gone))
        code, text = await torpor(first, "secret", "rotate", "--yes")
        assert (code, "(--trust NAME)" in text) == (1, True), text
        assert identity.load(first.data).keyring.rotations == ()
        await node_rpc(first, "retire", peer=gone.peer, force="running")
        code, text = await torpor(first, "secret", "rotate", "--yes")
        assert (code, "is on node0\n" in text) == (0, True), text
        await gone.process.wait()
        assert identity.load(gone.data).keyring.rotations == ()
