"""A large database is read while it wakes, its writes wait, and it is not compared for nothing.

The database has only 9 MB, but its start is held up: rqlited waits for the lock of Raft's log before
it restores its snapshot."""

from __future__ import annotations

import fcntl
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from tests.cluster.actions import answer
from tests.launcher import DEBUG, Node, action, cluster
from tests.waits import until_asleep

pytestmark = [pytest.mark.real, pytest.mark.slow]

COUNT = "SELECT count(*) FROM t"
WAKE_TIMEOUT = 3


def files(node: Node) -> Path:
    (found,) = node.data.glob("*/*/rqlite")
    return found


@pytest.mark.long
async def test_no_query_fails_while_a_large_database_wakes_slowly(
    tmp_path: Path,
) -> None:
    settings = {
        "database": {"replication_factor": 3, "wake_on": "write"},
        "gateway": {"wake_timeout": f"{WAKE_TIMEOUT}s"},
    }
    async with cluster(
        tmp_path, 3, hibernation_timeout="500ms", **settings, logging=DEBUG
    ) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t (v)")
        await nodes[0].execute("users", "INSERT INTO t VALUES (zeroblob(9000000))")
        await until_asleep(nodes, sealed=True)
        since = [len(node.lines) for node in nodes]
        async with trio.open_nursery() as nursery:
            with ExitStack() as locks:
                for node in nodes:
                    log = locks.enter_context(files(node).joinpath("raft.db").open("rb"))
                    fcntl.flock(log, fcntl.LOCK_EX)
                nursery.start_soon(nodes[0].execute, "users", "INSERT INTO t VALUES (1)")
                for node, at in zip(nodes, since, strict=True):
                    await node.until(action("Start"), since=at)
                # Only one member makes progress, and the others wait for it.
                scratch = files(nodes[1]) / "rqlite-restore-test"
                for step in range(4 * (WAKE_TIMEOUT + 1)):
                    scratch.write_bytes(bytes(step + 1))
                    found = await answer(nodes[step % 3], COUNT)
                    assert (found["rows"], found["asleep"]) == ([[1]], True)
                    await trio.sleep(0.25)
        for node in nodes:
            assert (await answer(node, COUNT))["rows"] == [[2]]
        for node, at in zip(nodes, since, strict=True):
            assert node.count(action("Start"), since=at) == 1
        await until_asleep(nodes, sealed=True)
        assert not any(files(node).joinpath("sealed.sqlite").exists() for node in nodes)
