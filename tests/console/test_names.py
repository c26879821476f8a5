"""A node name that is shown to an operator identifies exactly one node."""

from __future__ import annotations

from pathlib import Path

import pytest

from runtime.cli.spawned.cluster import node_rpc
from tests.launcher import cluster
from tests.waits import until_down, until_named
from torpor.cli.rpc import Rejected
from torpor.node_names import with_names

PEER = "12D3KooWBtg3aaRMjxwedh83aGiUkwSxDwUZkzuJcfaqUmo7R3pq"


def test_peer_id_is_replaced_by_the_node_name_except_inside_an_address() -> None:
    said = with_names(f"{PEER} is at /tcp/1/p2p/{PEER}", {PEER: "db1"})
    assert said == f"db1 is at /tcp/1/p2p/{PEER}"


@pytest.mark.real
async def test_retire_rejects_a_name_that_two_nodes_share(tmp_path: Path) -> None:
    async with cluster(tmp_path, 2) as (first, second):
        await until_named(first, "node0", "node1")
        with pytest.raises(Rejected, match="nod1 is not a known node"):
            await node_rpc(first, "decommission", peer="nod1")
        await second.stop()
        second.configure(node={"name": "node0"})
        await second.start()
        ours, theirs = (f"node0@{node.peer[-8:]}" for node in (first, second))
        await until_named(first, ours, theirs)
        await second.killed()
        await until_down(first, second)
        with pytest.raises(Rejected, match=f"2 nodes are called node0: .*{theirs}"):
            await node_rpc(first, "retire", peer="node0")
        await node_rpc(first, "retire", peer=theirs)
        await until_named(first, "node0")
