"""Nodes start all Raft elections themselves: each one that a fault requires, and no other.

See ``specs/design/hibernation.md#elections``."""

from __future__ import annotations

import random
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

import httpx
import psutil
import pytest
import trio
from attrs import Factory, define

from runtime.cli.spawned.cluster import formed
from runtime.cli.spawned.node import children
from runtime.node.rqlited import relay_server
from runtime.node.rqlited.usage import BREAK_EVEN_S
from tests.cluster.actions import messages_sent
from tests.harness.network import Service, cable, cut, switch
from tests.launcher import WAIT_TIMEOUT, Node, cluster, event
from tests.node.history.bucket.backups import eventually
from tests.syscalls import frozen
from tests.waits import inspected, log_end, members, until_leader, until_paused, until_rows

pytestmark = [pytest.mark.real, pytest.mark.slow]

CREATE = "CREATE TABLE t (n INTEGER PRIMARY KEY)"
INSERT = "INSERT INTO t VALUES (?)"
SLOW = (
    "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 3000000) "
    "SELECT count(*) FROM c"
)


async def roles(nodes: list[Node]) -> tuple[Node, list[Node]]:
    """Return the leader of ``users`` and its followers, once it is paused."""
    leader = await until_paused(nodes)
    return leader, [node for node in nodes if node is not leader]


async def test_only_a_leader_that_fails_is_replaced(three: list[Node]) -> None:
    await three[0].execute("users", CREATE)
    leader, (follower, other) = await roles(three)
    term, _ = await log_end(leader)

    # A slow query has the leader checked. Neither that nor a follower's restart ends its term.
    pre_votes = await messages_sent([follower], "PreVoteRequest")
    with trio.fail_after(WAIT_TIMEOUT):
        while await messages_sent([follower], "PreVoteRequest") == pre_votes:
            await follower.rows("users", SLOW)
    since = len(other.lines)
    other.rqliteds()[0].kill()
    await other.until(event("woken"), since=since)
    await follower.execute("users", INSERT, [1])
    assert (await log_end(leader))[0] == term

    for node in three:
        node.forget_log()
    await until_paused(three)
    with frozen(process.pid for process in leader.rqliteds()):
        await follower.execute("users", INSERT, [2])
    assert follower.count(event("election started")) + other.count(event("election started"))
    await until_rows(leader, [1, 2])


# Failover of quiet databases.


@define
class QuietClients:
    """Writes to some databases with breaks in which they are paused, and reads them all the time.
    ``written`` is the number of acknowledged rows in each database."""

    nodes: list[Node]
    written: dict[str, int]
    failed: Node | None = None
    """This node gets no new writes. It still gets reads, and answers them when it thaws."""
    reads: int = 0
    _chance: random.Random = Factory(lambda: random.Random(0))

    async def write_on(self, name: str) -> None:
        while True:
            node = self._chance.choice([node for node in self.nodes if node is not self.failed])
            row = [self.written[name] + 1]
            with trio.move_on_after(5), suppress(httpx.TransportError):
                if (await node.post("exec", name, "REPLACE INTO t VALUES (?)", row)).is_success:
                    self.written[name] += 1
            # After a short pause, a leader is not paused again within BREAK_EVEN_S of a write.
            await trio.sleep(self._chance.choice((0.05, 2 * BREAK_EVEN_S)))

    async def read_on(self, nursery: trio.Nursery) -> None:
        while True:
            node, name = self._chance.choice(self.nodes), self._chance.choice([*self.written])
            nursery.start_soon(self.read, node, name)
            await trio.sleep(0.1)

    async def read(self, node: Node, name: str) -> None:
        acknowledged = self.written[name]
        with suppress(httpx.TransportError):
            reply = await node.post("query", name, "SELECT count(*) AS rows FROM t")
            if reply.is_success:
                assert reply.json()["items"][0]["rows"] >= acknowledged, f"{name}: a stale read"
                self.reads += 1

    async def until_all_are_written(self) -> None:
        """Wait for two writes to each database, because the first may have preceded a fault."""
        goals = {name: rows + 2 for name, rows in self.written.items()}

        async def are_reached() -> bool:
            return all(self.written[name] >= goal for name, goal in goals.items())

        await eventually(are_reached, WAIT_TIMEOUT)


