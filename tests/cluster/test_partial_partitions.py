"""Some links fail while the database has a leader that others reach. Every gateway goes on serving.

No fault ends before the writes have succeeded, so a gateway that waits for its end fails the test.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Generator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import Factory, define

from runtime.gateway.database.write_lock import RESOLVE_S
from tests.gateway.transaction import Transaction
from tests.harness.network import Cable, cable, cut, switch
from tests.launcher import Node, cluster
from tests.waits import inspected, members, until_leader, until_rows

pytestmark = [pytest.mark.real, pytest.mark.slow]

QUERY_TIMEOUT = f"{RESOLVE_S - 1:g}s"
"""A write that waits for the old leader to give up on its last batch does not succeed in time."""


@define
class Client:
    """Inserts unique numbers into the table ``t``. Every request has to succeed."""

    written: list[int] = Factory(list[int])

    async def post(self, node: Node, path: str, key: str = "", **body: Any) -> Any:
        headers = {"Idempotency-Key": key} if key else {}
        async with node.client() as http:
            reply = await http.post(f"/v1/{path}", json=body, headers=headers)
        assert reply.status_code == 200, reply.text
        return reply.json()

    def next_insert(self) -> str:
        self.written.append(len(self.written))
        return f"INSERT INTO t VALUES ({self.written[-1]})"

    async def write(self, node: Node, *, keyed: bool = True) -> None:
        sql = self.next_insert()
        key = f"row-{self.written[-1]}" if keyed else ""
        await self.post(node, "database/exec", key, database="users", sql=sql)

    async def write_in_transaction(self, node: Node) -> None:
        async with node.client() as http:
            transaction = Transaction(http)
            for _ in range(2):
                await transaction.do(self.next_insert())
            await transaction.commit()

    @asynccontextmanager
    async def writing(self, *gateways: Node) -> AsyncGenerator[None]:
        """Keep two writes in flight at each gateway meanwhile. None is cut off at the end."""
        over = trio.Event()

        async def write_on(node: Node) -> None:
            while not over.is_set():
                await self.write(node)

        async with trio.open_nursery() as nursery:
            for node in 2 * gateways:
                nursery.start_soon(write_on, node)
            yield
            over.set()

    async def check(self, node: Node) -> None:
        """Check that every write has happened exactly once."""
        read = {"sql": "SELECT n FROM t ORDER BY n", "consistency": "strong"}
        found = await self.post(node, "database/query", database="users", **read)
        assert [row["n"] for row in found["items"]] == self.written


@contextmanager
def apart(first: Cable, second: Cable) -> Generator[None]:
    first.lose(second)
    second.lose(first)
    yield
    first.reach(second)
    second.reach(first)


@pytest.mark.long
@pytest.mark.private_network
async def test_gateway_that_cannot_reach_the_leader_uses_a_member_that_can(tmp_path: Path) -> None:
    switch()
    with ExitStack() as stack:
        cables = [stack.enter_context(cable(number)) for number in range(1, 5)]
        settings: dict[str, Any] = {"gateway": {"query_timeout": QUERY_TIMEOUT}}
        async with cluster(tmp_path, 4, cables=cables, **settings) as nodes:
            client, cable_of = Client(), dict(zip(nodes, cables, strict=True))
            await nodes[0].execute("users", "CREATE TABLE t (n)")
            replicas, (outsider,) = members(nodes, await inspected(nodes[0]))

            # The follower with the lower peer id would be the stand-in, but it has no leader.
            leader = await until_leader(replicas)
            follower = min({*replicas} - {leader}, key=lambda node: node.peer)
            await client.write(follower)
            with apart(cable_of[leader], cable_of[follower]):
                async with client.writing(follower):
                    await client.write(follower)
                    await client.write(leader)
                await client.write(follower, keyed=False)
                await client.write_in_transaction(follower)
                await client.check(follower)

            await until_rows(follower, client.written)
            leader = await until_leader(replicas)
            async with client.writing(outsider):
                await client.write(outsider)
                others = [cable_of[node] for node in nodes if node is not leader]
                stack.enter_context(cut("raft", cable_of[leader], others))
                await client.write(outsider)
            await client.write(outsider, keyed=False)
            await client.write(leader)
            await client.check(outsider)
