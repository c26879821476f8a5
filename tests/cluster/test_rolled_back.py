"""Machines are restored from snapshots of their disks. Their nodes stop, and the commands that they
print bring all writes back (P71)."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from runtime.cli.spawned.cluster import formed
from runtime.cli.spawned.node import NodeDidNotStart
from tests.cli.command import torpor
from tests.cluster.actions import die
from tests.fork_server import run_command
from tests.launcher import DEBUG, WAIT_TIMEOUT, Node, action, cluster, single_node
from tests.node.history.bucket.backups import ROWS, fill, settings, sleep, until_backed_up
from tests.ports import free_port
from tests.waits import until_down, until_rows

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


@pytest.fixture
def bucket(tmp_path: Path) -> Path:
    (tmp_path / "bucket").mkdir()
    return tmp_path / "bucket"


def joinable() -> list[dict[str, dict[str, str]]]:
    return [{"node": {"join_listen": f"127.0.0.1:{free_port()}"}} for _ in range(3)]


def contents(directory: Path, pattern: str = "**/*") -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.glob(pattern) if path.is_file()}


async def take_snapshots(*nodes: Node) -> None:
    """Kill the nodes, copy their disks, and start them again. That crash must not stop them."""
    await die(*nodes)
    async with trio.open_nursery() as nursery:
        for node in nodes:
            sockets = shutil.ignore_patterns("*.sock*")
            shutil.copytree(node.data, node.directory / "snapshot", ignore=sockets)
            nursery.start_soon(node.start)


async def put_back(*nodes: Node) -> None:
    await die(*nodes)
    for node in nodes:
        shutil.rmtree(node.data)
        (node.directory / "snapshot").rename(node.data)


async def remedy(node: Node) -> list[list[str]]:
    """Wait until the node has ended, and return the commands in its last line."""
    with trio.fail_after(WAIT_TIMEOUT):
        await node.ended()
    text = node.lines[-1]["text"]
    assert "has gone back in time" in text
    return [shlex.split(command) for command in re.findall("`(.+?)`", text)]


async def refused(node: Node) -> list[list[str]]:
    """Start a node that has to stop before it starts a replica, and return its remedy."""
    since = len(node.lines)
    with suppress(NodeDidNotStart):
        await node.start()
    commands = await remedy(node)
    assert not node.count(action("Start"), since=since)
    return commands


async def run(node: Node, command: list[str], *options: str) -> str:
    code, printed = await torpor(node, *command[1:], *options)
    assert code == 0, printed
    return printed


async def join(node: Node, through: Node, token: list[str]) -> None:
    (command,) = re.findall(r"torpor join \S+ --token \S+", await run(through, token))
    # The launcher has named the first node in these settings, which `torpor join` does not need.
    node.settings["discovery"].pop("bootstrap_peers", None)
    node.settings["security"].pop("cluster_secret_file", None)
    node.configure()
    await run(node, command.split(), f"--config={node.config}")
    await node.start()


async def values(node: Node, database: str) -> list[int]:
    return [row["n"] for row in await node.rows(database, ROWS)]


async def test_P71_cluster_from_snapshots_leaves_its_backup_alone_and_is_restored_from_it(
    tmp_path: Path, bucket: Path
) -> None:
    history = settings(tmp_path, str(bucket))
    async with cluster(tmp_path, history=history, each=joinable(), logging=DEBUG) as nodes:
        first, *others = nodes
        await fill(first, "users", 1)
        await take_snapshots(*nodes)
        await formed(nodes)
        await fill(first, "users", 2, 3)
        await fill(first, "orders", 4)
        await sleep(nodes, "users")
        await until_backed_up(tmp_path, str(bucket), users=[1, 2, 3], orders=[4])
        await put_back(*nodes)

        backup, replicas = contents(bucket), contents(first.data, "shop_users/*/rqlite/**/*")
        remedies = [await refused(node) for node in nodes]
        assert contents(bucket) == backup
        assert contents(first.data, "shop_users/*/rqlite/**/*") == replicas != {}

        for move, *_ in remedies:
            await trio.run_process(move)
        _, _, token, _, restore = remedies[0]
        code, _, errors = await trio.to_thread.run_sync(run_command, restore[1:], os.environ)
        assert code == 0, errors
        await first.start()
        for node in others:
            await join(node, first, token)
        await formed(nodes)
        assert await values(first, "users") == [1, 2, 3]
        assert await values(first, "orders") == [4]


async def test_P71_node_from_a_snapshot_serves_while_its_bucket_is_down_and_then_stops_for_good(
    tmp_path: Path, bucket: Path
) -> None:
    async with single_node(
        tmp_path, history=settings(tmp_path, str(bucket)), logging=DEBUG
    ) as node:
        await fill(node, "users", 1)
        await take_snapshots(node)
        await fill(node, "users", 2)
        await until_backed_up(tmp_path, str(bucket), users=[1, 2])
        await put_back(node)
        backup = contents(bucket)

        away = await trio.Path(bucket).rename(tmp_path / "away")
        await node.start()
        await fill(node, "users", 3, 4, 5)
        await sleep([node], "users")
        await away.rename(bucket)
        commands = await remedy(node)
        assert contents(bucket) == backup

        await trio.Path(bucket).rename(away)
        assert await refused(node) == commands


async def test_P71_peer_stops_a_node_from_a_snapshot_which_then_joins_again(tmp_path: Path) -> None:
    """There is no bucket. The restored node and the one that was away would be a majority."""
    async with cluster(tmp_path, hibernation_timeout="1h", each=joinable(), logging=DEBUG) as nodes:
        witness, away, restored = nodes
        await fill(witness, "users", 1)
        for node in nodes:
            await until_rows(node, [1])
        await die(away)
        await take_snapshots(restored)
        await until_down(witness, away)
        await fill(witness, "users", 2, 3)
        await put_back(restored)

        move, retire, token, recover = await refused(restored)
        await away.start()
        await trio.run_process(move)
        await run(witness, retire, "--yes")
        await join(restored, witness, token)
        await formed(nodes)
        assert "No database needs a recovery" in await run(witness, recover)
        for node in nodes:
            await until_rows(node, [1, 2, 3])


async def test_P71_two_of_three_nodes_from_snapshots_are_replaced_and_no_write_is_lost(
    tmp_path: Path, bucket: Path
) -> None:
    history = settings(tmp_path, str(bucket))
    async with cluster(tmp_path, history=history, each=joinable(), logging=DEBUG) as nodes:
        survivor, *restored = nodes
        await fill(survivor, "users", 1)
        await take_snapshots(*restored)
        await formed(nodes)
        await fill(survivor, "users", 2, 3)
        await until_backed_up(tmp_path, str(bucket), users=[1, 2, 3])
        await put_back(*restored)

        remedies = [await refused(node) for node in restored]
        for node, (move, retire, token, *_) in zip(restored, remedies, strict=True):
            await trio.run_process(move)
            await run(survivor, retire, "--yes")
            await join(node, survivor, token)
        await formed(nodes)
        await run(survivor, remedies[0][3], "--yes")
        await fill(restored[0], "users", 4)
        await until_backed_up(tmp_path, str(bucket), users=[1, 2, 3, 4])
