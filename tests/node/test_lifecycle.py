"""Tests of a database's life cycle on one real node, and of what remains on the machine when the
database hibernates and when the node stops."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest
import trio

from tests.cli.command import answer
from tests.launcher import DEBUG, event, outcome, single_node
from tests.waits import listening, open_files_below, until_asleep

pytestmark = pytest.mark.real


async def test_R1_R4_R5_R41_R42_R43_database_is_created_by_its_first_write_hibernates_when_idle_and_wakes_for_a_query(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, hibernation_timeout="2s") as w:
        assert await w.execute("orders", "CREATE TABLE t (id INTEGER PRIMARY KEY, n INT)") == {
            "rows_affected": 0,
            "last_insert_id": 0,
        }
        assert await w.execute("orders", "INSERT INTO t (n) VALUES (?)", [7]) == {
            "rows_affected": 1,
            "last_insert_id": 1,
        }
        assert await w.rows("orders", "SELECT n FROM t") == [{"n": 7}]
        started = await w.until(event("instance started", database="shop/orders"))
        assert {"node_id", "http_port", "raft_port", "because"} <= started.keys()  # R60
        here = w.data / "shop_orders"
        (process,) = w.rqliteds("shop_orders")
        assert listening(started["http_port"])

        await until_asleep([w], "orders")
        assert not process.is_running()
        assert not listening(started["http_port"])
        (incarnation,) = here.iterdir()
        assert (
            not (incarnation / "rqlite" / "db.sqlite-wal").exists()
            or (incarnation / "rqlite" / "db.sqlite-wal").stat().st_size == 0
        )

        assert await w.rows("orders", "SELECT n FROM t") == [{"n": 7}]
        woken = await w.until(event("woken", database="shop/orders"))
        assert woken["http_port"] == started["http_port"]  # R43: the original ports
        async with w.client() as client:
            assert (await client.get("/v1/database/list")).json() == {
                "databases": ["orders"]
            }  # R35
        for name in (
            "create request received",
            "database created",
            "database idle",
            "wakeup request received",
        ):
            assert w.count(event(name, database="shop/orders")) == 1, name


@pytest.mark.long
async def test_a_restarted_node_finds_the_active_and_the_sleeping_database(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, hibernation_timeout="2s") as w:
        await w.execute("sleepy", "CREATE TABLE t (n INT)")
        await w.execute("sleepy", "INSERT INTO t VALUES (1)")
        await until_asleep([w], "sleepy")
        await w.execute("busy", "CREATE TABLE t (n INT)")
        await w.execute("busy", "INSERT INTO t VALUES (2)")
        assert await w.stop() == 0
        at = len(w.lines)
        await w.start()
        results = await w.until(event("reconciliation results"), since=at)
        assert (results["active"], results["hibernating"]) == (1, 1)
        await w.until(event("left asleep", database="shop/busy"), since=at)
        assert w.rqliteds() == [], "nobody has asked for a database yet"
        assert await w.rows("busy", "SELECT n FROM t") == [{"n": 2}]
        assert await w.rows("sleepy", "SELECT n FROM t") == [{"n": 1}]


@pytest.mark.parametrize(
    "number", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.long)]
)
async def test_shutdown_leaves_no_child_process_or_open_file(
    tmp_path: Path, number: signal.Signals
) -> None:
    async with single_node(tmp_path) as w:
        await w.execute("a", "CREATE TABLE t (n INT)")
        await w.execute("b", "CREATE TABLE t (n INT)")
        assert len(w.rqliteds()) == 2
        assert w.status()["pid"] == w.pid
        assert w.status()["gateway"] == w.gateway
        w.process.send_signal(number)
        with trio.fail_after(10):  # what is promised is 5 s; this machine may be busy
            assert await w.process.wait() == 0
        assert w.leftovers() == []
        assert w.status() == {}
        assert open_files_below(w.data) == []


async def test_a_query_in_flight_is_answered_before_the_node_ends(tmp_path: Path) -> None:
    slow = (
        "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 300000) "
        "SELECT count(*) AS n FROM c"
    )
    async with single_node(tmp_path, hibernation_timeout="1s", logging=DEBUG) as w:
        await w.execute("a", "CREATE TABLE t (n)")
        await until_asleep([w], "a")
        since = len(w.lines)
        async with trio.open_nursery() as nursery:

            async def run_queries() -> None:
                assert await w.rows("a", slow) == [{"n": 300000}]

            nursery.start_soon(run_queries)
            # The first use of a gate is reported at once.
            await w.until(outcome("Used", in_flight=1), since=since)
            w.process.terminate()
        assert await w.process.wait() == 0


async def test_second_signal_during_shutdown_still_gives_a_clean_exit(tmp_path: Path) -> None:
    async with single_node(tmp_path) as w:
        await w.execute("a", "CREATE TABLE t (n INT)")
        w.process.send_signal(signal.SIGINT)
        w.process.send_signal(signal.SIGTERM)
        with trio.fail_after(10):
            assert await w.process.wait() == 0
        assert w.leftovers() == []


async def test_R40_creation_with_too_few_nodes_fails_with_their_number_and_leaves_no_files(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, database={"replication_factor": 3}) as w:
        reply = await w.post("exec", "orders", "CREATE TABLE t (n INT)")
        assert reply.status_code == 503
        assert "insufficient nodes responded: got 1, need 3" in reply.json()["detail"]
        assert w.count(event("too few nodes for new databases")) == 1
        await w.until(event("offer released"))
        assert not (w.data / "shop_orders").exists()
        (problem,) = (await answer(w, "status"))["problems"]
        assert problem["text"].startswith("database.replication_factor is 3 and 1 node is known")
