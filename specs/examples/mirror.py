"""Mirrors the table ``orders`` of all stores into one DuckDB file: python mirror.py APP

Each run applies what has changed since the last one, and wakes no database. A store's cursor is
saved in the same transaction as its rows, so a crash neither loses nor repeats a change.
"""

import json
import math
import os
import sys
from collections.abc import Iterable, Mapping

import duckdb

from torpor import Change, Client, Database, TooLarge, Value

COLUMNS = {"id": "BIGINT", "item": "TEXT", "cents": "BIGINT"}
NAMES = ", ".join(COLUMNS)

warehouse = duckdb.connect("warehouse.duckdb")
warehouse.execute("CREATE TABLE IF NOT EXISTS cursors (store TEXT PRIMARY KEY, cursor TEXT)")
# The copy has no constraints, because the changes of one request come in no particular order.
warehouse.execute(
    "CREATE TABLE IF NOT EXISTS orders (store TEXT, id BIGINT, item TEXT, cents BIGINT)"
)


def insert(store: Database, rows: Iterable[Mapping[str, Value]]) -> None:
    """Insert rows as one JSON text, which DuckDB reads much faster than a statement for each."""
    text = json.dumps([{column: row[column] for column in COLUMNS} for row in rows])
    statement = "INSERT INTO orders SELECT ?, unnest(from_json(?, ?), recursive := true)"
    warehouse.execute(statement, [store.name, text, json.dumps([COLUMNS])])


def copy(store: Database) -> None:
    """Copy all rows of a store, page by page, because ``stream()`` would wake it. The pages are not
    from one snapshot, but the feed then delivers every change that was made between them."""
    exists = "SELECT 1 FROM sqlite_schema WHERE name = 'orders'"
    if not store.query(exists, consistency="strong", wake=False):
        return
    select = f"SELECT {NAMES} FROM orders WHERE id > ? ORDER BY id LIMIT ?"
    last_id = -math.inf
    limit = 10_000
    while True:
        try:
            page = store.query(select, [last_id, limit], consistency="strong", wake=False)
        except TooLarge:
            if limit == 1:
                raise
            limit //= 2
            continue
        if not page:
            return
        insert(store, (dict(zip(COLUMNS, row, strict=True)) for row in page))
        last_id = page.rows[-1][0]


def apply(store: Database, changes: list[Change]) -> None:
    """Take the changed rows out of the warehouse, change them in memory, and put them back. A copy
    may have read a change already, so it must be harmless to repeat one."""
    ids = json.dumps([change.key["id"] for change in changes if change.key])
    take = f"""DELETE FROM orders WHERE store = ? AND id IN (SELECT unnest(?::JSON::BIGINT[]))
        RETURNING {NAMES}"""
    taken = warehouse.execute(take, [store.name, ids]).fetchall()
    rows = {row[0]: dict(zip(COLUMNS, row, strict=True)) for row in taken}
    for change in changes:
        key = (change.key or {})["id"]
        if change.op == "insert":
            rows[key] = dict(change.row or {})
        elif change.op == "delete":
            rows.pop(key, None)
        elif key in rows:
            rows[key].update(change.row or {})
    insert(store, rows.values())


def mirror(store: Database, changes: list[Change]) -> None:
    """Bring a store's rows up to date. After a reload, the copy has all of these changes."""
    resets = [change.op for change in changes if change.op in ("reload", "drop")]
    if not resets:
        apply(store, changes)
        return
    warehouse.execute("DELETE FROM orders WHERE store = ?", [store.name])
    if resets[-1] == "reload":
        copy(store)


with Client(sys.argv[1], [os.environ["TORPOR_URL"]], os.environ["TORPOR_KEY"]) as client:
    cursors = dict(warehouse.execute("SELECT * FROM cursors").fetchall())
    for found in client.follow("store-*", cursors, forever=False):
        warehouse.begin()
        changes = [change for batch in found.batches for change in batch.changes]
        of_orders = [change for change in changes if change.table in ("orders", None)]
        mirror(client.database(found.database), of_orders)
        warehouse.execute("DELETE FROM cursors WHERE store = ?", [found.database])
        if found.cursor is not None:
            warehouse.execute("INSERT INTO cursors VALUES (?, ?)", [found.database, found.cursor])
        warehouse.commit()

totals = "SELECT store, count(*), sum(cents) FROM orders GROUP BY store ORDER BY store"
for total in warehouse.execute(totals).fetchall():
    print(*total)
