"""The leader of a database that nobody writes to is paused, on real nodes with default settings.

The races of the protocol are scenarios of the simulator. These tests show what the kernel, rqlited
and the gateway workers do.

See ``specs/design/hibernation.md#pausing``.
"""

from __future__ import annotations

import signal
from contextlib import AsyncExitStack
from itertools import cycle

import httpx
import pytest
import trio

from runtime.cli.spawned.cluster import node_rpc
from runtime.common.machine.processes import stopped_threads
from runtime.gateway.database.leases import RENEW_S
from tests.cluster.actions import messages_sent
from tests.launcher import POLL_INTERVAL, WAIT_TIMEOUT, Node, event
from tests.node.history.bucket.backups import eventually
from tests.waits import log_end, until_asleep, until_paused, until_rows

pytestmark = [pytest.mark.real, pytest.mark.long]

CREATE = "CREATE TABLE t AS SELECT 0 AS n"


async def paused_with_one_row(nodes: list[Node]) -> tuple[Node, list[Node]]:
    """Create the database ``users``, and return its leader and its followers once it is paused."""
    await nodes[0].execute("users", CREATE)
    leader = await until_paused(nodes)
    return leader, [node for node in nodes if node is not leader]


async def query(client: httpx.AsyncClient, database: str, consistency: str = "weak") -> list[int]:
    body = {"database": database, "sql": "SELECT n FROM t ORDER BY n", "consistency": consistency}
    reply = await client.post("/v1/database/query", json=body)
    assert reply.status_code == 200, reply.text
    return [row["n"] for row in reply.json()["items"]]


async def read(node: Node, consistency: str = "weak") -> list[int]:
    async with node.client() as client:
        return await query(client, "users", consistency)


async def test_P81_write_to_a_quiet_database_holds_no_election(three: list[Node]) -> None:
    writes = 10
    leader, _ = await paused_with_one_row(three)
    first_term, _ = await log_end(leader)
    for n, writer in zip(range(1, writes + 1), cycle(three)):
        # The write has no key, so the gateway cannot hide a failed resume by repeating it.
        reply = await writer.post("exec", "users", "INSERT INTO t VALUES (?)", [n])
        assert reply.status_code == 200, reply.text
        leader = await until_paused(three)
    last_term, _ = await log_end(leader)
    assert (last_term - first_term) / writes <= 0.2
    for node in three:
        await until_rows(node, range(writes + 1))


async def test_P80_paused_database_answers_reads_without_a_resume(three: list[Node]) -> None:
    """The node's own monitors may resume the leader once, so the reads get several attempts."""
    await paused_with_one_row(three)

    async def stays_paused() -> bool:
        leader = await until_paused(three)
        (process,) = leader.rqliteds()
        before = stopped_threads(process.pid)
        for node in three:
            for consistency in ("weak", "none"):
                assert await read(node, consistency) == [0]
        counts = [(await node_rpc(node, "figures"))["replicas_paused"] for node in three]
        return stopped_threads(process.pid) == before and counts == [1, 1, 1]

    await eventually(stays_paused, WAIT_TIMEOUT)


@pytest.mark.slow
async def test_P80_reads_of_many_databases_share_a_lease(three: list[Node]) -> None:
    """Each node renews one lease with at most two others, however many databases it leads. So the
    limit is 6 requests in each renewal period, on a machine of any speed. A lease for each database
    would take 24. A request is repeated if its response is late, so the reads get several
    attempts."""
    names = [f"tenant{number}" for number in range(24)]
    for name, node in zip(names, cycle(three)):
        await node.execute(name, CREATE)
    leaders = {name: await until_paused(three, name) for name in names}

    async def log_ends() -> list[tuple[int, int]]:
        return [await log_end(leader, name) for name, leader in leaders.items()]

    async def read_until(client: httpx.AsyncClient, name: str, deadline: float) -> None:
        while trio.current_time() < deadline:
            assert await query(client, name) == [0]

    async def share_leases() -> bool:
        ends = await log_ends()
        began = trio.current_time()
        before = await messages_sent(three, "LeaseRequest")
        async with trio.open_nursery() as nursery:
            for name, client in zip(names, cycle(clients)):
                nursery.start_soon(read_until, client, name, began + 2)
        requests = await messages_sent(three, "LeaseRequest") - before
        periods = 1 + (trio.current_time() - began) / RENEW_S
        print(f"{requests} requests in {periods:.1f} periods")
        # A read without a lease would have added an entry to its log.
        return 0 < requests <= 2 * len(three) * periods and await log_ends() == ends

    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(node.client()) for node in three]
        await eventually(share_leases)


async def test_transaction_outlasts_a_pause(three: list[Node]) -> None:
    leader, _ = await paused_with_one_row(three)
    async with leader.client() as client:
        step = {"database": "users", "queries": ["BEGIN IMMEDIATE", "INSERT INTO t VALUES (1)"]}
        begun = (await client.post("/v1/database/session", json=step)).json()
        await until_paused(three)
        step = {"database": "users", "queries": ["COMMIT"], "n": 1}
        step |= {"session": begun["session"], "state": begun["state"]}
        assert "error" not in (await client.post("/v1/database/session", json=step)).json()
    await until_paused(three)
    assert await read(leader) == [0, 1]


async def test_paused_database_hibernates_with_a_seal(three: list[Node]) -> None:
    leader, _ = await paused_with_one_row(three)
    await node_rpc(leader, "sleep", app=leader.app, name="users")
    await until_asleep(three, sealed=True)
    assert not any(node.count(event("sleep vetoed")) for node in three)


async def test_paused_database_outlives_its_leaders_node_which_leaves_no_process(
    three: list[Node],
) -> None:
    """The node is first killed and then stopped. Either has to end its stopped rqlited."""
    await paused_with_one_row(three)
    for n, number in enumerate((signal.SIGKILL, signal.SIGTERM), 1):
        leader = await until_paused(three)
        others = [node for node in three if node is not leader]
        leader.process.send_signal(number)
        await leader.ended()
        await others[0].execute("users", "INSERT INTO t VALUES (?)", [n])
        await until_paused(others)
        assert await read(others[1], "strong") == [*range(n + 1)]
        await leader.start()
        await until_rows(leader, range(n + 1))


async def test_paused_database_is_paused_again_after_a_member_was_killed(three: list[Node]) -> None:
    """The kernel may kill any process when memory is short."""
    leader, followers = await paused_with_one_row(three)
    for node in (followers[0], leader):
        node.forget_log()
        node.rqliteds()[0].kill()
        await node.until(event("instance started"))
        await until_paused(three)
        assert await read(node) == [0]


async def test_restore_and_drop_end_a_pause(three: list[Node]) -> None:
    leader, followers = await paused_with_one_row(three)
    which = {"app": leader.app, "database": "users"}
    position = (await node_rpc(followers[0], "resolve", **which))["position"]
    await leader.execute("users", "INSERT INTO t VALUES (1)")
    await until_paused(three)
    assert await read(leader) == [0, 1]
    await node_rpc(followers[0], "restore", at=position, **which)
    await node_rpc(followers[0], "wake", app=leader.app, name="users")
    assert await leader.rows("users", "SELECT n FROM t") == [{"n": 0}]
    await until_paused(three)
    await node_rpc(followers[0], "drop", app=leader.app, name="users")
    with trio.fail_after(WAIT_TIMEOUT):
        while any(node.rqliteds() for node in three):  # noqa: ASYNC110
            await trio.sleep(POLL_INTERVAL)
