"""A damaged replica is never served, and is repaired without an operator (decision 0075)."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import apsw
import pytest
import trio

from runtime.pages import outer
from runtime.spawned_cluster import node_rpc
from tests.cluster.actions import answer
from tests.launcher import POLL_INTERVAL, WAIT_TIMEOUT, Node, event
from tests.waits import until_asleep, until_leader, until_rows

pytestmark = pytest.mark.real

VALUE = "the right value"


def directory(node: Node) -> Path:
    (found,) = node.data.glob(f"{node.app}_users/*/rqlite")
    return found


async def sleep(nodes: list[Node]) -> None:
    await node_rpc(nodes[0], "sleep", app=nodes[0].app, name="users")
    await until_asleep(nodes, sealed=True)


async def test_replica_with_a_flipped_byte_is_not_served_and_is_rebuilt(three: list[Node]) -> None:
    """The flipped byte is also in the snapshot of rqlited, so a restart alone cannot repair the
    replica."""
    await three[0].execute("users", "CREATE TABLE t AS SELECT ? AS v", [VALUE])
    damaged = await until_leader(three)
    await sleep(three)
    for file in (directory(damaged) / "db.sqlite", *directory(damaged).glob("rsnapshots/*.db")):
        contents = file.read_bytes()
        assert VALUE.encode() in contents
        file.write_bytes(contents.replace(VALUE.encode(), b"the wrong value"))

    with trio.fail_after(WAIT_TIMEOUT):
        while not damaged.count(event("copy complete")):
            for consistency in ("none", "weak"):
                found = await answer(damaged, "SELECT v FROM t", consistency=consistency)
                assert found["rows"] == [[VALUE]]
            await trio.sleep(POLL_INTERVAL)

    actions = [line["action"] for line in damaged.lines if event("replica damaged")(line)]
    assert actions == ["restart", "rebuild"]
    await sleep(three)
    outer.verify(directory(damaged) / "db.sqlite")
    assert not any(node.count(event("replica damaged")) for node in three if node is not damaged)


async def test_follower_that_has_missed_a_batch_is_repaired_although_nobody_reads_it(
    three: list[Node],
) -> None:
    await three[0].execute("users", "CREATE TABLE t AS SELECT 1 AS n")
    leader = await until_leader(three)
    follower = next(node for node in three if node is not leader)
    await until_rows(follower, [1])
    with closing(apsw.Connection(str(directory(follower) / "db.sqlite"))) as file:
        file.set_busy_timeout(1000)
        file.execute("UPDATE state SET batches = batches - 1")

    await leader.execute("users", "INSERT INTO t VALUES (2)")
    await follower.until(event("replica damaged", because="it has missed a write"))
    await until_rows(follower, [1, 2])
    assert not follower.count(event("copy begun"))
