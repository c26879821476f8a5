"""An export that ends without an error is complete."""

from __future__ import annotations

from pathlib import Path
from random import Random

import httpx
import pytest

from tests.launcher import cluster
from tests.waits import until_leader

pytestmark = pytest.mark.real

EXPORT = "/v1/database/export?database=users"


@pytest.mark.long
async def test_an_export_through_a_follower_fails_if_the_leader_dies(tmp_path: Path) -> None:
    database = {"replication_factor": 3}
    async with cluster(tmp_path, 3, hibernation_timeout="1h", database=database) as nodes:
        # The file has to be larger than the buffers on its way.
        noise = Random(1).randbytes(40_000).hex()
        await nodes[0].execute("users", f"CREATE TABLE t AS SELECT x'{noise}' AS b")
        for _ in range(10):
            await nodes[0].execute("users", "INSERT INTO t SELECT * FROM t")
        leader = await until_leader(nodes)
        follower = next(node for node in nodes if node is not leader)
        (worker,) = leader.workers()
        async with follower.client() as client:
            async with client.stream("GET", EXPORT):
                pass  # whoever gives a download up leaves nothing behind for the next writes
            for _ in range(10):
                await follower.execute("users", "INSERT INTO t VALUES (1)")
        async with (
            follower.client() as client,
            client.stream("GET", EXPORT) as answer,
        ):
            assert answer.status_code == 200
            worker.kill()
            with pytest.raises(httpx.TransportError):
                await answer.aread()
