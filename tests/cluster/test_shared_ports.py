"""The number of databases does not depend on the port ranges (R1, F360)."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
import trio

from runtime.machine.ports import can_bind
from runtime.spawned import children
from tests.cluster.actions import die
from tests.launcher import Node, cluster
from tests.ports import port_block
from tests.waits import until_asleep

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.long
async def test_R1_F360_databases_that_share_a_port_wake_together_while_a_machine_is_down(
    tmp_path: Path,
) -> None:
    blocks = [port_block() for _ in range(3)]
    firsts = [block.raft[0] for block in blocks]
    each = [
        {"database": {"port_range_raft_start": first, "port_range_raft_end": first + 1}}
        for first in firsts
    ]
    names = ["a", "b", "c", "d"]
    settings = {"hibernation_timeout": "1s", "database": {"max_databases": 2}, "each": each}

    async def insert(node: Node, name: str, times: int) -> None:
        for _ in range(times):
            asked = {"database": name, "sql": "INSERT INTO t VALUES (?)", "args": [name]}
            async with node.client() as client:
                key = {"Idempotency-Key": f"{random.random()}"}
                reply = await client.post("/v1/database/exec", json=asked, headers=key)
            assert reply.status_code == 200, reply.text

    async with cluster(tmp_path, **settings) as nodes:
        for name in names:
            await nodes[0].execute(name, "CREATE TABLE t (name)")
            view = await until_asleep(nodes, name)
        # On one of the two the node itself listens, for the checks of the others (F331).
        assert all(any(can_bind("127.0.0.1", one + more) for more in (0, 1)) for one in firsts)
        assert view["members"] == (await until_asleep(nodes, "c"))["members"]

        await die(nodes[2])  # so no member could get another address
        async with trio.open_nursery() as nursery:
            nursery.start_soon(insert, nodes[0], "c", 10)
            nursery.start_soon(insert, nodes[1], "d", 10)
        for node in nodes[:2]:
            for pump in children(node.process.pid, "pump.py"):
                pump.kill()
        for name in "cd":
            await insert(nodes[0], name, 1)
            assert await nodes[1].rows(name, "SELECT * FROM t") == [{"name": name}] * 11


@pytest.mark.long
async def test_F49_writers_to_more_databases_than_slots_wait_and_get_no_error(
    tmp_path: Path,
) -> None:
    async def write(nodes: list[Node], rng: random.Random) -> None:
        for number in rng.sample(range(16), 5):
            await nodes[number % 3].execute(f"d{number}", "CREATE TABLE IF NOT EXISTS t (n)")

    async with (
        cluster(tmp_path, database={"max_databases": 6}) as nodes,
        trio.open_nursery() as nursery,
    ):
        for seed in range(4):
            nursery.start_soon(write, nodes, random.Random(seed))
