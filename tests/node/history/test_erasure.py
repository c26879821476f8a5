"""``torpor drop --erase`` leaves no byte of a tenant on any disk."""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import product
from pathlib import Path

import pytest
import trio
import zstandard

from runtime.cli.spawned.cluster import node_rpc
from runtime.node.history.bucket.objects import Missing, Stored
from runtime.node.history.bucket.prefix import Prefix
from tests import waits
from tests.cli.command import answer, torpor
from tests.cluster.actions import die
from tests.common.sql import hrana
from tests.common.sql.database import Database
from tests.launcher import APP, DEBUG, Node, cluster, event, merged, single_node
from tests.node.history.bucket.backups import (
    ROWS,
    fill,
    opened,
    settings,
    sleep,
    until_backed_up,
)
from tests.waits import until_down
from torpor import Admin, AsyncAdmin, AsyncClient

pytestmark = [pytest.mark.real, pytest.mark.slow]

NAME = f"{APP}/users"


def plain(data: bytes) -> Iterator[bytes]:
    """The bytes, and each Zstandard frame in them: histories are compressed."""
    yield data
    for frame in re.finditer(re.escape(zstandard.FRAME_HEADER), data):
        with suppress(zstandard.ZstdError):
            yield zstandard.ZstdDecompressor().decompressobj().decompress(data[frame.start() :])


def contains(data: bytes, secret: str) -> bool:
    """The Raft log has the outcomes of idempotency keys in hexadecimal."""
    forms = secret.encode(), secret.encode().hex().encode()
    return any(form in part for part in plain(data) for form in forms)


def holders(nodes: list[Node], secret: str) -> list[Node]:
    def has(file: Path) -> bool:
        try:
            return file.is_file() and contains(file.read_bytes(), secret)
        except FileNotFoundError:
            return False

    return [node for node in nodes if any(map(has, node.data.glob("**/*")))]


async def until(holds: Callable[[], bool]) -> None:
    with trio.fail_after(60):
        while not holds():  # noqa: ASYNC110 (other processes change the files)
            await trio.sleep(0.1)


def in_bucket(prefix: Prefix, secret: str) -> bool:
    def has(stored: Stored) -> bool:
        with suppress(Missing):  # a compaction has replaced it
            return contains(prefix.objects.read(stored), secret)
        return False

    return any(
        has(stored)
        for folder in ("journal", "catalog", "db")
        for stored in prefix.objects.list(folder)
    )


def provoke_errors(nodes: list[Node], canary: str) -> None:
    """Have every interface fail with a message that quotes the rows of ``t-1``, which has the
    canary twice."""
    quoting = "INSERT INTO t SELECT json_extract('{}', a) FROM t"  # "bad JSON path: 'canary'"
    with closing(Database(nodes, "t-1")) as db:
        for node in nodes:
            with hrana.Socket(node.gateway, db.name, node.key) as socket:
                socket.post(hrana.execute(quoting))
                assert canary in str(socket.receive())
            for response in (
                db.post("database/exec", {"Idempotency-Key": node.peer}, sql=quoting),
                db.post("database/query", sql=quoting.removeprefix("INSERT INTO t "), at="now"),
                db.post("database/session", queries=["BEGIN", quoting], close=True),
                hrana.Stream(db, key=node.key).send(hrana.execute(quoting)),
            ):
                assert canary in response.text
        files = {"1_unique.sql": "CREATE TABLE IF NOT EXISTS t (a); CREATE UNIQUE INDEX u ON t (a)"}
        with Admin([nodes[0].gateway], nodes[0].key) as admin:
            send = partial(db.http.post, headers={"X-API-Key": nodes[0].key})
            push = {"match": "t-*", "files": files, "baseline": "none"}
            url = f"{nodes[0].gateway}/v1/admin/migration/push"
            assert canary in send(url, json=push).text
            send(url, json=push | {"force": True}).raise_for_status()
            waits.until(lambda: admin.list_migrations()[0].state == "done")
            # A fork fails for its first client, which is another way to the stored set.
            db.must("database/fork", name="t-2")
            db.must("database/query", database="t-2", sql="SELECT 1")
            failures = admin.list_migrations()[0].failures
            assert [failure.database for failure in failures] == ["t-1", "t-2"]


def statistics_after_values(nodes: list[Node], canary: str) -> str:
    """All statistics, after every interface has sent the canary as a value, and in texts that
    SQLite rejects."""
    texts = f"""SELECT '{canary}', "{canary}" -- {canary}""", f"SELECT 'O'x{canary} x{canary}'"
    with closing(Database(nodes, "t-1")) as db, Admin([nodes[0].gateway], nodes[0].key) as admin:
        for node, sql in product(nodes, texts):
            db.post("database/query", sql=sql)
            db.post("database/transaction", queries=["SELECT 1", sql])
            db.post("database/session", queries=["SELECT 1", sql], close=True)
            batch = {"type": "batch", "batch": {"steps": [{"stmt": hrana.stmt(sql)}] * 2}}
            hrana.Stream(db, key=node.key).send(hrana.execute(sql), batch)
        db.run(*["SELECT 1 AS last"] * len(nodes))
        waits.until(
            lambda: (
                ("SELECT ? AS last", len(nodes))
                in [(row.statement, row.requests) for row in admin.top(limit=100).statements]
            )
        )
        return str(admin.top(limit=100))


