"""Real nodes with a bucket: the loss of all of them, an outage, damage, erasure and eviction."""

from __future__ import annotations

import os
import secrets
import shutil
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
import zstandard

from protocol.wire.records import Origin
from runtime.history.bucket import backup
from runtime.history.bucket.encryption import Secret
from runtime.history.bucket.prefix import Prefix
from runtime.history.directory import History
from runtime.history.timeline import Timeline
from runtime.spawned import sections, write_settings
from runtime.spawned_cluster import node_rpc
from tests.cluster.cluster_world import cluster, die
from tests.node.node_world import APP, World, event, inspected, until_asleep, world
from tests.pages.blocks import BUCKET_PAGE, ROOT, blocks

pytestmark = [pytest.mark.real, pytest.mark.slow]

ROWS = "SELECT n FROM t ORDER BY n"


async def eventually(holds: Callable[[], Awaitable[object]], within: float = 40.0) -> None:
    with trio.fail_after(within):
        while not await holds():  # noqa: ASYNC110 (other processes)
            await trio.sleep(0.1)


async def problems(node: World, kind: str) -> list[str]:
    found = (await node_rpc(node.node, "status"))["problems"]
    return [one["text"] for one in found if one["kind"] == kind]


async def about(node: World) -> dict[str, Any]:
    return (await node_rpc(node.node, "status"))["bucket"]


async def numbers(node: World, database: str) -> list[int]:
    return [row["n"] for row in await node.rows(database, ROWS)]


async def fill(node: World, database: str, *values: object) -> None:
    await node.execute(database, "CREATE TABLE IF NOT EXISTS t (n)")
    for value in values:
        await node.execute(database, "INSERT INTO t VALUES (?)", [value])


async def sleep(nodes: list[World], database: str) -> None:
    await node_rpc(nodes[0].node, "sleep", app=APP, name=database)
    await until_asleep(nodes, database)


def settings(directory: Path, url: str, **more: str) -> dict[str, str]:
    file = directory / "history.secret"
    if not file.exists():
        file.touch(0o600)
        file.write_text(secrets.token_hex(32))
    return {"url": url, "secret_file": str(file), "lag": "200ms", **more}


def opened(directory: Path, url: str) -> Prefix:
    return backup.locate(url, Secret.read(directory / "history.secret")).open()


def restorable(directory: Path, url: str) -> dict[str, list[Any]]:
    """The rows that the bucket alone gives for each database, by plain SQLite."""
    import apsw

    prefix, found = opened(directory, url), dict[str, list[Any]]()
    survey = backup.survey(prefix, spool := directory / "spool", lambda _: None)
    for database, origin in survey.databases:
        (history := History(spool / origin.history)).create()
        for segment, copies in prefix.listing(origin.history).items():
            prefix.get(copies, history.file(segment))
        history.materialize(origin, file := spool / f"{database.name}.sqlite")
        connection = apsw.Connection(str(file))
        has_table = connection.table_exists(None, "t")
        found[database.name] = [n for (n,) in connection.execute(ROWS)] if has_table else []
        connection.close()
    return found


async def until_backed_up(directory: Path, url: str, **rows: list[Any]) -> None:
    async def there() -> bool:
        return await trio.to_thread.run_sync(restorable, directory, url) == rows

    await eventually(there)


async def shell(text: str, directory: Path, data: Path) -> str:
    """Type a block of the guide."""
    torpor = f'torpor() {{ {sys.executable} -m runtime.cli.torpor --data-dir {data} "$@"; }}\n'
    done = await trio.run_process(
        ["bash", "-ec", torpor + text],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(ROOT), "COLUMNS": "300"},
        capture_stdout=True,
        capture_stderr=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode()


async def request(node: World, key: str, database: str) -> httpx.Response:
    async with httpx.AsyncClient(base_url=node.node.gateway, timeout=35, verify=False) as client:
        body = {"database": database, "sql": ROWS}
        headers = {"Authorization": f"Bearer {key}"}
        return await client.post("/v1/database/query", json=body, headers=headers)


