"""A leader whose replica has missed a batch must not write (decision 0048)."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from runtime.gateway.sql.messages import STATE
from runtime.machine.directories import Directories
from tests.launcher import Node
from tests.waits import own_rows, until_leader, until_rows

pytestmark = [pytest.mark.real, pytest.mark.slow]


async def test_P38_a_leader_that_has_missed_a_batch_applies_its_log_again_before_it_writes(
    three: list[Node],
) -> None:
    await three[0].execute("users", "CREATE TABLE t AS SELECT 0 AS n")
    await three[0].execute("users", "UPDATE t SET n = n + 1")
    leader = await until_leader(three)
    (place,) = (
        files
        for files in Directories(leader.data).replicas()
        if files.name == f"{leader.app}_users"
    )
    with closing(sqlite3.connect(place.database)) as replica:
        replica.executescript(f"UPDATE t SET n = 0; UPDATE {STATE} SET batches = batches - 1")
    await leader.execute("users", "UPDATE t SET n = n + 10")
    for node in three:
        await until_rows(node, [11])
        assert await own_rows(node) == [11]
