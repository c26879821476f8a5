"""The gateway's rqlite interface answers as rqlite does. A bare rqlited gives the expected
responses."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from attrs import frozen

from tests.gateway.gateway_world import World, rqliteds

pytestmark = pytest.mark.real


@frozen
class Both:
    ours: httpx.AsyncClient
    bare: httpx.AsyncClient

    async def compare(self, *requests: tuple[Any, ...]) -> None:
        """Each request is a target and its statements."""
        differences: list[str] = []
        for target, *statements in requests:
            ours = await self.ours.post(f"/db/{target}", json=statements)
            bare = await self.bare.post(f"/db/{target}", json=statements)
            if (ours.status_code, ours.json()) != (bare.status_code, bare.json()):
                differences.append(f"{target} {statements}\n ours {ours.text}\n bare {bare.text}")
        assert not differences, "\n".join(differences)


@pytest.fixture
async def ours(empty: World) -> AsyncIterator[httpx.AsyncClient]:
    auth = ("users", empty.keys["one"])
    async with empty.client("", base_url=empty.host.rqlite_url, auth=auth) as client:
        yield client


@pytest.fixture
async def both(empty: World, ours: httpx.AsyncClient, tmp_path: Path) -> AsyncIterator[Both]:
    with rqliteds(tmp_path, "bare", plain=True) as running:
        await running["bare"].ready()
        async with empty.client("", base_url=running["bare"].url) as bare:
            yield Both(ours, bare)


async def test_R31_values_and_row_formats_match_rqlite(both: Both) -> None:
    columns = "i INTEGER, r REAL, s VARCHAR(9), b BLOB, flag BOOLEAN, day DATE, at DATETIME, other"
    insert = "INSERT INTO t VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
    reads = (
        "SELECT * FROM t",
        "SELECT * FROM t WHERE 0",
        "SELECT count(*), 1.5, 'a', NULL, x'6869' FROM t",
        "SELECT b FROM t ORDER BY i DESC",
        "PRAGMA table_info(t)",
        ["SELECT s FROM t WHERE i = :i", {"i": 1}],
    )
    await both.compare(
        ("execute", f"CREATE TABLE t ({columns})"),
        ("execute", [insert, 1, 1.5, "é", None, True, "2020-01-02", 1_600_000_000, "x"]),
        ("execute", [insert, 2**62, 2, "", None, 0, None, "2020-01-02 03:04:05.5", 5]),
        ("execute", "INSERT INTO t(i, b) VALUES (0, x''), (3, x'deadbeef')"),
        *(
            (f"{operation}?{options}", read)
            for operation in ("query", "request")
            for options in ("", "blob_array", "associative", "associative&blob_array&level=strong")
            for read in reads
        ),
    )


async def test_R30_R32_writes_errors_and_transactions_match_rqlite(both: Both) -> None:
    """All writes here are inserts. For other writes rqlite repeats the last id of its connection,
    which may be another client's, and the gateway leaves it out."""
    add = "INSERT INTO t(v) VALUES (?)"
    await both.compare(
        ("execute", "CREATE TABLE t (id INTEGER PRIMARY KEY, v TEXT UNIQUE)"),
        ("execute", [add, "a"], "INSERT INTO t(v) VALUES ('b'), ('c')"),
        ("execute", [add, "a"], "DELETE FROM nowhere", [add, "d"]),
        ("execute?transaction", [add, "e"], [add, "a"], [add, "f"]),
        ("query", "SELECT * FROM nowhere", "SELECT v FROM t ORDER BY id"),
        ("query?transaction", "SELECT count(*) FROM t", "SELECT max(v) FROM t"),
        ("request?transaction", "SELECT count(*) FROM t", [add, "g"], "SELECT count(*) FROM t"),
        ("request?transaction", [add, "h"], "SELECT count(*) FROM t", [add, "a"], [add, "i"]),
        ("request?associative", [add, "j"], "SELECT nothing FROM t", "SELECT max(v) AS v FROM t"),
        ("request", "INSERT INTO t(v) VALUES ('k') RETURNING id, v"),
        ("execute", "INSERT INTO t(v) VALUES ('l') RETURNING id, v"),
        ("execute?associative", "INSERT INTO t(v) VALUES ('n') RETURNING v", [add, "o"]),
        ("query?transaction", "SELECT * FROM nowhere", "SELECT 1"),
        ("query", "DELETE FROM t"),
        ("query", "SELECT 1", "DELETE FROM t"),
        ("execute", "BEGIN; INSERT INTO t(v) VALUES ('m'); COMMIT"),
        ("query", "SELECT * FROM t"),
    )


async def test_R30_a_queued_write_has_a_sequence_number(both: Both) -> None:
    for client in (both.ours, both.bare):
        await client.post("/db/execute", json=["CREATE TABLE t (v)"])
        numbers: list[int] = []
        for _ in range(2):
            answer = await client.post("/db/execute?queue&wait", json=["INSERT INTO t VALUES (1)"])
            assert answer.json().keys() == {"results", "sequence_number"}
            numbers.append(answer.json()["sequence_number"])
        assert 0 < numbers[0] < numbers[1]
    await both.compare(("query", "SELECT count(*) FROM t"))


async def test_R23_unknown_name_reads_as_an_empty_database(both: Both, empty: World) -> None:
    both.ours.auth = ("new", empty.keys["one"])
    await both.compare(
        ("query", "SELECT 1"),
        ("request", "SELECT 1"),
        ("query", "SELECT name FROM sqlite_master WHERE type = 'table'"),
        ("query", "SELECT * FROM t", "PRAGMA table_info(t)"),
    )


async def test_a_BEGIN_without_its_COMMIT_is_rejected(ours: httpx.AsyncClient) -> None:
    """rqlite would leave it open, and the writes of all clients would join that transaction."""
    await ours.post("/db/execute", json=["CREATE TABLE t (v)"])
    insert = "INSERT INTO t VALUES (1)"
    for target in ("execute", "request", "query"):
        for statements in (["BEGIN"], ["BEGIN IMMEDIATE"], ["SAVEPOINT a"], [insert, "BEGIN"]):
            results = (await ours.post(f"/db/{target}", json=statements)).json()["results"]
            assert ["error" in result for result in results] == [True] * len(statements)
    whole = await ours.post("/db/execute", json=["BEGIN", insert, "COMMIT"])
    assert "error" not in whole.text
    count = await ours.get("/db/query", params={"q": "SELECT count(*) FROM t"})
    assert count.json()["results"][0]["values"] == [[1]]
