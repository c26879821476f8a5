"""``torpor node wait`` returns only when the next node can stop (R68)."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from tests.cli.command import torpor
from tests.cluster.actions import holdable, starts_held
from tests.launcher import POLL_INTERVAL, WAIT_TIMEOUT, Node, cluster
from tests.waits import (
    log_end,
    until_asleep,
    until_down,
    until_eligible,
    until_leader,
    until_live,
    until_paused,
)

pytestmark = [pytest.mark.real, pytest.mark.long]

CREATE = "CREATE TABLE t (n INT)"
INSERT = "INSERT INTO t VALUES (1)"


async def wait(node: Node) -> None:
    code, text = await torpor(node, "node", "wait", "--timeout", "2m")
    assert code == 0, text


async def missing(node: Node) -> str:
    """Return the error of a ``torpor node wait`` that must fail."""
    code, text = await torpor(node, "node", "wait", "--timeout", "1ms")
    assert code == 1, text
    return " ".join(text.split())


async def missing_once_ports_are_checked(node: Node) -> str:
    """Like :func:`missing`, after a restart. The nodes then check each other's ports, and until
    they have, the command does not look at the databases."""
    with trio.fail_after(WAIT_TIMEOUT):
        while "have not been checked yet" in (text := await missing(node)):  # noqa: ASYNC110
            await trio.sleep(POLL_INTERVAL)
    return text


async def test_R68_node_wait_returns_only_when_all_replicas_have_caught_up(tmp_path: Path) -> None:
    async with cluster(tmp_path, rqlite=holdable(tmp_path)) as nodes:
        first, second, restarted = nodes
        for name in ("users", "sealed", "behind"):
            await first.execute(name, CREATE)
        await torpor(first, "sleep", "shop/sealed")
        await until_asleep(nodes, "sealed", sealed=True)

        # The check of a paused database adds nothing to its log, and leaves it paused.
        leader = await until_paused(nodes)
        before = await log_end(leader)
        await wait(second)
        assert await until_paused(nodes) is leader
        assert await log_end(leader) == before

        await restarted.stop()
        assert "node2 is stopped for maintenance" in await missing(first)
        for name in ("users", "behind"):
            await first.execute(name, INSERT)
        await until_down(first, restarted)
        await until_down(second, restarted)
        await torpor(first, "sleep", "shop/behind")
        await until_asleep([first, second], "behind")
        written = await log_end(first, "behind")
        with starts_held(restarted):
            await restarted.start()
            await until_live(nodes)
            await until_eligible(nodes)
            text = await missing_once_ports_are_checked(first)
            assert "shop/users: the replica on node2 does not serve yet" in text
            assert "shop/behind: the replica on node2 has not caught up" in text
            assert "the replica on node2 does not serve yet" in await missing(restarted)
        await wait(second)
        assert await log_end(restarted, "behind") >= written
        assert not any(node.rqliteds("shop_sealed") for node in nodes)


async def test_R68_node_wait_names_a_follower_that_runs_but_is_behind(three: list[Node]) -> None:
    await three[0].execute("users", CREATE)
    await wait(three[0])
    leader = await until_leader(three)
    follower = next(node for node in three if node is not leader)
    (process,) = follower.rqliteds(f"{follower.app}_users")
    process.suspend()
    try:
        await leader.execute("users", INSERT)
        assert f"on {follower.directory.name} has not caught up" in await missing(leader)
    finally:
        process.resume()
    await wait(follower)