@pytest.mark.tools
async def test_F420_all_three_nodes_are_lost_and_the_guide_brings_the_cluster_back_from_s3(
    tmp_path: Path, s3: str
) -> None:
    make_secret, status, init = (one.text for one in blocks("sh") if one.page == BUCKET_PAGE)
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    await shell(make_secret, tmp_path, old)
    history = settings(tmp_path, s3)
    async with cluster(old, history=history) as nodes:
        first = nodes[0]
        for name in ("asleep", "dropped"):
            await fill(first, name, 1, 2)
        await sleep(nodes, "asleep")
        await node_rpc(first.node, "drop", app=APP, name="dropped")
        await node_rpc(first.node, "set", app=APP, name="asleep", sleep_after=77.0)
        await node_rpc(first.node, "app set", app=APP, databases=9)
        key, revoked, narrow = [
            await node_rpc(first.node, "key create", app=APP, scope="read", databases=pattern)
            for pattern in ("*", "*", "asleep")
        ]
        await node_rpc(first.node, "key revoke", id=revoked["id"])
        await fill(first, "awake", 3)
        await sleep(nodes, "awake")
        await fill(nodes[1], "awake", 4, 5)  # only the journal has these
        assert s3 in await shell(status, tmp_path, first.data)
        async with first.client() as client:
            issued = await client.post("/v1/database/create-token", json={"database": "asleep"})
        token = issued.json()["token"]
        assert (await request(first, token, "asleep")).status_code == 200
        await until_backed_up(tmp_path, s3, asleep=[1, 2], awake=[3, 4, 5])
        await die(*nodes)
    shutil.rmtree(old)

    prefix = opened(tmp_path, s3)
    before = [prefix.objects.list(folder) for folder in ("catalog", "db", "journal")]
    (place := new / "node0").mkdir(parents=True)
    write_settings(tmp_path / "node.yaml", sections(place, {}))
    printed = await shell(init.replace("s3://backups/torpor", s3), tmp_path, place / "data")
    assert "2 databases and 2 API keys" in printed
    async with cluster(new, founded=True, history=history) as nodes:
        last = nodes[2]

        async def accepted() -> bool:
            """The first answer that is not a rejection has the rows."""
            reply = await request(last, key["key"], "awake")
            if reply.status_code != 401:
                assert reply.json().get("items") == [{"n": 3}, {"n": 4}, {"n": 5}], reply.text
            return reply.status_code == 200

        await eventually(accepted)
        await nodes[0].until(event("cluster restored", databases=2))
        for text, name, code in (
            (narrow["key"], "asleep", 200),
            (narrow["key"], "awake", 403),
            (revoked["key"], "asleep", 401),
            (token, "asleep", 401),
        ):
            assert (await request(nodes[0], text, name)).status_code == code
        assert await numbers(last, "asleep") == [1, 2]
        assert (await inspected(last, "asleep"))["sleep_after"] == 77.0
        assert await inspected(last, "dropped") == {}
        assert [one["max_databases"] for one in await node_rpc(last.node, "apps")] == [9]
        await fill(last, "awake", 6)
        own = (await about(last))["url"]
        await until_backed_up(tmp_path, own, asleep=[1, 2], awake=[3, 4, 5, 6])
    assert [prefix.objects.list(folder) for folder in ("catalog", "db", "journal")] == before


async def test_F418_a_bucket_that_is_down_stops_no_write_and_an_idle_database_costs_no_request(
    tmp_path: Path, directory: str
) -> None:
    async with world(tmp_path, history=settings(tmp_path, directory)) as node:
        await fill(node, "users", 1)
        await until_backed_up(tmp_path, directory, users=[1])
        away = await trio.Path(directory).rename(tmp_path / "away")
        await fill(node, "users", 2)
        await sleep([node], "users")
        await fill(node, "users", 3)
        await eventually(lambda: problems(node, "bucket-behind"))
        assert "create or mount it" in (await problems(node, "bucket-behind"))[0]
        await trio.sleep(0.5)
        assert (await node_rpc(node.node, "figures"))["bucket_lag_seconds"] >= 0.5
        await away.rename(directory)
        await until_backed_up(tmp_path, directory, users=[1, 2, 3])
        await sleep([node], "users")

        async def quiet() -> bool:
            before = await about(node)
            await trio.sleep(1)
            return before == await about(node) and not before["lag_seconds"]

        await eventually(quiet)
        assert not await problems(node, "bucket-behind")
        before = await about(node)
        assert await numbers(node, "users") == [1, 2, 3]  # it wakes, and nothing is written
        await trio.sleep(0.5)
        await sleep([node], "users")
        await trio.sleep(0.5)
        assert await about(node) == before

        node.configure(history={"lag": "1h"})
        await node.node.stop()
        await node.start()
        await fill(node, "users", 4)
        await node.node.stop()  # it sends what it has
        assert restorable(tmp_path, directory) == {"users": [1, 2, 3, 4]}

        files = sorted(Path(directory).rglob("*"))  # noqa: ASYNC240
        node.configure(history=settings(tmp_path / "data", directory))
        await node.start()
        await fill(node, "users", 5)
        await eventually(lambda: problems(node, "bucket-behind"))
        assert "another history secret" in (await problems(node, "bucket-behind"))[0]
        assert sorted(Path(directory).rglob("*")) == files  # noqa: ASYNC240


