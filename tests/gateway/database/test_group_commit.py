"""Writes that wait go to rqlited as one batch, and each client gets the outcome of its own."""

from __future__ import annotations

import signal
from pathlib import Path

import httpx
import pytest
import trio

from tests.gateway.gateway_world import gateway, keyed, kind_of, post, rows, rqliteds
from tests.gateway.proxy import behind_proxy
from tests.gateway.transaction import Transaction

pytestmark = pytest.mark.real

WRITERS, EACH = 16, 8
PAUSE_S = 0.3
"""Long enough for requests to arrive, and to wait in the writer's queue."""


async def test_R61_writes_that_wait_share_a_batch(tmp_path: Path) -> None:
    ids: dict[int, int] = {}

    async def insert(n: int) -> None:
        answer = await post(client, "exec", sql="INSERT INTO t VALUES (?)", args=[n])
        ids[answer.json()["last_insert_id"]] = n

    async with behind_proxy(tmp_path, "CREATE TABLE t (v)") as (_, client, proxy):
        first = proxy.inject(hold="response")
        async with trio.open_nursery() as nursery:
            for n in range(WRITERS):
                nursery.start_soon(insert, n)
                await first.held.wait()
            await trio.sleep(PAUSE_S)
            assert not ids, "nobody is answered before the commit"
            first.release.set()
        assert len(proxy.batches()) <= WRITERS / 6, "each batch is one Raft entry"
        assert dict(await rows(client, "SELECT rowid, v FROM t")) == ids
        assert len(ids) == WRITERS


async def test_a_key_that_is_repeated_among_waiting_writes_counts_once(tmp_path: Path) -> None:
    repeated: list[str] = []

    async def insert(key: str) -> None:
        answer = await keyed(client, key, "exec", sql="INSERT INTO t VALUES (?)", args=[key])
        if answer.raise_for_status().json().get("repeated"):
            repeated.append(key)

    async with behind_proxy(tmp_path, "CREATE TABLE t (v)") as (_, client, proxy):
        first = proxy.inject(hold="response")
        async with trio.open_nursery() as nursery:
            for key in "abcbdcb":
                nursery.start_soon(insert, key)
                await first.held.wait()
            await trio.sleep(PAUSE_S)
            first.release.set()
        assert await rows(client, "SELECT v FROM t ORDER BY v") == [["a"], ["b"], ["c"], ["d"]]
        assert sorted(repeated) == ["b", "b", "c"]


async def test_R37_P30_a_write_that_times_out_in_the_queue_is_never_sent(
    tmp_path: Path,
) -> None:
    schema = "CREATE TABLE t (v)"
    async with behind_proxy(tmp_path, schema, query_timeout_s=2.0) as (world, client, proxy):
        holder = Transaction(client)
        await holder.do("INSERT INTO t VALUES ('holder')")
        late = await post(client, "exec", sql="INSERT INTO t VALUES ('late')")
        assert (kind_of(late), late.json().get("may_have_committed")) == ("query-timeout", None)
        await holder.commit()
        await post(client, "exec", sql="INSERT INTO t VALUES ('next')")
        assert await rows(client, "SELECT v FROM t") == [["holder"], ["next"]]
        assert not any(b"'late'" in batch for batch in proxy.batches())
        await world.engine.drained(world.engine.gate("one", "users", is_open=False))


async def test_P30_disconnecting_client_writes_at_most_once_and_disturbs_no_other(
    tmp_path: Path,
) -> None:
    """The gate must also drain afterwards: a permit that stayed counted would keep the database
    awake."""

    async def leave(n: int) -> None:
        with trio.move_on_after(n / 1000):
            await post(client, "exec", sql="INSERT INTO t VALUES (?)", args=[n])

    async def stay(n: int) -> None:
        answer = await post(client, "exec", sql="INSERT INTO t VALUES (?)", args=[-n])
        assert answer.status_code == 200, answer.text

    async with behind_proxy(tmp_path, "CREATE TABLE t (v)") as (world, client, _):
        for n in range(1, 31):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(leave, n)
                nursery.start_soon(stay, n)
        await world.engine.drained(world.engine.gate("one", "users", is_open=False))
        counts = "SELECT count(*) - count(DISTINCT v), sum(v < 0) FROM t"
        assert await rows(client, counts) == [[0, 30]]


