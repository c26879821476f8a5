"""A write is planned as by a member that has just started, whatever came before it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.gateway.gateway_world import one_database, post

pytestmark = pytest.mark.real

SCHEMA = (
    f"CREATE TABLE large AS SELECT value AS a FROM json_each('{list(range(500))}')",
    "CREATE TABLE small AS SELECT value AS a FROM json_each('[30, 20, 10]')",
    "CREATE INDEX up ON large (a)",
    "CREATE INDEX down ON small (a DESC)",
    "CREATE TABLE joined (a)",
)
JOIN = (
    "INSERT INTO joined (a) SELECT small.a FROM large JOIN small ON small.a = large.a RETURNING a"
)


@pytest.mark.parametrize(
    "before",
    [
        [["ANALYZE"], ["drop index down"], [SCHEMA[3]]],
        [["ANALYZE"], ["DELETE FROM SQLITE_STAT1"]],
        [["ANALYZE joined"], ["ANALYZE", "INSERT INTO nothing_there VALUES (1)"]],
    ],
)
async def test_F266_no_statistics_stay_in_memory(before: list[list[str]], tmp_path: Path) -> None:
    async with one_database(tmp_path, *SCHEMA) as world, world.client() as client:
        for queries in before:
            await post(client, "transaction", queries=queries)
        first = await post(client, "exec", sql=JOIN)
        await post(client, "exec", sql="ALTER TABLE joined ADD b")  # SQLite reads everything anew
        assert (await post(client, "exec", sql=JOIN)).json()["items"] == first.json()["items"]