def contents(prefix: Prefix) -> bytes:
    """The names of all objects, and the plain text of journal and catalog."""
    found = [prefix.objects.list(folder) for folder in ("journal", "catalog", "db")]
    plain = [zstandard.decompress(prefix.objects.read(one)) for one in (*found[0], *found[1])]
    return b"".join([*plain, *(one.name.encode() for one in found[2])])


async def test_F421_a_node_finds_and_repairs_damage_and_F425_erases_a_tenant(
    tmp_path: Path, directory: str
) -> None:
    async with world(tmp_path) as node:
        await fill(node, "users", 1)
        await sleep([node], "users")
        await node.node.stop()
        node.configure(history=settings(tmp_path, directory, test_every="1s"))
        await node.start()
        await node.until(event("restore tested"))  # it was uploaded without a wake
        await fill(node, "users", 2)
        await sleep([node], "users")
        await until_backed_up(tmp_path, directory, users=[1, 2])
        prefix, users = opened(tmp_path, directory), (await inspected(node))["incarnation"]

        def newest() -> list[Path]:
            listed = prefix.listing(users)
            whole = Timeline(users, listed)
            needed = whole.plan(Origin(users, whole.head())).segments
            return [Path(directory, prefix.objects.cluster, listed[one][0].name) for one in needed]

        for harm in ("damage", "loss"):
            await node.until(event("restore tested"), since=len(node.lines))
            since = len(node.lines)
            if harm == "damage":
                newest()[0].write_bytes(newest()[0].read_bytes()[:-1])
            else:
                shutil.rmtree(newest()[0].parent)
            failed = await node.until(event("restore test failed"), since=since)
            assert ("is damaged" if harm == "damage" else "no history") in failed["because"]
            await node.until(event("restore tested"), since=node.lines.index(failed))
            assert restorable(tmp_path, directory) == {"users": [1, 2]}
            assert (await about(node))["faults"] == 0

        await fill(node, "tenant", "a secret")
        await sleep([node], "tenant")
        await fill(node, "tenant", "b secret")
        await fill(node, "users", 3)
        await until_backed_up(tmp_path, directory, users=[1, 2, 3], tenant=["a secret", "b secret"])
        tenant = (await inspected(node, "tenant"))["incarnation"]
        traces = (b"tenant", f"db/{tenant}".encode())
        assert all(one in contents(prefix) for one in traces)
        assert (await node_rpc(node.node, "erase", app=APP, name="tenant", drop=True))["done"]
        assert not any(one in contents(prefix) for one in traces)
        journal = [one for _, entry in prefix.batches(prefix.journal()) for one in entry.ranges]
        assert {one.history for one in journal} <= {users}
        assert restorable(tmp_path, directory) == {"users": [1, 2, 3]}


async def test_H7_H8_the_bucket_keeps_only_the_window_and_an_evicted_database_comes_back(
    tmp_path: Path, directory: str
) -> None:
    history = settings(tmp_path, directory, keep="1s", evict_after="1s")
    async with world(tmp_path, history=history) as node:
        for name in ("users", "dropped"):
            await fill(node, name, 1, 2)
        await until_backed_up(tmp_path, directory, users=[1, 2], dropped=[1, 2])
        await node_rpc(node.node, "drop", app=APP, name="dropped")
        prefix, users = opened(tmp_path, directory), (await inspected(node))["incarnation"]
        await sleep([node], "users")
        await node.until(event("files evicted"))
        assert not [*node.data.rglob("*.checkpoint"), *node.data.glob(f"*/{users}/**/raft.db")]

        async def tidy() -> bool:
            kinds = [one.kind for one in prefix.listing(users) if not one.empty]
            histories = {one.name.split("/")[1] for one in prefix.objects.list("db")}
            return (kinds, histories, prefix.journal()) == (["checkpoint"], {users}, [])

        await eventually(tidy)
        await fill(node, "users", 3)
        assert await numbers(node, "users") == [1, 2, 3]
        await until_backed_up(tmp_path, directory, users=[1, 2, 3])