async def test_R31_each_of_many_concurrent_writers_gets_its_own_outcome(tmp_path: Path) -> None:
    outcomes: list[tuple[int, int, str | int]] = []

    async def writes(client: httpx.AsyncClient, who: int) -> None:
        for n in range(EACH):
            if n % 4 == 3:
                answer = await post(
                    client, "exec", sql="INSERT INTO t VALUES (?, 'twice')", args=[1]
                )
                outcomes.append((who, n, kind_of(answer)))
            elif n % 4 == 2:
                answer = await post(
                    client,
                    "exec",
                    sql="UPDATE t SET v = v || '!' WHERE v = ?",
                    args=[f"{who} {n - 1}"],
                )
                outcomes.append((who, n, answer.json()["rows_affected"]))
            else:
                answer = await post(
                    client, "exec", sql="INSERT INTO t(v) VALUES (?)", args=[f"{who} {n}"]
                )
                outcomes.append((who, n, answer.json()["last_insert_id"]))

    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        async with (
            gateway({("one", "users"): running["one"].url}) as world,
            world.client() as client,
        ):
            await post(client, "exec", sql="CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
            await post(client, "exec", sql="INSERT INTO t VALUES (1, 'first')")
            before = await _index(running["one"].url)
            async with trio.open_nursery() as nursery:
                running["one"].signal(signal.SIGSTOP)
                for who in range(WRITERS):
                    nursery.start_soon(writes, client, who)
                await trio.sleep(PAUSE_S)
                running["one"].signal(signal.SIGCONT)
            entries = await _index(running["one"].url) - before
            found = (await post(client, "query", sql="SELECT id, v FROM t")).json()["items"]
    inserted = {row["id"]: row["v"] for row in found[1:]}
    assert len(outcomes) == WRITERS * EACH
    for who, n, what in outcomes:
        if n % 4 == 3:
            assert what == "sql-error"
        elif n % 4 == 2:
            assert what == 1
        else:
            assert inserted.pop(int(what)).rstrip("!") == f"{who} {n}"
    assert not inserted, "nobody was told of these"
    assert entries < WRITERS * EACH, f"{entries} entries of the log for {WRITERS * EACH} writes"


async def test_a_kill_under_many_writers_loses_no_acknowledged_write_and_doubles_none(
    tmp_path: Path,
) -> None:
    acknowledged: list[str] = []
    unknown: list[str] = []
    enough = trio.Event()

    async def writes(client: httpx.AsyncClient, who: int) -> None:
        for n in range(4 * EACH):
            value = f"{who} {n}"
            answer = await post(client, "exec", sql="INSERT INTO t(v) VALUES (?)", args=[value])
            if answer.status_code == 200:
                acknowledged.append(value)
                if len(acknowledged) == 5 * WRITERS:
                    enough.set()
            else:
                assert answer.json()["may_have_committed"], answer.text
                unknown.append(value)
                return

    with rqliteds(tmp_path, "one") as running:
        rqlited = running["one"]
        await rqlited.ready()
        async with gateway({("one", "users"): rqlited.url}) as world, world.client() as client:
            await post(client, "exec", sql="CREATE TABLE t (v)")
            async with trio.open_nursery() as nursery:
                for who in range(WRITERS):
                    nursery.start_soon(writes, client, who)
                await enough.wait()
                rqlited.signal(signal.SIGSTOP)
                await trio.sleep(
                    PAUSE_S
                )  # by then some are in flight, and nobody has taken them in
                rqlited.kill()
                rqlited.start()
            found = [
                row["v"]
                for row in (await post(client, "query", sql="SELECT v FROM t")).json()["items"]
            ]
    assert len(found) == len(set(found))
    assert set(acknowledged) <= set(found) <= {*acknowledged, *unknown}


async def _index(url: str) -> int:
    async with httpx.AsyncClient() as client:
        status = (await client.get(f"{url}/status")).json()
    return int(status["store"]["raft"]["applied_index"])
