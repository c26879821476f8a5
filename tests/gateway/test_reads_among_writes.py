"""Each copy carries out the reads of a transaction that writes, and rolls back if one fails."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.gateway.gateway_world import kind_of, one_database, post

pytestmark = pytest.mark.real

TABLE, INSERT = "CREATE TABLE t (v)", "INSERT INTO t VALUES ('now')"
DIFFER = (
    "SELECT json(v) FROM (SELECT v FROM t ORDER BY random() LIMIT 1)",
    "SELECT random() AS r FROM t ORDER BY r",
    "SELECT total_changes()",
    "SELECT * FROM pragma_table_list",
)


async def test_F260_such_a_read_is_the_same_on_every_copy(tmp_path: Path) -> None:
    async with one_database(tmp_path, TABLE) as world, world.client() as client:
        for read in DIFFER:
            assert (await post(client, "transaction", queries=[read])).is_success
            refused = await post(client, "transaction", queries=[INSERT, read])
            assert kind_of(refused) == "sql-refused"
        read = "SELECT julianday(), 1 AS window, date(v) FROM t UNION ALL SELECT 1, 2, 3"
        done = await post(client, "transaction", queries=[INSERT, INSERT, read])
        one, other, _ = done.json()["results"][2]["items"]
        assert one == other == {"julianday()": one["julianday()"], "window": 1, "date(v)": None}


async def test_F262_a_repetition_is_known_after_the_schema_has_changed(tmp_path: Path) -> None:
    async with one_database(tmp_path, TABLE) as world, world.client() as client:

        async def sent(key: str, *queries: str) -> dict[str, object]:
            client.headers["Idempotency-Key"] = key
            return (await post(client, "transaction", queries=queries)).json()

        assert (await sent("first", INSERT, "SELECT v FROM t"))["success"]
        await sent("second", "ALTER TABLE t RENAME v TO w")
        assert (await sent("first", INSERT, "SELECT v FROM t"))["repeated"]
        assert (await sent("third", INSERT, "SELECT v FROM t"))["status"] == 400
