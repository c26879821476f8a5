"""Tests of gates and waiting queries when a gate closes, a client disconnects, or a process dies or
is stopped. They use real workers and a real rqlited."""

from __future__ import annotations

import math
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import msgspec
import psutil
import pytest
import trio

from protocol.workers import DatabaseRequest, ExtendWake, GateAck, WorkerJoined, WorkerLeft
from runtime.common.channel.frames import Answer, Lease, MigrationSets
from runtime.common.channel.worker_config import WorkerConfig
from runtime.common.requests.problems import ApiError
from runtime.common.sql.sets import MigrationSet
from runtime.common.sql.work import Migrate
from runtime.common.trust.key_ring import new_key
from runtime.node.workers import bind as bind_module
from runtime.node.workers import process
from runtime.node.workers.bind import GatewayFailed
from runtime.node.workers.workers import GatewayHost
from tests.common.sql.hrana import Socket
from tests.gateway.gateway_world import (
    ENDLESS,
    SLOW,
    Rqlited,
    databases,
    gateway,
    in_flight,
    kind_of,
    post,
    rqliteds,
)
from tests.gateway.proxy import behind_proxy
from tests.launcher import WAIT_TIMEOUT
from tests.node.migrations.sandbox import numbered
from tests.ports import free_port

pytestmark = [pytest.mark.real, pytest.mark.long]


@pytest.fixture
async def rqlited(tmp_path: Path) -> AsyncIterator[Rqlited]:
    with rqliteds(tmp_path, "one") as running:
        await running["one"].ready()
        yield running["one"]


async def test_P30_a_query_during_the_drain_is_answered_and_the_vote_waits_for_it(
    rqlited: Rqlited,
) -> None:
    async with gateway({("one", "users"): rqlited.url}) as world, world.client() as client:
        answers: list[httpx.Response] = []

        async def slow() -> None:
            answers.append(await post(client, "query", sql=SLOW.format(rows=3_000_000)))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(slow)
            await in_flight(world)
            world.engine.silent = True  # the engine ignores requests while it proposes
            closed = world.engine.gate("one", "users", is_open=False)
            first = await world.engine.until(
                lambda: [a for a in world.engine.of(GateAck) if a.revision == closed]
            )
            assert first[0].in_flight, "acknowledged at once, with what is still on its way"
            nursery.start_soon(slow)  # arrives during the drain
            await world.engine.until(lambda: len(world.engine.ways()) == 2)
            await world.engine.drained(closed)
            world.engine.reply(
                world.engine.of(DatabaseRequest)[-1]
            )  # the engine vetoes, and opens again
        assert [a.json()["items"] for a in answers] == [[{"n": 3_000_000}]] * 2


async def test_node_gets_one_request_however_many_queries_wait(rqlited: Rqlited) -> None:
    async with gateway({("one", "users"): rqlited.url}, waiting_per_database=200) as world:
        world.engine.silent = True
        answers: list[httpx.Response] = []
        refused = trio.Event()
        limits = httpx.Limits(max_connections=300)
        async with world.client(limits=limits) as client, trio.open_nursery() as nursery:

            async def one() -> None:
                answers.append(await post(client, "query", sql="SELECT 1 AS x"))
                refused.set()

            for _ in range(201):
                nursery.start_soon(one)
            await refused.wait()  # the one too many: the 200 others wait now
            assert [kind_of(a) for a in answers] == ["busy"]
            (ask,) = world.engine.of(DatabaseRequest)
            world.engine.reply(ask)
        assert [a.status_code for a in answers].count(200) == 200
        assert len(world.engine.of(DatabaseRequest)) == 1


async def test_R37_query_that_waits_for_a_gate_times_out(rqlited: Rqlited) -> None:
    async with (
        gateway({("one", "users"): rqlited.url}, wait_timeout_s=0.3) as world,
        world.client() as client,
    ):
        world.engine.silent = True
        late = await post(client, "query", sql="SELECT 1")
        assert (kind_of(late), late.status_code) == ("wake-timeout", 504)
        world.engine.reply(
            world.engine.of(DatabaseRequest)[0]
        )  # too late for that one, not for the next
        assert (await post(client, "query", sql="SELECT 1 AS x")).json()["items"] == [{"x": 1}]


