"""Each of three nodes enforces a size limit by the size of its own replica, and the replicas stay
equal."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.launcher import cluster
from tests.node.filling import INSERT, TABLE, until
from tests.waits import until_asleep

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.long
async def test_P37_size_limit_holds_on_every_node_and_the_replicas_stay_equal(
    tmp_path: Path,
) -> None:
    limit = {"max_size": "2MiB"}
    async with cluster(tmp_path, database=limit, hibernation_timeout="2s") as nodes:
        first, second, third = nodes
        await first.execute("users", TABLE)
        for node in nodes:
            await until(node, "users", INSERT, "quota-reached")
        rows = "SELECT count(*) AS n, sum(id) AS sum FROM t"
        assert await second.rows("users", rows) == await third.rows("users", rows)
        await second.execute("users", "DELETE FROM t WHERE id > 3")
        for node in nodes:
            await until(node, "users", INSERT, "done")
        await until_asleep(nodes, sealed=True)
