"""The machine of a database's leader loses its power, so none of its connections ends."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from tests.harness import network
from tests.launcher import Node, cluster
from tests.waits import until_leader

pytestmark = [pytest.mark.real, pytest.mark.long, pytest.mark.private_network]


async def test_requests_succeed_when_the_leaders_machine_loses_its_power(
    tmp_path: Path,
) -> None:
    """The other members' gateways and that of a node without a replica all have connections to the
    leader. One that waited for such a connection would let its request time out."""

    async def write_and_read(node: Node) -> None:
        await node.execute("users", "INSERT INTO t VALUES (1)")
        await node.rows("users", "SELECT n FROM t")

    network.switch()
    with ExitStack() as stack:
        cables = [stack.enter_context(network.cable(number)) for number in (1, 2, 3, 4)]
        async with cluster(tmp_path, 4, cables=cables) as nodes:
            await nodes[0].execute("users", "CREATE TABLE t (n)")
            for node in nodes:
                await write_and_read(node)
            leader = await until_leader(nodes)
            others = [node for node in nodes if node is not leader]
            cables[nodes.index(leader)].pull()
            async with trio.open_nursery() as nursery:
                for node in others:
                    nursery.start_soon(write_and_read, node)
            assert await others[0].rows("users", "SELECT count(*) AS n FROM t") == [{"n": 7}]
