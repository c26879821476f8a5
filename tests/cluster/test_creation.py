"""Creations on a real cluster whose nodes die in the middle of them, and right after: a client gets
its database in the end, one and no other, and what was acknowledged is there."""

from __future__ import annotations

import functools
import itertools
import shutil
from pathlib import Path

import httpx
import pytest
import trio

from runtime.node.command import main
from runtime.spawned_cluster import node_rpc
from tests.cluster.actions import die
from tests.launcher import Node, cluster, event, is_live, joining, merged
from tests.waits import inspected, until_one

pytestmark = [pytest.mark.real, pytest.mark.slow]

TIMEOUT_S = 40.0
PASSING = {
    "create-timeout",
    "instance-failed",
    "wake-timeout",
    "members-unheard",
    "unavailable",
    "insufficient-nodes",
}


async def in_the_end(nodes: list[Node], sql: str) -> None:
    """A client that tries again, through another node, while it is notified of what passes, or by
    nobody."""
    with trio.fail_after(TIMEOUT_S):
        for node in itertools.cycle(nodes):
            try:
                reply = await node.post("exec", "users", sql)
            except httpx.HTTPError:
                continue
            if reply.status_code == 200:
                return
            assert reply.json()["type"].rpartition(":")[2] in PASSING, reply.text


async def test_F8_F15_the_coordinator_dies_right_after_the_confirm_and_another_node_gets_its_database(
    tmp_path: Path,
) -> None:
    async with cluster(
        tmp_path, 4, hibernation_timeout="60s", database={"replication_factor": 3}
    ) as nodes:
        struck = trio.Event()
        dead: list[Node] = []

        def strike(node: Node) -> None:
            if not dead:
                dead.append(node)
                node.kill()
                struck.set()

        for node in nodes:
            node.trap(event("database created"), functools.partial(strike, node))
        # The lowest node coordinates, and a client of its own would lose its gateway.
        highest_first = sorted(nodes, key=lambda node: node.peer, reverse=True)
        await in_the_end(highest_first, "CREATE TABLE IF NOT EXISTS t (n INT)")
        with trio.fail_after(TIMEOUT_S):
            await struck.wait()
            (coordinator,) = dead
            await coordinator.process.wait()
        others = [node for node in nodes if node is not coordinator]
        await in_the_end(others, "INSERT INTO t VALUES (7)")
        for node in others:
            assert await node.rows("users", "SELECT n FROM t") == [{"n": 7}]
        since = len(coordinator.lines)
        await coordinator.start()
        await coordinator.until(merged, since=since)
        view = await until_one(others[0], lambda one: one["phase"] == "active")
        for node in nodes:
            one = await until_one(node, lambda one: one["incarnation"] == view["incarnation"])
            assert one["phase"] == "active"
            assert await node.rows("users", "SELECT n FROM t") == [{"n": 7}]
        running = {
            process.cmdline()[-1].split("/")[-2] for node in nodes for process in node.rqliteds()
        }
        assert running == {view["incarnation"]}  # one Raft group


async def test_F16_F34_the_first_node_loses_its_disk_right_after_a_creation_and_joins_again(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with cluster(tmp_path, roomy=True) as nodes:
        first, *others = nodes
        await others[0].execute("users", "CREATE TABLE t (n INT)")
        await others[1].execute("users", "INSERT INTO t VALUES (7)")
        await die(first)
        shutil.rmtree(first.data)
        with trio.fail_after(20):
            for n, node in enumerate(others, 8):
                await node.execute("users", "INSERT INTO t VALUES (?)", [n])
                assert {"n": 7} in await node.rows("users", "SELECT n FROM t")

        # It does not found by itself, and says what to do.
        assert main(["--config", str(first.config)]) == 2
        said = capsys.readouterr().err
        assert "no cluster in" in said
        assert "`torpor join`" in said
        assert not first.data.exists()
        before, since = first.peer, len(first.lines)
        first.configure(**joining(*others))
        await first.start()
        assert first.peer != before
        await first.until(is_live(*others), since=since)
        await first.until(merged, since=since)
        assert await first.rows("users", "SELECT n FROM t ORDER BY n") == [
            {"n": 7},
            {"n": 8},
            {"n": 9},
        ]
        assert (await inspected(first))["state"] == ""  # served by the others
        expected = f"node@{before[-8:]} is down"
        with trio.fail_after(
            20
        ):  # its old self is known, and missed, as soon as the others have reported it
            while not any(
                expected in one["text"] for one in (await node_rpc(first, "status"))["problems"]
            ):
                await trio.lowlevel.checkpoint()
