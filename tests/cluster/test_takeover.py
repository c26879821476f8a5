"""A leader whose replica has missed a batch must not write (decision 0048)."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from runtime.gateway.sql.messages import STATE
from runtime.machine.directories import Directories
from tests.launcher import cluster
from tests.waits import own_rows, until_leader, until_rows

pytestmark = [pytest.mark.real, pytest.mark.slow]


async def test_P38_a_leader_that_has_missed_a_batch_applies_its_log_again_before_it_writes(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as nodes:
        await nodes[0].execute("users", "CREATE TABLE t AS SELECT 0 AS n")
        await nodes[0].execute("users", "UPDATE t SET n = n + 1")
        leader = await until_leader(nodes)
        (place,) = Directories(leader.data).replicas()
        with closing(sqlite3.connect(place.database)) as replica:
            replica.executescript(f"UPDATE t SET n = 0; UPDATE {STATE} SET batches = batches - 1")
        await leader.execute("users", "UPDATE t SET n = n + 10")
        for node in nodes:
            await until_rows(node, [11])
            assert await own_rows(node) == [11]