async def test_progress_of_a_start_keeps_a_query_waiting_until_its_own_timeout(
    rqlited: Rqlited,
) -> None:
    timeouts = {"wait_timeout_s": 2.0, "query_timeout_s": 4.0}
    async with gateway({("one", "users"): rqlited.url}, **timeouts) as world:
        world.engine.silent = True

        async def progress() -> None:
            while True:
                world.host.send(None, ExtendWake("one", "users"))
                await trio.sleep(0.05)

        async with world.client() as client, trio.open_nursery() as nursery:
            nursery.start_soon(progress)
            began = trio.current_time()
            late = await post(client, "query", sql="SELECT 1")
            nursery.cancel_scope.cancel()
        assert late.status_code == 504
        assert trio.current_time() - began > 3.5


async def test_query_waits_for_a_slot_until_its_own_timeout(rqlited: Rqlited) -> None:
    """The node gives up early here, as it does for a query that has joined an older request."""
    timeouts = {"wait_timeout_s": 1.0, "query_timeout_s": 2.0}
    async with gateway({("one", "users"): rqlited.url}, **timeouts) as world:
        world.engine.silent = True

        async def full() -> None:
            for count in (1, 2):
                while True:
                    await trio.sleep(0.01)
                    if len(requests := world.engine.of(DatabaseRequest)) == count:
                        break
                world.host.send(None, ExtendWake("one", "users", f"full {count}", "max-databases"))
                if count == 1:
                    world.host.send(None, Answer(requests[0].request, "max-databases", "early"))

        async with world.client() as client, trio.open_nursery() as nursery:
            nursery.start_soon(full)
            began = trio.current_time()
            late = await post(client, "query", sql="SELECT 1")
            nursery.cancel_scope.cancel()
        assert (kind_of(late), late.json()["detail"]) == ("max-databases", "full 2")
        assert "retry-after" in late.headers
        assert trio.current_time() - began > 1.5


async def test_the_read_of_a_client_that_hangs_up_ends_by_its_timeout(rqlited: Rqlited) -> None:
    async with gateway({("one", "users"): rqlited.url}, query_timeout_s=1.5) as world:
        async with world.client() as client, trio.open_nursery() as nursery:
            nursery.start_soon(lambda: post(client, "query", sql=ENDLESS))
            await in_flight(world)
            nursery.cancel_scope.cancel()
        await world.engine.drained(world.engine.gate("one", "users", is_open=False))


async def test_queries_wait_for_the_restart_of_a_dead_rqlited_and_run_once(
    rqlited: Rqlited,
) -> None:
    async with gateway({("one", "users"): rqlited.url}) as world, world.client() as client:
        await post(client, "exec", sql="CREATE TABLE t (v)")
        rqlited.kill()
        world.engine.silent = True
        asked = len(world.engine.of(DatabaseRequest))
        answers: dict[str, httpx.Response] = {}

        async def send(endpoint: str, sql: str) -> None:
            answers[endpoint] = await post(client, endpoint, sql=sql)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, "exec", "INSERT INTO t VALUES (1)")
            nursery.start_soon(send, "query", "SELECT 1 AS x")
            await world.engine.until(lambda: world.engine.of(DatabaseRequest)[asked:])
            rqlited.start()
            await rqlited.ready()
            world.engine.silent = False
            for ask in world.engine.of(DatabaseRequest)[asked:]:
                world.engine.reply(ask)
        assert answers["exec"].json()["rows_affected"] == 1
        assert answers["query"].json()["items"] == [{"x": 1}]
        assert (await post(client, "query", sql="SELECT count(*) AS n FROM t")).json()["items"] == [
            {"n": 1}
        ]


async def test_R37_a_write_beyond_its_deadline_times_out_and_stays_counted(
    tmp_path: Path,
) -> None:
    schema = "CREATE TABLE t (v)"
    async with behind_proxy(tmp_path, schema, query_timeout_s=2.0) as (world, client, proxy):
        batch = proxy.inject(hold="request")
        late = await post(client, "exec", sql="INSERT INTO t VALUES (1)")
        assert (kind_of(late), late.status_code) == ("query-timeout", 504)
        assert late.json()["may_have_committed"] is True
        closed = world.engine.gate("one", "users", is_open=False)
        first = await world.engine.until(
            lambda: [a for a in world.engine.of(GateAck) if a.revision == closed]
        )
        assert first[0].in_flight, "rqlited still has it: the database must not hibernate now"
        batch.release.set()
        await world.engine.drained(closed)


async def test_killed_worker_is_reported_and_replaced(rqlited: Rqlited) -> None:
    async with gateway({("one", "users"): rqlited.url}) as world:
        async with world.client() as client:
            assert (await post(client, "query", sql="SELECT 1 AS x")).status_code == 200
        (worker,) = world.workers()
        worker.kill()
        await world.engine.until(lambda: world.engine.of(WorkerLeft))
        assert not worker.is_running(), "it was reaped before it counted as gone"
        await world.engine.until(lambda: len(world.engine.of(WorkerJoined)) == 2)
        assert [w.worker for w in world.engine.of(WorkerJoined)] == [1, 2], (
            "numbers are never used twice"
        )
        async with world.client() as client:
            assert (await post(client, "query", sql="SELECT 1 AS x")).json()["items"] == [{"x": 1}]