@asynccontextmanager
async def fault(kind: str, node: Node) -> AsyncGenerator[None]:
    match kind:
        case "rqlited killed":
            for process in node.rqliteds():
                process.kill()
            yield
        case "relay killed":
            children(node.pid, relay_server.__name__)[0].kill()
            yield
        case "machine frozen":
            descendants = psutil.Process(node.pid).children(recursive=True)
            with frozen([node.pid, *(process.pid for process in descendants)]):
                yield
        case _:
            await node.killed()
            yield
            await node.start()


async def test_P80_quiet_databases_fail_over_and_no_default_read_is_stale(
    three: list[Node],
) -> None:
    clients = QuietClients(three, dict.fromkeys(("users", "orders", "stock"), 0))
    for name, node in zip(clients.written, three, strict=True):
        await node.execute(name, CREATE)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(clients.read_on, nursery)
        for name in clients.written:
            nursery.start_soon(clients.write_on, name)
        for kind in ("machine frozen", "relay killed", "rqlited killed", "node killed"):
            clients.failed = await until_paused(three)
            async with fault(kind, clients.failed):
                await clients.until_all_are_written()
            await formed(three)
            clients.failed = None
            await clients.until_all_are_written()
        nursery.cancel_scope.cancel()
    assert clients.reads > 0
    for name, rows in clients.written.items():
        for node in three:
            assert len(await node.rows(name, "SELECT n FROM t")) >= rows


# Faults of one port. Each story has a cluster of its own, because a node that was cut off may
# still become unhealthy, and restart its replica, after the cut has ended.


def cut_off(service: Service, node: Node, others: list[Node]) -> ExitStack:
    assert node.cable is not None
    stack = ExitStack()
    stack.enter_context(cut(service, node.cable, [other.cable for other in others if other.cable]))
    return stack


async def follower_catches_up_without_a_query(nodes: list[Node]) -> None:
    """There are more writes than Raft has in flight, which TCP would deliver by itself."""
    leader, (follower, other) = await roles(nodes)
    with cut_off("raft", follower, [leader, other]):
        for n in range(1, 6):
            await leader.execute("users", INSERT, [n])
        assert await until_paused(nodes) is leader
        end = await log_end(leader)
        assert await log_end(follower) < end

    async def has_caught_up() -> bool:
        return await log_end(follower) >= end

    await eventually(has_caught_up)
    assert await until_paused(nodes) is leader
    await until_rows(follower, range(1, 6))


async def leader_without_its_raft_port_releases_a_write(nodes: list[Node]) -> None:
    """The leader's node still reaches half of the others. Otherwise its periodic check of the Raft
    ports could find it unhealthy first, and restart the replica before that has stepped down."""
    replicas, others = members(nodes, await inspected(nodes[0]))
    assert len(others) == len(replicas) - 1
    leader, followers = await roles(replicas)
    leader.forget_log()
    with cut_off("raft", leader, followers):
        await leader.execute("users", INSERT, [1])
        await leader.until(event("leader steps down"))
        await until_leader(followers)
    await until_rows(leader, [1])


async def survivors_elect_without_messages_between_their_nodes(nodes: list[Node]) -> None:
    leader, survivors = await roles(nodes)
    for node in survivors:
        node.forget_log()
    with cut_off("libp2p", survivors[0], survivors[1:]):
        await leader.killed()
        await survivors[0].execute("users", INSERT, [1])
        deposed = event(
            "election started",
            because="a majority has no leader, and their nodes do not respond to pre-votes",
        )
        assert sum(node.count(deposed) for node in survivors)
        for node in survivors:
            assert len(await node.rows("users", "SELECT n FROM t")) == 1


@pytest.mark.private_network
@pytest.mark.parametrize(
    ("story", "size"),
    [
        (follower_catches_up_without_a_query, 3),
        pytest.param(leader_without_its_raft_port_releases_a_write, 5, marks=pytest.mark.long),
        pytest.param(
            survivors_elect_without_messages_between_their_nodes, 3, marks=pytest.mark.long
        ),
    ],
)
@pytest.mark.long
async def test_P81_database_recovers_when_only_raft_or_only_libp2p_is_cut(
    tmp_path: Path, story: Callable[[list[Node]], Awaitable[None]], size: int
) -> None:
    switch()
    with ExitStack() as stack:
        cables = [stack.enter_context(cable(number)) for number in range(1, size + 1)]
        options = {"hibernation_timeout": "0", "database": {"replication_factor": 3}}
        async with cluster(tmp_path, size, cables=cables, **options) as nodes:
            await nodes[0].execute("users", CREATE)
            await story(nodes)
