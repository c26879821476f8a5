"""Tests of exports and imports with real workers and a real rqlited, both local and forwarded."""

from __future__ import annotations

import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import httpx
import pytest

from protocol.workers import GateAck, TrustGateways
from runtime.node.network.certificates import Certificate, provide
from tests.gateway.gateway_world import World, gateway, kind_of, post, rqliteds

pytestmark = pytest.mark.real

IMPORT = "/v1/database/import?database=users"
LARGE = "INSERT INTO t VALUES " + ",".join(24 * ["(zeroblob(1000000))"])
"""More than the buffers of a socket hold."""
EXPORT = "/v1/database/export?database=users"


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[World]:
    """Two empty databases, ``users`` of two applications."""
    with rqliteds(tmp_path, "one", "two") as running:
        for rqlited in running.values():
            await rqlited.ready()
        urls = {(app, "users"): r.url for app, r in running.items()}
        async with gateway(urls, import_bytes=300_000) as world:
            yield world


def database(*statements: str) -> bytes:
    with closing(sqlite3.connect(":memory:")) as made:
        for statement in statements:
            made.execute(statement)
        made.commit()
        return made.serialize()


def rows_of(file: bytes, sql: str, directory: Path) -> list[tuple[object, ...]]:
    path = directory / "export.db"
    path.write_bytes(file)
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as opened:
        assert opened.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert opened.execute("PRAGMA journal_mode").fetchone() == ("delete",)
        return opened.execute(sql).fetchall()


def damaged(file: bytes) -> bytes:
    page = int.from_bytes(file[16:18], "big")
    return file[:page] + bytes(100) + file[page + 100 :]


async def test_damaged_or_forbidden_import_never_reaches_rqlited(served: World) -> None:
    one_row = database("CREATE TABLE t (v)", "INSERT INTO t VALUES (1)")
    async with served.client() as client:
        for file, reason in (
            (b"", "not an SQLite"),
            (b"SQLite format 3\0garbage" * 100, ""),
            (one_row[:-4096], "malformed"),
            (damaged(one_row), "damaged"),
            (one_row[:-1000], "cut short"),
            (database("CREATE VIRTUAL TABLE pages USING dbstat"), "not available"),
        ):
            refused = await client.post(IMPORT, content=file)
            assert (kind_of(refused), refused.status_code) == ("invalid-file", 422)
            assert reason in refused.json()["detail"]
    assert not served.engine.imported


async def test_oversized_import_and_invalid_transfer_parameters_are_rejected(served: World) -> None:
    async with served.client() as client:
        for file in (bytes(1_200_001), database("CREATE TABLE t AS SELECT zeroblob(300000)")):
            refused = await client.post(IMPORT, content=file)
            assert (kind_of(refused), refused.status_code) == ("too-large (file)", 413)
        for target in ("/v1/database/import", f"{IMPORT}&x=1", f"{IMPORT}&database=b"):
            assert kind_of(await client.post(target, content=b"x")) == "bad-request"
        assert kind_of(await client.get("/v1/database/export?database=../x")) == "invalid-name"


async def test_P30_export_holds_its_gate_until_the_client_finishes_or_disconnects(
    served: World,
) -> None:
    """A client that reads nothing holds the gate; one that leaves does not."""
    async with served.client() as client:
        await post(client, "create-table", schema="CREATE TABLE t (v)")
        await post(client, "exec", sql=LARGE)
        async with client.stream("GET", EXPORT) as out:
            assert out.status_code == 200
            revision = served.engine.gate("one", "users", is_open=False)
            ack = await served.engine.until(
                lambda: next((a for a in served.engine.of(GateAck) if a.revision == revision), None)
            )
            assert ack.in_flight == 1
        await served.engine.drained(revision)
        served.engine.gate("one", "users", is_open=True)
        size = 0
        async with client.stream("GET", EXPORT) as out:
            async for chunk in out.aiter_raw():
                size += len(chunk)
        assert size > 24_000_000
        await served.engine.drained(served.engine.gate("one", "users", is_open=False))


@pytest.mark.long
async def test_R37_export_that_is_never_read_times_out(tmp_path: Path) -> None:
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        url = running["one"].url
        async with (
            gateway({("one", "users"): url}, transfer_timeout_s=2.0) as world,
            world.client() as client,
        ):
            await post(client, "create-table", schema="CREATE TABLE t (v)")
            await post(client, "exec", sql=LARGE)
            async with client.stream("GET", EXPORT) as out:
                await world.engine.drained(world.engine.gate("one", "users", is_open=False))
                with pytest.raises(httpx.RemoteProtocolError):
                    async for _ in out.aiter_raw():
                        pass


async def test_export_and_the_emptiness_check_of_an_import_are_forwarded_to_a_member(
    tmp_path: Path,
) -> None:
    made = [certificate(tmp_path, name) for name in ("outside", "member")]
    users = ("one", "users")
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        async with (
            gateway(certificate=made[0]) as outside,
            gateway({users: running["one"].url}, certificate=made[1]) as member,
            outside.client() as client,
        ):
            outside.engine.hops[users] = [(member.hop,)]
            outside.engine.urls[users] = ""  # it knows the name
            member.host.send(None, TrustGateways(None, (made[0].fingerprint,)))
            file = database("CREATE TABLE t (v)", "INSERT INTO t VALUES (5)")
            await post(client, "exec", sql="CREATE TABLE t AS SELECT 5 AS v")
            out = await client.get(EXPORT)
            assert rows_of(out.content, "SELECT v FROM t", tmp_path) == [(5,)]
            assert kind_of(await client.post(IMPORT, content=file)) == "not-empty"
            assert (
                kind_of(await client.get("/v1/database/export?database=other"))
                == "no-such-database"
            )
            assert len(member.engine.ways()) == 1
            assert len(outside.engine.ways()) == 2


def certificate(directory: Path, name: str) -> Certificate:
    identity = directory / f"identity-{name}"
    identity.mkdir(mode=0o700)
    return provide(identity, bytes(32), name)