async def test_a_stopped_worker_is_replaced_so_that_votes_do_not_wait_for_ever(
    rqlited: Rqlited, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process, "UNRESPONSIVE_S", 2.0)
    async with gateway({("one", "users"): rqlited.url}) as world:
        (worker,) = world.workers()
        worker.suspend()
        closed = world.engine.gate("one", "users", is_open=False)
        await world.engine.until(lambda: world.engine.of(WorkerLeft))
        assert not [a for a in world.engine.of(GateAck) if a.revision == closed], (
            "it never acknowledged"
        )
        await world.engine.until(lambda: len(world.engine.of(WorkerJoined)) == 2)


async def test_stopping_gateway_answers_requests_in_flight_and_leaves_no_worker(
    rqlited: Rqlited,
) -> None:
    async with (
        gateway({("one", "users"): rqlited.url}, workers=2, drain_s=20.0) as world,
        world.client() as client,
    ):
        answers: list[httpx.Response] = []

        async def slow() -> None:
            answers.append(await post(client, "query", sql=SLOW.format(rows=2_000_000)))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(slow)
            await in_flight(world)
            await world.host.stop_accepting()
        assert answers[0].json()["items"] == [{"n": 2_000_000}]
        assert not world.workers()
        assert len(world.engine.of(WorkerLeft)) == 2
        with pytest.raises(httpx.ConnectError):
            await client.get("/healthz")


async def test_R68_stopping_gateway_is_not_ready_and_waits_for_the_transaction_of_a_WebSocket(
    rqlited: Rqlited,
) -> None:
    in_thread = trio.to_thread.run_sync
    async with gateway({("one", "users"): rqlited.url}) as world, world.client() as client:
        with await in_thread(Socket, world.address, "users", world.keys["one"]) as opened:
            await in_thread(opened.run, "BEGIN IMMEDIATE")
            world.host.send(None, Lease(stopping=True))
            await world.host.flush()
            assert kind_of(await client.get("/readyz")) == "stopping"

            with trio.move_on_after(0.5) as waiting:
                await world.host.drain(math.inf)
            assert waiting.cancelled_caught
            assert (await client.get("/healthz")).is_success
            await in_thread(opened.run, "CREATE TABLE t (v)")
            await in_thread(opened.run, "COMMIT")
            assert (await in_thread(opened.receive))["code"] == 1001
        with trio.fail_after(WAIT_TIMEOUT):
            await world.host.drain(math.inf)


async def test_R61_taken_port_gives_a_one_line_error_that_names_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bind_module, "PORT_RETRY_S", 0.1)
    async with gateway() as world:
        address = world.address.removeprefix("http://")
        second = GatewayHost(
            listen=address, workers=1, config=WorkerConfig({}), deliver=lambda _: None
        )
        with pytest.raises(
            GatewayFailed, match=f"cannot listen on {address}: the port is taken"
        ) as failed:
            await second.run()
        assert "\n" not in str(failed.value)
    for wrong in ("nowhere", "127.0.0.1:", "127.0.0.1:99999", "127.0.0.1:x"):
        with pytest.raises(GatewayFailed, match="not host:port"):
            await GatewayHost(
                listen=wrong, workers=1, config=WorkerConfig({}), deliver=lambda _: None
            ).run()


@contextmanager
def parent(
    listen: str, lease_s: float, url: str, digest: str
) -> Iterator[tuple[subprocess.Popen[str], str, psutil.Process]]:
    """Another process that hosts a gateway: itself, the address, its worker."""
    command = [
        sys.executable,
        "-m",
        "tests.gateway.gateway_parent",
        listen,
        str(lease_s),
        url,
        databases[url],
        digest,
    ]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stdin=subprocess.DEVNULL, text=True)
    worker: psutil.Process | None = None
    try:
        assert process.stdout is not None
        address = process.stdout.readline().strip()
        worker = psutil.Process(int(process.stdout.readline()))
        yield process, f"http://{address}", worker
    finally:
        process.kill()
        process.wait()
        assert process.stdout is not None
        process.stdout.close()
        if worker is not None and worker.is_running():
            worker.kill()


