"""Databases that nobody writes to are paused, on real nodes.

The races of the protocol are scenarios of the simulator. These tests show what the kernel, rqlited
and the gateway workers do.

See ``specs/design/hibernation.md#pausing``.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest
import trio

from runtime.machine.directories import Directories
from runtime.rqlited import raft_log
from runtime.spawned.cluster import node_rpc
from tests.launcher import APP, DEBUG, POLL_INTERVAL, WAIT_TIMEOUT, Node, action, cluster, event
from tests.shared_cluster import Shared
from tests.waits import inspected, until_all, until_asleep, until_leader, until_rows

pytestmark = pytest.mark.real

ALWAYS = {"keep_running": 0}
"""With these settings of the section ``database``, every database may be paused."""
FIRST_TERM = 1
"""The term of a new Raft group's first leader."""


@pytest.fixture(scope="module")
def pausing(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shared]:
    with closing(Shared(tmp_path_factory, database=ALWAYS, logging=DEBUG)) as shared:
        yield shared


@pytest.fixture
def nodes(pausing: Shared, request: pytest.FixtureRequest) -> Iterator[list[Node]]:
    yield from pausing.lend(request)


async def until_paused(nodes: list[Node]) -> None:
    """Wait until all these members are paused, and check that the kernel says so too."""
    await until_all(nodes, lambda view: view["process"] == "paused")
    for node in nodes:
        assert [process.status() for process in node.rqliteds()] == [psutil.STATUS_STOPPED]


async def paused_with_one_row(nodes: list[Node]) -> tuple[Node, list[Node]]:
    """Create the database ``users``, and return its leader and its followers once it is paused."""
    await nodes[0].execute("users", "CREATE TABLE t AS SELECT 0 AS n")
    await until_paused(nodes)
    leader = await until_leader(nodes)
    return leader, [node for node in nodes if node is not leader]


async def read(node: Node, consistency: str = "weak") -> list[int]:
    body = {"database": "users", "sql": "SELECT n FROM t ORDER BY n", "consistency": consistency}
    async with node.client() as client:
        reply = await client.post("/v1/database/query", json=body)
    assert reply.status_code == 200, reply.text
    return [row["n"] for row in reply.json()["items"]]


async def log_end(node: Node) -> tuple[int, int]:
    incarnation = (await inspected(node))["incarnation"]
    return raft_log.end_of(Directories(node.data).replica(f"{APP}_users", incarnation))


async def test_P80_paused_database_answers_reads_and_only_a_write_resumes_it(
    tmp_path: Path,
) -> None:
    """Each read opens a connection, so that both workers of each node get some."""
    async with cluster(tmp_path, database=ALWAYS, gateway={"workers": 2}, logging=DEBUG) as nodes:
        leader, _ = await paused_with_one_row(nodes)
        if (await log_end(leader))[0] > FIRST_TERM:
            # The creation took a second election. After one, each worker compares the members'
            # positions before its first read, and that needs rqlited
            # (specs/design/hibernation.md#pausing).
            for _ in range(20):
                await read(leader)
            await until_paused(nodes)
            leader = await until_leader(nodes)
        for n, writer in enumerate(nodes, 1):
            before = await log_end(leader)
            for node in nodes:
                node.forget_log()
            for node in nodes:
                for consistency in ("weak", "strong", "none") * 3:
                    assert await read(node, consistency) == [*range(n)]
            assert await log_end(leader) == before
            assert not any(node.count(action("Resume")) for node in nodes)
            assert (await node_rpc(leader, "figures"))["replicas_paused"] == 1

            # The write has no key, so the gateway cannot hide a failed resume by repeating it.
            reply = await writer.post("exec", "users", "INSERT INTO t VALUES (?)", [n])
            assert reply.status_code == 200, reply.text
            await until_paused(nodes)
            assert await until_leader(nodes) is leader
            assert leader.count(event("resumed")) == 1


async def test_open_transaction_keeps_its_database_running(nodes: list[Node]) -> None:
    leader, _ = await paused_with_one_row(nodes)
    async with leader.client() as client:
        step = {"database": "users", "queries": ["BEGIN IMMEDIATE", "INSERT INTO t VALUES (1)"]}
        begun = (await client.post("/v1/database/session", json=step)).json()
        leader.forget_log()
        await leader.until(action("Gate", paused="leader"))
        await leader.until(action("Gate", paused=""))
        assert not leader.count(action("Pause"))
        step = {"database": "users", "queries": ["COMMIT"], "n": 1}
        step |= {"session": begun["session"], "state": begun["state"]}
        assert "error" not in (await client.post("/v1/database/session", json=step)).json()
    await until_paused(nodes)
    assert await read(leader) == [0, 1]


async def test_paused_database_hibernates_with_a_seal(nodes: list[Node]) -> None:
    leader, _ = await paused_with_one_row(nodes)
    await node_rpc(leader, "sleep", app=leader.app, name="users")
    await until_asleep(nodes, sealed=True)
    assert not any(node.count(event("sleep vetoed")) for node in nodes)


async def test_paused_database_outlives_its_leaders_node_which_leaves_no_process(
    nodes: list[Node],
) -> None:
    """The node is first killed and then stopped. Either has to end its stopped rqlited."""
    await paused_with_one_row(nodes)
    for n, number in enumerate((signal.SIGKILL, signal.SIGTERM), 1):
        leader = await until_leader(nodes)
        others = [node for node in nodes if node is not leader]
        leader.process.send_signal(number)
        await leader.ended()
        await others[0].execute("users", "INSERT INTO t VALUES (?)", [n])
        await until_paused(others)
        assert await read(others[1], "strong") == [*range(n + 1)]
        await leader.start()
        await until_paused(nodes)
        await until_rows(leader, range(n + 1))


async def test_paused_rqlited_that_others_kill_or_continue_is_paused_again(
    nodes: list[Node],
) -> None:
    """The kernel may kill any process when memory is short, and an operator may send SIGCONT."""
    leader, followers = await paused_with_one_row(nodes)
    leader.forget_log()
    followers[1].rqliteds()[0].resume()
    await leader.until(event("resumed"))
    await until_paused(nodes)
    for node in (followers[0], leader):
        node.forget_log()
        node.rqliteds()[0].kill()
        await node.until(event("instance started"))
        await until_paused(nodes)
        assert await read(node) == [0]


async def test_restore_and_drop_end_a_pause(nodes: list[Node]) -> None:
    leader, followers = await paused_with_one_row(nodes)
    which = {"app": leader.app, "database": "users"}
    position = (await node_rpc(followers[0], "resolve", **which))["position"]
    await leader.execute("users", "INSERT INTO t VALUES (1)")
    await until_paused(nodes)
    assert await read(leader) == [0, 1]
    await node_rpc(followers[0], "restore", at=position, **which)
    assert await leader.rows("users", "SELECT n FROM t") == [{"n": 0}]
    await until_paused(nodes)
    await node_rpc(followers[0], "drop", app=leader.app, name="users")
    with trio.fail_after(WAIT_TIMEOUT):
        while any(node.rqliteds() for node in nodes):  # noqa: ASYNC110
            await trio.sleep(POLL_INTERVAL)
