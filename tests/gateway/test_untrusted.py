"""Statements and files that break the process that reads them, while others are served (F85,
F121)."""

from __future__ import annotations

import asyncio
import os
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import psutil
import pytest
import trio

from runtime.gateway.log import Log
from runtime.gateway.sql.vetting import Read, Refused
from runtime.gateway.untrusted import answer_process, vetting_process
from runtime.gateway.untrusted.vetting_pool import PROCESSES, TOO_MUCH, VettingPool
from runtime.machine import landlock
from tests.gateway.gateway_world import gateway, kind_of, one_database, post

pytestmark = pytest.mark.slow

QUOTES = f"CREATE VIRTUAL TABLE t USING fts5(a({40 * chr(39) * 2} (x)))"
"""A regular expression once needed more than a day for it."""
ENDLESS = f"SELECT {1_000_000 * 'a,'}a"
"""It needs more time and memory than one statement gets."""
DEEP = f"SELECT * FROM ({','.join(20_000 * ['a'])})"
"""It overflows the stack of the parser."""
SLOW_FILE = (
    "CREATE TABLE t (a CHECK ((WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) "
    "SELECT count(*) FROM c) > 0))"
)


CONFINED = """
import os, socket, sys, time
from runtime.gateway.untrusted import limits
limits.confine(64 << 20)
limits.allow_seconds(1)
refused = 0
for harm in (
    lambda: open("/etc/hostname"),
    lambda: open("/tmp/torpor-escaped", "w"),
    lambda: socket.create_connection(("127.0.0.1", 9)),
    lambda: os.unlink(sys.argv[1]),
    lambda: bytearray(1 << 30),
):
    try:
        harm()
    except (OSError, MemoryError):
        refused += 1
os.write(2, b"%d refused" % refused)
while True:
    pass
"""


def children(pid: int, program: str = vetting_process.__name__) -> list[psutil.Process]:
    return [one for one in psutil.Process(pid).children(recursive=True) if program in one.cmdline()]


async def test_F121_a_statement_that_breaks_its_reader_is_refused_and_others_are_served(
    tmp_path: Path,
) -> None:
    async with one_database(tmp_path, "CREATE TABLE t (a)") as world, world.client("one") as client:
        refused: list[str] = []

        async def attack() -> None:
            refused.append(kind_of(await post(client, "query", sql=DEEP)))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(attack)
            served = 0
            while not refused:
                answer = await post(client, "query", sql=f"SELECT {served} FROM t")
                assert answer.status_code == 200, answer.text
                served += 1
        assert refused == ["sql-refused"]
        assert served > 0
        begun = time.monotonic()
        assert kind_of(await post(client, "query", sql=DEEP)) == "sql-refused"
        assert time.monotonic() - begun < 2, "its verdict is remembered"


