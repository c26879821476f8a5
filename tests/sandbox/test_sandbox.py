"""A statement or a file that breaks its sandbox fails alone, and other requests are served
meanwhile."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
import trio
from attrs import evolve
from msgspec.structs import replace

from tests.common.pages.replica import LIMITS, replica_with_sandbox, request, rows_of
from tests.gateway.gateway_world import (
    ENDLESS,
    ONE_STEP,
    World,
    gateway,
    kind_of,
    one_database,
    post,
)
from tests.gateway.sealed_world import sealed_copy

pytestmark = pytest.mark.real

QUOTES = f"CREATE VIRTUAL TABLE t USING fts5(a({40 * chr(39) * 2} (x)))"
"""A regular expression once needed more than a day for it."""
DEEP = f"SELECT * FROM ({','.join(20_000 * ['a'])})"
HUGE = ENDLESS.replace("count(*)", "zeroblob(1000000) || x AS a") + " ORDER BY a"
SLOW_FILE = (
    "CREATE TABLE t (a CHECK ((WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) "
    "SELECT count(*) FROM c) > 0))"
)


async def test_statement_that_exceeds_a_resource_limit_fails_without_affecting_others(
    tmp_path: Path,
) -> None:
    expected = {
        QUOTES: "sql-error",
        DEEP: "sql-error",
        HUGE: "limit-exceeded",
        ENDLESS: "query-timeout",
        ONE_STEP: "query-timeout",
    }
    failures: dict[str, str] = {}

    async def attack(sql: str) -> None:
        failures[sql] = kind_of(await post(client, "sql", sql=sql))

    limits = {"query_timeout_s": 4.0, "session_bytes": 128 << 20}
    async with (
        one_database(tmp_path, "CREATE TABLE t (a)", **limits) as world,
        world.client() as client,
    ):
        # Beside the other attacks, the huge one could exceed the budget of the database first.
        for attacks in ({HUGE}, expected.keys() - {HUGE}):
            async with trio.open_nursery() as nursery:
                for sql in attacks:
                    nursery.start_soon(attack, sql)
                while attacks - failures.keys():
                    answer = await post(client, "exec", sql="INSERT INTO t VALUES (1)")
                    assert answer.status_code == 200, answer.text
                    await trio.sleep(0.1)
        assert [failures[sql] for sql in expected] == [*expected.values()]
        await until(lambda: not running(world))


async def test_import_that_hangs_its_sandbox_is_rejected_while_others_are_served(
    tmp_path: Path,
) -> None:
    """The check of the data evaluates a definition that never ends."""
    file = tmp_path / "endless.db"
    with sqlite3.connect(file) as made:
        made.execute("CREATE TABLE t (a)")
        made.execute("INSERT INTO t VALUES (1)")
        made.execute("PRAGMA writable_schema = ON")
        made.execute("UPDATE sqlite_schema SET sql = ?", (SLOW_FILE,))
    made.close()
    refused: list[str] = []
    async with one_database(tmp_path, "CREATE TABLE t (a)") as world, world.client("one") as client:

        async def attack() -> None:
            answer = await client.post(
                "/v1/database/import?database=other", content=file.read_bytes()
            )
            refused.append(kind_of(answer))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(attack)
            while not refused:
                answer = await post(client, "query", sql="SELECT count(*) FROM t")
                assert answer.status_code == 200, answer.text
    assert refused == ["invalid-file"]


def test_only_a_write_spills_its_temporary_data_to_disk(tmp_path: Path) -> None:
    """The disk has no room, so a statement fails exactly if it tries to spill."""
    limits = replace(LIMITS, scratch=str(tmp_path), keep_free=1 << 62)
    numbers = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 200)"
    large = "SELECT count(*) FROM (SELECT DISTINCT x, zeroblob(100000) FROM {})"
    with replica_with_sandbox(tmp_path / "db", limits) as (_, sandbox):
        sandbox.write(request(f"CREATE TABLE t AS {numbers} SELECT x FROM c"))
        # SQLite takes no lock on the database for the first of these.
        for sql in (f"{numbers} {large.format('c')}", large.format("t")):
            assert rows_of(sandbox.read(sql)) == [(200,)]
        (outcome,) = sandbox.prepare(request(f"INSERT INTO t {large.format('t')}")).outcomes
    assert outcome.error is not None
    assert outcome.error.type == "storage-low"


def running(world: World) -> list[psutil.Process]:
    found: list[psutil.Process] = []
    for sandbox in world.sandboxes():
        with suppress(psutil.NoSuchProcess):
            if sandbox.status() == psutil.STATUS_RUNNING:
                found.append(sandbox)
    return found


async def until(holds: Callable[[], object]) -> None:
    with trio.fail_after(20):
        while not holds():  # noqa: ASYNC110 (other processes send no events)
            await trio.sleep(0.02)


async def test_sandboxes_are_confined_and_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def count(app: str) -> None:
        async with world.client(app) as client:
            answer = await post(client, "query", sql="SELECT count(*) AS n FROM t")
            assert answer.json()["items"] == [{"n": 100}]

    monkeypatch.setenv("TZ", "XYZ-7")
    async with gateway(database_bytes=1 << 20, cold_reads=True) as world, world.client() as client:
        for app in ("one", "two"):
            copy = sealed_copy(tmp_path, f"{app} with ?% space")
            world.engine.sealed[app, "users"] = evolve(copy, app=app, incarnation=app)
        await count("one")
        first = world.sandboxes()[0]
        await until(lambda: "Seccomp:\t2" in Path(f"/proc/{first.pid}/status").read_text())
        assert first.rlimit(psutil.RLIMIT_FSIZE) == (4 << 20, 4 << 20)
        assert first.rlimit(psutil.RLIMIT_AS)[0] < 2 << 30
        sql = "SELECT datetime(0, 'unixepoch', 'localtime') AS at"
        local = await post(client, "query", sql=sql)
        assert local.json()["items"] == [{"at": "1970-01-01 00:00:00"}], (
            "local time is UTC on every node"
        )
        await count("two")
        for sandbox in world.sandboxes():
            sandbox.kill()
        await count("one")
        psutil.Process(world.sandboxes()[0].ppid()).kill()
        await count("one")


async def test_large_answers_are_exact_or_rejected(tmp_path: Path) -> None:
    schema = ("CREATE TABLE t (a, b)", "INSERT INTO t VALUES (hex(zeroblob(500000)), 0)")
    numbers = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 9999) SELECT n"
    async with one_database(tmp_path, *schema) as world, world.client() as client:
        for endpoint, members in (
            ("query", {"sql": "SELECT a FROM t"}),
            ("transaction", {"queries": ["UPDATE t SET b = 1", "SELECT a FROM t"]}),
            ("exec", {"sql": "UPDATE t SET b = 1 RETURNING a"}),
        ):
            answer = (await post(client, endpoint, **members)).json()
            assert answer.get("results", [answer])[-1]["items"] == [{"a": 1_000_000 * "0"}]
        name = '],"types":[' + 200 * "x"
        answer = await post(client, "query", sql=f"{numbers} AS `{name}` FROM c")
        assert answer.json()["items"][0] == {name: 1}
        escaped = await post(client, "query", sql=f"{numbers} AS `{4000 * chr(1)}` FROM c")
        assert kind_of(escaped) == "too-large (result)"


async def test_small_request_cannot_write_more_than_its_database_may_hold(
    tmp_path: Path,
) -> None:
    insert = "INSERT INTO t VALUES " + ",".join(["(randomblob(1024))"] * 50)
    async with (
        one_database(tmp_path, "CREATE TABLE t (a)", database_bytes=1 << 20) as world,
        world.client() as client,
    ):
        assert kind_of(await post(client, "transaction", queries=[insert] * 50)) == "quota-reached"
        assert (await post(client, "exec", sql=insert)).json()["last_insert_id"] == 50