async def until_dead(process: psutil.Process) -> None:
    """A zombie is dead: nobody may have reaped it yet."""
    with trio.fail_after(15):
        while process.is_running() and process.status() != psutil.STATUS_ZOMBIE:  # noqa: ASYNC110  not our child: there is no event
            await trio.sleep(0.02)


async def test_P30_a_worker_does_not_outlive_its_killed_node_and_the_next_node_gets_the_port(
    rqlited: Rqlited,
) -> None:
    key, digest = new_key()
    listen = f"127.0.0.1:{free_port()}"
    with parent(listen, 60, rqlited.url, digest) as (process, address, worker):
        async with httpx.AsyncClient(base_url=address, headers={"X-API-Key": key}) as client:
            assert (await post(client, "query", sql="SELECT 1 AS x")).json()["count"] == 1
            os.kill(process.pid, signal.SIGKILL)
            process.wait()
        with parent(listen, 60, rqlited.url, digest) as (
            _next,
            again,
            _worker,
        ):  # at once: it tries the port again
            async with httpx.AsyncClient(base_url=again, headers={"X-API-Key": key}) as client:
                assert (await post(client, "query", sql="SELECT 1 AS x")).json()["count"] == 1
        await until_dead(worker)


@pytest.mark.parametrize("node", ["stopped", pytest.param("killed", marks=pytest.mark.long)])
async def test_P30_worker_paused_past_its_lease_does_not_serve_waiting_requests(
    rqlited: Rqlited, node: str
) -> None:
    """The request is already in the worker's socket when it resumes, and the frames of the channel
    may be read only later. So only the expired lease can stop the request. The last frames of a
    node that was killed must not renew that lease."""
    key, digest = new_key()
    with parent("127.0.0.1:0", 1.0, rqlited.url, digest) as (process, address, worker):
        async with httpx.AsyncClient(base_url=address, headers={"X-API-Key": key}) as client:
            assert (await post(client, "query", sql="SELECT 1 AS x")).json()["count"] == 1
            if node == "stopped":
                process.send_signal(signal.SIGSTOP)
                worker.suspend()
            else:
                worker.suspend()
                await trio.sleep(0.5)  # The node sends two frames.
                process.kill()
                process.wait()
            outcome: list[httpx.Response | httpx.TransportError] = []

            async def late() -> None:
                try:
                    if node == "stopped":
                        outcome.append(await post(client, "query", sql="SELECT 1 AS x"))
                    else:  # An orphan would exit before a query has ended, even if it admitted one.
                        outcome.append(await client.get("/healthz"))
                except httpx.TransportError as error:
                    outcome.append(error)

            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(late)
                    await trio.sleep(1.5)  # the lease itself: time is what is tested here
                    worker.resume()
            finally:
                process.send_signal(signal.SIGCONT)
            if isinstance(outcome[0], httpx.Response):
                assert kind_of(outcome[0]) == "stopping"


async def test_P37_node_with_a_nearly_full_disk_serves_reads_and_rejects_writes(
    tmp_path: Path,
) -> None:
    """This holds for running workers and for those started later. A rejected write must not stay
    counted at the gate."""
    with rqliteds(tmp_path, "users") as rqlited:
        await rqlited["users"].ready()
        async with gateway({("one", "users"): rqlited["users"].url}) as w, w.client() as client:
            assert (await post(client, "exec", sql="CREATE TABLE t (n)")).status_code == 200
            w.host.take_writes(False)
            refused = await post(client, "exec", sql="INSERT INTO t VALUES (1)")
            assert (refused.status_code, kind_of(refused)) == (507, "storage-low")
            assert "may_have_committed" not in refused.json()
            assert (await post(client, "query", sql="SELECT count(*) AS n FROM t")).json()[
                "items"
            ] == [{"n": 0}]
            # It is no failure of a migration, which would pause its rollout.
            sets = [
                MigrationSet("*", numbered("CREATE TABLE more (x)", baseline="none"), wave="first")
            ]
            w.host.publish(MigrationSets("one", msgspec.json.encode(sets)))
            migrate = msgspec.json.encode(Migrate("users", 1))
            with pytest.raises(ApiError) as raised:
                await w.host.submit("one", "migrate", migrate, 30)
            assert raised.value.type == "storage-low"
            await w.host.restart()
            assert (
                kind_of(await post(client, "exec", sql="INSERT INTO t VALUES (2)")) == "storage-low"
            )
            await w.engine.drained(w.engine.gate("one", "users", is_open=False))
            w.engine.gate("one", "users", is_open=True)
            w.host.take_writes(True)
            assert (await post(client, "exec", sql="INSERT INTO t VALUES (3)")).json()[
                "rows_affected"
            ] == 1
