"""What an import brings into a real rqlited, and what it never takes away."""

from __future__ import annotations

import shutil
import sqlite3
from contextlib import closing, suppress
from pathlib import Path

import httpx
import pytest
import trio

from runtime.gateway.frames import WorkerJoined
from tests.gateway.gateway_world import (
    gateway,
    kind_of,
    one_database,
    post,
    prepare,
    rqliteds,
)
from tests.gateway.odd_file import contents, the_file
from tests.gateway.proxy import behind_proxy

pytestmark = pytest.mark.real

IMPORT = "/v1/database/import?database=users"


async def test_an_import_brings_in_everything_exactly(tmp_path: Path) -> None:
    """Values, rowids, sequences, statistics, and the contents of virtual tables, which work."""
    file = the_file(tmp_path)
    async with one_database(tmp_path) as world, world.client() as client:
        assert (await client.post(IMPORT, content=file)).json() == {"success": True}
        for name in ("db.sqlite", "db.sqlite-wal"):  # an export would give new rowids
            shutil.copy(tmp_path / "one" / name, tmp_path)
        given, got = contents(tmp_path / "given.db"), contents(tmp_path / "db.sqlite")
        assert got.keys() == given.keys()
        for name, expected in given.items():
            assert got[name] == expected, name
        for table in ("inside", "bare", "older"):
            sql = f"INSERT INTO {table}(rowid, body) VALUES (1000, 'word7 again')"
            assert (await post(client, "exec", sql=sql)).status_code == 200, table
            sql = f"SELECT count(*) AS n FROM {table} WHERE {table} MATCH 'word7'"
            assert (await post(client, "query", sql=sql)).json()["items"] == [{"n": 2}]
        sql = f"INSERT INTO boxes VALUES (1000{10 * ', 7'})"
        assert (await post(client, "exec", sql=sql)).status_code == 200
        found = await post(client, "query", sql="SELECT id FROM boxes WHERE a >= 7 AND b <= 7")
        assert sorted(row["id"] for row in found.json()["items"]) == [7, 1000]
        sql = "INSERT INTO seen VALUES ('new')"
        assert "FOREIGN KEY" in (await post(client, "exec", sql=sql)).json()["detail"]
        await post(client, "settings", foreign_keys=False)
        assert (await post(client, "exec", sql=sql)).status_code == 200
        found = await post(client, "query", sql="SELECT id FROM counted WHERE v = 'new'")
        assert found.json()["items"] == [{"id": 4}], "no id is given twice"


async def test_a_file_in_UTF_16_comes_in(tmp_path: Path) -> None:
    path = tmp_path / "wide.db"
    with closing(sqlite3.connect(path)) as made:
        made.executescript("PRAGMA encoding = 'UTF-16le'; CREATE TABLE \"tü\" (v);")
        made.execute('INSERT INTO "tü" VALUES (?)', ("grüße 🦊",))
        made.commit()
    async with one_database(tmp_path) as world, world.client() as client:
        assert (await client.post(IMPORT, content=path.read_bytes())).status_code == 200
        found = await post(client, "query", sql='SELECT v, hex(v) AS h FROM "tü"')
        assert found.json()["items"] == [{"v": "grüße 🦊", "h": "grüße 🦊".encode().hex().upper()}]


async def test_what_rqlited_refuses_leaves_nothing_behind(tmp_path: Path) -> None:
    path = tmp_path / "twice.db"
    with closing(sqlite3.connect(path)) as made:
        made.executescript(
            """CREATE TABLE t (a); INSERT INTO t VALUES (1), (1); CREATE INDEX i ON t(a);
            PRAGMA writable_schema = ON;
            UPDATE sqlite_schema SET sql = 'CREATE UNIQUE INDEX i ON t(a)' WHERE name = 'i';"""
        )
    async with one_database(tmp_path, "CREATE VIEW w AS SELECT 1") as world, world.client() as one:
        refused = await one.post(IMPORT, content=path.read_bytes())
        assert kind_of(refused) == "invalid-file"
        assert "UNIQUE constraint failed" in refused.json()["detail"]
        with closing(sqlite3.connect(":memory:")) as made:
            made.executescript("CREATE TABLE t (a); CREATE TABLE w (a);")
            refused = await one.post(IMPORT, content=made.serialize())
        assert kind_of(refused) == "not-empty"
        assert "w already exists" in refused.json()["detail"]
        assert (await post(one, "schema")).json() == {"tables": []}


async def test_F85_a_file_that_is_much_longer_as_statements_is_refused(tmp_path: Path) -> None:
    with closing(sqlite3.connect(":memory:")) as made:
        made.execute(f"CREATE TABLE t ({', '.join(f'c{n}' for n in range(200))})")
        made.executemany("INSERT INTO t(c0) VALUES (?)", [(n,) for n in range(1_000)])
        made.commit()
        file = made.serialize()
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        async with (
            gateway({("one", "users"): running["one"].url}, import_bytes=len(file)) as world,
            world.client() as client,
        ):
            refused = await client.post(IMPORT, content=file)
            assert kind_of(refused) == "file-too-large"
            assert "as SQL" in refused.json()["detail"]


@pytest.mark.parametrize("worker", ["lives", "is killed"])
async def test_F122_an_import_that_arrives_late_takes_nothing_away(
    tmp_path: Path, worker: str
) -> None:
    """Writes wait for it. If its worker is dead they go ahead, and then it has no effect."""
    with closing(sqlite3.connect(":memory:")) as made:
        made.executescript("CREATE TABLE t (v); INSERT INTO t VALUES ('imported');")
        file = made.serialize()

    async def load() -> None:
        with suppress(httpx.TransportError):
            await client.post(IMPORT, content=file)

    async with behind_proxy(tmp_path) as (world, client, proxy):
        late = proxy.inject(hold="request")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(load)
            await late.held.wait()
            if worker == "is killed":
                world.workers()[0].kill()
                await world.engine.until(lambda: len(world.engine.of(WorkerJoined)) == 2)
                await prepare(world, "CREATE TABLE mine (v)")
            else:
                nursery.start_soon(prepare, world, "CREATE TABLE mine (v)")
                await trio.sleep(0.2)
            late.release.set()
            await late.done.wait()
        tables = [table["name"] for table in (await post(client, "schema")).json()["tables"]]
        assert tables == (["mine", "t"] if worker == "lives" else ["mine"])
