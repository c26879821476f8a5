"""A real node handles faults of its machine: ports that another process has taken, an rqlited that
dies, a binary that vanishes, and a hibernating replica that was wiped."""

from __future__ import annotations

import os
import resource
import shutil
import socket
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest

from runtime.node.rqlited.binary import VARIABLE, find_binary
from tests.launcher import DEBUG, event, outcome, single_node
from tests.node.sleeper import asleep_with_a_row, loopback_ports
from tests.waits import inspected, until_asleep

pytestmark = [pytest.mark.real, pytest.mark.long]


async def test_R47_wake_uses_the_same_ports_unless_another_process_has_them(tmp_path: Path) -> None:
    async with single_node(tmp_path, hibernation_timeout="300ms") as w:
        ports = await asleep_with_a_row(w)
        with ExitStack() as squatters:
            for port in ports:
                squatters.enter_context(socket.create_server(("127.0.0.1", port)))
            await w.execute("orders", "INSERT INTO t VALUES (8)")
            assert loopback_ports(w).isdisjoint(ports)
        await until_asleep([w], "orders")
        assert await w.rows("orders", "SELECT n FROM t ORDER BY n") == [{"n": 7}, {"n": 8}]
        assert loopback_ports(w) == ports


async def test_a_dead_rqlited_is_noticed_and_started_again_without_a_request(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path) as w:
        await w.execute("orders", "CREATE TABLE t (n INT)")
        await w.execute("orders", "INSERT INTO t VALUES (7)")
        (process,) = w.rqliteds()
        at = len(w.lines)
        process.kill()
        died = await w.until(event("rqlited died"), since=at)
        assert "killed" in died["because"]
        await w.until(event("instance started"), since=at)
        (second,) = w.rqliteds()
        assert second.pid != process.pid
        assert not process.is_running()  # reaped: no zombie
        assert await w.rows("orders", "SELECT n FROM t") == [{"n": 7}]


async def test_an_rqlited_ends_with_its_node(tmp_path: Path) -> None:
    async with single_node(tmp_path) as w:
        await w.execute("orders", "CREATE TABLE t (n INT)")
        await w.execute("orders", "INSERT INTO t VALUES (1)")
        (process,) = w.rqliteds()
        process.suspend()  # it needs no cooperation
        await w.killed()
        assert w.rqliteds() == []
        await w.start()
        assert await w.rows("orders", "SELECT n FROM t") == [{"n": 1}]


async def test_a_vanished_binary_fails_the_first_write_with_its_cause_until_it_is_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    binary = tmp_path / "bin" / "rqlited"
    binary.parent.mkdir()
    shutil.copy2(find_binary().path, binary)
    monkeypatch.setenv(VARIABLE, str(binary))
    async with single_node(tmp_path) as w:
        binary.rename(binary.with_name("away"))
        reply = await w.post("exec", "orders", "CREATE TABLE t (n INT)")
        assert reply.status_code == 503
        assert f"{binary}: No such file or directory" in reply.json()["detail"]
        await w.until(event("node unhealthy"))
        binary.with_name("away").rename(binary)
        await w.until(event("node healthy"))
        await w.execute("orders", "CREATE TABLE t (n INT)")
        assert len(w.rqliteds()) == 1
        assert len(list((w.data / "shop_orders").iterdir())) == 1


async def test_P54_hibernating_replica_that_was_wiped_does_not_wake_as_an_empty_database(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, hibernation_timeout="300ms", logging=DEBUG) as w:
        await asleep_with_a_row(w)
        (incarnation,) = (w.data / "shop_orders").iterdir()
        shutil.rmtree(incarnation / "rqlite")
        reply = await w.post("exec", "orders", "CREATE TABLE IF NOT EXISTS t (n INT)")
        assert reply.status_code == 503
        assert "data_missing" in reply.json()["detail"]
        assert w.rqliteds() == []
        assert w.count(outcome("ProcessExited", cause="data_missing")) >= 1


async def test_data_of_another_major_version_of_rqlite_is_reported_and_other_databases_serve(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, hibernation_timeout="300ms") as w:
        await asleep_with_a_row(w)
        (incarnation,) = (w.data / "shop_orders").iterdir()
        left = incarnation / "rqlite" / "wsnapshots"
        left.mkdir()
        reply = await w.post("query", "orders", "SELECT n FROM t")
        assert reply.status_code == 503
        assert "data_foreign: rqlite 9 or 10 has written to this database" in reply.json()["detail"]
        assert (await inspected(w, "orders"))["error"] in reply.json()["detail"]
        await w.execute("another", "CREATE TABLE t (n INT)")
        left.rmdir()
        assert await w.rows("orders", "SELECT n FROM t") == [{"n": 7}]


async def test_R43_wake_of_a_replica_that_cannot_be_opened_fails_with_its_cause(
    tmp_path: Path,
) -> None:
    async with single_node(
        tmp_path, hibernation_timeout="300ms", gateway={"wake_timeout": "4s"}
    ) as w:
        await asleep_with_a_row(w)
        (incarnation,) = (w.data / "shop_orders").iterdir()
        good = (incarnation / "rqlite" / "raft.db").read_bytes()
        (incarnation / "rqlite" / "raft.db").write_bytes(os.urandom(65536))
        reply = await w.post("query", "orders", "SELECT n FROM t")
        assert reply.status_code in (503, 504)
        assert reply.json()["detail"]
        await w.until(event("wake failed"))
        (incarnation / "rqlite" / "raft.db").write_bytes(good)
        assert await w.rows("orders", "SELECT n FROM t") == [{"n": 7}]


async def test_P1_node_that_cannot_write_its_store_exits_and_leaves_no_process(
    tmp_path: Path,
) -> None:
    async with single_node(tmp_path, logging={"level": "error"}) as w:
        await w.execute("orders", "CREATE TABLE t (n INT)")
        await w.execute("orders", "INSERT INTO t VALUES (7)")
        # As on a full disk, the store cannot grow. The log is small enough for the error.
        resource.prlimit(w.pid, resource.RLIMIT_FSIZE, (4096, 4096))
        with pytest.raises(httpx.HTTPError):
            await w.execute("another", "CREATE TABLE t (n INT)")
        assert await w.process.wait() == 1
        said = await w.until(event("not a log line"))
        assert said["text"].startswith("torpor: the store cannot be written")
        assert w.leftovers() == []
        await w.start()
        assert await w.rows("orders", "SELECT n FROM t") == [{"n": 7}]