async def test_no_log_audit_entry_or_statistic_keeps_a_value_of_an_erased_database(
    tmp_path: Path,
) -> None:
    canary, bucket = secrets.token_hex(8), tmp_path / "bucket"
    bucket.mkdir()
    history = settings(tmp_path, str(bucket))
    logging = DEBUG | {"slow_query": "1ms"}
    async with cluster(tmp_path, history=history, logging=logging) as nodes:
        await nodes[0].execute(
            "t-1", "CREATE TABLE t AS SELECT ?1 AS a UNION ALL SELECT ?1", [canary]
        )
        await trio.to_thread.run_sync(provoke_errors, nodes, canary)
        assert canary not in await trio.to_thread.run_sync(statistics_after_values, nodes, canary)
        await nodes[0].execute("t-1", f"DELETE FROM t AS x{canary} WHERE false")  # as a name
        with trio.fail_after(60):
            while canary not in str(await node_rpc(nodes[2], "top", limit=100)):  # noqa: ASYNC110
                await trio.sleep(0.1)
        lookup = {"match": "t-1", "sql": f"SELECT a FROM t WHERE a = '{canary}'"}
        async with nodes[0].client() as client:
            (await client.post("/v1/admin/database/query-all", json=lookup)).raise_for_status()
        await node_rpc(nodes[0], "history", app=APP, database="t-1", grep=canary)
        assert "SELECT _ FROM _ WHERE _ = ?" in str(await node_rpc(nodes[2], "audit"))
        prefix = opened(tmp_path, str(bucket))
        await until(lambda: holders(nodes, canary) == nodes and in_bucket(prefix, canary))
        for name in ("t-1", "t-2"):
            assert (await node_rpc(nodes[1], "erase", app=APP, name=name, drop=True))["done"]
        assert canary not in str(await node_rpc(nodes[2], "audit"))
        assert canary not in str(await node_rpc(nodes[2], "top", limit=100))
        assert (holders(nodes, canary), in_bucket(prefix, canary)) == ([], False)
    assert nodes[0].count(event("slow query", statement="DELETE FROM _ AS _ WHERE ?"))
    assert not any(canary in node.log.read_text() for node in nodes)


@pytest.mark.long
async def test_forks_keep_only_their_own_rows_of_an_erased_source(tmp_path: Path) -> None:
    deleted = secrets.token_hex(8)
    later = secrets.token_hex(8)
    (bucket := tmp_path / "bucket").mkdir()
    url = str(bucket)
    async with (
        single_node(tmp_path, history=settings(tmp_path, url)) as node,
        AsyncClient(APP, [node.gateway], node.key) as client,
    ):
        source = client.database("users")
        fork = client.database("fork")
        await fill(node, "users", "kept", deleted, deleted * 5000)
        await source.execute("DELETE FROM t WHERE n <> 'kept'")
        position = (await source.history()).entries[0].position
        await fill(node, "users", later)
        await sleep([node], "users")
        await source.fork("fork", at=position)
        await fill(node, "fork", "own")
        await fork.bookmark("mark")
        await fork.fork("grandchild")
        await source.fork("dropped", at=position)
        rows = {"fork": ["kept", "own"], "grandchild": ["kept", "own"], "dropped": ["kept"]}
        await until_backed_up(tmp_path, url, users=sorted(["kept", later]), **rows)
        await answer(node, "drop", f"{APP}/dropped", "--yes")

        assert (await node_rpc(node, "erase", app=APP, name="users", drop=True))["done"]
        prefix = opened(tmp_path, url)
        for secret in (deleted, later):
            assert (holders([node], secret), in_bucket(prefix, secret)) == ([], False)

        await answer(node, "undrop", f"{APP}/dropped")
        await until_backed_up(tmp_path, url, **rows)
        for name, values in rows.items():
            assert [n for (n,) in await client.database(name).query(ROWS)] == values
        assert [n for (n,) in await fork.query(ROWS, at="mark")] == ["kept", "own"]


async def test_an_erased_database_is_on_no_disk_even_of_a_node_that_was_down(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, hibernation_timeout="1h") as nodes:
        first, second, down = nodes
        await first.execute("other", "CREATE TABLE t AS SELECT 'secret-of-another'")
        await answer(first, "drop", f"{APP}/other", "--yes")
        for n in (1, 2):
            await first.execute("users", f"CREATE TABLE t AS SELECT {n} AS n, 'tenant-{n}-secret'")
            await until(lambda n=n: holders(nodes, f"tenant-{n}-secret") == nodes)
            if n == 2:
                await answer(first, "fork", NAME, f"{APP}/early", "--at", "1.1")
            else:
                await answer(first, "drop", NAME, "--yes")
        await die(down)
        await until_down(first, down)
        assert down in holders(nodes, "tenant-2-secret")
        assert first in holders(nodes, "tenant-1-secret")

        code, text = await torpor(first, "drop", NAME, "--erase", "--yes")
        assert (code, "not erased yet" in text, f"{APP}/early began" in text) == (1, True, True), (
            text
        )
        assert holders(nodes, "tenant-1-secret") + holders(nodes, "tenant-2-secret") == [down, down]
        assert f"{NAME} is not erased yet" in (await torpor(second, "status"))[1]
        await second.execute("users", "CREATE TABLE t AS SELECT 3 AS n")

        await die(first)  # the node that took the order is not needed
        at = len(down.lines)
        await down.start()
        await down.until(merged, since=at)
        await until(lambda: not any(holders(nodes, f"tenant-{n}-secret") for n in (1, 2)))
        await first.start()
        async with AsyncAdmin([second.gateway], second.key) as admin:
            with trio.fail_after(60):
                while not (await admin.erase("users")).done:  # noqa: ASYNC110 (as a client does)
                    await trio.sleep(0.2)
        assert await second.rows("users", "SELECT n FROM t") == [{"n": 3}]
        assert holders(nodes, "secret-of-another")