async def test_F121_a_file_that_breaks_its_reader_is_refused_and_others_are_served(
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


def test_F121_who_reads_what_strangers_send_can_open_nothing_and_is_ended_in_time(
    tmp_path: Path,
) -> None:
    """Also without Landlock no file or socket can be opened."""
    kept = tmp_path / "kept"
    kept.touch()
    done = subprocess.run(
        [sys.executable, "-c", CONFINED, str(kept)], capture_output=True, check=False, timeout=60
    )
    assert done.returncode == -signal.SIGXCPU, done.stderr
    assert done.stderr == b"5 refused" if landlock.abi() >= landlock.LEAST else b"4 refused"


def test_F121_an_app_whose_statements_take_long_never_has_all_processes() -> None:
    async def story() -> None:
        async with pool() as vetters:
            slow = [
                asyncio.create_task(vetters.vet("bad", f"{ENDLESS} -- {n}", 1000))
                for n in range(PROCESSES + 1)
            ]
            await asyncio.sleep(1)
            for n in range(20):
                assert await vetters.vet("good", f"SELECT {n}", 1000) == Read(f"SELECT {n}", True)
            assert not all(one.done() for one in slow)
            assert {await one for one in slow} == {TOO_MUCH}

    asyncio.run(story())


def test_F291_a_run_of_quotes_is_refused_like_any_other_mistake() -> None:
    async def story() -> None:
        async with pool() as vetters:
            verdict = await vetters.vet("one", QUOTES, 1000)
            assert isinstance(verdict, Refused)
            assert verdict != TOO_MUCH

    asyncio.run(story())


def test_F291_statements_for_which_nobody_waits_are_not_begun() -> None:
    async def story() -> None:
        async with pool() as vetters:
            left = [asyncio.create_task(vetters.vet("one", f"SELECT {n}", 1000)) for n in range(50)]
            stays = asyncio.create_task(vetters.vet("one", "SELECT 49", 1000))
            await asyncio.sleep(0)
            for one in left:
                one.cancel()
            assert await stays == Read("SELECT 49", True)
            assert not any(vetters.known(f"SELECT {n}", 1000) for n in range(49))

    asyncio.run(story())


def test_F121_a_statement_whose_process_is_killed_from_outside_is_tried_once_more() -> None:
    async def story() -> None:
        async with pool() as vetters:
            await vetters.vet("one", "SELECT 1", 1000)
            (process,) = children(os.getpid())
            process.suspend()
            asked = asyncio.create_task(vetters.vet("one", "SELECT 2", 1000))
            await asyncio.sleep(0.1)
            process.kill()
            assert await asked == Read("SELECT 2", True)
        assert children(os.getpid()) == []

    asyncio.run(story())


@asynccontextmanager
async def pool() -> AsyncIterator[VettingPool]:
    vetters = VettingPool(Log("error", 0), 100)
    running = asyncio.create_task(vetters.run())
    try:
        yield vetters
    finally:
        running.cancel()
        await asyncio.wait((running,))


async def test_F181_a_large_answer_is_written_by_another_process_and_is_the_same(
    tmp_path: Path,
) -> None:
    async with one_database(tmp_path) as world, world.client() as client:
        large = "SELECT hex(zeroblob(500000)) AS a, 'é' AS a"
        answer = await post(client, "query", sql="SELECT 'small' AS a, 'é' AS a")
        assert answer.json()["items"] == [{"a": "small", "a:1": "é"}]
        assert children(os.getpid(), answer_process.__name__) == []
        for _ in range(2):
            answer = await post(client, "query", sql=large)
            assert answer.json()["items"] == [{"a": 1_000_000 * "0", "a:1": "é"}]
            _source, writer = children(os.getpid(), answer_process.__name__)
        assert writer.is_running()
        times = "CREATE TABLE t (a, b TIMESTAMP)"
        assert (await post(client, "exec", sql=times)).status_code == 200
        insert = "INSERT INTO t VALUES (hex(zeroblob(500000)), 'no time')"
        assert (await post(client, "exec", sql=insert)).status_code == 200
        refused = await post(client, "query", sql="SELECT * FROM t")
        assert kind_of(refused) == "value-not-exact"


@pytest.mark.parametrize(
    ("endpoint", "asked"),
    [
        ("transaction", {"queries": ["SELECT a FROM t"]}),
        ("transaction", {"queries": ["UPDATE t SET b = 1", "SELECT a FROM t"]}),
        ("exec", {"sql": "UPDATE t SET b = 1 RETURNING a"}),
    ],
)
async def test_F181_so_are_large_answers_of_transactions_and_of_writes(
    tmp_path: Path, endpoint: str, asked: dict[str, object]
) -> None:
    schema = ("CREATE TABLE t (a, b)", "INSERT INTO t VALUES (hex(zeroblob(500000)), 0)")
    async with one_database(tmp_path, *schema) as world, world.client() as client:
        for _ in range(2):
            answer = (await post(client, endpoint, **asked)).json()
            assert answer.get("results", [answer])[-1]["items"] == [{"a": 1_000_000 * "0"}]
            assert children(os.getpid(), answer_process.__name__)
            client.headers["Idempotency-Key"] = "second"


async def test_F281_a_small_request_does_not_become_a_huge_one_by_random_bytes() -> None:
    insert = "INSERT INTO t VALUES " + ",".join(["(randomblob(1024))"] * 50)
    async with gateway() as world, world.client() as client:
        assert kind_of(await post(client, "transaction", queries=[insert] * 50)) == "sql-refused"


async def test_F288_an_answer_that_is_large_only_by_its_names_is_written_elsewhere(
    tmp_path: Path,
) -> None:
    rows = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 9999) SELECT n"
    async with one_database(tmp_path) as world, world.client() as client:
        assert (await post(client, "query", sql=f"{rows} FROM c")).json()["count"] == 9999
        assert children(os.getpid(), answer_process.__name__) == []
        name = '],"types":[' + 200 * "x"
        answer = await post(client, "query", sql=f"{rows} AS `{name}` FROM c")
        assert answer.json()["items"][0] == {name: 1}
        assert children(os.getpid(), answer_process.__name__)
        escaped = await post(client, "query", sql=f"{rows} AS `{4000 * chr(1)}` FROM c")
        assert "column names alone" in escaped.text[:500]
