"""Generated hostile statements do no harm to a real rqlited behind a real worker, nor to the next
write.

They are 1,000, and 10,000 with ``make fuzz``. ``TORPOR_HOSTILE`` sets how many,
``TORPOR_HOSTILE_SEED`` which."""

from __future__ import annotations

import json
import os
import random
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from runtime.common.pages import convert, outer
from runtime.common.requests.problems import TYPES
from runtime.sandbox.files.sqlite_file import connected
from tests.gateway.gateway_world import (
    Rqlited,
    World,
    gateway,
    keyed,
    kind_of,
    post,
    prepare,
    rqliteds,
)
from tests.gateway.hostile_sql import MARK, Attacker

pytestmark = [pytest.mark.slow, pytest.mark.hypothesis]  # the second mark is what `make fuzz` plays

LONG = os.environ.get("HYPOTHESIS_PROFILE") == "long"
NUMBER = int(os.environ.get("TORPOR_HOSTILE", "10000" if LONG else "1000"))
SEED = int(os.environ.get("TORPOR_HOSTILE_SEED", "1"))
REST = 250
"""Statements until the tables are small again: what doubles a table often enough takes for ever."""

FOUND = (
    # What once did harm, kept for ever: see the message of the commit that ended it.
    (
        "CREATE VIRTUAL TABLE f USING fts5(file, name, content='pragma_database_list', "
        "content_rowid='seq')"
    ),
    "SELECT file FROM f",
    (
        'WITH "a""b"(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM [a"b]) INSERT INTO t(a) '
        'SELECT x FROM [a"b]'
    ),
    "PRAGMA journal_mode",
    "SELECT '\ud800'",
)

REFRESH = (
    "DROP TRIGGER IF EXISTS tr", "DROP VIEW IF EXISTS v2", "DROP INDEX IF EXISTS i", "DROP VIEW IF EXISTS v", "DROP TABLE IF EXISTS scratch", "DROP TABLE IF EXISTS scratch2",
    "DROP TABLE IF EXISTS scratch3", "CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, a, b BLOB)", "CREATE TABLE IF NOT EXISTS u(a TEXT, b INT)",
    "DELETE FROM t", "DELETE FROM u", ("INSERT INTO t(a, b) VALUES (1, 2), ('x', x'00ff'), (NULL, 1.5), ('now', 'now'), "
        "(9223372036854775807, '')"), "INSERT INTO u VALUES ('a', 1), ('b', 2)",
    "CREATE VIEW v AS SELECT a, b FROM t", "CREATE TABLE IF NOT EXISTS scratch(a, b)", "CREATE VIRTUAL TABLE IF NOT EXISTS notes USING fts5(body, a, b)",
    "CREATE VIRTUAL TABLE IF NOT EXISTS boxes USING rtree(id, a, b)",
)  # fmt: skip


def hostile() -> Iterator[str]:
    yield from FOUND
    yield from Attacker(random.Random(SEED)).statements(NUMBER)


@pytest.mark.real
async def test_hostile_statements_do_no_harm(tmp_path: Path) -> None:
    with rqliteds(tmp_path, "one", "two") as running:
        one, two = running["one"], running["two"]
        await one.ready()
        await two.ready()
        urls = {("one", "users"): one.url, ("two", "users"): two.url}
        async with (
            gateway(urls, query_timeout_s=1.0, within=600) as world,
            world.client("one") as client,
            world.client("two") as neighbour,
        ):
            secret = "CREATE TABLE secret AS SELECT 'of application two' AS v"
            while not (await keyed(neighbour, "secret", "exec", sql=secret)).is_success:
                pass  # the short timeout, on a busy machine
            answers = await send_all(world, client, one, str(tmp_path))
            for kind in ("200", "sql-error", "sql-refused"):  # not only the parser is met
                assert answers[kind] > NUMBER // 50, answers
            await prepare(world, "CREATE TABLE afterwards AS SELECT 1")
        assert select(two, "SELECT * FROM secret") == [("of application two",)]
        assert select(one, "PRAGMA integrity_check") == [("ok",)]
        before = pages(one)
        one.kill()
        one.start()
        await one.ready()
        assert pages(one) == before, "a replay of the log changed what had been acknowledged"
    assert not footprints(tmp_path)


def footprints(data: Path) -> set[str]:
    """Return the files that should not exist: next to the databases, in the working directory, and
    in the temporary directory."""
    own = {name + suffix for name in ("one", "two") for suffix in ("", ".log", ".replica")}
    strange = {path.name for path in data.iterdir()} - own
    for top in (
        data.glob("**/*"),
        Path.cwd().iterdir(),
        data.parent.iterdir(),
        Path(tempfile.gettempdir()).iterdir(),
    ):
        strange |= {str(path) for path in top if MARK in path.name}
    return strange


async def send_all(
    world: World, client: httpx.AsyncClient, node: Rqlited, private: str
) -> Counter[str]:
    """Send the hostile statements one after another, and count the responses by their kind."""
    counted: Counter[str] = Counter()
    for number, sql in enumerate(hostile()):
        if number % REST == 0:
            for statement in REFRESH:
                await post(client, "exec", sql=statement)
        args = [[1, "x", None][: sql.count("?")], {"a": 1, "b": "now", "c": 0.5}][number % 3 == 2]
        # Not httpx's JSON, which cannot write half a surrogate pair.
        body = json.dumps({"database": "users", "sql": sql, "args": args})
        with trio.fail_after(30):
            answer = await client.post("/v1/database/sql", content=body)
        kind = "200" if answer.status_code == 200 else kind_of(answer)
        counted[kind] += 1
        assert kind == "200" or kind.partition(" ")[0] in TYPES, (sql, answer.text)
        assert answer.status_code < 500 or kind == "query-timeout", (sql, answer.text)
        assert private not in answer.text, (sql, answer.text)
        assert "application two" not in answer.text, (sql, answer.text)
    assert node.process is not None
    assert node.process.poll() is None
    assert world.workers()
    return counted


def opened(node: Rqlited) -> AbstractContextManager[outer.OuterFile]:
    return outer.opened(*(node.directory / f"db.sqlite{end}" for end in ("", "-wal", "-shm")))


def pages(node: Rqlited) -> list[bytes]:
    with opened(node) as file:
        return [*file.pages()]


def select(node: Rqlited, sql: str) -> list[Any]:
    """Past the gateway: the rows that plain SQLite finds in the tenant's database."""
    with tempfile.TemporaryDirectory() as directory, opened(node) as file:
        convert.unwrap(file, inner := Path(directory, "inner"))
        with connected(inner) as database:
            return database.execute(sql).fetchall()
