"""``python -m tests.bench revert``: the revert of a large DELETE with a cascade, after good writes,
beside the insert of its rows. Three nodes have their default limits."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from rich.console import Console

from tests.bench.figures import BenchFailed, Figure, Objective
from tests.bench.measured import measured
from tests.launcher import APP
from torpor import AsyncClient

_LATER_WRITES: Final = 100
_TIMEOUT_S: Final = 600.0
_SCHEMA: Final = """
    CREATE TABLE orders (id INTEGER PRIMARY KEY AUTOINCREMENT, customer TEXT, cents INTEGER);
    CREATE TABLE items (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT,
      parent INTEGER REFERENCES orders ON DELETE CASCADE);
    CREATE INDEX by_order ON items (parent)"""
_FILL: Final = """
    BEGIN;
    WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT :orders)
    INSERT INTO orders SELECT i, 'customer ' || (i % 1000), 7 * i FROM n;
    INSERT INTO items SELECT id, 'item of ' || customer, id FROM orders;
    COMMIT"""
_TOTALS: Final = "SELECT count(*), sum(cents) FROM orders JOIN items ON parent = orders.id"


async def revert(directory: Path, rows: int, console: Console) -> list[Figure]:
    """Half of the ``rows`` are parents, and half are children. Raises :class:`BenchFailed`."""
    async with (
        measured(directory, 3, replicas=3, hibernation_timeout="1h") as ours,
        AsyncClient(APP, [ours.nodes[0].gateway], ours.nodes[0].key, timeout=_TIMEOUT_S) as client,
    ):
        database = client.database("mistake")
        await database.execute(_SCHEMA)
        with console.status(f"{rows} rows are inserted and deleted"):
            began = time.monotonic()
            await database.execute(_FILL, {"orders": rows // 2})
            insert_s = time.monotonic() - began
            totals = (await database.query(_TOTALS)).rows
            await database.execute("DELETE FROM orders")
            mistake = (await database.history(limit=1)).entries[0].position
            for _ in range(_LATER_WRITES):
                await database.execute("INSERT INTO orders (customer) VALUES ('later')")
        with console.status("the delete is reverted"):
            began = time.monotonic()
            reverted = await database.revert(mistake)
            revert_s = time.monotonic() - began
        orders = (await database.query("SELECT count(*) FROM orders")).scalar()
        if (await database.query(_TOTALS)).rows != totals or orders != rows // 2 + _LATER_WRITES:
            raise BenchFailed("the revert has left other rows than there were")
    note = f"{reverted.rows} rows"
    return [Figure("revert", revert_s, "s", insert_s, Objective(most=3, of="ratio"), note)]
